//! What a lookup by key costs on the PostgreSQL port, beside PostgreSQL, and how soon it sees a new record,
//! in tables and in materialized views.

mod chain;
mod peer;
mod visibility;

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::Args;
use postgres::{Client, NoTls};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use vltava_kit::{Broker, Cluster, RawClient, Tested, eventually, paths, process, requests, until};

use crate::error::BenchError;
use crate::sql::print_head;
use crate::vltava::find_or_build;
use peer::{Postgres, program};

const TABLE: &str = "CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint, name text)";
const VIEW: &str = "CREATE MATERIALIZED VIEW copies AS SELECT id, balance, name FROM accounts";
const CLIENTS: [u32; 2] = [1, 8];
const TIMEOUT: Duration = Duration::from_mins(1);
const IDLE_CPU_PER_S: Duration = Duration::from_millis(100);

type Producer = ThreadedProducer<DefaultProducerContext>;

/// Which broker, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// 20,000 rows instead of a million, and shorter runs.
    #[arg(long)]
    quick: bool,
    /// A setting of the nodes, such as `log.durability=page-cache`.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

#[derive(Clone, Copy)]
struct Size {
    rows: u32,
    /// The duration of one run of pgbench.
    seconds: u32,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let (rows, seconds) = if options.quick { (20_000, 2) } else { (1_000_000, 10) };
    let size = Size { rows, seconds };
    print_head(&["server", "load", "samples", "ms: median", "p99", "CPU µs per lookup"]);
    measure_postgres(size)?;
    for (name, nodes) in [("Vltava, 1 node", 1), ("Vltava, 3 nodes", 3)] {
        let peers = if nodes == 1 { Vec::new() } else { Cluster::peer_addresses(nodes)? };
        let cluster = Cluster::form(&binary, nodes, peers, |node, _| {
            let node = node.postgres().set("num.partitions", "3");
            Ok(options.set.iter().fold(node, |node, it| node.argument("--set").argument(it)))
        })?;
        measure_vltava(name, &cluster, size)?;
    }
    Ok(())
}

fn measure_postgres(size: Size) -> Tested {
    let server = Postgres::start()?;
    let url = url(&server.address);
    let mut client = until("PostgreSQL starts", || Ok(Client::connect(&url, NoTls).ok()))?;
    execute(&mut client, TABLE)?;
    let rows =
        format!("SELECT n, n % 9973, 'customer-' || n FROM generate_series(1, {}) n", size.rows);
    execute(&mut client, &format!("INSERT INTO accounts {rows}"))?;
    execute(&mut client, "VACUUM ANALYZE")?;
    execute(&mut client, "CHECKPOINT")?;
    measure_lookups("PostgreSQL", &url, "accounts", size, || server.cpu_time())
}

fn measure_vltava(name: &str, cluster: &Cluster, size: Size) -> Tested {
    let url = url(cluster.brokers()[0].postgres()?);
    for broker in cluster.brokers() {
        let mut kafka = RawClient::connect(broker.bootstrap())?;
        eventually("all nodes can get partitions", || {
            Ok(kafka.call(12, &requests::metadata_request(&[]))?.brokers.len() == cluster.len())
        })?;
    }
    let mut client = Client::connect(&url, NoTls)?;
    execute(&mut client, TABLE)?;
    execute(&mut client, "CREATE INDEX ON accounts")?;
    check_plan(&mut client, "SELECT balance, name FROM accounts WHERE id = 1")?;
    load(cluster, size.rows)?;
    let cpu_time = || cluster.brokers().iter().map(Broker::cpu_time).sum();
    measure_lookups(name, &url, "accounts", size, cpu_time)?;
    execute(&mut client, VIEW)?;
    check_plan(&mut client, "SELECT balance, name FROM copies WHERE id = 1")?;
    measure_lookups(&format!("{name}, view"), &url, "copies", size, cpu_time)?;
    let delays = visibility::measure(cluster, &mut client, 2 * size.seconds)?;
    println!("| {name} | from a record to its result | {} | |", cells(delays));
    let (totals, reads) = chain::measure(&mut client, 30 * size.seconds)?;
    println!(
        "| {name} | from an INSERT to its result, through three views | {} | |",
        cells(totals)
    );
    println!("| {name} | the same, from the commit on | {} | |", cells(reads));
    Ok(())
}

fn url(address: &str) -> String {
    format!("postgres://vltava@{address}/postgres?sslmode=disable")
}

/// Runs a statement. Only the `Debug` form of an error has the server's message.
fn execute(client: &mut Client, sql: &str) -> Tested {
    Ok(client.batch_execute(sql).map_err(|error| format!("{sql}: {error:?}"))?)
}

/// Fails unless a query uses an index. A plan that scans causes no warning.
fn check_plan(client: &mut Client, query: &str) -> Tested {
    let plan = client.query(format!("EXPLAIN {query}").as_str(), &[])?;
    if plan.iter().any(|line| line.get::<_, &str>(0).contains("in the index")) {
        return Ok(());
    }
    Err(format!("{query} uses no index").into())
}

/// A producer with Java's partitioner, whose queue holds all rows.
fn producer(cluster: &Cluster, linger_ms: &str) -> Tested<Producer> {
    Ok(ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("partitioner", "murmur2")
        .set("linger.ms", linger_ms)
        .set("queue.buffering.max.messages", "2000000")
        .set("socket.nagle.disable", "true")
        .create()?)
}

/// Produces the same rows as PostgreSQL has.
fn load(cluster: &Cluster, rows: u32) -> Tested {
    let producer = producer(cluster, "20")?;
    for id in 1..=rows {
        let key = id.to_string();
        let balance = id % 9973;
        let value = format!(r#"{{"id":{id},"balance":{balance},"name":"customer-{id}"}}"#);
        let record = BaseRecord::to("accounts").key(&key).payload(&value);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(TIMEOUT)?)
}

fn measure_lookups(
    name: &str,
    url: &str,
    table: &str,
    size: Size,
    cpu_time: impl Fn() -> Tested<Duration>,
) -> Tested {
    await_idle(&cpu_time)?;
    let warm_up = Size { seconds: size.seconds / 2, ..size };
    until("the index is ready", || pgbench(url, table, warm_up, 1))?;
    for clients in CLIENTS {
        let before = cpu_time()?;
        let latencies = pgbench(url, table, size, clients)?.ok_or("a lookup has got a warning")?;
        let spent = cpu_time()?.saturating_sub(before);
        let cpu_us = spent.as_secs_f64() * 1e6 / latencies.len() as f64;
        println!("| {name} | pgbench -c {clients} | {} | {cpu_us:.1} |", cells(latencies));
    }
    Ok(())
}

/// Waits for the work that follows the load, such as the indexes of followers, which no lookup waits for.
fn await_idle(cpu_time: &impl Fn() -> Tested<Duration>) -> Tested {
    for _ in 0..TIMEOUT.as_secs() {
        let before = cpu_time()?;
        thread::sleep(Duration::from_secs(1));
        if cpu_time()?.saturating_sub(before) < IDLE_CPU_PER_S {
            return Ok(());
        }
    }
    eprintln!("the server is still busy, so the results include other work");
    Ok(())
}

/// Looks up random keys, and returns the latencies. Returns `None` after a warning, such as that of a scan.
fn pgbench(url: &str, table: &str, size: Size, clients: u32) -> Tested<Option<Vec<Duration>>> {
    // `\gset` fails unless there is exactly one row.
    let query = format!(r"SELECT balance, name FROM {table} WHERE id = :id \gset");
    let script = format!("\\set id random(1, {})\n{query}\n", size.rows);
    let logs = paths::fresh("pgbench")?;
    let mut command = program("pgbench")?;
    command.current_dir(logs.path()).args(["-M", "prepared", "--no-vacuum", "--log", "--file=-"]);
    command.arg(format!("--client={clients}")).arg(format!("--time={}", size.seconds)).arg(url);
    let output = process::succeed(&mut command, script.as_bytes(), TIMEOUT)?;
    if let Some(warning) = output.stderr.lines().find(|line| line.contains("WARNING")) {
        eprintln!("{warning}");
        return Ok(None);
    }
    let log = fs::read_dir(logs.path())?.next().ok_or("pgbench has written no log")??;
    let mut latencies = Vec::new();
    for line in fs::read_to_string(log.path())?.lines() {
        let micros = line.split(' ').nth(2).ok_or("the log of pgbench has no latency")?;
        latencies.push(Duration::from_micros(micros.parse()?));
    }
    Ok(Some(latencies))
}

/// The number of samples, their median and their 99th percentile.
fn cells(mut samples: Vec<Duration>) -> String {
    samples.sort_unstable();
    let [median, p99] = [50, 99].map(|percent: usize| {
        samples[samples.len() * percent / 100].div_duration_f64(Duration::from_millis(1))
    });
    format!("{} | {median:.3} | {p99:.3}", samples.len())
}
