//! Share groups: partition leaders acquire and acknowledge records at the group's coordinator.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_coordinator::group::share::request::{ShareRequest, ShareResponse};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::resource::{ISOLATION_LEVEL, ResourceKind};
use vltava_node::partition::committed::Isolation;
use vltava_node::peer_request;
use vltava_protocol::error_code::ErrorCode;

use super::Group;

/// Forwards a [`ShareRequest`] to the node that coordinates the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShareRecords {
    pub group: String,
    pub request: ShareRequest,
}

peer_request!(27, ShareRecords -> ShareResponse, Duration::from_secs(5));

impl Group<'_> {
    /// The settings of a share group.
    pub fn share_settings(&self) -> ShareSettings {
        ShareSettings::of(&self.metadata(), self.id, self.access.config().into())
    }

    /// The isolation level of a share group. Release 1.0 stores the setting but ignores it, so it applies
    /// only from version 6 on. Otherwise the delivered records would depend on the leader's release.
    pub fn share_isolation(&self) -> Isolation {
        let image = self.metadata();
        let own = image.resource_configs.get(&(ResourceKind::Group, self.id.to_owned()));
        match own.and_then(|it| it.get(ISOLATION_LEVEL)).map(String::as_str) {
            Some("read_uncommitted") if image.version >= ClusterVersion::V6 => {
                Isolation::ReadUncommitted
            }
            _ => Isolation::ReadCommitted,
        }
    }

    /// Sends a request to the coordinator of a share group, on any node.
    ///
    /// Errors: `SHARE_SESSION_NOT_FOUND` if the member must open a new session, `NOT_COORDINATOR`,
    /// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`. After the last one, it is unknown whether
    /// the acknowledgements were applied.
    pub async fn share(&self, request: ShareRequest) -> Result<ShareResponse, ErrorCode> {
        let (leader, _) = self.coordinator()?;
        let request = ShareRecords { group: self.id.to_owned(), request };
        let handle = |ShareRecords { request, .. }| self.share_here(request);
        self.access.node.peers.handle_or_forward(&self.access.caller, leader, request, handle).await
    }

    /// Like [`share`](Self::share), for a group that this node coordinates.
    pub async fn share_here(&self, request: ShareRequest) -> Result<ShareResponse, ErrorCode> {
        let request = GroupRequest::Share(Box::new((request, self.share_settings())));
        match self.submit(request)?.wait().await? {
            GroupResponse::Share(response) => Ok(response),
            GroupResponse::Failed(code) => Err(code),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}
