//! The cost of backups on three nodes: the latency of producers, the duration of freezes, and the time to
//! back up and to restore. Each part has its own cluster and store, and prints its figures at once.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde_json::Value;
use tempfile::TempDir;
use vltava_benches::fixtures::{self, Values};
use vltava_kit::requests::unique;
use vltava_kit::{Cluster, process};
use vltava_protocol::record::compression::Codec;

use super::NODES;
use super::small_batches::{BATCH_BYTES, PARTITIONS, RECORD_BYTES, TOPIC, produce, requests};
use crate::client::{Client, until_served};
use crate::compare::loads::open_loop::milliseconds;
use crate::compare::wire::Wire;
use crate::error::{BenchError, foreign};
use crate::vltava::{find_or_build, scratch};

const INTERVAL_MS: u32 = 10_000;
const WARM_UP: Duration = Duration::from_secs(5);
/// The number of points whose freezes are measured.
const POINTS: usize = 20;
const FREEZE_METRIC: &str = "vltava_backup_freeze_duration_seconds";
/// The partitions of one topic, so that no request takes long.
const TOPIC_PARTITIONS_MAX: u32 = 1000;
const LARGE_BATCH_BYTES: usize = 512 << 10;
const COMMAND_TIMEOUT: Duration = Duration::from_hours(1);

/// How to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The duration of each of the four runs that measure the latency; 0 skips them.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The number of partitions at which freezes are measured; 0 skips that.
    #[arg(long, default_value_t = 1000)]
    partitions: u32,
    /// The size of the restored topic; 0 skips the restore. The disk needs four times as much.
    #[arg(long, default_value_t = 1)]
    gibibytes: u64,
    /// An S3 bucket to use instead of a temporary directory. The backups stay in it.
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// A setting of all nodes. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not
    /// exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    if options.seconds > 0 {
        println!("| backup.interval.ms | complete points | ack p50, ms | p99 | p99.9 | max |");
        println!("|{}", " --- |".repeat(6));
        // In this order, a drift of the machine's speed cancels out.
        for interval_ms in [0, INTERVAL_MS, INTERVAL_MS, 0] {
            latency(&Setup::new(options)?, interval_ms, Duration::from_secs(options.seconds))?;
        }
    }
    if options.partitions > 0 {
        freezes(&Setup::new(options)?, options.partitions)?;
    }
    if options.gibibytes > 0 {
        restore(&Setup::new(options)?, options.gibibytes)?;
    }
    Ok(())
}

fn latency(setup: &Setup, interval_ms: u32, length: Duration) -> Result<(), BenchError> {
    let (cluster, batch) = (setup.start()?, batch(BATCH_BYTES));
    let requests = requests(&create(&cluster, TOPIC, PARTITIONS)?, &batch);
    let interval = format!("backup.interval.ms={interval_ms}");
    setup.command(&cluster, &["config", "alter", "cluster", "--set", &interval])?;
    let wires = cluster.brokers().iter().map(|broker| Wire::connect(broker.address()));
    let mut wires = wires.collect::<Result<Vec<_>, _>>()?;
    produce(&mut wires, &requests, WARM_UP)?;
    let acks = produce(&mut wires, &requests, length)?;
    // Backups that fail would also cost little.
    let points = if interval_ms > 0 { setup.complete_points(&cluster)? } else { 0 };
    let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|it| milliseconds(&acks, it));
    println!("| {interval_ms} | {points} | {p50:.2} | {p99:.2} | {p999:.2} | {max:.2} |");
    Ok(())
}

fn freezes(setup: &Setup, partitions: u32) -> Result<(), BenchError> {
    let cluster = setup.start()?;
    for first in (0..partitions).step_by(TOPIC_PARTITIONS_MAX as usize) {
        let count = (partitions - first).min(TOPIC_PARTITIONS_MAX);
        create(&cluster, &format!("idle-{first}"), count as i32)?;
    }
    // The default would cut off the durations.
    setup
        .command(&cluster, &["config", "alter", "cluster", "--set", "backup.freeze.max.ms=1000"])?;
    thread::sleep(WARM_UP);
    let mut longest_ms = Vec::new();
    for _ in 0..POINTS {
        let before = frozen_seconds(&cluster)?;
        setup.command(&cluster, &["backup", "now"])?;
        let nodes = frozen_seconds(&cluster)?.into_iter().zip(before);
        longest_ms.push(nodes.map(|(after, before)| (after - before) * 1e3).fold(0.0, f64::max));
    }
    longest_ms.sort_unstable_by(f64::total_cmp);
    let (median, max) = (longest_ms[POINTS / 2], longest_ms[POINTS - 1]);
    println!("\nfreeze at {partitions} partitions: median {median:.2} ms, max {max:.2} ms");
    Ok(())
}

/// How long each node has been frozen since its start.
fn frozen_seconds(cluster: &Cluster) -> Result<Vec<f64>, BenchError> {
    let name = format!("{FREEZE_METRIC}_sum ");
    let of_node = |node: usize| {
        let page = cluster.metrics(node)?;
        let sum = page.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok());
        sum.ok_or(BenchError::Malformed("/metrics"))
    };
    (1..=NODES).map(of_node).collect()
}

fn restore(setup: &Setup, gibibytes: u64) -> Result<(), BenchError> {
    let (source, batch) = (setup.start()?, batch(LARGE_BATCH_BYTES));
    let leaders = create(&source, TOPIC, PARTITIONS)?;
    let mut clients = connect(&source)?;
    let (bytes, mut backup) = (gibibytes << 30, Duration::ZERO);
    // The first half is saved as bases, and the second as entries.
    for _ in 0..2 {
        for _ in 0..bytes.div_ceil((2 * leaders.len() * batch.len()) as u64) {
            for (partition, node) in (0..).zip(&leaders) {
                clients[*node].produce_to((TOPIC, partition), &batch)?;
            }
        }
        let begun = Instant::now();
        setup.command(&source, &["backup", "now"])?;
        backup += begun.elapsed();
    }
    println!("\nbackup of {gibibytes} GiB: {:.1} s", backup.as_secs_f64());
    drop(source);

    let (target, begun) = (setup.start()?, Instant::now());
    setup.command(&target, &["restore", "start", "--from", &setup.url])?;
    let took = begun.elapsed().as_secs_f64();
    for mut client in connect(&target)? {
        let restored = client.log_bytes(TOPIC, PARTITIONS)?;
        if restored < bytes {
            return Err(BenchError::Kit(format!("a node has {restored} of {bytes} bytes")));
        }
    }
    println!("restore of {gibibytes} GiB, with all three replicas: {took:.1} s");
    Ok(())
}

fn batch(bytes: usize) -> Bytes {
    fixtures::batch_of(Values::Noise(RECORD_BYTES), 0, bytes, Codec::None).bytes
}

fn connect(cluster: &Cluster) -> Result<Vec<Client>, BenchError> {
    cluster.brokers().iter().map(|broker| Client::connect(broker.address())).collect()
}

/// Creates a topic with a batch in each partition. Returns the index of the node that leads each one.
fn create(cluster: &Cluster, topic: &str, partitions: i32) -> Result<Vec<usize>, BenchError> {
    let (mut clients, batch) = (connect(cluster)?, batch(BATCH_BYTES));
    let leaders = clients[0].create_led_topic(topic, partitions, NODES as i16)?;
    let leaders: Vec<_> = leaders.into_iter().map(|leader| leader as usize - 1).collect();
    for (partition, node) in (0..).zip(&leaders) {
        until_served(|| clients[*node].produce_to((topic, partition), &batch))?;
    }
    Ok(leaders)
}

/// An empty store, and what nodes and commands need to use it.
struct Setup {
    binary: PathBuf,
    url: String,
    settings: Vec<String>,
    /// The endpoint and the credentials of a bucket.
    variables: Vec<(String, String)>,
    _dir: TempDir,
}

impl Setup {
    fn new(options: &Options) -> Result<Self, BenchError> {
        let (binary, dir) = (options.broker.clone().map_or_else(find_or_build, Ok)?, scratch()?);
        let url = match &options.store {
            Some(bucket) => format!("{bucket}/{}", unique("bench")),
            None => dir.path().display().to_string(),
        };
        let variables = std::env::vars().filter(|(name, _)| name.starts_with("AWS_")).collect();
        Ok(Self { binary, url, settings: options.set.clone(), variables, _dir: dir })
    }

    fn start(&self) -> Result<Cluster, BenchError> {
        let peers = Cluster::peer_addresses(NODES)?;
        Ok(Cluster::form(&self.binary, NODES, peers, |mut options, _| {
            options = options.set("store.url", &self.url).set("store.restore.urls", &self.url);
            for setting in &self.settings {
                options = options.argument("--set").argument(setting);
            }
            for (name, value) in &self.variables {
                options = options.environment(name, value);
            }
            Ok(options.argument("--until-stdin-ends"))
        })?)
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn command(&self, cluster: &Cluster, arguments: &[&str]) -> Result<String, BenchError> {
        let mut command = process::isolated(&self.binary);
        command.envs(self.variables.clone()).env("VLTAVA_BOOTSTRAP", cluster.bootstrap());
        Ok(process::succeed(command.args(arguments), b"", COMMAND_TIMEOUT)?.stdout)
    }

    fn complete_points(&self, cluster: &Cluster) -> Result<usize, BenchError> {
        let list = self.command(cluster, &["backup", "list", "--json", "--from", &self.url])?;
        let list: Value = serde_json::from_str(&list).map_err(foreign("backup list"))?;
        let points = list["points"].as_array().ok_or(BenchError::Malformed("backup list"))?;
        Ok(points.iter().filter(|point| point["complete"] == true).count())
    }
}
