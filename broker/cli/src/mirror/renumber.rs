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
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use owner::Owner;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use vltava_client::{Client, ClientError, EARLIEST, LATEST};
use vltava_findings::mirror::GROUP;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, TopicId};
use vltava_protocol::record::batch::{Attributes, BatchHeader, TimestampType};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;

use super::Clusters;
use super::copy::{CommittedBatches, committed, records_from};
use super::topics::{Refusal, TopicCopy};
use crate::CommandError;

mod owner;
mod translate;

/// Batches are joined up to this size. A larger one is copied alone.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Kafka allows 4,096 characters of metadata.
const POINTS_MAX: usize = 64;
/// How long another mirror may need for the batch that it is sending, and how often to check whether it has
/// arrived.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(3);
const ARRIVAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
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
    topic: String,
    /// At least one.
    points: Vec<Point>,
}

impl Table {
    fn new(topic: String, start: Offset) -> Self {
        let points = vec![Point { original: start, copy: Offset::ZERO }];
        Self { topic, points }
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

    /// The table when the copy ended at `end`; `None` if it never did.
    fn until(mut self, end: Offset) -> Option<Self> {
        while self.points.len() > 1 && self.last().copy > end {
            self.points.pop();
        }
        (self.last().copy == end).then_some(self)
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
        let (topic, points) = text.split_once(' ')?;
        let points: Option<Vec<Point>> = points.split(' ').map(point).collect();
        points.map(|points| Self { topic: topic.to_owned(), points })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.topic)?;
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
    /// Sets the positions of a copy: what this mirror knows, or what an earlier one has saved.
    /// Finds the partitions that must not be copied. Returns whether the copy has records that the
    /// original lacks.
    pub(super) async fn resume(
        &self,
        clusters: &Clusters,
        source: &mut Client,
        target: &mut Client,
        copy: &mut TopicCopy,
    ) -> Result<bool, CommandError> {
        self.producer.get_or_try_init(|| target.init_producer()).await?;
        let (name, partitions) = (copy.name.clone(), copy.partitions());
        // The state of a deleted copy is obsolete.
        let is_kept = |writer: &Writer| !copy.is_new && writer.target == copy.target.id;
        self.writers.lock().retain(|tp, writer| tp.0 != name || is_kept(writer));
        let is_known = self.writers.lock().keys().any(|tp| tp.0 == name);
        if !is_known {
            self.owner.claim(target, &name).await?;
        }
        for partition in &partitions {
            let writer = self.writer(&(name.clone(), *partition));
            if writer.is_some_and(|writer| writer.pending.is_some()) {
                self.send(target, copy, *partition).await?;
            }
        }
        let saved = load_tables(target, copy, !is_known).await?;
        self.owner.check(target, &name).await?;
        let starts = source.list_offsets(&copy.source, &partitions, EARLIEST).await?;
        let mut is_in_use = false;
        for (partition, (end, saved)) in saved {
            let tp = (name.clone(), partition);
            let writer = self.writer(&tp).filter(|writer| writer.table.topic == copy.of);
            let table = match (&writer, saved) {
                (Some(writer), _) => writer.table.clone(),
                (None, Some(saved)) if saved.topic == copy.of || end > Offset::ZERO => saved,
                (None, _) => {
                    Table::new(copy.of.clone(), starts.get(&partition).copied().unwrap_or_default())
                }
            };
            let last = table.last();
            let (table, refusal) = match table.clone().until(end) {
                _ if table.topic != copy.of => (table, Some(Refusal::Recreated)),
                Some(table) => (table, None),
                None if !has_records(source, copy, partition, last.original).await? => {
                    // Its producers have switched, and all that they wrote before is there.
                    is_in_use = true;
                    (table, None)
                }
                None if last.copy > Offset::ZERO && end > last.copy => {
                    (table, Some(Refusal::Diverged(last.original)))
                }
                None => (table, Some(Refusal::Foreign)),
            };
            copy.positions.insert(partition, table.last().original);
            // Positions before a divergence are still translated.
            if matches!(refusal, None | Some(Refusal::Diverged(_))) {
                let writer = Writer {
                    table,
                    target: copy.target.id,
                    is_compacted: copy.is_compacted,
                    saved: Instant::now(),
                    sequence: writer.map_or(Sequence(0), |writer| writer.sequence),
                    pending: None,
                };
                self.writers.lock().insert(tp, writer);
            }
            if let Some(refusal) = refusal {
                is_in_use = true;
                copy.refuse(clusters, partition, refusal);
            }
        }
        Ok(is_in_use)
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
    ) -> Result<bool, CommandError> {
        let tp = (copy.target.name.clone(), partition);
        let writer = self.writer(&tp).expect("each copy begins with its table");
        let producer = *self.producer.get().expect("`resume` has set it");
        let from = writer.table.last().original;
        // Joined and recompressed, records may grow.
        let half = copy.setting("max.message.bytes").and_then(|it| usize::try_from(it / 2).ok());
        let bytes_max = half.map_or(BATCH_BYTES_MAX, |half| half.min(BATCH_BYTES_MAX));
        let batches = renumbered(fetched, from, producer, writer.sequence, bytes_max);
        let batches = batches.map_err(|reason| {
            CommandError::Failed(format!("{}-{partition}: {reason}", copy.source.name))
        })?;
        for batch in batches {
            if let Some(writer) = self.writers.lock().get_mut(&tp) {
                writer.table.add(batch.end, batch.records);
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
    ) -> Result<bool, CommandError> {
        let tp = (copy.target.name.clone(), partition);
        self.owner.check(target, &tp.0).await?;
        let Some(Writer { table, pending: Some(pending), sequence, .. }) = self.writer(&tp) else {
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
                writer.table = table.clone().until(first).unwrap_or(table);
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
        let from = table.clone().until(first).unwrap_or(table).last().original;
        if sent.map_err(|error| with_advice(error, from, pending.end))? != first {
            return Err(CommandError::Failed(format!(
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

/// Where the partitions of a copy end, and their tables as they were saved. After a takeover, the last
/// batch of the other mirror may be in flight.
async fn load_tables(
    target: &mut Client,
    copy: &TopicCopy,
    is_taken_over: bool,
) -> Result<Vec<(PartitionIndex, (Offset, Option<Table>))>, ClientError> {
    let (begun, partitions) = (Instant::now(), copy.partitions());
    let asked = [(copy.name.clone(), partitions.clone())].into();
    loop {
        let known = target.committed(GROUP, Some(&asked)).await?;
        let ends = target.list_offsets(&copy.target, &partitions, LATEST).await?;
        let with_table = |(partition, end)| {
            let known = known.get(&(copy.name.clone(), partition));
            (partition, (end, known.and_then(|known| Table::parse(&known.metadata))))
        };
        let saved: Vec<_> = ends.into_iter().map(with_table).collect();
        let is_in_flight = |(_, (end, table)): &(_, (Offset, Option<Table>))| {
            table.as_ref().is_some_and(|table| table.last().copy > *end)
        };
        if !is_taken_over || !saved.iter().any(is_in_flight) || begun.elapsed() > ARRIVAL_TIMEOUT {
            return Ok(saved);
        }
        tokio::time::sleep(ARRIVAL_POLL_INTERVAL).await;
    }
}

/// Adds the offsets that the target has rejected to an error, and advice.
fn with_advice(error: ClientError, from: Offset, end: Offset) -> CommandError {
    let advice = match &error {
        ClientError::Refused { code, .. } if !error.is_transient() => {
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
    CommandError::Failed(format!("offsets {from} to {last} are not copied: {error}{advice}"))
}

/// Whether the original has committed records from an offset on.
async fn has_records(
    source: &mut Client,
    copy: &TopicCopy,
    partition: PartitionIndex,
    mut at: Offset,
) -> Result<bool, CommandError> {
    loop {
        let from = [(partition, at)].into();
        let fetched = source.fetch_batches(&copy.source, &from, Duration::ZERO).await?;
        let Some(fetched) = fetched.first() else { return Ok(false) };
        ClientError::check(|| format!("{}-{partition}", copy.name), fetched.error, None)?;
        let batches = committed(fetched).map_err(CommandError::Failed)?;
        if batches.batches.iter().any(|(header, _)| header.end_offset() > at) {
            return Ok(true);
        }
        if batches.end <= at {
            return Ok(false);
        }
        at = batches.end;
    }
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

/// Joins batches, and removes the gaps between their records.
fn renumbered(
    fetched: &CommittedBatches,
    from: Offset,
    (producer_id, producer_epoch): (ProducerId, ProducerEpoch),
    mut base_sequence: Sequence,
    bytes_max: usize,
) -> Result<Vec<Renumbered>, String> {
    let (mut done, mut size, mut end) = (Vec::new(), 0, from);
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
        // Recompressed, it could be too large for the other cluster.
        if batch.1.len() > bytes_max && batch.0.base_offset >= from && is_dense(batch)? {
            end = batch.0.end_offset();
            close(&mut open, end, Some(batch))?;
            continue;
        }
        size += bytes;
        records_from(batch, from, |_, timestamp, record| {
            open.append_record(open.record_count(), timestamp, record);
        })?;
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
        let mut table = Table::new("id".into(), Offset(10));
        for end in [20, 30, 40, 50] {
            table.add(Offset(end), 10);
        }
        assert_eq!(table.to_string(), "id 10:0 40:30 50:40");
        // The end of a transaction.
        table.skip_to(Offset(51));
        table.add(Offset(61), 10);
        table.add(Offset(71), 10);
        assert_eq!(table.to_string(), "id 10:0 40:30 51:40 61:50 71:60");
        assert_eq!(Table::parse(&table.to_string()), Some(table.clone()));
        let (before, after) = table.around(Offset(55));
        assert_eq!((before.copy, after.map(|it| it.copy)), (Offset(40), Some(Offset(50))));
        assert_eq!(table.around(Offset(5)).0.copy, Offset(0));
        assert_eq!(
            table.around(Offset(99)),
            (Point { original: Offset(71), copy: Offset(60) }, None)
        );
        // The last batch was not appended.
        let before = table.clone().until(Offset(50)).unwrap();
        assert_eq!(before.last().original, Offset(61));
        assert_eq!(table.until(Offset(55)), None);
    }

    #[test]
    fn table_fits_into_offset_metadata() {
        let mut table = Table::new("id".into(), Offset(0));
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
        let fetched = CommittedBatches { batches, end: Offset(40) };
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
}
