//! Runs jobs step by step, without threads, at times that the caller chooses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::{Job, Queue, Runtime, RuntimeConfig, Spawner, TaskBudget, Turn};
use crate::state::store::budget::StateBudget;
use crate::task::slice::TurnLimit;

impl Runtime {
    /// A runtime whose jobs get their turns from [`Runtime::give_turn`].
    pub(crate) fn manual(budget: TaskBudget, kept: Arc<StateBudget>) -> Self {
        let config = RuntimeConfig {
            threads: 0,
            niceness: 0,
            cpu_share: 1.0,
            budget,
            state_memory_bytes: usize::MAX,
            state_directory: None,
        };
        let queue = Queue::new(config, 0, kept);
        queue.state.lock().manual = Some(VecDeque::new());
        let spawner = Spawner { disk_queue: queue.clone(), queue, started: None };
        Self { spawner, threads: Vec::new() }
    }

    /// Gives a turn to one of the ready jobs: `pick` gets their number and returns an index. If none is
    /// ready, returns when the first one wants a turn.
    pub(crate) fn give_turn(
        &self,
        now: Instant,
        limit: TurnLimit,
        pick: impl FnOnce(usize) -> usize,
    ) -> Result<(), Option<Instant>> {
        let queue = &self.spawner.queue;
        let mut state = queue.state.lock();
        state.call_due(now);
        let ready = state.manual.as_mut().expect("it has no threads");
        if ready.len() > 1 {
            ready.swap(0, pick(ready.len()));
        }
        let Some(id) = ready.pop_front() else { return Err(state.first_timer()) };
        let mut slot = state.take(id);
        drop(state);
        match queue.run_job(&mut slot, limit, || now) {
            Turn::Done => queue.state.lock().schedule.remove(id),
            turn => queue.state.lock().put_back(id, slot, turn, now),
        }
        Ok(())
    }

    /// Calls `visit` for all jobs, in the order in which they were started.
    pub(crate) fn visit_jobs(&self, mut visit: impl FnMut(&dyn Job)) {
        let state = self.spawner.queue.state.lock();
        let mut jobs: Vec<_> = state.jobs.iter().collect();
        jobs.sort_unstable_by_key(|(id, _)| **id);
        for (_, slot) in jobs {
            visit(slot.job.as_ref());
        }
    }
}
