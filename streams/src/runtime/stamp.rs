//! Records when a task was woken for new records, which is the start of its turnaround time.
//!
//! The thread that advances the high watermark sets the time, and the task takes it in its next turn. If
//! there is nothing to read after all, the task discards it.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Instant;

use parking_lot::Mutex;

/// A waker that records when it was called.
pub(crate) struct Stamp {
    first: Mutex<Option<Instant>>,
    task: Waker,
}

impl Stamp {
    /// A stamp that also wakes `task`.
    pub(crate) fn new(task: Waker) -> Arc<Self> {
        Arc::new(Self { first: Mutex::new(None), task })
    }

    /// The time of the first wake-up since the last call.
    pub(crate) fn take(&self) -> Option<Instant> {
        self.first.lock().take()
    }
}

impl Wake for Stamp {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Set the time before waking the task, which reads it.
        self.first.lock().get_or_insert_with(Instant::now);
        self.task.wake_by_ref();
    }
}
