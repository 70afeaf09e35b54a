//! Share groups: the leaders of partitions ask the coordinator of a group what its members get.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_coordinator::group::share::request::{ShareAnswer, ShareRequest};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_protocol::error_code::ErrorCode;

use super::Group;
use crate::peers::request::{PeerApi, PeerError, PeerRequest};

/// For the node that coordinates the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShareRecords {
    pub group: String,
    pub request: ShareRequest,
}

impl PeerRequest for ShareRecords {
    const API: PeerApi = PeerApi::ShareRecords;
    type Response = ShareAnswer;

    fn timeout(&self) -> Duration {
        Duration::from_secs(5)
    }
}

impl Group<'_> {
    /// The settings of a share group.
    pub fn share_settings(&self) -> ShareSettings {
        ShareSettings::of(&self.metadata(), self.id)
    }

    /// Asks the coordinator of a share group, wherever it is. Errors: `SHARE_SESSION_NOT_FOUND` if the member
    /// must begin a new session, `NOT_COORDINATOR`, `COORDINATOR_LOAD_IN_PROGRESS`,
    /// `COORDINATOR_NOT_AVAILABLE`. After the last, it is unknown whether the acknowledgements count.
    pub async fn share(&self, request: ShareRequest) -> Result<ShareAnswer, ErrorCode> {
        let (leader, _) = self.coordinator()?;
        if leader == self.access.node.node_id {
            return self.share_here(request).await;
        }
        let request = ShareRecords { group: self.id.to_owned(), request };
        let caller = self.access.caller.clone();
        let answer = self.access.node.peers.ask_as(caller, leader, &request).await;
        answer.map_err(|error| match error {
            PeerError::Refused(refusal) => refusal.code(),
            PeerError::Unanswered(_) => ErrorCode::CoordinatorNotAvailable,
        })
    }

    /// Answers such a question for a group that this node coordinates.
    pub async fn share_here(&self, request: ShareRequest) -> Result<ShareAnswer, ErrorCode> {
        let request = GroupRequest::Share(Box::new((request, self.share_settings())));
        match self.ask(request)?.answer().await? {
            GroupResponse::Share(answer) => Ok(answer),
            GroupResponse::Failed(code) => Err(code),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}
