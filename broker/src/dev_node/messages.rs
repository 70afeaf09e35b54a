//! The messages between `dev-cluster --control` and one of its nodes, each a line of JSON. Both are the same
//! binary, so there are no versions. The node's first input is a [`Setup`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset};

/// What a node is started with. All ports are those of 127.0.0.1.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Setup {
    pub node: NodeId,
    pub data_dir: PathBuf,
    pub kafka_port: u16,
    pub admin_port: u16,
    pub http_port: u16,
    /// Where it listens for other nodes.
    pub peer_port: u16,
    /// Where each node is reached by the others.
    pub peers: Vec<(NodeId, u16)>,
    /// Settings, as `KEY=VALUE`.
    pub sets: Vec<String>,
    pub conditions: Conditions,
}

/// The faults that last, also across restarts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Conditions {
    /// How far both clocks are ahead. It never decreases.
    pub ahead_ms: i64,
    pub disk: DiskState,
    /// The node asks for the faults of requests with these keys.
    pub api_keys: Vec<i16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    #[default]
    Ok,
    Full,
    Failed,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ToNode {
    /// Gets a [`FromNode::Return`] with the same id.
    Call { id: u64, call: Call },
    /// Answers the [`FromNode::Question`] with this id.
    Answer { id: u64, effect: Option<Effect> },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum FromNode {
    /// Only [`Call::View`] has a value. An error is a text for a person.
    Return { id: u64, result: Result<Option<View>, String> },
    /// Asks for the fault of a request, before it starts and again when it is complete.
    Question { id: u64, api_key: i16, client_id: String, is_complete: bool },
}

/// What a node is asked to do. All but `Apply` fail until it is ready.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    Apply(Conditions),
    View,
    CreateTopic {
        name: String,
        partitions: u16,
        replicas: u16,
        settings: BTreeMap<String, String>,
    },
    /// Creates the internal topic of this name, unless it exists.
    CreateInternalTopic(String),
    /// Does the work that has become due since the clocks were advanced. Fails while they disagree.
    RunTimers,
}

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Effect {
    LoseResponse,
    DelayResponse { ms: u32 },
    Error { code: i16 },
}

/// The cluster as one node knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct View {
    /// How much of the metadata log the node has applied.
    pub applied: Offset,
    /// The registered nodes that it considers alive, including itself.
    pub alive: BTreeSet<NodeId>,
    pub is_disk_failed: bool,
    /// The partitions of each topic, by index.
    pub topics: BTreeMap<String, Vec<PartitionView>>,
}

/// A partition as one node knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionView {
    pub replicas: Vec<NodeId>,
    /// The leader that the node names to clients.
    pub leader: Option<NodeId>,
    pub in_sync: Vec<NodeId>,
    /// The epoch in which the node itself leads, once it has committed an entry in it.
    pub leads_in: Option<LeaderEpoch>,
}
