//! Protects the offsets of a pipeline that has repartition topics, and those of a materialized view.
//!
//! A task whose offset moves back clears its state, but the tasks after it keep theirs, and would count the
//! records twice. So only the pipeline itself and a reset of the whole pipeline may move these offsets back.
//! They cannot be deleted and do not expire either, because any later commit would then pass as the first.
//! The protection ends when the repartition topics are deleted.
//!
//! A view must read each record once, so a client can only move its offsets past records that were deleted.

use vltava_metadata::statements::{Phase, base_name, namespace_of};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, REPARTITION_PREFIX, TopicPartition};

use super::GroupShard;
use super::ids::GroupId;
use super::records::{OF_PIPELINE, OffsetKey};
use super::request::{GroupRequest, OffsetCommitRequest};

/// The metadata of offsets that `vltava pipeline reset` commits before it deletes the pipeline's state. They
/// may move back. The caller of the shard checks the permission for that.
pub const OF_RESET: &str = "vltava-reset";

/// The error for a request that would move protected offsets back, or delete them. A cluster that is being
/// restored rejects all changes of offsets with the same error.
pub const PROTECTED_ERROR: ErrorCode = ErrorCode::PolicyViolation;

/// The explanation of [`PROTECTED_ERROR`] for users. The responses have no field for a message.
pub const PROTECTED_REASON: &str = "the group belongs to a materialized view or to a pipeline. The offsets of \
    a view can only skip deleted records: to compute it again, use `CREATE OR REPLACE MATERIALIZED VIEW`. A \
    pipeline with `group_by` or `repartition` would count records twice if its offsets were moved back or \
    deleted: use `vltava pipeline reset`, which also clears its state";

/// Whether an offset of this topic shows that the offsets of the group are protected.
pub fn is_own_repartition(group_id: &str, topic: &str) -> bool {
    // After a rebuild, a pipeline has the topics of that rebuild.
    topic.starts_with(REPARTITION_PREFIX)
        && namespace_of(topic).map(base_name) == Some(base_name(group_id))
}

impl OffsetCommitRequest {
    /// Whether any of its offsets has the metadata [`OF_RESET`].
    pub fn resets_pipeline(&self) -> bool {
        let mut offsets = self.topics.iter().flat_map(|topic| &topic.partitions);
        offsets.any(|(_, offset)| &*offset.metadata == OF_RESET)
    }
}

impl GroupShard {
    /// Whether a client's request would move protected offsets back or delete them, or would harm a view.
    pub(super) fn harms_pipeline(&self, group_id: &GroupId, request: &GroupRequest) -> bool {
        let statement = self.metadata.statements.get::<str>(group_id);
        if statement.is_some_and(|it| it.uses.is_view && it.phase != Phase::Dropping) {
            return self.harms_view(group_id, request);
        }
        let may_harm = match request {
            GroupRequest::OffsetCommit(commit) => {
                !commit.resets_pipeline() && self.moves_back(group_id, commit)
            }
            GroupRequest::CommitInTransaction(transaction) => {
                self.moves_back(group_id, &transaction.commit)
            }
            GroupRequest::OffsetDelete(_) | GroupRequest::Delete => true,
            _ => false,
        };
        may_harm && self.is_protected(group_id)
    }

    fn harms_view(&self, group_id: &GroupId, request: &GroupRequest) -> bool {
        match request {
            GroupRequest::OffsetCommit(commit) => {
                let mut offsets = commit.topics.iter().flat_map(|topic| &topic.partitions);
                offsets.any(|(_, new)| new.offset > new.log_start_offset)
                    || self.moves_back(group_id, commit)
            }
            GroupRequest::CommitInTransaction(_)
            | GroupRequest::OffsetDelete(_)
            | GroupRequest::Delete => true,
            _ => false,
        }
    }

    /// Whether the group belongs to a pipeline that has repartition topics.
    pub(super) fn is_protected(&self, group_id: &GroupId) -> bool {
        let tp = TopicPartition::new(REPARTITION_PREFIX, PartitionIndex(i32::MIN));
        let offsets = self.store.offsets.range(&OffsetKey { group_id: group_id.clone(), tp });
        let mut offsets = offsets.take_while(|(key, _)| {
            key.group_id == *group_id && key.tp.topic.starts_with(REPARTITION_PREFIX)
        });
        offsets.any(|(key, offset)| {
            // The topics of a renamed pipeline have its former name.
            let is_own =
                &*offset.metadata == OF_PIPELINE || is_own_repartition(group_id, &key.tp.topic);
            // A shard that was loading when a topic was deleted still has its offsets.
            is_own && self.metadata.topic_by_id(offset.topic_id).is_some()
        })
    }

    fn moves_back(&self, group_id: &GroupId, commit: &OffsetCommitRequest) -> bool {
        commit.topics.iter().any(|topic| {
            topic.partitions.iter().any(|(partition, new)| {
                let tp = TopicPartition { topic: topic.name.clone(), partition: *partition };
                let current = self.store.offsets.get(&OffsetKey { group_id: group_id.clone(), tp });
                current.is_some_and(|it| it.topic_id == topic.topic_id && new.offset < it.offset)
            })
        })
    }
}
