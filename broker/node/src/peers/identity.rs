//! The identity that a node presents to other nodes.

use serde::{Deserialize, Serialize};
use vltava_port::crash_notes::CrashNote;
use vltava_protocol::ids::NodeId;

/// The maximum length of a directory id, which is random.
const DIRECTORY_ID_CHARS_MAX: usize = 22;

/// Identifies a node and its current process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// Empty until the node belongs to a cluster.
    pub cluster_id: String,
    pub node: i32,
    /// Changes if the disk is replaced.
    pub directory_id: String,
    /// Identifies the process: the epoch of the directory when it started.
    pub broker_epoch: u64,
    /// The current epoch of the directory. It keeps rising, so that an older copy of the
    /// directory is detected.
    pub directory_epoch: u64,
    /// The address for other nodes, `HOST:PORT`. It may have changed.
    pub address: String,
    /// Records at which pipelines have crashed this node.
    pub crashes: Vec<CrashNote>,
    /// The public key of its data directory, as far as it has proven to own one. `None` on connections
    /// without TLS, which prove nothing.
    #[serde(skip)]
    pub key: Option<String>,
}

impl NodeIdentity {
    /// What distinguishes this process from the node's others: the directory id and the broker epoch.
    pub(super) fn process(&self) -> (String, u64) {
        (self.directory_id.clone(), self.broker_epoch)
    }

    pub fn node_id(&self) -> NodeId {
        NodeId(self.node)
    }

    /// Whether this is the owner of a key in the metadata. Without TLS, nodes are believed.
    pub fn has_key(&self, known: &str) -> bool {
        known.is_empty() || self.key.as_ref().is_none_or(|key| key == known)
    }
}

/// Whether a text can be the id of a directory.
pub fn is_directory_id(text: &str) -> bool {
    (1..=DIRECTORY_ID_CHARS_MAX).contains(&text.len())
}
