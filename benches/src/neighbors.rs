//! How much busy pipelines and queries delay a light pipeline, and how two owners divide the CPU time.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use vltava_kit::{Broker, Tested, process, within};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};
use vltava_streams::PipelineStatus;

use crate::client::Client;
use crate::compare::contents::{Contents, Values};
use crate::error::BenchError;
use crate::queries::{FEW_KEYS, FILTER};
use crate::shop::{self, execute, percentile};
use crate::sql::admin::Admin;
use crate::sql::print_head;
use crate::vltava::find_or_build;

const PERIOD: Duration = Duration::from_millis(9);
const WARM_UP: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_mins(10);
const PARTITIONS: i32 = 16;
/// In the ratio of the probe's p99 to the producer's, the latter counts as at least this many milliseconds.
const PRODUCER_P99_MS_MIN: f64 = 2.0;
/// The loads that write most come last, because the deletion of their files can stall the disk for the next.
const LOADS: [(&str, Load); 4] =
    [("two", Load::Two), ("queries", Load::Queries), ("group", Load::Group), ("join", Load::Join)];
/// The name of the table of owners, and each owner with its number of tasks.
const OWNERS: &str = "owners";
const OWNER_TASKS: [(&str, i32); 2] = [("narrow", 2), ("wide", 32)];

/// Which broker, which loads, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Another broker, with which the CPU time of each load is compared.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Only these loads, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = ["group", "join", "two", "queries", OWNERS])]
    only: Vec<String>,
    /// The records of a backlog. Those of `two` and `owners` are fewer, and change in proportion.
    #[arg(long, default_value_t = 3_000_000, value_parser = clap::value_parser!(u32).range(10_000..))]
    records: u32,
    /// A setting of the nodes, such as `log.durability=page-cache`.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Options {
    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

/// What runs beside the probe.
#[derive(Clone, Copy)]
enum Load {
    Nothing,
    Group,
    Join,
    /// Two tasks, whose records take milliseconds each.
    Two,
    /// Two sessions that scan a topic.
    Queries,
}

impl Load {
    fn fill(self, broker: &Broker, records: u32) -> Tested {
        match self {
            Self::Nothing => Ok(()),
            Self::Group | Self::Queries => {
                shop::fill(broker, ("orders", PARTITIONS), shop::orders(records))
            }
            Self::Join => {
                shop::fill(broker, ("orders", PARTITIONS), shop::orders(records))?;
                shop::fill(broker, ("customers", PARTITIONS), shop::customers(records))
            }
            Self::Two => shop::fill(broker, ("orders", 2), shop::orders(records / 500)),
        }
    }

    /// Starts the load, and waits until it has processed all its input.
    fn run(self, broker: &Broker) -> Tested {
        let query = match self {
            Self::Nothing => {
                thread::sleep(IDLE);
                return Ok(());
            }
            Self::Queries => return scan_twice(broker),
            Self::Group => {
                "SELECT regexp_substr(url, 'catalog/[0-9]+') AS page, count(*) AS n, sum(amount) AS total \
                 FROM orders GROUP BY page"
            }
            Self::Join => {
                "SELECT o.amount, c.region FROM TABLE(orders) o \
                 JOIN TABLE(customers) c ON o.customer = c._key"
            }
            Self::Two => "SELECT id FROM orders WHERE md5(repeat(region, 100000)) = 'x'",
        };
        let admin = Admin::of(broker);
        admin.create("load", "results", query)?;
        admin.catch_up("load", Some(0))?;
        Ok(admin.check("load")?)
    }
}

/// The results of one run. Latencies are in milliseconds, and other times in seconds.
struct Figures {
    p50: f64,
    p99: f64,
    producer_p99: f64,
    wall: f64,
    cpu: f64,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    if LOADS.iter().any(|(name, _)| options.wants(name)) {
        compare_loads(options, &binary)?;
    }
    if options.wants(OWNERS) {
        compare_owners(options, &binary)?;
    }
    Ok(())
}

fn compare_loads(options: &Options, binary: &Path) -> Tested {
    print_head(&[
        "beside the probe",
        "samples",
        "pipeline, ms: p50",
        "p99",
        "producer's p99",
        "wall time, s",
        "CPU time, s",
    ]);
    let measure_row = |name: &str, load| -> Tested<(Figures, Option<Figures>)> {
        let ours = measure(options, binary, name, load)?;
        let (name, baseline) = (format!("{name}, baseline"), options.baseline.as_ref());
        Ok((ours, baseline.map(|binary| measure(options, binary, &name, load)).transpose()?))
    };
    let (idle, their_idle) = measure_row("nothing", Load::Nothing)?;
    let load_cpu = |run: &Figures, idle: &Figures| run.cpu - idle.cpu / idle.wall * run.wall;
    let mut lines = Vec::new();
    for (name, load) in LOADS.into_iter().filter(|(name, _)| options.wants(name)) {
        let (ours, theirs) = measure_row(name, load)?;
        let cpu = theirs.zip(their_idle.as_ref()).map(|(theirs, their_idle)| {
            format!("{:.2}", load_cpu(&ours, &idle) / load_cpu(&theirs, their_idle))
        });
        lines.push(format!(
            "| {name} | {:.1} | {:.1} | {:.1} | {} |",
            ours.p50 / idle.p50,
            ours.p99 / ours.producer_p99.max(PRODUCER_P99_MS_MIN),
            ours.producer_p99 / idle.producer_p99,
            cpu.unwrap_or_default(),
        ));
    }
    print_head(&[
        "ratios",
        "p50 ÷ idle (at most 10)",
        "p99 ÷ producer's (at most 5)",
        "producer's p99 ÷ idle (at most 8 for queries)",
        "load's CPU time ÷ baseline's (at most 1.15)",
    ]);
    println!("{}", lines.join("\n"));
    Ok(())
}

/// Runs the probe beside a load in a new node, and prints its row.
fn measure(options: &Options, binary: &Path, name: &str, load: Load) -> Tested<Figures> {
    let broker = shop::start(binary, &options.set)?;
    let mut probe = Probe::start(&broker)?;
    load.fill(&broker, options.records)?;
    probe.beside(|| {
        thread::sleep(WARM_UP);
        Ok(())
    })?;
    let (before, begun) = (broker.cpu_time()?, Instant::now());
    let (acknowledged, delivered) = probe.beside(|| load.run(&broker))?;
    let wall = begun.elapsed().as_secs_f64();
    let cpu = broker.cpu_time()?.saturating_sub(before).as_secs_f64();
    let samples = delivered.len();
    let [p50, p99] = [50, 99].map(|percent| percentile(delivered.iter().copied(), percent));
    let producer_p99 = percentile(acknowledged.into_iter(), 99);
    println!(
        "| {name} | {samples} | {p50:.2} | {p99:.2} | {producer_p99:.2} | {wall:.1} | {cpu:.2} |"
    );
    Ok(Figures { p50, p99, producer_p99, wall, cpu })
}

fn scan_twice(broker: &Broker) -> Tested {
    let scan = || -> Tested {
        let mut client = shop::connect(broker, "vltava")?;
        [FILTER, FEW_KEYS].into_iter().try_for_each(|sql| execute(&mut client, sql).map(drop))
    };
    thread::scope(|scope| {
        let other = scope.spawn(scan);
        scan().and(other.join().map_err(|_| "a session has panicked")?)
    })
}

/// A producer, a pipeline that copies its records, and a consumer of the copies.
struct Probe {
    producer: Client,
    consumer: Values,
    sent: Contents,
}

impl Probe {
    fn start(broker: &Broker) -> Tested<Self> {
        let mut producer = Client::connect(broker.address())?;
        producer.create_lasting_topic("probes", 1)?;
        producer.create_lasting_topic("copies", 1)?;
        producer.await_coordinator()?;
        Admin::of(broker).create("probe", "copies", "SELECT n FROM probes")?;
        let consumer = Values::of(broker.address(), "copies")?;
        Ok(Self { producer, consumer, sent: Contents::default() })
    }

    /// Sends records on a fixed schedule until `load` has ended. Returns the milliseconds until each was
    /// acknowledged, and until its copy was read. Both start when the record is due, so no stall is hidden.
    fn beside(&mut self, load: impl FnOnce() -> Tested + Send) -> Tested<(Vec<f64>, Vec<f64>)> {
        let Self { producer, consumer, sent } = self;
        let since = |due: Instant| due.elapsed().as_secs_f64() * 1e3;
        thread::scope(|scope| {
            let (announce, announced) = mpsc::channel::<(Instant, Contents)>();
            let reader = scope.spawn(move || -> Tested<Vec<f64>> {
                let mut delivered = Vec::new();
                for (due, sent) in announced {
                    let read = consumer.read_to(sent.records.cast_signed())?;
                    delivered.push(since(due));
                    if read.records == sent.records {
                        read.must_equal(sent)?;
                    }
                }
                Ok(delivered)
            });
            let load = scope.spawn(load);
            let (mut acknowledged, mut last) = (Vec::new(), Instant::now());
            while acknowledged.is_empty() || !(load.is_finished() || reader.is_finished()) {
                // After a slow response, all records that are due share a batch, so the producer catches up.
                let count = (last.elapsed().div_duration_f64(PERIOD) as u32).max(1);
                let dues = (1..=count).map(move |number| last + PERIOD * number);
                last += PERIOD * count;
                let mut builder = BatchBuilder::new(Codec::None, None);
                for due in dues.clone() {
                    let value = format!(r#"{{"n":{}}}"#, sent.records);
                    builder.append(Timestamp(1_700_000_000_000), None, Some(value.as_bytes()), &[]);
                    sent.add_record(&[], value.as_bytes());
                    // The consumer's fetch waits in the broker before the record is due. If the reader has
                    // failed, its error is returned below.
                    let _ = announce.send((due, *sent));
                }
                let batch = builder.build(&BatchFields::default()).expect("it has records");
                thread::sleep(last.saturating_duration_since(Instant::now()));
                producer.produce("probes", &batch)?;
                acknowledged.extend(dues.map(since));
            }
            drop(announce);
            load.join().map_err(|_| "the load has panicked")??;
            Ok((acknowledged, reader.join().map_err(|_| "the consumer has panicked")??))
        })
    }
}

/// Gives two owners the same work on two threads, and compares their progress until one of them has finished.
fn compare_owners(options: &Options, binary: &Path) -> Tested {
    let settings = ["streams.threads=2", "postgres.authentication=scram-sha-256"].map(String::from);
    let broker = shop::start(binary, &[&settings, &options.set[..]].concat())?;
    Client::connect(broker.address())?.await_coordinator()?;
    let records = options.records / 20;
    let mut sessions = Vec::new();
    for (owner, tasks) in OWNER_TASKS {
        let mut add = process::isolated(binary);
        add.args(["user", "add", owner]).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
        process::succeed(add.env("VLTAVA_PASSWORD", owner), b"", TIMEOUT)?;
        shop::fill(&broker, (owner, tasks), shop::orders(records))?;
        sessions.push((owner, shop::connect(&broker, owner)?));
    }
    // The narrow pipeline is created last, because it starts sooner.
    for (owner, client) in sessions.iter_mut().rev() {
        let query = format!("SELECT id FROM {owner} WHERE md5(repeat(region, 4000)) = 'x'");
        execute(
            client,
            &format!("CREATE PIPELINE {owner} AS INSERT INTO {owner}_results {query}"),
        )?;
    }
    let admin = Admin::of(&broker);
    let reports =
        || -> Tested<_> { Ok([admin.status(OWNER_TASKS[0].0)?, admin.status(OWNER_TASKS[1].0)?]) };
    let read = |report: &PipelineStatus| report.tasks.iter().map(|task| task.position).sum::<i64>();
    let has_finished = |report: &PipelineStatus| read(report) == i64::from(records);
    let before = reports()?;
    if before.iter().any(has_finished) {
        return Err(BenchError::TooShort("a pipeline").into());
    }
    if before[0].statement.as_ref().map(|it| &it.owner)
        == before[1].statement.as_ref().map(|it| &it.owner)
    {
        return Err("both pipelines have the same owner".into());
    }
    let after = within(TIMEOUT, "a pipeline has read its backlog", || {
        Ok(Some(reports()?).filter(|both| both.iter().any(has_finished)))
    })?;
    // Each record costs both pipelines the same CPU time.
    let [narrow, wide] = [0, 1].map(|at| (read(&after[at]) - read(&before[at])) as f64);
    print_head(&["records of the owner with 2 tasks", "with 32 tasks", "ratio (at most 1.5)"]);
    println!("| {narrow} | {wide} | {:.2} |", narrow.max(wide) / narrow.min(wide));
    Ok(())
}
