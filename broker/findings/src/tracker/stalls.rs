//! Measures how long records wait, and decides which partitions of a group are stalled.
//!
//! Progress is judged by *reader*: a member with its partitions, or all consumers of a group that assigns
//! none. A consumer with a backlog may work on one of its partitions for minutes, so it stalls only if none
//! of them moves.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::TopicPartition;

use super::members::Members;
use super::observation::{Consumers, Observation, PartitionState};
use super::pauses::{Pause, PauseKind, Pauses};
use super::presence::{Presence, RESTART_MS, SERVICE_MS};
use crate::stats::{RecordPosition, Stall, StallCause};

/// A reader is stalled after this many usual pauses.
const PAUSES: i64 = 3;
/// But never earlier than this. Many sinks commit once a minute, and more often while they catch up.
const STALL_MS_MIN: i64 = 75_000;
/// The same in a share group, where one job may take much longer than the others.
const QUEUE_STALL_MS_MIN: i64 = 300_000;
/// The time if the usual pause is unknown. Stream processors commit at least every 15 minutes.
const STALL_MS_UNKNOWN: i64 = 1_200_000;
/// Until then, a wait of this length is a remark.
const REMARK_MS: i64 = 90_000;
/// The shortest wait that restarts explain.
const RESTARTS_MS_MIN: i64 = 30_000;
/// The time that a reader needs to continue after a rebalance, or to fetch after its last job.
const RESUME_MS: i64 = 15_000;
/// Two observations are less than this apart.
const PRECISION_MS: i64 = 10_000;
/// Positions that a stall names.
const POSITIONS_MAX: usize = 3;
/// The owner of all partitions in a group that assigns none.
const ALL_CONSUMERS: Option<u64> = Some(0);

/// The partitions of a group.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    partitions: BTreeMap<TopicPartition, Partition>,
    /// By owner. During a rebalance, partitions may have none.
    readers: BTreeMap<Option<u64>, Reader>,
    pauses: Pauses,
    /// The first and the last time at which progress was observed.
    progressed: Option<(i64, i64)>,
    rebalanced_at: i64,
    /// The unread records at the last two times that a member left.
    left_unread: [i64; 2],
}

#[derive(Debug, Default)]
struct Partition {
    position: i64,
    moved_at: Option<i64>,
    owner: Option<u64>,
    owned_since: i64,
    /// The members no longer read it, or never did.
    is_unused: bool,
    has_record: bool,
    unread: i64,
    /// Since when it has had records, and has not moved.
    waiting_since: Option<i64>,
    unfetched_since: Option<i64>,
    stall: StallState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum StallState {
    #[default]
    Undecided,
    Fine,
    Stalled {
        since: i64,
    },
}

#[derive(Clone, Copy, Debug, Default)]
struct Reader {
    /// When one of its partitions last moved while it had that partition.
    moved_at: Option<i64>,
    /// Since when it has had records, and has moved nothing.
    waiting_since: Option<i64>,
    is_stalled: bool,
}

impl Partition {
    fn update(&mut self, state: &PartitionState, group: &Observation, is_settled: bool, now: i64) {
        if state.position != self.position {
            self.position = state.position;
            self.moved_at = Some(now);
            self.waiting_since = None;
            self.stall = StallState::Fine;
        }
        let is_member = |id: &u64| group.members.iter().any(|member| member.id == *id);
        let owner = match group.consumers {
            Consumers::Members if group.is_rebalancing => {
                state.owner.or_else(|| self.owner.filter(is_member))
            }
            Consumers::Members => state.owner,
            Consumers::Queue => ALL_CONSUMERS.filter(|_| !group.members.is_empty()),
            Consumers::Unmanaged => self.owner.or(self.moved_at.and(ALL_CONSUMERS)),
        };
        if owner != self.owner || owner.is_none() && group.members.is_empty() {
            self.owner = owner;
            self.owned_since = now;
        }
        if owner.is_some() || !group.members.is_empty() && !group.is_rebalancing {
            self.is_unused = owner.is_none();
        }
        self.has_record = state.has_record.unwrap_or(self.has_record);
        self.unread = state.unread.filter(|_| self.has_record && !self.is_unused).unwrap_or(0);
        self.waiting_since = (self.unread > 0).then(|| self.waiting_since.unwrap_or(now));
        let is_unfetched = state.is_unfetched && self.unread > 0;
        self.unfetched_since = is_unfetched.then(|| self.unfetched_since.unwrap_or(now));
        let is_empty = state.unread.is_some_and(|it| it == 0 || state.has_record == Some(false));
        if is_settled && (is_empty || self.is_unused) {
            self.stall = StallState::Fine;
        }
    }

    fn stalled_since(&self) -> Option<i64> {
        match self.stall {
            StallState::Stalled { since } => Some(since),
            _ => None,
        }
    }

    /// Whether it has waited through the attempts that began at this time, and was not one member's all
    /// along.
    fn has_outlasted(&self, attempts_began_at: Option<i64>) -> bool {
        attempts_began_at.is_some_and(|began_at| {
            self.waiting_since.is_some_and(|since| since <= began_at)
                && (self.owner.is_none() || self.owned_since > began_at)
        })
    }
}

impl Stalls {
    /// Discards the measurements, but not what they have shown.
    pub(super) fn restart_waits(&mut self) {
        self.readers.clear();
        for partition in self.partitions.values_mut() {
            (partition.waiting_since, partition.unfetched_since) = (None, None);
            partition.moved_at = None;
        }
    }

    /// Ends all stalls, because nobody uses the group.
    pub(super) fn dismiss(&mut self) {
        self.partitions.values_mut().for_each(|partition| partition.stall = StallState::Fine);
    }

    /// Returns how many records the group has done since the last observation; `None` if nothing has moved.
    pub(super) fn update(
        &mut self,
        group: &Observation,
        members: &Members,
        is_settled: bool,
        now: i64,
    ) -> Option<f64> {
        let mut before = std::mem::take(&mut self.partitions);
        let mut done = 0.0;
        let mut moved = BTreeSet::new();
        for state in &group.partitions {
            let new =
                || Partition { position: state.position, owned_since: now, ..Default::default() };
            let mut partition = before.remove(&state.tp).unwrap_or_else(new);
            if state.position != partition.position {
                done += (state.position as f64 - partition.position as f64).max(0.0);
                moved.insert(partition.owner);
            }
            partition.update(state, group, is_settled, now);
            self.partitions.insert(state.tp.clone(), partition);
        }
        let rebalanced_at = if group.is_rebalancing { now } else { group.changed_at.min(now) };
        for owner in moved.iter().filter(|owner| owner.is_some()) {
            if let Some(reader) = self.readers.get(owner) {
                self.pauses.add(self.pause_of(reader, rebalanced_at, now), now);
            }
        }
        self.rebalanced_at = self.rebalanced_at.max(rebalanced_at);
        if !moved.is_empty() {
            self.progressed = Some((self.progressed.map_or(now, |(first, _)| first), now));
            self.excuse(group, &moved, members, now);
        }
        if members.has_just_left(now) {
            let unread = self.partitions.values().map(|it| it.unread).sum();
            self.left_unread = [self.left_unread[1], unread];
        }
        self.readers = readers(self.partitions.values());
        (!moved.is_empty()).then_some(done)
    }

    /// The pause of a reader that has just committed progress. The time of rebalances is not its own.
    fn pause_of(&self, reader: &Reader, rebalanced_at: i64, now: i64) -> Pause {
        let waited_ms = reader.waiting_since.map_or(0, |since| now - since.max(self.rebalanced_at));
        let interval_ms = reader.moved_at.filter(|at| *at > self.rebalanced_at).map(|at| now - at);
        match interval_ms.filter(|ms| ms - waited_ms <= PRECISION_MS) {
            _ if reader.is_stalled => Pause { ms: waited_ms, kind: PauseKind::Reported },
            _ if rebalanced_at > self.rebalanced_at => {
                Pause { ms: waited_ms, kind: PauseKind::Interrupted }
            }
            Some(ms) => Pause { ms, kind: PauseKind::FullInterval },
            None => Pause { ms: waited_ms, kind: PauseKind::Wait },
        }
    }

    /// A partition is not stalled while its reader has settled, and is busy with others.
    fn excuse(
        &mut self,
        group: &Observation,
        moved: &BTreeSet<Option<u64>>,
        members: &Members,
        now: i64,
    ) {
        let attempt_began_at = members.attempts_began_at(1, now);
        for partition in self.partitions.values_mut() {
            let is_excused = match group.consumers {
                Consumers::Members => {
                    partition.owner.is_some()
                        && moved.contains(&partition.owner)
                        && now - partition.owned_since >= RESTART_MS
                        && !partition.has_outlasted(attempt_began_at)
                }
                Consumers::Unmanaged => true,
                Consumers::Queue => false,
            };
            if is_excused {
                partition.stall = StallState::Fine;
            }
        }
    }

    /// Marks the partitions that have waited for too long, and describes all that are marked.
    pub(super) fn judge(
        &mut self,
        group: &Observation,
        members: &Members,
        presence: &Presence,
        now: i64,
    ) -> Option<Stall> {
        let pause_ms = self.pauses.usual_ms(now);
        let is_absent = group.consumers != Consumers::Unmanaged && group.members.is_empty();
        let is_overdue = is_absent && presence.is_overdue(now);
        let timeout_ms = self.stall_timeout_ms(group, now).filter(|_| !is_absent);
        let attempts_began_at = self.attempts_began_at(group, members, now);
        let restarts_ms = RESTARTS_MS_MIN.max(PAUSES * pause_ms.unwrap_or(0));
        // A job that works off a backlog in short runs does not get to each partition in each run.
        let failing_since =
            attempts_began_at.filter(|_| self.left_unread[1] >= self.left_unread[0]);
        for partition in self.partitions.values_mut().filter(|it| it.stalled_since().is_none()) {
            let Some(since) = partition.waiting_since else { continue };
            let reader = self.readers.get(&partition.owner).and_then(|it| it.waiting_since);
            let is_read = group.consumers != Consumers::Unmanaged || partition.owner.is_some();
            let is_idle = reader.zip(timeout_ms).is_some_and(|(since, ms)| now - since >= ms);
            let is_unfetched = partition.unfetched_since.is_some_and(|it| now - it >= RESUME_MS)
                && now - since.max(partition.owned_since) >= RESTART_MS;
            if is_read && is_idle
                || is_unfetched
                || is_overdue && now - since >= RESTART_MS
                || partition.has_outlasted(failing_since) && now - since >= restarts_ms
            {
                partition.stall = StallState::Stalled { since };
            }
        }
        self.describe(group, members, attempts_began_at, now)
    }

    /// How long a reader may make no progress; `None` if nothing shows that it should make any.
    fn stall_timeout_ms(&self, group: &Observation, now: i64) -> Option<i64> {
        let pause_ms = self.pauses.usual_ms(now);
        let least_ms = match group.consumers {
            Consumers::Members => STALL_MS_MIN,
            Consumers::Queue => QUEUE_STALL_MS_MIN,
            // Its consumers may have finished.
            Consumers::Unmanaged => {
                self.progressed.filter(|(first, last)| last - first >= SERVICE_MS).and(pause_ms)?;
                STALL_MS_MIN
            }
        };
        let commits = self.progressed.is_some() || group.committed_at >= Some(group.changed_at);
        let Some(pause_ms) = pause_ms else { return commits.then_some(STALL_MS_UNKNOWN) };
        let crash_ms = group.session_timeout_ms + pause_ms + RESUME_MS;
        let timeout_ms = least_ms.max(PAUSES * pause_ms).max(crash_ms);
        // A rebalance may just have removed the obstacle. But rebalances must not hide a stall for good.
        let resumes = !group.is_rebalancing && now - self.rebalanced_at < pause_ms + RESUME_MS;
        Some(if resumes { 2 * timeout_ms } else { timeout_ms })
    }

    /// Since when enough members have come and gone that a partition should have moved.
    fn attempts_began_at(&self, group: &Observation, members: &Members, now: i64) -> Option<i64> {
        let count = if self.pauses.usual_ms(now).is_some() { 2 } else { 3 };
        let began_at = members.attempts_began_at(count, now)?;
        let commits =
            self.progressed.is_some() || group.committed_at >= Some(began_at - STALL_MS_UNKNOWN);
        (group.consumers == Consumers::Members && commits).then_some(began_at)
    }

    fn describe(
        &self,
        group: &Observation,
        members: &Members,
        attempts_began_at: Option<i64>,
        now: i64,
    ) -> Option<Stall> {
        let stalled =
            self.partitions.iter().filter_map(|(tp, it)| Some((it.stalled_since()?, tp, it)));
        let mut stalled: Vec<_> = stalled.collect();
        stalled.sort_unstable_by_key(|(since, tp, _)| (*since, *tp));
        let since = stalled.first()?.0;
        let any = |is_it: &dyn Fn(&Partition) -> bool| stalled.iter().any(|(.., it)| is_it(it));
        let owners: BTreeSet<u64> = stalled.iter().filter_map(|(.., it)| it.owner).collect();
        let awaits = group.is_rebalancing && group.members.iter().any(|member| member.is_awaited);
        let cause = match group.consumers {
            Consumers::Unmanaged => StallCause::Unknown,
            _ if any(&|it| it.has_outlasted(attempts_began_at)) => StallCause::Restarts,
            _ if group.members.is_empty() => StallCause::NoMembers,
            Consumers::Queue if any(&|it| it.unfetched_since.is_some()) => StallCause::Unfetched,
            Consumers::Members if awaits => StallCause::Rebalance,
            Consumers::Members if !owners.is_empty() => StallCause::Members,
            _ => StallCause::Unknown,
        };
        let blamed = group.members.iter().filter(|member| match cause {
            StallCause::Rebalance => member.is_awaited,
            StallCause::Members => owners.contains(&member.id),
            _ => false,
        });
        let blamed: Vec<&str> = blamed.map(|member| member.client_id.as_str()).collect();
        let (client_id, members) = if cause == StallCause::Restarts {
            let attempts = members.attempts_since(since);
            (attempts.client_id, attempts.count)
        } else {
            (blamed.iter().copied().min().unwrap_or_default(), blamed.len() as u64)
        };
        let positions = stalled.iter().take(POSITIONS_MAX).map(|(_, tp, it)| RecordPosition {
            topic: tp.topic.to_string(),
            partition: tp.partition.0,
            offset: it.position,
        });
        Some(Stall {
            cause,
            partitions: stalled.len() as u64,
            records: stalled.iter().map(|(.., it)| it.unread).sum(),
            waited_ms: now - since,
            // The position of a share group is not an offset.
            positions: positions.filter(|_| group.consumers != Consumers::Queue).collect(),
            client_id: client_id.to_owned(),
            members,
        })
    }

    /// The records that could be delivered now.
    pub(super) fn backlog(&self) -> i64 {
        self.partitions.values().filter(|it| it.owner.is_some()).map(|it| it.unread).sum()
    }

    /// The usual pause, unless a reader exceeds it now.
    pub(super) fn steady_pause_ms(&self, now: i64) -> Option<i64> {
        let pause_ms = self.pauses.usual_ms(now)?;
        (self.longest_wait_ms(now) <= 2 * pause_ms + RESUME_MS).then_some(pause_ms)
    }

    /// How long a member has made no progress, if that is long and the usual pause is unknown.
    pub(super) fn unjudged_wait_ms(&self, group: &Observation, now: i64) -> Option<i64> {
        let is_unjudged = !group.members.is_empty() && self.pauses.usual_ms(now).is_none();
        Some(self.longest_wait_ms(now)).filter(|ms| is_unjudged && *ms >= REMARK_MS)
    }

    fn longest_wait_ms(&self, now: i64) -> i64 {
        let owned = self.readers.iter().filter(|(owner, _)| owner.is_some());
        owned.filter_map(|(_, reader)| Some(now - reader.waiting_since?)).max().unwrap_or(0)
    }

    pub(super) fn is_unused(&self, tp: &TopicPartition) -> bool {
        self.partitions.get(tp).is_some_and(|partition| partition.is_unused)
    }

    /// Whether a partition has been neither seen to move nor to be empty.
    pub(super) fn is_undecided(&self) -> bool {
        self.partitions.values().any(|partition| partition.stall == StallState::Undecided)
    }
}

fn readers<'a>(partitions: impl Iterator<Item = &'a Partition>) -> BTreeMap<Option<u64>, Reader> {
    let mut readers: BTreeMap<_, Reader> = BTreeMap::new();
    for partition in partitions {
        let reader = readers.entry(partition.owner).or_default();
        let moved_at = partition.moved_at.filter(|at| *at >= partition.owned_since);
        let waiting_since = partition.waiting_since.map(|since| since.max(partition.owned_since));
        reader.moved_at = reader.moved_at.max(moved_at);
        reader.waiting_since = reader.waiting_since.into_iter().chain(waiting_since).min();
        reader.is_stalled |= partition.stalled_since().is_some();
    }
    for reader in readers.values_mut() {
        reader.waiting_since = reader.waiting_since.and(reader.waiting_since.max(reader.moved_at));
    }
    readers
}
