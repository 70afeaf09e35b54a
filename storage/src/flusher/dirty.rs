//! Segments with bytes that are durable only in the write-ahead files.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::disk::pacer::{PART_BYTES_MIN, Pacer};
use crate::ids::{FileId, ReplicaId, SegmentId};
use crate::segment_file::SegmentFile;

/// A dirty segment.
#[derive(Debug)]
pub(super) struct DirtySegment {
    /// The open file. `None` for a segment found by recovery, which is opened when needed.
    pub(super) segment: Option<Arc<SegmentFile>>,
    /// The end of the written bytes, which are in a write-ahead file or synced in place.
    pub(super) end: u64,
    /// The oldest write-ahead file with bytes of the segment.
    oldest: u64,
    /// The position up to which write-back was started.
    written_back: u64,
}

/// All dirty segments, and which write-ahead files they need.
#[derive(Debug, Default)]
pub(super) struct DirtySegments {
    segments: BTreeMap<FileId, DirtySegment>,
    /// By write-ahead file: the segments that became dirty in it. Some of them are clean again.
    by_file: BTreeMap<u64, Vec<FileId>>,
    pacer: Pacer,
}

impl DirtySegments {
    /// Marks a segment as dirty up to `end`, with bytes in the write-ahead file `sequence`.
    ///
    /// Early write-back leaves the segment nearly clean when that file is retired, and keeps the system far
    /// below its limit of dirty pages. The parts are small, because the next round waits for the disk to
    /// write them.
    pub(super) fn wrote(&mut self, segment: &Arc<SegmentFile>, end: u64, sequence: u64) {
        let (added, waiting) = self.get(segment.id).map_or((0, 0), |dirty| {
            (end.saturating_sub(dirty.end), dirty.end.max(end) - dirty.written_back)
        });
        let is_due = self.pacer.is_due(added, waiting, PART_BYTES_MIN);
        let dirty = self.insert(segment.id, end, sequence);
        if dirty.segment.is_none() {
            dirty.segment = Some(segment.clone());
        }
        if is_due {
            segment.file.start_write_back(dirty.written_back..dirty.end);
            dirty.written_back = dirty.end;
        }
    }

    /// Like [`DirtySegments::wrote`], for a segment that has not been opened yet.
    pub(super) fn insert(&mut self, id: FileId, end: u64, sequence: u64) -> &mut DirtySegment {
        let dirty = self.segments.entry(id).or_insert_with(|| {
            self.by_file.entry(sequence).or_default().push(id);
            DirtySegment { segment: None, end, oldest: sequence, written_back: end }
        });
        dirty.end = dirty.end.max(end);
        dirty
    }

    /// Marks a segment as clean or deleted.
    pub(super) fn remove(&mut self, id: FileId) {
        self.segments.remove(&id);
    }

    pub(super) fn remove_replica(&mut self, replica: ReplicaId) {
        let ids = FileId { replica, segment: SegmentId(0) }..=FileId {
            replica,
            segment: SegmentId(u64::MAX),
        };
        let ids: Vec<FileId> = self.segments.range(ids).map(|(id, _)| *id).collect();
        for id in ids {
            self.remove(id);
        }
    }

    /// A segment that needs the write-ahead file `sequence` or an older one. It is returned again until it is
    /// removed.
    pub(super) fn held_by(&mut self, sequence: u64) -> Option<FileId> {
        while let Some(mut first) = self.by_file.first_entry()
            && *first.key() <= sequence
        {
            while let Some(id) = first.get().last() {
                if self.segments.get(id).is_some_and(|dirty| dirty.oldest <= sequence) {
                    return Some(*id);
                }
                first.get_mut().pop();
            }
            first.remove();
        }
        None
    }

    /// All of them.
    pub(super) fn all(&self) -> Vec<FileId> {
        self.segments.keys().copied().collect()
    }

    pub(super) fn get(&self, id: FileId) -> Option<&DirtySegment> {
        self.segments.get(&id)
    }
}
