//! The clock: the only place in the broker that reads the time.
//!
//! All state machines take `now: Timestamp` as an argument, so that the simulator controls the time.
//!
//! A node whose machine has a wrong clock uses the time of the majority of the nodes instead, so that it
//! neither stores wrong times nor compares correct ones with a wrong one.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use vltava_protocol::ids::Timestamp;
use vltava_storage::bugs::{Bug, planted};

/// Synchronized clocks differ by less than this, even if the report of one of them was delayed.
pub const DIFFERENCE_MS_MAX: u64 = 120_000;
/// The smallest change that counts as a jump. A synchronized clock drifts less between two checks.
const JUMP_MS_MIN: u64 = 60_000;
/// How long the clock is distrusted after a jump: time for an operator to notice and correct it.
const SETTLE_MS: i64 = 600_000;

/// A wall clock and a steady clock, both in milliseconds since the Unix epoch.
#[derive(Debug)]
pub struct Clock {
    /// `None` if the clock is [simulated](Self::simulated).
    started: Option<Instant>,
    /// The steady time at `started`. Only tests change it.
    started_at_ms: AtomicI64,
    /// How far tests have set the wall clock forward.
    jumped_ms: AtomicI64,
    /// How far the majority's time is ahead of the steady clock.
    correction_ms: AtomicI64,
    /// Whether a majority has confirmed the agreed time.
    is_confirmed: AtomicBool,
    /// Whether the time of other nodes is never adopted. Only tests set it.
    is_independent: AtomicBool,
    /// Whether the machine's clock disagrees with other nodes.
    is_doubted: AtomicBool,
}

impl Default for Clock {
    fn default() -> Self {
        Self::ahead_by(0)
    }
}

impl Clock {
    /// A clock that is ahead of the system's from its start, for tests of machines whose clock is wrong.
    pub fn ahead_by(jumped_ms: i64) -> Self {
        Self {
            started: Some(Instant::now()),
            started_at_ms: AtomicI64::new(system_time().0.saturating_add(jumped_ms)),
            jumped_ms: AtomicI64::new(jumped_ms),
            correction_ms: AtomicI64::new(0),
            is_confirmed: AtomicBool::new(false),
            is_independent: AtomicBool::new(false),
            is_doubted: AtomicBool::new(false),
        }
    }

    /// A clock that changes only by [`advance`](Self::advance) and [`jump`](Self::jump), for the simulator.
    pub fn simulated(now: Timestamp) -> Self {
        Self { started: None, started_at_ms: AtomicI64::new(now.0), ..Self::ahead_by(now.0) }
    }

    /// The wall clock time, for timestamps that users see: that of the machine, unless it is far from a time
    /// that the majority has confirmed. It may jump at any time.
    pub fn now(&self) -> Timestamp {
        let machine = self.machine();
        if !self.is_confirmed.load(Ordering::Acquire) {
            return machine;
        }
        let agreed = self.agreed();
        if machine.0.abs_diff(agreed.0) > DIFFERENCE_MS_MAX { agreed } else { machine }
    }

    /// The time of the machine's clock, even if it is wrong. It is only for the comparison with other nodes.
    pub fn machine(&self) -> Timestamp {
        let system_ms = self.started.map_or(0, |_| system_time().0);
        Timestamp(system_ms.saturating_add(self.jumped_ms.load(Ordering::Relaxed)))
    }

    /// The wall clock time at the start, advanced monotonically: for durations within this process,
    /// which a jump of the wall clock must not end all at once. It is never corrected, so never store it.
    pub fn steady(&self) -> Timestamp {
        let elapsed = i64::try_from(self.uptime().as_millis()).unwrap_or(i64::MAX);
        Timestamp(self.started_at_ms.load(Ordering::Relaxed).saturating_add(elapsed))
    }

    /// The steady time, corrected to that of the majority: the time of the coordinators, which store it. It
    /// jumps only when the node [adopts another time](Self::follow_majority).
    pub fn agreed(&self) -> Timestamp {
        Timestamp(self.steady().0.saturating_add(self.correction_ms()))
    }

    /// How far the agreed time is ahead of the steady time.
    pub fn correction_ms(&self) -> i64 {
        self.correction_ms.load(Ordering::Relaxed)
    }

    /// Records how far the majority's time is ahead of the steady clock. Small differences are ignored.
    pub fn follow_majority(&self, ahead_ms: i64) {
        if self.is_independent.load(Ordering::Relaxed) || planted(Bug::ClockNeverCorrected) {
            return;
        }
        let step_ms = ahead_ms.saturating_sub(self.correction_ms());
        if step_ms.unsigned_abs() > DIFFERENCE_MS_MAX {
            self.correction_ms.store(ahead_ms, Ordering::Relaxed);
            tracing::warn!(step_ms, "this node adopts the time of the majority of the nodes");
        }
        self.is_confirmed.store(true, Ordering::Release);
    }

    /// Returns to the machine's wall clock, because the cluster has no other nodes.
    pub fn forget_majority(&self) {
        self.is_confirmed.store(false, Ordering::Release);
    }

    /// Never adopts the time of other nodes, for tests that [advance](Self::advance) one node after another.
    pub fn ignore_majority(&self) {
        self.is_independent.store(true, Ordering::Relaxed);
    }

    /// How long ago the clock was started.
    pub fn uptime(&self) -> Duration {
        self.started.map_or(Duration::ZERO, |started| started.elapsed())
    }

    /// Records whether the machine's clock disagrees with other nodes.
    pub fn doubt(&self, is_doubted: bool) {
        self.is_doubted.store(is_doubted, Ordering::Relaxed);
    }

    /// Whether the time may be wrong. Then nothing is deleted by age, and no client is blamed for its clock.
    pub fn is_doubted(&self) -> bool {
        self.is_doubted.load(Ordering::Relaxed)
    }

    /// The time until the steady clock reaches `due`, at least a millisecond.
    pub fn until(&self, due: Timestamp) -> Duration {
        let left = due.0.saturating_sub(self.steady().0).max(1);
        Duration::from_millis(left.unsigned_abs())
    }

    /// Sets the wall clock forward, as an operator may do, for tests.
    pub fn jump(&self, ms: i64) {
        self.jumped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Sets both clocks forward, as if the time had passed, for tests. It wakes no task.
    pub fn advance(&self, ms: i64) {
        self.started_at_ms.fetch_add(ms, Ordering::Relaxed);
        self.jump(ms);
    }
}

/// Detects jumps of the wall clock for time-based deletion: a clock that is wrong for some seconds must not
/// empty every topic.
#[derive(Debug, Default)]
pub struct JumpWatch {
    /// How far the wall clock was ahead of the steady one.
    ahead_ms: i64,
    settles_at: Option<Timestamp>,
}

impl JumpWatch {
    /// Whether the wall clock has not jumped for some minutes, or since the start.
    pub fn is_settled(&mut self, now: Timestamp, steady: Timestamp) -> bool {
        let ahead_ms = now.0.saturating_sub(steady.0);
        let jumped_ms = ahead_ms.saturating_sub(self.ahead_ms);
        if jumped_ms.unsigned_abs() > JUMP_MS_MIN {
            tracing::warn!(jumped_ms, "the system clock jumped; time-based deletion is suspended");
            self.settles_at = Some(Timestamp(steady.0.saturating_add(SETTLE_MS)));
        }
        self.ahead_ms = ahead_ms;
        self.settles_at.is_none_or(|settles_at| steady >= settles_at)
    }
}

/// A clock that is set before 1970 reads as 0.
#[allow(clippy::disallowed_methods, reason = "this is the edge that reads the wall clock")]
fn system_time() -> Timestamp {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_distrusted_after_a_jump() {
        let mut watch = JumpWatch::default();
        let (mut ahead_ms, mut steady_ms) = (0, 1_000_000);
        let mut observe = |jump_ms: i64, after_ms: i64| {
            ahead_ms += jump_ms;
            steady_ms += after_ms;
            watch.is_settled(Timestamp(steady_ms + ahead_ms), Timestamp(steady_ms))
        };
        assert!(observe(0, 1) && observe(500, 300_000), "time is adjusted in small steps");
        assert!(!observe(30 * 86_400_000, 3_000), "thirty days ahead");
        assert!(!observe(-30 * 86_400_000, 3_000) && !observe(0, SETTLE_MS - 1));
        assert!(observe(0, 1));
    }

    #[test]
    fn only_the_wall_clock_jumps() {
        const DAY_MS: i64 = 86_400_000;
        let clock = Clock::default();
        clock.jump(DAY_MS);
        assert!(clock.now().0 - clock.steady().0 > DAY_MS / 2);
        assert_eq!(clock.until(Timestamp(0)), Duration::from_millis(1));
    }
}
