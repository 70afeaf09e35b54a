//! Everything known about a segment without reading it: a sparse index of its batches, the positions of its
//! internal batches, the leader epochs that start in it, the aborted transactions that end in it, its maximum
//! timestamp, and its end.
//!
//! There is an [`IndexEntry`] at least every `index_interval_bytes`. To find a position takes a binary
//! search, and a walk over the headers in at most that many bytes plus one batch. The time index is a column
//! of the same entries: the maximum timestamp *before* the entry's batch. It never descends, so the first
//! batch at or after a time is found in the same way.
//!
//! **Invariant:** entries are in the order of the batches: index, offset and position ascend, and the first
//! entry is the first batch. The index is in memory; its side file (`{segment}.index`) saves a scan at the
//! start.

use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId, Timestamp};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::InternalKind;

use self::entries::{ENTRY_BYTES, Entries, IndexEntry};
use crate::control::Control;
use crate::disk::{Disk, DiskFile};
use crate::epochs::EpochStart;
use crate::ids::LogIndex;
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::side_file::{self, Magic};

mod entries;

/// Entries are relative to the segment's base and positions are `u32`, so a segment must be smaller.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 2 << 30;
/// The entries of a finished segment stay in memory up to this size; larger ones are read through a map.
const RESIDENT_BYTES_MAX: usize = 64 * 1024;
const INTERNAL_BYTES: usize = 17;
const EPOCH_BYTES: usize = 20;
const ABORTED_BYTES: usize = 24;

/// The position of an internal batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct InternalPlace {
    pub(crate) index: LogIndex,
    pub(crate) position: u32,
    pub(crate) length: u32,
    pub(crate) kind: InternalKind,
}

/// A transaction whose records `read_committed` consumers skip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbortedTransaction {
    pub producer: ProducerId,
    /// The offset of its first record in this partition.
    pub first_offset: Offset,
    /// The offset of its marker.
    pub marker: Offset,
}

/// The start of a batch: its position, index and offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchStart {
    pub(crate) position: u64,
    pub(crate) index: LogIndex,
    pub(crate) offset: Offset,
    /// The epoch of the previous batch.
    pub(crate) epoch_before: LeaderEpoch,
}

/// The index of a segment.
#[derive(Clone, Debug)]
pub(crate) struct SegmentIndex {
    base_index: LogIndex,
    base_offset: Offset,
    epoch_before: LeaderEpoch,
    interval_bytes: u32,
    entries: Entries,
    internal: Vec<InternalPlace>,
    epochs: Vec<EpochStart>,
    /// By their markers, which are in this segment.
    aborted: Vec<AbortedTransaction>,
    /// The maximum timestamp of the data batches, or higher if a tail was truncated; `NONE` without any.
    max_timestamp: Timestamp,
    /// The timestamp of the first data batch, which determines the segment's age; `NONE` without any.
    first_timestamp: Timestamp,
    end: BatchStart,
}

impl SegmentIndex {
    /// The index of a segment without batches.
    pub(crate) fn new(header: &SegmentHeader, interval_bytes: u32) -> Self {
        Self {
            base_index: header.base_index,
            base_offset: header.base_offset,
            epoch_before: header.epoch_before,
            interval_bytes,
            entries: Entries::new(),
            // Most segments have exactly one internal batch and one epoch: a leader's first batch.
            internal: Vec::with_capacity(1),
            epochs: Vec::with_capacity(1),
            aborted: Vec::new(),
            max_timestamp: Timestamp::NONE,
            first_timestamp: Timestamp::NONE,
            end: BatchStart {
                position: SEGMENT_HEADER_BYTES,
                index: header.base_index,
                offset: header.base_offset,
                epoch_before: header.epoch_before,
            },
        }
    }

    /// Adds a batch at the end. `control` is set for a control batch.
    pub(crate) fn push(&mut self, header: &BatchHeader, control: Option<Control>) {
        let kind = control.and_then(Control::internal);
        let at = self.end;
        assert_eq!(header.base_offset, at.offset, "offsets are dense");
        assert!(header.leader_epoch >= at.epoch_before, "leader epochs only grow along the log");
        assert_eq!(header.is_internal(), kind.is_some(), "internal batches alone have a kind");
        let position = u32::try_from(at.position).expect("SEGMENT_BYTES_MAX fits");
        let due =
            self.entries.last().is_none_or(|last| position - last.position >= self.interval_bytes);
        if due {
            self.entries.push(IndexEntry {
                relative_index: u32::try_from(at.index.0 - self.base_index.0).expect("rolled"),
                relative_offset: u32::try_from(at.offset - self.base_offset).expect("rolled"),
                position,
                max_timestamp_before: self.max_timestamp,
            });
        }
        if header.leader_epoch > at.epoch_before {
            let epoch = header.leader_epoch;
            let first_index = at.index;
            self.epochs.push(EpochStart { epoch, first_index, first_offset: at.offset });
        }
        let length = u32::try_from(header.size()).expect("a batch is shorter than 2 GiB");
        if let Some(kind) = kind {
            self.internal.push(InternalPlace { index: at.index, position, length, kind });
        } else {
            if self.first_timestamp == Timestamp::NONE {
                self.first_timestamp = header.max_timestamp;
            }
            self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
        }
        if let Some((producer, first_offset)) = control.and_then(Control::aborted) {
            let marker = header.base_offset;
            self.aborted.push(AbortedTransaction { producer, first_offset, marker });
        }
        self.end = BatchStart {
            position: at.position + u64::from(length),
            index: at.index.next(),
            offset: header.end_offset(),
            epoch_before: header.leader_epoch,
        };
    }

    /// Removes all batches from `end` on. The maximum timestamp stays an upper bound.
    pub(crate) fn truncate(&mut self, end: BatchStart) {
        assert!(end.index <= self.end.index && end.position <= self.end.position);
        let relative = end.index.0 - self.base_index.0;
        let kept = self.entries.partition_point(|e| u64::from(e.relative_index) < relative);
        self.entries.truncate(kept);
        self.internal.retain(|place| place.index < end.index);
        self.epochs.retain(|start| start.first_index < end.index);
        self.aborted.retain(|transaction| transaction.marker < end.offset);
        if kept == 0 {
            self.max_timestamp = Timestamp::NONE;
            self.first_timestamp = Timestamp::NONE;
        }
        self.end = end;
    }

    /// Removes the last entry before the batch at `limit`, and everything after it, so that a scan can
    /// continue there.
    pub(crate) fn rewind(&mut self, limit: LogIndex) {
        if self.end.index > limit {
            let relative = limit.0.saturating_sub(self.base_index.0);
            self.keep(self.entries.partition_point(|e| u64::from(e.relative_index) < relative));
        }
    }

    /// Like [`SegmentIndex::rewind`], but to an entry before the byte at `position`.
    pub(crate) fn rewind_to_position(&mut self, position: u64) {
        if self.end.position > position {
            self.keep(self.entries.partition_point(|e| u64::from(e.position) < position));
        }
    }

    /// Goes back to the last of the first `entries` entries.
    fn keep(&mut self, entries: usize) {
        let Some(last) = entries.checked_sub(1).map(|last| self.entries.get(last)) else {
            self.truncate(self.start());
            return;
        };
        let start = self.start_of(&last);
        self.truncate(start);
        self.max_timestamp = last.max_timestamp_before;
        if self.max_timestamp == Timestamp::NONE {
            self.first_timestamp = Timestamp::NONE;
        }
    }

    /// The position of the next batch.
    pub(crate) fn end(&self) -> BatchStart {
        self.end
    }

    pub(crate) fn max_timestamp(&self) -> Timestamp {
        self.max_timestamp
    }

    pub(crate) fn first_timestamp(&self) -> Timestamp {
        self.first_timestamp
    }

    pub(crate) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn epochs(&self) -> &[EpochStart] {
        &self.epochs
    }

    pub(crate) fn aborted(&self) -> &[AbortedTransaction] {
        &self.aborted
    }

    /// The kind of the batch at `index`, if it is internal.
    pub(crate) fn internal_at(&self, index: LogIndex) -> Option<InternalKind> {
        let at = self.internal.binary_search_by_key(&index, |place| place.index).ok()?;
        Some(self.internal[at].kind)
    }

    /// The internal batches that start in `from..to`, in order.
    pub(crate) fn internal_between(&self, from: u64, to: u64) -> &[InternalPlace] {
        let begin = self.internal.partition_point(|place| u64::from(place.position) < from);
        let end = self.internal.partition_point(|place| u64::from(place.position) < to);
        &self.internal[begin..end.max(begin)]
    }

    /// The last entry whose batch starts at or before `offset`, or the start of the segment.
    pub(crate) fn before_offset(&self, offset: Offset) -> BatchStart {
        let after = self
            .entries
            .partition_point(|e| self.base_offset + i64::from(e.relative_offset) <= offset);
        // An internal batch has the same offset as the next batch: this returns the first of them.
        self.entry_before(after)
    }

    /// The last entry at or before `index`, or the start of the segment.
    pub(crate) fn before_index(&self, index: LogIndex) -> BatchStart {
        let relative = index.0.saturating_sub(self.base_index.0);
        self.entry_before(self.entries.partition_point(|e| u64::from(e.relative_index) <= relative))
    }

    /// The last entry at or before `position`, or the start of the segment.
    pub(crate) fn before_position(&self, position: u64) -> BatchStart {
        self.entry_before(self.entries.partition_point(|e| u64::from(e.position) <= position))
    }

    /// The first entry after `position`.
    pub(crate) fn after_position(&self, position: u64) -> Option<BatchStart> {
        let at = self.entries.partition_point(|e| u64::from(e.position) <= position);
        (at < self.entries.len()).then(|| self.start_of(&self.entries.get(at)))
    }

    /// The offset of the first entry at or after `position`, or the end offset.
    pub(crate) fn offset_after(&self, position: u64) -> Offset {
        let at = self.entries.partition_point(|e| u64::from(e.position) < position);
        if at < self.entries.len() {
            self.base_offset + i64::from(self.entries.get(at).relative_offset)
        } else {
            self.end.offset
        }
    }

    /// The last entry for which no earlier batch reaches `timestamp`.
    pub(crate) fn before_timestamp(&self, timestamp: Timestamp) -> BatchStart {
        self.entry_before(self.entries.partition_point(|e| e.max_timestamp_before < timestamp))
    }

    /// The maximum timestamp before the last entry at or before `offset`.
    pub(crate) fn max_timestamp_before(&self, offset: Offset) -> Timestamp {
        let after = self
            .entries
            .partition_point(|e| self.base_offset + i64::from(e.relative_offset) <= offset);
        match after.checked_sub(1) {
            Some(at) => self.entries.get(at).max_timestamp_before,
            None => Timestamp::NONE,
        }
    }

    fn entry_before(&self, after: usize) -> BatchStart {
        match after.checked_sub(1) {
            Some(at) => self.start_of(&self.entries.get(at)),
            None => self.start(),
        }
    }

    fn start(&self) -> BatchStart {
        BatchStart {
            position: SEGMENT_HEADER_BYTES,
            index: self.base_index,
            offset: self.base_offset,
            epoch_before: self.epoch_before,
        }
    }

    fn start_of(&self, entry: &IndexEntry) -> BatchStart {
        let index = LogIndex(self.base_index.0 + u64::from(entry.relative_index));
        let before = self.epochs.partition_point(|start| start.first_index < index);
        BatchStart {
            position: u64::from(entry.position),
            index,
            offset: self.base_offset + i64::from(entry.relative_offset),
            epoch_before: before
                .checked_sub(1)
                .map_or(self.epoch_before, |at| self.epochs[at].epoch),
        }
    }

    /// The content of the side file.
    pub(crate) fn encode(&self, header: &SegmentHeader) -> Bytes {
        let mut body = Vec::with_capacity(128 + self.entries.len() * ENTRY_BYTES);
        body.put_u64(header.id.replica.0);
        body.put_u64(header.id.segment.0);
        body.put_u32(header.generation.0);
        body.put_u64(self.base_index.0);
        body.put_i64(self.base_offset.0);
        body.put_u64(self.end.position);
        body.put_u64(self.end.index.0);
        body.put_i64(self.end.offset.0);
        body.put_i32(self.end.epoch_before.0);
        body.put_i64(self.max_timestamp.0);
        body.put_i64(self.first_timestamp.0);
        let counts =
            [self.epochs.len(), self.internal.len(), self.aborted.len(), self.entries.len()];
        for count in counts {
            body.put_u32(u32::try_from(count).expect("fewer than the segment's bytes"));
        }
        for start in &self.epochs {
            body.put_i32(start.epoch.0);
            body.put_u64(start.first_index.0);
            body.put_i64(start.first_offset.0);
        }
        for place in &self.internal {
            body.put_u64(place.index.0);
            body.put_u32(place.position);
            body.put_u32(place.length);
            body.put_u8(place.kind as u8);
        }
        for transaction in &self.aborted {
            body.put_i64(transaction.producer.0);
            body.put_i64(transaction.first_offset.0);
            body.put_i64(transaction.marker.0);
        }
        self.entries.encode(&mut body);
        side_file::encode(Magic::Index, &body)
    }

    /// Decodes the body of a side file. `None` if it belongs to another segment.
    pub(crate) fn decode(
        mut body: Bytes,
        header: &SegmentHeader,
        interval_bytes: u32,
    ) -> Result<Option<Self>, Newer> {
        let is_same = body.try_get_u64() == Ok(header.id.replica.0)
            && body.try_get_u64() == Ok(header.id.segment.0)
            && body.try_get_u32() == Ok(header.generation.0)
            && body.try_get_u64() == Ok(header.base_index.0)
            && body.try_get_i64() == Ok(header.base_offset.0);
        let decode = || Self::take(body, header, interval_bytes);
        is_same.then(|| decode().ok_or_else(|| Newer::new("an index"))).transpose()
    }

    fn take(mut body: Bytes, header: &SegmentHeader, interval_bytes: u32) -> Option<Self> {
        let mut index = Self::new(header, interval_bytes);
        index.end = BatchStart {
            position: body.try_get_u64().ok()?,
            index: LogIndex(body.try_get_u64().ok()?),
            offset: Offset(body.try_get_i64().ok()?),
            epoch_before: LeaderEpoch(body.try_get_i32().ok()?),
        };
        index.max_timestamp = Timestamp(body.try_get_i64().ok()?);
        index.first_timestamp = Timestamp(body.try_get_i64().ok()?);
        let mut count = || body.try_get_u32().ok().map(|count| count as usize);
        let [epochs, internal, aborted, entries] = [count()?, count()?, count()?, count()?];
        let bytes = epochs * EPOCH_BYTES
            + internal * INTERNAL_BYTES
            + aborted * ABORTED_BYTES
            + entries * ENTRY_BYTES;
        if body.len() != bytes {
            return None;
        }
        for _ in 0..epochs {
            index.epochs.push(EpochStart {
                epoch: LeaderEpoch(body.get_i32()),
                first_index: LogIndex(body.get_u64()),
                first_offset: Offset(body.get_i64()),
            });
        }
        for _ in 0..internal {
            index.internal.push(InternalPlace {
                index: LogIndex(body.get_u64()),
                position: body.get_u32(),
                length: body.get_u32(),
                kind: InternalKind::from_code(body.get_u8())?,
            });
        }
        for _ in 0..aborted {
            index.aborted.push(AbortedTransaction {
                producer: ProducerId(body.get_i64()),
                first_offset: Offset(body.get_i64()),
                marker: Offset(body.get_i64()),
            });
        }
        index.entries = Entries::Stored(body);
        Some(index)
    }

    /// Frees memory that only a growing index needs. `file` is the new side file.
    pub(crate) fn shrink(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        self.internal.shrink_to_fit();
        self.epochs.shrink_to_fit();
        self.aborted.shrink_to_fit();
        let bytes = (self.entries.len() * ENTRY_BYTES) as u64;
        let end = file.len()?;
        let entries = file.slice(end - bytes..end)?;
        let is_large = entries.len() > RESIDENT_BYTES_MAX;
        let entries = if is_large { entries } else { Bytes::copy_from_slice(&entries) };
        self.entries = Entries::Stored(entries);
        Ok(())
    }

    /// Reads the index of a segment from its side file.
    pub(crate) fn load(
        disk: &dyn Disk,
        path: &Path,
        header: &SegmentHeader,
        interval_bytes: u32,
    ) -> io::Result<Option<Self>> {
        let file = match disk.open(path, 0) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let length = file.len()?;
        let content = if length > RESIDENT_BYTES_MAX as u64 {
            file.slice(0..length)?
        } else {
            side_file::content(&*file)?
        };
        let decode = || match side_file::decode(Magic::Index, &content)? {
            Some(body) => Self::decode(body, header, interval_bytes),
            None => Ok(None),
        };
        Ok(decode().map_err(|newer| newer.at(path.display()))?)
    }
}
