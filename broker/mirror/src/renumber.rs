//! Copies to a cluster that assigns its own offsets, such as Apache Kafka.
//!
//! The original has gaps where transactions have ended or compaction has removed records, and the copy has
//! none. So a [`Table`] for each partition maps the offsets, and positions of groups are
//! translated by it. It is kept in the other cluster, as metadata of the offsets that [`GROUP`] has
//! committed. It is written before each batch: after a crash, the end of the copy shows whether the batch
//! was appended.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use owner::Owner;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use vltava_client::{ClientError, LATEST};
use vltava_findings::mirror::GROUP;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, TopicId};
use vltava_protocol::record::batch::{Attributes, BatchHeader, TimestampType};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;

use super::copy::{CommittedBatches, records_from};
use super::environment::Client;
use super::topics::TopicCopy;
use crate::MirrorError;

mod owner;
mod resume;
mod translate;

/// Batches are joined up to this size. A larger one is copied alone.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Kafka allows 4,096 characters of metadata.
const POINTS_MAX: usize = 64;
/// The longest time between two saves of a table.
const SAVE_INTERVAL: Duration = Duration::from_hours(1);

/// As many records are before `original` in the original as are before `copy` in the copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Point {
    original: Offset,
    copy: Offset,
}

impl Point {
    /// Whether the original has no gap between the two.
    fn has_no_gap_until(self, later: Self) -> bool {
        later.original - self.original == later.copy - self.copy
    }
}

/// Maps the offsets of a partition to those of its copy. Older points are further apart.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Table {
    /// The id of the original topic.
    topic: TopicId,
    /// The producer of the last batch, if that is known.
    producer: ProducerId,
    /// At least one.
    points: Vec<Point>,
}

impl Table {
    fn new(topic: TopicId, start: Offset) -> Self {
        let points = vec![Point { original: start, copy: Offset::ZERO }];
        Self { topic, producer: ProducerId::NONE, points }
    }

    fn last(&self) -> Point {
        *self.points.last().expect("a table has a point")
    }

    /// Adds the end of a batch. The last two points stay, because one of them is the end of the copy.
    fn add(&mut self, end: Offset, records: i32) {
        let copy = self.last().copy + i64::from(records);
        self.points.push(Point { original: end, copy });
        let kept = self.points.len() - 2;
        if let [.., before, middle, after, _] = self.points[..]
            && before.has_no_gap_until(middle)
            && middle.has_no_gap_until(after)
        {
            self.points.remove(kept - 1);
        }
        if self.points.len() > POINTS_MAX {
            let mut at = 0;
            self.points.retain(|_| {
                at += 1;
                at > POINTS_MAX / 2 || at % 2 == 1
            });
        }
    }

    /// There are no records between the last point and this offset.
    fn skip_to(&mut self, end: Offset) {
        let last = self.points.last_mut().expect("a table has a point");
        last.original = last.original.max(end);
    }

    /// Removes the last batch, because it was not appended.
    fn remove_last(&mut self) {
        if self.points.len() > 1 {
            self.points.pop();
            self.producer = ProducerId::NONE;
        }
    }

    /// The last point that is not after an offset of the original, and the next one.
    fn around(&self, original: Offset) -> (Point, Option<Point>) {
        let after = self.points.partition_point(|point| point.original <= original).max(1);
        (self.points[after - 1], self.points.get(after).copied())
    }

    fn parse(text: &str) -> Option<Self> {
        let point = |text: &str| {
            let (original, copy) = text.split_once(':')?;
            Some(Point {
                original: Offset(original.parse().ok()?),
                copy: Offset(copy.parse().ok()?),
            })
        };
        let (topic, rest) = text.split_once(' ')?;
        let (producer, points) = rest.split_once(' ')?;
        Some(Self {
            topic: topic.parse().ok()?,
            producer: ProducerId(producer.parse().ok()?),
            points: points.split(' ').map(point).collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.topic, self.producer)?;
        self.points.iter().try_for_each(|point| write!(f, " {}:{}", point.original, point.copy))
    }
}

/// A partition of the copy.
#[derive(Clone, Debug)]
struct Writer {
    table: Table,
    /// The id of the copy.
    target: TopicId,
    /// Whether the original may lose records that were copied, other than its first ones.
    is_compacted: bool,
    /// When the table was last saved.
    saved: Instant,
    /// The sequence of the next batch.
    sequence: Sequence,
    /// The batch that was sent last, until it is acknowledged. Sent again, it is not appended twice.
    pending: Option<Renumbered>,
}

/// The partitions that were copied, with their tables.
#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    owner: Owner,
    writers: Arc<Mutex<HashMap<(String, PartitionIndex), Writer>>>,
    producer: Arc<OnceCell<(ProducerId, ProducerEpoch)>>,
}

impl Tables {
    /// Where the copied records of a partition end in the copy.
    pub(super) fn end(&self, topic: &str, partition: PartitionIndex) -> Option<Offset> {
        Some(self.writers.lock().get(&(topic.to_owned(), partition))?.table.last().copy)
    }

    fn writer(&self, tp: &(String, PartitionIndex)) -> Option<Writer> {
        self.writers.lock().get(tp).cloned()
    }

    /// Appends the records of fetched batches, which continue the previous ones. Returns `false` if
    /// another client has written to the copy.
    pub(super) async fn append(
        &self,
        target: &mut Client,
        copy: &TopicCopy,
        partition: PartitionIndex,
        fetched: &CommittedBatches,
    ) -> Result<bool, MirrorError> {
        let tp = (copy.target.name.clone(), partition);
        let writer = self.writer(&tp).expect("each copy begins with its table");
        let producer = *self.producer.get().expect("`resume` has set it");
        let from = writer.table.last().original;
        let limit = copy.copy_settings.number("max.message.bytes");
        let limit = limit.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
        let batches = renumbered(fetched, from, producer, writer.sequence, limit);
        let batches = batches.map_err(|reason| {
            MirrorError::Failed(format!("{}-{partition}: {reason}", copy.source.name))
        })?;
        for batch in batches {
            if let Some(writer) = self.writers.lock().get_mut(&tp) {
                writer.table.add(batch.end, batch.records);
                writer.table.producer = producer.0;
                writer.pending = Some(batch);
            }
            if !self.send(target, copy, partition).await? {
                return Ok(false);
            }
        }
        if let Some(writer) = self.writers.lock().get_mut(&tp) {
            writer.table.skip_to(fetched.end);
        }
        // Committed offsets expire.
        if writer.saved.elapsed() > SAVE_INTERVAL {
            self.owner.check(target, &tp.0).await?;
            self.save(target, &tp).await?;
        }
        Ok(true)
    }

    /// Saves the table of a partition in the target.
    async fn save(
        &self,
        target: &mut Client,
        tp: &(String, PartitionIndex),
    ) -> Result<(), ClientError> {
        let Some(Writer { table, .. }) = self.writer(tp) else { return Ok(()) };
        let saved = (table.last().copy, table.to_string());
        target.set_noted_offsets(GROUP, &[(tp.clone(), saved)].into()).await?;
        if let Some(writer) = self.writers.lock().get_mut(tp) {
            writer.saved = Instant::now();
        }
        Ok(())
    }

    /// Sends the pending batch of a partition. Returns `false` if the copy does not end where it belongs.
    async fn send(
        &self,
        target: &mut Client,
        copy: &TopicCopy,
        partition: PartitionIndex,
    ) -> Result<bool, MirrorError> {
        let tp = (copy.target.name.clone(), partition);
        self.owner.check(target, &tp.0).await?;
        let Some(Writer { mut table, pending: Some(pending), sequence, .. }) = self.writer(&tp)
        else {
            return Ok(true);
        };
        let last = table.last().copy;
        let first = Offset(last.0 - i64::from(pending.records));
        // Kafka would append it anywhere. It may be there already, if the last response was lost.
        let ends = target.list_offsets(&copy.target, &[partition], LATEST).await?;
        let is_free = ends
            .get(&partition)
            .is_some_and(|end| *end == first || pending.is_sent && *end == last);
        if !is_free {
            if let Some(writer) = self.writers.lock().get_mut(&tp) {
                writer.pending = None;
                writer.table.remove_last();
            }
            return Ok(false);
        }
        self.save(target, &tp).await?;
        // A mirror that takes over after this check finds the batch in the table, and waits for it.
        self.owner.check(target, &tp.0).await?;
        if let Some(pending) = self.writers.lock().get_mut(&tp).and_then(|it| it.pending.as_mut()) {
            pending.is_sent = true;
        }
        let sent = target.produce_batches(&copy.target, partition, pending.batch, None).await;
        table.remove_last();
        let from = table.last().original;
        if sent.map_err(|error| with_advice(error, from, pending.end))? != first {
            return Err(MirrorError::Failed(format!(
                "another client writes to {}-{partition} in the other cluster",
                tp.0
            )));
        }
        if let Some(writer) = self.writers.lock().get_mut(&tp) {
            writer.sequence = sequence.plus(pending.records);
            writer.pending = None;
        }
        Ok(true)
    }
}

/// Adds the offsets that the target has rejected to an error, and advice.
fn with_advice(error: ClientError, from: Offset, end: Offset) -> MirrorError {
    let advice = match &error {
        ClientError::Rejected { code, .. } if !error.is_transient() => {
            match ErrorCode::from_code(*code) {
                Some(ErrorCode::MessageTooLarge) => {
                    ". Raise max.message.bytes of the topic in both clusters"
                }
                Some(ErrorCode::InvalidRecord) => {
                    ". A compacted topic accepts no records without a key"
                }
                _ => "",
            }
        }
        _ => return error.into(),
    };
    let last = end.0 - 1;
    MirrorError::Failed(format!("offsets {from} to {last} are not copied: {error}{advice}"))
}

/// A batch without gaps. It has the records of the original up to `end`.
#[derive(Clone, Debug)]
struct Renumbered {
    batch: Bytes,
    records: i32,
    end: Offset,
    /// Whether it may have arrived already.
    is_sent: bool,
}

/// Joins batches, and removes the gaps between their records. Splits a batch that is larger than the copy
/// accepts: compaction merges batches without regard to that limit.
fn renumbered(
    fetched: &CommittedBatches,
    from: Offset,
    (producer_id, producer_epoch): (ProducerId, ProducerEpoch),
    mut base_sequence: Sequence,
    message_bytes_max: usize,
) -> Result<Vec<Renumbered>, String> {
    // Joined and recompressed, records may grow.
    let bytes_max = (message_bytes_max / 2).min(BATCH_BYTES_MAX);
    let mut done = Vec::new();
    let mut size = 0;
    let mut end = from;
    let mut open = BatchBuilder::new(Codec::None, None);
    let mut codec = Codec::None;
    let mut close = |open: &mut BatchBuilder, end, whole: Option<&(BatchHeader, Bytes)>| {
        let records = whole.map_or(open.record_count(), |(header, _)| header.record_count);
        let fields =
            BatchFields { producer_id, producer_epoch, base_sequence, ..BatchFields::default() };
        let batch = match whole {
            Some(whole) => with_producer(whole, &fields),
            None if records == 0 => return Ok(()),
            None => open.build(&fields).map_err(|error| error.to_string())?,
        };
        base_sequence = base_sequence.plus(records);
        done.push(Renumbered { batch, records, end, is_sent: false });
        Ok::<_, String>(())
    };
    for batch in &fetched.batches {
        let own = batch.0.attributes.codec().ok_or("an unknown codec")?;
        // Each batch costs several round trips, so one with another codec is joined, too.
        let is_alike = own == codec || open.is_empty();
        let mut bytes = batch.1.len();
        if !is_alike {
            let inflated = batch.0.payload(&batch.1, &mut Vec::new()).map(<[u8]>::len);
            bytes = bytes.max(inflated.map_err(|error| error.to_string())?);
        }
        if open.is_empty() || size + bytes > bytes_max {
            close(&mut open, end, None)?;
            (open, codec, size, bytes) = (BatchBuilder::new(own, None), own, 0, batch.1.len());
        }
        let is_split = batch.1.len() > message_bytes_max;
        // Recompressed, it could be too large for the other cluster.
        if !is_split && batch.1.len() > bytes_max && batch.0.base_offset >= from && is_dense(batch)?
        {
            end = batch.0.end_offset();
            close(&mut open, end, Some(batch))?;
            continue;
        }
        size += bytes;
        let mut closed = Ok(());
        records_from(batch, from, |offset, timestamp, record| {
            let mark = open.mark();
            open.append_record(open.record_count(), timestamp, record);
            if is_split && open.bytes() > bytes_max && open.record_count() > 1 && closed.is_ok() {
                open.truncate(mark);
                closed = close(&mut open, offset, None);
                open.append_record(0, timestamp, record);
            }
        })?;
        closed?;
        end = batch.0.end_offset();
    }
    close(&mut open, end, None)?;
    Ok(done)
}

/// Whether there are no gaps between the records of a batch.
fn is_dense(batch: &(BatchHeader, Bytes)) -> Result<bool, String> {
    let (base, mut last) = (batch.0.base_offset, batch.0.base_offset);
    records_from(batch, base, |offset, _, _| last = offset)?;
    let is_created = batch.0.attributes.timestamp_type() == TimestampType::CreateTime;
    Ok(is_created && last - base + 1 == i64::from(batch.0.record_count))
}

/// A batch with the same records, from another producer.
fn with_producer((header, batch): &(BatchHeader, Bytes), fields: &BatchFields) -> Bytes {
    let mut batch = BytesMut::from(&batch[..]);
    let mut header = BatchHeader {
        base_offset: Offset::ZERO,
        attributes: Attributes::default().with_codec(header.attributes.codec().unwrap_or_default()),
        last_offset_delta: header.record_count - 1,
        producer_id: fields.producer_id,
        producer_epoch: fields.producer_epoch,
        base_sequence: fields.base_sequence,
        ..*header
    };
    header.seal(&mut batch);
    batch.freeze()
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
    use vltava_protocol::record::record::Records;

    use super::*;

    #[test]
    fn table_keeps_a_point_at_each_gap() {
        let mut table = Table::new(TopicId::ZERO, Offset(10));
        for end in [20, 30, 40, 50] {
            table.add(Offset(end), 10);
        }
        assert_eq!(table.to_string(), "AAAAAAAAAAAAAAAAAAAAAA -1 10:0 40:30 50:40");
        // The end of a transaction.
        table.skip_to(Offset(51));
        table.add(Offset(61), 10);
        table.add(Offset(71), 10);
        assert!(table.to_string().ends_with(" -1 10:0 40:30 51:40 61:50 71:60"));
        assert_eq!(Table::parse(&table.to_string()), Some(table.clone()));
        let (before, after) = table.around(Offset(55));
        assert_eq!((before.copy, after.map(|it| it.copy)), (Offset(40), Some(Offset(50))));
        assert_eq!(table.around(Offset(5)).0.copy, Offset(0));
        assert_eq!(
            table.around(Offset(99)),
            (Point { original: Offset(71), copy: Offset(60) }, None)
        );
        // The last batch was not appended.
        table.remove_last();
        assert_eq!(table.last(), Point { original: Offset(61), copy: Offset(50) });
    }

    #[test]
    fn table_fits_into_offset_metadata() {
        let mut table = Table::new(TopicId::ZERO, Offset(0));
        for transaction in 1..100_000_i64 {
            table.add(Offset(transaction * 1_000_000_000_002), 3);
        }
        assert!(table.to_string().len() < 4_096, "{}", table.to_string().len());
        assert_eq!(table.points[0].original, Offset(0));
        assert_eq!(table.last().copy, Offset(3 * 99_999));
    }

    #[test]
    fn renumbering_removes_gaps_between_records() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(7), None, Some(b"v"), &[]);
        let one = builder.build(&BatchFields::default()).unwrap();
        let record = Records::new(&one[BATCH_HEADER_BYTES..], 1).next().unwrap().unwrap();
        let batch = |base: i64, deltas: &[i32], codec| {
            let mut builder = BatchBuilder::new(codec, None);
            for delta in deltas {
                builder.append_record(*delta, Timestamp(7), &record);
            }
            let fields = BatchFields { base_offset: Offset(base), ..BatchFields::default() };
            let batch = builder.build(&fields).unwrap();
            (BatchHeader::parse(&batch).unwrap(), batch)
        };
        let batches = vec![batch(10, &[0, 1, 5], Codec::Lz4), batch(20, &[2, 4], Codec::None)];
        let mut fetched = CommittedBatches::none_until(Offset(40));
        fetched.batches = batches;
        assert_eq!(translate::count(&fetched, Offset(11), Offset(23)).unwrap(), 3);
        let producer = (ProducerId(1), ProducerEpoch(0));
        let done =
            renumbered(&fetched, Offset(11), producer, Sequence(5), BATCH_BYTES_MAX).unwrap();
        assert_eq!(done.len(), 1);
        assert_eq!((done[0].records, done[0].end), (4, Offset(25)));
        let header = BatchHeader::parse(&done[0].batch).unwrap();
        assert_eq!((header.last_offset_delta, header.max_timestamp), (3, Timestamp(7)));
        assert_eq!((header.producer_id, header.base_sequence), (ProducerId(1), Sequence(5)));
    }

    #[test]
    fn batch_larger_than_the_copy_accepts_is_split() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        for bytes in [200, 200, 900, 200, 200, 200] {
            builder.append(Timestamp(7), None, Some(&vec![0; bytes]), &[]);
        }
        let batch = builder.build(&BatchFields::default()).unwrap();
        let mut fetched = CommittedBatches::none_until(Offset(6));
        fetched.batches = vec![(BatchHeader::parse(&batch).unwrap(), batch)];
        let producer = (ProducerId(1), ProducerEpoch(0));
        let done = renumbered(&fetched, Offset(0), producer, Sequence(0), 1_000).unwrap();
        let parts: Vec<_> = done.iter().map(|it| (it.records, it.end.0)).collect();
        assert_eq!(parts, [(2, 2), (1, 3), (2, 5), (1, 6)]);
        assert!(done.iter().all(|it| it.batch.len() <= 1_000));
    }

    #[test]
    fn table_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("mirror-offsets");
        let text = "AAAAAAAAAAAAAAAAAAAAAw 7 0:0 61:50";
        samples.text(GROUP, Table::parse(text).unwrap());
        samples.check();
    }
}
