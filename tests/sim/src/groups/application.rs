//! A Kafka Streams application: its topology, its topics, and the operator who keeps changing them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{Timestamp, TopicId};
use vltava_protocol::messages::streams::{Subtopology, TopicInfo, Topology};
use vltava_protocol::version::ClusterVersion;

use super::{PARTITIONS, TOPIC};

pub(super) const GROUP: &str = "application";
/// The subtopology that reads [`TOPIC`], commits its offsets, and has a changelog.
pub(super) const STATEFUL: &str = "0";
/// The subtopology that reads [`EVENTS`].
pub(super) const STATELESS: &str = "1";
/// A source topic that is missing at first, grows, and is recreated.
pub(super) const EVENTS: &str = "events";
const CHANGELOG: &str = "changelog";
pub(super) const PROCESSES: usize = 3;
/// How long the application uses the classic protocol before it migrates back.
const CLASSIC_MS: i64 = 2_500;

#[derive(Clone, Debug, Default)]
pub(super) struct Application {
    pub(super) metadata: Arc<MetadataImage>,
    /// The metadata of a node that lags.
    pub(super) older_metadata: Arc<MetadataImage>,
    pub(super) standby_replicas: usize,
    /// How often each process was started.
    pub(super) starts: [u32; PROCESSES],
    pub(super) classic_until: Timestamp,
    /// Whether the next thread requests a shutdown.
    pub(super) has_fatal_error: bool,
    /// No thread joins before this time, because a shutdown ends only when all have left.
    pub(super) stopped_until: Timestamp,
}

impl Application {
    pub(super) fn new(metadata: Arc<MetadataImage>, rng: &mut ChaCha8Rng) -> Self {
        let classic_until = Timestamp(if rng.random_ratio(1, 4) { CLASSIC_MS } else { 0 });
        let mut new = Self { metadata, starts: [1; PROCESSES], classic_until, ..Self::default() };
        new.apply(MetadataRecord::Version { version: ClusterVersion::V6 });
        new.set_standby_replicas(1);
        new
    }

    /// Lets the operator act. Each number is drawn about once per history.
    pub(super) fn change(&mut self, now: Timestamp, is_steady: bool, rng: &mut ChaCha8Rng) {
        match rng.random_range(0..6_000) {
            _ if is_steady => self.repair(rng),
            0 => self.has_fatal_error = true,
            1 => self.classic_until = Timestamp(now.0 + CLASSIC_MS),
            2 => self.delete(EVENTS),
            3 => self.delete(CHANGELOG),
            4..6 => self.grow(CHANGELOG),
            6..10 => self.grow(EVENTS),
            10..14 => self.set_standby_replicas(rng.random_range(0..=2)),
            14..18 => self.starts[rng.random_range(0..PROCESSES)] += 1,
            18..80 => self.repair(rng),
            _ => {}
        }
    }

    fn repair(&mut self, rng: &mut ChaCha8Rng) {
        self.create(EVENTS, rng.random_range(1..5));
        if self.partitions(CHANGELOG) != PARTITIONS {
            self.delete(CHANGELOG);
        }
    }

    /// The partition count of a topic, or 0 if it is missing.
    pub(super) fn partitions(&self, name: &str) -> i32 {
        self.metadata.topic(name).map_or(0, |topic| topic.partitions.len() as i32)
    }

    /// Creates a topic, unless it exists.
    pub(super) fn create(&mut self, name: &str, partitions: i32) {
        if self.partitions(name) == 0 {
            self.apply(MetadataRecord::Topic {
                name: name.to_owned(),
                id: TopicId(uuid::Uuid::from_u64_pair(1, self.metadata.applied.0 as u64)),
                partitions: vec![vec![(1, 1)]; partitions as usize],
                config: BTreeMap::new(),
            });
        }
    }

    fn grow(&mut self, name: &str) {
        let Some(id) = self.metadata.topic(name).map(|topic| topic.id) else { return };
        self.apply(MetadataRecord::Partitions { id, added: vec![vec![(1, 1)]] });
    }

    fn delete(&mut self, name: &str) {
        let Some(id) = self.metadata.topic(name).map(|topic| topic.id) else { return };
        self.apply(MetadataRecord::TopicDeleted { id });
    }

    fn set_standby_replicas(&mut self, count: usize) {
        self.standby_replicas = count;
        let config = [("streams.num.standby.replicas".to_owned(), count.to_string())].into();
        let kind = ResourceKind::Group;
        let name = GROUP.to_owned();
        self.apply(MetadataRecord::ResourceConfig { kind, name, config });
    }

    fn apply(&mut self, record: MetadataRecord) {
        let mut image = (*self.metadata).clone();
        image.apply(image.applied.next(), record).expect("the record is based on this image");
        self.older_metadata = std::mem::replace(&mut self.metadata, Arc::new(image));
    }
}

pub(super) fn topology() -> Topology {
    let reading = |id: &str, topic: &str| Subtopology {
        subtopology_id: id.to_owned(),
        source_topics: vec![topic.to_owned()],
        ..Subtopology::default()
    };
    let state_changelog_topics = vec![TopicInfo { name: CHANGELOG.into(), ..TopicInfo::default() }];
    let stateful = Subtopology { state_changelog_topics, ..reading(STATEFUL, TOPIC.0) };
    Topology { epoch: 0, subtopologies: vec![stateful, reading(STATELESS, EVENTS)] }
}
