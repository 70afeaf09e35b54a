//! Observes one group over time, and decides whether it is stuck or falls behind.
//!
//! ```text
//! an Observation every few seconds ──> GroupTracker ──> Diagnosis ──> the rules
//! ```
//!
//! A job between two runs, a sink that commits once a minute, and a consumer that hangs look the same at any
//! one moment. So the tracker learns how long the group usually pauses (`pauses`) and stays away
//! (`presence`), and reports only what exceeds that.
//!
//! - **It counts only time that it has observed.** The age of a record proves nothing: a transaction may have
//!   hidden it, or the cluster was down.
//! - **A problem stays until its end was observed**, also if its cause changes. So it does not flap.
//! - **It survives nothing.** The tracker of a new coordinator calls a problem *undecided* until it has
//!   observed either the problem or its absence.

use vltava_protocol::format::Since;
use vltava_protocol::ids::TopicPartition;

use self::keys::KeyWatch;
pub use self::members::BACKOFF_MS_MAX;
use self::members::Members;
pub use self::observation::{BlockedKey, Consumers, Member, Observation, PartitionState};
use self::presence::Presence;
use self::stalls::Stalls;
use self::trend::Trend;
use crate::stats::{Diagnosis, NotReady, Undecided};

mod keys;
mod members;
mod observation;
#[cfg(test)]
mod oracle;
mod pauses;
mod presence;
mod stalls;
mod trend;

/// A partition of a share group counts as unfetched after this time: see [`PartitionState::is_unfetched`].
pub const UNFETCHED_MS: i64 = 45_000;
/// After a longer time without an observation, waits are measured from the start again.
const GAP_MS: i64 = 30_000;
/// The ends of partitions may be outdated for so long after an election.
const SETTLING_MS: i64 = 15_000;
/// A group that has been without members and commits for so long is no longer in use.
const ABANDONED_MS: i64 = 86_400_000;
/// Most clients commit every five seconds, but some work for longer on what they have read.
const UNCOMMITTED_MS: i64 = 60_000;

/// What is known about one group.
#[derive(Debug, Default)]
pub struct GroupTracker {
    /// The times of the first and the latest observation.
    observed: Option<(i64, i64)>,
    members: Members,
    presence: Presence,
    stalls: Stalls,
    trend: Trend,
    key: KeyWatch,
    uncommitted_since: Option<i64>,
    not_ready_since: Option<i64>,
}

impl GroupTracker {
    /// Adds an observation. `now` is in milliseconds, by the clock of its times. If that clock was set back,
    /// the earlier observations are discarded.
    pub fn observe(&mut self, group: &Observation, now: i64) -> Diagnosis {
        if self.observed.is_some_and(|(_, last)| now < last) {
            *self = Self::default();
        }
        let (first, last) = self.observed.unwrap_or((now, now));
        self.observed = Some((first, now));
        if now - last > GAP_MS {
            self.stalls.restart_waits();
            self.trend.restart();
            self.key.restart();
        }
        let is_settled = now - first >= SETTLING_MS;
        let is_complete = is_settled && group.partitions.iter().all(|it| it.unread.is_some());
        let has_visitor = self.members.update(group, now);
        let done = self.stalls.update(group, &self.members, is_settled, now);
        self.presence.update(group, has_visitor || done.is_some(), now);
        let not_ready = self.not_ready(group, now);
        if !not_ready.is_absent() {
            // No member can read, and that has a finding of its own.
            self.stalls.restart_waits();
            self.trend.restart();
        }

        let active_at = group.changed_at.max(group.committed_at.unwrap_or(i64::MIN));
        if group.members.is_empty() && active_at < now - ABANDONED_MS {
            self.stalls.dismiss();
            (self.trend, self.key) = Default::default();
            return Diagnosis::default();
        }
        let stall = self.stalls.judge(group, &self.members, &self.presence, now);
        let is_running = group.consumers == Consumers::Unmanaged || !group.members.is_empty();
        let is_steady = is_complete && is_running && stall.is_none() && !self.members.restarts(now);
        let pause_ms = self.stalls.steady_pause_ms(now).filter(|_| is_steady);
        if is_complete {
            self.trend.update(self.stalls.backlog(), done.unwrap_or(0.0), pause_ms, now);
            self.key.update(group, now);
        } else {
            self.trend.restart();
        }
        Diagnosis {
            waited_ms: self.stalls.unjudged_wait_ms(group, now).filter(|_| stall.is_none()),
            stall,
            backlog: self.trend.problem().filter(|_| is_running),
            failing_key: self.key.problem(now),
            undecided: Undecided {
                all: !is_complete,
                stall: self.stalls.is_undecided(),
                backlog: !self.trend.is_fine(),
                failing_key: !self.key.is_fine(),
            },
            is_catching_up: self.trend.is_shrinking(),
            uncommitted_ms: self.uncommitted_ms(group, now),
            uncommitted_partitions: group.uncommitted,
            rejoins: self.members.most_rejoins(now),
            not_ready,
        }
    }

    /// Whether no member had this partition when the group was last stable.
    pub fn is_unassigned(&self, tp: &TopicPartition) -> bool {
        self.stalls.is_unused(tp)
    }

    fn not_ready(&mut self, group: &Observation, now: i64) -> Since<6, NotReady> {
        let since = self.not_ready_since.take().unwrap_or(now);
        let mut not_ready = group.not_ready.clone();
        if let Some(reason) = not_ready.get_mut() {
            (self.not_ready_since, reason.waited_ms) = (Some(since), now - since);
        }
        not_ready
    }

    fn uncommitted_ms(&mut self, group: &Observation, now: i64) -> Option<i64> {
        let is_uncommitted = group.consumers == Consumers::Members
            && (group.partitions.is_empty() || group.uncommitted > 0)
            && group.members.iter().any(|member| member.has_partitions);
        self.uncommitted_since = is_uncommitted.then(|| self.uncommitted_since.unwrap_or(now));
        Some(now - self.uncommitted_since?).filter(|ms| *ms >= UNCOMMITTED_MS)
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{PartitionIndex, TopicName, TopicPartition};
    use vltava_protocol::version::ClusterVersion;

    use super::*;

    fn idle_group() -> Observation {
        let committed = PartitionState {
            tp: TopicPartition { topic: TopicName::new("orders"), partition: PartitionIndex(0) },
            position: 5,
            owner: Some(0),
            unread: Some(0),
            has_record: Some(false),
            is_unfetched: false,
            blocked_key: None,
        };
        let members = vec![Member { has_partitions: true, ..Member::default() }];
        Observation { members, partitions: vec![committed], ..Observation::default() }
    }

    #[test]
    fn partition_with_records_and_no_offset_is_reported_after_a_minute() {
        let mut group = idle_group();
        let mut tracker = GroupTracker::default();
        for (now, uncommitted, expected) in
            [(0, 0, None), (60_000, 1, None), (120_000, 1, Some(60_000)), (125_000, 0, None)]
        {
            group.uncommitted = uncommitted;
            assert_eq!(tracker.observe(&group, now).uncommitted_ms, expected, "{now}");
        }
    }

    fn group_with_lag() -> Observation {
        let mut group = Observation { committed_at: Some(0), ..idle_group() };
        (group.partitions[0].unread, group.partitions[0].has_record) = (Some(9), Some(true));
        group
    }

    #[test]
    fn time_without_topics_is_no_stall_and_a_standby_is_not_blamed() {
        let mut tracker = GroupTracker::default();
        let mut group = group_with_lag();
        group.members.push(Member { id: 1, ..Member::default() });
        group.not_ready = Since::new(ClusterVersion::V6, NotReady::default());
        for now in (0..1_800_000).step_by(10_000) {
            let diagnosis = tracker.observe(&group, now);
            assert_eq!(diagnosis.not_ready.get().unwrap().waited_ms, now);
            assert_eq!((diagnosis.stall, diagnosis.waited_ms), (None, None));
        }
        let not_ready = std::mem::take(&mut group.not_ready);
        for now in (1_800_000..3_000_000).step_by(10_000) {
            assert_eq!(tracker.observe(&group, now).stall, None);
        }
        assert_eq!(tracker.observe(&group, 3_000_000).stall.unwrap().members, 1);
        group.not_ready = not_ready;
        assert_eq!(tracker.observe(&group, 3_010_000).not_ready.get().unwrap().waited_ms, 0);
    }

    #[test]
    fn threads_of_one_process_are_one_attempt_of_a_crash_loop() {
        let mut tracker = GroupTracker::default();
        let mut group = group_with_lag();
        for start in 0..4_u32 {
            let thread = |number: u32| Member {
                id: u64::from(10 * start + number),
                client_id: format!("shop-StreamThread-{number}-consumer"),
                ..Member::default()
            };
            group.members = [1, 2, 3, 4].map(thread).into();
            group.partitions[0].owner = Some(group.members[0].id);
            let stall = tracker.observe(&group, 30_000 * i64::from(start)).stall;
            assert_eq!(stall.is_some(), start == 3, "{start}");
        }
    }
}
