//! Learns whether a group is a service, which should have members, or a job, which is away between its runs.

use std::collections::VecDeque;

use super::observation::Observation;

/// Time to restart a consumer.
pub(super) const RESTART_MS: i64 = 60_000;
/// A group that has had members for so long is a service, until it proves to be a job.
pub(super) const SERVICE_MS: i64 = 120_000;
/// A briefer group is a scheduled job after so many absences of similar length.
const REGULAR_ABSENCES: usize = 3;
const ABSENCES_MAX: usize = 8;
/// A group that stays this many times as long as it was away is a service, and those were outages.
const OUTAGE_FACTOR: i64 = 4;

/// When a group had members.
#[derive(Debug, Default)]
pub(super) struct Presence {
    state: State,
    /// The lengths of the latest absences.
    absences: VecDeque<i64>,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// No member was observed yet.
    #[default]
    Unknown,
    Present {
        since: i64,
    },
    Absent {
        since: i64,
        stayed_ms: i64,
    },
}

impl Presence {
    /// `was_active`: somebody has joined or committed since the last observation.
    pub(super) fn update(&mut self, group: &Observation, was_active: bool, now: i64) {
        let has_members = !group.members.is_empty();
        match self.state {
            State::Unknown if has_members || was_active => {
                let since = if has_members { group.changed_at.clamp(0, now) } else { now };
                self.state = State::Present { since };
            }
            State::Absent { since, .. } if has_members || was_active => {
                if self.absences.len() == ABSENCES_MAX {
                    self.absences.pop_front();
                }
                self.absences.push_back(now - since);
                self.state = State::Present { since: now };
            }
            _ => {}
        }
        if let (State::Present { since }, false) = (self.state, has_members) {
            let stayed_ms = now - since;
            if self.absences.iter().all(|away_ms| stayed_ms > OUTAGE_FACTOR * away_ms) {
                self.absences.clear();
            }
            self.state = State::Absent { since: now, stayed_ms };
        }
    }

    /// Whether its members should have returned by now.
    pub(super) fn is_overdue(&self, now: i64) -> bool {
        let State::Absent { since, stayed_ms } = self.state else { return false };
        let longest = self.absences.iter().copied().max().unwrap_or(0);
        let similar = self.absences.iter().filter(|away_ms| 2 * **away_ms >= longest).count();
        let is_expected = stayed_ms >= SERVICE_MS || similar >= REGULAR_ABSENCES;
        is_expected && now - since >= 2 * longest + RESTART_MS
    }
}
