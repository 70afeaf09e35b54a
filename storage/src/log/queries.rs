//! Queries for raft and the partition. They are cheap, except where stated.

use std::ops::Range;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::control::InternalKind;

use super::PartitionLog;
use crate::epochs::{Epochs, end_offset_in};
use crate::error::ReadError;
use crate::ids::{LogIndex, Place};
use crate::segments::read_batches;
use crate::state::Membership;

impl PartitionLog {
    /// The first index in the replicated log.
    pub fn first_index(&self) -> LogIndex {
        self.state.log_start.first_index
    }

    /// The index of the last batch, or the one before [`PartitionLog::first_index`] if there is none.
    pub fn last_index(&self) -> LogIndex {
        self.ring.last_index()
    }

    /// The highest index known to be committed.
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// The index of the batch that contains `offset`, if it is above the high watermark. A retry of an
    /// uncommitted batch waits for this index.
    pub fn index_at(&self, offset: Offset) -> Option<LogIndex> {
        if offset < self.high_watermark() || offset >= self.end_offset() {
            return None;
        }
        let mut index = self.committed.next();
        while self.end_offset_of(index) <= offset {
            index = index.next();
        }
        Some(index)
    }

    /// The epoch of the batch at `index`, from the one before the first to the last.
    pub fn epoch_at(&self, index: LogIndex) -> Option<LeaderEpoch> {
        if index > self.last_index() { None } else { self.epochs.at(index) }
    }

    /// The kind of the batch at `index`, if it is an internal one.
    pub fn internal_at(&self, index: LogIndex) -> Option<InternalKind> {
        let after = self.segments.partition_point(|segment| segment.header.base_index <= index);
        let segment = &self.segments[after.checked_sub(1)?];
        segment.index.read().internal_at(index)
    }

    /// Whether the newest segment has an internal batch of this kind.
    pub fn has_recent(&self, kind: InternalKind) -> bool {
        let index = self.last_segment().index.read();
        index.internal_between(0, u64::MAX).iter().any(|place| place.kind == kind)
    }

    /// Whether reading from `index` on accesses only data that this process has written recently.
    pub fn is_resident(&self, index: LogIndex) -> bool {
        if let Some(entry) = self.ring.get(index) {
            return entry.place >= self.recent;
        }
        let after = self.segments.partition_point(|segment| segment.header.base_index <= index);
        after.checked_sub(1).is_some_and(|at| {
            let segment = &self.segments[at];
            let position = segment.index.read().before_index(index).position;
            Place { segment: segment.header.id.segment, position } >= self.recent
        })
    }

    /// The whole batches at `range`: at least one, then up to `max_bytes`. Reads the disk if they are not
    /// [resident](PartitionLog::is_resident). Committed batches can be read without the lock, by
    /// [`ReadView::batches`](crate::read_view::ReadView::batches).
    pub fn batches(
        &self,
        range: Range<LogIndex>,
        max_bytes: u64,
    ) -> Result<Vec<(LogIndex, LeaderEpoch, Bytes)>, ReadError> {
        let (first, last) = (self.first_index(), self.last_index());
        if range.start < first || range.end > last.next() {
            let index = if range.start < first { range.start } else { range.end.prev() };
            return Err(ReadError::IndexOutOfRange { index, first, last });
        }
        read_batches(&self.segments, range, max_bytes, self.recent)
    }

    /// The offset after the last record.
    pub fn end_offset(&self) -> Offset {
        self.end_offset_of(self.last_index())
    }

    /// The offset after the last committed record.
    pub fn high_watermark(&self) -> Offset {
        self.end_offset_of(self.committed)
    }

    /// The offset after the batch at `index`, which must be between the commit and the end.
    pub fn end_offset_of(&self, index: LogIndex) -> Offset {
        self.ring.end_offset(index).expect("asked only from the commit to the end of the log")
    }

    /// The membership in effect at `index`.
    pub fn membership_at(&self, index: LogIndex) -> Option<&Membership> {
        let memberships = &self.state.memberships;
        memberships.iter().rev().find(|(from, _)| *from <= index).map(|(_, members)| members)
    }

    /// The leader epochs of the log.
    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Kafka's `OffsetForLeaderEpoch`: the highest epoch that is not above `epoch`, and its end offset; (-1,
    /// -1) for an epoch that this log does not know yet.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let log_start = self.state.log_start.offset;
        let end = self.end_offset();
        if self.state.compacted.is_some() || !self.remote.index.is_empty() {
            return end_offset_in(&self.epochs_by_offset(), epoch, log_start, end);
        }
        self.epochs.end_offset_for(epoch, log_start, end)
    }
}
