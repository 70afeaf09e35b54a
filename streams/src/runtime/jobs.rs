//! Runs the work of a query on the stream threads.
//!
//! A query has one *lane* for each thread. A lane is a job of the runtime, and each of its turns runs the
//! oldest closure that waits. Only the lanes own the closures, so the end of the runtime drops them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Instant;

use parking_lot::Mutex;

use crate::runtime::schedule::Group;
use crate::runtime::{Job, Runtime, Spawner, Turn};

type Work = Box<dyn FnOnce() + Send>;

/// The access of one query to the stream threads. It counts as one busy pipeline of its owner. Dropping it
/// drops the jobs that have not started, and does not wait for the others.
#[derive(Debug)]
pub struct Jobs {
    waiting: Weak<Mutex<Waiting>>,
    lanes: Vec<Waker>,
}

#[derive(Default)]
struct Waiting {
    work: VecDeque<Work>,
    /// The indexes of the lanes that have found no work, and wait to be woken.
    idle: Vec<usize>,
    is_closed: bool,
}

struct Lane {
    index: usize,
    waiting: Arc<Mutex<Waiting>>,
    threads: Spawner,
}

impl Runtime {
    /// The threads for one query of the user `owner`.
    #[doc(hidden)]
    pub fn jobs(&self, owner: &str) -> Jobs {
        let group = Group::query(owner);
        let (threads, waiting) = (self.spawner(), Arc::<Mutex<Waiting>>::default());
        let lane = |index| Lane { index, waiting: waiting.clone(), threads: threads.clone() };
        let lanes = (0..threads.count()).map(|index| threads.spawn(Box::new(lane(index)), &group));
        Jobs { lanes: lanes.collect(), waiting: Arc::downgrade(&waiting) }
    }
}

impl Jobs {
    /// How many jobs can run at once, at least 1.
    pub fn threads(&self) -> usize {
        self.lanes.len()
    }

    /// Queues a job. Jobs start in this order. The caller limits their number.
    ///
    /// A job should take a few milliseconds, must not wait for another one, and returns its result through a
    /// channel of its own. If it panics, or the runtime ends before it starts, that channel is dropped.
    pub fn spawn(&self, job: Box<dyn FnOnce() + Send>) {
        let Some(waiting) = self.waiting.upgrade() else { return };
        let mut waiting = waiting.lock();
        waiting.work.push_back(job);
        let idle = waiting.idle.pop();
        drop(waiting);
        if let Some(index) = idle {
            self.lanes[index].wake_by_ref();
        }
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        let Some(waiting) = self.waiting.upgrade() else { return };
        let closed = Waiting { is_closed: true, ..Waiting::default() };
        let left = std::mem::replace(&mut *waiting.lock(), closed);
        drop(left);
        self.lanes.iter().for_each(Waker::wake_by_ref);
    }
}

impl Job for Lane {
    fn turn(&mut self, _: Instant, _: &Waker) -> Turn {
        let work = self.waiting.lock().work.pop_front();
        // Unlike a task, a lane has no state that a panic could damage, so it needs no pause.
        if let Some(Err(panic)) = work.map(|work| catch_unwind(AssertUnwindSafe(work))) {
            self.threads.queue.report(&*panic);
        }
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            Turn::Done
        } else if waiting.work.is_empty() {
            waiting.idle.push(self.index);
            Turn::Wait
        } else {
            Turn::Again
        }
    }
}
