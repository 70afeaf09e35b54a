//! The progress of groups. Metrics, reports and the console all get the lag from here. It does not depend
//! on the protocol that the members of a group use.

use vltava_access::Node;
use vltava_access::lag::{Lag, lags, without_skipped};
use vltava_coordinator::group::ids::{GroupId, Text, TopicIdPartition};
use vltava_coordinator::group::records::CommittedOffset;
use vltava_coordinator::group::share::partition::SharePartition;
use vltava_coordinator::group::share::run::RunState;
use vltava_coordinator::group::{Group, GroupShard};
use vltava_findings::mirror::is_of_mirror;
use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicId, TopicPartition};

/// Once a list of all groups has so many partitions of share groups, it omits those that a group has never
/// read. These have no state, so no limit bounds their number.
const SHARED_PARTITIONS_MAX: usize = 50_000;
/// The oldest open runs of a partition that are checked for delivery times.
const SCHEDULED_RUNS_MAX: usize = 64;

/// A group and its progress.
#[derive(Clone, Debug)]
pub(crate) struct GroupProgress {
    pub(crate) id: GroupId,
    /// Kafka's name of its state.
    pub(crate) state: &'static str,
    pub(crate) members: usize,
    /// Whether it never had members: its consumers choose their partitions themselves.
    pub(crate) is_unmanaged: bool,
    /// When it last committed an offset or changed its state.
    pub(crate) last_active: Timestamp,
    /// Its committed offsets, by topic and partition.
    pub(crate) partitions: Vec<PartitionProgress>,
}

/// A committed offset and its lag.
#[derive(Clone, Debug)]
pub(crate) struct PartitionProgress {
    pub(crate) tp: TopicPartition,
    /// In a share group, the first offset that is not done.
    pub(crate) committed: CommittedOffset,
    /// Records after that offset that a share group has done already.
    pub(crate) done_ahead: i64,
    /// Only if the oldest records of a share group have delivery times.
    schedule: Option<Schedule>,
    /// `None` before [`measure`], or if the partition is unavailable.
    pub(crate) lag: Option<Lag>,
}

/// The open records of a share group that have delivery times. They are late only from then on.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    /// When the first of them is or was due.
    due_at: Timestamp,
    /// The group has not yet seen the records from here on.
    end: Offset,
}

impl Schedule {
    fn of(shared: &SharePartition) -> Option<Self> {
        let mut due_at = Timestamp(i64::MAX);
        let mut is_scheduled = false;
        let runs = shared.open().overlapping(shared.start()..=Offset(i64::MAX));
        for (_, run) in runs.take(SCHEDULED_RUNS_MAX) {
            match run.state {
                RunState::Ready { not_before, .. } => {
                    is_scheduled |= run.deliveries == 0 && not_before.0 > 0;
                    due_at = due_at.min(not_before);
                }
                RunState::Held { since, .. } => due_at = due_at.min(since),
                RunState::SetAside { .. } => {}
            }
        }
        is_scheduled.then(|| Self { due_at, end: shared.end() })
    }

    /// The time lag; unknown if nothing is due, except perhaps records that the group has not seen.
    fn lag_ms(self, lag: &Lag, now: Timestamp) -> Option<i64> {
        let overdue_ms = now.0.saturating_sub(self.due_at.0).max(0);
        Some(lag.ms?.min(overdue_ms)).filter(|ms| *ms > 0 || lag.end_offset <= self.end)
    }
}

impl GroupProgress {
    /// Copies the state of a group from the shard. `is_wanted` selects the partitions. Does not measure the
    /// lags, because this may read files, and the shard is locked.
    pub(crate) fn of(
        shard: &GroupShard,
        group_id: &GroupId,
        metadata: &MetadataImage,
        is_wanted: impl Fn(&TopicPartition) -> bool,
    ) -> Option<Self> {
        Self::within(shard, group_id, metadata, is_wanted, &mut { usize::MAX })
    }

    /// Subtracts the partitions of a share group from `room`. Without room, it omits those that are unread.
    fn within(
        shard: &GroupShard,
        group_id: &GroupId,
        metadata: &MetadataImage,
        is_wanted: impl Fn(&TopicPartition) -> bool,
        room: &mut usize,
    ) -> Option<Self> {
        let group = shard.group(group_id)?;
        let mut last_active = group.state_since();
        let mut partitions = Vec::new();
        for (key, committed) in shard.committed_offsets_of(group_id) {
            last_active = last_active.max(committed.commit_timestamp);
            // A coordinator that was down during the deletion of a topic still has its offsets.
            let is_current = committed.topic_id == TopicId::ZERO
                || metadata.topic_by_id(committed.topic_id).is_some();
            if is_current && is_wanted(&key.tp) {
                let tp = key.tp.clone();
                let committed = committed.clone();
                partitions.push(PartitionProgress {
                    tp,
                    committed,
                    done_ahead: 0,
                    schedule: None,
                    lag: None,
                });
            }
        }
        if let Group::Modern(group) = group
            && let Some(share) = group.share()
        {
            let shared = match *room {
                0 => share.partitions().iter().map(|(id, partition)| (*id, partition)).collect(),
                _ => share.partitions_in(metadata),
            };
            *room = room.saturating_sub(shared.len());
            let shared =
                shared.into_iter().filter_map(|it| PartitionProgress::shared(it, metadata));
            partitions.extend(shared.filter(|partition| is_wanted(&partition.tp)));
        }
        Some(Self {
            id: group_id.clone(),
            state: group.state_name(),
            members: group.member_count(),
            is_unmanaged: group.protocol_type().is_empty(),
            last_active,
            partitions,
        })
    }

    /// The sum of the lags that are known.
    pub(crate) fn lag_records(&self) -> i64 {
        let records = |it: &PartitionProgress| Some((it.lag?.records - it.done_ahead).max(0));
        self.partitions.iter().filter_map(records).sum()
    }

    /// Whether it has offsets, and the lag of each was measured.
    pub(crate) fn is_lag_known(&self) -> bool {
        !self.partitions.is_empty() && self.partitions.iter().all(|it| it.lag.is_some())
    }

    /// How much of that lag is in or behind open transactions.
    pub(crate) fn undecided_records(&self) -> i64 {
        self.partitions.iter().filter_map(|it| it.lag).map(|lag| lag.records - lag.readable).sum()
    }

    /// The records that were deleted before the group had committed them.
    pub(crate) fn missed_records(&self, now: Timestamp) -> i64 {
        self.partitions.iter().filter_map(|it| it.missed(now)).map(|(records, _)| records).sum()
    }

    /// The greatest lag in time that is known.
    pub(crate) fn lag_ms(&self) -> Option<i64> {
        self.partitions.iter().filter_map(|partition| partition.lag?.ms).max()
    }
}

impl PartitionProgress {
    /// The records that were deleted before the group had committed them, and how many milliseconds ago
    /// the last of them were counted: 0 if no commit has counted them yet.
    pub(crate) fn missed(&self, now: Timestamp) -> Option<(i64, i64)> {
        let lost = self.lag.map_or(0, |lag| self.unfinished_among(lag.lost));
        let Some(missed) = self.committed.missed else { return (lost > 0).then_some((lost, 0)) };
        let position = self.committed.offset.max(Offset::ZERO);
        let uncounted = missed.uncounted(position, position + lost);
        let ago_ms = if uncounted > 0 { 0 } else { (now.0 - missed.counted_at.0).max(0) };
        Some((missed.recent(now) + uncounted, ago_ms)).filter(|(records, _)| *records > 0)
    }

    /// How many of the next records are certainly not done. In a share group, that is exact if they include
    /// all that it has read. The first one is never done.
    pub(crate) fn unfinished_among(&self, records: i64) -> i64 {
        (records - self.done_ahead).max(records.min(1))
    }

    fn shared(
        ((topic, partition), shared): (TopicIdPartition, &SharePartition),
        metadata: &MetadataImage,
    ) -> Option<Self> {
        let topic = metadata.topic_by_id(topic)?;
        Some(Self {
            tp: TopicPartition { topic: topic.name.clone(), partition },
            committed: CommittedOffset {
                offset: shared.start(),
                leader_epoch: LeaderEpoch::NONE,
                metadata: Text::default(),
                commit_timestamp: Timestamp::NONE,
                expire_timestamp: Timestamp::NONE,
                topic_id: topic.id,
                missed: None,
            },
            done_ahead: shared.done_ahead(),
            schedule: Schedule::of(shared),
            lag: None,
        })
    }
}

/// Returns the groups that this node coordinates, with the selected partitions. Locks a shard
/// for one group at a time.
pub(crate) fn groups(
    node: &Node,
    is_wanted: impl Fn(&TopicPartition) -> bool,
) -> Vec<GroupProgress> {
    let mut groups = Vec::new();
    let metadata = node.metadata.image();
    let mut room = SHARED_PARTITIONS_MAX;
    for context in node.groups.contexts() {
        let ids = context.read(|shard| shard.group_ids().cloned().collect::<Vec<_>>());
        // Fails if another node leads the partition. That node then reports the groups.
        for id in ids.unwrap_or_default().into_iter().filter(|id| !is_of_mirror(id)) {
            let group = context
                .read(|shard| GroupProgress::within(shard, &id, &metadata, &is_wanted, &mut room));
            groups.extend(group.ok().flatten());
        }
    }
    if room == 0 {
        tracing::warn!(
            max = SHARED_PARTITIONS_MAX,
            "share groups have too many partitions; lags omit some that were never read"
        );
    }
    groups
}

/// Measures the lags of all these partitions at once, which saves requests to other nodes. A partition that
/// cannot be measured keeps its last lag. Without times, no file is read.
pub(crate) fn measure<'a>(
    node: &Node,
    partitions: impl IntoIterator<Item = &'a mut PartitionProgress>,
    with_times: bool,
) {
    let mut partitions: Vec<_> = partitions.into_iter().collect();
    let position =
        |partition: &&mut PartitionProgress| (partition.tp.clone(), partition.committed.offset);
    let positions: Vec<_> = partitions.iter().map(position).collect();
    for (partition, lag) in partitions.iter_mut().zip(lags(node, &positions, with_times)) {
        let due = |lag: Lag| match partition.schedule {
            Some(schedule) => Lag { ms: schedule.lag_ms(&lag, node.clock.now()), ..lag },
            None => lag,
        };
        partition.lag = lag.map(due).or(partition.lag);
        if let Some(lag) = lag {
            partition.done_ahead = without_skipped(partition.done_ahead, lag.records);
        }
    }
}
