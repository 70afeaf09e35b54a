//! `vltava log salvage`: writes the committed records of an abandoned replica to a topic.
//!
//! It reads the segments twice: first for the results of the transactions, then for the records. It never
//! changes a file, and it reports every record that it leaves out.

mod segments;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use serde::Serialize;
use vltava_base::clock::Clock;
use vltava_client::{Client, Producer, ProducerOptions};
use vltava_findings::text::plural;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::builder::BatchBuilder;
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record::Record;

use self::segments::Segment;
use self::survey::{Omission, Survey};
use crate::produce::limits::TopicLimits;
use crate::{ClientArgs, CommandError, output};

/// The most uncompressed bytes of a batch with several records.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The most bytes of a record besides its key, its value and its headers.
const RECORD_OVERHEAD_BYTES: usize = 36;

/// `vltava log salvage`.
#[derive(Debug, Args)]
pub struct SalvageArgs {
    /// Directory of the replica.
    directory: PathBuf,
    /// Write the records to this topic. It is created if missing, unless the broker forbids that. Without
    /// this option, the records are only counted.
    #[arg(long, value_name = "NAME", requires = "from_offset")]
    topic: Option<String>,
    /// Leave out the records before this offset, such as those that the partition still has.
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    from_offset: Option<i64>,
    /// Write to this partition. By default, it is the one in the name of the directory.
    #[arg(long, value_name = "N", requires = "topic")]
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    #[command(flatten)]
    client: ClientArgs,
}

/// What the replica has from the requested offset on. It is also the JSON of the command.
#[derive(Debug, Default, Serialize)]
struct Report {
    /// The committed records, and the offsets of the first and the last one.
    records: u64,
    first_offset: Option<Offset>,
    last_offset: Option<Offset>,
    /// The other records, by the reason.
    omitted: BTreeMap<Omission, u64>,
    /// Offsets whose batches are damaged or missing.
    unreadable: Vec<Range<Offset>>,
    /// The offset at which the replica ends with an incomplete or damaged batch, if it does.
    torn_at: Option<Offset>,
}

pub(super) async fn run(args: &SalvageArgs) -> Result<(), CommandError> {
    let segments = segments::find(&args.directory)?;
    let survey = Survey::of(&segments)?;
    let from = Offset(args.from_offset.unwrap_or(0));
    let (mut report, verb) = match &args.topic {
        None => (copy(&segments, &survey, from, None).await?, "found".to_owned()),
        Some(topic) => {
            let partition = args.partition.or_else(|| partition_of(&args.directory));
            let problem = "the name of the directory has no partition: add --partition";
            let partition = partition.ok_or_else(|| CommandError::Usage(problem.to_owned()))?;
            let mut client = args.client.connect().await?;
            let mut writer = Writer::start(&mut client, topic, PartitionIndex(partition)).await?;
            let report = copy(&segments, &survey, from, Some(&mut writer)).await?;
            (report, format!("written to {topic}-{partition}"))
        }
    };
    if args.from_offset.is_some()
        && let Some(missing) = missing_start(&segments, &survey, from)
    {
        report.unreadable.insert(0, missing);
    }
    if args.client.json {
        output::json(&report)?;
    } else {
        report.lines(&verb).iter().try_for_each(|line| output::line(line))?;
    }
    if report.unreadable.is_empty() && report.torn_at.is_none() {
        return Ok(());
    }
    let advice =
        "some records could not be read: another abandoned replica or a backup may have them";
    Err(CommandError::Incomplete(advice.to_owned()))
}

/// The requested offsets before the first segment, unless they were deleted. They may be only in the store.
fn missing_start(segments: &[Segment], survey: &Survey, from: Offset) -> Option<Range<Offset>> {
    let first = segments.iter().map(|it| it.header.base_offset).min()?;
    let start = from.max(survey.log_start);
    (start < first).then_some(start..first)
}

/// The partition in the name `TOPIC-PARTITION-REPLICA`.
fn partition_of(directory: &Path) -> Option<i32> {
    let mut parts = directory.file_name()?.to_str()?.rsplitn(3, '-');
    let (replica, partition, _topic) = (parts.next()?, parts.next()?, parts.next()?);
    replica.parse::<u64>().ok().and(partition.parse().ok())
}

/// Counts the records from an offset on, and passes the committed ones to `writer`.
async fn copy(
    segments: &[Segment],
    survey: &Survey,
    from: Offset,
    mut writer: Option<&mut Writer<'_>>,
) -> Result<Report, CommandError> {
    let unreadable = survey.gaps.iter().filter(|gap| gap.end > from).cloned().collect();
    let mut report = Report { unreadable, torn_at: survey.torn_at, ..Report::default() };
    // Compacted segments overlap with each other, and with the other segments.
    let mut next = from;
    let mut inflated = Vec::new();
    for segment in segments {
        for (batch, bytes) in segment.batches()? {
            let omission = survey.omission(segment, &batch);
            let is_replaced = omission == Some(Omission::Replaced);
            let first = if is_replaced { from } else { next };
            if batch.end_offset() <= first {
                continue;
            }
            let parsed = records(&batch, &bytes, &mut inflated);
            // The error advises to continue after this batch, so no earlier record may be left pending.
            if let (true, Some(writer)) = (parsed.is_err(), &mut writer) {
                writer.flush().await?;
            }
            for record in parsed? {
                let offset = batch.offset_of(record.offset_delta);
                if offset < first {
                    continue;
                }
                let deleted = (offset < survey.log_start).then_some(Omission::Deleted);
                if let Some(omission) = omission.or(deleted) {
                    *report.omitted.entry(omission).or_default() += 1;
                    continue;
                }
                report.records += 1;
                report.first_offset.get_or_insert(offset);
                report.last_offset = Some(offset);
                if let Some(writer) = &mut writer {
                    writer.add(&batch, &record).await?;
                }
            }
            if !is_replaced {
                next = batch.end_offset();
            }
        }
    }
    if let Some(writer) = writer {
        writer.flush().await?;
    }
    Ok(report)
}

/// The records of a batch; none for a marker or an internal batch.
fn records<'a>(
    batch: &BatchHeader,
    bytes: &'a Bytes,
    inflated: &'a mut Vec<u8>,
) -> Result<Vec<Record<'a>>, CommandError> {
    if batch.attributes.is_control() {
        return Ok(Vec::new());
    }
    let invalid = |error: String| {
        let (first, end) = (batch.base_offset, batch.end_offset());
        CommandError::Failed(format!(
            "the batch at offset {first} is invalid: {error}. To continue after it, use \
             --from-offset {end}"
        ))
    };
    let records = batch.records(bytes, inflated).map_err(|error| invalid(error.to_string()))?;
    records.map(|record| record.map_err(|error| invalid(error.to_string()))).collect()
}

impl Report {
    fn lines(&self, verb: &str) -> Vec<String> {
        let offsets = self.first_offset.zip(self.last_offset);
        let offsets = offsets.map(|(first, last)| format!(", from the offsets {first} to {last}"));
        let records = plural(self.records, "committed record");
        let mut lines = vec![format!("{records} {verb}{}", offsets.unwrap_or_default())];
        for (omission, count) in &self.omitted {
            lines.push(format!("left out: {} {}", plural(*count, "record"), omission.clause()));
        }
        for Range { start, end } in &self.unreadable {
            lines.push(format!("damaged or missing: the offsets {start} to {}", end.0 - 1));
        }
        if let Some(offset) = self.torn_at {
            lines.push(format!("incomplete or damaged: the last batch, at offset {offset}"));
        }
        lines
    }
}

/// Writes records to one partition in their order, each exactly once.
struct Writer<'a> {
    producer: Producer<'a>,
    partition: PartitionIndex,
    limits: TopicLimits,
    now: Timestamp,
    pending: Option<PendingBatch>,
}

/// Records that were not sent yet.
struct PendingBatch {
    builder: BatchBuilder,
    /// That of their original batches, because a record may fit into the topic only if it is compressed.
    codec: Codec,
    /// The original offset of the first one.
    first: Offset,
}

impl<'a> Writer<'a> {
    async fn start(
        client: &'a mut Client,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<Self, CommandError> {
        let mut producer = Producer::start(client, topic, ProducerOptions::default()).await?;
        if producer.topic().partitions.iter().all(|it| it.index != partition) {
            return Err(CommandError::Failed(format!(
                "topic {topic} has no partition {partition}: add partitions with `vltava topic alter`, or \
                 choose another one with --partition"
            )));
        }
        let limits = TopicLimits::fetch(producer.client(), topic, Codec::None).await;
        Ok(Self { producer, partition, limits, now: Clock::default().now(), pending: None })
    }

    async fn add(&mut self, batch: &BatchHeader, record: &Record<'_>) -> Result<(), CommandError> {
        let codec = batch.attributes.codec().unwrap_or(Codec::None);
        let data: usize = [record.key, record.value].into_iter().flatten().map(<[u8]>::len).sum();
        let bytes = data + record.headers.bytes() + RECORD_OVERHEAD_BYTES;
        let bytes_max = self.limits.batch_bytes_max().min(BATCH_BYTES_MAX);
        let is_full =
            |it: &PendingBatch| it.codec != codec || it.builder.bytes() + bytes > bytes_max;
        if self.pending.as_ref().is_some_and(is_full) {
            self.flush().await?;
        }
        let timestamp = batch.timestamp_of(record.timestamp_delta);
        if let Some(warning) = self.limits.timestamp_warning(timestamp, self.now) {
            output::warn(&warning);
        }
        let pending = self.pending.get_or_insert_with(|| PendingBatch {
            builder: BatchBuilder::new(codec, None),
            codec,
            first: batch.offset_of(record.offset_delta),
        });
        let headers: Vec<_> = record.headers.iter().collect();
        pending.builder.append(timestamp, record.key, record.value, &headers);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), CommandError> {
        let Some(PendingBatch { builder, first, .. }) = self.pending.take() else { return Ok(()) };
        let records = plural(builder.record_count(), "record");
        let sent = self.producer.send_batches(BTreeMap::from([(self.partition, builder)])).await;
        sent.map(drop).map_err(|error| {
            CommandError::Failed(format!(
                "the batch with {records} from offset {first} on is not acknowledged: {error}. All \
                 earlier records are written. If the topic does not end with that batch, continue \
                 with --from-offset {first}"
            ))
        })
    }
}
