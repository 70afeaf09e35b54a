//! Keeps the tasks of a pipeline within its [limit of CPU time](crate::Limits::cpu_share), and
//! within the [quotas of its owner](QuotaGate).
//!
//! The pipeline has one clock, which each task advances by the time that it has used, divided by the share. A
//! task is throttled until the real time reaches the value that it has left there. So the tasks take turns,
//! and none starves.

use std::task::Waker;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::log_access::quota::{Admission, TaskQuota, Usage};
use crate::task::slice::thread_time;

/// How much of its unused share a pipeline may use later, at once.
const CREDIT: Duration = Duration::from_secs(1);
const SHARE_MIN: f64 = 0.01;

/// The share of a pipeline, and its clock.
pub(crate) struct CpuShare {
    share: Option<f64>,
    clock: Mutex<Option<Instant>>,
}

impl CpuShare {
    pub(crate) fn new(share: Option<f64>) -> Self {
        Self { share: share.map(|share| share.max(SHARE_MIN)), clock: Mutex::default() }
    }

    /// Starts to measure the work of this thread, if there is a limit.
    pub(crate) fn begin(&self) -> Option<Duration> {
        self.share.map(|_| thread_time())
    }

    /// Ends the measurement of work that began at `now`. Returns until when the task is throttled.
    pub(crate) fn end(&self, begun: Option<Duration>, now: Instant) -> Option<Instant> {
        self.charge(begun.map(|begun| thread_time().saturating_sub(begun))?, now)
    }

    fn charge(&self, used: Duration, now: Instant) -> Option<Instant> {
        let oldest = now.checked_sub(CREDIT).unwrap_or(now);
        let mut clock = self.clock.lock();
        *clock = Some(clock.unwrap_or(oldest).max(oldest) + used.div_f64(self.share?));
        clock.filter(|until| *until > now)
    }
}

/// Measures the turns of one task, and charges them to the quotas of its pipeline's owner.
pub(crate) struct QuotaGate {
    quota: Option<Box<dyn TaskQuota>>,
    admission: Admission,
    /// The CPU time of the thread at the start of the turn, if a quota applies.
    begun: Option<Duration>,
    /// The CPU time of the turns that were [extended](Self::extend), and are not charged yet.
    extended: Option<Duration>,
}

impl QuotaGate {
    pub(crate) fn new(quota: Option<Box<dyn TaskQuota>>) -> Self {
        Self { quota, admission: Admission::Unlimited, begun: None, extended: None }
    }

    /// Starts a turn. A task that is no longer active still completes its wait, since others wait behind it.
    pub(crate) fn begin(&mut self, is_active: bool, waker: &Waker) {
        let must_ask = is_active || self.is_waiting();
        self.admission = match &mut self.quota {
            Some(_) if self.extended.is_some() => Admission::GrantedAfterWait,
            Some(quota) if must_ask => quota.admit(waker),
            _ => Admission::Unlimited,
        };
        self.begun = (self.admission != Admission::Unlimited).then(thread_time);
    }

    /// Lets the next waiting task continue before this turn ends. Call it before work that may block.
    pub(crate) fn release(&mut self) {
        if let (Some(quota), Admission::GrantedAfterWait) = (&mut self.quota, self.admission) {
            quota.charge(Usage::default());
        }
    }

    /// Keeps an admission for the next turn if the task has waited for it, and returns whether it has. Then
    /// do not call [`Self::end`]. A task that also waits for a permit might otherwise never have both.
    pub(crate) fn extend(&mut self) -> bool {
        let (Admission::GrantedAfterWait, Some(begun)) = (self.admission, self.begun) else {
            return false;
        };
        *self.extended.get_or_insert_default() += thread_time().saturating_sub(begun);
        true
    }

    /// Ends a turn, and charges the bytes in `usage` and the CPU time since its start.
    pub(crate) fn end(&mut self, usage: Usage, has_more: bool) {
        if let (Some(quota), Some(begun)) = (&mut self.quota, self.begun) {
            let earlier = self.extended.take().unwrap_or_default();
            quota
                .charge(Usage { cpu_time: earlier + thread_time().saturating_sub(begun), ..usage });
        }
        if self.admission == Admission::GrantedAfterWait && !has_more {
            self.admission = Admission::Granted;
        }
    }

    /// Whether the task must not process records in this turn.
    pub(crate) fn is_waiting(&self) -> bool {
        self.admission == Admission::Waiting
    }

    /// Whether the task waits, or is between two waits.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self.admission, Admission::Waiting | Admission::GrantedAfterWait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Admits a task once, after a wait.
    struct OneTurn(Admission);

    impl TaskQuota for OneTurn {
        fn admit(&mut self, _: &Waker) -> Admission {
            std::mem::replace(&mut self.0, Admission::Waiting)
        }

        fn charge(&mut self, _: Usage) {}
    }

    #[test]
    fn extended_admission_lasts_until_it_is_charged() {
        let mut gate = QuotaGate::new(Some(Box::new(OneTurn(Admission::GrantedAfterWait))));
        gate.begin(true, Waker::noop());
        assert!(gate.extend());
        gate.begin(true, Waker::noop());
        assert!(!gate.is_waiting());
        gate.end(Usage::default(), true);
        gate.begin(true, Waker::noop());
        assert!(gate.is_waiting());
        assert!(!gate.extend());
    }

    #[test]
    fn busy_tasks_divide_the_share_equally() {
        let share = CpuShare::new(Some(0.25));
        let start = Instant::now() + CREDIT;
        let turn = Duration::from_millis(10);
        let end = start + Duration::from_secs(119);
        // When each task may continue, and its turns so far.
        let (mut tasks, mut now) = ([(start, 0); 3], start);
        while now < end {
            let (next, turns) = tasks.iter_mut().min().unwrap();
            now = now.max(*next);
            *next = share.charge(turn, now).unwrap_or(now);
            *turns += 1;
            now += turn;
        }
        assert!(tasks.iter().all(|(_, turns)| (998..=1003).contains(turns)), "{tasks:?}");
        assert_eq!(share.charge(turn, end + 2 * CREDIT), None, "after a pause");
    }
}
