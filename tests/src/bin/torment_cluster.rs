//! Runs a cluster of four brokers under many kinds of faults, with producers and a consumer group.
//!
//! ```text
//! torment_cluster --minutes 60             new seeds
//! torment_cluster --minutes 5 --seed 42    the same faults again, but with other timing
//! ```
//!
//! Nodes are killed (one or several), stopped in order, suspended, wiped, or drained and brought back, and
//! partitions are moved, in random order and also several at once. After each fault, clients must make
//! progress, every group must have a coordinator, every acknowledged record must be there, once and in order,
//! and no commit of the group may be lost.

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use libtest_mimic::Failed;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{Cluster, RawClient, Tested, broker, process, report, requests};

/// One more than the replicas of a partition.
const NODES: usize = 4;
const REPLICAS: usize = 3;
const OFFSETS: &str = "__consumer_offsets";
/// How long a command may take.
const TIMEOUT: Duration = Duration::from_mins(3);
/// The number of faults in a round. Then there are new topics, to keep audits short.
const TORMENTS: u32 = 10;

/// Torments a cluster with faults while clients use it.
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
enum Torment {
    Kill,
    KillLeader,
    KillTwo,
    KillAll,
    Terminate,
    StandStill,
    Wipe,
    Drain,
    DrainAndKill,
    Move,
}

const ALL: [Torment; 10] = [
    Torment::Kill,
    Torment::KillLeader,
    Torment::KillTwo,
    Torment::KillAll,
    Torment::Terminate,
    Torment::StandStill,
    Torment::Wipe,
    Torment::Drain,
    Torment::DrainAndKill,
    Torment::Move,
];

fn main() -> ExitCode {
    if broker::is_asked_for() {
        return vltava_tests::under_test::main();
    }
    let arguments = Arguments::parse();
    let seed = arguments.seed.unwrap_or_else(|| uuid::Uuid::new_v4().as_u64_pair().0 >> 16);
    match report::capture(|| run(arguments.minutes, seed)) {
        Ok(rounds) => {
            println!(
                "{rounds} rounds of {TORMENTS} torments from seed {seed}: nothing lost, nothing twice"
            );
            ExitCode::SUCCESS
        }
        Err(failed) => {
            println!("seed {seed} fails: {}", failed.message().unwrap_or("it"));
            ExitCode::FAILURE
        }
    }
}

fn run(minutes: f64, seed: u64) -> Tested<u32> {
    let end = Instant::now() + Duration::from_secs_f64(minutes * 60.0);
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let binary = std::env::current_exe()?;
    let mut cluster = Cluster::start(binary.to_str().ok_or("paths are UTF-8 here")?, NODES)?;
    let mut rounds = 0;
    while Instant::now() < end {
        let mut busy = LoadedCluster::start(cluster)?;
        for _ in 0..TORMENTS {
            let torment = ALL[random.random_range(0..ALL.len())];
            println!("round {rounds}: {torment:?} after {} records", busy.count());
            apply(&mut busy, torment, &mut random)?;
            busy.await_progress()?;
            busy.cluster.await_coordinators()?;
            busy.audit()?;
            std::thread::sleep(Duration::from_millis(random.random_range(0..2_000)));
        }
        cluster = busy.finish()?;
        rounds += 1;
    }
    Ok(rounds)
}

fn apply(busy: &mut LoadedCluster, torment: Torment, random: &mut ChaCha8Rng) -> Tested {
    let any = random.random_range(1..=NODES);
    let other = any % NODES + 1;
    let pause = Duration::from_millis(random.random_range(0..3_000));
    match torment {
        Torment::Kill => {
            busy.cluster.node(any).kill9()?;
            std::thread::sleep(pause);
            busy.cluster.node(any).restart()
        }
        Torment::KillLeader => {
            let leader = busy.cluster.leader(&busy.topics[0], 0)?;
            busy.cluster.node(leader).kill9()?;
            // The others must continue alone.
            busy.await_progress()?;
            busy.cluster.node(leader).restart()
        }
        Torment::KillTwo => {
            busy.cluster.node(any).kill9()?;
            busy.cluster.node(other).kill9()?;
            std::thread::sleep(pause);
            busy.cluster.restart(&[any, other])
        }
        Torment::KillAll => {
            let nodes: Vec<_> = (1..=NODES).collect();
            nodes.iter().try_for_each(|node| busy.cluster.node(*node).kill9())?;
            busy.cluster.restart(&nodes)
        }
        Torment::Terminate => {
            busy.cluster.node(any).terminate()?;
            std::thread::sleep(pause);
            busy.cluster.node(any).restart()
        }
        Torment::StandStill => {
            busy.cluster.node(any).freeze()?;
            std::thread::sleep(pause * 3);
            busy.cluster.node(any).thaw()
        }
        Torment::Wipe => {
            // Three replicas do not survive the loss of two disks at once.
            busy.await_in_sync()?;
            busy.cluster.await_in_sync(OFFSETS, REPLICAS)?;
            busy.cluster.node(any).wipe()?;
            busy.cluster.node(any).restart()?;
            busy.await_in_sync()
        }
        Torment::Drain => {
            cluster_command(&busy.cluster.bootstrap(), "drain", any)?;
            busy.await_progress()?;
            cluster_command(&busy.cluster.bootstrap(), "undrain", any)
        }
        Torment::DrainAndKill => {
            let bootstrap = busy.cluster.bootstrap();
            let draining = std::thread::spawn(move || cluster_command(&bootstrap, "drain", any));
            std::thread::sleep(pause);
            busy.cluster.node(other).kill9()?;
            busy.cluster.node(other).restart()?;
            draining.join().map_err(|_| "the command panicked")??;
            cluster_command(&busy.cluster.bootstrap(), "undrain", any)
        }
        Torment::Move => {
            let topics = [&*busy.topics[0], &busy.topics[1], OFFSETS];
            topics.into_iter().try_for_each(|topic| shuffle(&busy.cluster, topic, random))
        }
    }
}

fn cluster_command(bootstrap: &str, what: &str, node: usize) -> Tested {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["cluster", what, &node.to_string(), "--bootstrap", bootstrap]);
    process::succeed(&mut command, b"", TIMEOUT).map(drop)
}

/// Moves every partition of a topic to random nodes.
fn shuffle(cluster: &Cluster, topic: &str, random: &mut ChaCha8Rng) -> Tested {
    let partitions = (0..cluster.partitions(topic)?.len() as i32).map(|index| {
        let first = random.random_range(0..NODES);
        let nodes = (first..first + REPLICAS).map(|node| BrokerId((node % NODES) as i32 + 1));
        ReassignablePartition::default()
            .with_partition_index(index)
            .with_replicas(Some(nodes.collect()))
    });
    let topic = ReassignableTopic::default()
        .with_name(requests::topic_name(topic))
        .with_partitions(partitions.collect());
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let answer = RawClient::connect(&cluster.bootstrap())?.call(0, &request)?;
    let partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
    match partitions.map(|partition| partition.error_code).find(|code| *code != 0) {
        None => Ok(()),
        Some(code) => Err(Failed::from(format!("a partition does not move: {code}"))),
    }
}
