//! Which key encrypts the objects of a cluster in its store. The metadata has only the ids of keys.

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{NodeId, StoreKeyId};

/// The key of the cluster, and those of its nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreKeys {
    /// The key for new objects. Once there is one, it is only ever replaced.
    pub active: Option<StoreKeyId>,
    /// If there is an active key, all restore points are encrypted whose owner token has at least this
    /// sequence number.
    pub first_sequence: u64,
    /// The newest key of each member that has one.
    pub newest: Vec<(NodeId, StoreKeyId)>,
}

impl StoreKeys {
    /// The newest key that a node has reported.
    pub fn of(&self, node: NodeId) -> Option<StoreKeyId> {
        self.newest.iter().find(|(member, _)| *member == node).map(|(_, key)| *key)
    }

    /// The sequence number of the first owner token whose restore points must be encrypted.
    pub fn required_from(&self) -> Option<u64> {
        self.active.map(|_| self.first_sequence)
    }
}
