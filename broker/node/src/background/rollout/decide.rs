//! Decides whether a node may stop.
//!
//! ```text
//! Serving ── signal ──> Claiming ── a round finds the stop safe ──> Leaving
//!                        │    ^
//!                        v    │
//!                        Waiting
//! ```
//!
//! **Invariant:** a node leaves only after a round during which it was claiming, and in which it counted all
//! other claiming nodes as gone. So of two nodes that decide at the same time, at least one sees the other.
//! If both do, the one with the higher id withdraws its claim. This is the one-bit algorithm for mutual
//! exclusion (Burns, Lamport). A waiting node claims nothing, so it blocks no other.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::NodeId;

/// What a node reports to the others about its stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Intent {
    /// It has not received a stop signal.
    #[default]
    Serving,
    /// It has received a stop signal, but partitions need it.
    Waiting,
    /// It may leave at any moment.
    Claiming,
    /// It is shutting down.
    Leaving,
}

/// The voters of a partition, of which the deciding node has one.
#[derive(Clone, Debug)]
pub(super) struct Quorum {
    pub(super) voters: usize,
    /// The number of voters that the partition should have. It has fewer while a replica is replaced.
    pub(super) replicas: usize,
    pub(super) min_insync_replicas: usize,
    /// The nodes that have a replica.
    pub(super) nodes: Vec<NodeId>,
    /// Those whose replicas vote, have caught up, and are [`connected`]. Empty without a leader.
    pub(super) caught_up: Vec<NodeId>,
}

/// The result of a round.
#[derive(Debug)]
pub(super) struct Decision {
    /// The node's next intent.
    pub(super) intent: Intent,
    /// The indexes of the quorums that need the node.
    pub(super) blocked: Vec<usize>,
    /// Their other nodes that are down, behind or stopping.
    pub(super) awaited: BTreeSet<NodeId>,
}

/// Decides for the node `own`, which wants to stop. `intents` has all living nodes, and the intent
/// that `own` had during the whole round.
pub(super) fn decide(
    own: NodeId,
    intents: &BTreeMap<NodeId, Intent>,
    quorums: &[Quorum],
) -> Decision {
    // If all are stopping, nobody would ever take over.
    let is_any_serving = intents.values().any(|intent| *intent == Intent::Serving);
    let stays = |node: NodeId| {
        node != own && matches!(intents.get(&node), Some(Intent::Serving | Intent::Waiting))
    };
    let may_stay =
        |node: NodeId| stays(node) || node > own && intents.get(&node) == Some(&Intent::Claiming);
    let needs_own = |quorum: &Quorum, stays: &dyn Fn(NodeId) -> bool| {
        let living = quorum.nodes.iter().filter(|node| intents.contains_key(*node)).count();
        let staying = quorum.caught_up.iter().filter(|node| stays(**node)).count();
        is_any_serving && staying < quorum.needed(living)
    };
    let blocked: Vec<_> =
        (0..quorums.len()).filter(|at| needs_own(&quorums[*at], &stays)).collect();
    let intent = if blocked.is_empty() && intents.get(&own) == Some(&Intent::Claiming) {
        Intent::Leaving
    } else if quorums.iter().any(|quorum| needs_own(quorum, &may_stay)) {
        Intent::Waiting
    } else {
        Intent::Claiming
    };
    let mut awaited = BTreeSet::new();
    for Quorum { nodes, caught_up, .. } in blocked.iter().map(|at| &quorums[*at]) {
        let is_missing = |node: &NodeId| !stays(*node) || !caught_up.contains(node);
        awaited.extend(nodes.iter().copied().filter(|node| *node != own && is_missing(node)));
    }
    Decision { intent, blocked, awaited }
}

/// The `nodes` of a partition that could follow its next leader: that they follow the current one does not
/// mean that they reach each other. Of the nodes that stay, the one with links to most others is taken for
/// that leader. `hears` returns whether the first node receives messages from the second.
pub(super) fn connected(
    nodes: &[NodeId],
    intents: &BTreeMap<NodeId, Intent>,
    hears: impl Fn(NodeId, NodeId) -> bool,
) -> Vec<NodeId> {
    let stays =
        |node: &&NodeId| matches!(intents.get(*node), Some(Intent::Serving | Intent::Waiting));
    let followers = |&leader: &NodeId| -> Vec<NodeId> {
        let follows =
            |node: &NodeId| *node == leader || hears(leader, *node) && hears(*node, leader);
        nodes.iter().copied().filter(follows).collect()
    };
    let groups = nodes.iter().filter(stays).map(followers);
    groups.max_by_key(|group| group.iter().filter(stays).count()).unwrap_or_else(|| nodes.to_vec())
}

impl Quorum {
    /// How many voters must stay: a majority, and `min.insync.replicas`. Either is ignored if the stop of
    /// any node would break it, or if the `living` nodes are already too few for it.
    fn needed(&self, living: usize) -> usize {
        let size = self.voters.max(self.replicas);
        let majority = self.voters / 2 + 1;
        let bounds = [majority, self.min_insync_replicas.max(majority)];
        let can_keep = |bound: &usize| size > 2 && *bound < size && *bound <= living;
        bounds.into_iter().filter(can_keep).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
