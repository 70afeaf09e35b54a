//! Decides when another node counts as failed: when its connection ends, or after `cluster.node.timeout.ms`
//! of silence.
//!
//! **Invariant:** silence counts only while this node runs. A node that was suspended, or got no CPU
//! time, has not listened, so it cannot know who was silent.

use std::time::{Duration, Instant};

use super::hello::CONNECT_MAX;
use super::link::{PAUSE_MAX, PING_EVERY};

/// The most silence that one check counts. Checks are 100 ms apart, unless this node was paused.
const STEP_MAX: Duration = Duration::from_millis(200);
/// How long other nodes take to connect again, after they have closed their links to a paused node.
const RECONNECT_MAX: Duration = Duration::from_secs(2);
const _: () = assert!(PAUSE_MAX.as_millis() + CONNECT_MAX.as_millis() <= RECONNECT_MAX.as_millis());
// A node that sends its pings in time is heard within each step.
const _: () = assert!(PING_EVERY.as_millis() < STEP_MAX.as_millis());

/// The last sign of life of another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heard {
    pub(super) at: Instant,
    pub(super) broker_epoch: u64,
    /// How much longer it may be silent; zero once it counts as failed.
    timeout_left: Duration,
}

impl Heard {
    pub(super) fn new(at: Instant, broker_epoch: u64, timeout: Duration) -> Self {
        Self { at, broker_epoch, timeout_left: timeout }
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.timeout_left.is_zero()
    }

    /// Counts the time that this node has listened since its last check. Returns whether the other one has
    /// just failed.
    pub(super) fn count_silence(&mut self, listened: Duration, now: Instant) -> bool {
        let was_alive = self.is_alive();
        self.timeout_left =
            self.timeout_left.saturating_sub(listened.min(now.duration_since(self.at)));
        was_alive && !self.is_alive()
    }

    /// Handles the end of its connection. Returns whether it has just failed. After a pause of this node, it
    /// has probably closed the connection because of that.
    pub(super) fn disconnect(&mut self, was_paused: bool, timeout: Duration) -> bool {
        if !self.is_alive() {
            return false;
        }
        self.timeout_left = if was_paused { timeout + RECONNECT_MAX } else { Duration::ZERO };
        !was_paused
    }
}

/// Detects pauses of this node, from the gaps between its checks.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    checked_at: Option<Instant>,
    /// The end of the last pause that was long enough for other nodes to notice.
    resumed_at: Option<Instant>,
}

impl Pauses {
    /// Notes that this node listens to another one. A pause counts from now on, also before the first check.
    pub(super) fn begin(&mut self, now: Instant) {
        self.checked_at.get_or_insert(now);
    }

    /// Returns how long this node has listened since the last check.
    pub(super) fn check(&mut self, now: Instant, timeout: Duration) -> Duration {
        let gap = self.checked_at.replace(now).map_or(Duration::ZERO, |at| now.duration_since(at));
        if gap >= timeout {
            let paused_ms = gap.as_millis();
            tracing::warn!(paused_ms, "this node was suspended, or got no CPU time");
            self.resumed_at = Some(now);
        }
        gap.min(STEP_MAX)
    }

    /// Whether a long pause has just ended, even if no check has seen it yet.
    pub(super) fn was_paused(&self, now: Instant, timeout: Duration) -> bool {
        self.checked_at.is_some_and(|at| now.duration_since(at) >= timeout)
            || self.resumed_at.is_some_and(|at| now.duration_since(at) < RECONNECT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);
    const SECOND: Duration = Duration::from_secs(1);

    /// A node that has just heard another one.
    struct Scene {
        now: Instant,
        timeout: Duration,
        pauses: Pauses,
        heard: Heard,
    }

    impl Scene {
        fn new(timeout: Duration) -> Self {
            let now = Instant::now();
            let mut pauses = Pauses::default();
            pauses.begin(now);
            Self { now, timeout, pauses, heard: Heard::new(now, 1, timeout) }
        }

        fn check_after(&mut self, gap: Duration) -> bool {
            self.now += gap;
            self.heard.count_silence(self.pauses.check(self.now, self.timeout), self.now)
        }

        fn disconnect(&mut self) -> bool {
            self.heard.disconnect(self.pauses.was_paused(self.now, self.timeout), self.timeout)
        }

        fn checks_until_failure(&mut self, gap: Duration) -> Option<usize> {
            (1..1_000).find(|_| self.check_after(gap))
        }
    }

    #[test]
    fn silent_node_fails_once_after_the_timeout() {
        for (timeout, checks) in [(SECOND, 10), (9 * SECOND, 90)] {
            let mut scene = Scene::new(timeout);
            assert_eq!(scene.checks_until_failure(TICK), Some(checks));
            assert!(!scene.check_after(TICK) && !scene.disconnect());
        }
        assert!(Scene::new(9 * SECOND).disconnect(), "a connection that ends needs no timeout");
    }

    #[test]
    fn pause_of_this_node_fails_no_other() {
        let mut scene = Scene::new(SECOND);
        assert!(!scene.check_after(3_600 * SECOND));
        assert!(!scene.disconnect(), "the other node has closed its link meanwhile");
        assert_eq!(scene.checks_until_failure(TICK), Some(30), "unless it does not return");

        let mut scene = Scene::new(SECOND);
        scene.now += 5 * SECOND;
        assert!(!scene.disconnect(), "the end is read before the next check");
    }

    #[test]
    fn node_that_pauses_all_the_time_still_detects_failures() {
        assert_eq!(Scene::new(SECOND).checks_until_failure(2 * SECOND), Some(5));
    }
}
