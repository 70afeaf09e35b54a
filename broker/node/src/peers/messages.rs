//! The requests between nodes that concern the cluster, partitions and pipelines, and their responses.
//!
//! [`super::request`] sends them. Requests that only one module sends are defined in that module.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use vltava_metadata::ClusterVersion;
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::statements::Fence;
use vltava_port::log_access::{Position, TopicIdPartition};
use vltava_protocol::format::Since;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId, TopicPartition};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::keys::KeyIds;
use crate::peer_request;

const SHORT: Duration = Duration::from_secs(3);
/// For requests that wait for a commit or for a task.
const LONG: Duration = Duration::from_secs(10);

peer_request!(0, DescribeNode -> NodeDescription, SHORT);
peer_request!(1, JoinCluster -> NodeDescription, Duration::from_secs(20));
peer_request!(2, Heartbeat -> HeartbeatResponse, SHORT);
peer_request!(3, AppendMetadata -> MetadataAppend, LONG);
peer_request!(4, SkipMetadata -> (), LONG);
peer_request!(49, StoreVersion -> (), LONG);
peer_request!(5, DiscardMetadata -> (), SHORT);
peer_request!(6, TransferLeadership -> bool, SHORT);
peer_request!(7, LogEnds -> Vec<Option<(u64, u64)>>, LONG);
peer_request!(8, RecoverUnclean -> Vec<bool>, LONG);
peer_request!(10, DescribePipeline -> PipelineState, SHORT);
peer_request!(11, ResumePipeline -> (), SHORT);
peer_request!(12, QueryPipeline -> Option<Box<RawValue>>, LONG);
peer_request!(13, PipelineOffsets -> Vec<Option<Position>>, LONG);
peer_request!(14, CommitPipelineOffsets -> (), LONG);
peer_request!(35, StatementRequest -> bool, LONG);
peer_request!(26, ReportCompaction -> Vec<bool>, SHORT);
// These serve interactive requests, and a missing lag does no harm.
peer_request!(15, Lags -> Vec<Option<Lag>>, Duration::from_secs(1));

/// Asks a node to identify itself, and for its knowledge of the cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DescribeNode;

/// A node's description of itself.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeDescription {
    /// Empty until the node belongs to a cluster.
    pub cluster_id: String,
    pub directory_id: String,
    /// The nodes with which this one should found a cluster.
    pub founders: Vec<NodeId>,
    /// The replicas of the metadata, as far as the node knows them.
    pub controllers: Vec<MetadataReplica>,
    /// The version that a member of its cluster must support. Until it has a cluster, the newest one that the
    /// node supports.
    pub version: ClusterVersion,
}

/// Sent by a node that wants to join the cluster, or that has lost its replica of the metadata.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinCluster {
    pub node: NodeId,
    pub directory_id: String,
    pub address: String,
    pub has_lost: bool,
    /// The newest cluster version that it supports.
    pub newest: ClusterVersion,
}

/// Makes the receiver store a cluster version in its data directory, so that no older build starts there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StoreVersion {
    pub version: ClusterVersion,
    /// Only checks that the receiver supports it.
    pub validate_only: bool,
}

/// The state of the sender, reported every few seconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    pub directory_id: String,
    pub directory_epoch: u64,
    /// The id of its metadata replica.
    pub replica: ReplicaId,
    /// Whether its disk is full or slow. Other nodes then give it no leaderships and no replicas.
    pub is_full: bool,
    pub keys: KeyIds,
    /// Has no effect. It stands for the new field of a later release, in tests of upgrades.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub next_version: Since<{ ClusterVersion::NEXT.0 }, bool>,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HeartbeatResponse {
    Ok,
    /// The sender has reported a higher epoch before, so it runs on an older copy of its data.
    OldCopy,
    /// The cluster has replaced the sender's replica of the metadata.
    Replaced,
}

/// Appends these records to the metadata log if it still ends at `at`, because the decision was based
/// on the records before.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AppendMetadata {
    pub at: Offset,
    pub records: Vec<MetadataRecord>,
}

/// The response to [`AppendMetadata`], with the end of the metadata log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MetadataAppend {
    /// The records are committed.
    Appended { end: Offset },
    /// Other records were appended first.
    Behind { end: Offset },
}

/// Makes all nodes skip a metadata record at which they have stopped. Sent on behalf of an operator.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SkipMetadata {
    pub offset: Offset,
}

/// Sent when the cluster has replaced the receiver's replica of the metadata, so that it needs a new one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DiscardMetadata;

/// Transfers the leadership of a partition to the replica on the node `to`. The response says whether
/// the transfer has begun.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransferLeadership {
    pub partition: PartitionId,
    pub to: NodeId,
}

/// Requests the term and index of the last entry in the receiver's replica of each partition. `None` if no
/// replica is in service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogEnds {
    pub of: Vec<PartitionId>,
}

/// Recovers these partitions from the receiver's replicas and abandons all other replicas, on behalf of an
/// operator. The response says for which partitions this has started. The receiver's metadata must already
/// exclude the other replicas. A damaged replica continues from the intact part that it has reported.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoverUnclean {
    pub partitions: Vec<PartitionId>,
    /// The lowest log start for each partition, because the store may have deleted the segments before it.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub log_starts: Since<6, Vec<Offset>>,
}

/// Requests the state of a pipeline on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DescribePipeline {
    pub pipeline: String,
}

/// The state of a pipeline on one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PipelineState {
    pub is_running: bool,
    /// Whether the node has the pipeline, running or paused.
    pub is_known: bool,
    /// Whether the node should lead the partitions of its tasks.
    pub can_lead: bool,
    /// The number of input partitions whose tasks have started on the node.
    pub active_inputs: usize,
    /// The changelogs of the tasks whose state the node is still restoring.
    pub restoring: Vec<PartitionId>,
}

/// Restarts the stopped tasks of a pipeline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResumePipeline {
    pub pipeline: String,
}

/// Queries the state of a pipeline, in the format of the stream runtime. There is no response if the task
/// is not running on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueryPipeline {
    pub pipeline: String,
    pub query: Box<RawValue>,
}

/// Requests the committed offsets of a pipeline, in the order of the partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PipelineOffsets {
    pub pipeline: String,
    pub partitions: Vec<TopicIdPartition>,
    /// Whether to return only offsets that were set from outside the pipeline.
    pub by_others: bool,
}

/// Commits offsets of a pipeline whose group the receiver coordinates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommitPipelineOffsets {
    pub pipeline: String,
    pub positions: Vec<(TopicIdPartition, Position)>,
    /// For a SQL pipeline: the commit is ignored if its statement has changed.
    pub statement: Option<Fence>,
}

/// A question or a step in the life of a SQL statement. With a fence, the receiver first follows the metadata
/// that far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StatementRequest {
    /// Whether the receiver's program has a pipeline with this name.
    HasPipeline(String),
    /// Whether the receiver has started the statement, or has failed to.
    HasSettled(Fence),
    /// Whether the receiver may still write to the statement's table.
    IsWriting(Fence),
    /// Whether a group that the receiver coordinates has members or offsets.
    IsGroupUsed(String),
    /// Deletes the statement's group, which the receiver coordinates. The response says whether it did.
    DeleteGroup(Fence),
}

/// Requests the lag of these positions: a partition and the next offset to read. `None` where the node
/// has no replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lags {
    pub of: Vec<(TopicPartition, Offset)>,
    pub with_times: bool,
}

/// Reports how far replicas of the sender have compacted their logs. The response says for each of them
/// whether the receiver leads the partition and has recorded the offset.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportCompaction {
    /// Each partition with the sender's replica and the offset after its compacted part.
    pub of: Vec<(PartitionId, ReplicaId, Offset)>,
}

/// A partition, identified by the id of its topic.
pub type PartitionId = (TopicId, PartitionIndex);

/// The lag of an offset behind the end of its partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lag {
    /// The high watermark.
    pub end_offset: Offset,
    /// The number of records between the offset and the high watermark.
    pub records: i64,
    /// Those that consumers with `read_committed` can read.
    pub readable: i64,
    /// The age of the next record in milliseconds, or 0 at the end. `None` if it was not requested, the
    /// record cannot be read, or it has no timestamp.
    pub ms: Option<i64>,
    /// The offset of the first record that is neither a marker nor aborted; `end_offset` if there is none,
    /// or the offset itself if that is higher. `None` if times were not requested, or it is far away.
    pub next_record: Option<Offset>,
    /// The number of records after the offset that are already deleted.
    pub lost: i64,
    /// How many records after the offset retention deletes next, and in how many milliseconds; negative if it
    /// should have done so already.
    pub expiring: Option<(i64, i64)>,
    /// `retention.ms` of the topic.
    pub retention_ms: i64,
    /// The size of the segments that have those records. Absent if times were requested.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub bytes: Since<7, u64>,
}
