//! Decides which test starts next. It runs nothing and reads no clock.
//!
//! Tests start in a fixed order: exclusive ones, installations, then the longest. One that waits for an
//! installation or for a shared fixture is overtaken. One that waits for a CPU is not, or small
//! tests would starve it.

use std::cmp::Reverse;
use std::sync::Arc;

use super::Need;
use super::suite::{Limit, Test};

/// A test, or the installation of something that tests need.
pub(super) struct Job {
    pub(super) test: Test,
    pub(super) installs: Option<Need>,
}

/// What a running job holds.
struct Running {
    name: String,
    cpu_percent: u32,
    limit: Option<Limit>,
    installs: Option<Need>,
}

pub(super) struct Scheduler {
    cpu_percent_max: u32,
    jobs_max: usize,
    pending: Vec<Job>,
    running: Vec<Running>,
}

impl Scheduler {
    pub(super) fn new(mut jobs: Vec<Job>, cores: u32, jobs_max: usize) -> Self {
        // Tests that take turns on a fixture are as long as their queue.
        let seconds = |test: &Test| {
            let Some(limit) = &test.limit else { return test.seconds };
            let queue = jobs.iter().filter(|job| is_same(job.test.limit.as_ref(), limit));
            test.seconds.max(queue.map(|job| job.test.seconds).sum::<u32>() / **limit as u32)
        };
        let rank = |Job { test, installs }: &Job| {
            Reverse((test.cpu_percent == u32::MAX, installs.is_some(), seconds(test), test.seconds))
        };
        let ranks: Vec<_> = jobs.iter().map(rank).collect();
        let mut ranked: Vec<_> = ranks.into_iter().zip(jobs.drain(..)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let pending = ranked.into_iter().map(|(_, job)| job).collect();
        Self { cpu_percent_max: cores * 100, jobs_max, pending, running: Vec::new() }
    }

    /// The job to start now, if any.
    pub(super) fn start(&mut self) -> Option<Job> {
        let at = self.pending.iter().position(|job| self.is_ready(&job.test))?;
        let cpu_percent = self.pending[at].test.cpu_percent.min(self.cpu_percent_max);
        let used: u32 = self.running.iter().map(|running| running.cpu_percent).sum();
        if used + cpu_percent > self.cpu_percent_max || self.running.len() == self.jobs_max {
            return None;
        }
        let job = self.pending.remove(at);
        let name = job.test.name.clone();
        let limit = job.test.limit.clone();
        self.running.push(Running { name, cpu_percent, limit, installs: job.installs });
        Some(job)
    }

    /// Releases what the job with this name holds.
    pub(super) fn finish(&mut self, name: &str) {
        self.running.retain(|running| running.name != name);
    }

    /// The names of the running jobs.
    pub(super) fn running(&self) -> Vec<&str> {
        self.running.iter().map(|running| running.name.as_str()).collect()
    }

    /// Whether a job with this limit has yet to start.
    pub(super) fn has_pending(&self, limit: &Limit) -> bool {
        self.pending.iter().any(|job| is_same(job.test.limit.as_ref(), limit))
    }

    fn is_ready(&self, test: &Test) -> bool {
        let pending = self.pending.iter().map(|job| job.installs);
        let mut installing = pending.chain(self.running.iter().map(|it| it.installs)).flatten();
        let is_below = |limit: &Limit| {
            self.running.iter().filter(|it| is_same(it.limit.as_ref(), limit)).count() < **limit
        };
        !installing.any(|need| test.needs.contains(&need))
            && test.limit.as_ref().is_none_or(is_below)
    }
}

pub(super) fn is_same(one: Option<&Limit>, other: &Limit) -> bool {
    one.is_some_and(|one| Arc::ptr_eq(one, other))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, describe: impl FnOnce(&mut Test) -> &mut Test) -> Job {
        let mut test = Test::new(name.to_owned(), || Ok(()));
        describe(&mut test);
        Job { test, installs: None }
    }

    fn start_all(scheduler: &mut Scheduler) -> Vec<String> {
        std::iter::from_fn(|| scheduler.start()).map(|job| job.test.name).collect()
    }

    #[test]
    fn longest_tests_start_first_until_the_cpus_are_busy() {
        let jobs = vec![
            job("short", |test| test.takes(1, 10)),
            job("long", |test| test.takes(9, 150)),
            job("medium", |test| test.takes(5, 100)),
        ];
        let mut scheduler = Scheduler::new(jobs, 2, usize::MAX);
        assert_eq!(start_all(&mut scheduler), ["long"]);
        scheduler.finish("long");
        assert_eq!(start_all(&mut scheduler), ["medium", "short"]);
    }

    #[test]
    fn exclusive_test_runs_first_and_alone() {
        let jobs = vec![job("other", |test| test.takes(9, 10)), job("alone", Test::exclusive)];
        let mut scheduler = Scheduler::new(jobs, 2, usize::MAX);
        assert_eq!(start_all(&mut scheduler), ["alone"]);
        scheduler.finish("alone");
        assert_eq!(start_all(&mut scheduler), ["other"]);
    }

    #[test]
    fn tests_that_wait_for_an_installation_or_a_fixture_are_overtaken() {
        let limit = Arc::new(1);
        let shared = |name| {
            let mut job = job(name, |test| test.takes(2, 10));
            job.test.limit = Some(Arc::clone(&limit));
            job
        };
        let jobs = vec![
            job("client", |test| test.takes(9, 10).needs(&[Need::Go])),
            job("plain", |test| test.takes(3, 10)),
            shared("first"),
            shared("second"),
            Job { installs: Some(Need::Go), ..job("install", |test| test) },
        ];
        let mut scheduler = Scheduler::new(jobs, 2, usize::MAX);
        assert_eq!(start_all(&mut scheduler), ["install", "first", "plain"]);
        scheduler.finish("install");
        scheduler.finish("first");
        assert_eq!(start_all(&mut scheduler), ["client", "second"]);
    }
}
