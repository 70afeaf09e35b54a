//! The status of a pipeline's sink tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::runtime::task_status::TaskStatus;

/// The status of the task that writes one partition to a sink.
pub(crate) struct SinkStatus {
    /// The sink's name.
    pub(crate) sink: String,
    pub(crate) task: Arc<TaskStatus>,
    /// Why the last transaction failed, if it did.
    error: Mutex<Option<String>>,
    /// When the next attempt is allowed.
    not_before: Mutex<Option<Instant>>,
}

impl SinkStatus {
    pub(crate) fn new(sink: &str, task: Arc<TaskStatus>) -> Self {
        let error = Mutex::default();
        let not_before = Mutex::default();
        Self { sink: sink.to_owned(), task, error, not_before }
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Clears the error after a success.
    pub(crate) fn succeed(&self) {
        self.error.lock().take();
        self.task.begin_again();
    }

    /// Records an error, whether the task stops because of it, and when it retries. Returns whether the error
    /// differs from the last one.
    pub(crate) fn fail(&self, error: &str, is_stop: bool, not_before: Instant) -> bool {
        *self.not_before.lock() = Some(not_before);
        let last = self.error.lock().replace(error.to_owned());
        let is_new = last.as_deref() != Some(error);
        if is_new {
            self.task.begin_again();
        }
        if is_stop {
            self.task.stop(error);
        }
        is_new
    }

    pub(crate) fn not_before(&self) -> Option<Instant> {
        *self.not_before.lock()
    }

    /// Allows an attempt at once, even if the task has stopped.
    pub(crate) fn try_again(&self) {
        self.not_before.lock().take();
        self.task.begin_again();
    }
}

/// The sink tasks of a pipeline.
#[derive(Default)]
pub(crate) struct SinkTasks {
    pub(crate) tasks: Mutex<Vec<Arc<SinkStatus>>>,
    /// The number of threads that have not ended.
    pub(crate) running: AtomicUsize,
}

impl SinkTasks {
    pub(crate) fn all(&self) -> Vec<Arc<SinkStatus>> {
        self.tasks.lock().clone()
    }

    pub(crate) fn are_running(&self) -> bool {
        self.running.load(Ordering::Acquire) > 0
    }

    /// Makes all waiting or stopped tasks retry at once.
    pub(crate) fn try_again(&self) {
        self.all().iter().for_each(|task| task.try_again());
    }

    pub(crate) fn ended(&self) {
        self.running.fetch_sub(1, Ordering::AcqRel);
    }
}
