//! Sets the offset of a group on an operator's request, even while the group has members.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_coordinator::group::request::{ByTopic, OffsetCommitRequest, OffsetToCommit};
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};

use super::Access;
use crate::peer_request;

/// How long the coordinator may take to commit the offset, if it is another node.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sets the offset of a group in one partition. Its members rebalance, and continue from there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SetOffset {
    pub group: String,
    pub topic: String,
    pub partition: PartitionIndex,
    pub offset: Offset,
}

peer_request!(SetOffset -> (), TIMEOUT);

impl Access {
    /// Commits the offset on the group's coordinator, whichever node that is. Needs the rights to read the
    /// group and the topic. Errors: those of an `OffsetCommit`; `UNKNOWN_MEMBER_ID` if the group belongs to a
    /// running pipeline.
    pub async fn set_offset(&self, request: SetOffset) -> Result<(), ErrorCode> {
        let (coordinator, _) = self.group(Operation::Read, &request.group)?.coordinator()?;
        let here = |request| self.set_offset_here(request);
        self.node.peers.handle_or_forward(&self.caller, coordinator, request, here).await
    }

    /// Like [`set_offset`](Self::set_offset), but fails with `NOT_COORDINATOR` instead of forwarding.
    pub async fn set_offset_here(&self, request: SetOffset) -> Result<(), ErrorCode> {
        let SetOffset { group, topic, partition, offset } = request;
        let topic = self.topic(Operation::Read, topic.as_str())?.image()?;
        topic.partition(partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let offset =
            OffsetToCommit { offset, leader_epoch: LeaderEpoch::NONE, metadata: "".into() };
        let partitions = vec![(partition, offset)];
        let commit = OffsetCommitRequest {
            member_id: "".into(),
            instance_id: None,
            generation: -1,
            retention_ms: None,
            knows_group_id_not_found: true,
            restarts_members: true,
            topics: vec![ByTopic { name: topic.name.clone(), topic_id: topic.id, partitions }],
        };
        let response =
            self.group(Operation::Read, &group)?.submit(GroupRequest::OffsetCommit(commit))?;
        match response.wait().await? {
            GroupResponse::OffsetCommit(topics) => {
                let mut codes =
                    topics.iter().flat_map(|topic| &topic.partitions).map(|(_, code)| *code);
                codes.find(|code| !code.is_none()).map_or(Ok(()), Err)
            }
            GroupResponse::Failed(code) => Err(code),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}
