//! One file of a partition's log.
//!
//! ```text
//! 0   header, SEGMENT_HEADER_BYTES: written once, at creation
//! 64  record batches, byte for byte as replicated, one after the other
//! ```
//!
//! **Invariant:** a position is written once. A segment is never shortened on disk: if a newer segment of its
//! generation starts at an index inside it, it ends there, and its later bytes are no longer part of any log.
//! So a [`LogSlice`](crate::slice::LogSlice) never changes. Only a [repair](crate::recovery::repair) writes
//! a position again, with its original bytes.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use vltava_protocol::ids::{LeaderEpoch, Offset};

use crate::disk::Disk;
use crate::ids::LogIndex;
use crate::index::SegmentIndex;
use crate::segment_file::SegmentFile;
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};

/// A segment, shared by the log and its readers.
///
/// It does not hold a descriptor itself. Users of the file hold the [`SegmentFile`], and the log holds that
/// of the segment being written. So an idle finished segment needs no descriptor.
#[derive(Debug)]
pub struct Segment {
    pub(crate) header: SegmentHeader,
    path: PathBuf,
    /// The file's capacity, which is also the size of its map.
    capacity: u64,
    /// A downloaded segment has none, because its file stays open.
    disk: Option<Arc<dyn Disk>>,
    open: Mutex<Weak<SegmentFile>>,
    pub(crate) index: RwLock<SegmentIndex>,
}

impl Segment {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        file: &Arc<SegmentFile>,
        header: SegmentHeader,
        capacity: u64,
        index: SegmentIndex,
    ) -> Self {
        assert_eq!(file.id, header.id, "a segment lies in its own file");
        Self { capacity, disk: Some(disk), ..Self::downloaded(file, header, index) }
    }

    /// A segment that can be read for as long as the caller keeps `file`.
    pub(crate) fn downloaded(
        file: &Arc<SegmentFile>,
        header: SegmentHeader,
        index: SegmentIndex,
    ) -> Self {
        Self {
            header,
            path: file.path.clone(),
            capacity: index.end().position,
            disk: None,
            open: Mutex::new(Arc::downgrade(file)),
            index: RwLock::new(index),
        }
    }

    /// The file's capacity.
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity
    }

    pub(crate) fn path(&self) -> &PathBuf {
        &self.path
    }

    /// The open file, opened if necessary. Fails with `NotFound` after it was deleted.
    pub(crate) fn file(&self) -> io::Result<Arc<SegmentFile>> {
        let mut open = self.open.lock();
        if let Some(file) = open.upgrade() {
            return Ok(file);
        }
        let disk = self.disk.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let file = disk.open(&self.path, self.capacity)?;
        let file = Arc::new(SegmentFile { id: self.header.id, path: self.path.clone(), file });
        *open = Arc::downgrade(&file);
        Ok(file)
    }

    /// Whether the file is open.
    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        self.open.lock().strong_count() > 0
    }

    /// The size of its batches.
    pub(crate) fn bytes(&self) -> u64 {
        self.index.read().end().position - SEGMENT_HEADER_BYTES
    }
}

/// A segment as a snapshot's manifest or the list of a compacted part describes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManifestSegment {
    /// The index of its first batch, which identifies the segment.
    pub base_index: LogIndex,
    /// The offset of its first record.
    pub base_offset: Offset,
    /// The epoch of the batch before the first one.
    pub epoch_before: LeaderEpoch,
    /// The end of the last included batch in the file, counting the header.
    pub end_position: u64,
}
