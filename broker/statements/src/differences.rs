//! Brings a table to the rows of its rebuild: writes those that differ, and deletes those that the rebuild
//! does not have. Equal rows are not written, so a second run after a crash writes only what is missing.
//!
//! A partition whose keys do not fit into memory is compared in parts, by a hash of the key.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use vltava_access::Access;
use vltava_base::resources::Use;
use vltava_base::tasks;
use vltava_client::StartOffset;
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::Operation;
use vltava_metadata::statements::{Fence, Statement};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::batch::{TimestampType, split_batches};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header, Record, Records};

/// What a row takes besides its bytes, in memory and at most in a batch.
const ROW_OVERHEAD: usize = 192;
/// The most bytes of a batch, unless the table accepts less.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// How long a read or an append may wait.
const WAIT: Duration = Duration::from_secs(10);
/// The timestamp with which a key is deleted from a partition that it has left. Of the records of a key in
/// several partitions, the newest counts, so a later one would hide the row.
const MOVED: Timestamp = Timestamp(0);

/// The update of a table, while nothing else writes to it.
pub(super) struct TableUpdate<'a> {
    /// Has the node's permissions. Rows are written with those of the rebuild's owner.
    pub(super) access: Access,
    pub(super) fence: &'a Fence,
    pub(super) rebuild: &'a Statement,
    pub(super) rows: &'a TopicImage,
    pub(super) table: &'a TopicImage,
}

impl TableUpdate<'_> {
    /// Returns for each partition of the rebuild's rows the offset as of which the table has them.
    pub(super) async fn run(&self) -> Result<Vec<Offset>, String> {
        let mut ends = Vec::new();
        let count = self.rows.partitions.len() as i32;
        for index in (0..count).map(PartitionIndex) {
            let (old_end, new_end) =
                (self.end(self.table, index).await?, self.end(self.rows, index).await?);
            let mut parts = vec![Part::ALL];
            while let Some(part) = parts.pop() {
                let place = Place { index, count };
                let pool = self.access.resources().pool(Use::Rebuilds);
                let _memory = pool.acquire(pool.total()).await;
                let differences = Differences::new(place, part, pool.total());
                let differences =
                    self.read(self.table, index, old_end, Side::Old, differences).await?;
                let differences =
                    self.read(self.rows, index, new_end, Side::New, differences).await?;
                if differences.is_full() {
                    parts.extend(part.halves());
                } else {
                    self.write(index, differences).await?;
                }
            }
            ends.push(new_end);
        }
        Ok(ends)
    }

    async fn end(&self, topic: &TopicImage, index: PartitionIndex) -> Result<Offset, String> {
        let failed = |code| format!("cannot find the end of {}-{index}: {code}", topic.name);
        let topic = self.access.topic(Operation::Read, topic.id).map_err(failed)?;
        topic.find_offset(index, None).await.map(|found| found.offset).map_err(failed)
    }

    async fn read(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        end: Offset,
        side: Side,
        mut differences: Differences,
    ) -> Result<Differences, String> {
        let failed =
            |error: &dyn std::fmt::Display| format!("cannot read {}-{index}: {error}", topic.name);
        let topic = self.access.topic(Operation::Read, topic.id).map_err(|code| failed(&code))?;
        let first = topic.read(index, StartOffset::Earliest, Duration::ZERO).await;
        let mut from = Offset(first.map_err(|code| failed(&code))?.from);
        while from < end && !differences.is_full() {
            let read = topic.read(index, StartOffset::At(from), WAIT).await;
            let batches = read.map_err(|code| failed(&code))?.batches;
            let memory = self.access.batch_memory();
            let work = tasks::spawn_blocking(move || {
                let next = differences.add_batches(side, &batches, from..end, &memory);
                (differences, next)
            });
            let (added, next) = work.await.map_err(|it| failed(&it))?;
            differences = added;
            let next = next.map_err(|it| failed(&it))?;
            if next <= from {
                return Err(failed(&format!("offset {from} is not available")));
            }
            from = next;
        }
        Ok(differences)
    }

    async fn write(&self, index: PartitionIndex, differences: Differences) -> Result<(), String> {
        let failed = |code| format!("cannot write to {}-{index}: {code}", self.table.name);
        let config =
            self.access.topic(Operation::Describe, self.table.id).and_then(|it| it.config());
        let config = config.map_err(failed)?;
        let keeps_timestamp = config.message_timestamp_type == TimestampType::CreateTime
            && config.message_timestamp_before_max_ms >= self.access.clock().now().0;
        let Differences { place, rows, .. } = &differences;
        if !keeps_timestamp && rows.iter().any(|(key, [_, new])| new.is_none() && !place.has(key)) {
            return Err(format!(
                "keys of {} have moved to other partitions: until the switch is complete, set its \
                 message.timestamp.type to CreateTime and remove the limit message.timestamp.before.max.ms",
                self.table.name
            ));
        }
        let bytes_max = config.max_message_bytes.unsigned_abs() as usize;
        for batch in
            differences.into_batches(bytes_max.min(BATCH_BYTES_MAX), self.access.clock().now())
        {
            if self
                .fence
                .statement(&self.access.unchecked_node().metadata.image().statements)
                .is_none()
            {
                return Err("the statement has changed".to_owned());
            }
            let owner = self.access.authorize_statement(&self.fence.name, self.rebuild)?;
            // Only the node itself can write to a materialized view.
            let writer = if self.rebuild.uses.is_view { &self.access } else { &owner };
            let table = writer.topic(Operation::Write, self.table.id).map_err(failed)?;
            let appended = table.append(index, &batch, Instant::now() + WAIT).await;
            appended.map_err(|error| match error.reason.as_str() {
                "" => failed(error.code),
                reason => format!("{}: {reason}", failed(error.code)),
            })?;
        }
        Ok(())
    }
}

/// One of the `count` partitions of the table.
#[derive(Clone, Copy)]
struct Place {
    index: PartitionIndex,
    count: i32,
}

impl Place {
    fn has(self, key: &[u8]) -> bool {
        partition_of_key(key, self.count) == self.index
    }
}

/// The keys whose hash leaves this remainder.
#[derive(Clone, Copy)]
struct Part {
    remainder: u64,
    divisor: u64,
}

impl Part {
    const ALL: Self = Self { remainder: 0, divisor: 1 };

    fn has(self, key: &[u8]) -> bool {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        hasher.finish() % self.divisor == self.remainder
    }

    fn halves(self) -> [Self; 2] {
        let divisor = 2 * self.divisor;
        [self.remainder, self.remainder + self.divisor].map(|remainder| Self { remainder, divisor })
    }
}

#[derive(Clone, Copy)]
enum Side {
    /// The table.
    Old,
    /// The rows of the rebuild.
    New,
}

/// The newest row of each key of a part, on both sides.
struct Differences {
    place: Place,
    part: Part,
    rows: BTreeMap<Vec<u8>, [Option<Row>; 2]>,
    bytes: usize,
    bytes_max: usize,
}

struct Row {
    timestamp: Timestamp,
    value: Vec<u8>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Row {
    fn bytes(&self) -> usize {
        let header = |(name, value): &(Vec<u8>, Option<Vec<u8>>)| {
            name.len() + value.as_ref().map_or(0, Vec::len) + ROW_OVERHEAD
        };
        self.value.len() + self.headers.iter().map(header).sum::<usize>()
    }
}

impl Differences {
    fn new(place: Place, part: Part, bytes_max: usize) -> Self {
        Self { place, part, rows: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Whether the part must be split. Then it takes no more rows.
    fn is_full(&self) -> bool {
        self.bytes > self.bytes_max && self.rows.len() > 1
    }

    /// Adds the records with these offsets. Returns the offset after the last batch.
    fn add_batches(
        &mut self,
        side: Side,
        batches: &[Bytes],
        offsets: std::ops::Range<Offset>,
        memory: &BatchMemory,
    ) -> Result<Offset, String> {
        let mut next = offsets.start;
        let mut buffer = Vec::new();
        for batch in batches.iter().flat_map(split_batches) {
            let (header, batch) = batch.map_err(|error| error.to_string())?;
            next = next.max(header.end_offset());
            if header.attributes.is_control() {
                continue;
            }
            let payload =
                memory.payload(&header, &batch, &mut buffer).map_err(|error| error.to_string())?;
            for record in Records::new(&payload, header.record_count) {
                let record = record.map_err(|error| error.to_string())?;
                if offsets.contains(&header.offset_of(record.offset_delta)) && !self.is_full() {
                    self.add(side, header.timestamp_of(record.timestamp_delta), &record);
                }
            }
        }
        Ok(next)
    }

    fn add(&mut self, side: Side, timestamp: Timestamp, record: &Record<'_>) {
        let Some(key) = record.key.filter(|key| self.part.has(key)) else { return };
        let size = |sides: &[Option<Row>; 2]| {
            key.len() + ROW_OVERHEAD + sides.iter().flatten().map(Row::bytes).sum::<usize>()
        };
        let known = self.rows.remove(key);
        self.bytes -= known.as_ref().map_or(0, size);
        let mut sides = known.unwrap_or_default();
        let header = |it: Header<'_>| (it.key.to_vec(), it.value.map(<[u8]>::to_vec));
        // An earlier tombstone of a moved key could hide the row too, so it is replaced like a row.
        let is_left = matches!(side, Side::Old) && timestamp > MOVED && !self.place.has(key);
        let value = record.value.or(is_left.then_some(&[][..]));
        sides[side as usize] = value.map(|value| {
            let headers = record.headers.iter().map(header).collect();
            Row { timestamp, value: value.to_vec(), headers }
        });
        if sides.iter().any(Option::is_some) {
            self.bytes += size(&sides);
            self.rows.insert(key.to_vec(), sides);
        }
    }

    /// The records that turn the old side into the new one. Deletions are at `now`, or at [`MOVED`].
    fn into_batches(self, bytes_max: usize, now: Timestamp) -> impl Iterator<Item = Bytes> {
        let place = self.place;
        let differs = |(_, [old, new]): &(Vec<u8>, [Option<Row>; 2])| {
            old.as_ref().map(|row| &row.value) != new.as_ref().map(|row| &row.value)
        };
        let mut rows =
            self.rows.into_iter().filter(differs).map(|(key, [_, new])| (key, new)).peekable();
        std::iter::from_fn(move || {
            let mut builder = BatchBuilder::new(Codec::None, None);
            while let Some((key, row)) = rows.next_if(|(key, row)| {
                let bytes = key.len() + ROW_OVERHEAD + row.as_ref().map_or(0, Row::bytes);
                builder.is_empty() || builder.bytes() + bytes <= bytes_max
            }) {
                let headers = row.iter().flat_map(|row| &row.headers);
                let headers: Vec<_> =
                    headers.map(|(key, value)| Header { key, value: value.as_deref() }).collect();
                let deleted = if place.has(&key) { now } else { MOVED };
                let timestamp = row.as_ref().map_or(deleted, |row| row.timestamp);
                builder.append(
                    timestamp,
                    Some(&key),
                    row.as_ref().map(|row| &*row.value),
                    &headers,
                );
            }
            let has_records = !builder.is_empty();
            has_records
                .then(|| builder.build(&BatchFields::default()).expect("nothing is compressed"))
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    type Log = Vec<(Vec<u8>, Option<Vec<u8>>)>;

    fn random_log(random: &mut ChaCha8Rng) -> Log {
        let record = |_| {
            let value = random.random_bool(0.8).then(|| vec![random.random_range(0..3_u8)]);
            (vec![random.random_range(0..40_u8)], value)
        };
        (0..100).map(record).collect()
    }

    fn batch(log: &Log) -> Bytes {
        let mut builder = BatchBuilder::new(Codec::Lz4, None);
        for (key, value) in log {
            builder.append(Timestamp(0), Some(key), value.as_deref(), &[]);
        }
        builder.build(&BatchFields::default()).unwrap()
    }

    fn table(log: &[(Vec<u8>, Option<Vec<u8>>)]) -> BTreeMap<&[u8], &[u8]> {
        let newest: BTreeMap<_, _> = log.iter().map(|(key, value)| (&**key, value)).collect();
        newest.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?))).collect()
    }

    #[test]
    fn moved_key_ends_with_a_tombstone_that_hides_no_row() {
        let place = Place { index: PartitionIndex(1 - partition_of_key(b"k", 2).0), count: 2 };
        let correct = |log: &[Bytes]| {
            let mut differences = Differences::new(place, Part::ALL, 1 << 20);
            differences
                .add_batches(Side::Old, log, Offset::ZERO..Offset(1), &BatchMemory::default())
                .unwrap();
            differences.into_batches(300, Timestamp(9)).collect::<Vec<_>>()
        };
        let log = |timestamp, value: Option<&[u8]>| {
            let mut builder = BatchBuilder::new(Codec::None, None);
            builder.append(timestamp, Some(b"k"), value, &[]);
            vec![builder.build(&BatchFields::default()).unwrap()]
        };
        assert_eq!(correct(&log(Timestamp(5), Some(b"v"))), log(MOVED, None));
        assert_eq!(correct(&log(Timestamp(5), None)), log(MOVED, None));
        assert!(correct(&log(MOVED, None)).is_empty());
    }

    #[test]
    fn differences_turn_the_old_table_into_the_new_one_and_skip_equal_rows() {
        for seed in 0..100 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let (old, new) = (random_log(&mut random), random_log(&mut random));
            let end = random.random_range(0..100_usize);
            let memory = [1, 2_000, 1 << 20][seed as usize % 3];
            let mut written = old.clone();
            let mut parts = vec![Part::ALL];
            while let Some(part) = parts.pop() {
                let place = Place { index: PartitionIndex(0), count: 1 };
                let mut differences = Differences::new(place, part, memory);
                for (side, log, end) in [(Side::Old, &old, 100), (Side::New, &new, end as i64)] {
                    differences
                        .add_batches(
                            side,
                            &[batch(log)],
                            Offset::ZERO..Offset(end),
                            &BatchMemory::default(),
                        )
                        .unwrap();
                }
                if differences.is_full() {
                    parts.extend(part.halves());
                    continue;
                }
                for batch in differences.into_batches(300, Timestamp(1)) {
                    assert!(batch.len() <= 300);
                    let (header, batch) = split_batches(&batch).next().unwrap().unwrap();
                    for record in header.records(&batch, &mut Vec::new()).unwrap().flatten() {
                        written
                            .push((record.key.unwrap().to_vec(), record.value.map(<[u8]>::to_vec)));
                    }
                }
            }
            let (before, wanted) = (table(&old), table(&new[..end]));
            assert_eq!(table(&written), wanted, "seed {seed}");
            let changed =
                (0..40_u8).filter(|key| before.get(&[*key][..]) != wanted.get(&[*key][..]));
            assert_eq!(written.len() - old.len(), changed.count(), "seed {seed}");
        }
    }
}
