//! The report of Vltava's admin listener on a group: `GET /groups/<name>`.

use std::time::Duration;

use serde::Deserialize;
use vltava_client::ClientError;
use vltava_client::group::GroupDescription;
use vltava_findings::group_report::{ErrorReport, GroupReport};
use vltava_findings::overview::ShownFinding;

use super::foreign;
use crate::CommandError;
use crate::admin::{get, percent_encoded};

#[derive(Deserialize)]
struct Response {
    #[serde(flatten)]
    report: GroupReport,
    #[serde(default)]
    findings: Vec<ShownFinding>,
}

/// The report on `group`, and the findings about it. If its members differ from the described ones, the
/// listener belongs to another cluster.
pub(super) async fn report(
    address: &str,
    limit: Duration,
    group: &GroupDescription,
) -> Result<(GroupReport, Vec<ShownFinding>), CommandError> {
    let path = format!("/groups/{}", percent_encoded(&group.group));
    let response = get(address, &path, limit).await?;
    if response.status != 200 {
        let body: Option<ErrorReport> = serde_json::from_slice(&response.body).ok();
        let reason = body.map_or_else(|| format!("status {}", response.status), |body| body.error);
        return Err(ClientError::Missing(format!("{address}: {reason}")).into());
    }
    let Response { report, findings } = serde_json::from_slice(&response.body)
        .map_err(|error| foreign(address, &error.to_string()))?;
    let is_described = |id: &str| group.members.iter().any(|member| member.member_id == id);
    let has_common_member = report.members.iter().any(|member| is_described(&member.member_id));
    // Some members may join or leave between the two requests, but hardly all.
    if !group.members.is_empty() && !report.members.is_empty() && !has_common_member {
        return Err(foreign(address, "it reports other members of the group").into());
    }
    Ok((report, findings))
}
