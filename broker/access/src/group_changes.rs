//! An operator's changes to a group, through any node: a reset, a redrive, and its deletion.
//!
//! They need the same permissions as through Kafka's APIs, and leave the same events in the audit log. The
//! node that receives a change audits it, so that an event remains if the coordinator does not respond.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use vltava_coordinator::group::ids::{Text, TopicIdPartition};
use vltava_coordinator::group::request::{ByTopic, OffsetCommitRequest, OffsetToCommit};
use vltava_coordinator::group::share::administer::ShareChange;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_node::peer_request;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};

use super::{Access, Action};

/// How long the coordinator waits until a change is committed.
const COMMIT_MAX: Duration = Duration::from_secs(5);

/// Offsets by topic and partition.
pub type TopicOffsets = BTreeMap<String, Vec<(PartitionIndex, Offset)>>;

/// A change to a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupChange {
    /// Commits these offsets. Members join again, and continue from them.
    Reset(TopicOffsets),
    /// The same for a share group, which discards the state of its records in these partitions.
    ResetShareGroup(TopicOffsets),
    /// Delivers set-aside records again. [`Offset::NONE`] stands for all of a partition, and no topic for all
    /// partitions.
    Redrive(TopicOffsets),
    /// Deletes a group without members, and its offsets.
    Delete,
}

/// Forwards a [`GroupChange`] to the node that coordinates the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeGroup {
    group: String,
    change: GroupChange,
}

peer_request!(44, ChangeGroup -> u64, 2 * COMMIT_MAX);

impl GroupChange {
    /// The permission that it needs on the group. It also needs `READ` on each topic that it names.
    pub fn operation(&self) -> Operation {
        if matches!(self, Self::Delete) { Operation::Delete } else { Operation::Read }
    }

    fn action(&self, group: &str) -> Action {
        let (name, topics) = match self {
            Self::Reset(topics) | Self::ResetShareGroup(topics) => ("offsets.set", topics),
            Self::Redrive(topics) => ("records.redrive", topics),
            Self::Delete => return Action::new("group.delete", "group", group),
        };
        let listed = topics.iter().flat_map(|(topic, offsets)| {
            offsets.iter().map(move |(index, at)| format!("{topic:.255}-{index}={at}"))
        });
        Action::new(name, "group", group).and("offsets", Action::list(listed))
    }
}

impl Access {
    /// Changes a group through its coordinator, on any node. Returns how many records were redriven.
    ///
    /// Errors: those of authorization, `UNKNOWN_TOPIC_OR_PARTITION`, `COORDINATOR_NOT_AVAILABLE` and the
    /// rejections of the coordinator; `REQUEST_TIMED_OUT` if the result is unknown.
    pub async fn change_group(&self, group: &str, change: GroupChange) -> Result<u64, ErrorCode> {
        let attempt = self.begin(|| change.action(group));
        let changed = async {
            let allowed = attempt.group(change.operation(), group)?;
            attempt.group_request(&change)?;
            let (leader, _) = allowed.coordinator()?;
            let request = ChangeGroup { group: group.to_owned(), change: change.clone() };
            let handle = |request| self.change_group_here(request);
            let changed = self.node.peers.handle_or_forward(&self.caller, leader, request, handle);
            changed.await.map_err(unknown_if_interrupted)
        };
        let result = changed.await;
        attempt.finish(result.map(drop));
        result
    }

    /// Handles a [`ChangeGroup`].
    pub async fn change_group_here(&self, request: ChangeGroup) -> Result<u64, ErrorCode> {
        let group = self.group(request.change.operation(), &request.group)?;
        let response = group.submit(self.group_request(&request.change)?)?;
        let response = timeout(COMMIT_MAX, response.wait()).await;
        match response.map_err(|_| ErrorCode::RequestTimedOut)?? {
            GroupResponse::OffsetCommit(topics) => {
                let mut codes = topics.into_iter().flat_map(|it| it.partitions).map(|it| it.1);
                codes.find(|code| *code != ErrorCode::None).map_or(Ok(0), Err)
            }
            GroupResponse::ShareGroupAltered(redriven) => Ok(redriven),
            GroupResponse::Delete => Ok(0),
            GroupResponse::Failed(code) => Err(code),
            GroupResponse::Rejected(rejection) => Err(rejection.error),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// The request for the coordinator. Fails unless all partitions exist, and the caller may read them.
    fn group_request(&self, change: &GroupChange) -> Result<GroupRequest, ErrorCode> {
        Ok(match change {
            GroupChange::Reset(offsets) => GroupRequest::OffsetCommit(OffsetCommitRequest {
                member_id: "".into(),
                instance_id: None,
                generation: -1,
                retention_ms: None,
                knows_group_id_not_found: true,
                topics: self.offsets_to_commit(offsets)?,
                restarts_members: true,
            }),
            GroupChange::ResetShareGroup(offsets) => {
                GroupRequest::AlterShareGroup(ShareChange::Restart(self.share_offsets(offsets)?))
            }
            GroupChange::Redrive(offsets) => {
                let offsets = self.share_offsets(offsets)?.into_iter();
                let selection = offsets.map(|(id, at)| (id, (at != Offset::NONE).then_some(at)));
                GroupRequest::AlterShareGroup(ShareChange::Redrive(selection.collect()))
            }
            GroupChange::Delete => GroupRequest::Delete,
        })
    }

    fn offsets_to_commit(
        &self,
        offsets: &TopicOffsets,
    ) -> Result<Vec<ByTopic<OffsetToCommit>>, ErrorCode> {
        let metadata = self.metadata();
        let mut topics = Vec::new();
        for (name, offsets) in offsets {
            let topic = metadata.topic(Operation::Read, name.as_str())?;
            let mut partitions = Vec::with_capacity(offsets.len());
            for &(index, offset) in offsets {
                topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
                let commit = OffsetToCommit {
                    offset,
                    leader_epoch: LeaderEpoch::NONE,
                    metadata: Text::default(),
                    log_start_offset: self.log_start_offset(topic, index),
                };
                partitions.push((index, commit));
            }
            topics.push(ByTopic { name: topic.name.clone(), topic_id: topic.id, partitions });
        }
        Ok(topics)
    }

    fn share_offsets(
        &self,
        offsets: &TopicOffsets,
    ) -> Result<Vec<(TopicIdPartition, Offset)>, ErrorCode> {
        let mut by_id = Vec::new();
        for ByTopic { topic_id, partitions, .. } in self.offsets_to_commit(offsets)? {
            by_id.extend(partitions.into_iter().map(|(index, it)| ((topic_id, index), it.offset)));
        }
        Ok(by_id)
    }
}

/// A coordinator that fails or resigns after it has received a change may have applied it.
pub(super) fn unknown_if_interrupted(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator => {
            ErrorCode::RequestTimedOut
        }
        code => code,
    }
}
