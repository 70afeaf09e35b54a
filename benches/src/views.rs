//! What a materialized view costs, in multiples of a pipeline that filters the same records.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use vltava_kit::{Broker, RawClient, Tested, requests};

use crate::error::BenchError;
use crate::queries::{FEW_KEYS, FILTER, PARTITIONS, TABLES, check_rows};
use crate::shop::{self, execute, percentile};
use crate::sql::admin::Admin;
use crate::sql::job::{CpuTime, await_idle};
use crate::sql::print_head;
use crate::sql::tpch::source;
use crate::vltava::{find_or_build, stop};

/// Each view, with the greatest ratio that it may have.
const VIEWS: [(&str, &str, f64); 5] = [
    ("50 groups", FEW_KEYS, 2.0),
    ("50 groups with min and max", EXTREMES, 2.0),
    ("many groups", "SELECT customer, count(*), sum(amount) FROM orders GROUP BY customer", 7.5),
    (
        "grouped join with 50 rows",
        "SELECT r.zone, count(*), sum(o.amount) FROM orders o JOIN regions r ON o.region = r.region \
         GROUP BY r.zone",
        3.0,
    ),
    (
        "grouped join with many rows",
        "SELECT c.region, count(*), sum(o.amount) FROM orders o JOIN customers c ON o.customer = c.customer \
         GROUP BY c.region",
        7.5,
    ),
];
const EXTREMES: &str =
    "SELECT region, count(*), sum(amount), min(amount), max(amount) FROM orders GROUP BY region";
/// The queries of TPC-H whose partitions are counted.
const TPCH_QUERIES: std::ops::RangeInclusive<usize> = 1..=10;

/// Which broker, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// The orders. There are two of the many groups, and two of the many rows, for every fifteen of them.
    #[arg(long, default_value_t = 1_500_000, value_parser = clap::value_parser!(u32).range(1000..))]
    records: u32,
    /// How often each view is filled. The table has the medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    repetitions: u8,
    /// A setting of the nodes, such as `memory.bytes=536870912`.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Options {
    fn start(&self, binary: &Path, dialect: u16) -> Tested<Broker> {
        shop::start(binary, &[&self.set[..], &[format!("sql.dialect={dialect}")]].concat())
    }
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    println!("{} records", options.records);
    print_head(&["ratio", "measured", "the divisor", "result", "target"]);
    measure_views(options, &binary)?;
    let [old, new] = [2, 3].map(|dialect| count_partitions(options, &binary, dialect));
    print_ratio("partitions of ten statements ÷ those of dialect 2", [new?, old?], 1.0 / 3.0);
    Ok(())
}

fn print_ratio(name: &str, [measured, divisor]: [f64; 2], most: f64) {
    println!(
        "| {name} | {measured:.2} | {divisor:.2} | {:.2} | at most {most:.2} |",
        measured / divisor
    );
}

fn measure_views(options: &Options, binary: &Path) -> Tested {
    let mut broker = options.start(binary, 3)?;
    let records = options.records;
    // The first half of three million orders has nearly all of their 200,000 customers.
    let twice = records.saturating_mul(2);
    shop::fill(&broker, ("orders", PARTITIONS), shop::orders(twice).take(records as usize))?;
    shop::fill(&broker, ("tenth", PARTITIONS), shop::orders(records / 10))?;
    let buyers = shop::customers(twice).take(twice as usize / 15);
    shop::fill(&broker, ("customers", PARTITIONS), buyers)?;
    shop::fill(&broker, ("regions", PARTITIONS), shop::regions())?;
    let mut client = shop::connect(&broker, "vltava")?;
    execute(&mut client, TABLES)?;
    for (at, (title, query, most)) in VIEWS.into_iter().enumerate() {
        let expected = execute(&mut client, query)?;
        let mut runs = Vec::new();
        for repetition in 0..options.repetitions {
            let [filter, view] = ["filter", "view"].map(|it| format!("{it}_{at}_{repetition}"));
            let create = format!("CREATE PIPELINE {filter} AS INSERT INTO {filter} {FILTER}");
            let baseline = fill(&broker, &filter, &create)?;
            execute(&mut client, &format!("DROP PIPELINE {filter}"))?;
            runs.push([fill_view(&broker, &view, query)?, baseline]);
            let found = execute(&mut client, &format!("SELECT * FROM {view}"))?;
            check_rows(query, found, expected.clone())?;
            execute(&mut client, &format!("DROP MATERIALIZED VIEW {view}"))?;
        }
        let ratio = percentile(runs.iter().map(|[view, filter]| view / filter), 50);
        let filter = percentile(runs.iter().map(|[_, filter]| *filter), 50);
        print_ratio(&format!("CPU seconds: {title} ÷ filter"), [ratio * filter, filter], most);
    }
    let [all, tenth] = ["orders", "tenth"].map(|topic| {
        let name = format!("state_of_{topic}");
        // Each task keeps its positions, and the default number of tasks depends on the input.
        let query = EXTREMES.replace("orders", topic);
        let create = format!("CREATE MATERIALIZED VIEW {name} WITH (partitions = 1) AS {query}");
        fill(&broker, &name, &create)?;
        let tasks = Admin::of(&broker).status(&name)?.tasks;
        Tested::Ok(tasks.iter().map(|task| task.kept_bytes as f64).sum::<f64>())
    });
    print_ratio("bytes of state: after ten times the records ÷ before", [all?, tenth?], 1.1);
    drop(client);
    Ok(stop(&mut broker)?)
}

fn fill_view(broker: &Broker, name: &str, query: &str) -> Tested<f64> {
    fill(broker, name, &format!("CREATE MATERIALIZED VIEW {name} AS {query}"))
}

/// Creates a statement, and returns the node's CPU seconds until that has processed all its input. They
/// include its checkpoints and its index, and nothing of the previous statement.
fn fill(broker: &Broker, name: &str, create: &str) -> Tested<f64> {
    let cpu_time = || Ok(CpuTime { total: broker.cpu_time()?, compiling: Duration::ZERO });
    let (admin, before) = (Admin::of(broker), await_idle(cpu_time)?.total);
    create_filled(&admin, name, create)?;
    let seconds = await_idle(cpu_time)?.total.saturating_sub(before).as_secs_f64();
    admin.check(name)?;
    Ok(seconds)
}

/// The `CREATE` of a view waits by itself, and a view cannot be finished.
fn create_filled(admin: &Admin, name: &str, create: &str) -> Result<(), BenchError> {
    admin.run(create)?;
    if create.starts_with("CREATE PIPELINE") { admin.catch_up(name, Some(0)) } else { Ok(()) }
}

/// The partitions of the outputs and the internal topics of some statements over empty tables.
fn count_partitions(options: &Options, binary: &Path, dialect: u16) -> Tested<f64> {
    let broker = options.start(binary, dialect)?;
    let admin = Admin::of(&broker);
    let mut client = crate::client::Client::connect(broker.address())?;
    for declaration in source::TABLES.split_terminator(";\n") {
        let table = declaration.split(' ').nth(2).ok_or("a declaration has no name")?;
        client.create_lasting_topic(table, PARTITIONS)?;
        admin.run(declaration)?;
    }
    let names: Vec<_> = TPCH_QUERIES.map(|number| format!("q{number}")).collect();
    for (name, number) in names.iter().zip(TPCH_QUERIES) {
        let head = match dialect {
            2 => format!("PIPELINE {name} AS INSERT INTO {name}"),
            _ => format!("MATERIALIZED VIEW {name} AS"),
        };
        create_filled(&admin, name, &format!("CREATE {head} {}", source::query(number)))?;
    }
    let request = requests::metadata_request(&[]).with_topics(None);
    let topics = RawClient::connect(broker.bootstrap())?.call(12, &request)?.topics;
    let own = topics.iter().filter(|topic| {
        let mut words = topic.name.iter().flat_map(|name| name.0.split('.'));
        words.any(|word| names.iter().any(|name| name == word))
    });
    Ok(own.map(|topic| topic.partitions.len() as f64).sum())
}
