//! The clock: the one place of the broker that reads the time.
//!
//! Everything below the edges takes `now: Timestamp` as an argument, so that the simulator decides
//! what time it is.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use vltava_protocol::ids::Timestamp;

/// How far ahead the wall clock is, in milliseconds, for tests of machines whose clock was set.
pub const CLOCK_AHEAD_VARIABLE: &str = "VLTAVA_CLOCK_AHEAD_MS";

/// A clock that is kept in time moves by less between two looks.
const JUMP_MS_MIN: u64 = 60_000;
/// Time for somebody to notice a clock that is wrong, and to set it right.
const SETTLE_MS: i64 = 600_000;

/// Tells the time in two ways, both in milliseconds since the Unix epoch.
#[derive(Debug)]
pub struct Clock {
    started: Instant,
    started_at: Timestamp,
    /// How far tests have set the wall clock forward.
    jumped_ms: AtomicI64,
    /// Other nodes have another time than the wall clock, and than the steady one.
    is_doubted: AtomicBool,
    is_steady_doubted: AtomicBool,
}

impl Default for Clock {
    fn default() -> Self {
        let ahead = std::env::var(CLOCK_AHEAD_VARIABLE).ok().and_then(|ms| ms.parse().ok());
        let jumped_ms = ahead.unwrap_or(0);
        let started_at = Timestamp(system_time().0.saturating_add(jumped_ms));
        Self {
            started: Instant::now(),
            started_at,
            jumped_ms: AtomicI64::new(jumped_ms),
            is_doubted: AtomicBool::new(false),
            is_steady_doubted: AtomicBool::new(false),
        }
    }
}

impl Clock {
    /// What the wall clock says: for timestamps that people see. It may be set at any time.
    pub fn now(&self) -> Timestamp {
        Timestamp(system_time().0.saturating_add(self.jumped_ms.load(Ordering::Relaxed)))
    }

    /// The wall clock as it was at the start, and steady since: for sessions and whatever else ends
    /// after a while. A clock that is set must not end them all at once.
    pub fn steady(&self) -> Timestamp {
        let elapsed = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        Timestamp(self.started_at.0.saturating_add(elapsed))
    }

    /// How long ago the clock was started.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Other nodes tell whether the wall clock may be wrong, and whether the steady one was when it began.
    pub fn doubt(&self, is_doubted: bool, is_steady_doubted: bool) {
        self.is_doubted.store(is_doubted, Ordering::Relaxed);
        self.is_steady_doubted.store(is_steady_doubted, Ordering::Relaxed);
    }

    /// Whether nothing may be deleted that is old by the wall clock.
    pub fn is_doubted(&self) -> bool {
        self.is_doubted.load(Ordering::Relaxed)
    }

    /// The same for the steady clock, which is never set right.
    pub fn is_steady_doubted(&self) -> bool {
        self.is_steady_doubted.load(Ordering::Relaxed)
    }

    /// How long it is until the steady clock says `due`, at least a millisecond.
    pub fn until(&self, due: Timestamp) -> Duration {
        let left = due.0.saturating_sub(self.steady().0).max(1);
        Duration::from_millis(left.unsigned_abs())
    }

    /// Sets the wall clock forward, as an operator may do, for tests.
    pub fn jump(&self, ms: i64) {
        self.jumped_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

/// Watches the wall clock for those who delete what is old by it: a clock that was set wrong for some
/// seconds must not empty every topic.
#[derive(Debug, Default)]
pub struct JumpWatch {
    /// How far the wall clock was ahead of the steady one.
    ahead_ms: i64,
    settles_at: Option<Timestamp>,
}

impl JumpWatch {
    /// Whether the wall clock has run on without a jump for some minutes, or since the start.
    pub fn is_settled(&mut self, now: Timestamp, steady: Timestamp) -> bool {
        let ahead_ms = now.0.saturating_sub(steady.0);
        let jumped_ms = ahead_ms.saturating_sub(self.ahead_ms);
        if jumped_ms.unsigned_abs() > JUMP_MS_MIN {
            tracing::warn!(jumped_ms, "the clock was set: nothing is deleted by its age for now");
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
    fn a_clock_that_was_set_is_not_believed_at_once() {
        let mut watch = JumpWatch::default();
        let (mut ahead_ms, mut steady_ms) = (0, 1_000_000);
        let mut look = |jump_ms: i64, after_ms: i64| {
            (ahead_ms, steady_ms) = (ahead_ms + jump_ms, steady_ms + after_ms);
            watch.is_settled(Timestamp(steady_ms + ahead_ms), Timestamp(steady_ms))
        };
        assert!(look(0, 1) && look(500, 300_000), "time is adjusted in small steps");
        assert!(!look(30 * 86_400_000, 3_000), "thirty days ahead");
        assert!(!look(-30 * 86_400_000, 3_000) && !look(0, SETTLE_MS - 1));
        assert!(look(0, 1));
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
