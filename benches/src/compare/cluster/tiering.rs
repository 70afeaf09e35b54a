//! The cost and the speed of tiered storage on three nodes: the latency of producers, a reader of remote
//! records, and a new replica. It prints its figures as soon as it has them.

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use vltava_benches::fixtures::Batch;
use vltava_kit::requests::{EARLIEST_LOCAL, LATEST, LATEST_TIERED};
use vltava_kit::s3::{Fault, Proxy, Server};
use vltava_kit::{Broker, Cluster, Tested, eventually, requests};

use super::NODES;
use super::setup::{INTERVAL_MS, NodeOptions, Setup, WARM_UP, batch, connect, create};
use super::small_batches::{self, BATCH_BYTES, PARTITIONS, TOPIC, produce};
use crate::client::{check, until_served};
use crate::compare::loads::open_loop::milliseconds;
use crate::compare::wire::Wire;
use crate::error::{BenchError, io_error};
use crate::vltava::scratch;

const COLD: &str = "cold";
const COLD_BATCH_BYTES: usize = 128 << 10;
const BATCHES_PER_MIB: u32 = 8;
/// The size of a remote segment.
const OBJECT_MIB: u32 = 16;
/// The records that the leader has on its disk when a replica is added: more than one local segment.
const LOCAL_MIB: u32 = 250;
const SLOW_STORE: Fault =
    Fault::Slow { latency: Duration::from_millis(50), bytes_per_second: 60_000_000 };
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_mins(10);

/// How to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How long the latency is measured with tiering, and how long without; 0 skips that.
    #[arg(long, default_value_t = 50)]
    seconds: u64,
    /// The number of cold readers meanwhile. The disk needs 32 MiB for each.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(i32).range(1..))]
    readers: i32,
    /// The remote size of the partition that is read at full speed, and then gets a replica; 0 skips both.
    #[arg(long, default_value_t = 512)]
    mebibytes: u32,
    /// The size that is uploaded and read back, with and without a key for the store; 0 skips that.
    #[arg(long, default_value_t = 0)]
    key_mebibytes: u32,
    #[command(flatten)]
    nodes: NodeOptions,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    if options.seconds > 0 {
        println!(
            "| run | ack p50, ms | p99 | p99.9 | max | nodes' CPU, cores | memory of a node |"
        );
        println!("|{}", " --- |".repeat(7));
        let length = Duration::from_secs(options.seconds);
        // In this order, a drift of the machine's speed cancels out.
        without_tiering(&Setup::new(&options.nodes)?, length / 2)?;
        with_tiering(&Setup::new(&options.nodes)?, options.readers, length)?;
        without_tiering(&Setup::new(&options.nodes)?, length / 2)?;
    }
    if options.mebibytes > 0 {
        let server = Server::start()?;
        let proxy = Proxy::start(&server)?;
        let setup =
            Setup::new(&options.nodes)?.with_bucket(server.create_store()?, &proxy.endpoint);
        let cluster = setup.start()?;
        create_cold(&setup, &cluster, 1, options.mebibytes)?;
        proxy.set(Some(SLOW_STORE));
        cold_partition(&cluster, options.mebibytes)?;
        new_replica(&setup, &cluster)?;
    }
    if options.key_mebibytes > 0 {
        println!("| store | key | upload, CPU ms per GiB | cold read |\n|{}", " --- |".repeat(4));
        cost_of_key(options, None)?;
        cost_of_key(options, Some(&Server::start()?))?;
    }
    Ok(())
}

/// Prints the nodes' CPU time in each run, and what a key adds to it.
#[allow(clippy::disallowed_methods, reason = "it writes a file with a key")]
fn cost_of_key(options: &Options, server: Option<&Server>) -> Result<(), BenchError> {
    let dir = scratch()?;
    let mebibytes = options.key_mebibytes;
    let file = dir.path().join("store.key");
    let store = if server.is_some() { "MinIO" } else { options.nodes.store_name() };
    std::fs::write(&file, "k".repeat(32)).map_err(io_error("writing a key"))?;
    let mut totals = [(0.0, 0.0); 2];
    // In this order, a drift of the machine's speed cancels out.
    for has_key in [false, true, true, false] {
        let mut setup = Setup::new(&options.nodes)?;
        if let Some(server) = server {
            setup = setup.with_bucket(server.create_store()?, &server.endpoint());
        }
        if has_key {
            setup = setup.with_keys(&file);
        }
        let [upload, read] = upload_and_read(&setup, mebibytes)?
            .map(|time| time.as_secs_f64() * 1e3 * 1024.0 / f64::from(mebibytes));
        println!("| {store} | {has_key} | {upload:.0} | {read:.0} |");
        let total = &mut totals[usize::from(has_key)];
        *total = (total.0 + upload, total.1 + read);
    }
    let [plain, encrypted] = totals;
    let (upload, read) = (encrypted.0 / plain.0, encrypted.1 / plain.1);
    println!("| {store} | ratio | {upload:.2} | {read:.2} |");
    Ok(())
}

/// Returns the nodes' CPU time for the upload of a partition, and for a read of it from the store.
fn upload_and_read(setup: &Setup, mebibytes: u32) -> Result<[Duration; 2], BenchError> {
    let cluster = &setup.start()?;
    let batch = batch(COLD_BATCH_BYTES);
    let leader = connect(cluster)?[0].create_led_topic(COLD, 1, 1)?[0];
    // The first use of the store waits until all nodes have reported their key.
    eventually("the store is in use", || Ok(setup.command(cluster, &["backup", "now"]).is_ok()))?;
    fill(cluster, (COLD, 0), leader as usize - 1, mebibytes)?;
    let end = offset(cluster, COLD, 0, LATEST)?;
    let before = cpu_time(cluster)?;
    // Without local retention, nothing is deleted meanwhile, and the last object waits until it is full.
    setup.configure(cluster, &["topic", COLD], &["remote.storage.enable=true"])?;
    let due = end - i64::from(OBJECT_MIB * BATCHES_PER_MIB) * batch.records as i64;
    eventually("the uploads end", || Ok(offset(cluster, COLD, 0, LATEST_TIERED)? + 1 >= due))?;
    let upload = cpu_time(cluster)?.saturating_sub(before);
    setup.configure(cluster, &["topic", COLD], &["local.retention.ms=1", "segment.ms=1000"])?;
    eventually("no record is local", || Ok(offset(cluster, COLD, 0, EARLIEST_LOCAL)? == end))?;
    let before = cpu_time(cluster)?;
    if read(cluster, 0, &batch, None, READ_TIMEOUT)?.last >= READ_TIMEOUT {
        return Err(BenchError::TooLong("a cold read"));
    }
    Ok([upload, cpu_time(cluster)?.saturating_sub(before)])
}

fn cpu_time(cluster: &Cluster) -> Tested<Duration> {
    cluster.brokers().iter().map(Broker::cpu_time).sum()
}

fn without_tiering(setup: &Setup, length: Duration) -> Result<(), BenchError> {
    let cluster = setup.start()?;
    let figures = latency(&cluster, &create_hot(&cluster)?, length)?;
    println!("| without tiering | {figures} |");
    Ok(())
}

/// Each reader has its own object, and reads at a rate at which that lasts for the run.
fn with_tiering(setup: &Setup, readers: i32, length: Duration) -> Result<(), BenchError> {
    let cluster = &setup.start()?;
    let whole = WARM_UP + length;
    create_cold(setup, cluster, readers, OBJECT_MIB)?;
    let leaders = create_hot(cluster)?;
    setup.configure(cluster, &["topic", TOPIC], &["remote.storage.enable=true"])?;
    // Without the quota, all downloads would happen in the first seconds.
    let rate = readers as u64 * (u64::from(OBJECT_MIB) << 20) / NODES as u64 / whole.as_secs();
    let quota = format!("remote.log.manager.fetch.max.bytes.per.second={rate}");
    setup.configure(
        cluster,
        &["cluster"],
        &[&quota, &format!("backup.interval.ms={INTERVAL_MS}")],
    )?;
    let batch = &batch(COLD_BATCH_BYTES);
    let pace = whole / (OBJECT_MIB * BATCHES_PER_MIB);
    let (figures, reads) = thread::scope(|scope| {
        let start =
            |partition| scope.spawn(move || read(cluster, partition, batch, Some(pace), whole));
        let threads: Vec<_> = (0..readers).map(start).collect();
        let figures = latency(cluster, &leaders, length);
        let reads = threads.into_iter().map(|it| it.join().expect("a reader does not panic"));
        (figures, reads.collect::<Result<Vec<_>, _>>())
    });
    // Work that fails would also cost little.
    let (figures, points) = (figures?, setup.complete_points(cluster)?);
    let read_mib = reads?.iter().map(|it| it.bytes).sum::<usize>() >> 20;
    let uploaded =
        (0..PARTITIONS).map(|it| offset(cluster, TOPIC, it, LATEST_TIERED).map(|last| last + 1));
    let uploaded = uploaded.sum::<Tested<i64>>()?;
    println!("| {uploaded} records uploaded, {points} points, {read_mib} MiB read | {figures} |");
    Ok(())
}

/// Returns the columns of a run.
fn latency(cluster: &Cluster, leaders: &[usize], length: Duration) -> Result<String, BenchError> {
    let requests = small_batches::requests(leaders, &batch(BATCH_BYTES).bytes);
    let wires = cluster.brokers().iter().map(|broker| Wire::connect(broker.address()));
    let mut wires = wires.collect::<Result<Vec<_>, _>>()?;
    produce(&mut wires, &requests, WARM_UP)?;
    let before = cpu_time(cluster)?;
    let (acks, memory) = with_memory(cluster, || produce(&mut wires, &requests, length))?;
    let cores = cpu_time(cluster)?.saturating_sub(before).div_duration_f64(length);
    let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|it| milliseconds(&acks, it));
    Ok(format!("{p50:.2} | {p99:.2} | {p999:.2} | {max:.2} | {cores:.2} | {memory}"))
}

fn cold_partition(cluster: &Cluster, mebibytes: u32) -> Result<(), BenchError> {
    let batch = batch(COLD_BATCH_BYTES);
    let (Read { bytes, first, last }, memory) =
        with_memory(cluster, || read(cluster, 0, &batch, None, READ_TIMEOUT))?;
    let first = first.filter(|_| last < READ_TIMEOUT).ok_or(BenchError::TooLong("a cold read"))?;
    let rate = bytes as f64 / 1e6 / last.saturating_sub(first).as_secs_f64();
    println!(
        "\ncold read of {mebibytes} MiB: first record in {first:.0?}, then {rate:.0} MB/s; {memory}"
    );
    Ok(())
}

fn new_replica(setup: &Setup, cluster: &Cluster) -> Result<(), BenchError> {
    // Without local retention, the new replica keeps all that it has received.
    setup.configure(
        cluster,
        &["topic", COLD],
        &["local.retention.ms=-1", "segment.ms=86400000"],
    )?;
    let leader = cluster.leader(COLD, 0)?;
    let mut clients = connect(cluster)?;
    fill(cluster, (COLD, 0), leader - 1, LOCAL_MIB)?;
    let waiting = i64::from(OBJECT_MIB * BATCHES_PER_MIB) * batch(COLD_BATCH_BYTES).records as i64;
    let due = offset(cluster, COLD, 0, LATEST)? - waiting;
    eventually("the uploads end", || Ok(offset(cluster, COLD, 0, LATEST_TIERED)? >= due))?;
    let added = leader % NODES + 1;
    let begun = Instant::now();
    cluster.reassign(COLD, &[leader as i32, added as i32])?;
    let took = begun.elapsed();
    let copied = clients[added - 1].log_bytes(COLD, 1)? >> 20;
    let local = clients[leader - 1].log_bytes(COLD, 1)? >> 20;
    println!("new replica: {copied} MiB in {took:.1?}; the leader has {local} MiB on its disk");
    Ok(())
}

/// Creates the topic of the producer. Its partitions differ in size, so that they upload at different times.
fn create_hot(cluster: &Cluster) -> Result<Vec<usize>, BenchError> {
    let leaders = create(cluster, TOPIC, PARTITIONS)?;
    for (partition, node) in (0..PARTITIONS).zip(&leaders) {
        fill(
            cluster,
            (TOPIC, partition),
            *node,
            OBJECT_MIB * partition as u32 / PARTITIONS as u32,
        )?;
    }
    Ok(leaders)
}

/// Creates partitions with one replica each, and waits until their records are only remote.
fn create_cold(
    setup: &Setup,
    cluster: &Cluster,
    partitions: i32,
    mebibytes: u32,
) -> Result<(), BenchError> {
    let leaders = connect(cluster)?[0].create_led_topic(COLD, partitions, 1)?;
    // Nothing is measured while it is filled.
    setup.configure(cluster, &["topic", COLD], &["durability=page-cache"])?;
    for (partition, leader) in (0..).zip(leaders) {
        fill(cluster, (COLD, partition), leader as usize - 1, mebibytes)?;
    }
    let settings = ["remote.storage.enable=true", "local.retention.ms=1", "segment.ms=1000"];
    setup.configure(cluster, &["topic", COLD], &settings)?;
    for partition in 0..partitions {
        let end = offset(cluster, COLD, partition, LATEST)?;
        eventually("no record is local", || {
            Ok(offset(cluster, COLD, partition, EARLIEST_LOCAL)? == end)
        })?;
    }
    Ok(())
}

/// Appends to a partition that the node with this index leads.
fn fill(cluster: &Cluster, to: (&str, i32), node: usize, mebibytes: u32) -> Result<(), BenchError> {
    let mut client = connect(cluster)?.swap_remove(node);
    let batch = batch(COLD_BATCH_BYTES).bytes;
    (0..mebibytes * BATCHES_PER_MIB)
        .try_for_each(|_| until_served(|| client.produce_to(to, &batch)))
}

fn offset(cluster: &Cluster, topic: &str, partition: i32, timestamp: i64) -> Tested<i64> {
    requests::offset(&cluster.bootstrap(), topic, partition, timestamp)
}

#[derive(Default)]
struct Read {
    bytes: usize,
    /// The times until the first record, and until the last response.
    first: Option<Duration>,
    last: Duration,
}

/// Reads a cold partition, which has copies of `batch`, until it ends or `length` has passed. It requests one
/// batch per `pace`, or else a mebibyte at a time.
fn read(
    cluster: &Cluster,
    partition: i32,
    batch: &Batch,
    pace: Option<Duration>,
    length: Duration,
) -> Result<Read, BenchError> {
    let mut client = requests::leader(&cluster.bootstrap(), COLD, partition)?;
    let mut request = requests::fetch_request(COLD, 0).with_min_bytes(1).with_max_wait_ms(500);
    request.topics[0].partitions[0].partition = partition;
    if pace.is_some() {
        request.max_bytes = batch.bytes.len() as i32;
    }
    let begun = Instant::now();
    let mut read = Read::default();
    while read.last < length {
        let response = requests::fetch_with(&mut client, &request)?;
        check("Fetch", Some(response.error_code))?;
        let batches = response.records.unwrap_or_default().len() / batch.bytes.len();
        read.bytes += batches * batch.bytes.len();
        read.last = begun.elapsed();
        read.first = read.first.or((batches > 0).then_some(read.last));
        let next = &mut request.topics[0].partitions[0].fetch_offset;
        *next += batches as i64 * batch.records as i64;
        if *next >= response.high_watermark {
            break;
        }
        thread::sleep(pace.unwrap_or_default());
    }
    Ok(read)
}

/// Runs `work`, and describes the most memory that a node has used meanwhile.
fn with_memory<T: Send>(
    cluster: &Cluster,
    work: impl FnOnce() -> Result<T, BenchError> + Send,
) -> Result<(T, String), BenchError> {
    let most_mib = |measure: fn(&Broker) -> Tested<u64>| -> Tested<u64> {
        cluster.brokers().iter().try_fold(0_u64, |most, it| Ok(most.max(measure(it)? >> 20)))
    };
    let take_peak = || most_mib(|it| Ok(it.take_peak_bytes()?.ok_or("a node has ended")?));
    take_peak()?;
    thread::scope(|scope| {
        let working = scope.spawn(work);
        let mut own = 0_u64;
        while !working.is_finished() {
            own = own.max(most_mib(|it| it.process()?.own_bytes())?);
            thread::sleep(SAMPLE_INTERVAL);
        }
        let output = working.join().expect("a client does not panic")?;
        Ok((output, format!("peak RSS {} MiB, {own} MiB without mapped files", take_peak()?)))
    })
}
