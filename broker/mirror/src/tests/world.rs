//! The model of both clusters, and what their other clients do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::sync::Notify;
use tokio::time::Instant;
use vltava_findings::mirror::is_of_mirror;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, TopicId};

use super::access::Permissions;
use super::log::{Kind, Log, Record};

const DEFAULTS: [(&str, &str); 3] = [
    ("cleanup.policy", "delete"),
    ("delete.retention.ms", "86400000"),
    ("retention.ms", "604800000"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    Source,
    Target,
}

#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub id: TopicId,
    pub settings: BTreeMap<String, String>,
    pub logs: Vec<Log>,
    pub has_leaders: bool,
    pub is_created_by_mirror: bool,
    /// Since when it has records of other clients, if the mirror had not accepted it before.
    pub foreign_since: Option<i64>,
    pub is_accepted: bool,
    /// The original whose records the mirror has appended.
    pub copy_of: Option<TopicId>,
}

impl Topic {
    pub(super) fn is_compacted(&self) -> bool {
        self.settings["cleanup.policy"].contains("compact")
    }
}

#[derive(Clone, Debug)]
pub(super) struct Position {
    pub offset: Offset,
    pub metadata: String,
    /// When another client than the mirror has committed it.
    pub foreign_since: Option<i64>,
}

#[derive(Default, Debug)]
pub(super) struct Cluster {
    pub topics: BTreeMap<String, Topic>,
    pub groups: BTreeMap<String, BTreeMap<(String, PartitionIndex), Position>>,
    /// Whether the mirror's user has no permission on the cluster and its groups.
    pub hides_groups: bool,
    /// The topics on which it has no permission.
    pub hidden_topics: BTreeSet<String>,
    pub permissions: Permissions,
    /// The number of node failures. Each one breaks all existing clients.
    pub node_failures: u32,
}

/// Where and when a record was written to the source.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub topic: TopicId,
    pub partition: usize,
    pub offset: i64,
    pub at: i64,
}

/// Unless their names end with `_ms`, times are those of [`World::running`].
pub(super) struct World {
    pub is_outbound: bool,
    pub source: Cluster,
    pub target: Cluster,
    pub rng: ChaCha8Rng,
    /// The share of requests that fail, before or after they take effect.
    pub failure_rate: f64,
    pub latency_ms_max: u64,
    pub appended: Arc<Notify>,
    started: Instant,
    /// By how much the wall clock is ahead of the monotonic one, and for how long the mirror was frozen.
    pub skipped_ms: i64,
    pub frozen_ms: i64,
    last_id: i64,
    pub written: BTreeMap<i64, Written>,
    /// The records that the source has lost.
    pub lost: BTreeSet<i64>,
    /// When each topic was last created, deleted or truncated in one of the clusters.
    pub replaced: BTreeMap<String, i64>,
    /// The groups that have committed in the target, or for which the mirror has lost the proof that not.
    pub switched: BTreeSet<String>,
    /// Everything that the mirror has committed in its own groups.
    pub noted: BTreeSet<(String, (String, PartitionIndex), Offset)>,
    /// The last status: its line, and those below it.
    pub status: Vec<String>,
    /// Everything that has happened, for the report of a failure.
    pub trace: Vec<String>,
    pub violations: Vec<String>,
}

impl World {
    pub(super) fn new(is_outbound: bool, seed: u64) -> Self {
        Self {
            is_outbound,
            source: Cluster::default(),
            target: Cluster::default(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            failure_rate: 0.0,
            latency_ms_max: 4,
            appended: Arc::default(),
            started: Instant::now(),
            skipped_ms: 0,
            frozen_ms: 0,
            last_id: 0,
            written: BTreeMap::new(),
            lost: BTreeSet::new(),
            replaced: BTreeMap::new(),
            switched: BTreeSet::new(),
            noted: BTreeSet::new(),
            status: Vec::new(),
            trace: Vec::new(),
            violations: Vec::new(),
        }
    }

    pub(super) fn now_ms(&self) -> i64 {
        1_800_000_000_000 + self.started.elapsed().as_millis() as i64 + self.skipped_ms
    }

    /// Milliseconds in which the mirror could react.
    pub(super) fn running(&self) -> i64 {
        self.started.elapsed().as_millis() as i64 - self.frozen_ms
    }

    pub(super) fn note(&mut self, event: &str) {
        self.trace.push(format!("{:>7} {event}", self.running()));
    }

    pub(super) fn next_id(&mut self) -> i64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn cluster(&mut self, side: Side) -> &mut Cluster {
        if side == Side::Source { &mut self.source } else { &mut self.target }
    }

    pub(super) fn topic(&mut self, side: Side, name: &str) -> &mut Topic {
        self.cluster(side).topics.get_mut(name).unwrap()
    }

    pub(super) fn create(
        &mut self,
        side: Side,
        name: &str,
        partitions: usize,
        settings: &[(&str, &str)],
    ) {
        let settings = DEFAULTS.iter().chain(settings);
        let topic = Topic {
            id: TopicId::from_bits(self.next_id() as u128),
            settings: settings
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            logs: vec![Log::default(); partitions],
            has_leaders: true,
            is_created_by_mirror: false,
            foreign_since: None,
            is_accepted: false,
            copy_of: None,
        };
        self.cluster(side).topics.insert(name.to_owned(), topic);
        self.replaced.insert(name.to_owned(), self.running());
    }

    pub(super) fn delete(&mut self, side: Side, name: &str) {
        let cluster = self.cluster(side);
        cluster.topics.remove(name);
        cluster.groups.retain(|_, positions| {
            positions.retain(|(topic, _), _| topic != name);
            !positions.is_empty()
        });
        self.replaced.insert(name.to_owned(), self.running());
    }

    pub(super) fn set(&mut self, side: Side, name: &str, key: &str, value: &str) {
        self.topic(side, name).settings.insert(key.to_owned(), value.to_owned());
    }

    /// Appends a batch. Each letter is the key of a record; a capital one stands for its tombstone.
    pub(super) fn produce(
        &mut self,
        side: Side,
        name: &str,
        partition: usize,
        kind: Kind,
        keys: &str,
    ) {
        let at = self.running();
        let topic = self.topic(side, name).id;
        let base = self.topic(side, name).logs[partition].end;
        let mut records = Vec::new();
        for (key, offset) in keys.bytes().zip(base..) {
            let id = self.next_id();
            let is_tombstone = key.is_ascii_uppercase();
            records.push(Record { offset, id, key: key.to_ascii_lowercase(), is_tombstone });
            if side == Side::Source {
                self.written.insert(id, Written { topic, partition, offset, at });
            }
        }
        let is_idempotent = kind != Kind::Plain || self.rng.random_bool(0.5);
        let producer = if is_idempotent { ProducerId(self.next_id()) } else { ProducerId::NONE };
        let topic = self.topic(side, name);
        if !topic.is_accepted {
            topic.foreign_since.get_or_insert(at);
        }
        topic.logs[partition].foreign.get_or_insert((base, at));
        topic.logs[partition].append(kind, producer, records);
        self.appended.notify_waiters();
    }

    pub(super) fn end_transactions(&mut self, side: Side, name: &str, outcome: Kind) {
        let now = self.running();
        for log in &mut self.topic(side, name).logs {
            log.end_transactions(outcome);
        }
        if side == Side::Source {
            // The records become readable only now.
            self.replaced.insert(name.to_owned(), now);
        }
        self.appended.notify_waiters();
    }

    pub(super) fn compact(&mut self, side: Side, name: &str) {
        let now_ms = self.now_ms();
        let topic = self.topic(side, name);
        let kept_ms = topic.settings["delete.retention.ms"].parse().unwrap();
        if topic.is_compacted() {
            topic.logs.iter_mut().for_each(|log| log.compact(now_ms, kept_ms));
        }
    }

    pub(super) fn truncate(&mut self, side: Side, name: &str, partition: usize, batches: usize) {
        let lost = self.topic(side, name).logs[partition].truncate(batches);
        if side == Side::Source {
            self.lost.extend(lost);
        }
        let topic = self.topic(side, name);
        if topic.logs.iter().all(|log| log.end == 0) {
            (topic.copy_of, topic.foreign_since) = (None, None);
        }
        self.replaced.insert(name.to_owned(), self.running());
    }

    pub(super) fn commit(
        &mut self,
        side: Side,
        group: &str,
        name: &str,
        partition: usize,
        offset: i64,
    ) {
        let foreign_since = Some(self.running());
        let position = Position { offset: Offset(offset), metadata: String::new(), foreign_since };
        let tp = (name.to_owned(), PartitionIndex(partition as i32));
        self.cluster(side).groups.entry(group.to_owned()).or_default().insert(tp, position);
        self.switched.extend((side == Side::Target).then(|| group.to_owned()));
    }

    /// The mirror does not learn the outcome of a request.
    pub(super) fn interrupt(&mut self) {
        for log in self.target.topics.values_mut().flat_map(|topic| &mut topic.logs) {
            log.doubtful_until = log.doubtful_until.max(log.announced);
        }
    }

    /// Deletes the groups of the mirror, as their expiry does.
    pub(super) fn lose_checkpoints(&mut self) {
        self.target.groups.retain(|group, _| !is_of_mirror(group));
        self.switched.extend(self.target.groups.keys().cloned());
        for log in self.target.topics.values_mut().flat_map(|topic| &mut topic.logs) {
            log.has_lost_checkpoint = true;
        }
    }

    pub(super) fn is_in_sync(&self) -> bool {
        self.status.first().is_some_and(|line| line.starts_with("in sync"))
    }
}
