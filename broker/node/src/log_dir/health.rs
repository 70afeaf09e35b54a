//! Decides whether a disk is slow or stalled, from the progress of the work that waits for it.
//!
//! ```text
//! healthy ── a sync or write-back waits 5 s ──> slow <── one call blocks 15 s, or returns ──> stalled
//!    ^                                           │
//!    └──── all calls stay below 1 s for 30 s ────┘      twice as long after each relapse
//! ```
//!
//! **Invariant:** a wait counts only while this node runs. A process that was suspended, or got no CPU time,
//! has not given its disk the work.

use std::time::Duration;

use tokio::time::Instant;
use vltava_storage::flusher::FlushProgress;
use vltava_storage::ids::ReplicaId;

/// The most time that one check counts. Checks are 100 ms apart, unless this node was paused.
const STEP_MAX: Duration = Duration::from_millis(200);
/// Nobody who only monitors the node waits for a disk on which one call has blocked this long.
pub const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// A disk is slow once a sync or a write-back has waited this long.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// A disk is stalled while one call has blocked this long.
const STALLED_AFTER: Duration = Duration::from_secs(15);
/// A slow disk is reported as a problem after this time.
const LASTING_AFTER: Duration = Duration::from_mins(2);
/// A slow disk recovers only while all calls are shorter than this.
const CALM_WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for the wait in the flusher's queue. A saturating load keeps that full on a healthy disk too.
const CALM_BACKLOG_MAX: Duration = Duration::from_secs(4);
/// Bounds of the time that a recovery takes. It doubles with each relapse, and a disk that has been healthy
/// for the maximum begins at the minimum again.
const RECOVERY_MIN: Duration = Duration::from_secs(30);
const RECOVERY_MAX: Duration = Duration::from_mins(8);
/// While no replica is locked, only one of this many checks visits the replicas, which may be thousands.
const CHECKS_PER_SCAN: u64 = 10;

// A single pause must not end a recovery, and a node must give up its leaderships before it is unready.
const _: () = assert!(STEP_MAX.as_millis() < CALM_WAIT_MAX.as_millis());
const _: () = assert!(CALM_WAIT_MAX.as_secs() < SLOW_AFTER.as_secs());
const _: () = assert!(CALM_BACKLOG_MAX.as_secs() < SLOW_AFTER.as_secs());
const _: () = assert!(SLOW_AFTER.as_secs() < STALLED_AFTER.as_secs());
// A disk that was slow only once recovers without a report.
const _: () = assert!(STALLED_AFTER.as_secs() + RECOVERY_MIN.as_secs() < LASTING_AFTER.as_secs());

/// The result of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskHealth {
    /// For how long the disk has been slow or stalled. `None` if it is healthy.
    pub slow_for: Option<Duration>,
    /// For how long the oldest unfinished call has blocked: a flush round, a write-back, a read, or the
    /// holder of a replica's lock.
    pub blocked_for: Duration,
    /// The same for the calls that requests make themselves: reads, and those under a replica's lock.
    request_blocked_for: Duration,
}

impl DiskHealth {
    /// Whether the node should lead no partitions, and get no replicas. A stalled disk is slow, too.
    pub fn is_slow(self) -> bool {
        self.slow_for.is_some()
    }

    /// Whether it has been slow for so long that an operator should know.
    pub fn stays_slow(self) -> bool {
        self.slow_for.is_some_and(|slow_for| slow_for >= LASTING_AFTER)
    }

    /// Whether a call has blocked for so long that the next one probably would, too.
    pub fn is_blocked(self) -> bool {
        self.blocked_for >= BLOCKED_AFTER
    }

    /// Whether the disk has stopped responding.
    pub fn is_stalled(self) -> bool {
        self.blocked_for >= STALLED_AFTER
    }

    /// Whether a read has stalled, or a call under a replica's lock. Requests then block their threads, so
    /// they cannot even time out.
    pub fn blocks_requests(self) -> bool {
        self.request_blocked_for >= STALLED_AFTER
    }
}

/// The state of the checks of one disk.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    health: DiskHealth,
    checks: u64,
    checked_at: Option<Instant>,
    round: Option<Wait>,
    write_back: Option<Wait>,
    read: Option<Wait>,
    /// The wait of the bytes that were last in the queue at some check, named by the total that includes
    /// them. The next one begins when they are durable.
    backlog: Option<Wait>,
    locks: Vec<(ReplicaId, Wait)>,
    /// For how long all waits have been short.
    calm_for: Duration,
    healthy_for: Duration,
    /// The time that the current or the last recovery takes.
    recovery: Duration,
}

/// Something that was unfinished at consecutive checks.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// Distinguishes it from the previous and the next wait of its kind.
    id: u64,
    length: Duration,
}

impl Wait {
    /// Continues `before` by `step` if it has this id, and otherwise begins a new wait.
    fn after(before: Option<Self>, id: u64, step: Duration) -> Self {
        let continued = before.filter(|before| before.id == id);
        Self { id, length: continued.map_or(Duration::ZERO, |before| before.length + step) }
    }
}

impl DiskWatch {
    pub(crate) fn health(&self) -> DiskHealth {
        self.health
    }

    /// Whether the next check needs the locked replicas.
    pub(crate) fn needs_locks(&self) -> bool {
        !self.locks.is_empty() || self.checks.is_multiple_of(CHECKS_PER_SCAN)
    }

    /// Makes a check. `locks` has the locked replicas, each with a number that identifies the holder.
    /// `read` identifies the oldest read that has not returned.
    pub(crate) fn check(
        &mut self,
        now: Instant,
        progress: FlushProgress,
        locks: &[(ReplicaId, u64)],
        read: Option<u64>,
    ) -> DiskHealth {
        let gap = self.checked_at.replace(now).map_or(Duration::ZERO, |at| now - at);
        let step = gap.min(STEP_MAX);
        self.checks += 1;
        self.measure(step, progress, locks);
        self.read = read.map(|id| Wait::after(self.read, id, step));

        let length = |wait: Option<Wait>| wait.map_or(Duration::ZERO, |wait| wait.length);
        let call = length(self.round).max(length(self.write_back));
        let flush = call.max(length(self.backlog));
        let lock = self.locks.iter().map(|(_, wait)| wait.length).max().unwrap_or_default();
        let other = lock.max(length(self.read));
        self.health.blocked_for = call.max(other);
        self.health.request_blocked_for = other;
        let is_calm = call.max(other) < CALM_WAIT_MAX && flush < CALM_BACKLOG_MAX;
        self.calm_for = if is_calm { self.calm_for + step } else { Duration::ZERO };
        // The holder of a lock may also be computing, and a reader may have a low priority. So only a stall
        // of theirs counts.
        self.decide(step, flush >= SLOW_AFTER || self.health.is_stalled());
        self.health
    }

    fn measure(&mut self, step: Duration, progress: FlushProgress, locks: &[(ReplicaId, u64)]) {
        self.round = progress.round.map(|id| Wait::after(self.round, id, step));
        self.write_back = progress.write_back.map(|id| Wait::after(self.write_back, id, step));
        let unfinished = self.backlog.map(|it| it.id).filter(|end| *end > progress.completed_bytes);
        let newest = Some(progress.completed_bytes + progress.queued_bytes);
        let end = unfinished.or(newest.filter(|_| progress.queued_bytes > 0));
        self.backlog = end.map(|id| Wait::after(self.backlog, id, step));
        let before = std::mem::take(&mut self.locks);
        for &(replica, holder) in locks {
            let known = before.iter().find(|(known, _)| *known == replica).map(|(_, wait)| *wait);
            self.locks.push((replica, Wait::after(known, holder, step)));
        }
    }

    fn decide(&mut self, step: Duration, has_long_wait: bool) {
        match self.health.slow_for {
            Some(_) if self.calm_for >= self.recovery => {
                self.health.slow_for = None;
                self.healthy_for = Duration::ZERO;
            }
            Some(slow_for) => self.health.slow_for = Some(slow_for + step),
            None if has_long_wait => {
                let is_relapse = self.healthy_for < RECOVERY_MAX;
                let doubled = (2 * self.recovery).clamp(RECOVERY_MIN, RECOVERY_MAX);
                self.recovery = if is_relapse { doubled } else { RECOVERY_MIN };
                self.health.slow_for = Some(Duration::ZERO);
            }
            None => self.healthy_for += step,
        }
    }
}

#[cfg(test)]
mod tests;
