//! The time from starting a test cluster of three nodes to the first record of a consumer group.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde::Serialize;
use serde_json::Value;
use vltava_kit::Process;

use crate::error::{BenchError, foreign};
use crate::vltava::{find_or_build, scratch};

const TOPIC: &str = "first";
const CREATE: &str = r#"{"op":"topic","name":"first","partitions":3}"#;
const CLOSE: &str = r#"{"op":"close"}"#;
const DONE: &str = r#"{"ok":true}"#;
/// The timeout for each step.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The steps of a run, with their promised limits in milliseconds.
const STEPS: [(&str, Option<f64>); 3] = [
    ("three nodes ready", None),
    ("and a topic of three partitions created", None),
    ("and a record produced, and consumed by a group", Some(1000.0)),
];

/// How to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
    /// The number of clusters.
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u16).range(1..=1000))]
    runs: u16,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

/// One line of the result.
#[derive(Debug, Serialize)]
struct Figure {
    name: &'static str,
    value: f64,
    unit: &'static str,
    /// The promised upper limit, if there is one.
    bar: Option<f64>,
    /// Whether the value is within the limit.
    met: Option<bool>,
    runs: usize,
}

/// Prints the median of each step, and the slowest run: a timer on the path may show only in some runs.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let runs = (0..options.runs).map(|_| measure(&binary)).collect::<Result<Vec<_>, _>>()?;
    let mut figures = Vec::new();
    for (step, (name, bar)) in STEPS.into_iter().enumerate() {
        let mut samples: Vec<_> = runs.iter().map(|run| run[step].as_secs_f64() * 1e3).collect();
        samples.sort_by(f64::total_cmp);
        let median = samples[runs.len() / 2];
        let slowest = samples[runs.len() - 1];
        for (name, value, runs) in
            [(name, median, runs.len()), ("the same, slowest run", slowest, 1)]
        {
            let met = bar.map(|bar| value < bar);
            figures.push(Figure { name, value, unit: "ms", bar, met, runs });
        }
    }
    if options.json {
        println!("{:#}", serde_json::json!({ "figures": figures }));
    } else {
        println!("{}", table(&figures));
    }
    Ok(())
}

fn table(figures: &[Figure]) -> comfy_table::Table {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::ASCII_MARKDOWN);
    table.set_header(["figure", "value", "bar", "runs"]);
    for Figure { name, value, unit, bar, met, runs } in figures {
        let outcome = if *met == Some(true) { "met" } else { "MISSED" };
        let bar = bar.map_or(String::new(), |bar| format!("< {bar} {unit}: {outcome}"));
        table.add_row([(*name).to_owned(), format!("{value:.1} {unit}"), bar, runs.to_string()]);
    }
    table
}

/// Returns the time from the start of the process to the end of each step.
fn measure(binary: &Path) -> Result<[Duration; 3], BenchError> {
    let dir = scratch()?;
    let mut command = Command::new(binary);
    command.args(["dev-cluster", "3", "--control", "--data-dir"]).arg(dir.path());
    let started = Instant::now();
    let process = Process::start(&mut command)?;
    let line = process.await_line(TIMEOUT, |_| true).unwrap_or_default();
    let first: Value = serde_json::from_str(&line).unwrap_or_default();
    let Some(bootstrap) = first["bootstrap"].as_str() else {
        return Err(BenchError::NotReady { said: format!("{line}{}", process.stderr_tail()) });
    };
    let ready = started.elapsed();
    process.ask(CREATE, DONE, TIMEOUT)?;
    let created = started.elapsed();
    let consumed = first_record(bootstrap)?.duration_since(started);
    process.ask(CLOSE, DONE, TIMEOUT)?;
    Ok([ready, created, consumed])
}

/// Produces a record, and returns when a new group has received it.
fn first_record(bootstrap: &str) -> Result<Instant, BenchError> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap);
    let producer: BaseProducer = config.create().map_err(foreign("creating a producer"))?;
    let record = BaseRecord::<(), str>::to(TOPIC).payload("value");
    producer.send(record).map_err(|(error, _)| foreign("producing")(error))?;
    config.set("group.id", "group").set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer = config.create().map_err(foreign("creating a consumer"))?;
    consumer.subscribe(&[TOPIC]).map_err(foreign("subscribing"))?;
    let end = Instant::now() + TIMEOUT;
    // A poll also returns after a rebalance.
    while consumer.poll(TIMEOUT).transpose().map_err(foreign("consuming"))?.is_none() {
        if Instant::now() > end {
            return Err(BenchError::TooLong("the first record"));
        }
    }
    let now = Instant::now();
    producer.flush(TIMEOUT).map_err(foreign("flushing"))?;
    Ok(now)
}
