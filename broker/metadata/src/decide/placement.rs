//! Replica placement: chooses the nodes of a new topic's partitions.
//!
//! Pure and deterministic. Leaders are assigned round-robin, which spreads them evenly. The replicas of a
//! partition are on different racks where possible. The starting node changes from topic to topic, so that
//! many small topics do not all start at the same one.
//!
//! A node shares partitions with about ten others, not with all. The more pairs of nodes share partitions,
//! the more likely it is that two or three simultaneous failures take down a majority or all copies of some
//! partition (Cidon et al., "Copysets", USENIX ATC 2013).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vltava_protocol::ids::NodeId;

use crate::image::BrokerInfo;

/// The number of other nodes that take over the load of a failed one.
const NEIGHBORS: usize = 10;

/// Chooses `replicas` nodes for each of `partitions` partitions, the preferred leader first. Returns `None`
/// if there are fewer nodes than replicas. `start` is any number that differs from topic to topic.
pub fn place(
    brokers: &BTreeMap<NodeId, BrokerInfo>,
    partitions: usize,
    replicas: usize,
    start: u64,
) -> Option<Vec<Vec<NodeId>>> {
    if replicas == 0 || replicas > brokers.len() {
        return None;
    }
    let ring = alternate_racks(brokers);
    let nodes = ring.len();
    let round = start as usize / nodes;
    let start = start as usize % nodes;
    let place = |partition: usize| {
        let leader = (start + partition) % nodes;
        // In each round, across all topics, the followers are one node further from the leader.
        let step = 1 + (round + partition / nodes) % (nodes - 1).clamp(1, NEIGHBORS);
        let followers = (0..nodes - 1).map(|n| (leader + 1 + (step - 1 + n) % (nodes - 1)) % nodes);
        choose(&ring, leader, followers, replicas)
    };
    Some((0..partitions).map(place).collect())
}

/// The number of racks that these nodes are on. A node without a rack counts as its own rack.
pub(super) fn rack_count(brokers: &BTreeMap<NodeId, BrokerInfo>, nodes: &[NodeId]) -> usize {
    let rack = |node: &NodeId| brokers.get(node).and_then(|info| info.rack.as_deref());
    let is_first = |at: &usize| {
        rack(&nodes[*at]).is_none_or(|own| nodes[..*at].iter().all(|node| rack(node) != Some(own)))
    };
    (0..nodes.len()).filter(is_first).count()
}

/// Orders the nodes so that neighbors are on different racks as long as possible. A node without a rack
/// counts as its own rack.
fn alternate_racks(brokers: &BTreeMap<NodeId, BrokerInfo>) -> Vec<(NodeId, Option<&str>)> {
    let mut racks: BTreeMap<(Option<&str>, Option<NodeId>), VecDeque<NodeId>> = BTreeMap::new();
    for (&node, info) in brokers {
        let rack = info.rack.as_deref();
        racks.entry((rack, rack.is_none().then_some(node))).or_default().push_back(node);
    }
    let mut ring = Vec::with_capacity(brokers.len());
    while ring.len() < brokers.len() {
        for ((rack, _), nodes) in &mut racks {
            ring.extend(nodes.pop_front().map(|node| (node, *rack)));
        }
    }
    ring
}

/// Chooses the leader, then the first candidates on unused racks, then the first of the others.
fn choose(
    ring: &[(NodeId, Option<&str>)],
    leader: usize,
    followers: impl Iterator<Item = usize> + Clone,
    replicas: usize,
) -> Vec<NodeId> {
    let mut chosen = vec![ring[leader].0];
    let mut racks: BTreeSet<&str> = ring[leader].1.into_iter().collect();
    let mut passed_over = Vec::new();
    for (node, rack) in followers.map(|place| ring[place]) {
        if chosen.len() == replicas {
            return chosen;
        }
        if rack.is_none_or(|rack| racks.insert(rack)) {
            chosen.push(node);
        } else {
            passed_over.push(node);
        }
    }
    let missing = replicas - chosen.len();
    chosen.extend(passed_over.into_iter().take(missing));
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(racks: &[Option<&str>]) -> BTreeMap<NodeId, BrokerInfo> {
        let info = |rack: Option<&str>| BrokerInfo {
            host: "h".into(),
            port: 9092,
            rack: rack.map(str::to_owned),
            version: crate::ClusterVersion::FIRST,
            listeners: std::collections::BTreeMap::new(),
            external: None,
        };
        racks.iter().enumerate().map(|(n, rack)| (NodeId(n as i32 + 1), info(*rack))).collect()
    }

    fn count(placed: &[Vec<NodeId>], of: impl Fn(&[NodeId]) -> &[NodeId]) -> BTreeMap<NodeId, u32> {
        let mut counts = BTreeMap::new();
        for node in placed.iter().flat_map(|replicas| of(replicas)) {
            *counts.entry(*node).or_default() += 1;
        }
        counts
    }

    #[test]
    fn single_node_gets_all_replicas() {
        let one = brokers(&[None]);
        assert_eq!(place(&one, 2, 1, 7), Some(vec![vec![NodeId(1)], vec![NodeId(1)]]));
        assert_eq!(place(&one, 2, 2, 7), None);
        assert_eq!(place(&one, 2, 0, 7), None);
        assert_eq!(place(&brokers(&[]), 1, 1, 0), None);
    }

    #[test]
    fn replicas_are_distinct_and_spread_evenly() {
        for nodes in 1..=7_usize {
            let brokers = brokers(&vec![None; nodes]);
            for replicas in 1..=nodes {
                for start in 0..20 {
                    let placed = place(&brokers, nodes * 6, replicas, start).unwrap();
                    for partition in &placed {
                        let distinct: BTreeSet<_> = partition.iter().collect();
                        assert_eq!((partition.len(), distinct.len()), (replicas, replicas));
                    }
                    let leaders = count(&placed, |replicas| &replicas[..1]);
                    assert!(leaders.values().all(|&n| n == 6), "{leaders:?}");
                    let all = count(&placed, |replicas| replicas);
                    assert!(all.values().all(|&n| n as usize == 6 * replicas), "{all:?}");
                }
            }
        }
    }

    /// Checks which nodes lead after a failure, for many small topics and for a large one.
    #[test]
    fn a_failed_nodes_load_is_spread() {
        for (nodes, spread) in [(3, 2), (5, 4), (11, 10), (40, 10)] {
            let brokers = brokers(&vec![None; nodes]);
            let topics = 0..1000 * nodes as u64;
            let small = topics.map(|turn| place(&brokers, 1, 3, turn).unwrap().remove(0)).collect();
            for placed in [small, place(&brokers, 1000 * nodes, 3, 7).unwrap()] {
                let mut next = BTreeMap::<_, u32>::new();
                let led = placed.iter().filter(|replicas| replicas[0] == NodeId(1));
                led.for_each(|replicas| *next.entry(replicas[1]).or_default() += 1);
                let even = 1000 / spread as u32;
                assert_eq!(next.len(), spread, "{nodes} nodes");
                assert!(next.values().all(|n| n.abs_diff(even) <= even / 10), "{next:?}");
            }
        }
    }

    #[test]
    fn racks_are_used_before_any_is_used_twice() {
        let racks = [Some("a"), Some("a"), Some("b"), Some("b"), Some("c"), Some("c")];
        let brokers = brokers(&racks);
        for partition in place(&brokers, 60, 3, 5).unwrap() {
            let racks: BTreeSet<_> = partition.iter().map(|node| &brokers[node].rack).collect();
            assert_eq!(racks.len(), 3, "{partition:?}");
        }
        let four = place(&brokers, 6, 4, 0).unwrap();
        assert!(four.iter().all(|partition| partition.len() == 4));
    }
}
