//! The cost of backups on three nodes: the latency of producers, the duration of freezes, and the time to
//! back up and to restore. Each part has its own cluster and store, and prints its figures at once.

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use vltava_kit::Cluster;

use super::NODES;
use super::setup::{INTERVAL_MS, NodeOptions, Setup, WARM_UP, batch, connect, create};
use super::small_batches::{BATCH_BYTES, PARTITIONS, TOPIC, produce, requests};
use crate::compare::loads::open_loop::milliseconds;
use crate::compare::wire::Wire;
use crate::error::BenchError;

/// The number of points whose freezes are measured.
const POINTS: usize = 20;
const FREEZE_METRIC: &str = "vltava_backup_freeze_duration_seconds";
/// The partitions of one topic, so that no request takes long.
const TOPIC_PARTITIONS_MAX: u32 = 1000;
const LARGE_BATCH_BYTES: usize = 512 << 10;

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
    #[command(flatten)]
    nodes: NodeOptions,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    if options.seconds > 0 {
        println!("| backup.interval.ms | complete points | ack p50, ms | p99 | p99.9 | max |");
        println!("|{}", " --- |".repeat(6));
        // In this order, a drift of the machine's speed cancels out.
        for interval_ms in [0, INTERVAL_MS, INTERVAL_MS, 0] {
            latency(
                &Setup::new(&options.nodes)?,
                interval_ms,
                Duration::from_secs(options.seconds),
            )?;
        }
    }
    if options.partitions > 0 {
        freezes(&Setup::new(&options.nodes)?, options.partitions)?;
    }
    if options.gibibytes > 0 {
        restore(&Setup::new(&options.nodes)?, options.gibibytes)?;
    }
    Ok(())
}

fn latency(setup: &Setup, interval_ms: u32, length: Duration) -> Result<(), BenchError> {
    let cluster = setup.start()?;
    let batch = batch(BATCH_BYTES).bytes;
    let requests = requests(&create(&cluster, TOPIC, PARTITIONS)?, &batch);
    let interval = format!("backup.interval.ms={interval_ms}");
    setup.configure(&cluster, &["cluster"], &[&interval])?;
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
    setup.configure(&cluster, &["cluster"], &["backup.freeze.max.ms=1000"])?;
    thread::sleep(WARM_UP);
    let mut longest_ms = Vec::new();
    for _ in 0..POINTS {
        let before = frozen_seconds(&cluster)?;
        setup.command(&cluster, &["backup", "now"])?;
        let nodes = frozen_seconds(&cluster)?.into_iter().zip(before);
        longest_ms.push(nodes.map(|(after, before)| (after - before) * 1e3).fold(0.0, f64::max));
    }
    longest_ms.sort_unstable_by(f64::total_cmp);
    let median = longest_ms[POINTS / 2];
    let max = longest_ms[POINTS - 1];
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
    let source = setup.start()?;
    let batch = batch(LARGE_BATCH_BYTES).bytes;
    let leaders = create(&source, TOPIC, PARTITIONS)?;
    let mut clients = connect(&source)?;
    let bytes = gibibytes << 30;
    let mut backup = Duration::ZERO;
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

    let target = setup.start()?;
    let begun = Instant::now();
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
