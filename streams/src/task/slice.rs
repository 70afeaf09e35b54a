//! Ends the turn of a task between two records, when it has used its time.
//!
//! **Invariant:** every turn admits at least one record or timer. The time counts from that one, so a task
//! also advances if it must first decompress a large batch again.
//!
//! The end of a turn is not the end of a step. The task continues the same step in its next turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A turn that has not used its CPU time, because its closures block, ends after this time.
pub(crate) const ELAPSED_MAX: Duration = Duration::from_millis(500);
/// The most records between two readings of the clock.
const STRIDE_MAX: u32 = 32;
/// If the records between two readings take longer than this, the clock is read after each record.
const STRIDE_TIME: Duration = Duration::from_micros(500);
/// The most [work](crate::count_work) between two readings of the clock.
const STRIDE_WORK: usize = 1 << 20;

/// The length of a turn.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) enum TurnLimit {
    #[default]
    None,
    /// The CPU time of the thread.
    Time(Duration),
    /// The number of records and timers, for the simulator. At least 1.
    #[cfg(test)]
    Records(u32),
}

/// Whether a pipeline is paused or ending. Its tasks read that for each record, so it takes no lock.
#[derive(Clone, Default, Debug)]
pub(crate) struct Halted(Arc<AtomicBool>);

impl Halted {
    pub(crate) fn set(&self, is_halted: bool) {
        self.0.store(is_halted, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// What is left of a turn.
#[derive(Default, Debug)]
pub(crate) struct Slice {
    limit: TurnLimit,
    /// While it is set, each record is checked. Otherwise a stop could wait for a stride of slow records.
    halted: Halted,
    /// The records that are admitted without a check, while the task's work is below `work_max`.
    unchecked: u32,
    work_max: usize,
    /// `None` before the first record.
    clock: Option<Clock>,
    is_over: bool,
}

#[derive(Debug)]
struct Clock {
    begun: Instant,
    begun_cpu: Duration,
    read_at: Instant,
    /// The CPU time cannot be used up earlier. Reading it takes a system call.
    due: Instant,
    stride: u32,
}

impl Slice {
    pub(crate) fn new(limit: TurnLimit, halted: &Halted) -> Self {
        let halted = halted.clone();
        Self { limit, halted, unchecked: 0, work_max: 0, clock: None, is_over: false }
    }

    /// Returns whether another record or timer may start. `work` is that of the task so far.
    #[inline]
    pub(super) fn admit(&mut self, work: usize) -> bool {
        if self.unchecked > 0 && work < self.work_max && !self.halted.get() {
            self.unchecked -= 1;
            return true;
        }
        self.check(work)
    }

    /// Reads the clock before the next record, because the task has done work that it does not count.
    pub(super) fn check_next(&mut self) {
        self.unchecked = 0;
    }

    /// Whether a record or a timer has been left to the next turn.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether the pipeline is paused or ending.
    pub(crate) fn is_halted(&self) -> bool {
        self.halted.get()
    }

    /// The time since the first record or timer, if the limit is a time.
    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.as_ref().map_or(Duration::ZERO, |clock| clock.begun.elapsed())
    }

    #[cold]
    fn check(&mut self, work: usize) -> bool {
        let admitted = match self.limit {
            _ if self.is_over => None,
            TurnLimit::None => Some((u32::MAX, usize::MAX)),
            TurnLimit::Time(time) => {
                let clock = self.clock.get_or_insert_with(|| Clock::start(time));
                clock.read(time).map(|records| (records, work.saturating_add(STRIDE_WORK)))
            }
            #[cfg(test)]
            TurnLimit::Records(records) => (self.work_max == 0).then_some((records, usize::MAX)),
        };
        let (records, work_max) = admitted.unwrap_or((1, 0));
        (self.unchecked, self.work_max, self.is_over) = (records - 1, work_max, admitted.is_none());
        !self.is_over
    }
}

impl Clock {
    fn start(time: Duration) -> Self {
        let (begun_cpu, now) = (thread_time(), Instant::now());
        Self { begun: now, begun_cpu, read_at: now, due: now + time, stride: 0 }
    }

    /// Returns the number of records until the next reading, or `None` if the turn is over.
    fn read(&mut self, time: Duration) -> Option<u32> {
        if self.stride == 0 {
            self.stride = 1;
            return Some(1);
        }
        let now = Instant::now();
        if now >= self.due {
            let left = time.saturating_sub(thread_time().saturating_sub(self.begun_cpu));
            let end = self.begun + ELAPSED_MAX;
            if left.is_zero() || now >= end {
                return None;
            }
            self.due = end.min(now + left);
        }
        let is_fast = now - std::mem::replace(&mut self.read_at, now) < STRIDE_TIME;
        self.stride = if is_fast { STRIDE_MAX.min(2 * self.stride) } else { 1 };
        Some(self.stride)
    }
}

/// The CPU time that this thread has used.
pub(crate) fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD_TIME: Duration = Duration::from_millis(1);

    /// Counts the slow records of a turn of 5 ms. They follow `fast` others, and each counts `work`.
    fn slow_records(fast: usize, work: usize, is_halted: bool) -> usize {
        let halted = Halted::default();
        let mut slice = Slice::new(TurnLimit::Time(5 * RECORD_TIME), &halted);
        (0..fast).for_each(|_| _ = slice.admit(0));
        halted.set(is_halted);
        let mut records = 0;
        while slice.admit(records * work) {
            let begun = thread_time();
            while thread_time() < begun + RECORD_TIME {}
            records += 1;
        }
        assert!(slice.is_over() && !slice.admit(0));
        records
    }

    #[test]
    fn turn_ends_after_its_cpu_time() {
        for (fast, work, most) in [(0, 0, 5), (64, STRIDE_WORK, 5), (64, 0, STRIDE_MAX as usize)] {
            let records = slow_records(fast, work, false);
            assert!(records <= most, "{records} records after {fast}, with {work} work each");
        }
    }

    #[test]
    fn turn_of_a_halted_pipeline_ends_within_a_stride() {
        let records = slow_records(64, 0, true);
        assert!(records <= 5, "{records} records");
    }

    #[test]
    fn turn_without_time_admits_one_record() {
        let mut slice = Slice::new(TurnLimit::Time(Duration::ZERO), &Halted::default());
        slice.check_next();
        assert!(slice.admit(usize::MAX));
        assert!(!slice.admit(0));
    }
}
