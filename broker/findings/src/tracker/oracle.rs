//! Runs the tracker and the rules against random workloads in virtual time.
//!
//! A healthy workload must never cause an alert. A faulty one must cause exactly one, with its cause, within
//! a minute of when it differs from all healthy ones; and that alert must be resolved after the repair, not
//! before. Meanwhile the coordinator moves, which loses the tracker, and partitions lose their leaders.
//!
//! An alert opens with the first check that shows it, and is resolved by the first that rules it out. So
//! nothing here relies on the delays of the real alerts.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use self::world::{Log, SESSION_S, State, World, ms};
use super::{BlockedKey, Consumers, GroupTracker};
use crate::rules::{Commands, Level, Rule, findings, is_group_undecided};
use crate::stats::{GroupStats, NodeStats};

mod world;

/// For each workload.
const SEEDS: u64 = 8;
const HEALTHY_S: i64 = 3_600;
/// A fault begins after the group has run for so long under one coordinator.
const LEARNING_S: i64 = 180;
/// The time after a repair in which the group catches up, and its alert must be resolved.
const RECOVERY_S: i64 = 600;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Healthy {
    Service,
    /// Commits every one to ten minutes.
    Sink,
    /// Commits every few seconds while it catches up, and then once a minute.
    SinkAfterBacklog,
    /// Runs for less than two minutes, on a schedule.
    Job,
    /// Reads once, and never returns.
    Visitor,
    NeverCommits,
    OnlyAborted,
    LongTransactions,
    Bursts,
    /// Starts with the input of hours.
    Replay,
    /// Its members are replaced one by one.
    Deployments,
    /// Its members are killed now and then, and replaced.
    Crashes,
    /// All its members are away for half a minute.
    Restarts,
    /// Assigns its partitions itself, and commits at checkpoints.
    Checkpoints,
    Queue,
    QueueWithCrashes,
    /// Records fail twice, and then succeed.
    QueueWithRetries,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// A member hangs until it is removed, and the next owner of its partitions hangs too.
    Hang,
    /// A member hangs, and another one joins.
    HangInRebalance,
    Slow,
    /// The overload comes in a burst every two minutes.
    SlowWithBursts,
    /// The consumer closes at a bad record in one partition, and is restarted.
    BadRecord,
    /// The same, but it dies without leaving the group.
    FatalRecord,
    Exit,
    JobStops,
    CheckpointsStop,
    QueueHang,
    QueueSlow,
    QueueExit,
    KeyFails,
}

struct Run {
    rng: ChaCha8Rng,
    world: World,
    /// Records per second.
    input: f64,
    members: usize,
    /// The period and the length of whatever the workload repeats, in seconds.
    period: i64,
    length: i64,
    tracker: GroupTracker,
    /// The group has no coordinator until then.
    loading_until: i64,
    next_check_at: i64,
    open: BTreeSet<Rule>,
    /// The time, and the title of the alert that has opened; `None` if one was resolved.
    events: Vec<(i64, Option<String>)>,
}

impl Run {
    fn new(seed: u64, consumers: Consumers) -> Self {
        let mut run = Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            world: World { consumers, ..World::default() },
            input: 0.0,
            members: 0,
            period: 1,
            length: 0,
            tracker: GroupTracker::default(),
            loading_until: 0,
            next_check_at: 0,
            open: BTreeSet::new(),
            events: Vec::new(),
        };
        run.members = run.random(1..=3) as usize;
        let partitions = run.members * run.random(1..=3) as usize;
        run.world.logs = vec![Log::default(); partitions];
        run.input = [2.0, 10.0, 5_000.0][run.random(0..=2) as usize];
        run.set_capacity(4.0);
        let interval = if consumers == Consumers::Queue { 1 } else { run.random(1..=5) };
        run.world.commit_interval_s = Some(interval);
        run
    }

    fn random(&mut self, range: RangeInclusive<i64>) -> i64 {
        range.start() + i64::from(self.rng.next_u32()) % (range.end() - range.start() + 1)
    }

    /// All members together read this many times the input.
    fn set_capacity(&mut self, factor: f64) {
        self.world.speed = factor * self.input / self.members as f64;
    }

    fn start_missing(&mut self) {
        for at in self.world.processes.len()..self.members {
            self.world.start(&format!("app-{at}"));
        }
    }

    fn phase(&self) -> i64 {
        self.world.now % self.period
    }

    fn produce_steadily(&mut self) {
        let share = self.random(50..=150) as f64 / 100.0;
        self.world.produce(share * self.input);
    }

    fn produce_in_bursts(&mut self) {
        if self.phase() < self.length {
            self.world.produce(self.input * self.period as f64 / self.length as f64);
        }
    }

    fn run_job(&mut self) {
        if self.phase() == 0 {
            self.start_missing();
        } else if self.phase() == self.length {
            self.world.stop_all();
        }
    }

    /// Now and then a node stops: the group gets a new coordinator, or its partitions new leaders.
    fn disturb(&mut self) {
        let until = self.world.now + self.random(1..=20);
        match self.random(0..=600) {
            0 => {
                self.tracker = GroupTracker::default();
                self.loading_until = until;
                self.world.history.clear();
            }
            1 => self.world.unavailable_until = until,
            _ => {}
        }
    }

    fn step(&mut self) {
        self.world.step();
        let now = self.world.now;
        if now < self.next_check_at {
            return;
        }
        // An open console causes additional samples.
        self.next_check_at = now + self.random(1..=12).min(5);
        let mut node = NodeStats { group_shards_total: 1, ..NodeStats::default() };
        if now >= self.loading_until {
            let diagnosis = self.tracker.observe(&self.world.observation(), ms(now));
            node.groups =
                vec![GroupStats { name: "g".to_owned(), diagnosis, ..GroupStats::default() }];
            node.group_shards = vec![0];
        }
        let nodes = [node];
        let mut found = findings(&nodes, &[], &Commands::default());
        found.retain(|finding| finding.level != Level::Info);
        self.open.retain(|rule| {
            let stays =
                found.iter().any(|it| it.rule == *rule) || is_group_undecided(&nodes, *rule, "g");
            self.events.extend((!stays).then_some((now, None)));
            stays
        });
        for finding in found.into_iter().filter(|it| self.open.insert(it.rule)) {
            self.events.push((now, Some(finding.title)));
        }
    }
}

impl Healthy {
    const ALL: [Self; 17] = [
        Self::Service,
        Self::Sink,
        Self::SinkAfterBacklog,
        Self::Job,
        Self::Visitor,
        Self::NeverCommits,
        Self::OnlyAborted,
        Self::LongTransactions,
        Self::Bursts,
        Self::Replay,
        Self::Deployments,
        Self::Crashes,
        Self::Restarts,
        Self::Checkpoints,
        Self::Queue,
        Self::QueueWithCrashes,
        Self::QueueWithRetries,
    ];

    fn begin(self, seed: u64) -> Run {
        let consumers = match self {
            Self::Checkpoints => Consumers::Unmanaged,
            Self::Queue | Self::QueueWithCrashes | Self::QueueWithRetries => Consumers::Queue,
            _ => Consumers::Members,
        };
        let mut run = Run::new(seed, consumers);
        (run.period, run.length) = (run.random(120..=600), run.random(5..=100));
        match self {
            Self::Service | Self::Sink | Self::Checkpoints => {
                // With few records, a wait is often shorter than the commit interval.
                run.input /= [1.0, 1.0, 500.0][run.random(0..=2) as usize];
                if self != Self::Service {
                    run.world.commit_interval_s = Some(run.random(60..=600));
                }
            }
            Self::Job => run.set_capacity(2.0 * run.period as f64 / (run.length - 4) as f64),
            Self::NeverCommits => run.world.commit_interval_s = None,
            Self::OnlyAborted => run.world.is_aborting = true,
            Self::LongTransactions => run.length = 1,
            Self::Bursts => {
                run.length = run.random(1..=40);
                run.set_capacity(1.5);
            }
            Self::Replay => {
                run.world.produce(10_000.0 * run.input);
                run.set_capacity(1.5);
            }
            Self::SinkAfterBacklog => run.world.produce(300.0 * run.input),
            _ => {}
        }
        run.start_missing();
        run
    }

    fn act(self, run: &mut Run) {
        let now = run.world.now;
        let phase = run.phase();
        match self {
            Self::LongTransactions | Self::Bursts => run.produce_in_bursts(),
            _ => run.produce_steadily(),
        }
        match self {
            Self::SinkAfterBacklog if now == 120 => run.world.commit_interval_s = Some(60),
            Self::Job => run.run_job(),
            Self::Visitor if now == run.length => run.world.stop_all(),
            Self::Deployments if phase % 15 == 14 && phase / 15 < run.members as i64 => {
                run.world.stop(0);
                run.world.start("app");
            }
            Self::Crashes | Self::QueueWithCrashes if phase == 100 => {
                run.world.processes[0].state = State::Killed { at: now };
            }
            Self::Crashes | Self::QueueWithCrashes if phase == 100 + run.length % 15 + 1 => {
                run.world.start("app");
            }
            Self::Restarts if phase == 80 => run.world.stop_all(),
            Self::Restarts if phase == 110 => run.start_missing(),
            Self::QueueWithRetries => {
                let deliveries = 1 + (now % 30 / 10) as u16;
                let waiting_records = run.random(1..=4) as u64;
                let offset = now / 30;
                let has_failed = deliveries > 1;
                run.world.blocked_key =
                    Some(BlockedKey { offset, deliveries, has_failed, waiting_records });
            }
            _ => {}
        }
    }
}

impl Fault {
    const ALL: [Self; 13] = [
        Self::Hang,
        Self::HangInRebalance,
        Self::Slow,
        Self::SlowWithBursts,
        Self::BadRecord,
        Self::FatalRecord,
        Self::Exit,
        Self::JobStops,
        Self::CheckpointsStop,
        Self::QueueHang,
        Self::QueueSlow,
        Self::QueueExit,
        Self::KeyFails,
    ];

    fn begin(self, seed: u64) -> Run {
        let consumers = match self {
            Self::CheckpointsStop => Consumers::Unmanaged,
            Self::QueueHang | Self::QueueSlow | Self::QueueExit | Self::KeyFails => {
                Consumers::Queue
            }
            _ => Consumers::Members,
        };
        let mut run = Run::new(seed, consumers);
        match self {
            Self::BadRecord | Self::FatalRecord => {
                run.members = 1;
                run.set_capacity(4.0);
                run.length = run.random(4..=12);
            }
            Self::JobStops => {
                (run.period, run.length) = (40, 10);
                run.set_capacity(40.0);
            }
            Self::SlowWithBursts => (run.period, run.length) = (120, 5),
            _ => {}
        }
        run.start_missing();
        run
    }

    /// The seconds after which no healthy workload behaves the same, and what the title must contain.
    fn expected(self, run: &Run) -> (i64, &'static str) {
        match self {
            // A sink may commit after a minute.
            Self::Hang => (60, "of client `app-0`"),
            Self::HangInRebalance => (60, "is stuck in a rebalance"),
            Self::CheckpointsStop => (60, "makes no progress in"),
            Self::QueueHang => (SESSION_S, "does not fetch from"),
            // At a fifth of the input, the backlog then has the input of a minute.
            Self::Slow | Self::QueueSlow => (75, "is falling behind"),
            // Three blocks of the second length, each with a burst.
            Self::SlowWithBursts => (960, "is falling behind"),
            // The third failure, or the end of the second session.
            Self::BadRecord => (3 * (run.length + 2), "restarts and does not get past offset"),
            Self::FatalRecord => (2 * (run.length + SESSION_S), "restarts and"),
            Self::Exit | Self::QueueExit => (30, "has lost all its members"),
            Self::JobStops => (2 * run.period, "has lost all its members"),
            Self::KeyFails => (30, "has a key that keeps failing"),
        }
    }

    /// `elapsed` is the time since the fault began; `None` before it, and after the repair.
    fn act(self, run: &mut Run, elapsed: Option<i64>) {
        let now = run.world.now;
        if self == Self::SlowWithBursts {
            run.produce_in_bursts();
        } else {
            run.produce_steadily();
        }
        let Some(elapsed) = elapsed else {
            return if self == Self::JobStops { run.run_job() } else { run.start_missing() };
        };
        match self {
            Self::Hang | Self::HangInRebalance | Self::QueueHang | Self::CheckpointsStop => {
                let hanging = if self == Self::CheckpointsStop { run.members } else { 1 };
                // The first process has the first partition.
                for process in run.world.processes.iter_mut().take(hanging) {
                    if process.state == State::Running {
                        process.state = State::Hung { since: now };
                    }
                }
                if self == Self::HangInRebalance && elapsed == 10 {
                    run.world.start("other");
                }
            }
            Self::Slow | Self::SlowWithBursts | Self::QueueSlow => run.set_capacity(0.2),
            Self::BadRecord | Self::FatalRecord => self.crash(run),
            Self::Exit | Self::QueueExit | Self::JobStops => run.world.stop_all(),
            Self::KeyFails => {
                let deliveries = 1 + (elapsed / 5 % 5) as u16;
                let waiting_records = 1 + elapsed as u64 / 2;
                let offset = elapsed / 25;
                let has_failed = deliveries > 1;
                run.world.blocked_key =
                    Some(BlockedKey { offset, deliveries, has_failed, waiting_records });
            }
        }
    }

    fn crash(self, run: &mut Run) {
        let now = run.world.now;
        let world = &mut run.world;
        world.poisoned = Some(world.logs.len() / 2);
        let running = world.processes.iter().position(|it| it.state == State::Running);
        let Some(at) = running else { return world.start("app-0") };
        let began_at = world.processes[at].started_at.max(world.changed_at);
        if world.rebalance_began_at.is_some() || now - began_at < run.length {
            return;
        }
        if self == Self::BadRecord {
            world.stop(at);
        } else {
            world.processes[at].state = State::Killed { at: now };
        }
    }
}

#[test]
fn healthy_workloads_never_cause_an_alert() {
    let mut failures = Vec::new();
    for (workload, seed) in
        Healthy::ALL.into_iter().flat_map(|it| (0..SEEDS).map(move |seed| (it, seed)))
    {
        let mut run = workload.begin(seed);
        while run.world.now < HEALTHY_S && run.events.is_empty() {
            workload.act(&mut run);
            run.disturb();
            run.step();
        }
        if !run.events.is_empty() {
            failures.push(format!("{workload:?}, seed {seed}: {:?}", run.events));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn each_fault_causes_one_timely_alert_that_lasts_until_the_repair() {
    let mut failures = Vec::new();
    for (fault, seed) in
        Fault::ALL.into_iter().flat_map(|it| (0..SEEDS).map(move |seed| (it, seed)))
    {
        let mut run = fault.begin(seed);
        let (distinct_s, title) = fault.expected(&run);
        let begins_at = LEARNING_S + run.random(0..=200);
        let deadline = begins_at + distinct_s + 60;
        // The removal of the member that hangs ends a rebalance.
        let longest_s = if fault == Fault::HangInRebalance { 150 } else { 900 };
        let repaired_at = deadline + run.random(0..=longest_s);
        while run.world.now < repaired_at {
            let elapsed = Some(run.world.now - begins_at).filter(|it| *it >= 0);
            fault.act(&mut run, elapsed);
            if run.world.now > deadline {
                // More often than in a healthy run, because this one is short.
                (0..3).for_each(|_| run.disturb());
            }
            run.step();
        }
        run.world.processes.iter_mut().for_each(|process| process.state = State::Running);
        (run.world.poisoned, run.world.blocked_key) = (None, None);
        run.set_capacity(40.0);
        while run.world.now < repaired_at + RECOVERY_S {
            fault.act(&mut run, None);
            run.step();
        }
        assert!(
            (run.world.lag() as f64) < 150.0 * run.input,
            "{fault:?}, seed {seed}: not repaired"
        );
        let is_right = matches!(&run.events[..], [(opened_at, Some(opened)), (resolved_at, None)]
            if (begins_at..=deadline).contains(opened_at)
                && opened.contains(title)
                && *resolved_at >= repaired_at);
        if !is_right {
            let times = format!("from {begins_at} to {repaired_at}, due at {deadline}");
            failures.push(format!("{fault:?}, seed {seed}, {times}: {:?}", run.events));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
