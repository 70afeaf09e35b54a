//! Reads the committed or the held records of a topic, wherever its partitions are led.
//!
//! **Invariant:** no record is skipped. If a partition stays unavailable, or loses records that were not read
//! yet, the statement fails. Remote records whose loss an operator has accepted cause a warning.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use vltava_access::Topic;
use vltava_access::find_offset::FoundOffset;
use vltava_access::look_up::HeldRange;
use vltava_access::read::{OFFSETS_SKIPPED, RecordsRead, before_skipped};
use vltava_client::StartOffset;
use vltava_findings::text::plain_list;
use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::plain::lost_offsets;
use vltava_sql::SqlState;
use vltava_sql::response::Line;
use vltava_streams::weighted::planted;

use super::session::{Session, Stop};

/// How long a partition may be unavailable. An election is much shorter.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(10);
/// The same for a read that only results in warnings. The previous statement may have just created the topic.
const ADVICE_UNAVAILABLE_MAX: Duration = Duration::from_secs(1);
/// The same for the search for a time, which may have to wait for the download of a remote segment.
const SEARCH_MAX: Duration = Duration::from_mins(1);
/// How long a read waits for the local replica to reach the end that the leader has reported.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
/// One read from each partition of a topic takes, together, one part in this many of the query's memory. A
/// read has at least one batch.
const READS_PART: usize = 8;
/// How often the scan of a table moves the end of a partition, because compaction has passed it.
const EXTENSIONS_MAX: u8 = 8;

/// The positions in all partitions of a topic.
#[derive(Debug)]
pub(super) struct Cursor {
    name: String,
    id: TopicId,
    ranges: Vec<Range>,
    /// How long a partition may be unavailable.
    timeout: Duration,
    /// Whether it has skipped older records.
    pub(super) is_sample: bool,
    /// The partitions whose ranges end at an open transaction.
    pub(super) held: Vec<HeldRange>,
    /// Whether it reads beyond the last stable offsets.
    reads_held: bool,
    /// Whether it reads on if compaction passes its end. The record that has replaced a row may be there.
    pub(super) needs_all_rows: bool,
}

/// What is left to read of a partition.
#[derive(Clone, Copy, Debug)]
struct Range {
    next: Offset,
    end: Offset,
    has_read: bool,
    /// Whether `next` was found by its time, and nothing has been read since.
    is_found: bool,
    /// The records that have replaced those that were missing from its batches are before this offset.
    replaced_before: Offset,
    /// How often `end` was moved there.
    extensions: u8,
}

/// Whole batches. The first may begin before `from`.
#[derive(Debug)]
pub(super) struct Batches {
    pub(super) from: Offset,
    pub(super) bytes: Bytes,
}

impl Cursor {
    /// A cursor up to the current last stable offsets: over all records, or over the newest `last` offsets.
    pub(super) fn open(session: &Session, name: &str, last: Option<u64>) -> Result<Self, Stop> {
        Self::new(session, name, last, UNAVAILABLE_MAX)
    }

    /// A cursor over all records from the first batch of each partition that has a timestamp of at least
    /// `time`. Later batches can still have earlier timestamps.
    pub(super) fn open_since(session: &Session, name: &str, time: Timestamp) -> Result<Self, Stop> {
        let mut cursor = Self { timeout: SEARCH_MAX, ..Self::open(session, name, None)? };
        for index in (0..cursor.partitions()).map(PartitionIndex) {
            let search = async |topic: Topic<'_>| topic.find_offset(index, Some(time)).await;
            let found = cursor.retry(session, index, &search)?;
            let range = &mut cursor.ranges[index.0 as usize];
            range.next = found.offset.min(range.end);
            range.is_found = true;
        }
        Ok(Self { timeout: UNAVAILABLE_MAX, ..cursor })
    }

    /// Like [`Self::open`], but waits only briefly for an unavailable partition.
    pub(super) fn open_for_advice(session: &Session, name: &str, last: u64) -> Result<Self, Stop> {
        Self::new(session, name, Some(last), ADVICE_UNAVAILABLE_MAX)
    }

    /// A cursor over the records that were held back, including those of open transactions.
    pub(super) fn open_held(
        session: &Session,
        name: &str,
        held: &[HeldRange],
    ) -> Result<Self, Stop> {
        let image = session.access().topic(Operation::Read, name).and_then(|topic| topic.image());
        let image = image.map_err(|_| deleted(name))?;
        let empty = Range::new(Offset::ZERO, Offset::ZERO);
        let mut ranges = vec![empty; image.partitions.len()];
        for &(index, next, end) in held {
            let range = ranges.get_mut(index.0 as usize).ok_or_else(|| deleted(name))?;
            range.next = next;
            range.end = end;
        }
        let name = name.to_owned();
        let id = image.id;
        let timeout = UNAVAILABLE_MAX;
        Ok(Self {
            name,
            id,
            ranges,
            timeout,
            is_sample: false,
            held: Vec::new(),
            reads_held: true,
            needs_all_rows: false,
        })
    }

    fn new(
        session: &Session,
        name: &str,
        last: Option<u64>,
        timeout: Duration,
    ) -> Result<Self, Stop> {
        let access = session.access();
        let image = access.topic(Operation::Read, name).and_then(|topic| topic.image());
        let image = image.map_err(|_| deleted(name))?;
        let name = name.to_owned();
        let id = image.id;
        let ranges = Vec::new();
        let held = Vec::new();
        let mut cursor = Self {
            name,
            id,
            ranges,
            timeout,
            is_sample: false,
            held,
            reads_held: false,
            needs_all_rows: false,
        };
        for index in (0..image.partitions.len() as i32).map(PartitionIndex) {
            let FoundOffset { offset: end, high_watermark } =
                cursor
                    .retry(session, index, &async |topic| topic.find_offset(index, None).await)?;
            if end < high_watermark {
                cursor.held.push((index, end, high_watermark));
            }
            let next = access.log_start_offset(&image, index).min(end);
            cursor.ranges.push(Range::new(next, end));
        }
        if let Some(last) = last {
            let mut ranges = std::mem::take(&mut cursor.ranges);
            let is_sample = keep_newest(&mut ranges, last, &|partition, range| {
                let read = cursor.read(session, partition, range)?;
                let first = read.batches.first().and_then(|batch| BatchHeader::parse(batch).ok());
                Ok(first.and_then(|header| before_skipped(range.next, &header)))
            })?;
            cursor.ranges = ranges;
            cursor.is_sample = is_sample;
        }
        Ok(cursor)
    }

    /// Why it does not reach the ends of all partitions, if it does not.
    pub(super) fn warning(&self) -> Option<String> {
        held_warning(&self.name, &self.held)
    }

    /// Whether no offset is left to read.
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.iter().all(|range| range.next >= range.end)
    }

    /// The offset at which it ends in each partition.
    pub(super) fn ends(&self) -> Vec<Offset> {
        self.ranges.iter().map(|range| range.end).collect()
    }

    /// Like [`Self::ends`], but after the records that open transactions hold back.
    pub(super) fn high_watermarks(&self) -> Vec<Offset> {
        let mut ends = self.ends();
        for &(index, _, high_watermark) in &self.held {
            ends[index.0 as usize] = high_watermark;
        }
        ends
    }

    pub(super) fn partitions(&self) -> i32 {
        self.ranges.len() as i32
    }

    /// Fails if the topic no longer has this many partitions.
    pub(super) fn check_partitions(&self, session: &Session, expected: i32) -> Result<(), Stop> {
        let image =
            session.access().topic(Operation::Read, self.id).and_then(|topic| topic.image());
        if image.map_err(|_| deleted(&self.name))?.partitions.len() as i32 == expected {
            return Ok(());
        }
        Err(Stop::failed(
            format!("partitions were added to {}", self.name),
            "run the statement again",
        ))
    }

    /// The next batches of a partition; `None` at its end.
    pub(super) fn next(
        &mut self,
        session: &mut Session,
        partition: i32,
    ) -> Result<Option<Batches>, Stop> {
        loop {
            let range = &mut self.ranges[partition as usize];
            if self.needs_all_rows && !range.follow_compaction() {
                return Err(overtaken(&self.name));
            }
            let range = *range;
            if range.next >= range.end {
                return Ok(None);
            }
            let read = self.read(session, partition, range)?;
            if let Some(batches) = self.consume(session, partition, &read)? {
                return Ok(Some(batches));
            }
        }
    }

    /// At the end of a partition: moves that end to the current one, and returns the first new batches.
    pub(super) fn poll(
        &mut self,
        session: &mut Session,
        partition: i32,
    ) -> Result<Option<Batches>, Stop> {
        let read = self.read(session, partition, self.ranges[partition as usize])?;
        let range = &mut self.ranges[partition as usize];
        range.end = range.end.max(Offset(read.readable_end));
        range.has_read = true;
        self.consume(session, partition, &read)
    }

    fn read(&self, session: &Session, partition: i32, range: Range) -> Result<RecordsRead, Stop> {
        let (index, Range { next, end, .. }) = (PartitionIndex(partition), range);
        self.retry(session, index, &async |topic| {
            let read = if self.reads_held {
                topic.read_uncommitted(index, next, end).await?
            } else {
                let wait = if next < end { CATCH_UP_MAX } else { Duration::ZERO };
                topic.read(index, StartOffset::At(next), wait).await?
            };
            let is_behind = next < end && read.batches.is_empty() && !read.is_out_of_range;
            if is_behind { Err(ErrorCode::ReplicaNotAvailable) } else { Ok(read) }
        })
    }

    fn consume(
        &mut self,
        session: &mut Session,
        partition: i32,
        read: &RecordsRead,
    ) -> Result<Option<Batches>, Stop> {
        let reads = if self.reads_held { 1 } else { self.ranges.len() };
        let bytes_max = session.query_bytes() / READS_PART / reads;
        let batches = self.ranges[partition as usize].consume(read, bytes_max);
        if let Ok(Some(batches)) = &batches {
            session.charge_read(batches.bytes.len())?;
            if let Some(lost) = lost_offsets(&read.batches) {
                let name = &self.name;
                let first = lost.start;
                let last = lost.end.previous();
                session.send(&Line::Warning(format!(
                    "offsets {first} to {last} of {name}-{partition} were lost in the object store"
                )))?;
            }
        }
        batches.map_err(|problem| {
            Stop::failed(
                format!("cannot read {}-{partition}: {problem}", self.name),
                "run the statement again",
            )
        })
    }

    /// Repeats a request to a partition while that is unavailable.
    fn retry<T>(
        &self,
        session: &Session,
        index: PartitionIndex,
        request: &impl AsyncFn(Topic<'_>) -> Result<T, ErrorCode>,
    ) -> Result<T, Stop> {
        let mut attempts = session.access().read_attempts(Instant::now() + self.timeout);
        loop {
            let attempt =
                async { request(session.access().topic(Operation::Read, self.id)?).await };
            match session.wait(attempt)? {
                Ok(done) => return Ok(done),
                // Another node may not know a new topic yet, so this node's metadata decides.
                Err(_) if session.access().metadata().topic(Operation::Read, self.id).is_err() => {
                    return Err(deleted(&self.name));
                }
                Err(code) => {
                    if !session.wait(attempts.retry_read())? {
                        let message = format!("cannot read {}-{index} ({code})", self.name);
                        let also = if self.reads_held { " and `vltava txn list`" } else { "" };
                        return Err(Stop::failed(message, format!("see `vltava doctor`{also}")));
                    }
                }
            }
        }
    }
}

impl Range {
    fn new(next: Offset, end: Offset) -> Self {
        Self {
            next,
            end,
            has_read: false,
            is_found: false,
            replaced_before: Offset::ZERO,
            extensions: 0,
        }
    }

    /// At its end, moves that end past the records that have replaced missing ones. Returns false if
    /// compaction has passed the end too often.
    fn follow_compaction(&mut self) -> bool {
        if self.next >= self.end && self.next < self.replaced_before {
            self.end = self.replaced_before;
            self.extensions += 1;
        }
        self.extensions <= EXTENSIONS_MAX
    }

    /// Moves past the first batches of a read, and returns them.
    fn consume(
        &mut self,
        read: &RecordsRead,
        bytes_max: usize,
    ) -> Result<Option<Batches>, &'static str> {
        if read.is_out_of_range {
            if self.has_read || read.log_start_offset <= self.next.0 {
                return Err("records were deleted before they were read");
            }
            // The start that the leader has announced may be old.
            self.next = Offset(read.log_start_offset);
            return Ok(None);
        }
        // A run merges partitions by their batches. With whole ones, it does so as in a full scan.
        let is_found = std::mem::take(&mut self.is_found);
        let from = if is_found { self.next.min(Offset(read.log_start_offset)) } else { self.next };
        let mut is_late = is_found && planted("a query starts one batch late");
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for batch in read.batches.iter().flat_map(split_batches) {
            let (header, batch) = batch.map_err(|_| "a batch is damaged")?;
            if header.base_offset >= self.end {
                self.next = self.next.max(self.end);
                break;
            }
            if !std::mem::take(&mut is_late) {
                bytes += batch.len();
                taken.push(batch);
            }
            self.next = header.end_offset();
            self.has_read = true;
            // A compacted batch also spans the offsets of the records that were removed.
            let span = header.end_offset() - header.base_offset;
            if span > i64::from(header.record_count) && !header.attributes.is_control() {
                let end = read.compacted_end.unwrap_or(Offset(read.readable_end));
                self.replaced_before = self.replaced_before.max(end);
            }
            if bytes >= bytes_max {
                break;
            }
        }
        Ok((bytes > 0).then(|| Batches { from, bytes: joined(&taken, read) }))
    }

    fn len(&self) -> u64 {
        (self.end.0 - self.next.0).max(0) as u64
    }
}

/// Consecutive batches of a read in one piece. They are copied only if they are not in one piece already, or
/// are a small part of the read: a slice keeps all of a read from another node in memory.
fn joined(batches: &[Bytes], read: &RecordsRead) -> Bytes {
    let size = |all: &[Bytes]| all.iter().map(Bytes::len).sum::<usize>();
    let bytes = size(batches);
    match (read.batches.first(), batches.first()) {
        (Some(run), Some(first))
            if run.as_ptr() == first.as_ptr()
                && (size(&read.batches) / 2..=run.len()).contains(&bytes) =>
        {
            run.slice(..bytes)
        }
        _ => batches.concat().into(),
    }
}

/// Shortens the ranges to `total` offsets, in shares that are as equal as possible. Returns whether any is
/// shorter now. Skipped offsets do not count: `correct` is [`before_skipped`] for the start of a range.
fn keep_newest(
    ranges: &mut [Range],
    mut total: u64,
    correct: &dyn Fn(i32, Range) -> Result<Option<Offset>, Stop>,
) -> Result<bool, Stop> {
    let mut ranges: Vec<(i32, &mut Range)> = (0..).zip(ranges).collect();
    ranges.sort_by_key(|(_, range)| range.len() % OFFSETS_SKIPPED.unsigned_abs());
    let mut is_shorter = false;
    for (left, (partition, range)) in (1..=ranges.len() as u64).rev().zip(ranges) {
        let start = range.next;
        let share = range.len().min(total / left);
        range.next = Offset(range.end.0 - share as i64);
        while range.end - start >= OFFSETS_SKIPPED
            && (start.next()..range.end).contains(&range.next)
            && let Some(earlier) = correct(partition, *range)?
        {
            range.next = earlier;
        }
        let lacking = (start - range.next).max(0).unsigned_abs();
        total -= share.saturating_sub(lacking);
        is_shorter |= range.next > start;
        range.next = range.next.max(start);
    }
    Ok(is_shorter)
}

/// The warning for the partitions with open transactions, if there are any.
pub(super) fn held_warning(topic: &str, held: &[HeldRange]) -> Option<String> {
    let held: Vec<_> = held.iter().map(|(index, ..)| format!("{topic}-{index}")).collect();
    (!held.is_empty()).then(|| {
        format!(
            "an open transaction holds back the newest records of {}, also those of other \
             producers, so the result lacks them; see `vltava txn list`",
            plain_list(held.as_slice())
        )
    })
}

fn overtaken(topic: &str) -> Stop {
    let message = format!("{topic} is compacted faster than it is read, so rows may be missing");
    Stop::failed_with(SqlState::SerializationFailure, message, "run the statement again")
}

fn deleted(topic: &str) -> Stop {
    Stop::failed(format!("the topic {topic} was deleted"), "")
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::LeaderEpoch;
    use vltava_protocol::record::plain::empty;
    use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};

    use super::*;

    fn range(next: i64, end: i64) -> Range {
        Range::new(Offset(next), Offset(end))
    }

    /// A read with batches of two records at these offsets.
    fn read(offsets: &[i64]) -> RecordsRead {
        let batch = |offset: &i64| {
            let mut builder = BatchBuilder::new(Codec::None, None);
            for _ in 0..2 {
                builder.append(Timestamp(0), None, Some(b"{}"), &[]);
            }
            builder
                .build(&BatchFields { base_offset: Offset(*offset), ..BatchFields::default() })
                .unwrap()
        };
        let batches = offsets.iter().map(batch).collect();
        RecordsRead {
            from: 0,
            log_start_offset: 5,
            readable_end: 9,
            is_out_of_range: false,
            batches,
            compacted_end: None,
        }
    }

    #[test]
    fn range_follows_a_compaction_that_has_removed_its_records() {
        let removed = |from, to| vec![empty(Offset(from), LeaderEpoch(0), Offset(to))];
        // The last stable offset is 9.
        for (batches, compacted_end, end) in [
            (read(&[0, 2]).batches, Some(7), 4),
            (read(&[0, 2]).batches, None, 4),
            (removed(0, 4), Some(4), 4),
            (removed(0, 4), Some(7), 7),
            (removed(0, 4), None, 9),
        ] {
            let mut range = range(0, 4);
            let compacted_end = compacted_end.map(Offset);
            let read = RecordsRead { batches, compacted_end, ..read(&[]) };
            range.consume(&read, usize::MAX).unwrap();
            assert!(range.follow_compaction());
            assert_eq!(range.end.0, end, "{compacted_end:?}");
        }

        let mut range = range(0, 1);
        let passes = (1..100).take_while(|end| {
            let batches = removed(end - 1, *end);
            let read = RecordsRead { batches, compacted_end: Some(Offset(end + 1)), ..read(&[]) };
            range.consume(&read, usize::MAX).unwrap();
            range.follow_compaction()
        });
        assert_eq!(passes.count(), usize::from(EXTENSIONS_MAX));
    }

    #[test]
    fn sample_takes_from_long_partitions_what_short_ones_lack() {
        for (total, lengths, is_shorter) in [
            (0, [0, 0, 0, 0], true),
            (9, [4, 0, 1, 4], true),
            (40, [29, 0, 1, 10], true),
            (u64::MAX, [100, 0, 1, 10], false),
        ] {
            let mut ranges = [range(0, 100), range(7, 7), range(3, 4), range(10, 20)];
            assert_eq!(keep_newest(&mut ranges, total, &|_, _| Ok(None)).ok(), Some(is_shorter));
            assert_eq!(ranges.map(|range| range.len()), lengths);
        }
    }

    #[test]
    fn sample_does_not_count_skipped_offsets() {
        let restored: [i64; 3] = [100, 0, 3];
        let correct = |partition: i32, range: Range| -> Result<Option<Offset>, Stop> {
            let is_skipped = range.next.0 >= restored[partition as usize];
            Ok(is_skipped.then_some(Offset(range.next.0 - OFFSETS_SKIPPED)))
        };
        for (total, starts, is_shorter) in [(10, [93, 0, 0], true), (200, [0, 0, 0], false)] {
            let mut ranges = restored.map(|end| range(0, end + 2 * OFFSETS_SKIPPED));
            assert_eq!(keep_newest(&mut ranges, total, &correct).ok(), Some(is_shorter));
            assert_eq!(ranges.map(|range| range.next.0), starts);
        }
    }

    #[test]
    fn read_is_cut_at_the_end_and_at_its_size() {
        for (bytes_max, batches, next) in [(usize::MAX, 2, 4), (1, 1, 2)] {
            let mut range = range(1, 4);
            let taken = range.consume(&read(&[0, 2, 4]), bytes_max).unwrap().unwrap();
            assert_eq!(
                (taken.from.0, split_batches(&taken.bytes).count(), range.next.0),
                (1, batches, next)
            );
        }
    }

    #[test]
    fn range_that_was_found_by_time_starts_with_its_whole_batch_but_no_deleted_record() {
        let mut range = Range { is_found: true, ..range(7, 12) };
        let mut from = |offset| range.consume(&read(&[offset]), 1).unwrap().unwrap().from.0;
        assert_eq!([from(6), from(8)], [5, 8]);
    }

    #[test]
    fn read_is_copied_only_if_it_is_in_pieces_or_mostly_unused() {
        let pieces = read(&[0, 2, 4]);
        let whole = RecordsRead { batches: vec![pieces.batches.concat().into()], ..pieces.clone() };
        for (read, end, is_copied) in
            [(&whole, 6, false), (&whole, 4, false), (&whole, 2, true), (&pieces, 6, true)]
        {
            let taken = range(0, end).consume(read, usize::MAX).unwrap().unwrap().bytes;
            assert_eq!(taken, pieces.batches[..end as usize / 2].concat());
            assert_eq!(taken.as_ptr() != read.batches[0].as_ptr(), is_copied, "{end}");
        }
    }

    #[test]
    fn deleted_records_are_an_error_once_reading_has_begun() {
        let deleted = RecordsRead { is_out_of_range: true, ..read(&[]) };
        let (mut fresh, mut begun) = (range(0, 9), range(0, 9));
        assert!(fresh.consume(&deleted, 1).unwrap().is_none());
        assert_eq!(fresh.next, Offset(5));
        begun.consume(&read(&[0]), 1).unwrap();
        assert!(begun.consume(&deleted, 1).is_err());
    }
}
