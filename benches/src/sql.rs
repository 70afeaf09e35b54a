//! What SQL costs: compared with the same pipelines in Rust and with Flink SQL, with many keys, and idle.

pub(crate) mod admin;
mod flink;
pub(crate) mod input;
pub(crate) mod job;
mod keys;
mod nexmark;
mod rows;
mod statement;
pub(crate) mod tpch;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use clap::Args;
use vltava_benches::nexmark::Query;
use vltava_benches::twins::TWINS;

use self::admin::Admin;
use self::flink::Flink;
use self::input::Input;
use self::nexmark::Comparison;
use self::statement::SETTINGS;
use crate::client::Client;
use crate::compare::contents::{Contents, read_values};
use crate::embed::AT_LEAST_ONCE;
use crate::error::{BenchError, foreign};
use crate::vltava::{ANY_PORT, embedded, find_or_build, launch, serving};

/// How often a statement is compared with Rust. The row has the comparison with the median ratio.
const REPETITIONS: usize = 3;
/// The default of `--records` in the tables `rust` and `guarantees`.
const TWIN_RECORDS: u32 = 600_000;
/// The tables `rust` and `idle` have a thousand events a second, so that many windows close in a short input.
const PERIOD_US: u64 = 1000;
/// The timeout until a pipeline in Rust has started.
const STARTED_WITHIN: Duration = Duration::from_mins(1);
/// The time until idle statements have settled, and how long they are observed after that.
const REST: Duration = Duration::from_secs(3);
const IDLE: Duration = Duration::from_secs(10);
const IDLE_QUERY: Query =
    Query { name: "idle", note: "", text: "SELECT auction, price FROM bid WHERE price > 10000" };
/// The name of the table that never trains the compiler's profile.
const UNTRAINED: &str = "untrained";
/// `broker/packaging/build` sets this variable for all commands of the training.
const TRAINING: &str = "VLTAVA_PGO_DIR";

/// Which broker, which rows, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    /// Repeat it to compare builds in the table `nexmark`. The other tables use the first, but
    /// the comparison with Rust always runs in a broker inside this program.
    #[arg(long)]
    broker: Vec<PathBuf>,
    /// Only these tables (`rust`, `guarantees`, `nexmark`, `untrained`, `idle`, `keys`, `tpch`) or rows (such
    /// as `q5` or `tpch3`), separated by commas. By default, all tables but `tpch` are measured.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// The measured records of a row; by default 2,000,000 in the tables `nexmark` and `untrained`, 6,000,000
    /// in `keys`, whose keys and memory change in proportion, and 600,000 in others.
    /// In `tpch`, it is the size of `lineitem`, which has 6,000,000 rows at scale 1.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1000..=10_000_000))]
    records: Option<u32>,
    /// How often each of Nexmark's queries runs in each system. The table has the medians.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    repetitions: u8,
    /// The number of idle statements.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..2000))]
    statements: u32,
    /// A setting of Flink, as `key=value`.
    #[arg(long)]
    flink: Vec<String>,
    /// Run Nexmark's queries without Flink, and compare the other brokers with the first.
    #[arg(long, conflicts_with = "flink")]
    no_flink: bool,
    /// Run Flink without mini-batches only for the queries in which that may improve its best figure.
    #[arg(long)]
    quick: bool,
}

impl Options {
    fn wants(&self, table: &str, row: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == table || only == row)
    }
}

/// The CPU time of a run, and the values that it has written.
#[derive(Clone, Copy, Debug)]
struct Run {
    seconds: f64,
    results: Contents,
}

/// The rows that have failed. The others are still measured.
#[derive(Default)]
struct Failures(Vec<String>);

impl Failures {
    fn note<T>(&mut self, row: &str, result: Result<T, BenchError>) -> Option<T> {
        let failed = result.inspect_err(|error| eprintln!("{row} has failed: {error}"));
        failed.map_err(|_| self.0.push(row.to_owned())).ok()
    }
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let tpch_names = tpch::names();
    let mut untrained = Query::parse(include_str!("nexmark/untrained.sql"));
    let mut names = vec!["rust", "guarantees", "nexmark", UNTRAINED, "idle", "keys", "tpch"];
    names.extend(untrained.iter().map(|query| query.name));
    names.extend(tpch_names.iter().map(String::as_str));
    names.extend(TWINS.iter().map(|twin| twin.query).chain(Query::all()).map(|query| query.name));
    if let Some(unknown) = options.only.iter().find(|only| !names.contains(&only.as_str())) {
        return Err(foreign("--only")(format!("{unknown} is not one of {}", names.join(", "))));
    }
    untrained.retain(|query| options.wants(UNTRAINED, query.name));
    if !untrained.is_empty() && env::var_os(TRAINING).is_some() {
        return Err(foreign(UNTRAINED)(format!(
            "it must not train a profile, but {TRAINING} is set"
        )));
    }
    let brokers =
        if options.broker.is_empty() { vec![find_or_build()?] } else { options.broker.clone() };
    let mut failures = Failures::default();
    beside_rust(options, &mut failures);
    both_guarantees(options, &mut failures);
    at_rest(options, &brokers[0], &mut failures);
    if options.wants("keys", "keys") {
        failures.note("keys", keys::compare(&brokers[0], options.records));
    }
    tpch::print_table(options, &brokers[0], &mut failures);
    beside_flink(options, &brokers, &untrained, &mut failures)?;
    if failures.0.is_empty() { Ok(()) } else { Err(foreign("measuring")(failures.0.join(", "))) }
}

pub(crate) fn print_head(columns: &[&str]) {
    println!("\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

fn beside_rust(options: &Options, failures: &mut Failures) {
    let twins = TWINS.iter().filter(|twin| options.wants("rust", twin.query.name));
    for (at, twin) in twins.enumerate() {
        if at == 0 {
            print_head(&["CPU seconds per million records", "Rust", "SQL", "ratio", "results"]);
        }
        let name = twin.query.name;
        let row = print_pair(options, &twin.query, [Some(&format!("twin {name}")), None]);
        failures.note(name, row);
    }
}

/// Compares pipelines in Rust with and without `at_least_once`. `mark` gains the most: it only copies.
fn both_guarantees(options: &Options, failures: &mut Failures) {
    if !options.wants("guarantees", "guarantees") {
        return;
    }
    print_head(&[
        "CPU seconds per million records",
        "exactly once",
        "at least once",
        "ratio",
        "results",
    ]);
    for (name, command) in [("filter", "twin filter"), ("mark", "start mark mark bid results")] {
        let input = Query { name, note: "", text: "SELECT * FROM bid" };
        let row = print_pair(
            options,
            &input,
            [Some(command), Some(&format!("{command}{AT_LEAST_ONCE}"))],
        );
        failures.note(name, row);
    }
}

/// Prints the row for two [runs](run_twin) that must write the same values.
fn print_pair(
    options: &Options,
    query: &Query,
    commands: [Option<&str>; 2],
) -> Result<(), BenchError> {
    let records = options.records.unwrap_or(TWIN_RECORDS);
    let mut input = Input::new(query, 1, PERIOD_US, records);
    let mut pairs = Vec::new();
    for _ in 0..REPETITIONS {
        let first = run_twin(query, &mut input, commands[0])?;
        let second = run_twin(query, &mut input, commands[1])?;
        second.results.must_equal(first.results)?;
        pairs.push((second.seconds / first.seconds, [first, second]));
    }
    pairs.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (ratio, runs) = pairs[REPETITIONS / 2];
    let name = query.name;
    let results = runs[0].results.records;
    let [first, second] = runs.map(|run| run.seconds * 1e6 / f64::from(records));
    println!("| {name} | {first:.2} | {second:.2} | {ratio:.2} | {results}, equal |");
    Ok(())
}

/// Measures a new broker from the start of a pipeline until it has processed a backlog. The pipeline is the
/// statement, or the one in Rust with the same name that a [command](crate::embed) starts.
fn run_twin(query: &Query, input: &mut Input, command: Option<&str>) -> Result<Run, BenchError> {
    let name = query.name;
    let broker = launch(embedded()?.admin(ANY_PORT))?;
    let address = broker.address();
    let admin = Admin::of(&broker);
    let process = broker.process()?;
    let mut client = Client::connect(address)?;
    input.create_topics(&mut client, "")?;
    input.part(0).write(&mut client, "")?;
    // A statement creates its own outputs.
    if command.is_some() {
        client.create_lasting_topic("results", 1)?;
        client.create_lasting_topic("errors", 1)?;
    }
    client.await_coordinator()?;
    let before = process.cpu_time()?;
    if let Some(command) = command {
        process.ask(command, "started", STARTED_WITHIN)?;
    } else {
        admin.create(name, "results", query.text)?;
    }
    admin.catch_up(name, None)?;
    let seconds = process.cpu_time()?.saturating_sub(before).as_secs_f64();
    admin.check(name)?;
    Ok(Run { seconds, results: read_values(address, "results")? })
}

/// Prints the tables `nexmark` and `untrained`. One Flink runs both, so that it warms up only once.
fn beside_flink(
    options: &Options,
    brokers: &[PathBuf],
    untrained: &[Query],
    failures: &mut Failures,
) -> Result<(), BenchError> {
    let mut nexmark = Query::all();
    nexmark.retain(|query| options.wants("nexmark", query.name));
    let Some(first) = nexmark.first().or(untrained.first()) else { return Ok(()) };
    let flink = (!options.no_flink).then(|| Flink::start(&options.flink)).transpose()?;
    let comparison = Comparison::new(flink.as_ref(), brokers, options);
    let mut input = comparison.input(first);
    if let Some(flink) = &flink {
        nexmark::warm_up(flink, first, &mut input)?;
    }
    for queries in [nexmark.as_slice(), untrained].into_iter().filter(|it| !it.is_empty()) {
        print_head(&comparison.columns().iter().map(String::as_str).collect::<Vec<_>>());
        let mut rows = Vec::new();
        for query in queries {
            // Generating the events takes as long as a run.
            if !input.is_for(query) {
                input = comparison.input(query);
            }
            if let Some(row) = failures.note(query.name, comparison.measure(query, &mut input)) {
                println!("| {} |", row.cells.join(" | "));
                rows.push(row);
            }
        }
        if rows.len() == queries.len() {
            comparison.summarize(&rows);
        }
    }
    Ok(())
}

fn at_rest(options: &Options, binary: &Path, failures: &mut Failures) {
    if options.wants("idle", IDLE_QUERY.name)
        && let Some((bytes, share)) =
            failures.note("idle", run_idle(binary, &IDLE_QUERY, options.statements))
    {
        print_head(&["idle statements", "KiB for each", "% of a core for all"]);
        println!("| {} | {:.0} | {:.2} |", options.statements, bytes / 1024.0, share * 100.0);
    }
}

/// Returns the memory that a statement adds with its topics, and the share of a core of the whole broker.
/// Each has processed a few records.
fn run_idle(binary: &Path, query: &Query, count: u32) -> Result<(f64, f64), BenchError> {
    let broker = launch(serving(binary, &SETTINGS).admin(ANY_PORT))?;
    let admin = Admin::of(&broker);
    let mut client = Client::connect(broker.address())?;
    let mut input = Input::new(query, 1, PERIOD_US, 10);
    input.create_topics(&mut client, "")?;
    input.part(0).write(&mut client, "")?;
    // The first statement also starts what all of them share, so it is not counted.
    admin.create("first", "results", query.text)?;
    admin.catch_up("first", Some(0))?;
    let bytes_before = broker.process()?.own_bytes()? as f64;
    for number in 1..=count {
        admin.create(&format!("p{number}"), &format!("results{number}"), query.text)?;
    }
    admin.catch_up(&format!("p{count}"), Some(0))?;
    thread::sleep(REST);
    let before = broker.cpu_time()?;
    thread::sleep(IDLE);
    let spent = broker.cpu_time()?.saturating_sub(before);
    let bytes = (broker.process()?.own_bytes()? as f64 - bytes_before) / f64::from(count);
    (1..=count).try_for_each(|number| admin.check(&format!("p{number}")))?;
    Ok((bytes, spent.div_duration_f64(IDLE)))
}
