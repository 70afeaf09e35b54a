//! Compares clusters of three nodes: three replicas, `acks=all`, the same client, one cluster at a time. All
//! nodes and the client share this machine, so only the ratios are meaningful.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::producer::{BaseProducer, Producer};
use tempfile::TempDir;
use vltava_kit::broker::stable_port;
use vltava_kit::{Broker, Cluster, Process, Tested};

use super::Options;
use super::kafka;
use super::target::Kind;
use crate::client::{Client, until_served};
use crate::error::{BenchError, foreign};
use crate::vltava::{scratch, stop};

pub(crate) mod backup;
mod driver;
pub(crate) mod floor;
mod one_producer;
pub(crate) mod remote;
mod setup;
mod small_batches;
pub(crate) mod tiering;

use driver::{Acks, LARGE_BYTES, SMALL_BYTES, send};

/// The names of the parts, for `--only`.
pub(super) const PARTS: [&str; 3] = [BASICS, SMALL_BATCHES, ONE_PRODUCER];
const BASICS: &str = "throughput, latency, failover and idle time";
const SMALL_BATCHES: &str = "small batches";
const ONE_PRODUCER: &str = "one producer with fsync";

const NODES: usize = 3;
const PARTITIONS: i32 = 6;
/// How much is produced as fast as possible.
const MEBIBYTES: u64 = 256;
/// The records per second at the fixed rate, which three JVMs can handle on two cores, and the duration of
/// that load.
const RATE: u32 = 100;
const PACED_SECONDS: u32 = 8;
/// How often the loads run before they are measured, so that a JVM has compiled its code.
const WARM_UPS: usize = 3;
/// The number of leaders that are killed, one after the other.
const FAILOVERS: usize = 5;
/// The time until idle clusters have settled, and how long they are observed after that.
const REST: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(10);
/// The timeout for everything.
const TIMEOUT: Duration = Duration::from_mins(2);

/// The names of the figures, their units, and the promised ratio to Kafka's.
const ROWS: [(&str, &str, &str); 6] = [
    ("produced, acks=all", "MB/s", "≥ 3"),
    ("CPU of all nodes", "s/GiB", "≤ 0.15"),
    ("ack p50", "ms", ""),
    ("ack p99", "ms", "≤ 0.5"),
    ("first write after `kill -9` of the leader", "ms", ""),
    ("idle, 1,000 × 3 partitions", "% of a core, a node", "≤ 0.1"),
];

/// Runs the parts that `options` select, and prints a table for each.
pub(super) fn run(options: &Options, vltava: &Path) -> Result<(), BenchError> {
    if options.selects(BASICS) {
        basics(options, vltava)?;
    }
    if options.selects(SMALL_BATCHES) {
        small_batches::run(options, vltava)?;
    }
    if options.selects(ONE_PRODUCER) {
        one_producer::run(options, vltava)?;
    }
    Ok(())
}

/// Measures Vltava, and Kafka with the same guarantees unless `--on` omits it.
fn basics(options: &Options, vltava: &Path) -> Result<(), BenchError> {
    let on_kafka = || measure(&mut Nodes::start(Kind::Kafka, vltava)?);
    let of_kafka = options.runs_on(Kind::Kafka).then(on_kafka).transpose()?;
    let of_vltava = measure(&mut Nodes::start(Kind::PageCache, vltava)?)?;
    println!("| three nodes, three replicas | Kafka | Vltava page-cache | ratio | asked |");
    println!("| --- | --- | --- | --- | --- |");
    for (at, ((name, unit, bar), vltava)) in ROWS.iter().zip(of_vltava).enumerate() {
        let [kafka, ratio] = of_kafka.map_or_default(|figures| {
            [figures[at], vltava / figures[at]].map(|it| format!("{it:.2}"))
        });
        println!("| {name}, {unit} | {kafka} | {vltava:.2} | {ratio} | {bar} |");
    }
    let nodes = Nodes::start(Kind::PageCache, vltava)?;
    let idle = nodes.idle("many", 10_000)?;
    println!(
        "\nVltava alone, idle with 10,000 × 3 partitions: {idle:.2} % of a core a node (asked: < 3)"
    );
    Ok(())
}

fn measure(nodes: &mut Nodes) -> Result<[f64; 6], BenchError> {
    for _ in 0..WARM_UPS {
        nodes.throughput()?;
        nodes.latency()?;
    }
    let (rate, cost) = nodes.throughput()?;
    let (p50, p99) = nodes.latency()?;
    let idle = nodes.idle("idle", 1_000)?;
    let failover = nodes.failover()?;
    Ok([rate, cost, p50, p99, failover, idle])
}

/// A running cluster. Dropping it kills it.
struct Nodes {
    kind: Kind,
    servers: Servers,
    dirs: Vec<TempDir>,
}

enum Servers {
    /// For each node, its process, and its ports for clients and for the quorum.
    Kafka {
        processes: Vec<Process>,
        ports: Vec<(u16, u16)>,
    },
    Vltava(Cluster),
}

impl Nodes {
    fn start(kind: Kind, vltava: &Path) -> Result<Self, BenchError> {
        let dirs = (0..NODES).map(|_| scratch()).collect::<Result<Vec<_>, _>>()?;
        let servers = if kind == Kind::Kafka {
            let ports = (0..NODES).map(|_| Ok((stable_port()?, stable_port()?)));
            let ports = ports.collect::<Tested<Vec<_>>>()?;
            for (node, dir) in dirs.iter().enumerate() {
                kafka::format_node(dir.path(), node, &ports)?;
            }
            let processes = dirs.iter().map(|dir| kafka::launch(dir.path()));
            Servers::Kafka { processes: processes.collect::<Result<_, _>>()?, ports }
        } else {
            let peers = Cluster::peer_addresses(NODES)?;
            Servers::Vltava(Cluster::form(vltava, NODES, peers, |options, id| {
                let options = options.admin("off").data_dir(&dirs[id - 1].path().join("data"));
                let durability = if kind == Kind::Fsync { "fsync" } else { "page-cache" };
                // After a kill, a node writes and syncs all that was only in the page cache.
                options.set("log.durability", durability).deadline(TIMEOUT).stable_port()
            })?)
        };
        let nodes = Self { kind, servers, dirs };
        nodes.create("first", PARTITIONS)?;
        Ok(nodes)
    }

    /// Kills a node. Like [`restart`](Self::restart) and [`address`](Self::address), it counts from 0.
    fn kill(&mut self, node: usize) -> Result<(), BenchError> {
        match &mut self.servers {
            Servers::Kafka { processes, .. } => Ok(processes[node].kill()?),
            Servers::Vltava(cluster) => Ok(cluster.node(node + 1).kill9()?),
        }
    }

    /// Starts a killed node with its existing data.
    fn restart(&mut self, node: usize) -> Result<(), BenchError> {
        match &mut self.servers {
            Servers::Kafka { processes, .. } => {
                processes[node] = kafka::launch(self.dirs[node].path())?;
            }
            Servers::Vltava(cluster) => cluster.node(node + 1).restart()?,
        }
        Ok(())
    }

    fn address(&self, node: usize) -> SocketAddr {
        match &self.servers {
            Servers::Kafka { ports, .. } => SocketAddr::from((Ipv4Addr::LOCALHOST, ports[node].0)),
            Servers::Vltava(cluster) => cluster.brokers()[node].address(),
        }
    }

    fn processes(&self) -> Tested<Vec<&Process>> {
        match &self.servers {
            Servers::Kafka { processes, .. } => Ok(processes.iter().collect()),
            Servers::Vltava(cluster) => cluster.brokers().iter().map(Broker::process).collect(),
        }
    }

    /// [Stops](stop) our nodes gracefully, or kills Kafka's.
    fn stop(mut self) -> Result<(), BenchError> {
        if let Servers::Vltava(cluster) = &mut self.servers {
            cluster.in_parallel(|broker, _| Ok(stop(broker)?))?;
        }
        Ok(())
    }

    /// Creates a topic with three replicas as soon as there are enough nodes.
    fn create(&self, topic: &str, partitions: i32) -> Result<(), BenchError> {
        /// `INVALID_REPLICATION_FACTOR`: some nodes are not ready yet.
        const TOO_FEW: i16 = 38;
        let end = Instant::now() + TIMEOUT;
        loop {
            let created = until_served(|| {
                let mut client = Client::connect(self.address(0))?;
                client.create_replicated_topic(topic, partitions, NODES as i16)
            });
            match created {
                Err(BenchError::Rejected { code: TOO_FEW, .. }) if Instant::now() < end => {
                    thread::sleep(Duration::from_millis(100));
                }
                created => return created,
            }
        }
    }

    fn cpu_time(&self) -> Result<Duration, BenchError> {
        Ok(self.processes()?.into_iter().map(Process::cpu_time).sum::<Tested<_>>()?)
    }

    fn bootstrap(&self) -> String {
        let addresses: Vec<_> = (0..NODES).map(|node| self.address(node).to_string()).collect();
        addresses.join(",")
    }

    /// Returns the megabytes per second, and the CPU seconds of all nodes per gibibyte.
    fn throughput(&self) -> Result<(f64, f64), BenchError> {
        const BYTES: u64 = MEBIBYTES << 20;
        let before = self.cpu_time()?;
        let (_, wall) = driver::flood(&self.bootstrap(), "first", BYTES / LARGE_BYTES as u64)?;
        let cpu_time = self.cpu_time()?.saturating_sub(before);
        let gibibytes = BYTES as f64 / (1_u64 << 30) as f64;
        Ok((BYTES as f64 / 1e6 / wall.as_secs_f64(), cpu_time.as_secs_f64() / gibibytes))
    }

    /// Returns the median and the 99th percentile of the acknowledgement latency at a fixed rate, in
    /// milliseconds.
    fn latency(&self) -> Result<(f64, f64), BenchError> {
        let acks = driver::paced(&self.bootstrap(), "first", RATE, PACED_SECONDS)?;
        let mut took: Vec<_> = acks.iter().map(|ack| ack.at - ack.due).collect();
        took.sort_unstable();
        let quantile = |of: usize| took[took.len() * of / 100].as_secs_f64() * 1e3;
        Ok((quantile(50), quantile(99)))
    }

    /// Returns the median time from killing a leader to the acknowledgement of a record that was sent
    /// afterwards.
    fn failover(&mut self) -> Result<f64, BenchError> {
        self.create("led", 1)?;
        let mut took = Vec::new();
        for _ in 0..FAILOVERS {
            let producer = driver::producer(&self.bootstrap(), &[("linger.ms", "0")])?;
            for number in 0..1000 {
                send(&producer, "led", (number, SMALL_BYTES), Instant::now())?;
                producer.poll(Duration::from_millis(1));
            }
            producer.flush(TIMEOUT).map_err(foreign("flushing"))?;
            let leader = leader_in_full_sync(&producer, "led")? as usize - 1;
            self.kill(leader)?;
            took.push(first_ack_from_now(&producer, "led")?);
            self.restart(leader)?;
        }
        eprintln!("failovers of {:?}: {took:?}", self.kind);
        took.sort_unstable();
        Ok(took[took.len() / 2].as_secs_f64() * 1e3)
    }

    /// Returns the percentage of a core that each node uses while nothing happens.
    fn idle(&self, topic: &str, partitions: i32) -> Result<f64, BenchError> {
        self.create(topic, partitions)?;
        thread::sleep(REST);
        let before = self.cpu_time()?;
        thread::sleep(IDLE);
        let cpu_time = self.cpu_time()?.saturating_sub(before);
        Ok(cpu_time.as_secs_f64() / IDLE.as_secs_f64() / NODES as f64 * 100.0)
    }
}

/// Waits until all replicas of a topic's only partition are in sync, and returns its leader.
fn leader_in_full_sync(producer: &BaseProducer<Acks>, topic: &str) -> Result<i32, BenchError> {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let metadata = producer.client().fetch_metadata(Some(topic), TIMEOUT);
        let metadata = metadata.map_err(foreign("asking for the leader"))?;
        let partition = &metadata.topics()[0].partitions()[0];
        if partition.isr().len() == NODES && partition.leader() > 0 {
            return Ok(partition.leader());
        }
        thread::sleep(Duration::from_millis(100));
    }
    Err(BenchError::TooLong("all replicas"))
}

/// Returns the time until a record that is sent now is acknowledged.
fn first_ack_from_now(producer: &BaseProducer<Acks>, topic: &str) -> Result<Duration, BenchError> {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        send(producer, topic, (0, SMALL_BYTES), Instant::now())?;
        producer.poll(Duration::from_millis(5));
        let acks = producer.context().acks();
        if let Some(ack) = acks.iter().find(|ack| ack.due > started) {
            return Ok(ack.at - started);
        }
    }
    Err(BenchError::TooLong("another leader"))
}
