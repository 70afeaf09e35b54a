//! Threads that act as clients until they are stopped.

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
        let stop = Arc::<AtomicBool>::default();
        let failure = Arc::<OnceLock<_>>::default();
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
        self.stop()
    }

    /// Like [`Worker::finish`], for a worker that cannot be moved.
    pub fn stop(&mut self) -> Tested {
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

type Work = Arc<dyn Fn(&AtomicBool) -> Tested + Send + Sync>;

/// Workers that can start again. Each creates its own connections, so none remains after a stop.
#[derive(Default)]
pub struct Clients {
    work: Vec<Work>,
    running: Vec<Worker>,
}

impl Clients {
    /// Starts the first client.
    pub fn spawn(work: impl Fn(&AtomicBool) -> Tested + Send + Sync + 'static) -> Self {
        let mut clients = Self::default();
        clients.push(work);
        clients
    }

    /// Starts another client.
    pub fn push(&mut self, work: impl Fn(&AtomicBool) -> Tested + Send + Sync + 'static) {
        self.work.push(Arc::new(work));
        self.start();
    }

    /// Starts the clients that are new or were stopped.
    pub fn start(&mut self) {
        for work in &self.work[self.running.len()..] {
            let work = Arc::clone(work);
            self.running.push(Worker::spawn(move |stop| work(stop)));
        }
    }

    /// Returns the error or the panic with which a client has ended, if any.
    pub fn check(&self) -> Tested {
        self.running.iter().try_for_each(Worker::check)
    }

    /// Stops the clients, waits for them, and returns their result.
    pub fn finish(self) -> Tested {
        Worker::finish_all(self.running)
    }

    /// Like [`Clients::finish`], for several sets that stop at the same time, and may start again.
    pub fn stop_all(sets: Vec<&mut Self>) -> Tested {
        let running = sets.into_iter().flat_map(|set| std::mem::take(&mut set.running));
        Worker::finish_all(running.collect())
    }
}
