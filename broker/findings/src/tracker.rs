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

use vltava_protocol::ids::TopicPartition;

use self::keys::KeyWatch;
use self::members::Members;
pub use self::observation::{BlockedKey, Consumers, Member, Observation, PartitionState};
use self::presence::Presence;
use self::stalls::Stalls;
use self::trend::Trend;
use crate::stats::{Diagnosis, Undecided};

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
        }
    }

    /// Whether no member had this partition when the group was last stable.
    pub fn is_unassigned(&self, tp: &TopicPartition) -> bool {
        self.stalls.is_unused(tp)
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

    use super::*;

    #[test]
    fn partition_with_records_and_no_offset_is_reported_after_a_minute() {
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
        let mut group =
            Observation { members, partitions: vec![committed], ..Observation::default() };
        let mut tracker = GroupTracker::default();
        for (now, uncommitted, expected) in
            [(0, 0, None), (60_000, 1, None), (120_000, 1, Some(60_000)), (125_000, 0, None)]
        {
            group.uncommitted = uncommitted;
            assert_eq!(tracker.observe(&group, now).uncommitted_ms, expected, "{now}");
        }
    }
}
