//! Computes the statistics of this node on request, at most once a second. It has no thread or timer of its
//! own. Its callers are the console, scrapes of `/metrics`, and the periodic check of `alerts`.
//!
//! The first sample already has everything that the logs, the coordinators and the disk provide. Only rates
//! need an earlier sample (`samples`).

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_access::Node;
use vltava_findings::alerting::AlertingStats;
use vltava_findings::stats::{GroupKind, GroupStats, NodeStats, UnevenTopic, rounded};
use vltava_findings::stats::{Observed, PendingUpgrade, ProviderOutage};
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::{OFFSETS_TOPIC, PartitionImage, TopicImage, TopicKind};
use vltava_node::partition::PartitionReader;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId, TopicName};

use super::cleanup::most_frequent_key;
use super::disk::{self, Forecast};
use super::formats::Formats;
use super::health::{all_problems, other_leader};
use super::progress::GroupProgress;
use super::samples::{GroupCounts, PipelineCounts, Sample, Samples, TrafficCounts, Window};
use super::schemas::SchemaAudit;
use super::time_lags::TimeLags;
use super::trackers::Trackers;
use super::transactions::OpenWriters;
use super::{clients, groups, pipelines, transactions};

/// Requests within this time get the same statistics.
const SAMPLE_INTERVAL_MS: i64 = 1_000;
/// An election, or the first one of a new topic, takes less time than this.
const LEADERLESS_MS_MIN: i64 = 8_000;
/// With fewer records, partitions may be uneven by chance: producers fill one after the other.
const UNEVEN_RECORDS_MIN: i64 = 100_000;
/// A topic is uneven if a partition has this many times its share, or this share of all records.
const UNEVEN_TIMES: f64 = 2.5;
const UNEVEN_SHARE: f64 = 0.9;
/// Uneven topics that are reported.
const UNEVEN_MAX: usize = 5;

/// The latest statistics of this node, and the state that is needed to compute the next ones.
pub(super) struct Sampler {
    node: Arc<Node>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    samples: Samples,
    time_lags: TimeLags,
    trackers: Trackers,
    formats: Formats,
    schemas: SchemaAudit,
    /// Since when each topic has had partitions without a leader, in steady time.
    leaderless_since: HashMap<TopicId, i64>,
    writers: OpenWriters,
    stats: Arc<NodeStats>,
}

impl Sampler {
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self { node, state: Mutex::default() }
    }

    /// The latest statistics. Reads files, so it must run on a thread that may block.
    pub(super) fn stats(&self) -> Arc<NodeStats> {
        self.with_recent(|state| state.stats.clone())
    }

    /// The latest counters, and earlier ones.
    pub(super) fn window(&self) -> Window {
        self.with_recent(|state| state.samples.window())
    }

    /// Takes a sample unless there is a recent one.
    fn with_recent<T>(&self, get: impl FnOnce(&State) -> T) -> T {
        let mut state = self.state.lock();
        let now = self.node.clock.steady().0;
        if state.samples.last_at_ms().is_none_or(|last| now - last >= SAMPLE_INTERVAL_MS) {
            self.sample(&mut state, now);
        }
        get(&state)
    }

    fn sample(&self, state: &mut State, now: i64) {
        let node = &*self.node;
        let mut survey = Survey::new(node);
        let partitions = node.partitions.readers();
        for partition in &partitions {
            survey.visit(partition);
        }
        let statuses = node.pipelines.statuses(None);
        let mut group_shards = groups::shards(node);
        let (mut groups, groups_omitted) = groups::most_behind(node, &state.trackers);
        // Only a shard that has led all the time has reported all its groups.
        let still_leading = groups::shards(node);
        group_shards.retain(|shard| still_leading.contains(shard));
        let offsets_topic =
            node.metadata.image().topic(OFFSETS_TOPIC).map(|it| it.partitions.len());
        let clients = node.metrics.clients.known();
        state.samples.push(Sample {
            at_ms: now,
            total: survey.total,
            topics: std::mem::take(&mut survey.topics),
            groups: groups.iter().map(|it| (it.id.clone(), GroupCounts::of(it))).collect(),
            pipelines: statuses
                .iter()
                .map(|it| (it.name.clone(), PipelineCounts::of(it)))
                .collect(),
            clients: clients.into_iter().map(|(id, _, it)| (id, it.counts())).collect(),
            workers: node.workers.stats(),
        });
        state.time_lags.update(node, &mut groups, now);
        state.trackers.update(node, &groups);
        let window = state.samples.window();
        let group = |group: &GroupProgress| {
            let lag_ms = state.time_lags.ms(&group.id);
            let stats = groups::stats(&self.node, group, lag_ms, &state.trackers, &window);
            // Pipelines commit their offsets as groups do.
            let is_pipeline = statuses.binary_search_by(|it| it.name.cmp(&stats.name)).is_ok();
            let kind = if is_pipeline { GroupKind::Pipeline } else { stats.kind };
            GroupStats { kind, ..stats }
        };
        let mut groups: Vec<_> = groups.iter().map(group).collect();
        groups.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let (total, total_before) = (window.now.total, window.before.total);
        let per_s =
            |of: fn(TrafficCounts) -> u64| window.per_s(of(total).saturating_sub(of(total_before)));
        let (leaderless, lasting_leaderless) = survey.leaderless(&mut state.leaderless_since, now);
        state.stats = Arc::new(NodeStats {
            node: node.node_id.0,
            now_ms: node.clock.now().0,
            measured_ms: window.ms(),
            problems: all_problems(node),
            records_in_per_s: per_s(|it| it.records_in),
            bytes_in_per_s: per_s(|it| it.bytes_in),
            bytes_out_per_s: per_s(|it| it.bytes_out),
            connections: node.metrics.connections.open.get(),
            disk: disk::stats(node, &survey.forecast, &survey.sizes),
            blocked_compactions: super::space::blocked_compactions(&partitions),
            blocked_replicas: super::space::blocked_replicas(&partitions),
            leaderless,
            alerting: AlertingStats { lasting_leaderless, ..AlertingStats::default() },
            // Links and backups change faster than samples are taken, so each query adds them.
            unreachable: Vec::new(),
            backup: Since::default(),
            tiering: super::tiering::stats(node),
            leads: survey.leads,
            replicas: survey.replicas,
            moving: survey.moving,
            uneven: survey.uneven(&window),
            behind: survey.behind,
            groups,
            groups_omitted,
            group_shards,
            group_shards_total: offsets_topic.unwrap_or(0) as u64,
            pipelines: pipelines::stats(node, statuses, &window, &survey.sizes),
            clients: clients::stats(node, &window, &mut state.formats),
            throttled: super::quotas::throttled(node),
            limits: super::limits::stats(node),
            transactions: transactions::stats(node),
            writing_producers: state.writers.update(transactions::sequences(&partitions), now),
            apart_inputs: super::placement::apart_inputs(node),
            workers: super::workers::calls(&window),
            provider_outage: provider_outage(node),
            upgrade: pending_upgrade(node),
            observed: Observed::default(),
            audit: super::audit::stats(node),
            schemas: state.schemas.stats(&self.node, &partitions),
        });
    }
}

fn pending_upgrade(node: &Node) -> Option<PendingUpgrade> {
    const DAY_MS: i64 = 86_400_000;
    let image = node.metadata.image();
    let supported = ClusterVersion::newest();
    let file = &node.partitions.log_dir().version;
    let since = file.build_since();
    (!image.cluster_id.is_empty() && image.version < supported).then(|| PendingUpgrade {
        cluster_version: image.version.0,
        supported_version: supported.0,
        days: u32::try_from(node.clock.now().0.saturating_sub(since.0) / DAY_MS).unwrap_or(0),
        is_stored: file.cluster_version() > image.version,
    })
}

fn provider_outage(node: &Node) -> Option<ProviderOutage> {
    let status = node.identity_provider.as_ref()?.status();
    let ((since, reason), keys) = (status.outage?, status.keys as u64);
    Some(ProviderOutage {
        url: status.url,
        reason,
        keys,
        for_ms: since.elapsed().as_millis() as i64,
    })
}

/// Sums over all partitions of this node.
struct Survey<'a> {
    node: &'a Node,
    has_others: bool,
    now_ms: i64,
    total: TrafficCounts,
    topics: HashMap<TopicName, TrafficCounts>,
    /// Bytes by topic.
    sizes: HashMap<TopicName, u64>,
    /// Records by partition.
    records: HashMap<TopicName, Vec<(PartitionIndex, i64)>>,
    forecast: Forecast,
    behind: Vec<(i32, u64)>,
    leads: u64,
    replicas: u64,
    moving: u64,
}

impl<'a> Survey<'a> {
    fn new(node: &'a Node) -> Self {
        Self {
            node,
            has_others: node.metadata.image().controllers.members.len() > 1,
            now_ms: node.clock.now().0,
            total: TrafficCounts::default(),
            topics: HashMap::new(),
            sizes: HashMap::new(),
            records: HashMap::new(),
            forecast: Forecast::default(),
            behind: Vec::new(),
            leads: 0,
            replicas: 0,
            moving: 0,
        }
    }

    fn visit(&mut self, partition: &PartitionReader) {
        let topic = &partition.tp().topic;
        let view = partition.view();
        let is_leader = partition.leadership().is_leader;
        self.replicas += 1;
        self.leads += u64::from(is_leader);
        partition.note_end();
        self.forecast.add(self.node, partition, &view, self.now_ms);
        *self.sizes.entry(topic.clone()).or_default() += view.size_bytes();
        // Most replicas of the metadata have no vote, and are never in sync.
        if is_leader && self.has_others && partition.topic_id() != TopicId::ZERO {
            self.compare_replicas(partition);
        }
        if TopicKind::of(topic).is_internal() {
            return;
        }
        let counts = TrafficCounts::of(partition);
        self.total.add(counts);
        self.topics.entry(topic.clone()).or_default().add(counts);
        let records = view.record_count();
        self.records.entry(topic.clone()).or_default().push((partition.tp().partition, records));
    }

    fn compare_replicas(&mut self, partition: &PartitionReader) {
        let in_sync = partition.in_sync_nodes();
        for node in partition.nodes().iter().filter(|node| !in_sync.contains(node)) {
            match self.behind.binary_search_by_key(&node.0, |(node, _)| *node) {
                Ok(at) => self.behind[at].1 += 1,
                Err(at) => self.behind.insert(at, (node.0, 1)),
            }
        }
        let image = self.node.metadata.image();
        let topic = image.topic(&partition.tp().topic);
        let wanted = topic.and_then(|topic| topic.partition(partition.tp().partition));
        self.moving += u64::from(wanted.is_some_and(PartitionImage::is_moving));
    }

    /// The partitions without a leader: all, and those of topics that have had some for a while.
    fn leaderless(&self, since: &mut HashMap<TopicId, i64>, now: i64) -> (u64, u64) {
        let image = self.node.metadata.image();
        let before = std::mem::take(since);
        let (mut all, mut lasting) = (0, 0);
        for topic in image.topics().filter(|_| self.has_others) {
            let count = leaderless(self.node, topic, |it| self.node.peers.is_running(it));
            if count > 0 {
                let first = before.get(&topic.id).copied().unwrap_or(now);
                since.insert(topic.id, first);
                all += count;
                lasting += if now - first >= LEADERLESS_MS_MIN { count } else { 0 };
            }
        }
        (all, lasting)
    }

    /// Topics in use in which one partition has far more than its share.
    fn uneven(&self, window: &Window) -> Vec<UnevenTopic> {
        let image = self.node.metadata.image();
        let find = |(topic, partitions): (&TopicName, &Vec<(PartitionIndex, i64)>)| {
            let leads = |index| {
                self.node
                    .partitions
                    .reader(topic, index)
                    .is_some_and(|it| it.leadership().is_leader)
            };
            let (partition, share) = oversized_partition(partitions, leads)?;
            // The sizes of partitions without a replica here are unknown.
            let is_complete =
                image.topic(topic).is_some_and(|it| it.partitions.len() == partitions.len());
            (is_complete && window.records_in(topic) > 0.0).then(|| UnevenTopic {
                key: None,
                topic: topic.to_string(),
                partition: partition.0,
                share: rounded(share),
                partitions: partitions.len() as u64,
            })
        };
        let mut uneven: Vec<_> = self.records.iter().filter_map(find).collect();
        uneven.sort_unstable_by(|a, b| {
            b.share.total_cmp(&a.share).then_with(|| a.topic.cmp(&b.topic))
        });
        uneven.truncate(UNEVEN_MAX);
        for uneven in &mut uneven {
            let largest = PartitionIndex(uneven.partition);
            let largest = self.node.partitions.reader(&TopicName::new(&uneven.topic), largest);
            uneven.key = largest.and_then(|largest| most_frequent_key(&largest));
        }
        uneven
    }
}

/// The partition that has far more records than the others, and its fraction of all, if this node `leads` it.
/// So only one node reports a topic. Only leaders count writes, and this one gets the most.
fn oversized_partition(
    partitions: &[(PartitionIndex, i64)],
    leads: impl Fn(PartitionIndex) -> bool,
) -> Option<(PartitionIndex, f64)> {
    let total: i64 = partitions.iter().map(|(_, records)| records).sum();
    let (largest, most) = *partitions.iter().max_by_key(|(index, records)| (*records, index.0))?;
    let share = most as f64 / total.max(1) as f64;
    let is_uneven = partitions.len() > 1
        && total >= UNEVEN_RECORDS_MIN
        && share >= UNEVEN_SHARE.min(UNEVEN_TIMES / partitions.len() as f64);
    (is_uneven && leads(largest)).then_some((largest, share))
}

/// Partitions of a topic that are led neither here, nor by another node that `is_up`.
pub(super) fn leaderless(node: &Node, topic: &TopicImage, is_up: impl Fn(NodeId) -> bool) -> u64 {
    let partitions = (0..topic.partitions.len() as i32).map(PartitionIndex);
    partitions.filter(|index| !is_led(node, topic.id, *index, &is_up)).count() as u64
}

/// Whether a partition is led here, or by another node that `is_up`.
pub(super) fn is_led(
    node: &Node,
    topic: TopicId,
    index: PartitionIndex,
    is_up: impl Fn(NodeId) -> bool,
) -> bool {
    node.partitions.reader_by_id(topic, index).is_some_and(|local| local.leadership().is_leader)
        || other_leader(node, topic, index).is_some_and(is_up)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uneven_topic_is_reported_by_the_leader_of_its_largest_partition() {
        let reported = |records: [i64; 2], led: i32| {
            let partitions = [(PartitionIndex(0), records[0]), (PartitionIndex(1), records[1])];
            oversized_partition(&partitions, |index| index.0 == led).map(|(index, _)| index.0)
        };
        assert_eq!(reported([266, 138_926], 1), Some(1));
        assert_eq!(reported([266, 138_926], 0), None);
        assert_eq!(reported([100_000, 138_926], 1), None);
        assert_eq!(reported([0, 999], 1), None);
    }
}
