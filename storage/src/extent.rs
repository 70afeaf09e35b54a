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
use crate::manifest::SnapshotManifest;
use crate::read_view::ReadView;
use crate::segment::Segment;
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

    /// The segments of a snapshot, in the order of its installation. The view must be from the same moment as
    /// the manifest.
    pub fn snapshot_extents(&self, manifest: &SnapshotManifest) -> Result<Vec<Extent>, ReadError> {
        let mut extents = self.extents(manifest.log_start.first_index..manifest.index.next())?;
        if manifest.compacted.is_some() {
            extents.extend(self.compacted.iter().map(Extent::whole));
        }
        Ok(extents)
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
