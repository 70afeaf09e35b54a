//! Compares Vltava with Apache Kafka: runs the same loads on both, in turn, and prints one table of ratios.
//!
//! ```text
//! repetition 1:  row 1: Kafka, page-cache, fsync    row 2: …
//! repetition 2:  row 1: fsync, page-cache, Kafka    row 2: …     the order is reversed: drift cancels out
//! ```
//!
//! All brokers run all the time, but only one at a time has a load. An idle broker uses a small share of a
//! core, which the table also shows. Every row is data ([`rows`]). Each load checks that the consumed records
//! are the produced ones. If a run fails this check, or fails in any other way, it adds a line to the list of
//! failures and no figure.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;

use crate::error::{BenchError, foreign};
use crate::vltava::find_or_build;

mod bare;
pub(crate) mod cluster;
pub(crate) mod contents;
pub(crate) mod kafka;
mod kafka_streams;
mod loads;
mod machine;
mod measures;
mod metric;
mod plot;
mod pump;
mod report;
pub(crate) mod results;
mod rows;
mod suite;
mod target;
mod wire;

use kafka_streams::KafkaStreams;
use loads::{Cx, Scale};
use machine::Machine;
use measures::Alone;
use metric::{Metric, Sample};
use results::Results;
use rows::{AFTER, Load, Row, Work};
use suite::{BROKERS, STREAMS};
use target::{Kind, Target, Tools};

const MEBIBYTE: f64 = 1_048_576.0;
const REPETITIONS_QUICK: usize = 2;
const REPETITIONS_FULL: usize = 3;

/// What to compare.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub(crate) struct Options {
    /// Compare pipelines instead of brokers: ours inside the broker, and Kafka Streams.
    #[arg(long)]
    streams: bool,
    /// Compare clusters of three nodes with three replicas instead of single brokers.
    #[arg(long, conflicts_with = "streams")]
    cluster: bool,
    /// Use fewer rows and shorter runs: takes about ten minutes instead of an hour.
    #[arg(long)]
    quick: bool,
    /// Run only rows whose name contains this, even if they are not part of `--quick`. May be repeated.
    #[arg(long, value_name = "ROW")]
    only: Vec<String>,
    /// Fill only these columns of the table. May be repeated. Without Kafka there are no ratios.
    #[arg(long, value_name = "BROKER")]
    on: Vec<Kind>,
    /// The number of repetitions; by default 2 or 3.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=50))]
    repetitions: Option<u8>,
    /// Start no new run after this many minutes. If runs are left, they are listed and the command fails.
    #[arg(long)]
    minutes: Option<u16>,
    /// The duration of each run of the small batches of `--cluster`. They need 30 MiB of disk a second.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Only list the rows.
    #[arg(long)]
    list: bool,
    /// The directory for the results; by default `benches/results` of the sources.
    #[arg(long, value_name = "DIR")]
    results: Option<PathBuf>,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

impl Options {
    fn takes(&self, row: &Row) -> bool {
        if self.only.is_empty() {
            return row.is_quick || !self.quick;
        }
        self.selects(row.name)
    }

    fn selects(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part.as_str()))
    }

    fn runs_on(&self, kind: Kind) -> bool {
        self.on.is_empty() || self.on.contains(&kind)
    }

    fn repetitions(&self) -> usize {
        let default = if self.quick { REPETITIONS_QUICK } else { REPETITIONS_FULL };
        self.repetitions.map_or(default, usize::from)
    }

    /// Rejects a value of `--only` that selects none of these rows.
    fn check_only(&self, names: &[&str]) -> Result<(), BenchError> {
        match self.only.iter().find(|part| !names.iter().any(|name| name.contains(part.as_str()))) {
            Some(part) => Err(foreign("--only")(format!("no row has {part:?} in its name"))),
            None => Ok(()),
        }
    }
}

/// Which runs to make, how often, and on which brokers.
struct Plan<'a> {
    cx: Cx<'a>,
    kinds: Vec<Kind>,
    repetitions: usize,
    /// No run starts after this.
    end: Option<Instant>,
}

impl Plan<'_> {
    /// Makes one run, unless the time is over.
    fn take(
        &self,
        results: &mut Results,
        (row, kind, repetition): (&Row, Kind, usize),
        run: impl FnOnce() -> Result<Vec<Sample>, BenchError>,
    ) {
        let started = Instant::now();
        if self.end.is_some_and(|end| started >= end) {
            results.fail(row, kind, format!("repetition {}: no time was left", repetition + 1));
            return;
        }
        let outcome = run();
        let seconds = started.elapsed().as_secs_f64();
        eprintln!("{:2} {seconds:6.1} s  {}, {}", repetition + 1, row.name, kind.name());
        match outcome {
            Ok(samples) => results.add(row, kind, repetition, &samples),
            Err(error) => {
                eprintln!("   failed: {error}");
                results.fail(row, kind, error.to_string());
            }
        }
    }
}

/// Runs the comparison, prints the table and writes the results. Fails afterwards if any run has failed.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    if options.cluster {
        options.check_only(&cluster::PARTS)?;
        if options.list {
            println!("{}", cluster::PARTS.join("\n"));
            return Ok(());
        }
        let vltava = options.broker.clone().map_or_else(find_or_build, Ok)?;
        return cluster::run(options, &vltava);
    }
    let suite = if options.streams { &STREAMS } else { &BROKERS };
    options.check_only(&suite.rows.iter().map(|row| row.name).collect::<Vec<_>>())?;
    let rows: Vec<&Row> = suite.rows.iter().filter(|row| options.takes(row)).collect();
    if options.list {
        for row in rows {
            println!("{}", row.name);
        }
        return Ok(());
    }
    let vltava = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let mut kinds = suite.kinds().to_vec();
    kinds.retain(|kind| options.runs_on(*kind));
    let kafka_streams = options.streams.then(KafkaStreams::fetch).transpose()?;
    let tools = Tools { vltava, kafka_streams };
    let scale = if options.quick { Scale::QUICK } else { Scale::FULL };
    let repetitions = options.repetitions();
    let mut results = Results::new(suite, Machine::detect(), options.quick, repetitions);
    let end = options.minutes.map(|minutes| Instant::now() + Duration::from_mins(minutes.into()));
    let plan = Plan { cx: Cx::new(&tools, scale), kinds, repetitions, end };
    let mut loads = Vec::new();
    let mut lives = Vec::new();
    for row in &rows {
        match &row.work {
            Work::Load(load) => loads.push((*row, load)),
            Work::Alone(alone) => lives.push((*row, alone)),
            Work::After => {}
        }
    }
    drive(&plan, &loads, &mut results)?;
    live(&plan, &lives, &mut results);
    results.finish(&[&rows[..], &[&AFTER]].concat());
    println!("{}\n{}", report::table(&results), report::failures(&results));
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("results");
    let dir = options.results.as_deref().unwrap_or(&sources);
    // Partial results do not replace the complete ones.
    let is_whole = options.only.is_empty() && options.on.is_empty();
    report::write(&results, dir, suite.file(is_whole, options.quick))?;
    match results.failures.len() {
        0 => Ok(()),
        failures => Err(foreign("measuring")(format!("{failures} of the runs have failed"))),
    }
}

/// Runs the loads on brokers that all of them share, then measures the brokers' memory.
fn drive(
    plan: &Plan<'_>,
    loads: &[(&Row, &Load)],
    results: &mut Results,
) -> Result<(), BenchError> {
    if loads.is_empty() {
        return Ok(());
    }
    let cx = &plan.cx;
    let start = |kind: &Kind| Target::start(*kind, cx.tools);
    let targets = plan.kinds.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    // A JVM compiles what it runs often, so Kafka first gets each load once without being measured.
    for kafka in targets.iter().filter(|target| target.kind() == Kind::Kafka) {
        for (row, load) in loads {
            eprintln!("warm-up: {}", row.name);
            if let Err(error) = load.run(cx, kafka) {
                results.fail(row, Kind::Kafka, format!("warm-up: {error}"));
            }
        }
    }
    for repetition in 0..plan.repetitions {
        for (row, load) in loads {
            for target in turn(&targets, repetition) {
                if row.kinds.contains(&target.kind()) {
                    let run = || target.settle().and_then(|()| load.run(cx, target));
                    plan.take(results, (row, target.kind(), repetition), run);
                }
            }
        }
    }
    for target in targets.iter().filter(|target| AFTER.kinds.contains(&target.kind())) {
        let process = target.process();
        let own = Sample(Metric::OwnMemory, process.own_bytes()? as f64 / MEBIBYTE);
        let peak = Sample(Metric::PeakMemory, process.peak_resident_bytes()? as f64 / MEBIBYTE);
        results.add(&AFTER, target.kind(), 0, &[own, peak]);
    }
    for target in targets {
        let kind = target.kind();
        if let Err(error) = target.stop() {
            results.fail(&AFTER, kind, error.to_string());
        }
    }
    Ok(())
}

/// Runs the measurements that need a broker of their own.
fn live(plan: &Plan<'_>, lives: &[(&Row, &Alone)], results: &mut Results) {
    for repetition in 0..plan.repetitions {
        for (row, life) in lives {
            for kind in turn(&plan.kinds, repetition) {
                if row.kinds.contains(kind) {
                    let run = || life.run(&plan.cx, *kind);
                    plan.take(results, (row, *kind, repetition), run);
                }
            }
        }
    }
}

/// Iterates forward and backward in turn.
fn turn<T>(all: &[T], repetition: usize) -> impl Iterator<Item = &T> {
    let last = all.len().saturating_sub(1);
    (0..all.len())
        .map(move |at| if repetition.is_multiple_of(2) { &all[at] } else { &all[last - at] })
}
