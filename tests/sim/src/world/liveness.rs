//! Failure detection: nodes send heartbeats, and a silent node counts as dead, as in the broker's links.

use std::collections::BTreeMap;

use vltava_storage::ids::ReplicaId;

use super::{Slot, World};
use crate::network::NodeId;

/// The number of ticks between two heartbeats.
const PING_TICKS: u32 = 3;
/// After how many ticks without a heartbeat a node counts as dead.
const SILENT_TICKS: u32 = 10;

/// Which other nodes are alive, from the view of one node.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    ticks: u32,
    /// The living nodes, with their last heartbeats.
    heard: BTreeMap<NodeId, u32>,
}

impl Neighbours {
    /// Whether another node is alive.
    pub(super) fn hears(&self, other: NodeId) -> bool {
        self.heard.contains_key(&other)
    }
}

impl World {
    /// Handles a message from another node.
    pub(super) fn hear(&mut self, node: NodeId, other: NodeId) {
        let Some(broker) = self.machines[node].broker.as_mut().filter(|_| !self.is_scripted) else {
            return;
        };
        let Neighbours { ticks, heard } = &mut broker.neighbours;
        if heard.insert(other, *ticks).is_none() {
            for (id, _) in self.shared_with(node, other) {
                self.drive(node, id, |replica, output| {
                    if replica.leading().is_some() {
                        replica.on_peer_back(output);
                    }
                });
            }
        }
    }

    /// Handles a tick: checks for silent nodes.
    pub(super) fn look_around(&mut self, node: NodeId) {
        let Some(broker) = self.machines[node].broker.as_mut().filter(|_| !self.is_scripted) else {
            return;
        };
        let Neighbours { ticks, heard } = &mut broker.neighbours;
        *ticks += 1;
        let now = *ticks;
        let is_due = ticks.is_multiple_of(PING_TICKS);
        let gone: Vec<_> = heard.extract_if(.., |_, at| now - *at >= SILENT_TICKS).collect();
        for (other, _) in gone {
            self.coverage.hit("node taken for gone");
            for (id, gone) in self.shared_with(node, other) {
                let rank = self.rank(node, id);
                self.drive(node, id, |replica, output| replica.on_peer_gone(gone, rank, output));
            }
        }
        if is_due {
            for other in (0..self.machines.len()).filter(|other| *other != node) {
                self.outbox.entry((node, other)).or_default();
            }
        }
    }

    /// Pairs of replicas of the same group: the one on this node and the one on the other.
    fn shared_with(&self, node: NodeId, other: NodeId) -> Vec<(ReplicaId, ReplicaId)> {
        let Some(broker) = &self.machines[node].broker else { return Vec::new() };
        let there = self.cluster.on(other);
        let shared = broker.slots.iter().filter_map(|(id, slot)| {
            let Slot::Open(live) = slot else { return None };
            let (_, peer) = there.iter().find(|(group, _)| *group == live.group)?;
            Some((*id, *peer))
        });
        shared.collect()
    }

    /// The other replicas of its group whose nodes count as dead.
    pub(super) fn away_of(&self, node: NodeId, id: ReplicaId) -> Vec<ReplicaId> {
        let (Some((group, _)), Some(broker)) = (self.cluster.host(id), &self.machines[node].broker)
        else {
            return Vec::new();
        };
        if self.is_scripted {
            return Vec::new();
        }
        let others =
            self.cluster.groups[group].assignment.iter().filter(|(_, host)| **host != node);
        others
            .filter(|(_, host)| !broker.neighbours.hears(**host))
            .map(|(other, _)| *other)
            .collect()
    }

    /// Whether a replica is quiescent, so that it needs no ticks.
    pub(super) fn is_quiescent(&self, node: NodeId, id: ReplicaId) -> bool {
        let slots = self.machines[node].broker.as_ref().map(|broker| &broker.slots);
        let slot = slots.and_then(|slots| slots.get(&id));
        matches!(slot, Some(Slot::Open(live)) if live.replica.skippable_ticks() > 0)
    }

    /// How many living replicas of its group have a higher priority.
    fn rank(&self, node: NodeId, id: ReplicaId) -> u32 {
        let Some((group, _)) = self.cluster.host(id) else { return 0 };
        let Some(broker) = &self.machines[node].broker else { return 0 };
        let is_there = |host: &NodeId| *host == node || broker.neighbours.hears(*host);
        let assignment = self.cluster.groups[group].assignment.iter();
        assignment.filter(|(_, host)| is_there(host)).take_while(|(other, _)| **other != id).count()
            as u32
    }
}
