//! Placement groups in random histories, and the rules of `placement.follows` by example.

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicId;

use super::*;
use crate::config::topic::PLACEMENT_FOLLOWS;
use crate::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget, alter_all};
use crate::decide::tests::config;
use crate::decide::{MorePartitions, NewTopic, check, create_partitions, create_topics};
use crate::image::PartitionImage;

type Key = (String, i32);
type Answer = Result<(), ErrorCode>;

/// The requests of users.
impl Scene {
    fn commit<T>(&mut self, decisions: Vec<Decision<T>>) -> Answer {
        let mut answer = Ok(());
        for decision in decisions {
            match decision {
                Ok((Some(record), _)) => {
                    check::check(&self.image, std::slice::from_ref(&record)).unwrap();
                    self.apply(record);
                }
                Ok((None, _)) => {}
                Err(error) => answer = Err(error.code()),
            }
        }
        answer
    }

    fn create_topic(&mut self, topic: NewTopic, follows: Option<&str>) -> Answer {
        let set = |other: &str| (PLACEMENT_FOLLOWS.to_owned(), Some(other.to_owned()));
        let topic = NewTopic { configs: follows.map(set).into_iter().collect(), ..topic };
        let id = TopicId(uuid::Uuid::from_u128(self.image.next_replica_id.into()));
        self.commit(create_topics(&self.image, &[topic], &CONFIG, &mut || id))
    }

    fn delete(&mut self, name: &str) {
        self.apply(MetadataRecord::TopicDeleted { id: self.image.topic(name).unwrap().id });
    }

    fn grow(&mut self, name: &str, count: i32, assignments: Option<Vec<Vec<NodeId>>>) -> Answer {
        let more = MorePartitions { topic: name.into(), count, assignments, is_by_pipeline: false };
        self.commit(create_partitions(&self.image, &[more]))
    }

    fn set_follows(&mut self, pairs: &[(&str, Option<&str>)]) -> Answer {
        let changes: Vec<_> = pairs.iter().map(|(name, other)| setting(name, *other)).collect();
        self.commit(alter_all(&self.image, &changes, &CONFIG))
    }

    fn assign(&mut self, wanted: &[(Key, Option<Vec<NodeId>>)]) -> Answer {
        let request = |((topic, index), nodes): &(Key, Option<Vec<NodeId>>)| Reassignment {
            topic: topic.clone(),
            partition: PartitionIndex(*index),
            nodes: nodes.clone(),
            is_manual: true,
        };
        self.commit(reassign(&self.image, &wanted.iter().map(request).collect::<Vec<_>>()))
    }

    fn partition(&self, (topic, index): &Key) -> &PartitionImage {
        &self.image.topic(topic).unwrap().partitions[*index as usize]
    }

    fn keys(&self) -> Vec<Key> {
        let keys = self.image.topics().flat_map(|topic| {
            (0..topic.partitions.len() as i32).map(|index| (topic.name.to_string(), index))
        });
        keys.collect()
    }

    fn nodes(&self, topic: &str) -> Vec<Vec<NodeId>> {
        self.image
            .topic(topic)
            .unwrap()
            .partitions
            .iter()
            .map(PartitionImage::target_nodes)
            .collect()
    }

    /// The nodes of the partition that this one should be together with.
    fn anchor(&self, (topic, index): &Key) -> Option<Vec<NodeId>> {
        let group = self.image.placement_group(topic);
        let earlier = group.iter().take_while(|it| it.name != **topic);
        let mut partitions = earlier.filter_map(|it| it.partitions.get(*index as usize));
        Some(partitions.find(|it| !it.is_apart)?.target_nodes())
    }
}

static CONFIG: std::sync::LazyLock<crate::config::BrokerConfig> =
    std::sync::LazyLock::new(|| config(&[]));

fn counts(name: &str, partitions: i32, replication_factor: i32) -> NewTopic {
    NewTopic { name: name.into(), partitions, replication_factor, ..NewTopic::default() }
}

fn setting(name: &str, follows: Option<&str>) -> ConfigChange {
    let operation = follows.map_or(ConfigOperation::Delete, |it| ConfigOperation::Set(it.into()));
    let operations = vec![(PLACEMENT_FOLLOWS.to_owned(), operation)];
    ConfigChange { target: ConfigTarget::Topic(name.into()), replaces: false, operations }
}

fn ids(nodes: &[i32]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn is_nested(nodes: &[NodeId], anchor: &[NodeId]) -> bool {
    let (own, other): (BTreeSet<_>, BTreeSet<_>) =
        (nodes.iter().collect(), anchor.iter().collect());
    (own.is_subset(&other) || other.is_subset(&own)) && other.contains(&nodes[0])
}

/// A cluster, and what its users expect of it.
struct History {
    scene: Scene,
    rng: ChaCha8Rng,
    racks: i32,
    /// The most partitions and replicas of a new topic. With few, one unit is a large part of a node's load.
    size_max: usize,
    /// The topic that each existing topic follows.
    follows: BTreeMap<String, Option<String>>,
    /// Partitions that users have moved away from their groups, and that must stay on these nodes.
    pinned: BTreeMap<Key, Vec<NodeId>>,
    /// Partitions that users have moved since their topic's setting was last set.
    moved: BTreeSet<Key>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let racks = rng.random_range(0..=3);
        let scene = Scene::new(rng.random_range(1..=6), racks);
        let size_max = *[1, 2, 4, 4].choose(&mut rng).unwrap();
        let (follows, pinned, moved) = Default::default();
        let mut history = Self { scene, rng, racks, size_max, follows, pinned, moved };
        (0..history.rng.random_range(2..30)).for_each(|_| history.create());
        history
    }

    fn name(&mut self) -> String {
        format!("t{}", self.rng.random_range(0..20))
    }

    fn existing(&mut self) -> String {
        let names: Vec<_> = self.follows.keys().collect();
        names.choose(&mut self.rng).map_or_else(String::new, |name| (*name).clone())
    }

    fn chain<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        std::iter::successors(Some(name), |name| self.follows.get(*name)?.as_deref())
    }

    fn may_follow(&self, name: &str, other: Option<&str>) -> bool {
        other.is_none_or(|it| self.follows.contains_key(it) && self.chain(it).all(|it| it != name))
    }

    fn create(&mut self) {
        let name = self.name();
        let other =
            (!self.follows.is_empty() && self.rng.random_bool(0.85)).then(|| self.existing());
        let factor =
            self.rng.random_range(1..=self.scene.image.brokers.len().min(self.size_max)) as i32;
        let topic = counts(&name, self.rng.random_range(1..=self.size_max) as i32, factor);
        let is_valid =
            !self.follows.contains_key(&name) && self.may_follow(&name, other.as_deref());
        assert_eq!(self.scene.create_topic(topic, other.as_deref()).is_ok(), is_valid);
        if is_valid {
            self.follows.insert(name, other);
        }
    }

    fn set_follows(&mut self) {
        let name = self.existing();
        let other = self.rng.random_bool(0.8).then(|| self.name());
        let is_valid = self.follows[&name] == other || self.may_follow(&name, other.as_deref());
        assert_eq!(self.scene.set_follows(&[(&name, other.as_deref())]).is_ok(), is_valid);
        if is_valid {
            self.forget(&name);
            self.follows.insert(name, other);
        }
    }

    fn forget(&mut self, name: &str) {
        self.pinned.retain(|(topic, _), _| topic != name);
        self.moved.retain(|(topic, _)| topic != name);
    }

    /// Moves some partitions with the same index in one request, or cancels their moves.
    fn assign(&mut self) {
        let brokers: Vec<_> = self.scene.image.brokers.keys().copied().collect();
        let mut keys = self.scene.keys();
        let index = keys.choose(&mut self.rng).unwrap().1;
        keys.retain(|key| key.1 == index);
        let count = self.rng.random_range(1..=3);
        let mut wanted = Vec::new();
        for key in keys.sample(&mut self.rng, count) {
            let factor = self.rng.random_range(1..=3);
            let nodes = brokers.sample(&mut self.rng, factor).copied().collect();
            let cancels = self.scene.partition(key).is_moving() && self.rng.random();
            wanted.push((key.clone(), (!cancels).then_some(nodes)));
        }
        self.scene.assign(&wanted).unwrap();
        for (key, _) in wanted {
            self.pinned.remove(&key);
            let nodes = self.scene.partition(&key).target_nodes();
            if self.scene.anchor(&key).is_some_and(|anchor| !is_nested(&nodes, &anchor)) {
                self.pinned.insert(key.clone(), nodes);
            }
            self.moved.insert(key);
        }
    }

    fn happen(&mut self) {
        match self.rng.random_range(0..12) {
            0 => self.create(),
            1 if self.follows.len() > 1 => {
                let name = self.existing();
                self.scene.delete(&name);
                self.follows.remove(&name);
                self.forget(&name);
            }
            2 => {
                let name = self.existing();
                let count = self.scene.nodes(&name).len() as i32 + self.rng.random_range(1..=3);
                self.scene.grow(&name, count, None).unwrap();
            }
            3 => self.set_follows(),
            4..=6 => self.assign(),
            _ => happen(&mut self.scene, self.racks, &mut self.rng),
        }
    }

    /// One pass of the controller, which must leave the users' assignments alone.
    fn rebalance(&mut self) -> bool {
        let scene = &mut self.scene;
        self.pinned.retain(|key, nodes| {
            let is_drained = nodes.iter().any(|node| scene.drained.contains(node));
            !is_drained && scene.anchor(key).is_none_or(|anchor| !is_nested(nodes, &anchor))
        });
        let is_changed = scene.rebalance();
        for (key, nodes) in &self.pinned {
            assert_eq!(scene.partition(key).target_nodes(), *nodes, "{key:?} was moved by a user");
        }
        is_changed
    }

    fn settle(&mut self) {
        let is_at_rest = (0..50).any(|_| !self.rebalance() & !self.scene.finish());
        assert!(is_at_rest, "moves do not end: {:?}", self.scene.partitions());
        self.scene.check();
        let scene = &self.scene;
        for name in self.follows.keys() {
            let root = self.chain(name).last();
            let group = self.follows.keys().filter(|other| self.chain(other).last() == root);
            let found = scene.image.placement_group(name);
            let mut found: Vec<_> = found.iter().map(|topic| topic.name.as_str()).collect();
            found.sort_unstable();
            assert_eq!(found, group.collect::<Vec<_>>());
        }
        let is_healthy = scene.balance().receivers.len() + scene.drained.len()
            == scene.image.brokers.len()
            && scene.away.is_empty()
            && scene.full.is_empty()
            && scene.drained.iter().all(|node| scene.image.brokers.contains_key(node))
            && !scene.balance().receivers.is_empty();
        for key in scene.keys() {
            let (partition, Some(anchor)) = (scene.partition(&key), scene.anchor(&key)) else {
                continue;
            };
            let nodes = partition.target_nodes();
            let seen = format!("{key:?} on {nodes:?}, its anchor on {anchor:?}");
            if partition.is_apart {
                assert!(self.moved.contains(&key) && !is_nested(&nodes, &anchor), "{seen}");
            } else if is_healthy && !is_nested(&nodes, &anchor) {
                let foreign = nodes.iter().filter(|node| !anchor.contains(node));
                let lacking = || anchor.iter().filter(|node| !nodes.contains(node));
                let closer =
                    foreign.flat_map(|from| lacking().map(|to| replaced(&nodes, *from, *to)));
                let most_racks = closer.flatten().map(|new| scene.racks(&new)).max();
                assert!(most_racks.is_some_and(|racks| racks < scene.racks(&nodes)), "{seen}");
            }
        }
    }
}

/// Moves end, groups end up together unless they are apart or would lose a rack, and no move undoes a user's.
#[test]
fn groups_stay_together_in_random_histories() {
    for seed in 0..100 {
        println!("seed {seed}");
        let mut history = History::new(seed);
        for _ in 0..20 {
            history.happen();
            match history.rng.random_range(0..3) {
                0 => history.settle(),
                1 => _ = history.rebalance(),
                _ => {}
            }
        }
        let Scene { away, full, drained, .. } = &mut history.scene;
        (*away, *full, *drained) = Default::default();
        history.settle();
        let image = &history.scene.image;
        let mut restored = MetadataImage::default();
        image.snapshot().for_each(|record| restored.apply(restored.applied, record).unwrap());
        restored.applied = image.applied;
        assert_eq!(restored, *image);
    }
}

/// Five nodes, and the chain `c`, `b`, `a` with three replicas.
fn chain(partitions: i32) -> Scene {
    let mut scene = Scene::new(5, 0);
    for (name, follows) in [("a", None), ("b", Some("a")), ("c", Some("b"))] {
        scene.create_topic(counts(name, partitions, 3), follows).unwrap();
    }
    scene
}

fn assert_together(scene: &Scene) {
    assert_eq!([scene.nodes("b"), scene.nodes("c")], [scene.nodes("a"), scene.nodes("a")]);
}

#[test]
fn group_moves_in_one_pass_for_a_new_node_and_for_a_drain() {
    let mut scene = chain(40);
    assert_together(&scene);
    scene.join(6, 0);
    for drained in [None, Some(NodeId(2))] {
        scene.drained.extend(drained);
        while scene.rebalance() {
            assert_together(&scene);
            scene.finish();
        }
        assert!(
            scene.loads().iter().all(|(_, replicas, _)| *replicas >= 48),
            "{:?}",
            scene.loads()
        );
    }
    scene.check();
}

#[test]
fn group_as_large_as_the_gap_does_not_move() {
    let mut scene = Scene::new(1, 0);
    scene.create_topic(counts("a", 1, 1), None).unwrap();
    for follower in 0..UNEVEN_MIN {
        scene.create_topic(counts(&format!("f{follower}"), 1, 1), Some("a")).unwrap();
    }
    scene.join(2, 0);
    assert!(!scene.rebalance());
}

#[test]
fn new_partitions_and_recreated_topic_are_placed_with_the_group() {
    let mut scene = chain(2);
    for name in ["c", "a", "b"] {
        scene.grow(name, 7, None).unwrap();
    }
    assert_together(&scene);
    let before = scene.nodes("a");
    scene.delete("a");
    scene.create("other", 1, 1);
    scene.create_topic(counts("a", 7, 3), None).unwrap();
    assert_eq!(scene.nodes("a"), before);
    assert!(!scene.rebalance());
}

#[test]
fn manual_assignment_of_a_new_partition_must_agree_with_the_group() {
    let mut scene = chain(1);
    scene.grow("b", 2, Some(vec![ids(&[1, 2, 3])])).unwrap();
    let rejected = Err(ErrorCode::InvalidReplicaAssignment);
    assert_eq!(scene.grow("a", 2, Some(vec![ids(&[1, 2, 4])])), rejected);
    assert_eq!(scene.grow("a", 2, Some(vec![ids(&[3, 2, 1])])), Ok(()));
}

#[test]
fn cycles_and_missing_topics_are_rejected() {
    let mut scene = chain(1);
    scene.create("x", 1, 1);
    for pairs in [
        &[("a", Some("a"))][..],
        &[("a", Some("c"))],
        &[("x", Some("missing"))],
        &[("a", Some("x")), ("x", Some("c"))],
    ] {
        assert_eq!(scene.set_follows(pairs), Err(ErrorCode::InvalidConfig), "{pairs:?}");
    }
    scene.delete("a");
    assert_eq!(scene.create_topic(counts("a", 1, 1), Some("c")), Err(ErrorCode::InvalidConfig));
}

#[test]
fn moved_follower_stays_apart_until_the_setting_is_set_again() {
    let mut scene = chain(1);
    let key = |name: &str| (name.to_owned(), 0);
    scene.assign(&[(key("b"), Some(ids(&[1, 2, 3]))), (key("a"), Some(ids(&[3, 4, 5])))]).unwrap();
    scene.settle();
    assert_eq!([scene.nodes("b"), scene.nodes("c")], [[ids(&[1, 2, 3])], [ids(&[3, 4, 5])]]);
    let repeated = ConfigChange { replaces: true, ..setting("b", Some("a")) };
    assert!(!repeated.sets_placement(&scene.image));
    scene.commit(alter_all(&scene.image, &[repeated], &CONFIG)).unwrap();
    assert!(!scene.rebalance());
    scene.set_follows(&[("b", Some("a"))]).unwrap();
    scene.settle();
    assert_together(&scene);
}
