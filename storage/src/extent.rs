//! Copies committed batches exactly as they are in their segments, without the log's lock.
//!
//! **Invariant:** the checksum, the offset and the epoch of every batch are verified. Committed batches never
//! change, so an extent stays valid if its log is truncated or replaced. Only its file can disappear
//! (`NotFound`), which a [hold](crate::log::PartitionLog::hold_for) delays.

use std::ops::Range;
use std::slice;
use std::sync::Arc;

use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::verify_crc;

use crate::error::{ReadError, damaged};
use crate::ids::LogIndex;
use crate::read_view::ReadView;
use crate::segment::Segment;
use crate::segment_header::SegmentHeader;
use crate::segments::walk_indexes;
use crate::walk::Access;

/// The consecutive batches of one segment that are still to be read, including internal ones.
#[derive(Debug)]
pub struct Extent {
    segment: Arc<Segment>,
    unread: Range<LogIndex>,
}

impl Extent {
    fn whole(segment: &Arc<Segment>) -> Self {
        let unread = segment.header.base_index..segment.index.read().end().index;
        Self { segment: segment.clone(), unread }
    }

    /// The index by which a snapshot's manifest names the segment.
    pub fn base_index(&self) -> LogIndex {
        self.segment.header.base_index
    }

    /// The index of the next batch.
    pub fn next_index(&self) -> LogIndex {
        self.unread.start
    }

    /// Whether all batches are read.
    pub fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// The size of the unread batches, as exact as the sparse index.
    pub fn estimated_bytes(&self) -> u64 {
        let sparse = self.segment.index.read();
        let is_to_end = self.unread.end >= sparse.end().index;
        let end = if is_to_end { sparse.end() } else { sparse.before_index(self.unread.end) };
        end.position.saturating_sub(sparse.before_index(self.unread.start).position)
    }

    /// Appends at least one batch to `buffer`, and more until that has `full_bytes`. Returns the position of
    /// the first one in the segment. Blocks on the disk.
    pub fn read(&mut self, buffer: &mut Vec<u8>, full_bytes: usize) -> Result<u64, ReadError> {
        let (mut first, mut bad) = (None, None);
        let segments = slice::from_ref(&self.segment);
        walk_indexes(segments, self.unread.clone(), Access::Pread, |visited, walker| {
            let batch = walker.bytes(visited.position, visited.header.size())?;
            if !verify_crc(&batch) {
                bad = Some(visited.position);
                return Ok(false);
            }
            first.get_or_insert(visited.position);
            buffer.extend_from_slice(&batch);
            self.unread.start = visited.index.next();
            Ok(buffer.len() < full_bytes)
        })?;
        let segment = self.segment.header.id.segment;
        match bad {
            Some(position) => Err(damaged(segment, position, &"a batch fails its checksum")),
            None => first.ok_or_else(|| damaged(segment, 0, &"a committed batch is missing")),
        }
    }
}

impl ReadView {
    /// The committed batches at `range`, oldest first.
    pub fn extents(&self, range: Range<LogIndex>) -> Result<Vec<Extent>, ReadError> {
        self.check_committed(&range)?;
        let extents = self.segments.iter().map(Extent::whole).map(|Extent { segment, unread }| {
            Extent { segment, unread: unread.start.max(range.start)..unread.end.min(range.end) }
        });
        Ok(extents.filter(|extent| !extent.is_empty()).collect())
    }

    /// The segments of the snapshot at `index`, in the order of its installation. The view must be from the
    /// same moment as the manifest.
    pub fn snapshot_extents(&self, index: LogIndex) -> Result<Vec<Extent>, ReadError> {
        if let Some(first) = self.tiered_snapshot_start(index) {
            return self.extents(first.base_index..index.next());
        }
        let mut extents = self.extents(self.first_index..index.next())?;
        extents.extend(self.compacted.iter().map(Extent::whole));
        Ok(extents)
    }

    /// The first segment of the snapshot at `index`, if remote segments replace the earlier ones and the
    /// compacted part.
    pub(crate) fn tiered_snapshot_start(&self, index: LogIndex) -> Option<SegmentHeader> {
        let uploaded = self.remote.end().filter(|end| *end >= self.compacted_end)?;
        let mut headers = self.segments.iter().map(|segment| segment.header);
        headers.rfind(|header| header.base_offset <= uploaded && header.base_index <= index.next())
    }

    /// Whether a snapshot is smaller than the committed batches after `index`, because it omits uploaded
    /// segments.
    pub fn is_snapshot_smaller(&self, index: LogIndex) -> Result<bool, ReadError> {
        let Some(first) = self.tiered_snapshot_start(self.committed) else { return Ok(false) };
        let omitted = self.extents(index.next()..first.base_index)?;
        Ok(omitted.iter().map(Extent::estimated_bytes).sum::<u64>() > self.remote.encoded_bytes())
    }

    /// The offset after the committed batch at `index`, which may be the one before the first. Blocks on the
    /// disk, unless it is the last one.
    pub fn end_offset_at(&self, index: LogIndex) -> Result<Offset, ReadError> {
        self.check_committed(&(index.next()..index.next()))?;
        let mut end = self.high_watermark;
        let later = index.next()..self.committed.next();
        walk_indexes(&self.segments, later, Access::Pread, |next, _| {
            end = next.header.base_offset;
            Ok(false)
        })?;
        Ok(end)
    }
}
