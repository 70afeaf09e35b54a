//! Moves come to an end, no matter which nodes are drained, down, full or back again.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::super::{finish, unregister};
use super::*;
use crate::ClusterVersion;
use crate::decide::placement;
use crate::image::OFFSETS_TOPIC;
use crate::records::MetadataRecord;

mod groups;

/// A simulated cluster that carries out decisions at once, as far as its live nodes allow.
struct Scene {
    image: MetadataImage,
    away: BTreeSet<NodeId>,
    full: BTreeSet<NodeId>,
    drained: BTreeSet<NodeId>,
    offsets_factor: usize,
    evens_out: bool,
}

impl Scene {
    /// Creates nodes with ids from 1, spread over `racks` racks unless that is 0.
    fn new(nodes: i32, racks: i32) -> Self {
        let (away, full, drained) = Default::default();
        let image = MetadataImage::default();
        let mut scene = Self { image, away, full, drained, offsets_factor: 1, evens_out: true };
        (1..=nodes).for_each(|node| scene.join(node, racks));
        scene
    }

    fn join(&mut self, node: i32, racks: i32) {
        let rack = (racks > 0).then(|| format!("r{}", node % racks.max(1)));
        let host = "h".to_owned();
        let port = 1;
        let version = ClusterVersion::FIRST;
        self.apply(MetadataRecord::Broker {
            node,
            host,
            port,
            rack,
            version,
            listeners: std::collections::BTreeMap::new(),
            external: None,
        });
    }

    fn create(&mut self, name: &str, partitions: usize, factor: usize) {
        let start = self.image.next_replica_id;
        let placed = placement::place(&self.image.brokers, partitions, factor, start).unwrap();
        let id = vltava_protocol::ids::TopicId(uuid::Uuid::from_u128(u128::from(start)));
        let partitions = super::super::with_ids(&self.image, placed);
        let name = name.to_owned();
        self.apply(MetadataRecord::Topic { name, id, partitions, config: BTreeMap::default() });
    }

    fn apply(&mut self, record: MetadataRecord) {
        self.image.apply(self.image.applied, record).unwrap();
    }

    fn balance(&self) -> Balance {
        let nodes = self.image.brokers.keys().copied();
        let alive: BTreeSet<_> = nodes.filter(|node| !self.away.contains(node)).collect();
        let may_receive =
            |node: &&NodeId| !self.drained.contains(node) && !self.full.contains(node);
        Balance {
            receivers: alive.iter().filter(may_receive).copied().collect(),
            evens_out: self.evens_out,
            alive,
            drained: self.drained.clone(),
            offsets_factor: self.offsets_factor,
        }
    }

    /// Completes the moves that the live nodes can complete. Returns whether there were any.
    fn finish(&mut self) -> bool {
        let balance = self.balance();
        let mut ready = Vec::new();
        for topic in self.image.topics() {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let adding = partition.adding.iter().filter_map(|it| partition.node_of(*it));
                let is_filled = adding.into_iter().all(|node| balance.alive.contains(&node));
                if partition.is_moving()
                    && is_filled
                    && balance.has_majority(&partition.target_nodes())
                {
                    ready.push((topic.name.to_string(), PartitionIndex(index), partition.clone()));
                }
            }
        }
        for decided in finish(&self.image, &ready) {
            self.apply(decided.unwrap().0.expect("it is as it was seen"));
        }
        !ready.is_empty()
    }

    /// Begins the next moves, and checks that they keep the limits. Returns whether there were any.
    fn rebalance(&mut self) -> bool {
        let before = self.image.clone();
        let balance = self.balance();
        let decisions = rebalance(&before, &balance);
        let is_changed = !decisions.is_empty();
        for decided in decisions {
            self.apply(decided.unwrap().0.expect("a move changes something"));
        }
        let mut arrivals = BTreeMap::<NodeId, usize>::new();
        for topic in self.image.topics_unlike(&before) {
            for (old, new) in
                before.topic(&topic.name).unwrap().partitions.iter().zip(&topic.partitions)
            {
                let (from, to) = (old.target_nodes(), new.target_nodes());
                let is_drained = from.iter().any(|node| self.drained.contains(node));
                let adds_rack = |node| self.racks(&[&to[..], &[node]].concat()) > self.racks(&to);
                let may_lose_rack = is_drained && !balance.receivers.iter().copied().any(adds_rack);
                assert!(
                    self.racks(&to) >= self.racks(&from) || may_lose_rack,
                    "{from:?} to {to:?}"
                );
                assert!(to.len() >= from.len() || is_drained, "{from:?} to {to:?}");
                for node in to.iter().filter(|node| !from.contains(node)) {
                    assert!(balance.receivers.contains(node), "{from:?} to {to:?}");
                    *arrivals.entry(*node).or_default() += usize::from(topic.name != OFFSETS_TOPIC);
                }
            }
        }
        // The last unit may exceed the limit.
        let followers = before.topics().filter(|topic| topic.follows().is_some()).count();
        assert!(arrivals.values().all(|n| *n <= ARRIVALS_MAX + followers), "{arrivals:?}");
        is_changed
    }

    /// Makes decisions and carries them out until there are no more.
    fn settle(&mut self) {
        let rounds_max = 10 + 2 * self.image.partition_count();
        for _ in 0..rounds_max {
            let is_changed = self.rebalance();
            if !self.finish() && !is_changed {
                return;
            }
        }
        panic!("still not at rest after {rounds_max} rounds: {:?}", self.partitions());
    }

    fn racks(&self, nodes: &[NodeId]) -> usize {
        let rack = |node: &NodeId| self.image.brokers[node].rack.as_deref().ok_or(*node);
        nodes.iter().map(rack).collect::<BTreeSet<_>>().len()
    }

    fn partitions(&self) -> Vec<(String, usize, Vec<NodeId>)> {
        let partitions = self.image.topics().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|it| (topic.name.to_string(), it.replication_factor, it.target_nodes()))
        });
        partitions.collect()
    }

    /// Checks the invariants of a settled cluster.
    fn check(&self) {
        let balance = self.balance();
        let stay = self.image.brokers.keys().filter(|node| !self.drained.contains(node)).count();
        for (topic, mut factor, nodes) in self.partitions() {
            if topic == OFFSETS_TOPIC {
                factor = factor.max(self.offsets_factor);
            }
            let is_left = nodes.iter().all(|node| !self.drained.contains(node));
            let is_healthy = self.away.is_empty() && self.full.is_empty() && stay > 0;
            let seen = format!("{topic} of {factor}: {nodes:?}, {balance:?}");
            assert!(is_left || !is_healthy, "a drained node keeps {seen}");
            assert!(nodes.len() >= factor.min(stay) || !is_healthy, "too few: {seen}");
        }
    }

    /// For each node, the number of its replicas and of those that are preferred leaders.
    fn loads(&self) -> Vec<(i32, usize, usize)> {
        let mut loads = Loads::default();
        self.partitions().iter().for_each(|(.., nodes)| loads.put(nodes));
        loads.replicas.iter().map(|(node, n)| (node.0, *n, loads.leads(*node))).collect()
    }
}

#[test]
fn a_new_node_gets_its_share() {
    let mut scene = Scene::new(3, 0);
    scene.create("t", 48, 3);
    assert_eq!(moves(&scene.image, &scene.balance()), [], "it is even");
    scene.join(4, 0);
    scene.settle();
    for (node, replicas, leads) in scene.loads() {
        assert!((30..=40).contains(&replicas) && (8..=16).contains(&leads), "{node}: {replicas}");
    }
    let mut scene = Scene::new(3, 0);
    scene.create("t", 6, 3);
    scene.join(4, 0);
    assert_eq!(moves(&scene.image, &scene.balance()), [], "too little to move for");
}

#[test]
fn undrained_node_gets_its_share_back() {
    let mut scene = Scene::new(3, 0);
    scene.create("t", 6, 3);
    scene.create(OFFSETS_TOPIC, 50, 3);
    scene.offsets_factor = 3;
    let before = scene.loads();
    scene.drained.insert(NodeId(3));
    scene.settle();
    let loads = scene.loads();
    let loads: Vec<_> = loads.iter().map(|(node, replicas, _)| (*node, *replicas)).collect();
    assert_eq!(loads, [(1, 56), (2, 56)]);
    scene.drained.clear();
    scene.settle();
    let after = scene.loads();
    for ((_, replicas, leads), (_, had, led)) in after.iter().zip(&before) {
        assert!(replicas == had && leads.abs_diff(*led) <= 1, "{before:?} became {after:?}");
    }
}

#[test]
fn a_drain_keeps_replicas_on_different_racks() {
    let mut scene = Scene::new(6, 3);
    scene.create("t", 120, 3);
    scene.drained.insert(NodeId(6));
    scene.settle();
    let rack = |node: &NodeId| scene.image.brokers[node].rack.clone();
    for (_, _, nodes) in scene.partitions() {
        let racks: BTreeSet<_> = nodes.iter().map(rack).collect();
        assert_eq!((nodes.len(), racks.len()), (3, 3), "{nodes:?}");
    }
}

#[test]
fn balancing_waits_for_an_unreachable_node() {
    let mut scene = Scene::new(4, 0);
    scene.create("t", 12, 3);
    scene.away.insert(NodeId(4));
    scene.drained.insert(NodeId(3));
    scene.settle();
    assert!(scene.partitions().iter().all(|(.., nodes)| nodes.len() == 3), "no copy is given up");
    scene.away.clear();
    scene.settle();
    scene.check();
}

#[test]
fn drain_replaces_the_lost_targets_of_a_move() {
    for (nodes, expected) in [(3, &[1][..]), (4, &[1, 4]), (5, &[1, 4, 5])] {
        let mut scene = Scene::new(1, 0);
        scene.create(OFFSETS_TOPIC, 1, 1);
        scene.offsets_factor = 3;
        (2..=3).for_each(|node| scene.join(node, 0));
        assert!(scene.rebalance());
        scene.away.extend([NodeId(2), NodeId(3)]);
        (4..=nodes).for_each(|node| scene.join(node, 0));
        for lost in [2, 3] {
            scene.drained.insert(NodeId(lost));
            scene.rebalance();
        }
        scene.settle();
        let hosts: Vec<_> = scene.loads().iter().map(|(node, ..)| *node).collect();
        assert_eq!(hosts, expected);
    }
}

#[test]
fn manual_assignments_are_not_rebalanced() {
    let mut scene = Scene::new(3, 0);
    scene.create("t", 1, 3);
    let fewer = Reassignment {
        topic: "t".into(),
        partition: PartitionIndex(0),
        nodes: Some(vec![NodeId(2)]),
        is_manual: true,
    };
    for decided in reassign(&scene.image, &[fewer]) {
        scene.apply(decided.unwrap().0.unwrap());
    }
    scene.settle();
    assert_eq!(scene.partitions(), [("t".to_owned(), 1, vec![NodeId(2)])]);
}

/// Whatever happens to nodes and when, the cluster settles. If nothing prevents it, it ends up balanced.
#[test]
fn no_decision_undoes_another() {
    for seed in 0..400 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes = rng.random_range(1..=6);
        let racks = rng.random_range(0..=3);
        let mut scene = Scene::new(nodes, racks);
        for name in ["t", "u", OFFSETS_TOPIC] {
            let factor = rng.random_range(1..=nodes.min(4)) as usize;
            scene.create(name, rng.random_range(1..30), factor);
        }
        scene.offsets_factor = rng.random_range(1..=3);
        for _ in 0..12 {
            happen(&mut scene, racks, &mut rng);
            // Sometimes the next event happens while partitions are still moving.
            if rng.random() {
                scene.settle();
                scene.check();
            } else {
                scene.rebalance();
            }
        }
        scene.away.clear();
        scene.full.clear();
        scene.drained.clear();
        scene.settle();
        scene.check();
    }
}

fn happen(scene: &mut Scene, racks: i32, rng: &mut ChaCha8Rng) {
    let nodes: Vec<_> = scene.image.brokers.keys().copied().collect();
    let node = *nodes.choose(rng).expect("one is left");
    match rng.random_range(0..10) {
        0 | 1 => _ = scene.drained.insert(node),
        2 => _ = scene.drained.remove(&node),
        3 => _ = scene.away.insert(node),
        4 | 5 => _ = scene.away.remove(&node),
        6 => _ = scene.full.insert(node),
        7 => _ = scene.full.remove(&node),
        8 if nodes.len() < 8 => {
            let last = nodes.last().map_or(0, |last| last.0);
            scene.join(last + 1, racks);
        }
        _ if nodes.len() > 1 => {
            for (record, ()) in unregister(&scene.image, node).into_iter().flatten() {
                scene.apply(record.unwrap());
            }
        }
        _ => {}
    }
}
