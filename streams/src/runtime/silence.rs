//! Advances task time while there is nothing to read.

use std::time::{Duration, Instant};

use vltava_protocol::ids::Timestamp;

use crate::bugs::{Bug, planted};

/// How often a task checks for due timers while no records arrive: the shortest and the longest interval.
pub(crate) const TICK: Duration = Duration::from_secs(1);
const TICK_MAX: Duration = Duration::from_mins(1);
/// How long a silence outlasts a missing response of a leader.
const UNSURE_MAX: Duration = Duration::from_millis(250);

/// A task's time while its inputs are silent.
/// The clock is monotonic, and time advances only as far as planned: a node that was
/// suspended does not know whether the inputs were silent.
pub(crate) struct Silence {
    /// The task's time when the silence started.
    from: Timestamp,
    lasts: Duration,
    checked_at: Instant,
    /// The length of the last planned pause.
    planned: Duration,
    /// Since when an input has not been known to be silent.
    unsure_since: Option<Instant>,
}

impl Silence {
    pub(crate) fn new(from: Timestamp, now: Instant) -> Self {
        Self {
            from,
            lasts: Duration::ZERO,
            checked_at: now,
            planned: Duration::ZERO,
            unsure_since: None,
        }
    }

    /// Whether the silence is over, because the inputs were not known to be silent for too long. A moment
    /// does not end it: there is one after each record of a remote table, until its leader responds again.
    pub(crate) fn is_interrupted(&mut self, is_sure: bool, now: Instant) -> bool {
        let since = self.unsure_since.unwrap_or(now);
        self.unsure_since = (!is_sure).then_some(since);
        now - since >= UNSURE_MAX
    }

    /// The task's time.
    pub(crate) fn time(&mut self, now: Instant) -> Timestamp {
        let passed = now - self.checked_at;
        let is_planned = !planted(Bug::SilenceWhileStill);
        self.lasts += if is_planned { passed.min(self.planned + TICK) } else { passed };
        self.checked_at = now;
        let lasts = i64::try_from(self.lasts.as_millis()).unwrap_or(i64::MAX);
        Timestamp(self.from.0.saturating_add(lasts))
    }

    /// When to check again if a timer is due after `left_ms`. The further away it is, the longer the
    /// interval.
    pub(crate) fn next_check(&mut self, left_ms: u64) -> Instant {
        let left = Duration::from_millis(left_ms);
        self.planned = if left <= TICK { left } else { (left / 4).clamp(TICK, TICK_MAX) };
        self.checked_at + self.planned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_loss_of_contact_ends_a_silence() {
        let start = Instant::now();
        let mut silence = Silence::new(Timestamp(0), start);
        let checks = [
            (0, false),
            (10, true),
            (900, false),
            (910, false),
            (920, true),
            (1000, false),
            (2000, true),
        ];
        let ends = checks.map(|(ms, is_sure)| {
            silence.is_interrupted(is_sure, start + Duration::from_millis(ms))
        });
        assert_eq!(ends, [false, false, false, false, false, false, true]);
    }
}
