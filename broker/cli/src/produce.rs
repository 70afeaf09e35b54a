//! `vltava produce`: writes lines, rows of CSV or JSON lines as records.
//!
//! ```text
//! input ─> lines ─> rows (csv, encode) ─> rounds ── bounded channel ──> limits ─> Producer
//!          └──────────── a thread of their own ────────────┘
//! ```
//!
//! Rows that arrive together are sent together, as one batch per partition, and acknowledged before the next
//! ones. So a file is sent in large batches, while a typed line is sent at once. If the command stops at a
//! bad row, all rows before it are written, and none after it.

mod csv;
mod encode;
pub(crate) mod limits;
mod lines;
mod rounds;
mod rows;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;
use vltava_base::clock::Clock;
use vltava_client::{Acks, Outgoing, Producer, ProducerOptions, partition_of_key};
use vltava_findings::text::plural;
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::record::compression::Codec;

use self::encode::{Encoder, SchemaArgs};
use self::limits::TopicLimits;
use self::rounds::{Round, Rounds};
use self::rows::{FormatArgs, Row, RowError, Rows};
use super::progress::Progress;
use super::schema::registry::UsedSchema;
use super::topic::pair;
use super::{ClientArgs, CommandError, output};

/// `vltava produce`.
#[derive(Debug, Args)]
#[command(
    after_help = "If the topic has a schema, each value is JSON or a row of CSV, and is encoded with that schema.

Examples:
  echo 'hello' | vltava produce rivers
  vltava produce rivers --key-separator : --header source=sensor < measurements.txt
  vltava produce flights --file flights.csv --key-field carrier --timestamp-field time_hour
  zcat orders.jsonl.gz | vltava produce orders --format jsonl --key-field id --skip-bad-rows
  vltava produce rivers --key vltava --value '{\"km\": 430}'
  vltava produce rivers --key vltava --tombstone"
)]
pub struct ProduceArgs {
    /// Name of the topic. It is created if missing, unless the broker forbids that.
    topic: String,
    /// Read this file instead of standard input.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    single: SingleArgs,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    schema: SchemaArgs,
    /// Report and count bad rows, and continue. By default, the first bad row ends the command.
    #[arg(long)]
    skip_bad_rows: bool,
    /// Add a header to all records. Can be repeated.
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = pair)]
    headers: Vec<(String, String)>,
    /// Write to this partition. By default, the key determines the partition, as with Java producers.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Compression of the batches.
    #[arg(long, value_enum, default_value_t = Compression::None)]
    compression: Compression,
    /// Acknowledgements to wait for: none, the leader's, or a majority's. Only with `all` is each record
    /// written exactly once if a broker fails.
    #[arg(long, value_enum, default_value_t = AcksArg::All)]
    acks: AcksArg,
    /// How long to retry a batch while brokers fail or elect a leader, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 120_000)]
    delivery_timeout: u64,
    #[command(flatten)]
    client: ClientArgs,
}

/// One record, instead of an input.
#[derive(Debug, Args)]
#[group(conflicts_with_all = ["file", "FormatArgs", "skip_bad_rows"])]
struct SingleArgs {
    /// Write one record with this value, instead of reading an input. It may have several lines.
    #[arg(long, value_name = "TEXT", group = "single")]
    value: Option<String>,
    /// Write one record without a value. In a compacted topic, this tombstone deletes the key.
    #[arg(long, group = "single", requires = "key")]
    tombstone: bool,
    /// The key of the record of --value or --tombstone.
    #[arg(long, value_name = "TEXT", requires = "single")]
    key: Option<String>,
}

impl SingleArgs {
    /// The encoded record, if there is one.
    fn row(&self, encoder: &Encoder) -> Option<Result<Row, String>> {
        let bytes = |text: &String| Bytes::copy_from_slice(text.as_bytes());
        let (key, value) = (self.key.as_ref().map(bytes), self.value.as_ref().map(bytes));
        let row = |value| Row { line: 1, key, value, timestamp: None };
        match value {
            Some(value) => Some(encoder.encode(row(value))),
            None => self.tombstone.then(|| encoder.encode_key(row(Bytes::new()))),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum AcksArg {
    #[value(name = "0")]
    Zero,
    #[value(name = "1")]
    One,
    #[value(name = "all", alias = "-1")]
    All,
}

pub async fn run(args: ProduceArgs) -> Result<(), CommandError> {
    let format = args.format.resolve(args.file.as_deref())?;
    let input = Input::of(args.file.as_deref())?;
    let mut client = args.client.connect().await?;
    let options = ProducerOptions {
        codec: codec(args.compression),
        acks: acks(args.acks),
        delivery_timeout: Duration::from_millis(args.delivery_timeout),
    };
    let mut producer = Producer::start(&mut client, &args.topic, options).await?;
    let limits = TopicLimits::fetch(producer.client(), &args.topic, options.codec).await;
    let encoder = Encoder::fetch(producer.client(), &args.topic, &args.schema).await?;
    let [key_schema, value_schema] = encoder.used();
    let single = args.single.row(&encoder);
    let progress = match input.bytes {
        _ if single.is_some() => Progress::none(),
        Some(bytes) => Progress::bytes(bytes),
        // A progress bar would mix with typed lines.
        None if std::io::stdin().is_terminal() => Progress::none(),
        None => Progress::stream(),
    };
    let batch_bytes_max = limits.batch_bytes_max();
    let mut load = Load {
        args: &args,
        input: input.name,
        partitions: producer.topic().partitions.len().max(1),
        producer,
        limits,
        progress,
        clock: Clock::default(),
        rounds: 0,
        records: 0,
        skipped: 0,
    };
    if let Some(row) = single {
        load.write_single(row.map_err(CommandError::Failed)?).await?;
    } else {
        let rows = Rows::new(input.source, format, args.format.clone()).encoded_with(encoder);
        let mut rounds = Rounds::new(rows, &args.headers, batch_bytes_max).spawn();
        while let Some(round) = rounds.recv().await {
            load.write(round).await?;
        }
    }
    let Load { records, skipped, progress, .. } = load;
    drop(progress);
    if args.client.json {
        let topic = &args.topic;
        return output::json(&ProducedJson { topic, records, skipped, key_schema, value_schema });
    }
    let used: Vec<_> = key_schema.iter().chain(&value_schema).map(ToString::to_string).collect();
    let used =
        if used.is_empty() { String::new() } else { format!(" (schema {})", used.join(", ")) };
    output::line(&(summary(&args.topic, records, skipped) + &used))
}

/// The JSON of `vltava produce`.
#[derive(Serialize)]
struct ProducedJson<'a> {
    topic: &'a str,
    records: usize,
    /// Bad rows.
    skipped: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema: Option<UsedSchema>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema: Option<UsedSchema>,
}

/// A running command.
struct Load<'a> {
    args: &'a ProduceArgs,
    /// The name of the input.
    input: String,
    /// As at the start, so that a key keeps its partition if the topic gets more.
    partitions: usize,
    producer: Producer<'a>,
    limits: TopicLimits,
    progress: Progress,
    clock: Clock,
    rounds: usize,
    /// Acknowledged records.
    records: usize,
    skipped: usize,
}

impl Load<'_> {
    /// Writes a round, or the rows before the one that ends the command.
    async fn write(&mut self, round: Round) -> Result<(), CommandError> {
        let mut rows = Vec::new();
        let mut stop = None;
        let now = self.clock.now();
        for row in round.rows {
            match row.and_then(|row| self.limits.check(row, now)) {
                Ok(row) => {
                    if let Some(warning) = self.limits.warning(&row, now) {
                        self.warn(row.line, &warning);
                    }
                    rows.push(row);
                }
                Err(error) if error.is_skippable && self.args.skip_bad_rows => {
                    self.skipped += 1;
                    self.warn(error.line, &format!("skipped: {}", error.reason));
                }
                Err(error) => {
                    stop = Some(error);
                    break;
                }
            }
        }
        self.send(rows).await?;
        self.progress.at(round.bytes_read);
        stop.map_or(Ok(()), |error| Err(self.stopped_at(&error)))
    }

    /// Writes the record of the arguments.
    async fn write_single(&mut self, row: Row) -> Result<(), CommandError> {
        let checked = self.limits.check(row, self.clock.now());
        let record = self.record(checked.map_err(|error| CommandError::Failed(error.reason))?);
        let sent = self.producer.send(&[record]).await;
        sent.map_err(|error| {
            CommandError::Failed(format!("the record is not acknowledged: {error}"))
        })?;
        self.records += 1;
        Ok(())
    }

    async fn send(&mut self, rows: Vec<Row>) -> Result<(), CommandError> {
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(()) };
        let (first, last) = (first.line, last.line);
        let records: Vec<Outgoing> = rows.into_iter().map(|row| self.record(row)).collect();
        if let Err(error) = self.producer.send(&records).await {
            let lines = if first == last {
                format!("line {first}: the row is")
            } else {
                format!("lines {first} to {last}: some of these rows are")
            };
            let before = summary(&self.args.topic, self.records, self.skipped);
            return Err(CommandError::Failed(format!(
                "{}, {lines} not acknowledged: {error}. Before line {first}: {before}",
                self.input
            )));
        }
        self.records += records.len();
        self.rounds += 1;
        Ok(())
    }

    fn record(&self, row: Row) -> Outgoing {
        let partition = match (self.args.partition, &row.key) {
            (Some(partition), _) => PartitionIndex(partition),
            (None, Some(key)) => partition_of_key(key, self.partitions as i32),
            (None, None) => PartitionIndex((self.rounds % self.partitions) as i32),
        };
        let timestamp = row.timestamp.unwrap_or_else(|| self.clock.now());
        let headers = headers(self.args);
        let value = (!self.args.single.tombstone).then_some(row.value);
        Outgoing { partition, key: row.key, value, headers, timestamp }
    }

    fn warn(&self, line: u64, text: &str) {
        self.progress.suspend(|| output::warn(&format!("{}, line {line}: {text}", self.input)));
    }

    /// The error for a row that ends the command: what is written, and how to continue.
    fn stopped_at(&self, error: &RowError) -> CommandError {
        let RowError { line, reason, is_skippable } = error;
        let before = summary(&self.args.topic, self.records, self.skipped);
        let advice = match (self.records > 0, is_skippable) {
            (true, true) => {
                format!(
                    ". To continue, add --from-line {line}, and fix the row or add --skip-bad-rows"
                )
            }
            (true, false) => format!(". To continue, fix the input and add --from-line {line}"),
            (false, true) => ". Fix the row, or add --skip-bad-rows".to_owned(),
            (false, false) => String::new(),
        };
        let input = &self.input;
        let stop = if reason.ends_with('?') { "" } else { "." };
        CommandError::Failed(format!(
            "{input}, line {line}: {reason}{stop} Before it: {before}{advice}"
        ))
    }
}

fn summary(topic: &str, records: usize, skipped: usize) -> String {
    let written = format!("{} written to {topic}", plural(records, "record"));
    if skipped == 0 {
        written
    } else {
        format!("{written}, {} skipped", plural(skipped, "bad row"))
    }
}

/// The file or stream with the lines.
struct Input {
    name: String,
    source: File,
    /// The length, if known.
    bytes: Option<u64>,
}

impl Input {
    #[allow(clippy::disallowed_methods, reason = "a file of the user's, not of the broker's")]
    fn of(path: Option<&Path>) -> Result<Self, CommandError> {
        let (name, file) = match path {
            Some(path) => (path.display().to_string(), File::open(path)),
            // A redirected file has a length too.
            None => (
                "standard input".to_owned(),
                std::io::stdin().as_fd().try_clone_to_owned().map(File::from),
            ),
        };
        let file = file.map_err(|error| CommandError::Io { what: name.clone(), error })?;
        let regular = file.metadata().ok().filter(std::fs::Metadata::is_file);
        Ok(Self { name, source: file, bytes: regular.map(|file| file.len()) })
    }
}

fn headers(args: &ProduceArgs) -> Vec<(String, Bytes)> {
    let bytes = |value: &String| Bytes::copy_from_slice(value.as_bytes());
    args.headers.iter().map(|(key, value)| (key.clone(), bytes(value))).collect()
}

fn codec(compression: Compression) -> Codec {
    match compression {
        Compression::None => Codec::None,
        Compression::Gzip => Codec::Gzip,
        Compression::Snappy => Codec::Snappy,
        Compression::Lz4 => Codec::Lz4,
        Compression::Zstd => Codec::Zstd,
    }
}

fn acks(acks: AcksArg) -> Acks {
    match acks {
        AcksArg::Zero => Acks::None,
        AcksArg::One => Acks::Leader,
        AcksArg::All => Acks::All,
    }
}
