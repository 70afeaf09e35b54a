//! Chooses the address at which another node is dialed.
//!
//! There are up to three candidates: the address in the node's hello, the one in `--peers`, and the one
//! in the metadata. Each may be outdated, or not in use yet. So the control link tries them in turn.
//!
//! **Invariant:** while the control link is connected to a node's process, its address is the one in use.
//! Only that link tries other addresses, so requests to a wrong one would fail forever.

use std::collections::BTreeSet;

use vltava_protocol::ids::NodeId;

use super::identity::NodeIdentity;
use super::{Peer, Peers};

/// What a node has reported, and what has worked.
#[derive(Debug, Default)]
pub(super) struct AddressHistory {
    /// The address in its last hello; empty before that.
    reported: String,
    /// The directory id and the broker epoch of the process that the control link has reached last.
    reached: Option<(String, u64)>,
}

impl Peer {
    /// Handles the first hello of a process.
    pub(super) fn on_reported(&self, process: &NodeIdentity) {
        let mut history = self.history.lock();
        history.reported.clone_from(&process.address);
        let is_reached = history.reached == Some(process.process());
        // The notification ends the pause of the links, which could not reach the process before.
        self.address.send_modify(|in_use| {
            if !is_reached && !process.address.is_empty() {
                in_use.clone_from(&process.address);
            }
        });
    }

    /// Whether the last process had the directory id and the broker epoch of `process`, but another address.
    pub(super) fn has_reported_other_address(&self, process: &NodeIdentity) -> bool {
        let is_known = *self.process.lock() == Some(process.process());
        let reported = &self.history.lock().reported;
        is_known && !reported.is_empty() && *reported != process.address
    }

    /// Handles a new connection of the control link. A hello may have replaced its address meanwhile.
    pub(super) fn on_reached(&self, process: &NodeIdentity, address: &str) {
        let mut history = self.history.lock();
        history.reached = Some(process.process());
        self.address.send_if_modified(|in_use| {
            let has_changed = in_use != address;
            address.clone_into(in_use);
            has_changed
        });
    }
}

impl Peers {
    /// The candidates for a node, which need not have links.
    pub(super) fn candidate_addresses(&self, node: NodeId) -> BTreeSet<String> {
        let mut candidates = BTreeSet::from_iter(self.configured.read().get(&node).cloned());
        if let Some(peer) = self.nodes.read().get(&node) {
            candidates.insert(peer.history.lock().reported.clone());
            candidates.extend(peer.named_at.clone());
        }
        candidates.remove("");
        candidates
    }

    /// Continues with the next candidate, after the control link has failed to connect.
    pub(super) fn try_next_address(&self, node: NodeId, failed: &str) {
        let candidates = self.candidate_addresses(node);
        let next = candidates.iter().find(|it| it.as_str() > failed).or(candidates.first());
        let nodes = self.nodes.read();
        let Some((peer, next)) = nodes.get(&node).zip(next) else { return };
        // Without a notification, which would end the pause between two attempts.
        peer.address.send_if_modified(|in_use| {
            if in_use == failed {
                in_use.clone_from(next);
            }
            false
        });
    }
}
