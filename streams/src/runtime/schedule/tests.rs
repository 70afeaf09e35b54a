//! Tests of the choice of jobs, in virtual time. Each seed gives one history.

use std::ops::Range;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::fair::CREDIT;
use super::*;

const SEEDS: u64 = 20;
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// What a job does with its turns.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Load {
    /// It has a large backlog, and uses a random part of each turn.
    Backfill,
    /// It has few bytes to read, but always uses its whole turn.
    Expensive,
    /// It uses this many microseconds, and then sleeps for up to 20 ms.
    Probe(u64),
    /// It computes for 800 ms, and then sleeps for 200 ms.
    HugeRecords,
    /// It has a large backlog, and its closure blocks.
    Blocked,
    /// It is a query that ends after one turn, and is replaced by another one.
    ShortQueries,
}

struct Model {
    group: Group,
    load: Load,
    wakes_at: Option<Duration>,
    waits_since: Duration,
    longest_wait: Duration,
    cpu_time: Duration,
}

/// A runtime whose threads have a core each.
struct Node {
    schedule: Schedule,
    threads: usize,
    random: ChaCha8Rng,
    begun: Instant,
    now: Duration,
    jobs: Vec<Model>,
    /// The turns, each with its end.
    turns: Vec<(Duration, Choice, Used)>,
}

impl Node {
    fn new(seed: u64, threads: Range<usize>) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let threads = random.random_range(threads);
        let (schedule, begun) = (Schedule::new(threads), Instant::now());
        let (jobs, turns) = (Vec::new(), Vec::new());
        Self { schedule, threads, random, begun, now: Duration::ZERO, jobs, turns }
    }

    /// Adds jobs that are ready now, and returns their ids.
    fn add(&mut self, group: &Group, load: Load, count: usize) -> Range<usize> {
        let ids = self.jobs.len()..self.jobs.len() + count;
        for id in ids.clone() {
            self.schedule.add(id, group);
            self.jobs.push(Model {
                group: group.clone(),
                load,
                wakes_at: Some(self.now),
                waits_since: self.now,
                longest_wait: Duration::ZERO,
                cpu_time: Duration::ZERO,
            });
        }
        ids
    }

    fn add_pipeline(&mut self, owner: &str, load: Load, tasks: usize) -> Range<usize> {
        self.add(&Group::pipeline(Some(owner)), load, tasks)
    }

    /// Adds pipelines with one task each.
    fn add_pipelines(&mut self, owner: &str, load: Load, count: usize) -> Range<usize> {
        let first = self.jobs.len();
        (0..count).for_each(|_| _ = self.add_pipeline(owner, load, 1));
        first..self.jobs.len()
    }

    /// Lets time pass, and measures only that time.
    fn run(&mut self, time: Duration) {
        for job in &mut self.jobs {
            (job.cpu_time, job.longest_wait) = (Duration::ZERO, Duration::ZERO);
            job.waits_since = self.now;
        }
        let end = self.now + time;
        while self.now < end {
            self.end_turns();
            self.start_turns();
            let wakes = self.jobs.iter().filter_map(|job| job.wakes_at);
            let next = wakes.chain(self.turns.iter().map(|turn| turn.0)).min();
            self.now = next.unwrap_or(end).min(self.now + 10 * MS);
        }
    }

    fn end_turns(&mut self) {
        let now = self.now;
        for (_, Choice { job: id, .. }, used) in self.turns.extract_if(.., |turn| turn.0 <= now) {
            self.schedule.end(id, used, self.begun + now);
            let job = &mut self.jobs[id];
            job.cpu_time += used.cpu_time;
            let sleep = match job.load {
                Load::HugeRecords => 200_000,
                Load::Probe(_) => self.random.random_range(0..20_000),
                _ => 0,
            };
            job.wakes_at = Some(now + Duration::from_micros(sleep));
            if job.load == Load::ShortQueries {
                self.schedule.remove(id);
                job.group = Group::query(job.group.owner.as_deref().unwrap());
                self.schedule.add(id, &job.group);
            }
        }
        for (id, job) in self.jobs.iter_mut().enumerate() {
            if job.wakes_at.take_if(|at| *at <= now).is_some() {
                job.waits_since = now;
                self.schedule.push(id, self.begun + now);
            }
        }
    }

    fn start_turns(&mut self) {
        self.schedule.review(self.begun + self.now, 1.0);
        let threads = self.threads + 1 + self.schedule.overdue();
        while self.turns.len() < threads
            && let Some(choice) = self.schedule.start(self.begun + self.now)
        {
            let job = &mut self.jobs[choice.job];
            job.longest_wait = job.longest_wait.max(self.now.saturating_sub(job.waits_since));
            let part = choice.length.mul_f64(self.random.random_range(0.1..1.0));
            let (cpu_time, backlog_bytes) = match job.load {
                Load::Backfill => (part, 1 << 20),
                Load::Expensive => (choice.length, 100),
                Load::Probe(micros) => (Duration::from_micros(micros), 100),
                Load::HugeRecords => (800 * MS, 100),
                Load::Blocked => (Duration::ZERO, 1 << 20),
                Load::ShortQueries => (part, 0),
            };
            let elapsed = if job.load == Load::Blocked { ELAPSED_MAX } else { cpu_time };
            let has_more = !matches!(job.load, Load::Probe(_) | Load::HugeRecords);
            let used = Used { cpu_time, elapsed, backlog_bytes, has_more };
            self.turns.push((self.now + elapsed, choice, used));
        }
        let busy = self.turns.iter().filter(|turn| turn.1.class == Class::Busy).count();
        assert!(busy < threads, "all threads run busy pipelines");
        let waiting = self.jobs.iter().filter(|job| job.wakes_at.is_none()).count();
        let is_idle = self.turns.len() < self.threads && waiting > self.turns.len();
        assert!(!is_idle, "a job waits beside an idle thread");
    }

    fn seconds(&self, jobs: &Range<usize>) -> f64 {
        self.jobs[jobs.clone()].iter().map(|job| job.cpu_time.as_secs_f64()).sum()
    }

    fn longest_wait(&self, jobs: &Range<usize>) -> Duration {
        let wait = |id: usize| {
            let job = &self.jobs[id];
            let has_turn = self.turns.iter().any(|turn| turn.1.job == id);
            let is_waiting = job.wakes_at.is_none() && !has_turn;
            job.longest_wait.max(if is_waiting {
                self.now.saturating_sub(job.waits_since)
            } else {
                Duration::ZERO
            })
        };
        jobs.clone().map(wait).max().unwrap()
    }

    #[track_caller]
    fn assert_equal_shares(&self, seed: u64, parts: &[Range<usize>]) {
        let seconds: Vec<_> = parts.iter().map(|jobs| self.seconds(jobs)).collect();
        let least = seconds.iter().copied().fold(f64::MAX, f64::min);
        assert!(seconds.iter().all(|it| *it < 1.1 * least), "seed {seed}: {seconds:?}");
    }
}

#[test]
fn busy_owners_get_equal_shares_whatever_they_run() {
    for seed in 0..SEEDS {
        let mut node = Node::new(seed, 1..5);
        let (few, many) = (node.threads, node.random.random_range(32..100));
        let owners = [
            node.add_pipeline("few tasks", Load::Backfill, few),
            node.add_pipeline("many tasks", Load::Backfill, many),
            node.add_pipelines("many pipelines", Load::Backfill, many),
            node.add(&Group::query("one query"), Load::Expensive, few),
        ];
        node.run(SECOND);
        node.run(5 * SECOND);
        node.assert_equal_shares(seed, &owners);
    }
}

#[test]
fn pipelines_of_an_owner_and_tasks_of_a_pipeline_get_equal_shares() {
    for seed in 0..SEEDS {
        let mut node = Node::new(seed, 1..4);
        let pipelines = [3, 30].map(|tasks| node.add_pipeline("a", Load::Backfill, tasks));
        node.run(10 * SECOND);
        node.assert_equal_shares(seed, &pipelines);
        node.assert_equal_shares(seed, &[0..1, 1..2, 2..3]);
    }
}

#[test]
fn light_pipeline_does_not_wait_for_busy_ones() {
    for seed in 0..SEEDS {
        let mut node = Node::new(seed, 1..5);
        for owner in ["a", "b"] {
            let tasks = node.random.random_range(1..30);
            node.add_pipeline(owner, Load::Backfill, tasks);
            node.add_pipeline(owner, Load::Expensive, tasks);
            node.add(&Group::query(owner), Load::Expensive, tasks);
        }
        let probe = node.add_pipeline("a", Load::Probe(100), 1);
        node.run(SECOND);
        node.run(5 * SECOND);
        assert!(node.seconds(&probe) > 0.0);
        assert_eq!(node.longest_wait(&probe), Duration::ZERO, "seed {seed}");
    }
}

#[test]
fn many_light_pipelines_neither_delay_another_owner_nor_starve_a_backfill() {
    for seed in 0..SEEDS / 4 {
        let mut node = Node::new(seed, 1..4);
        let flood = node.add_pipelines("hostile", Load::Probe(500), 150);
        node.add_pipelines("hostile", Load::Expensive, 20);
        let backfill = node.add_pipeline("honest", Load::Backfill, 4);
        let probe = node.add_pipeline("honest", Load::Probe(100), 1);
        node.run(SECOND);
        node.run(2 * SECOND);
        assert!(node.seconds(&flood) > 1.5, "the flood does not fill the spare thread");
        assert!(node.longest_wait(&probe) <= SPARE_TURN, "seed {seed}");
        // It shares at least one thread with the expensive pipelines.
        assert!(node.seconds(&backfill) > 0.9, "seed {seed}: {}", node.seconds(&backfill));
    }
}

#[test]
fn sleeping_earns_no_credit() {
    for seed in 0..SEEDS {
        for sleeper in ["a", "b"] {
            let mut node = Node::new(seed, 1..2);
            let steady = node.add_pipeline("a", Load::Backfill, 2);
            let late = node.add_pipeline(sleeper, Load::Backfill, 2);
            node.run(SECOND);
            node.jobs[late.clone()].iter_mut().for_each(|job| job.load = Load::Probe(1));
            node.run(5 * SECOND);
            node.jobs[late.clone()].iter_mut().for_each(|job| job.load = Load::Backfill);
            node.run(SECOND);
            // Its first turns are still light, and the other one may be a turn ahead.
            let lead = node.seconds(&late) - node.seconds(&steady);
            assert!(lead <= (CREDIT + 3 * TURN).as_secs_f64(), "seed {seed}: {lead}");
        }
    }
}

#[test]
fn no_job_starves_in_a_random_mix() {
    let loads =
        [Load::Backfill, Load::Expensive, Load::Probe(50), Load::Probe(3000), Load::ShortQueries];
    for seed in 0..5 * SEEDS {
        let mut node = Node::new(seed, 1..4);
        for _ in 0..node.random.random_range(2..8) {
            let owner = ["a", "b", "c"][node.random.random_range(0..3)];
            let count = node.random.random_range(1..5);
            match loads[node.random.random_range(0..loads.len())] {
                load @ Load::ShortQueries => {
                    (0..count).for_each(|_| _ = node.add(&Group::query(owner), load, 1));
                }
                load => _ = node.add_pipeline(owner, load, count),
            }
        }
        node.run(6 * SECOND);
        let wait = node.longest_wait(&(0..node.jobs.len()));
        assert!(wait < 3 * SECOND, "seed {seed}: {wait:?}");
    }
}

#[test]
fn closures_that_block_leave_a_share_to_other_busy_pipelines() {
    for seed in 0..SEEDS {
        let mut node = Node::new(seed, 2..3);
        let blocked = node.add(&Group::pipeline(None), Load::Blocked, 16);
        let backfill = node.add_pipeline("a", Load::Backfill, 2);
        node.run(2 * SECOND);
        node.run(5 * SECOND);
        assert!(node.seconds(&backfill) > 4.0, "seed {seed}: {}", node.seconds(&backfill));
        assert!(node.longest_wait(&blocked) < 3 * SECOND, "seed {seed}");
    }
}

#[test]
fn pipeline_is_busy_above_a_tenth_of_a_core_and_light_again_after_a_pause() {
    let mut schedule = Schedule::new(1);
    schedule.add(0, &Group::pipeline(None));
    let mut now = Instant::now();
    // The CPU time of each of 100 turns, the time between their starts, and the class of the last one.
    for (cpu_time, period, expected) in [
        (9 * MS, 100 * MS, Class::Light),
        (MS, 11 * MS, Class::Light),
        (MS, 8 * MS, Class::Busy),
        (15 * MS, 15 * MS, Class::Busy),
        (MS / 100, 2 * MS, Class::Light),
    ] {
        let mut turn = || {
            schedule.push(0, now);
            let class = schedule.start(now).unwrap().class;
            schedule.end(0, Used { cpu_time, ..Used::default() }, now + cpu_time);
            now += period;
            class
        };
        let classes: Vec<_> = (0..100).map(|_| turn()).collect();
        assert_eq!(classes[99], expected, "{cpu_time:?} in {period:?}");
    }
    schedule.remove(0);
    assert!(schedule.owners.is_empty() && schedule.groups.is_empty());
}

#[test]
fn pipeline_stays_busy_between_huge_records() {
    let mut node = Node::new(0, 2..3);
    node.add_pipeline("a", Load::HugeRecords, 1);
    node.run(SECOND / 2);
    for _ in 0..20 {
        node.run(SECOND);
        assert_eq!(node.turns.iter().map(|turn| turn.1.class).collect::<Vec<_>>(), [Class::Busy]);
    }
}

/// A schedule with one thread, in which the jobs of a group wait.
fn with_jobs(group: &Group, jobs: usize) -> (Schedule, Instant) {
    let (mut schedule, now) = (Schedule::new(1), Instant::now());
    for job in 0..jobs {
        schedule.add(job, group);
        schedule.push(job, now);
    }
    (schedule, now)
}

#[test]
fn long_light_turn_makes_its_pipeline_busy_unless_it_may_block() {
    for (owner, can_start) in [(Some("a"), false), (None, true)] {
        let (mut schedule, now) = with_jobs(&Group::pipeline(owner), 2);
        assert_eq!(schedule.start(now).unwrap().class, Class::Light);
        schedule.review(now + TURN.saturating_sub(MS), 1.0);
        assert!(schedule.can_start());
        schedule.review(now + TURN, 1.0);
        assert_eq!(schedule.can_start(), can_start);
    }
}

#[test]
fn halted_pipeline_gets_a_turn_whatever_its_owner_has_used() {
    let group = Group::pipeline(Some("a"));
    let (mut schedule, now) = with_jobs(&group, 1);
    for cpu_time in [TURN, 10 * SECOND] {
        schedule.start(now).unwrap();
        schedule.end(0, Used { cpu_time, has_more: true, ..Used::default() }, now);
        schedule.push(0, now);
    }
    schedule.add(1, &Group::query("b"));
    schedule.push(1, now);
    assert_eq!(schedule.start(now).unwrap().job, 1);
    assert!(!schedule.can_start());
    group.halted.set(true);
    schedule.review(now, 1.0);
    assert_eq!(schedule.start(now).unwrap().job, 0);
}

#[test]
fn turns_that_no_thread_replaces_leave_the_spare_one_free() {
    let (mut schedule, mut now) = with_jobs(&Group::query("a"), 2 * OVERDUE_MAX);
    while schedule.start(now).is_some() {
        now += OVERDUE_AFTER;
        schedule.review(now, 1.0);
    }
    assert_eq!((schedule.running.len(), schedule.overdue()), (OVERDUE_MAX + 1, OVERDUE_MAX));
}

#[test]
fn spare_thread_does_not_raise_the_limit_of_cpu_time() {
    let (mut schedule, now) = with_jobs(&Group::pipeline(None), 2);
    let parts = [(); 2].map(|()| schedule.start(now).unwrap().part);
    assert_eq!(parts.map(f64::to_bits), [1.0, 0.5].map(f64::to_bits));
}

#[test]
fn closures_that_keep_blocking_run_at_once() {
    let mut node = Node::new(0, 2..3);
    node.add(&Group::pipeline(None), Load::Blocked, OVERDUE_MAX);
    node.run(10 * SECOND);
    assert!(node.turns.len() >= OVERDUE_MAX - 4, "{}", node.turns.len());
}
