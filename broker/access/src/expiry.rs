//! `vltava backup expire`. It is the only request that deletes a restore point before its retention ends, so
//! a stolen login must not be sufficient: it needs a super user on the machine of a node.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_metadata::audit::Outcome;
use vltava_metadata::decide::ControlError;
use vltava_metadata::{ClusterVersion, time};
use vltava_node::peer_request;
use vltava_protocol::error_code::ErrorCode;
use vltava_remote::cluster::BackupError;
use vltava_remote::coordinator::{ExpiryPlan, ExpiryRequest};

use super::{Access, Action};

/// The deletion of large generations can take minutes. It continues after this time.
pub const EXPIRY_TIMEOUT: Duration = Duration::from_mins(5);

peer_request!(63, ExpirePoints -> Result<ExpiryPlan, String>, EXPIRY_TIMEOUT);

/// A request to the leader of group 0, since cluster version 7. Its sender has checked where the caller is.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpirePoints(ExpiryRequest);

impl Access {
    /// Sends a request to the leader of group 0, and audits it unless it only asks for the plan. `is_local`
    /// says whether the caller is on the machine of this node.
    pub async fn expire_points(
        &self,
        request: ExpiryRequest,
        is_local: bool,
    ) -> Result<ExpiryPlan, ControlError> {
        let change = self.begin_if(request.accepted.is_some(), || {
            Action::of_cluster("backup.expire").and("before", time::show(request.before))
        });
        let mut change = change.allowed_by(|access| access.check_local_super_user(is_local))?;
        let result = self.forward_expiry(request).await;
        if let Ok(plan) = &result {
            change.add("plan", || plan.id.as_str());
            change.add("points", || plan.expired.map_or(0, |it| it.count));
        }
        // A failed request may have deleted some of the points.
        change.finish_as(if result.is_ok() { Outcome::Ok } else { Outcome::Unknown }, None);
        result.map_err(ControlError::Request)
    }

    async fn forward_expiry(&self, request: ExpiryRequest) -> Result<ExpiryPlan, String> {
        let node = &self.node;
        let version = self.node.metadata.image().version;
        if version < ClusterVersion::V6 {
            return Err(BackupError::NotFinalized.to_string());
        }
        let leader = self.controller_id().ok_or("the metadata has no leader")?;
        if version < ClusterVersion::V7 && leader != node.node_id {
            return Err(format!(
                "until `vltava cluster finalize`, only the leader of the metadata executes this command: \
                 run it on the machine of node {leader}"
            ));
        }
        let request = ExpirePoints(request);
        let handle = |it| self.expire_points_here(it);
        let response = node.router.handle_at(&self.caller, leader, request, handle).await;
        response.map_err(|code| {
            format!("the request to node {leader} has failed ({}): repeat the command", code.name())
        })?
    }

    /// Handles [`ExpirePoints`] on the leader of group 0.
    pub async fn expire_points_here(
        &self,
        request: ExpirePoints,
    ) -> Result<Result<ExpiryPlan, String>, ErrorCode> {
        self.check_super_user()?;
        let result =
            self.node.objects.backups.expire(request.0).await.ok_or(ErrorCode::NotController)?;
        Ok(result.map_err(|error| error.to_string()))
    }

    fn check_local_super_user(&self, is_local: bool) -> Result<(), ErrorCode> {
        if is_local {
            return self.check_super_user();
        }
        if let Some(trail) = &self.trail {
            trail.note(false, "not on the machine of a node".to_owned());
        }
        Err(ErrorCode::ClusterAuthorizationFailed)
    }
}
