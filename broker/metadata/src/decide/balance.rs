//! Chooses the partitions to move: first off drained nodes, then to additional nodes if replicas are missing,
//! then from full nodes to empty ones.
//!
//! A node receives only a few partitions at a time, so that moves do not disturb clients. The next ones
//! follow when these are complete. A slightly uneven cluster is left alone, since moving data is seldom worth
//! it.
//!
//! A stateful task runs on the leader of its changelog, and reads only local replicas. So a changelog and the
//! topics that belong with it never move just to balance the load: moved one by one, they would be separated.
//!
//! **Invariant:** only this module chooses the nodes of existing partitions, and no decision undoes another.
//! So moves come to an end as long as the set of nodes does not change.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::{CHANGELOG_PREFIX, NodeId, PartitionIndex};

use super::Reassignment;
use crate::image::{MetadataImage, PartitionImage, TopicImage, TopicKind};

/// The maximum number of replicas that move to one node at a time.
const ARRIVALS_MAX: usize = 32;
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
    /// The replication factor of `__consumer_offsets`, which may have been created when there were fewer
    /// nodes.
    pub offsets_factor: usize,
}

impl Balance {
    fn has_majority(&self, nodes: &[NodeId]) -> bool {
        2 * nodes.iter().filter(|node| self.alive.contains(node)).count() > nodes.len()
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

    fn has_capacity(&self, node: NodeId) -> bool {
        self.arrivals.get(&node).is_none_or(|arrivals| *arrivals < ARRIVALS_MAX)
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
    /// Set for `__consumer_offsets`: it is small, and groups stop working if too few nodes have it.
    is_urgent: bool,
}

pub fn moves(image: &MetadataImage, balance: &Balance) -> Vec<Reassignment> {
    let (mut loads, mut placed) = (Loads::default(), Vec::new());
    for topic in image.topics() {
        let is_urgent = topic.kind() == TopicKind::Offsets;
        for (index, partition) in (0..).zip(&topic.partitions) {
            let (nodes, is_moving) = (nodes_of(partition), partition.is_moving());
            let mut factor = partition.replication_factor;
            if is_urgent {
                factor = factor.max(balance.offsets_factor);
            }
            if !is_urgent {
                for node in partition.adding.iter().filter_map(|it| partition.node_of(*it)) {
                    *loads.arrivals.entry(node).or_default() += 1;
                }
            }
            loads.put(&nodes);
            let index = PartitionIndex(index);
            placed.push(Placed { topic, index, nodes, factor, is_moving, is_urgent });
        }
    }
    let mut moves = Vec::new();
    for partition in &placed {
        if let Some(nodes) = better(image, partition, balance, &loads) {
            moves.push(begin(partition, nodes, &mut loads));
        }
    }
    let is_balanced = moves.is_empty();
    let colocated = colocated_topics(image);
    placed.retain(|partition| !colocated.contains(partition.topic.name.as_str()));
    while is_balanced
        && balance.evens_out
        && let Some((at, nodes)) = level(image, &placed, balance, &loads)
    {
        let partition = placed.swap_remove(at);
        moves.push(begin(&partition, nodes, &mut loads));
    }
    moves
}

/// The names of the changelogs, of their source topics, and of the repartition topics.
fn colocated_topics(image: &MetadataImage) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for topic in image.topics() {
        if matches!(topic.kind(), TopicKind::Changelog | TopicKind::Repartition) {
            names.insert(topic.name.as_str());
        }
        // The rest is `<pipeline>.<source>`, and both may contain dots.
        if let Some(rest) = topic.name.as_str().strip_prefix(CHANGELOG_PREFIX) {
            names.extend(rest.match_indices('.').map(|(at, _)| &rest[at + 1..]));
        }
    }
    names
}

/// The target nodes of a partition.
fn nodes_of(partition: &PartitionImage) -> Vec<NodeId> {
    partition.target.iter().filter_map(|replica| partition.node_of(*replica)).collect()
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
    Reassignment { topic, partition: partition.index, nodes: Some(nodes), sets_factor: false }
}

/// Replaces the drained nodes of a partition, and adds nodes until it has enough replicas. If no other node
/// exists, it gets fewer replicas; if one may come back, it waits.
fn better(
    image: &MetadataImage,
    partition: &Placed<'_>,
    balance: &Balance,
    loads: &Loads,
) -> Option<Vec<NodeId>> {
    let is_drained = |node: &NodeId| balance.drained.contains(node);
    if partition.nodes.len() >= partition.factor && !partition.nodes.iter().any(is_drained) {
        return None;
    }
    let is_urgent = partition.is_urgent;
    let mut new = partition.nodes.clone();
    for leaving in partition.nodes.iter().filter(|node| balance.drained.contains(node)) {
        let stays = |node: &NodeId| !balance.drained.contains(node);
        let is_eligible = |node: &NodeId| stays(node) && !new.contains(node);
        let found = replacement(image, &new, Some(*leaving), is_urgent, balance, loads);
        if let Some(replacement) = found {
            new.iter_mut().filter(|node| *node == leaving).for_each(|node| *node = replacement);
        } else if new.iter().any(stays) && !image.brokers.keys().any(is_eligible) {
            new.retain(|node| node != leaving);
        }
    }
    while !partition.is_moving
        && new.len() < partition.factor
        && let Some(replacement) = replacement(image, &new, None, is_urgent, balance, loads)
    {
        let leads_less = loads.leads(replacement) < loads.leads(new[0]);
        new.insert(if leads_less { 0 } else { new.len() }, replacement);
    }
    // Without a live majority the membership cannot change, and a new membership without one would block the
    // partition.
    let can_move = balance.has_majority(&partition.nodes) && balance.has_majority(&new);
    (can_move && new != partition.nodes).then_some(new)
}

/// Chooses a node for another replica of a partition on `nodes`, one of which may be leaving: the emptiest
/// node, on an unused rack if possible. If all nodes on unused racks are busy receiving replicas, the
/// partition waits for them.
fn replacement(
    image: &MetadataImage,
    nodes: &[NodeId],
    leaving: Option<NodeId>,
    is_urgent: bool,
    balance: &Balance,
    loads: &Loads,
) -> Option<NodeId> {
    let rack = |node: &NodeId| image.brokers.get(node).and_then(|info| info.rack.as_deref());
    let staying = nodes.iter().filter(|node| Some(**node) != leaving);
    let racks: BTreeSet<_> = staying.filter_map(rack).collect();
    let is_shared = |node: &NodeId| rack(node).is_some_and(|rack| racks.contains(rack));
    let free = || balance.receivers.iter().filter(|node| !nodes.contains(node));
    let has_own_rack = free().any(|node| !is_shared(node));
    let fit = free().filter(|node| !has_own_rack || !is_shared(node));
    let ready = fit.filter(|node| is_urgent || loads.has_capacity(**node));
    ready.min_by_key(|node| loads.replicas(**node)).copied()
}

/// Chooses a partition to move from the fullest node to the emptiest one, and returns its new nodes.
fn level(
    image: &MetadataImage,
    placed: &[Placed<'_>],
    balance: &Balance,
    loads: &Loads,
) -> Option<(usize, Vec<NodeId>)> {
    let load = |node: &&NodeId| loads.replicas(**node);
    let most = *balance.receivers.iter().max_by_key(load)?;
    let least = *balance.receivers.iter().min_by_key(load)?;
    let (high, low) = (loads.replicas(most), loads.replicas(least));
    if !loads.has_capacity(least) || high < low + UNEVEN_MIN || low * 5 >= high * 4 {
        return None;
    }
    let racks = |nodes: &[NodeId]| {
        let rack = |node: &NodeId| image.brokers.get(node).and_then(|info| info.rack.as_deref());
        nodes.iter().map(rack).collect::<BTreeSet<_>>().len()
    };
    let leads_more = loads.leads(most) > loads.leads(least);
    let candidates = placed.iter().enumerate().filter_map(|(at, partition)| {
        let nodes = &partition.nodes;
        if partition.is_moving {
            return None;
        }
        let place = nodes.iter().position(|node| *node == most)?;
        let mut new = nodes.clone();
        new[place] = least;
        let is_better = !nodes.contains(&least) && racks(&new) >= racks(nodes);
        let can_move = balance.has_majority(nodes) && balance.has_majority(&new);
        (is_better && can_move).then_some((at, (place == 0) != leads_more, new))
    });
    let best = candidates.min_by_key(|(_, is_second_choice, _)| *is_second_choice);
    best.map(|(at, _, nodes)| (at, nodes))
}

#[cfg(test)]
mod tests;
