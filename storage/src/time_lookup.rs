//! Finds offsets by timestamp for `ListOffsets` (`LogSegment.findOffsetByTimestamp`,
//! `UnifiedLog.fetchOffsetByTimestamp`).
//!
//! The index leads to the batch. Only that batch is read, and decompressed in parts if necessary. Call this
//! on a thread that may block. A search needs a remote segment only if its greatest timestamp matches.

use std::sync::Arc;

use parking_lot::Mutex;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::TimestampType;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::compression::INFLATED_BYTES_MAX;
use vltava_protocol::record::inflating::{Inflating, RecordHeads};
use vltava_protocol::record::memory::has_large_window;

use crate::error::{ReadError, damaged};
use crate::read_view::ReadView;
use crate::segment::Segment;

/// Lookups decompress one batch with a large window at a time. They cannot wait for a reservation instead,
/// because they may hold a core for which the holder of that memory waits.
static LARGE_WINDOW: Mutex<()> = Mutex::new(());

/// A record found by time: its offset, its timestamp, and the epoch of its batch.
pub type TimedOffset = (Offset, Timestamp, LeaderEpoch);

impl ReadView {
    /// The first readable record below the high watermark with a timestamp of at least `timestamp`.
    pub fn offset_for_timestamp(
        &self,
        timestamp: Timestamp,
    ) -> Result<Option<TimedOffset>, ReadError> {
        let start = self.log_start_offset;
        let mut objects = Vec::new();
        for segment in self.remote_from(start).filter(|it| it.max_timestamp >= timestamp) {
            let from = segment.base_offset.max(start);
            let object = self.next_object(from, &mut objects)?;
            let found = self.find_in(&object.segment, from, timestamp);
            let found = found.map_err(|error| object.fail(&error))?;
            // After the next download, the search needs this object again.
            object.note_use(found.is_some());
            if found.is_some() {
                return Ok(found);
            }
        }
        for (segment, from) in self.segments_from(self.local_start()) {
            if segment.header.base_offset >= self.high_watermark {
                break;
            }
            if segment.index.read().max_timestamp() < timestamp {
                continue;
            }
            if let Some(found) = self.find_in(segment, from, timestamp)? {
                return Ok(Some(found).filter(|(offset, ..)| *offset < self.high_watermark));
            }
        }
        Ok(None)
    }

    /// The first readable record below the high watermark with the maximum timestamp
    /// (`ListOffsetsRequest.MAX_TIMESTAMP`).
    pub fn max_timestamp(&self) -> Result<Option<TimedOffset>, ReadError> {
        let start = self.log_start_offset;
        let mut remote = self.remote_from(start).filter(|it| it.max_timestamp.0 >= 0).peekable();
        let partial = remote.next_if(|it| it.base_offset < start);
        let mut greatest = remote.map(|it| it.max_timestamp).max();
        for (segment, from) in self.segments_from(self.local_start()) {
            if segment.header.base_offset >= self.high_watermark {
                break;
            }
            greatest = greatest.max(self.greatest_in(segment, from)?);
        }
        // The greatest timestamp of the first segment may be that of a deleted record.
        if partial.is_some_and(|it| Some(it.max_timestamp) > greatest) {
            let object = self.object_at(start)?;
            let found = self.greatest_in(&object.segment, start);
            greatest = greatest.max(found.map_err(|error| object.fail(&error))?);
        }
        match greatest {
            Some(timestamp) => self.offset_for_timestamp(timestamp),
            None => Ok(None),
        }
    }

    /// The maximum timestamp of a segment's readable batches.
    fn greatest_in(
        &self,
        segment: &Arc<Segment>,
        first: Offset,
    ) -> Result<Option<Timestamp>, ReadError> {
        let whole = segment.header.base_offset >= first;
        let (from, mut greatest) = {
            let sparse = segment.index.read();
            if whole {
                // This is exact up to the entry, even if a tail after it was truncated.
                let before = sparse.max_timestamp_before(self.high_watermark);
                let from = sparse.before_offset(self.high_watermark);
                (from, Some(before).filter(|before| before.0 >= 0))
            } else {
                (sparse.before_offset(first), None)
            }
        };
        let mut cursor = self.cursor(segment, from)?;
        while let Some(header) = cursor.here()? {
            if header.base_offset >= self.high_watermark {
                break;
            }
            if !header.is_internal() && header.end_offset() > first {
                greatest = greatest.max(Some(header.max_timestamp));
            }
            cursor.pass(&header);
        }
        Ok(greatest)
    }

    fn find_in(
        &self,
        segment: &Arc<Segment>,
        first: Offset,
        timestamp: Timestamp,
    ) -> Result<Option<TimedOffset>, ReadError> {
        let from = {
            let sparse = segment.index.read();
            let by_time = sparse.before_timestamp(timestamp);
            let by_offset = sparse.before_offset(first);
            if by_time.position > by_offset.position { by_time } else { by_offset }
        };
        let mut cursor = self.cursor(segment, from)?;
        while let Some(header) = cursor.here()? {
            if header.base_offset >= self.high_watermark {
                break;
            }
            let candidate = !header.is_internal()
                && header.end_offset() > first
                && header.max_timestamp >= timestamp;
            if candidate {
                let position = cursor.at().position;
                let batch = cursor.whole(position, header.size())?;
                let found = first_record(&header, &batch, timestamp, first)
                    .map_err(|reason| damaged(segment.header.id.segment, position, &reason))?;
                if let Some((offset, at)) = found {
                    return Ok(Some((offset, at, header.leader_epoch)));
                }
            }
            cursor.pass(&header);
        }
        Ok(None)
    }
}

/// The first record of a batch at or after `from` with a timestamp of at least `timestamp`.
fn first_record(
    header: &BatchHeader,
    batch: &[u8],
    timestamp: Timestamp,
    from: Offset,
) -> Result<Option<(Offset, Timestamp)>, String> {
    if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Ok(Some((header.base_offset.max(from), header.max_timestamp)));
    }
    let codec = header.attributes.codec().ok_or("an unknown codec")?;
    let _alone = has_large_window(header, batch).then(|| LARGE_WINDOW.lock());
    let inflating = Inflating::new(codec, &batch[BATCH_HEADER_BYTES..], INFLATED_BYTES_MAX);
    let inflating = inflating.map_err(|error| error.to_string())?;
    for record in RecordHeads::new(inflating, header.record_count) {
        let record = record.map_err(|error| error.to_string())?;
        let offset = header.offset_of(record.offset_delta);
        let at = header.timestamp_of(record.timestamp_delta);
        if at >= timestamp && offset >= from {
            return Ok(Some((offset, at)));
        }
    }
    Ok(None)
}
