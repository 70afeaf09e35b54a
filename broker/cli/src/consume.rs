//! `vltava consume`: prints the records of a topic.
//!
//! By default it reads partitions without a group, and commits nothing. With `--group` it joins a consumer
//! group (`group`).

mod format;
mod group;

use std::collections::BTreeMap;
use std::future::pending;
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use format::{Format, Shown};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use vltava_access::schema_decoder::Side;
use vltava_client::waiting::Wait;
use vltava_client::{Client, ClientError, ClusterTopic, ConsumedRecord, StartOffset};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_streams::{KeyError, Keys};

use super::progress::Progress;
use super::schema::decode::RecordDecoder;
use super::{ClientArgs, CommandError, output};

/// How long a Fetch waits for records; at most half of the request timeout.
const FETCH_WAIT_MAX: Duration = Duration::from_millis(500);

/// `vltava consume`.
#[derive(Debug, Args)]
#[command(after_help = "Formats: %k key, %v value, %o offset, %p partition, %t timestamp in ms,
%h headers, %s the schema of the value, %% a percent sign, \\n and \\t as usual. A missing \\n at the
end is added. Keys and values that have a schema in a subject of the topic are printed as JSON.

A group member continues at the committed offsets; --from-beginning and --offset apply only to
partitions without one. It commits what it has printed, and leaves when it is interrupted.

Examples:
  vltava consume rivers --from-beginning
  vltava consume rivers --partition 0 --offset 17 --max-messages 3 --format '%p:%o %k %v'
  vltava consume rivers --from-beginning --timeout 1000 --format json
  vltava consume rivers --group maps --from-beginning    # run it twice to divide the partitions")]
pub struct ConsumeArgs {
    /// Name of the topic.
    topic: String,
    /// Start with the first record. By default, only new records are printed.
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Read only this partition.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Start at this offset.
    #[arg(long, value_name = "N|earliest|latest", default_value = "latest")]
    offset: StartOffset,
    /// Exit after this many records.
    #[arg(long, visible_alias = "max", value_name = "N")]
    max_messages: Option<u64>,
    /// Output format of a record (see below), or json.
    #[arg(long, value_name = "FORMAT", default_value = "%v")]
    format: Format,
    /// Print the bytes of keys and values, even if they have a schema.
    #[arg(long)]
    raw: bool,
    /// Also decode with the schemas of this subject, as for a copy of another topic. Can be repeated.
    #[arg(long = "subject", value_name = "NAME", conflicts_with = "raw")]
    subjects: Vec<String>,
    /// Decrypt values that were encrypted by pipelines or over HTTP, with the keys in this file (lines
    /// id=key).
    #[arg(long, value_name = "FILE", env = "VLTAVA_KEYS", value_parser = keys)]
    keys: Option<Keys>,
    /// Exit when no record has arrived for this long, in milliseconds.
    #[arg(long, value_name = "MS")]
    timeout: Option<u64>,
    #[command(flatten)]
    group: group::GroupArgs,
    #[command(flatten)]
    client: ClientArgs,
}

fn keys(file: &str) -> Result<Keys, KeyError> {
    Keys::from_file(file)
}

impl ConsumeArgs {
    fn start(&self) -> StartOffset {
        if self.from_beginning { StartOffset::Earliest } else { self.offset }
    }
}

pub async fn run(args: ConsumeArgs) -> Result<(), CommandError> {
    if args.group.is_given() {
        return group::consume(args).await;
    }
    tokio::select! {
        done = consume(args) => done,
        () = interrupted() => Ok(()),
    }
}

/// Waits for SIGINT or SIGTERM.
pub(crate) async fn interrupted() {
    let signals = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    // Without a handler, the signal ends the process.
    let (Ok(mut interrupt), Ok(mut terminate)) = signals else { return pending().await };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

async fn consume(args: ConsumeArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut topic = client.topic(&args.topic, false).await?;
    let mut positions = start(&mut client, &topic, &args).await?;
    let mut printer = Printer::new(&args);
    while let Some(wait) = printer.next_wait(client.timeout()) {
        let consumed = client.fetch_with_retries(&mut topic, &mut positions, wait).await?;
        if let Some(partition) = consumed.out_of_range.first() {
            return Err(out_of_range(&topic, *partition, positions[partition]).into());
        }
        printer.note_blocked(&topic, &consumed.blocked);
        printer.print(&mut client, consumed.records).await?;
    }
    Ok(())
}

fn out_of_range(topic: &ClusterTopic, partition: PartitionIndex, offset: Offset) -> ClientError {
    ClientError::Rejected {
        what: format!("fetch from {}-{partition} at offset {offset}", topic.name),
        code: ErrorCode::OffsetOutOfRange.code(),
        message: None,
    }
}

/// Prints records until there were enough, or none for too long.
struct Printer {
    format: Format,
    /// `None` with --raw.
    decoder: Option<RecordDecoder>,
    /// The ids of the schemas that were named on the terminal; `None` without one.
    named: Option<Vec<u32>>,
    keys: Option<Keys>,
    left: u64,
    idle_max: Option<Duration>,
    last_record_at: Instant,
    progress: Progress,
    /// Since when an open transaction has blocked a partition.
    blocked: Wait,
}

impl Printer {
    fn new(args: &ConsumeArgs) -> Self {
        // A progress bar would mix with records on a terminal.
        let is_counted = !std::io::stdout().is_terminal();
        let total = args.max_messages.filter(|_| is_counted);
        Self {
            format: if args.client.json { Format::Json } else { args.format.clone() },
            decoder: (!args.raw).then(|| RecordDecoder::new(&args.topic, args.subjects.clone())),
            named: std::io::stdout().is_terminal().then(Vec::new),
            keys: args.keys.clone(),
            left: args.max_messages.unwrap_or(u64::MAX),
            idle_max: args.timeout.map(Duration::from_millis),
            last_record_at: Instant::now(),
            blocked: Wait::begin(),
            progress: total.map_or_else(Progress::none, |total| Progress::items(total, "records")),
        }
    }

    /// How long the next Fetch may wait; none when it is time to exit. It must be less than the request
    /// timeout, or an idle topic would look like a dead broker.
    fn next_wait(&self, request_timeout: Duration) -> Option<Duration> {
        let idle = self.last_record_at.elapsed();
        if self.left == 0 || self.idle_max.is_some_and(|most| idle >= most) {
            return None;
        }
        let idle_left = self.idle_max.map(|most| most.saturating_sub(idle));
        Some(fetch_wait(request_timeout, idle_left))
    }

    /// Reports partitions that an open transaction has blocked for some time.
    fn note_blocked(&mut self, topic: &ClusterTopic, blocked: &[PartitionIndex]) {
        match blocked.first() {
            Some(index) => {
                let name = &topic.name;
                self.blocked.note(&format_args!("an open transaction blocks {name}-{index}"));
            }
            None => self.blocked = Wait::begin(),
        }
    }

    /// Restarts the timeout for idle topics.
    fn reset_idle_timer(&mut self) {
        self.last_record_at = Instant::now();
    }

    async fn decode(
        &mut self,
        client: &mut Client,
        mut record: ConsumedRecord,
    ) -> Result<Shown, CommandError> {
        let Some(decoder) = &mut self.decoder else { return Ok(record.into()) };
        let advise = |error| match error {
            CommandError::Registry(error) => CommandError::Failed(format!(
                "cannot decode the records (--raw prints their bytes): {error}"
            )),
            other => other,
        };
        let key_schema = decoder.decode(client, &mut record, Side::Key).await.map_err(advise)?;
        let value_schema =
            decoder.decode(client, &mut record, Side::Value).await.map_err(advise)?;
        if let (Some(named), Some(schema)) = (&mut self.named, &value_schema)
            && !named.contains(&schema.id)
        {
            output::warn(&format!("schema {schema}"));
            named.push(schema.id);
        }
        Ok(Shown { record, key_schema, value_schema })
    }

    /// Prints records, and returns those that exceed --max-messages. If it is canceled, it has printed none.
    async fn print(
        &mut self,
        client: &mut Client,
        mut records: Vec<ConsumedRecord>,
    ) -> Result<Vec<ConsumedRecord>, CommandError> {
        if records.is_empty() {
            return Ok(records);
        }
        let wanted = usize::try_from(self.left).unwrap_or(usize::MAX).min(records.len());
        let rest = records.split_off(wanted);
        let mut shown = Vec::with_capacity(wanted);
        for record in records {
            shown.push(self.decode(client, record).await?);
        }
        self.left -= wanted as u64;
        if let Some(keys) = &self.keys {
            let values = shown.iter_mut().flat_map(|Shown { record, .. }| {
                record.headers.iter_mut().map(|(_, value)| value).chain([&mut record.value])
            });
            for value in values.flatten() {
                if let Ok(text) = std::str::from_utf8(value) {
                    *value = keys.reveal(text).into_owned().into_bytes();
                }
            }
        }
        format::print(&shown, &self.format).map_err(CommandError::output)?;
        self.progress.add(wanted as u64);
        // Only now: a slow reader of the output does not make the topic idle.
        self.reset_idle_timer();
        Ok(rest)
    }
}

/// How long a Fetch waits if the command exits after `idle_left` without records.
fn fetch_wait(request_timeout: Duration, idle_left: Option<Duration>) -> Duration {
    let most = FETCH_WAIT_MAX.min(request_timeout / 2);
    idle_left.map_or(most, |idle| idle.min(most))
}

/// The first offset of each partition.
async fn start(
    client: &mut Client,
    topic: &ClusterTopic,
    args: &ConsumeArgs,
) -> Result<BTreeMap<PartitionIndex, Offset>, CommandError> {
    let all = topic.partitions.iter().map(|partition| partition.index);
    let partitions: Vec<PartitionIndex> = match args.partition {
        None => all.collect(),
        Some(index) => vec![PartitionIndex(index)],
    };
    Ok(client.start_offsets(topic, &partitions, args.start()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_waits_less_than_the_request_timeout() {
        for (timeout, idle, expected) in [
            (30_000, None, 500),
            (30_000, Some(200), 200),
            (30_000, Some(5_000), 500),
            (500, None, 250),
            (100, Some(70), 50),
        ] {
            let wait = fetch_wait(Duration::from_millis(timeout), idle.map(Duration::from_millis));
            assert_eq!(wait.as_millis(), expected, "{timeout} {idle:?}");
        }
    }
}
