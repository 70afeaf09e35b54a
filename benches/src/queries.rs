//! What a query that ends costs, beside DuckDB over the same JSON. Both must return the same rows.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::PossibleValuesParser;
use postgres::error::SqlState;
use postgres::{Client, NoTls};
use serde::Deserialize;
use vltava_benches::nexmark::Event;
use vltava_kit::{Broker, Tested, process};

use crate::error::BenchError;
use crate::shop::{self, execute, percentile};
use crate::sql::print_head;
use crate::vltava::{find_or_build, scratch};

pub(crate) const PARTITIONS: i32 = 4;
pub(crate) const TABLES: &str = "CREATE TABLE customers (customer text PRIMARY KEY, region text, \
    balance bigint); CREATE TABLE regions (region text PRIMARY KEY, zone text)";
pub(crate) const FILTER: &str = "SELECT id, customer, amount FROM orders WHERE amount >= 99990";
pub(crate) const FEW_KEYS: &str =
    "SELECT region, count(*), sum(amount) FROM orders GROUP BY region";
const QUERIES: [(&str, &str); 10] = [
    ("count", "SELECT count(*) FROM orders"),
    ("filter", FILTER),
    ("few-keys", FEW_KEYS),
    (
        "many-keys",
        "SELECT customer, count(*), sum(amount) AS total FROM orders GROUP BY customer \
         ORDER BY total DESC, customer LIMIT 10",
    ),
    ("distinct", "SELECT count(DISTINCT customer) FROM orders"),
    ("top", "SELECT id, customer, amount FROM orders ORDER BY amount DESC, id LIMIT 10"),
    (
        "join",
        "SELECT r.zone, count(*), sum(o.amount) FROM orders o JOIN regions r ON o.region = r.region \
         GROUP BY r.zone",
    ),
    ("recent", "SELECT count(*), sum(amount) FROM orders WHERE _time >= '2024-01-01T23:55:00Z'"),
    (
        "tumble",
        "SELECT window_start, count(*), sum(amount) FROM TUMBLE(orders, _time, INTERVAL '1 minute') \
         GROUP BY window_start",
    ),
    ("table", "SELECT region, count(*), sum(balance) FROM customers GROUP BY region"),
];
/// DuckDB's form of the queries that use the timestamps of records.
const IN_DUCKDB: [(&str, &str); 2] = [
    ("recent", "SELECT count(*), sum(amount) FROM orders WHERE created_ms >= 1704153300000"),
    (
        "tumble",
        "SELECT epoch_ms(minute * 60000)::text || '+00', count(*), sum(amount) \
         FROM (SELECT created_ms // 60000 AS minute, amount FROM orders) GROUP BY minute",
    ),
];
/// The name of the table of small queries, and each query with its number of rows.
const SMALL: &str = "small";
const SMALL_QUERIES: [(&str, usize); 2] = [("SELECT 1", 1), ("SELECT digit FROM digits", 10)];
const SMALL_SAMPLES: usize = 2000;
const DUCKDB_TIMEOUT: Duration = Duration::from_mins(10);

/// Which broker, which queries, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Another broker, with which the latency of the small queries is compared.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// A Python that has the package `duckdb`.
    #[arg(long, default_value = "python3")]
    python: PathBuf,
    /// Only these queries, separated by commas. `small` needs no DuckDB.
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(QUERIES.map(|it| it.0).into_iter().chain([SMALL])))]
    only: Vec<String>,
    /// The records of the stream. The large table and the number of customers change in proportion.
    #[arg(long, default_value_t = 3_000_000, value_parser = clap::value_parser!(u32).range(1000..))]
    records: u32,
    /// How often each query runs in each system. The table has the medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    repetitions: u8,
    /// A query is canceled after this many seconds, and is then not repeated.
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// A setting of the nodes, such as `memory.bytes=536870912`.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Options {
    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

/// One execution of a query. The times are in seconds.
#[derive(Deserialize)]
struct Run {
    wall: f64,
    cpu: f64,
    /// A canceled query has none.
    rows: Option<Vec<String>>,
}

/// The medians of a query's repetitions. The ratios are to DuckDB, within each repetition.
struct Figures {
    name: &'static str,
    wall: f64,
    cpu: f64,
    wall_ratio: f64,
    cpu_ratio: f64,
    /// The figures are lower bounds.
    is_canceled: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    if QUERIES.iter().any(|(name, _)| options.wants(name)) {
        print_ratios(&beside_duckdb(options, &binary)?);
    }
    if options.wants(SMALL) {
        measure_small(options, &binary)?;
    }
    Ok(())
}

fn beside_duckdb(options: &Options, binary: &Path) -> Tested<Vec<Figures>> {
    let mut version = Command::new(&options.python);
    version.args(["-c", "import duckdb; print(duckdb.__version__)"]);
    let version = process::succeed(&mut version, b"", DUCKDB_TIMEOUT)?.stdout;
    println!("{} records, DuckDB {}", options.records, version.trim());

    let (broker, files) = (shop::start(binary, &options.set)?, scratch()?);
    load(&broker, files.path(), "orders", shop::orders(options.records))?;
    load(&broker, files.path(), "customers", shop::customers(options.records))?;
    load(&broker, files.path(), "regions", shop::regions())?;
    let mut client = shop::connect(&broker, "vltava")?;
    execute(&mut client, TABLES)?;

    print_head(&[
        "query",
        "rows",
        "wall time, s",
        "DuckDB's",
        "ratio",
        "CPU time, s",
        "DuckDB's",
        "ratio",
    ]);
    let wanted = QUERIES.into_iter().filter(|(name, _)| options.wants(name));
    wanted.map(|query| compare(options, (&broker, &mut client), files.path(), query)).collect()
}

/// Writes records to a topic, and their values to a file for DuckDB.
#[allow(clippy::disallowed_methods, reason = "the files of a foreign program")]
fn load(
    broker: &Broker,
    dir: &Path,
    topic: &'static str,
    events: impl Iterator<Item = Event>,
) -> Tested {
    let mut file = BufWriter::new(File::create(dir.join(format!("{topic}.jsonl")))?);
    let mut written = Ok(());
    let events = events.take_while(|event| {
        written = writeln!(file, "{}", event.value);
        written.is_ok()
    });
    shop::fill(broker, (topic, PARTITIONS), events)?;
    Ok(written.and_then(|()| file.flush())?)
}

/// Runs a query in both systems in turn, and prints its row.
fn compare(
    options: &Options,
    (broker, client): (&Broker, &mut Client),
    files: &Path,
    (name, sql): (&'static str, &str),
) -> Tested<Figures> {
    let their_sql = IN_DUCKDB.iter().find(|it| it.0 == name).map_or(sql, |it| it.1);
    let mut runs = Vec::new();
    let (mut row_count, mut is_canceled) = (0, false);
    while runs.len() < options.repetitions.into() && !is_canceled {
        let mut theirs = run_duckdb(&options.python, files, their_sql)?;
        let mut ours = run_vltava(broker, client, sql, Duration::from_secs(options.seconds))?;
        let expected = theirs.rows.take().ok_or("DuckDB has printed no rows")?;
        row_count = expected.len();
        if let Some(found) = ours.rows.take() {
            check_rows(sql, found, expected)?;
        } else {
            is_canceled = true;
            runs.clear();
        }
        runs.push((ours, theirs));
    }
    let median = |of: fn(&Run, &Run) -> f64| percentile(runs.iter().map(|it| of(&it.0, &it.1)), 50);
    let (wall, their_wall) = (median(|ours, _| ours.wall), median(|_, theirs| theirs.wall));
    let (cpu, their_cpu) = (median(|ours, _| ours.cpu), median(|_, theirs| theirs.cpu));
    let wall_ratio = median(|ours, theirs| ours.wall / theirs.wall);
    let cpu_ratio = median(|ours, theirs| ours.cpu / theirs.cpu);
    let over = over(is_canceled);
    println!(
        "| {name} | {row_count} | {over}{wall:.3} | {their_wall:.3} | {over}{wall_ratio:.2} \
         | {over}{cpu:.3} | {their_cpu:.3} | {over}{cpu_ratio:.2} |"
    );
    Ok(Figures { name, wall, cpu, wall_ratio, cpu_ratio, is_canceled })
}

fn run_duckdb(python: &Path, files: &Path, sql: &str) -> Tested<Run> {
    let mut command = Command::new(python);
    command.args(["-c", include_str!("../peers/duckdb/query.py")]).arg(files).arg(sql);
    Ok(serde_json::from_str(&process::succeed(&mut command, b"", DUCKDB_TIMEOUT)?.stdout)?)
}

fn run_vltava(broker: &Broker, client: &mut Client, sql: &str, limit: Duration) -> Tested<Run> {
    let token = client.cancel_token();
    thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let canceler = scope.spawn(move || match ended.recv_timeout(limit) {
            Err(RecvTimeoutError::Timeout) => token.cancel_query(NoTls),
            _ => Ok(()),
        });
        let (before, begun) = (broker.cpu_time()?, Instant::now());
        let rows = shop::rows(client, sql);
        let wall = begun.elapsed().as_secs_f64();
        let cpu = broker.cpu_time()?.saturating_sub(before).as_secs_f64();
        drop(running);
        canceler.join().map_err(|_| "the thread that cancels has panicked")??;
        match rows {
            Err(error) if error.code() != Some(&SqlState::QUERY_CANCELED) => {
                Err(format!("{sql}: {error:?}").into())
            }
            rows => Ok(Run { wall, cpu, rows: rows.ok() }),
        }
    })
}

/// Fails unless the rows are the same. Their order counts only if the query has one.
pub(crate) fn check_rows(sql: &str, mut found: Vec<String>, mut expected: Vec<String>) -> Tested {
    if !sql.contains("ORDER BY") {
        found.sort_unstable();
        expected.sort_unstable();
    }
    let mut rows = (0..found.len().max(expected.len())).map(|at| (found.get(at), expected.get(at)));
    match rows.find(|(ours, theirs)| ours != theirs) {
        Some((ours, theirs)) => Err(format!("{sql}: got {ours:?}, but expected {theirs:?}").into()),
        None => Ok(()),
    }
}

fn print_ratios(all: &[Figures]) {
    print_head(&["ratio", "measured", "target"]);
    if all.len() < QUERIES.len() {
        println!("| only {} of the {} queries have run | | |", all.len(), QUERIES.len());
    }
    let over = over(all.iter().any(|it| it.is_canceled));
    let cpu = median(all.iter().map(|it| it.cpu_ratio));
    println!("| CPU time ÷ DuckDB's, median | {over}{cpu:.2} | at most 3 |");
    let highest = all.iter().map(|it| it.cpu_ratio).fold(0.0, f64::max);
    println!("| CPU time ÷ DuckDB's, highest | {over}{highest:.2} | at most 6 |");
    let wall = median(all.iter().map(|it| it.wall_ratio));
    println!("| wall time ÷ DuckDB's, median | {over}{wall:.2} | at most 3.5 |");
    let finished = |name| all.iter().find(|it| it.name == name && !it.is_canceled);
    let Some(filter) = finished("filter") else { return };
    println!("| CPU time ÷ wall time of filter | {:.2} | at least 1.5 |", filter.cpu / filter.wall);
    if let Some(recent) = finished("recent") {
        println!("| recent ÷ filter, wall time | {:.3} | at most 0.1 |", recent.wall / filter.wall);
    }
}

/// Of an even number of values, it is the mean of the two in the middle.
fn median(values: impl Iterator<Item = f64> + Clone) -> f64 {
    f64::midpoint(percentile(values.clone(), 50), -percentile(values.map(|it| -it), 50))
}

fn over(is_lower_bound: bool) -> &'static str {
    if is_lower_bound { "over " } else { "" }
}

/// Measures the latency of the small queries. The brokers take turns, so that both get the same disturbances.
fn measure_small(options: &Options, binary: &Path) -> Tested {
    let mut nodes = Vec::new();
    for binary in [binary].into_iter().chain(options.baseline.as_deref()) {
        let broker = shop::start(binary, &options.set)?;
        shop::fill(&broker, ("digits", 1), shop::digits())?;
        let mut client = shop::connect(&broker, "vltava")?;
        execute(&mut client, "CREATE TABLE digits (digit int PRIMARY KEY)")?;
        nodes.push((client, broker));
    }
    print_head(&["small query", "median latency, ms", "the baseline's", "ratio (at most 1.25)"]);
    for (sql, row_count) in SMALL_QUERIES {
        let mut samples = vec![Vec::new(); nodes.len()];
        for _ in 0..SMALL_SAMPLES {
            for ((client, _), samples) in nodes.iter_mut().zip(&mut samples) {
                let begun = Instant::now();
                let rows = execute(client, sql)?;
                samples.push(begun.elapsed().as_secs_f64() * 1e3);
                if rows.len() != row_count {
                    return Err(format!("{sql}: got {rows:?}").into());
                }
            }
        }
        let mut medians = samples.into_iter().map(|it| percentile(it.into_iter(), 50));
        let ours = medians.next().ok_or("there is no broker")?;
        match medians.next() {
            Some(theirs) => {
                println!("| `{sql}` | {ours:.3} | {theirs:.3} | {:.2} |", ours / theirs);
            }
            None => println!("| `{sql}` | {ours:.3} | | |"),
        }
    }
    Ok(())
}
