//! Simulates the way back from a disaster: one partition on three nodes that lose disks, volumes, bits and
//! metadata, and an operator who accepts every plan.
//!
//! **Real:** the logs and write-ahead files, Raft, the metadata image and its decisions, the plan of a
//! recovery, and the rules that admit an empty directory, replace a replica, and delete it or move it aside.
//! So are the repair of single batches and the truncation of a damaged log.
//!
//! **Modeled:** the order in which a node calls them, which is asynchronous in the product. The log of the
//! metadata is a list that is always available. Links and disk operations do not fail, and no fault occurs
//! while a plan is executed. A leader does not verify its log for a move, so moves remove only learners.

use std::path::Path;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::ClusterVersion;
use vltava_metadata::recovery::Plan;
use vltava_protocol::ids::{LeaderEpoch, Timestamp};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_replication::codec::{PeerFrame, decode, encode_contiguous};
use vltava_replication::replica::{Answer, Conditions};
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::log::{Durability, LogConfig, OFFSETS_SKIPPED};
use vltava_storage::wal::WalConfig;

use self::checker::{Checker, Record};
use self::ids::Ids;
use self::metadata::{Metadata, NODES, partition_of};
use self::node::{Broker, Machine, Settings};
use crate::checker::Violation;
use crate::coordinators::Outcome;
use crate::coverage::Coverage;

mod checker;
mod controller;
mod ids;
mod metadata;
mod node;

/// The number of actions in a history.
const ACTIONS: usize = 40;
/// Enough ticks for an election.
const ELECTION_TICKS: u32 = 30;
/// The most exchanges of messages in a tick. A transfer from a damaged leader would be repeated forever.
const EXCHANGES_MAX: usize = 12;

/// What happens to the cluster. The numbers are indexes of machines.
#[derive(Clone, Copy, Debug)]
enum Action {
    Write,
    /// An empty batch brings the log close to the next multiple of a billion.
    ApproachBillion,
    Stop(usize),
    Start(usize),
    /// The node responds, but does not open its replica before the next [`Action::Start`].
    StartSlowly(usize),
    FlipBit(usize),
    LoseDisk(usize),
    /// The node restarts with an empty directory, or with its volume if that was missing.
    SwapVolume(usize),
    LoseMetadata,
    Repair,
    PrintPlan,
    /// The operator accepts the last plan that was printed, however old it is.
    AcceptPlan,
    PrintAndAcceptPlan,
    /// The operator assigns the partition to the machines up to this one.
    Move(usize),
    CancelMove,
}

struct Simulation {
    rng: ChaCha8Rng,
    settings: Settings,
    machines: Vec<Machine>,
    /// The directories that the operator has moved aside, because their nodes could not start with them.
    kept_disks: Vec<SimDisk>,
    metadata: Metadata,
    checker: Checker,
    ids: Ids,
    /// The last plan that was printed, and the number of records that had been written by then.
    printed: Option<(Plan, u32)>,
    written: u32,
    last_leader_epoch: Option<LeaderEpoch>,
    actions: Vec<Action>,
    ticks: u64,
    coverage: Coverage,
}

/// Runs the two histories of a seed. A violation names the actions that led to it.
pub fn run(seed: u64) -> Outcome {
    let mut simulation = Simulation::new(seed, NODES.len());
    let mut result = simulation.live();
    if result.is_ok() {
        let Simulation { ticks, coverage, .. } = simulation;
        simulation = Simulation { ticks, coverage, ..Simulation::new(seed, 1) };
        result = simulation.interrupt_move();
    }
    let Simulation { actions, ticks, coverage, .. } = simulation;
    let violation = result.err().map(|it| Violation(format!("{it}, after {actions:?}")));
    Outcome { steps: ticks, coverage, violation, scenario: Vec::new() }
}

impl Simulation {
    fn new(seed: u64, replicas_max: usize) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let log = LogConfig {
            segment_bytes: rng.random_range(700..2_000),
            index_interval_bytes: 200,
            durability: Durability::Fsync,
            ..LogConfig::default()
        };
        let wal = WalConfig {
            first_file_bytes: 16 << 10,
            file_bytes: 16 << 10,
            files_max: 3,
            // A replay of the write-ahead files undoes the damage of the batches that they contain.
            write_bytes_max: if rng.random_bool(0.8) { 16 } else { 1_000 },
            salt: seed,
            ..WalConfig::default()
        };
        let later = if seed.is_multiple_of(3) { ClusterVersion::V6 } else { ClusterVersion::V7 };
        let version = if rng.random_bool(0.3) { ClusterVersion::FIRST } else { later };
        let replicas = rng.random_range(1..=5_usize).min(replicas_max);
        Self {
            settings: Settings { log, wal, seed },
            machines: NODES.map(|id| Machine::new(id, SimDisk::new(seed))).into(),
            kept_disks: Vec::new(),
            metadata: Metadata::new(version, replicas),
            checker: Checker::default(),
            ids: Ids::default(),
            printed: None,
            written: 0,
            last_leader_epoch: None,
            actions: Vec::new(),
            ticks: 0,
            coverage: Coverage::default(),
            rng,
        }
    }

    fn live(&mut self) -> Result<(), Violation> {
        self.start_all();
        self.pass(ELECTION_TICKS)?;
        if self.rng.random_bool(0.5) {
            self.step(Action::ApproachBillion)?;
        }
        for _ in 0..ACTIONS {
            let action = self.choose();
            self.step(action)?;
        }
        self.start_all();
        self.pass(ELECTION_TICKS)?;
        for action in [Action::Repair, Action::PrintAndAcceptPlan, Action::Write] {
            self.step(action)?;
        }
        self.ids.assign(&self.metadata.image)?;
        let is_led = self.leader().is_some();
        self.coverage.hit(if is_led { "ends with a leader" } else { "ends without a leader" });
        self.check_leader()
    }

    /// A move from a single replica is canceled or changed. Until then, the node that is down keeps the other
    /// new replica a learner, although that has all records.
    fn interrupt_move(&mut self) -> Result<(), Violation> {
        use Action::{CancelMove, FlipBit, Move, Start, Stop, Write};
        self.start_all();
        self.pass(ELECTION_TICKS)?;
        let faults = [Write, FlipBit(0), FlipBit(0), FlipBit(1), Stop(1), Start(1)];
        let faults = [(); 3].map(|()| faults[self.rng.random_range(0..faults.len())]);
        let change = [CancelMove, Move(0), Move(1)][self.rng.random_range(0..3)];
        let beginning = [Write, Write, Stop(2), Move(2), Write];
        for action in beginning.into_iter().chain(faults).chain([change, Start(1), Start(2)]) {
            self.step(action)?;
        }
        let remaining = self.checker.intact_on(std::iter::once(&self.machines[0].disk));
        if partition_of(&self.metadata.image).replicas.len() == 1
            && remaining != self.checker.intact_on(self.disks())
        {
            self.coverage.hit("removed learner has the last intact copy");
        }
        self.check_leader()
    }

    fn choose(&mut self) -> Action {
        let at = self.rng.random_range(0..NODES.len());
        let is_led = self.leader().is_some();
        // Before version 6, nothing bounds the offsets that a lagging replica has missed.
        let has_bound = self.metadata.image.version >= ClusterVersion::V6;
        match self.rng.random_range(0..100_u32) {
            0..30 if is_led => Action::Write,
            0..8 => Action::PrintAndAcceptPlan,
            8..12 => Action::PrintPlan,
            12..18 => Action::AcceptPlan,
            30..42 => Action::Stop(at),
            42..46 => Action::StartSlowly(at),
            46..58 => Action::FlipBit(at),
            58..61 => Action::LoseDisk(at),
            61..65 => Action::SwapVolume(at),
            65..67 => Action::LoseMetadata,
            67..69 if has_bound => Action::ApproachBillion,
            69..77 => Action::Repair,
            _ => Action::Start(at),
        }
    }

    fn step(&mut self, action: Action) -> Result<(), Violation> {
        self.actions.push(action);
        match action {
            Action::Write => (0..self.rng.random_range(1..5_u32)).for_each(|_| self.write()),
            Action::ApproachBillion => self.approach_billion(),
            Action::Stop(at) => self.stop(at),
            Action::Start(at) => self.start(at, false),
            Action::StartSlowly(at) => {
                self.stop(at);
                self.start(at, true);
            }
            Action::FlipBit(at) => self.flip_bit(at),
            Action::LoseDisk(at) => self.lose_disk(at),
            Action::SwapVolume(at) => self.swap_volume(at),
            Action::LoseMetadata => {
                self.ids.assign(&self.metadata.image)?;
                self.lose_metadata();
            }
            Action::Repair => (0..NODES.len()).for_each(|at| self.repair(at)),
            Action::Move(last) => self.reassign(Some(NODES[..=last].to_vec())),
            Action::CancelMove => self.reassign(None),
            Action::PrintPlan => self.print_plan(),
            Action::AcceptPlan => self.accept_plan()?,
            Action::PrintAndAcceptPlan => {
                self.print_plan();
                self.accept_plan()?;
            }
        }
        let ticks = self.rng.random_range(3..ELECTION_TICKS);
        self.pass(ticks)?;
        self.admit();
        let intact = self.checker.intact_on(self.disks());
        self.checker.check_nothing_deleted(intact)
    }

    fn write(&mut self) {
        let number = self.written;
        let Some(at) = self.leader() else { return };
        let Some((replica, output)) = self.machines[at].replica_mut() else { return };
        let batch = checker::batch(number, &BatchFields::default());
        let header = BatchHeader::parse(&batch).expect("the builder makes whole batches");
        if let Ok(info) =
            replica.append(Conditions::default(), &batch, &header, Timestamp(0), output)
        {
            replica.wait(&info, 1, || Record { number, info });
            self.written += 1;
        }
    }

    fn approach_billion(&mut self) {
        let distance = self.rng.random_range(2..12_i64);
        let Some(at) = self.leader() else { return };
        let Some((replica, output)) = self.machines[at].replica_mut() else { return };
        let end = replica.view().read().log_end_offset.0;
        let delta = (OFFSETS_SKIPPED - end % OFFSETS_SKIPPED - distance).max(0) as i32;
        let batch = BatchBuilder::new(Codec::None, None)
            .build_spanning(&BatchFields::default(), delta)
            .expect("nothing is compressed");
        let header = BatchHeader::parse(&batch).expect("the builder makes whole batches");
        if replica.append(Conditions::default(), &batch, &header, Timestamp(0), output).is_ok() {
            self.coverage.hit("offsets near a multiple of a billion");
        }
    }

    fn stop(&mut self, at: usize) {
        self.machines[at].stop();
        self.wake_all();
    }

    fn start_all(&mut self) {
        (0..NODES.len()).for_each(|at| self.start(at, false));
    }

    /// If the node rejects its directory, the operator moves that aside, as the error advises.
    fn start(&mut self, at: usize, is_slow: bool) {
        let machine = &mut self.machines[at];
        while let Err(reason) = machine.start(&self.settings, &self.metadata.image) {
            self.coverage.hit(reason);
            let empty = SimDisk::new(self.settings.seed);
            self.kept_disks.push(std::mem::replace(&mut machine.disk, empty));
        }
        if let Some(broker) = &mut machine.broker {
            broker.is_slow = is_slow;
        }
        self.follow();
    }

    fn flip_bit(&mut self, at: usize) {
        let was_running = self.machines[at].broker.is_some();
        self.stop(at);
        let wants_segment = self.rng.random_bool(0.7);
        let before = self.machines[at].disk.tree();
        let mut files: Vec<_> = before.iter().collect();
        files.retain(|(path, _)| !wants_segment || checker::is_segment(path));
        if !files.is_empty() {
            // A start finds damage mostly at the end of a log.
            let is_at_end = wants_segment && self.rng.random_bool(0.5);
            let chosen =
                if is_at_end { files.len() - 1 } else { self.rng.random_range(0..files.len()) };
            let (path, content) = files[chosen];
            let last = content.iter().rposition(|byte| *byte != 0).unwrap_or_default() as u64;
            let first = if is_at_end { last.saturating_sub(80) } else { 0 };
            let position = self.rng.random_range(first..=last);
            if self.machines[at].disk.corrupt(path, position) {
                self.coverage.hit(flip_name(path));
                // A log that has continued shares its files with its abandoned copy, as hard links.
                for (name, after) in self.machines[at].disk.tree() {
                    if before.get(&name) != Some(&after) {
                        self.checker.on_flip(&name, position);
                    }
                }
                self.checker.on_destruction(self.checker.intact_on(self.disks()));
            }
        }
        if was_running {
            self.start(at, false);
        }
    }

    fn lose_disk(&mut self, at: usize) {
        self.coverage.hit("fault: lost disk");
        self.stop(at);
        self.machines[at].disk = SimDisk::new(self.settings.seed);
        self.checker.on_destruction(self.checker.intact_on(self.disks()));
        self.start(at, false);
    }

    fn swap_volume(&mut self, at: usize) {
        self.stop(at);
        let machine = &mut self.machines[at];
        if let Some(volume) = machine.unmounted.take() {
            self.coverage.hit("volume returns");
            self.kept_disks.push(std::mem::replace(&mut machine.disk, volume));
        } else {
            self.coverage.hit("fault: empty volume");
            let empty = SimDisk::new(self.settings.seed);
            machine.unmounted = Some(std::mem::replace(&mut machine.disk, empty));
        }
        self.start(at, false);
    }

    /// The operator recovers the metadata from a copy that lacks its newest records.
    fn lose_metadata(&mut self) {
        self.coverage.hit("fault: lost metadata");
        let running: Vec<_> =
            (0..NODES.len()).filter(|at| self.machines[*at].broker.is_some()).collect();
        self.machines.iter_mut().for_each(Machine::stop);
        self.metadata.lose(self.rng.random_range(0..3));
        for at in running {
            self.start(at, false);
        }
    }

    /// Lets all nodes apply the newest metadata.
    fn follow(&mut self) {
        for broker in self.machines.iter_mut().filter_map(|it| it.broker.as_mut()) {
            broker.follow(&self.metadata, &self.settings, &mut self.coverage);
        }
        self.wake_all();
    }

    /// Stands for the notice that a node has gone or returned, without which a group keeps resting.
    fn wake_all(&mut self) {
        for (replica, output) in self.machines.iter_mut().filter_map(Machine::replica_mut) {
            replica.on_peer_back(output);
        }
    }

    fn pass(&mut self, ticks: u32) -> Result<(), Violation> {
        for _ in 0..ticks {
            self.ticks += 1;
            for (replica, output) in self.machines.iter_mut().filter_map(Machine::replica_mut) {
                replica.tick(|_| false, output);
            }
            self.exchange()?;
            self.reconcile();
            let epoch = self.leader().and_then(|at| self.machines[at].replica()?.leading());
            if epoch.is_some() && epoch != self.last_leader_epoch {
                self.last_leader_epoch = epoch;
                self.check_leader()?;
            }
        }
        for replica in self.machines.iter().filter_map(Machine::replica) {
            self.checker.observe(replica)?;
        }
        Ok(())
    }

    /// Flushes all disks and delivers all messages, until the nodes are idle.
    fn exchange(&mut self) -> Result<(), Violation> {
        for _ in 0..EXCHANGES_MAX {
            let mut messages = Vec::new();
            for broker in self.machines.iter_mut().filter_map(|it| it.broker.as_mut()) {
                broker.flush();
                messages.extend(broker.output.messages.drain(..));
                for (record, answer) in broker.output.answers.drain(..) {
                    if answer == Answer::Committed {
                        self.coverage.hit("record acknowledged");
                        self.checker.on_acknowledged(record)?;
                        if let Some(replica) = &broker.replica
                            && self.ids.initialize(record, &replica.view().read())?
                        {
                            self.coverage.hit("producer id retired");
                        }
                    }
                }
            }
            if messages.is_empty() {
                break;
            }
            // The decoder verifies the checksums of the batches.
            let frame =
                PeerFrame { broker_epoch: 1, sent_at: Timestamp(0), messages, leaders: Vec::new() };
            let mut bytes = encode_contiguous(&frame);
            let Ok(Some(frame)) = decode(&mut bytes) else { continue };
            for message in frame.messages {
                let mut replicas = self.machines.iter_mut().filter_map(Machine::replica_mut);
                if let Some((replica, output)) = replicas.find(|(it, _)| it.id() == message.to)
                    && replica.step(message, output).is_err()
                {
                    self.coverage.hit("peer message refused");
                }
            }
        }
        Ok(())
    }

    fn check_leader(&mut self) -> Result<(), Violation> {
        let log = self.leader().and_then(|at| self.machines[at].replica()?.log());
        let Some(log) = log else { return Ok(()) };
        if self.checker.check_readable(log)? > 0 {
            self.coverage.hit("leader has damaged records");
        }
        Ok(())
    }

    /// The index of the machine that leads in the newest epoch.
    fn leader(&self) -> Option<usize> {
        let leading = |(at, machine): (usize, &Machine)| Some((machine.replica()?.leading()?, at));
        self.machines.iter().enumerate().filter_map(leading).max().map(|(_, at)| at)
    }

    /// The nodes that run with the directory that the metadata knows.
    fn members(&self) -> impl Iterator<Item = &Broker> {
        let brokers = self.machines.iter().filter_map(|it| it.broker.as_ref());
        brokers.filter(|it| it.is_member_of(&self.metadata.image))
    }

    fn disks(&self) -> impl Iterator<Item = &SimDisk> {
        let used =
            self.machines.iter().flat_map(|it| std::iter::once(&it.disk).chain(&it.unmounted));
        used.chain(&self.kept_disks)
    }
}

fn flip_name(path: &Path) -> &'static str {
    match path.extension().and_then(std::ffi::OsStr::to_str) {
        Some("log") => "fault: bit in a segment",
        Some("wal") => "fault: bit in a write-ahead file",
        _ => "fault: bit in an index or another side file",
    }
}
