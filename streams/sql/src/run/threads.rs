//! The threads on which a run processes its partitions. The crate has none of its own.

use super::{Run, RunError, Step};

/// A bounded amount of work. It passes its results to its run, and never waits.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs the jobs of a [`Run`], in any order. The rows of the run do not depend on it.
pub trait Threads {
    /// How many jobs can run at once, at least 1. The number may change.
    fn count(&self) -> usize;

    /// Starts a job, or runs it at once. If the job is lost, the caller must give up the run.
    fn spawn(&mut self, job: Job);
}

/// The result of [`Run::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Polled {
    /// The step is complete.
    Step(Step),
    /// Complete the step with [`Run::compute`].
    Compute,
    /// Poll again when a job has ended.
    Wait,
}

/// Runs each job at once.
pub(super) struct Inline;

impl Threads for Inline {
    fn count(&self) -> usize {
        1
    }

    fn spawn(&mut self, job: Job) {
        job();
    }
}

/// For tests: simulates one to eight threads. A seed determines their number, and when each job ends.
#[doc(hidden)]
pub struct Interleaving {
    count: usize,
    state: u64,
    jobs: Vec<Job>,
    /// The most jobs that have been unfinished at once.
    pub jobs_max: usize,
}

impl Interleaving {
    pub fn new(seed: u64) -> Self {
        let mut threads = Self { count: 1, state: seed, jobs: Vec::new(), jobs_max: 0 };
        threads.count += threads.random(8);
        threads
    }

    /// Like [`Run::step`].
    pub fn step(&mut self, run: &mut Run) -> Result<Step, RunError> {
        while !self.jobs.is_empty() && self.random(4) == 0 {
            self.end_job();
        }
        match run.poll(self)? {
            Polled::Step(step) => Ok(step),
            Polled::Compute => run.compute(),
            Polled::Wait => {
                assert!(!self.jobs.is_empty(), "the run waits, but has no job");
                self.end_job();
                Ok(Step::Busy)
            }
        }
    }

    fn end_job(&mut self) {
        let at = self.random(self.jobs.len());
        self.jobs.swap_remove(at)();
    }

    /// A number below `end`, from Knuth's linear congruential generator.
    fn random(&mut self, end: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.state >> 33) as usize % end
    }
}

impl Threads for Interleaving {
    fn count(&self) -> usize {
        self.count
    }

    fn spawn(&mut self, job: Job) {
        self.jobs.push(job);
        self.jobs_max = self.jobs_max.max(self.jobs.len());
    }
}

impl std::fmt::Debug for Interleaving {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Interleaving").field("count", &self.count).finish_non_exhaustive()
    }
}
