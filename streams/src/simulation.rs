//! Simulates pipelines on several nodes, in one thread and in virtual time.
//!
//! The executors, the task manager, the committer and the purger are the real ones. The logs below them are
//! simulated: their leaders change, their disks fill up, and their messages arrive late or never. On five
//! nodes, their replicas also [move](moves). Each seed gives one history. [`checker`] has the invariants,
//! [`programs`] the expected results after all faults have ended, and [`disks`] the checkpoints.
//!
//! `cargo test -p vltava-streams --lib simulation` always runs the same seeds. Variables select others:
//!
//! | variable | effect |
//! | --- | --- |
//! | `VLTAVA_SIM_SEED=n` | runs that seed |
//! | `VLTAVA_SIM_SEEDS=n` | runs that many random seeds, and plants every bug with up to that many seeds |
//! | both | runs that many seeds, from that one on |
//! | `VLTAVA_SIM_PROGRAM=name` | chooses only seeds that run this [`Program`] |
//! | `VLTAVA_SIM_BUG=name` | plants only the bugs whose names contain this |
//!
//! The filter `each_record_is` runs the seeds without the planted bugs. A long run prints its progress.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, Hasher};
use std::io::Write;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{Offset, Timestamp, TopicName, TopicPartition};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;

use crate::bugs::{Bug, plant};
use crate::runtime::pipeline::Pipeline;
use crate::runtime::{Runtime, TaskBudget};
use crate::state::changelog;
use crate::task::panic_message;
use checker::{Plain, records};
use cluster::{BEGUN_MS, Cluster, NodeLogs, State};
use disks::Disks;
use programs::{Found, Program};
use replica::Partition;

mod changes;
mod checker;
mod cluster;
mod disks;
mod guarantees;
mod moves;
mod programs;
mod quotas;
mod reads;
mod replica;
mod restores;
mod service;
mod targets;
mod throttled;
mod timed;
mod traffic;
mod turns;
mod waits;
mod weighted;
mod workers;

/// Every test run tries the seeds below this.
const SEEDS: u64 = 60;
/// Seeds that have failed once. Every test run tries them too.
const REGRESSION_SEEDS: &[u64] = &[
    157_997_743_449_766,
    731_000_405,
    731_006_689,
    731_010_583,
    731_015_180,
    731_015_337,
    731_015_626,
    731_018_462,
    912_010_544,
    205_586_601_269_584,
];
/// A run of more seeds than this prints its progress after each such number.
const REPORTED_SEEDS: usize = 100;
/// The number of steps with faults.
const STEPS: usize = 1500;
/// How soon after the last fault everything must be processed.
const RECOVERY_MS_MAX: u64 = 200_000;
const DAY_MS: u64 = 24 * 3_600_000;

/// A running node. The threads are dropped first, so that a crash leaves work unfinished.
struct Process {
    runtime: Runtime,
    pipeline: Pipeline,
}

struct World {
    random: ChaCha8Rng,
    begun: Instant,
    program: Program,
    /// From now on, all nodes get the newer version.
    is_upgraded: bool,
    partitions: i32,
    budget: TaskBudget,
    lengths: turns::Turns,
    cluster: Arc<Cluster>,
    disks: Disks,
    processes: Vec<Option<Process>>,
    /// The number of records sent, and the most per batch.
    sent: u64,
    batch_max: u64,
    /// Batches that clients must send again, because no leader has accepted them.
    unsent: VecDeque<(TopicPartition, Bytes)>,
    /// When one node should get the leadership of all partitions, if possible.
    preferred_leader: Option<(u64, usize)>,
    /// The longest duration of a step.
    pace_ms: u64,
    /// The rate of each kind of fault: one in this many steps; 0 for never.
    faults: [u32; 12],
    /// The same for moves, and for reads that are cut or slow.
    remote_faults: [u32; 3],
    /// How the cluster is restored from time to time, if at all.
    restores: Option<restores::Restores>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::with(seed, None)
    }

    /// By default, the seed also chooses the program.
    fn with(seed: u64, program: Option<Program>) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let program = program.unwrap_or_else(|| draw_program(seed, &mut random));
        let partitions = random.random_range(1..=2);
        let nodes = [1, 3, 3, moves::NODES, moves::NODES][random.random_range(0..5)];
        let built = program.build();
        let mut topics: Vec<_> = built.topics().into_iter().collect();
        topics.extend(["out", "trace", "news"].map(TopicName::new));
        topics.extend((program == Program::Workers).then(|| TopicName::new("errors")));
        let firsts = built.first_topics();
        let log_of = |first: &TopicName| changelog::name_of(built.name(), first);
        topics.extend(firsts.iter().map(log_of));
        let cluster = Cluster::new(seed, nodes, &topics, partitions);
        cluster.0.lock().prepare_changes(program);
        cluster.0.lock().scatter();
        {
            let State { partitions: all, checker, topics, .. } = &mut *cluster.0.lock();
            for first in &firsts {
                for partition in 0..partitions {
                    let at = |topic: &TopicName| topics[topic].1[partition as usize];
                    let inputs = built.read_with(first).iter().map(at).collect();
                    checker.add_task(all, at(&log_of(first)), inputs, program.moves_offsets());
                }
            }
        }
        let mut rate = |_| if random.random() { random.random_range(50..500) } else { 0 };
        let mut faults = std::array::from_fn(&mut rate);
        if program.moves_offsets() {
            // Offsets without an epoch cannot follow an input that loses its end.
            faults[11] = 0;
        }
        let remote_faults = [rate(0) / 10, rate(0), rate(0)];
        let sizes = [1, 200, 1 << 20];
        let budget = TaskBudget {
            pinned_bytes: sizes[random.random_range(0..3)],
            uncommitted_bytes: if random.random() { 2000 } else { 8 << 20 },
        };
        let processes = (0..nodes).map(|_| None).collect();
        let batch_max = match program {
            Program::Joined => 1,
            Program::Workers | Program::Weighted => [1, 4][random.random_range(0..2)],
            _ => [1, 10, 300][random.random_range(0..3)],
        };
        let pace_ms = [5, 50][random.random_range(0..2)];
        let begun = Instant::now();
        Self {
            random,
            begun,
            program,
            is_upgraded: false,
            partitions,
            budget,
            lengths: turns::Turns::new(seed),
            cluster,
            disks: Disks::new(seed, nodes),
            processes,
            sent: 0,
            batch_max,
            unsent: VecDeque::new(),
            preferred_leader: None,
            pace_ms,
            faults,
            remote_faults,
            restores: None,
        }
    }

    fn now(&self) -> Instant {
        self.begun + Duration::from_millis(self.cluster.0.lock().now)
    }

    fn start_process(&mut self, node: usize) {
        self.cluster.0.lock().nodes[node].is_up = true;
        let runtime = Runtime::manual(self.budget, self.disks.start(node));
        let logs = Arc::new(NodeLogs { node, cluster: self.cluster.clone() });
        let is_new = match self.program {
            Program::Upgraded => self.is_upgraded || self.random.random(),
            Program::Switched => self.is_upgraded && self.random.random(),
            _ => true,
        };
        let program = self.program.build_version(is_new);
        let pipeline = Pipeline::start(program, logs, &runtime).expect("all is there");
        self.processes[node] = Some(Process { runtime, pipeline });
    }

    fn crash(&mut self, node: usize) {
        self.processes[node] = None;
        self.cluster.0.lock().crash(node);
    }

    /// Whether a fault of this kind happens in this step.
    fn happens(&mut self, kind: usize) -> bool {
        let rate = self.faults[kind];
        rate > 0 && self.random.random_ratio(1, rate)
    }

    fn draw_faults(&mut self) {
        let node = self.random.random_range(0..self.processes.len());
        let lasting = [10, 300, 5000][self.random.random_range(0..3)];
        if self.disks.draw_faults(node, self.processes[node].is_some()) | self.happens(0) {
            self.crash(node);
        }
        if self.processes[node].is_none() && self.random.random_ratio(1, 50) {
            self.start(node);
        }
        let until = self.cluster.0.lock().now + self.random.random_range(1..=lasting);
        let happens: [bool; 12] = std::array::from_fn(|kind| kind > 0 && self.happens(kind));
        let other = self.random.random_range(0..self.processes.len());
        let arriving = self.random.random_range(0..4);
        let skew = self.random.random_range(-(DAY_MS as i64)..=DAY_MS as i64);
        self.draw_remote_faults(node, until);
        if happens[10] {
            self.suspend();
        }
        let state = &mut *self.cluster.0.lock();
        if happens[1] {
            state.nodes[node].frozen = until;
        }
        if happens[2] {
            state.nodes[node].cut = until;
        }
        if happens[3] {
            state.nodes[node].full = until;
        }
        if happens[4] {
            state.nodes[node].skew_ms = skew;
        }
        if happens[5] {
            state.disconnect(node, other, arriving);
        }
        if happens[6] {
            let at = self.random.random_range(0..state.partitions.len());
            state.elect(at, node);
        }
        // After this, a record that was sent a day earlier would be late.
        let is_quiet = state.partitions.iter().all(Partition::is_committed);
        if happens[7] && is_quiet && self.random.random_ratio(1, 10) {
            state.skip_time(DAY_MS);
        }
        // Records written again after a loss may be late compared with other partitions.
        if self.program == Program::Tables {
            let inputs = &state.topics[&TopicName::new("in")].1;
            if self.random.random_ratio(1, 20) {
                state.partitions[inputs[self.random.random_range(0..inputs.len())]].compact();
            }
        } else if self.program == Program::Weighted {
            state.draw_table_faults(&mut self.random, happens[11]);
        } else if happens[11]
            && !matches!(self.program, Program::Nested | Program::Timed | Program::Workers)
        {
            let sources = self.program.sources();
            let source = TopicName::new(sources[self.random.random_range(0..sources.len())]);
            let inputs = &state.topics[&source].1;
            let input = &mut state.partitions[inputs[self.random.random_range(0..inputs.len())]];
            let committed = input.truth().committed;
            let kept = committed - self.random.random_range(0..=committed.min(20));
            // Without a gap: if the log lost its end again in the same epoch, the checker would treat records
            // as read again that were not.
            input.lose(kept, 0);
        }
        if happens[8] {
            state.nodes[node].unreadable = until;
        }
        if happens[9] {
            let at = self.random.random_range(0..state.partitions.len());
            let leader = state.partitions[at].leader().filter(|_| self.random.random());
            let node = leader.unwrap_or(node);
            state.partitions[at].replicas[node].stuck = until + 10 * lasting;
            self.preferred_leader = Some((state.now + self.random.random_range(1..=1000), node));
        }
        // The old leader may not notice it where it is stuck.
        if let Some((_, node)) = self.preferred_leader.take_if(|(at, _)| *at <= state.now) {
            (0..state.partitions.len()).for_each(|at| state.elect(at, node));
        }
    }

    /// Suspends the machine with all nodes, while clients continue.
    fn suspend(&mut self) {
        // Records that arrive late in one topic or partition would be late compared with another one, and so
        // would records that wait even longer.
        let is_compared = self.program.sources().len() > 1
            || matches!(self.program, Program::Nested | Program::Workers);
        if is_compared || !self.unsent.is_empty() {
            return;
        }
        for _ in 0..20 {
            self.cluster.0.lock().now += self.random.random_range(1..=3000);
            let records = self.records();
            self.unsent.push_back(records);
        }
    }

    /// Sends records from a client.
    fn produce(&mut self) {
        let (tp, batch) = self.unsent.pop_front().unwrap_or_else(|| self.records());
        self.cluster.0.lock().produce(&tp, &batch);
    }

    /// A batch from a client.
    fn records(&mut self) -> (TopicPartition, Bytes) {
        let topics = self.program.sources();
        let topic = topics[self.random.random_range(0..topics.len())];
        // The keys of tables go out of use, or a later record would correct a wrong row.
        let is_table = matches!(self.program, Program::Tables | Program::Weighted);
        let first = if is_table { self.sent / (10 * self.batch_max) } else { 0 };
        let key = format!("k{}", first + self.random.random_range(0..7));
        let partition = partition_of_key(key.as_bytes(), self.partitions);
        let mut builder = BatchBuilder::new(Codec::None, None);
        let now = Timestamp(BEGUN_MS + self.cluster.0.lock().now as i64);
        for _ in 0..self.random.random_range(1..=self.batch_max) {
            let id = self.sent.saturating_sub(self.random.random_range(0..3));
            let value = format!("{}:{id}", self.sent);
            let is_tombstone = is_table && self.random.random_ratio(1, 3);
            let value = (!is_tombstone).then_some(value.as_bytes());
            builder.append(now, Some(key.as_bytes()), value, &[]);
            self.sent += 1;
        }
        let batch = builder.build(&BatchFields::default()).expect("nothing is compressed");
        (TopicPartition::new(TopicName::new(topic), partition), batch)
    }

    /// Gives the tasks up to `most` turns on each node, then checks the invariants.
    fn turns(&mut self, most: usize) -> Result<bool, String> {
        self.connect_nodes();
        self.spread_metadata();
        quotas::wake_due(&self.cluster);
        let mut is_idle = true;
        for (node, process) in self.processes.iter().enumerate() {
            let Some(process) = process else { continue };
            if !self.cluster.0.lock().works(node) {
                continue;
            }
            let now = self.now();
            let mut pick = |of| self.random.random_range(0..of);
            let mut turns = 0;
            while turns < most
                && process.runtime.give_turn(now, self.lengths.draw(), &mut pick).is_ok()
            {
                self.disks.check_turn(node, &process.runtime, &self.cluster);
                turns += 1;
            }
            is_idle &= turns < most;
        }
        let State { checker, partitions, .. } = &mut *self.cluster.0.lock();
        checker.apply_committed(partitions);
        checker.violation.take().map_or(Ok(is_idle), Err)
    }

    /// Compares the state of the tasks with their logs. No task has a reason to stop.
    fn check_tasks(&self) {
        if self.program == Program::Workers {
            self.check_inboxes();
        }
        for process in self.processes.iter().flatten() {
            process.runtime.visit_jobs(|job| {
                let Some(task) = job.task() else { return };
                let State { checker, partitions, .. } = &mut *self.cluster.0.lock();
                if task.is_stopped() {
                    checker.fail(format!("{}: its task has stopped", task.log()));
                }
                if let Some((at, rows)) = task.known() {
                    let at = at.map(|at| at.offset);
                    checker.compare(&task.log(), at, partitions, rows);
                }
            });
        }
    }

    fn run(&mut self) -> Result<(), String> {
        (0..self.processes.len()).for_each(|node| self.start(node));
        for step in 0..STEPS {
            if step == STEPS / 2 {
                self.run_quiet_phase()?;
            }
            let passed = if self.random.random_ratio(1, 20) { 200 } else { self.pace_ms };
            self.cluster.0.lock().now += self.random.random_range(1..=passed);
            self.draw_faults();
            self.draw_changes(step);
            self.restore_if_due(step)?;
            if self.program == Program::Workers {
                self.draw_worker_faults();
            }
            let often = if self.unsent.is_empty() { 1 + self.batch_max as u32 / 20 } else { 1 };
            if self.random.random_ratio(1, 3 * often) {
                self.produce();
            }
            self.cluster.0.lock().exchange();
            let most = self.random.random_range(0..8);
            self.turns(most)?;
            if step % 50 == 0 {
                self.check_tasks();
                let State { checker, partitions, .. } = &mut *self.cluster.0.lock();
                checker.measure(partitions);
            }
        }
        self.finish()
    }

    /// Checks that an input without contact to its leader does not count as silent, while nothing else
    /// happens.
    fn run_quiet_phase(&mut self) -> Result<(), String> {
        self.start_all();
        self.disks.end_faults();
        // Few records are sent, because delayed ones would be late.
        self.unsent.clear();
        {
            let state = &mut *self.cluster.0.lock();
            state.has_mid_turn_faults = false;
            let replicas = state.partitions.iter_mut().flat_map(|it| &mut it.replicas);
            replicas.for_each(|replica| replica.stuck = 0);
        }
        self.isolate_input();
        for _ in 0..150 {
            self.cluster.0.lock().now += self.random.random_range(1..=400);
            if self.random.random_ratio(1, 20) {
                self.produce();
            }
            self.cluster.0.lock().exchange();
            self.turns(10)?;
        }
        self.cluster.0.lock().has_mid_turn_faults = true;
        Ok(())
    }

    fn start_all(&mut self) {
        for node in 0..self.processes.len() {
            if self.processes[node].is_none() {
                self.start(node);
            }
        }
    }

    /// Ends all faults, except that one of several nodes may stay suspended forever, and waits until
    /// everything is processed.
    fn finish(&mut self) -> Result<(), String> {
        self.is_upgraded = true;
        self.disks.end_faults();
        if self.program == Program::Upgraded {
            (0..self.processes.len()).for_each(|node| self.crash(node));
        }
        self.start_all();
        let silent = self.random.random_range(0..2 * self.processes.len());
        for (node, machine) in self.cluster.0.lock().nodes.iter_mut().enumerate() {
            (machine.frozen, machine.cut, machine.full, machine.unreadable) = (0, 0, 0, 0);
            (machine.reads_cut, machine.reads_slow) = (0, 0);
            if node == silent && self.processes.len() > 1 {
                machine.frozen = u64::MAX;
            }
        }
        let end = {
            let mut state = self.cluster.0.lock();
            state.has_mid_turn_faults = false;
            state.service.down = 0;
            state.service.broken = 0;
            state.service.is_slow = false;
            state.service.jammed = 0;
            state.now + RECOVERY_MS_MAX
        };
        let mut checked = None;
        loop {
            let mut is_idle = true;
            for _ in 0..20 {
                self.cluster.0.lock().now += 50;
                self.cluster.0.lock().exchange();
                is_idle = self.turns(1000)?;
            }
            match self.program {
                Program::Workers => self.skip_poison(),
                Program::Weighted => self.produce_after_losses(),
                _ => {}
            }
            // The results are the same until something is committed, and most of this time is silence.
            let version = self.cluster.0.lock().version();
            checked.take_if(|(known, _)| *known != version);
            let (_, results) = checked.get_or_insert_with(|| (version, self.check_results()));
            let result = results.clone().and_then(|()| self.check_status());
            if result.is_ok() && is_idle {
                self.check_tasks();
                return self.turns(0).map(drop);
            }
            if self.cluster.0.lock().now > end {
                self.print_tasks();
                return result.and(Err("a task is never idle".to_owned()));
            }
        }
    }

    /// Prints the status of the tasks on all nodes that are running.
    fn print_tasks(&self) {
        for (node, process) in self.processes.iter().enumerate() {
            if let Some(process) = process.as_ref().filter(|_| self.cluster.0.lock().works(node)) {
                let tasks = process.pipeline.status_at(self.now()).tasks;
                let tasks = tasks.iter().map(|task| serde_json::to_string(task).unwrap());
                tasks.for_each(|task| println!("node {node}: {task}"));
            }
        }
    }

    /// Returns what is wrong or missing, if anything.
    fn check_results(&self) -> Result<(), String> {
        match self.program {
            program if program.is_changed() => self.check_changed(),
            Program::Workers => self.check_calls(),
            Program::Weighted => self.check_weighted(),
            Program::Tables => {
                let state = self.cluster.0.lock();
                state.checker.compare_tables(&state.partitions)
            }
            program => program.check(&self.found()),
        }
    }

    /// The committed records of a topic, in the order of each partition.
    fn committed(&self, topic: &str) -> Vec<Plain> {
        let state = self.cluster.0.lock();
        let partitions = state.topics[&TopicName::new(topic)].1.iter();
        let truth = partitions.map(|at| state.partitions[*at].truth());
        let found = truth.flat_map(|truth| records(truth.batches_from(Offset::ZERO)));
        found.map(|(_, record)| record).collect()
    }

    fn found(&self) -> Found {
        let of = |topic: &str| self.committed(topic);
        let traces = of("trace");
        // Records that were lost may have been read before.
        let read: BTreeSet<_> = traces.iter().map(Plain::number).collect();
        let inputs = self.program.sources().iter().map(|topic| {
            let kept = of(topic);
            let state = self.cluster.0.lock();
            let partitions = state.topics[&TopicName::new(topic)].1.iter();
            let lost = partitions.flat_map(|at| state.partitions[*at].lost());
            kept.into_iter().chain(lost.filter(|it| read.contains(it.number()))).collect()
        });
        Found {
            partitions: self.partitions,
            inputs: inputs.collect(),
            outputs: of("out"),
            traces,
            news: of("news"),
        }
    }
}

/// Runs one history. Returns what went wrong, if anything.
fn run(seed: u64) -> Result<(), String> {
    programs::begin();
    let mut world = World::new(seed);
    let result = world.run();
    result.map_err(|wrong| format!("{:?}: {wrong}", world.program))
}

fn number_in(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// The first draw of a history.
fn draw_program(seed: u64, random: &mut ChaCha8Rng) -> Program {
    match Program::ALL[random.random_range(0..Program::ALL.len())] {
        _ if weighted::has_seed(seed) => Program::Weighted,
        Program::Counts if random.random() => Program::Stateless,
        Program::Upgraded if random.random() => Program::Switched,
        Program::Dedup if random.random() => Program::Reset,
        Program::Nested if random.random() => Program::Timed,
        program => program,
    }
}

fn program_of(seed: u64) -> Program {
    draw_program(seed, &mut ChaCha8Rng::seed_from_u64(seed))
}

fn replay_command(seed: u64) -> String {
    format!("VLTAVA_SIM_SEED={seed} cargo test --workspace --lib each_record_is")
}

/// Seeds from `first` on. By default, they differ from run to run.
fn seeds_from(first: Option<u64>, count: u64) -> Vec<u64> {
    let name = std::env::var("VLTAVA_SIM_PROGRAM").ok();
    let only = name.map(|name| {
        let found = (0..2000).map(program_of).find(|program| format!("{program:?}") == name);
        found.expect("VLTAVA_SIM_PROGRAM is the name of a program")
    });
    let is_wanted = |seed: &u64| only.is_none_or(|only| only == program_of(*seed));
    let first = first.unwrap_or_else(|| RandomState::new().build_hasher().finish() >> 16);
    (first..u64::MAX).filter(is_wanted).take(count as usize).collect()
}

#[test]
fn each_record_is_processed_exactly_once_under_faults() {
    let seeds = match (number_in("VLTAVA_SIM_SEED"), number_in("VLTAVA_SIM_SEEDS")) {
        (first, Some(count)) => seeds_from(first, count),
        (Some(seed), None) => vec![seed],
        (None, None) => (0..SEEDS).chain(REGRESSION_SEEDS.iter().copied()).collect(),
    };
    // Not with `eprintln`, which the test harness holds back until the end.
    let report = |line: String| writeln!(std::io::stderr(), "{line}").unwrap();
    let queue = Mutex::new(seeds.iter().copied().enumerate());
    let failed = Mutex::new(Vec::new());
    let run_next = || {
        let (started, seed) = queue.lock().next()?;
        if seeds.len() > REPORTED_SEEDS && started % REPORTED_SEEDS == 0 {
            let all = seeds.len();
            let failures = failed.lock().len();
            report(format!(
                "{started} of {all} seeds started, {failures} failed; the next is {seed}"
            ));
        }
        let result = catch_unwind(|| run(seed)).unwrap_or_else(|panic| {
            Err(format!("{:?}: panic: {}", program_of(seed), panic_message(panic.as_ref())))
        });
        if let Err(wrong) = result {
            report(format!("{}: {wrong}", replay_command(seed)));
            failed.lock().push(seed);
        }
        Some(())
    };
    // A history shares nothing with those on other threads.
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| while run_next().is_some() {});
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

/// Each planted bug must be found within this many seeds.
const PLANTED_SEEDS_MAX: u64 = 300;

#[test]
fn planted_bugs_are_caught() {
    let (bugs, seeds) = match number_in("VLTAVA_SIM_SEEDS") {
        Some(seeds) => (Bug::ALL, seeds),
        None => (Bug::QUICK, PLANTED_SEEDS_MAX),
    };
    let only = std::env::var("VLTAVA_SIM_BUG").unwrap_or_default();
    let bugs = bugs.iter().filter(|bug| format!("{bug:?}").contains(&only));
    let mut missed = Vec::new();
    for bug in bugs {
        plant(Some(*bug));
        // Other programs cannot reveal these.
        let (fixed, others, only) = match bug {
            Bug::TablesReadNotWritten => (REGRESSION_SEEDS, 0..seeds, Some(Program::Tables)),
            Bug::BacklogNotRestored
            | Bug::TruncationNotCounted
            | Bug::MissedTombstonesIgnored
            | Bug::ReachedNotRestored
            | Bug::ResetHidesLoss
            | Bug::SkippedOffsetsIgnored => {
                (weighted::SEEDS, 2000..2000 + seeds, Some(Program::Weighted))
            }
            _ => (REGRESSION_SEEDS, 0..seeds, None),
        };
        let can_reveal = |seed: &u64| only.is_none_or(|only| only == program_of(*seed));
        let mut seeds = fixed.iter().copied().chain(others).filter(can_reveal);
        let caught = seeds.find_map(|seed| Some((seed, run(seed).err()?)));
        plant(None);
        match caught {
            Some((seed, wrong)) => println!("{bug:?}: seed {seed}: {wrong}"),
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "not caught in {seeds} seeds: {missed:?}");
}
