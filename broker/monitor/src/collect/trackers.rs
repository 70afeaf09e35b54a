//! Shows each group that this node coordinates to its [`GroupTracker`], once per sample.

use std::collections::{HashMap, HashSet};

use vltava_access::Node;
use vltava_access::lag::{lags, without_skipped};
use vltava_coordinator::group::Group;
use vltava_coordinator::group::config::GroupConfig;
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::share::partition::SharePartition;
use vltava_coordinator::group::share::run::RunState;
use vltava_coordinator::group::streams::layout::Cause;
use vltava_coordinator::group::streams_group::{Readiness, StreamsGroup};
use vltava_findings::stats::{Diagnosis, NotReady, NotReadyCause};
use vltava_findings::tracker::{
    BACKOFF_MS_MAX, BlockedKey, Consumers, GroupTracker, Member, Observation, PartitionState,
    UNFETCHED_MS,
};
use vltava_metadata::MetadataImage;
use vltava_protocol::format::{Since, stable_hash};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicPartition};

use super::group_report::members;
use super::health::other_leader;
use super::progress::{GroupProgress, PartitionProgress};

/// Longer client ids are cut.
const CLIENT_ID_BYTES_MAX: usize = 255;
/// A longer status of a streams group is cut.
const DETAIL_BYTES_MAX: usize = 1_000;
/// The partitions without a committed offset that one sample checks for records.
const UNCOMMITTED_MAX: usize = 2_000;

/// The tracker of each group in the latest sample, and its latest diagnosis.
#[derive(Default)]
pub(super) struct Trackers(HashMap<GroupId, (GroupTracker, Diagnosis)>);

impl Trackers {
    /// Observes these groups, whose lags must have been measured, and forgets all others.
    pub(super) fn update(&mut self, node: &Node, groups: &[GroupProgress]) {
        let mut before = std::mem::take(&mut self.0);
        let metadata = node.metadata.image();
        let observe = |group| {
            let now = node.clock.agreed();
            Some((group, now, observe(node, group, &metadata, now)?))
        };
        let observed: Vec<_> = groups.iter().filter_map(observe).collect();
        let filled =
            with_records(node, observed.iter().flat_map(|(.., (_, uncommitted))| uncommitted));
        for (group, now, (mut observation, uncommitted)) in observed {
            observation.uncommitted =
                uncommitted.iter().filter(|tp| filled.contains(*tp)).count() as u64;
            let (mut tracker, _) = before.remove(&group.id).unwrap_or_default();
            let diagnosis = tracker.observe(&observation, now.0);
            self.0.insert(group.id.clone(), (tracker, diagnosis));
        }
    }

    /// Everything is undecided for a group that has just moved to another node.
    pub(super) fn diagnosis(&self, group: &GroupId) -> Diagnosis {
        let mut unknown = Diagnosis::default();
        unknown.undecided.all = true;
        self.0.get(group).map_or(unknown, |(_, diagnosis)| diagnosis.clone())
    }

    pub(super) fn is_unassigned(&self, group: &GroupId, tp: &TopicPartition) -> bool {
        self.0.get(group).is_some_and(|(tracker, _)| tracker.is_unassigned(tp))
    }

    pub(super) fn has_problem(&self, group: &GroupId) -> bool {
        self.0.get(group).is_some_and(|(_, it)| {
            it.stall.is_some()
                || it.backlog.is_some()
                || it.failing_key.is_some()
                || !it.not_ready.is_absent()
        })
    }
}

/// A client id, cut to a length that statistics can afford.
pub(super) fn short_client_id(id: &str) -> String {
    id[..id.floor_char_boundary(CLIENT_ID_BYTES_MAX)].to_owned()
}

/// Those of the partitions that have records. Only the first [`UNCOMMITTED_MAX`] are measured.
fn with_records<'a>(
    node: &Node,
    partitions: impl Iterator<Item = &'a TopicPartition>,
) -> HashSet<TopicPartition> {
    let mut seen = HashSet::new();
    let distinct = partitions.filter(|tp| seen.insert(*tp)).take(UNCOMMITTED_MAX);
    let positions: Vec<_> = distinct.map(|tp| (tp.clone(), Offset::ZERO)).collect();
    let measured = lags(node, &positions, false).into_iter().zip(positions);
    measured
        .filter(|(lag, _)| lag.is_some_and(|it| it.records > it.lost))
        .map(|(_, (tp, _))| tp)
        .collect()
}

/// A group, and its assigned partitions that have no committed offset. `None` if this node no longer
/// coordinates it.
fn observe(
    node: &Node,
    progress: &GroupProgress,
    metadata: &MetadataImage,
    now: Timestamp,
) -> Option<(Observation, Vec<TopicPartition>)> {
    let partitions = progress.partitions.iter().filter_map(|it| {
        let topic = metadata.topic(&it.tp.topic)?;
        topic.partition(it.tp.partition)?;
        let local = node.partitions.reader_by_id(topic.id, it.tp.partition);
        let leader = other_leader(node, topic.id, it.tp.partition);
        let is_led = local.is_some_and(|local| local.leadership().is_leader)
            || leader.is_some_and(|leader| node.peers.is_running(leader));
        Some((it, committed_state(it, is_led)))
    });
    let partitions: Vec<_> = partitions.collect();
    let context = node.groups.context_of(&progress.id).ok()?;
    let observed = context.read(|shard| {
        let group = shard.group(&progress.id)?;
        let (observation, uncommitted) = if group.share().is_some() {
            (of_queue(group, partitions, metadata, now)?, Vec::new())
        } else {
            of_consumers(shard.config(), group, partitions, metadata)
        };
        let rebalanced_by = group.rebalances().filter_map(|rebalance| {
            let by = rebalance.member.as_ref()?;
            Some((rebalance.started.0, member(&by.member_id, &by.client.id)))
        });
        let rebalanced_by = rebalanced_by.collect();
        let changed_at = group.state_since().0;
        let observation = Observation { rebalanced_by, changed_at, ..observation };
        Some((observation, uncommitted, readiness(group, now)))
    });
    let (observation, uncommitted, readiness) = observed.ok()??;
    Some((Observation { not_ready: not_ready(readiness, metadata), ..observation }, uncommitted))
}

/// A streams group without members counts only while its application may be restarting.
fn readiness(group: &Group, now: Timestamp) -> Option<Readiness> {
    let is_in_use = group.member_count() > 0
        || group.rebalances().any(|rebalance| now.0 - rebalance.started.0 <= BACKOFF_MS_MAX);
    group.streams().filter(|_| is_in_use).map(StreamsGroup::readiness)
}

fn not_ready(readiness: Option<Readiness>, metadata: &MetadataImage) -> Since<6, NotReady> {
    let reason = readiness.and_then(|it| it.not_ready(metadata));
    let Some(reason) = reason else { return Since::default() };
    let cause = match reason.cause {
        Cause::MissingSourceTopics => NotReadyCause::MissingSourceTopics,
        Cause::IncorrectlyPartitionedTopics => NotReadyCause::IncorrectPartitions,
        Cause::MissingInternalTopics => NotReadyCause::MissingInternalTopics,
    };
    let mut detail = reason.detail;
    if detail.len() > DETAIL_BYTES_MAX {
        detail.replace_range(detail.floor_char_boundary(DETAIL_BYTES_MAX).., "…");
    }
    Since::new(metadata.version, NotReady { cause, detail: Some(detail), waited_ms: 0 })
}

fn member_hash(member_id: &str) -> u64 {
    stable_hash(&[member_id.as_bytes()])
}

fn member(member_id: &str, client_id: &str) -> Member {
    Member {
        id: member_hash(member_id),
        client_id: short_client_id(client_id),
        ..Member::default()
    }
}

/// A follower knows the lag of a partition without a leader, but no consumer can read it.
fn committed_state(partition: &PartitionProgress, is_led: bool) -> PartitionState {
    let offset = partition.committed.offset.max(Offset::ZERO);
    let lag = partition.lag.filter(|_| is_led);
    PartitionState {
        tp: partition.tp.clone(),
        position: offset.0,
        owner: None,
        unread: lag.map(|lag| lag.readable),
        has_record: lag.and_then(|lag| {
            Some(without_skipped(lag.next_record? - offset, lag.records) < lag.readable)
        }),
        is_unfetched: false,
        blocked_key: None,
    }
}

fn of_consumers(
    config: &GroupConfig,
    group: &Group,
    partitions: Vec<(&PartitionProgress, PartitionState)>,
    metadata: &MetadataImage,
) -> (Observation, Vec<TopicPartition>) {
    let reports = members(group, metadata);
    let mut owners = HashMap::new();
    for report in &reports {
        let id = member_hash(&report.member_id);
        for topic in &report.assignment {
            owners.extend(topic.partitions.iter().map(|index| ((&*topic.topic, *index), id)));
        }
    }
    let members = reports.iter().map(|report| Member {
        has_partitions: report.assignment.iter().any(|topic| !topic.partitions.is_empty()),
        is_awaited: report.is_awaited,
        ..member(&report.member_id, &report.client_id)
    });
    // Only classic members choose their timeout.
    let kind = if group.streams().is_some() { Kind::Streams } else { Kind::Consumer };
    let settings = config.of_group(metadata, group.id(), kind);
    let session_timeouts = reports.iter().map(|report| match report.session_timeout_ms {
        0 => settings.session_timeout_ms,
        timeout_ms => timeout_ms,
    });
    let committed_at = partitions.iter().map(|(it, _)| it.committed.commit_timestamp.0).max();
    let partitions = partitions.into_iter().map(|(progress, state)| {
        let owner = owners.remove(&(progress.tp.topic.as_str(), progress.tp.partition.0));
        PartitionState { owner, ..state }
    });
    let partitions = partitions.collect();
    let uncommitted = owners.into_keys().filter_map(|(topic, index)| {
        Some(TopicPartition {
            topic: metadata.topic(topic)?.name.clone(),
            partition: PartitionIndex(index),
        })
    });
    let is_unmanaged = group.protocol_type().is_empty();
    let observation = Observation {
        consumers: if is_unmanaged { Consumers::Unmanaged } else { Consumers::Members },
        members: members.collect(),
        is_rebalancing: !reports.is_empty() && group.state_name() != "Stable",
        committed_at,
        session_timeout_ms: session_timeouts.max().unwrap_or(0).into(),
        partitions,
        ..Observation::default()
    };
    (observation, uncommitted.take(UNCOMMITTED_MAX).collect())
}

fn of_queue(
    group: &Group,
    partitions: Vec<(&PartitionProgress, PartitionState)>,
    metadata: &MetadataImage,
    now: Timestamp,
) -> Option<Observation> {
    let Group::Modern(group) = group else { return None };
    let share = group.share()?;
    let shared = share.partitions_in(metadata);
    let full = share.full_partitions();
    let full: HashSet<_> = full.collect();
    let unfetched = group.unfetched_partitions(metadata, Timestamp(now.0 - UNFETCHED_MS));
    let unfetched: HashSet<_> = unfetched.into_iter().map(|(id, _)| id).collect();
    let partitions = partitions.into_iter().filter_map(|(progress, state)| {
        let id = (progress.committed.topic_id, progress.tp.partition);
        let state = PartitionState { is_unfetched: unfetched.contains(&id), ..state };
        Some(shared_state(state, shared.get(&id)?, full.contains(&id), now))
    });
    Some(Observation {
        consumers: Consumers::Queue,
        members: group.roster.members().iter().map(|(id, it)| member(id, &it.client.id)).collect(),
        partitions: partitions.collect(),
        ..Observation::default()
    })
}

/// `from_start` is the state of the first offset that is not done, as if it were a committed one.
fn shared_state(
    from_start: PartitionState,
    shared: &SharePartition,
    is_full: bool,
    now: Timestamp,
) -> PartitionState {
    let summary = shared.summary(now);
    let longest = summary.longest_backlog.map_or(0, |(_, records)| records);
    // Records may wait for one with their key that is not due. The longest backlog is judged on its own.
    let behind_key = if summary.delayed == 0 { summary.behind_key - longest } else { 0 };
    let due = (summary.ready + behind_key) as i64;
    // A full partition reads no new records, and has a finding of its own.
    let new = from_start.unread.map(|readable| {
        let read = without_skipped(shared.end().0 - from_start.position, readable);
        if is_full { 0 } else { (readable - read).max(0) }
    });
    let blocked_key = summary.longest_backlog.and_then(|(offset, waiting_records)| {
        let (_, run) = shared.open().overlapping(offset..=offset).next()?;
        let is_held = matches!(run.state, RunState::Held { .. });
        let has_failed = run.deliveries > u16::from(is_held);
        Some(BlockedKey {
            offset: offset.0,
            deliveries: run.deliveries,
            has_failed,
            waiting_records,
        })
    });
    PartitionState {
        position: shared.start().0 + shared.done_ahead(),
        unread: new.map(|new| due + new),
        has_record: if due > 0 { Some(true) } else { from_start.has_record },
        blocked_key,
        ..from_start
    }
}
