//! Requests between nodes, apart from replication. `peer_handlers` has the table of handlers.
//!
//! ```text
//! request    length u32 | api u8 | Call as JSON
//! response   length u32 | Result<Response, PeerRefusal> as JSON
//! ```
//!
//! Requests are small and rare, so JSON is fast enough, and later versions can add fields. Each request
//! contains the original caller, so that all nodes authorize the same principal.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use vltava_metadata::decide::ControlError;
use vltava_metadata::records::{MetadataRecord, topic_id};
use vltava_metadata::security::Caller;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::hello::Purpose;

/// The kinds of requests, with their numbers on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum PeerApi {
    DescribeNode = 0,
    JoinCluster = 1,
    Heartbeat = 2,
    AppendMetadata = 3,
    PassOverMetadata = 4,
    DiscardMetadata = 5,
    TransferLeadership = 6,
    LogEnds = 7,
    RecoverAlone = 8,
    ReadRecords = 9,
    DescribePipeline = 10,
    ResumePipeline = 11,
    QueryPipeline = 12,
    PipelineOffsets = 13,
    CommitPipelineOffsets = 14,
    Lags = 15,
    ConsoleFigures = 16,
    ConsoleTopics = 17,
    ConsoleTopicsNamed = 18,
    ConsoleTopic = 19,
    ConsoleGroup = 20,
    ConsoleSearch = 21,
    ConsoleRecord = 22,
    VerifyTransaction = 23,
    WriteMarkers = 24,
    KnowTransactions = 25,
    ReportCompaction = 26,
    ShareRecords = 27,
    ConsoleHistory = 28,
    ConsoleSetOffset = 29,
}

/// A request to another node. Defined by the module that needs the response.
pub trait PeerRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    const API: PeerApi;
    /// The connections that the request uses. Requests that wait for an event must not hold up the others.
    const PURPOSE: Purpose = Purpose::Requests;
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// How long the caller waits for the response, including the wait for a free connection.
    fn timeout(&self) -> Duration;
}

/// A request and its original caller.
#[derive(Debug, Serialize, Deserialize)]
pub struct Call<R> {
    #[serde(with = "caller")]
    pub by: Caller,
    pub request: R,
}

/// Why another node refuses a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct PeerRefusal {
    /// Kafka's error code.
    code: i16,
    /// A readable description.
    pub reason: String,
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Refused(#[from] PeerRefusal),
    /// The node could not be reached, or it is unknown whether it has carried out the request.
    #[error(transparent)]
    Unanswered(#[from] io::Error),
}

impl PeerRefusal {
    pub fn new(code: ErrorCode, reason: impl Into<String>) -> Self {
        Self { code: code.code(), reason: reason.into() }
    }

    pub fn code(&self) -> ErrorCode {
        ErrorCode::from_code(self.code).unwrap_or(ErrorCode::UnknownServerError)
    }
}

impl From<ErrorCode> for PeerRefusal {
    fn from(code: ErrorCode) -> Self {
        Self::new(code, code.name())
    }
}

/// Implements [`PeerRequest`] for a request with the same name as its API.
macro_rules! peer_request {
    ($request:ident -> $response:ty, $seconds:literal s) => {
        impl PeerRequest for $request {
            const API: PeerApi = PeerApi::$request;
            type Response = $response;

            fn timeout(&self) -> Duration {
                Duration::from_secs($seconds)
            }
        }
    };
}

peer_request!(DescribeNode -> NodeDescription, 3 s);
peer_request!(JoinCluster -> NodeDescription, 20 s);
peer_request!(Heartbeat -> HeartbeatResponse, 3 s);
peer_request!(AppendMetadata -> MetadataAppend, 10 s);
peer_request!(PassOverMetadata -> (), 10 s);
peer_request!(DiscardMetadata -> (), 3 s);
peer_request!(TransferLeadership -> bool, 3 s);
peer_request!(LogEnds -> Vec<Option<(u64, u64)>>, 10 s);
peer_request!(RecoverAlone -> Vec<bool>, 10 s);
peer_request!(DescribePipeline -> PipelineState, 3 s);
peer_request!(ResumePipeline -> (), 3 s);
peer_request!(QueryPipeline -> Option<Box<RawValue>>, 10 s);
peer_request!(PipelineOffsets -> Vec<Option<ReadUpTo>>, 10 s);
peer_request!(CommitPipelineOffsets -> (), 10 s);
peer_request!(ReportCompaction -> Vec<bool>, 3 s);
// These serve interactive requests, and a missing lag does no harm.
peer_request!(Lags -> Vec<Option<Lag>>, 1 s);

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
    pub founders: Vec<i32>,
    /// The replicas of the metadata, as far as the node knows them.
    pub controllers: Vec<MetadataReplica>,
}

/// Sent by a node that wants to join the cluster, or that has lost its replica of the metadata.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinCluster {
    pub node: i32,
    pub directory_id: String,
    pub address: String,
    pub has_lost: bool,
}

/// The state of the sender, reported every few seconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    pub directory_id: String,
    pub directory_epoch: u64,
    /// The id of its metadata replica.
    pub replica: u64,
    /// Whether its disk has no room for records.
    pub is_full: bool,
}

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
    pub at: i64,
    pub records: Vec<MetadataRecord>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MetadataAppend {
    /// The records are committed.
    Appended { end: i64 },
    /// Other records were appended first.
    Behind { end: i64 },
}

/// Makes all nodes skip a metadata record at which they have stopped. Sent on behalf of an operator.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PassOverMetadata {
    pub offset: i64,
}

/// Sent when the cluster has replaced the receiver's replica of the metadata, so that it needs a new one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DiscardMetadata;

/// Transfers the leadership of a partition to the replica on the node `to`. The response says whether
/// the transfer has begun.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransferLeadership {
    pub partition: PartitionId,
    pub to: i32,
}

/// Requests the term and index of the last entry in the receiver's replica of each partition. `None` if no
/// replica is in service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogEnds {
    pub of: Vec<PartitionId>,
}

/// Recovers these partitions from the receiver's replicas and gives up all others, on behalf of an
/// operator. The response says for which partitions this has started. The receiver's metadata must already
/// exclude the other replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoverAlone {
    pub partitions: Vec<PartitionId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DescribePipeline {
    pub pipeline: String,
}

/// The state of a pipeline on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PipelineState {
    pub is_running: bool,
    /// Whether the node has the pipeline, running or paused.
    pub is_known: bool,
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
    pub partitions: Vec<SourcePartition>,
    /// Whether to return only offsets that were set from outside the pipeline.
    pub by_others: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommitPipelineOffsets {
    pub pipeline: String,
    pub positions: Vec<(SourcePartition, ReadUpTo)>,
}

/// Requests the lag of these positions of groups: topic, partition and next offset. `None` where
/// the node has no replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lags {
    pub of: Vec<(String, i32, i64)>,
    pub with_times: bool,
}

/// Reports how far replicas of the sender have compacted their logs: each partition with the offset after the
/// compacted part, and the replicas in the same order. The response says for which of them the receiver
/// leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportCompaction {
    pub of: Vec<(PartitionId, i64)>,
    /// Older builds do not name them, and are not counted.
    #[serde(default)]
    pub replicas: Vec<ReplicaId>,
}

/// A partition, identified by the id of its topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionId(#[serde(with = "topic_id")] pub TopicId, pub i32);

impl From<(TopicId, PartitionIndex)> for PartitionId {
    fn from((topic, partition): (TopicId, PartitionIndex)) -> Self {
        Self(topic, partition.0)
    }
}

impl From<PartitionId> for (TopicId, PartitionIndex) {
    fn from(PartitionId(topic, partition): PartitionId) -> Self {
        (topic, PartitionIndex(partition))
    }
}

/// A partition that a pipeline reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SourcePartition {
    pub topic: String,
    #[serde(with = "topic_id")]
    pub id: TopicId,
    pub partition: i32,
}

/// An offset, and the leader epoch of the record before it, or -1.
pub type ReadUpTo = (i64, i32);

/// The lag of an offset behind the end of its partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lag {
    /// The high watermark.
    pub end_offset: i64,
    /// The number of records between the offset and the high watermark.
    pub records: i64,
    /// Those that consumers with `read_committed` can read.
    #[serde(default)]
    pub readable: i64,
    /// The age of the record at the offset in milliseconds, or 0 at the end. `None` if it was not
    /// requested, the record cannot be read, or it has no timestamp.
    pub ms: Option<i64>,
    /// The number of records after the offset that are already deleted.
    pub lost: i64,
    /// How many records after the offset retention deletes next, and in how many milliseconds; negative if it
    /// should have done so already.
    pub going: Option<(i64, i64)>,
    /// `retention.ms` of the topic.
    pub retention_ms: i64,
}

/// The original caller of a request. A member of the cluster may send requests on behalf of anyone.
mod caller {
    use std::net::IpAddr;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use vltava_metadata::security::{Caller, Principal};

    /// The parts of a node that send requests to other nodes.
    const PARTS: [&str; 3] = ["node", "pipelines", "console"];

    /// A caller, with its principal in Kafka's text format.
    #[derive(Serialize, Deserialize)]
    struct Written {
        principal: String,
        host: IpAddr,
    }

    pub(super) fn serialize<S: Serializer>(by: &Caller, to: S) -> Result<S::Ok, S::Error> {
        Written { principal: by.principal.to_string(), host: by.host }.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Caller, D::Error> {
        let Written { principal: text, host } = Written::deserialize(from)?;
        let principal = if text == Principal::Anonymous.to_string() {
            Principal::Anonymous
        } else if let Some(name) = text.strip_prefix("User:") {
            Principal::User(name.into())
        } else {
            let mut parts = PARTS.into_iter().map(Principal::System);
            let part = parts.find(|part| part.to_string() == text);
            part.ok_or_else(|| D::Error::custom(format!("unknown principal {text:?}")))?
        };
        Ok(Caller { principal, host })
    }
}

impl From<ControlError> for PeerRefusal {
    fn from(error: ControlError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::security::Principal;

    use super::*;

    #[test]
    fn a_caller_is_the_same_on_the_next_node() {
        let host = "10.0.0.7".parse().unwrap();
        for by in [
            Caller::anonymous(host),
            Caller { principal: Principal::User("ada".into()), host },
            Caller::system("node"),
            Caller::system("pipelines"),
        ] {
            let call = serde_json::to_vec(&Call { by: by.clone(), request: () }).unwrap();
            assert_eq!(serde_json::from_slice::<Call<()>>(&call).unwrap().by, by);
        }
        let forged = br#"{"by":{"principal":"System:x","host":"::1"},"request":null}"#;
        assert!(serde_json::from_slice::<Call<()>>(forged).is_err());
    }
}
