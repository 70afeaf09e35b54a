//! Runs one broker under many kinds of faults, with producers and a consumer group.
//!
//! ```text
//! chaos_node --minutes 60             new seeds
//! chaos_node --minutes 5 --seed 42    the same faults again, but with other timing
//! ```
//!
//! A round creates topics and starts idempotent producers and a group. Then it causes faults in random order,
//! also several at once: the disk fills up and gets space again; the broker is killed, stopped, or suspended;
//! its file system turns read-only; the clock is set; its connections are used up; and a copy of its
//! directory with a flipped bit is started next to it. After each fault, and at the end of a round, every
//! acknowledged record must be there, once and in order, and no commit of the group may be lost. If other
//! files fill the disk to the last byte, a starting broker may need some space first.
//!
//! Needs root, to mount a small file system.
#![allow(clippy::disallowed_methods, reason = "it does to files what a machine does")]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use libtest_mimic::Failed;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::load::{self, Load};
use vltava_tests::harness::members::Members;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Tested, Volume, broker, paths, process, requests,
};

/// The write-ahead files may use half of it.
const VOLUME_BYTES: u64 = 640 << 20;
const PARTITIONS: i32 = 2;
const PRODUCERS: u32 = 3;
const MEMBERS: usize = 3;
/// The number of faults in a round. Then its topics are deleted, to keep audits short.
const FAULTS: u32 = 12;
/// The most by which the clock is set ahead of the clients: after a day, idempotent producers expire. It is
/// never set behind them, because records from the future are rejected.
const CLOCK_MS_MAX: i64 = 20 * 3_600_000;
/// How long the broker may take to recover after the last fault.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Injects faults into one broker while clients use it.
#[derive(Parser)]
struct Arguments {
    /// Stop after this many minutes, at the end of a round.
    #[arg(long, default_value_t = 5.0)]
    minutes: f64,
    /// The seed for the choice of faults; random by default.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    FullDisk,
    SpaceAgain,
    Kill,
    KillTwice,
    Terminate,
    StandStill,
    ReadOnly,
    ClockJump,
    IdleConnections,
    ChangedBit,
}

const ALL: [Fault; 10] = [
    Fault::FullDisk,
    Fault::SpaceAgain,
    Fault::Kill,
    Fault::KillTwice,
    Fault::Terminate,
    Fault::StandStill,
    Fault::ReadOnly,
    Fault::ClockJump,
    Fault::IdleConnections,
    Fault::ChangedBit,
];

struct Machine {
    broker: Broker,
    volume: Volume,
    /// The volume that holds the image of the other one; unmounted after it.
    _below: Volume,
    random: ChaCha8Rng,
}

fn main() -> ExitCode {
    if broker::is_asked_for() {
        return vltava_tests::under_test::main();
    }
    let arguments = Arguments::parse();
    let seed = arguments.seed.unwrap_or_else(|| uuid::Uuid::new_v4().as_u64_pair().0 >> 16);
    let end = Instant::now() + Duration::from_secs_f64(arguments.minutes * 60.0);
    let mut machine = match Machine::start(seed) {
        Ok(machine) => machine,
        Err(failed) => {
            eprintln!("{}", failed.message().unwrap_or("it does not start"));
            return ExitCode::FAILURE;
        }
    };
    let mut rounds = 0;
    while Instant::now() < end {
        if let Err(failed) = machine.round(rounds) {
            println!("seed {seed}, round {rounds} fails: {}", failed.message().unwrap_or("it"));
            println!("--- standard error of the broker\n{}", machine.broker.stderr_tail());
            return ExitCode::FAILURE;
        }
        rounds += 1;
    }
    println!("{rounds} rounds of {FAULTS} faults from seed {seed}: nothing lost, nothing twice");
    ExitCode::SUCCESS
}

impl Machine {
    fn start(seed: u64) -> Tested<Self> {
        let below = Volume::tmpfs(VOLUME_BYTES + (64 << 20))?;
        let volume = Volume::ext4(&below.path(), VOLUME_BYTES)?;
        let binary = std::env::current_exe()?;
        let options = BrokerOptions::new(binary.to_str().ok_or("paths are UTF-8 here")?)
            .data_dir(&volume.path().join("data"))
            .stable_port()?;
        let broker = Broker::start(options)?;
        Ok(Self { broker, volume, _below: below, random: ChaCha8Rng::seed_from_u64(seed) })
    }

    fn round(&mut self, number: u32) -> Tested {
        let topics = {
            let mut client = RawClient::connect(self.broker.bootstrap())?;
            let mut create = |durability| {
                let configs = [("segment.bytes", "1048576"), ("durability", durability)];
                requests::create_topic(&mut client, durability, PARTITIONS, &configs)
            };
            vec![create("fsync")?, create("page-cache")?]
        };
        let load = Load::start(self.broker.bootstrap(), &topics, PARTITIONS, PRODUCERS)?;
        let group = format!("group-{number}");
        let members = Members::start(self.broker.bootstrap(), &group, &topics, MEMBERS)?;
        load.await_more(100, TIMEOUT)?;
        for _ in 0..FAULTS {
            let fault = ALL[self.random.random_range(0..ALL.len())];
            println!("round {number}: {fault:?} after {} records", load.count());
            let acknowledged = load.acknowledged();
            let committed = members.committed();
            self.inject(fault)?;
            let audit = || {
                load::audit(self.broker.bootstrap(), &topics, PARTITIONS, &acknowledged)?;
                members.audit(self.broker.bootstrap(), &committed)
            };
            if let Err(failed) = audit() {
                if !self.filler().exists() {
                    return Err(failed);
                }
                self.free_space()?;
                audit()?;
            }
            // Nothing can happen while the disk stays full.
            if self.random.random_ratio(1, 3) {
                self.free_space()?;
            }
            std::thread::sleep(Duration::from_millis(self.random.random_range(0..3_000)));
        }
        self.free_space()?;
        load.await_more(100, TIMEOUT)?;
        let acknowledged = load.finish()?;
        load::audit(self.broker.bootstrap(), &topics, PARTITIONS, &acknowledged)?;
        let places = acknowledged.iter().map(|it| (it.topic, it.partition, it.offset)).collect();
        members.await_read(&places, TIMEOUT)?;
        members.audit(self.broker.bootstrap(), &members.committed())?;
        members.finish()?;
        for topic in &topics {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["topic", "delete", topic, "--bootstrap", self.broker.bootstrap()]);
            process::succeed(&mut command, b"", TIMEOUT)?;
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Tested {
        match fault {
            Fault::FullDisk => fill(&self.filler()),
            Fault::SpaceAgain => self.free_space(),
            Fault::Kill => self.broker.restart(),
            Fault::KillTwice => {
                self.broker.restart()?;
                self.broker.restart()
            }
            Fault::Terminate => {
                self.broker.terminate()?;
                self.broker.restart()
            }
            Fault::StandStill => {
                self.broker.freeze()?;
                std::thread::sleep(Duration::from_millis(self.random.random_range(100..12_000)));
                self.broker.thaw()
            }
            Fault::ReadOnly => {
                // Everything that is only in memory would be lost, as in a power failure.
                self.broker.freeze()?;
                self.volume.turn_read_only()?;
                self.broker.thaw()?;
                std::thread::sleep(Duration::from_millis(self.random.random_range(100..3_000)));
                self.broker.kill9()?;
                self.volume.remount()?;
                self.broker.restart()
            }
            Fault::ClockJump => {
                let ahead_ms = self.random.random_range(0..CLOCK_MS_MAX);
                self.broker.next_environment("VLTAVA_CLOCK_AHEAD_MS", &ahead_ms.to_string());
                self.broker.restart()
            }
            Fault::IdleConnections => {
                let connect = |_| RawClient::connect(self.broker.bootstrap());
                let idle = (0..500).map(connect).collect::<Tested<Vec<_>>>()?;
                std::thread::sleep(Duration::from_secs(1));
                drop(idle);
                Ok(())
            }
            Fault::ChangedBit => self.start_damaged_copy(),
        }
    }

    fn filler(&self) -> PathBuf {
        self.volume.path().join("filler")
    }

    fn free_space(&self) -> Tested {
        match std::fs::remove_file(self.filler()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Starts a copy of the current directory with one flipped bit. The broker must either reject it with a
    /// one-line error or serve it, and must never panic.
    fn start_damaged_copy(&mut self) -> Tested {
        let copy = paths::fresh("copy")?;
        self.broker.freeze()?;
        let files = copy_files(self.broker.data_dir(), copy.path());
        self.broker.thaw()?;
        let files = files?;
        let path = &files[self.random.random_range(0..files.len())];
        let mut bytes = std::fs::read(path)?;
        if !bytes.is_empty() {
            let at = self.random.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.random.random_range(0..8);
            std::fs::write(path, bytes)?;
        }
        let binary = std::env::current_exe()?;
        let options = BrokerOptions::new(binary.to_str().ok_or("paths are UTF-8 here")?);
        let said = match Broker::start(options.data_dir(copy.path())) {
            Ok(mut broker) => {
                broker.terminate()?;
                broker.stderr_tail()
            }
            Err(rejected) => rejected.message().unwrap_or_default().to_owned(),
        };
        if said.contains("panicked") {
            let path = path.display();
            return Err(Failed::from(format!("a bit of {path} makes a copy panic: {said}")));
        }
        Ok(())
    }
}

/// Writes a file until the disk is full.
fn fill(path: &Path) -> Tested {
    let mut file = std::fs::File::create(path)?;
    let block = vec![b'x'; 64 << 10];
    while file.write_all(&block).is_ok() {}
    Ok(())
}

/// Copies a directory. Returns the paths of the copied files.
fn copy_files(from: &Path, to: &Path) -> Tested<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            std::fs::create_dir_all(&target)?;
            files.extend(copy_files(&entry.path(), &target)?);
        } else {
            std::fs::copy(entry.path(), &target)?;
            files.push(target);
        }
    }
    Ok(files)
}
