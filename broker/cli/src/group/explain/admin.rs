//! The report of Vltava's admin listener on a group: `GET /groups/<name>`.

use std::collections::BTreeSet;
use std::time::Duration;

use vltava_client::group::GroupDescription;
use vltava_client::{Client, ClientError};
use vltava_findings::group_report::{ErrorReport, GroupReport};

use super::foreign;
use crate::CommandError;
use crate::admin::{get, percent_encoded};

const DEFAULT_PORT: u16 = 9644;

/// The address of the broker's admin listener, unless it was configured otherwise.
pub(super) fn default_address(client: &Client) -> Option<String> {
    let (host, _) = client.bootstrap().rsplit_once(':')?;
    Some(format!("{host}:{DEFAULT_PORT}"))
}

/// The report on `group`. If its members differ from the described ones, the listener belongs to another
/// cluster.
pub(super) async fn report(
    address: &str,
    limit: Duration,
    group: &GroupDescription,
) -> Result<GroupReport, CommandError> {
    let path = format!("/groups/{}", percent_encoded(&group.group));
    let answer = get(address, &path, limit).await?;
    if answer.status != 200 {
        let told: Option<ErrorReport> = serde_json::from_slice(&answer.body).ok();
        let reason = told.map_or_else(|| format!("status {}", answer.status), |told| told.error);
        return Err(ClientError::Missing(format!("{address}: {reason}")).into());
    }
    let report: GroupReport = serde_json::from_slice(&answer.body)
        .map_err(|error| foreign(address, &error.to_string()))?;
    let ids = |ids: &mut dyn Iterator<Item = &String>| ids.cloned().collect::<BTreeSet<_>>();
    let described = ids(&mut group.members.iter().map(|member| &member.member_id));
    let reported = ids(&mut report.members.iter().map(|member| &member.member_id));
    // Some members may come or go between the two requests, but hardly all.
    if !described.is_empty() && !reported.is_empty() && described.is_disjoint(&reported) {
        return Err(foreign(address, "it reports other members of the group").into());
    }
    Ok(report)
}
