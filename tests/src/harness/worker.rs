//! A thread that acts as a client until it is stopped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use super::{Failed, Tested, report};

/// Dropping it stops the thread without waiting, so that a failed test does not burden those that follow.
#[derive(Debug)]
pub struct Worker {
    stop: Arc<AtomicBool>,
    failure: Arc<OnceLock<Failed>>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Runs `work`, which must return once its argument is true.
    pub fn spawn(work: impl FnOnce(&AtomicBool) -> Tested + Send + 'static) -> Self {
        let (stop, failure) = (Arc::<AtomicBool>::default(), Arc::<OnceLock<_>>::default());
        let shared = (Arc::clone(&stop), Arc::clone(&failure));
        let thread = std::thread::spawn(move || {
            if let Err(failed) = report::capture(|| work(&shared.0)) {
                shared.1.get_or_init(|| failed);
            }
        });
        Self { stop, failure, thread: Some(thread) }
    }

    /// Returns the error or the panic with which the thread has ended, if any.
    pub fn check(&self) -> Tested {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Stops the thread, waits for it, and returns its result.
    pub fn finish(mut self) -> Tested {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().map_err(|_| "a client's thread panicked")?;
        }
        self.check()
    }

    /// Like [`Worker::finish`], for several that stop at the same time.
    pub fn finish_all(workers: Vec<Self>) -> Tested {
        for worker in &workers {
            worker.stop.store(true, Ordering::Relaxed);
        }
        workers.into_iter().try_for_each(Self::finish)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
