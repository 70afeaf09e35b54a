//! Chooses the partitions to move: first off drained nodes, then to additional nodes if replicas are missing,
//! then to the nodes of the topics that they [follow](super::follow), then from full nodes to empty ones.
//!
//! A node receives only a few partitions at a time, so that moves do not disturb clients. The next ones
//! follow when these are complete. A slightly uneven cluster is left alone, since moving data is seldom worth
//! it.
//!
//! The partitions with the same index in a placement group are a *unit*, which moves in one pass. Any other
//! partition is a unit by itself. One that a user has moved apart from its group only leaves drained nodes.
//!
//! **Invariant:** only this module chooses the nodes of existing partitions, and no decision undoes another.
//! So moves come to an end as long as the set of nodes does not change.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use vltava_protocol::ids::{NodeId, PartitionIndex};

use super::placement::rack_count;
use super::{Decision, Reassignment, follow, reassign};
use crate::image::{MetadataImage, TopicImage};
use crate::restore::Phase;

/// The maximum number of replicas that move to one node at a time.
const ARRIVALS_MAX: usize = 32;
/// The same during a restore, when there are no clients to disturb.
const RESTORE_ARRIVALS_MAX: usize = 256;
/// The minimum difference in replicas between the fullest and the emptiest node before any move.
const UNEVEN_MIN: usize = 8;

/// The state of the cluster that is not in its metadata.
#[derive(Clone, Debug, Default)]
pub struct Balance {
    /// The live nodes.
    pub alive: BTreeSet<NodeId>,
    /// The live nodes that may receive partitions.
    pub receivers: BTreeSet<NodeId>,
    /// The nodes that must lose all their partitions.
    pub drained: BTreeSet<NodeId>,
    /// Whether partitions may move only to balance the load.
    pub evens_out: bool,
    /// The replication factor of `__consumer_offsets`, `_schemas` and `__audit`, which may have been created
    /// when there were fewer nodes.
    pub offsets_factor: usize,
}

impl Balance {
    fn has_majority(&self, nodes: &[NodeId]) -> bool {
        2 * nodes.iter().filter(|node| self.alive.contains(node)).count() > nodes.len()
    }

    /// Without a live majority the membership cannot change, and a new membership without one would block the
    /// partition.
    fn can_move(&self, from: &[NodeId], to: &[NodeId]) -> bool {
        self.has_majority(from) && self.has_majority(to)
    }
}

/// For each node, the number of replicas, of preferred leaders and of arriving replicas, once all moves are
/// complete.
#[derive(Default)]
struct Loads {
    replicas: BTreeMap<NodeId, usize>,
    leads: BTreeMap<NodeId, usize>,
    arrivals: BTreeMap<NodeId, usize>,
}

impl Loads {
    fn replicas(&self, node: NodeId) -> usize {
        self.replicas.get(&node).copied().unwrap_or_default()
    }

    fn leads(&self, node: NodeId) -> usize {
        self.leads.get(&node).copied().unwrap_or_default()
    }

    fn has_capacity(&self, node: NodeId, arrivals_max: usize) -> bool {
        self.arrivals.get(&node).is_none_or(|arrivals| *arrivals < arrivals_max)
    }

    fn put(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            *self.replicas.entry(*node).or_default() += 1;
        }
        *self.leads.entry(nodes[0]).or_default() += 1;
    }

    fn take(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            *self.replicas.entry(*node).or_default() -= 1;
        }
        *self.leads.entry(nodes[0]).or_default() -= 1;
    }
}

/// A partition with its target nodes.
struct Placed<'a> {
    topic: &'a TopicImage,
    index: PartitionIndex,
    nodes: Vec<NodeId>,
    factor: usize,
    is_moving: bool,
    is_apart: bool,
    /// Set for `__consumer_offsets` and `_schemas`: they are small, and all clients depend on them.
    is_urgent: bool,
}

/// Partitions that move together, their anchor first.
type Unit<'a> = Vec<Placed<'a>>;

/// The nodes among which the partitions of a unit get new replicas.
struct Choice<'a> {
    image: &'a MetadataImage,
    balance: &'a Balance,
    /// The receivers that had capacity when the unit's turn began. So its partitions all move, or all wait.
    ready: Vec<NodeId>,
    /// The nodes that the anchor has or gets; none for the anchor itself.
    anchor: Vec<NodeId>,
}

/// Decides on the next moves. There are none once the cluster is at rest.
pub fn rebalance(image: &MetadataImage, balance: &Balance) -> Vec<Decision<()>> {
    if image.is_restoring_before(Phase::Recovering) {
        return Vec::new();
    }
    let rejoined = follow::rejoin(image);
    if !rejoined.is_empty() {
        return rejoined.into_iter().map(|record| Ok((Some(record), ()))).collect();
    }
    reassign(image, &moves(image, balance))
}

/// The number of partitions that are moving, or lack a replica. A node that is down or full counts as one
/// that will take replicas, unless it is drained.
pub fn unfilled_partitions(image: &MetadataImage, balance: &Balance) -> usize {
    let nodes = image.brokers.keys().filter(|node| !balance.drained.contains(node)).count();
    let partitions = units(image, balance, &mut Loads::default()).into_iter().flatten();
    partitions.filter(|it| it.is_moving || it.nodes.len() < it.factor.min(nodes)).count()
}

fn moves(image: &MetadataImage, balance: &Balance) -> Vec<Reassignment> {
    let is_restoring = image.is_restoring_before(Phase::Ready);
    let arrivals_max = if is_restoring { RESTORE_ARRIVALS_MAX } else { ARRIVALS_MAX };
    let mut loads = Loads::default();
    let mut units = units(image, balance, &mut loads);
    let mut moves = Vec::new();
    let mut choice = Choice { image, balance, ready: Vec::new(), anchor: Vec::new() };
    for unit in &units {
        choice.ready.clear();
        choice.ready.extend(
            balance.receivers.iter().filter(|node| loads.has_capacity(**node, arrivals_max)),
        );
        choice.anchor.clear();
        for partition in unit {
            let new = better(partition, &choice, &loads).or_else(|| closer(partition, &choice));
            if choice.anchor.is_empty() {
                choice.anchor.extend(new.as_ref().unwrap_or(&partition.nodes));
            }
            moves.extend(new.map(|nodes| begin(partition, nodes, &mut loads)));
        }
    }
    if !moves.is_empty() || !balance.evens_out || is_restoring {
        return moves;
    }
    // In a unit that is not together, a move would cause others, which could undo it.
    units.retain(|unit| {
        let is_together = |it: &Placed<'_>| follow::is_together(&it.nodes, &unit[0].nodes);
        unit.iter().all(|it| !it.is_moving && !it.is_apart && is_together(it))
    });
    while let Some((at, most, least)) = level(image, &units, balance, &loads) {
        for partition in units.swap_remove(at) {
            let new = replaced(&partition.nodes, most, least);
            moves.extend(new.map(|nodes| begin(&partition, nodes, &mut loads)));
        }
    }
    moves
}

/// All partitions, which are also added to `loads`.
fn units<'a>(image: &'a MetadataImage, balance: &Balance, loads: &mut Loads) -> Vec<Unit<'a>> {
    let mut units = Vec::<Unit<'a>>::new();
    let mut seen = HashSet::new();
    for member in image.topics() {
        if seen.contains(&member.id) {
            continue;
        }
        let mut by_index = Vec::<Unit<'a>>::new();
        for topic in image.placement_group(&member.name) {
            seen.insert(topic.id);
            by_index.resize_with(by_index.len().max(topic.partitions.len()), Vec::new);
            let is_urgent = topic.kind().grows_with_cluster();
            for ((index, partition), unit) in (0..).zip(&topic.partitions).zip(&mut by_index) {
                let nodes = partition.target_nodes();
                let is_moving = partition.is_moving();
                let mut factor = partition.replication_factor;
                if is_urgent {
                    factor = factor.max(balance.offsets_factor);
                } else {
                    for node in partition.adding.iter().filter_map(|it| partition.node_of(*it)) {
                        *loads.arrivals.entry(node).or_default() += 1;
                    }
                }
                loads.put(&nodes);
                let index = PartitionIndex(index);
                let is_apart = partition.is_apart;
                let placed = Placed { topic, index, nodes, factor, is_moving, is_apart, is_urgent };
                if is_apart {
                    units.push(vec![placed]);
                } else {
                    unit.push(placed);
                }
            }
        }
        units.extend(by_index.into_iter().filter(|unit| !unit.is_empty()));
    }
    units
}

fn begin(partition: &Placed<'_>, nodes: Vec<NodeId>, loads: &mut Loads) -> Reassignment {
    if !partition.is_urgent {
        for node in nodes.iter().filter(|node| !partition.nodes.contains(node)) {
            *loads.arrivals.entry(*node).or_default() += 1;
        }
    }
    loads.take(&partition.nodes);
    loads.put(&nodes);
    let topic = partition.topic.name.to_string();
    Reassignment { topic, partition: partition.index, nodes: Some(nodes), is_manual: false }
}

/// Replaces the drained nodes of a partition, and adds nodes until it has enough replicas. If no other node
/// exists, it gets fewer replicas; if one may come back, it waits.
fn better(partition: &Placed<'_>, choice: &Choice<'_>, loads: &Loads) -> Option<Vec<NodeId>> {
    let Choice { image, balance, .. } = choice;
    let is_drained = |node: &NodeId| balance.drained.contains(node);
    if partition.nodes.len() >= partition.factor && !partition.nodes.iter().any(is_drained) {
        return None;
    }
    let is_urgent = partition.is_urgent;
    let mut new = partition.nodes.clone();
    for leaving in partition.nodes.iter().filter(|node| balance.drained.contains(node)) {
        let stays = |node: &NodeId| !balance.drained.contains(node);
        let is_eligible = |node: &NodeId| stays(node) && !new.contains(node);
        let found = replacement(&new, Some(*leaving), is_urgent, choice, loads);
        if let Some(replacement) = found {
            new.iter_mut().filter(|node| *node == leaving).for_each(|node| *node = replacement);
        } else if new.iter().any(stays) && !image.brokers.keys().any(is_eligible) {
            new.retain(|node| node != leaving);
        }
    }
    while !partition.is_moving
        && new.len() < partition.factor
        && let Some(replacement) = replacement(&new, None, is_urgent, choice, loads)
    {
        let leads_less = loads.leads(replacement) < loads.leads(new[0]);
        new.insert(if leads_less { 0 } else { new.len() }, replacement);
    }
    // The targets of a move may not vote yet, so they need no majority to be replaced. After an unclean
    // election, the only voter is the survivor, and the other targets are the lost nodes.
    let can_move = if partition.is_moving {
        balance.has_majority(&new)
    } else {
        balance.can_move(&partition.nodes, &new)
    };
    (new != partition.nodes && can_move).then_some(new)
}

/// Moves a partition to the nodes of its anchor, as far as that is possible now.
fn closer(partition: &Placed<'_>, choice: &Choice<'_>) -> Option<Vec<NodeId>> {
    let (nodes, Choice { image, balance, ready, anchor }) = (&partition.nodes, choice);
    if anchor.is_empty() || partition.is_moving || follow::is_together(nodes, anchor) {
        return None;
    }
    let new = follow::towards(image, nodes, anchor, |node| ready.contains(&node));
    (new != *nodes && balance.can_move(nodes, &new)).then_some(new)
}

/// Chooses a node for another replica of a partition on `nodes`, one of which may be leaving: on an unused
/// rack if possible, then a node of the anchor, then the emptiest. If all such nodes are busy receiving
/// replicas, the partition waits for them.
fn replacement(
    nodes: &[NodeId],
    leaving: Option<NodeId>,
    is_urgent: bool,
    choice: &Choice<'_>,
    loads: &Loads,
) -> Option<NodeId> {
    let Choice { image, balance, ready, anchor } = choice;
    let rack = |node: &NodeId| image.brokers.get(node).and_then(|info| info.rack.as_deref());
    let staying = nodes.iter().filter(|node| Some(**node) != leaving);
    let racks: BTreeSet<_> = staying.filter_map(rack).collect();
    let is_shared = |node: &NodeId| rack(node).is_some_and(|rack| racks.contains(rack));
    let rank = |node: &NodeId| (is_shared(node), !anchor.contains(node));
    let free = || balance.receivers.iter().filter(|node| !nodes.contains(node));
    let best = free().map(rank).min()?;
    let fit = free().filter(|node| rank(node) == best && (is_urgent || ready.contains(node)));
    fit.min_by_key(|node| loads.replicas(**node)).copied()
}

/// Chooses a unit to move from the fullest node to the emptiest one. Returns it and these two nodes.
fn level(
    image: &MetadataImage,
    units: &[Unit<'_>],
    balance: &Balance,
    loads: &Loads,
) -> Option<(usize, NodeId, NodeId)> {
    let load = |node: &&NodeId| loads.replicas(**node);
    let most = *balance.receivers.iter().max_by_key(load)?;
    let least = *balance.receivers.iter().min_by_key(load)?;
    let (high, low) = (loads.replicas(most), loads.replicas(least));
    if !loads.has_capacity(least, ARRIVALS_MAX) || high < low + UNEVEN_MIN || low * 5 >= high * 4 {
        return None;
    }
    let racks = |nodes: &[NodeId]| rack_count(&image.brokers, nodes);
    let leads_more = loads.leads(most) > loads.leads(least);
    let candidates = units.iter().enumerate().filter_map(|(at, unit)| {
        let (mut replicas, mut has_leader) = (0, false);
        for Placed { nodes, .. } in unit {
            let Some(new) = replaced(nodes, most, least) else { continue };
            if racks(&new) < racks(nodes) || !balance.can_move(nodes, &new) {
                return None;
            }
            replicas += 1;
            has_leader |= nodes[0] == most;
        }
        // With as many replicas as the gap, the two nodes would only swap their roles, and move it back.
        (1..high - low).contains(&replicas).then_some((at, has_leader != leads_more))
    });
    let (at, _) = candidates.min_by_key(|(_, is_second_choice)| *is_second_choice)?;
    Some((at, most, least))
}

/// The nodes with `to` in the place of `from`, if they include only the latter.
fn replaced(nodes: &[NodeId], from: NodeId, to: NodeId) -> Option<Vec<NodeId>> {
    let replace = |node: &NodeId| if *node == from { to } else { *node };
    (nodes.contains(&from) && !nodes.contains(&to)).then(|| nodes.iter().map(replace).collect())
}

#[cfg(test)]
mod tests;
