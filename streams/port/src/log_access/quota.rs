//! The quotas of a pipeline's owner, which the host enforces.

use std::task::Waker;
use std::time::Duration;

/// The quotas as one task sees them. The task calls both methods once per turn, never per record.
pub trait TaskQuota: Send {
    /// Decides whether the task may process records in this turn.
    fn admit(&mut self, waker: &Waker) -> Admission;

    /// Charges what the task has used, and lets the next waiting task continue.
    fn charge(&mut self, usage: Usage);
}

/// Whether a task may process records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// No quota applies, so the turn need not be measured.
    Unlimited,
    /// No quota is used up.
    Granted,
    /// The task's wait is over. Other tasks wait until it calls [`TaskQuota::charge`].
    GrantedAfterWait,
    /// The task may only finish what it has started. It must ask again when its waker is called.
    Waiting,
}

/// What a task has used in one turn.
#[derive(Clone, Copy, Default, Debug)]
pub struct Usage {
    /// The size of the batches that it has read.
    pub read_bytes: usize,
    /// The size of its changelog entries, and of its batches for other topics.
    pub written_bytes: usize,
    /// The CPU time of its thread.
    pub cpu_time: Duration,
}
