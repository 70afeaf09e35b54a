//! A range of whole batches in a segment: what a Fetch sends and a stream task reads.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{FileId, SegmentId};
use crate::segment_file::SegmentFile;

/// Whole batches of one segment, none of them internal.
///
/// The slice holds the file, so it stays valid and unchanged, whatever happens to the log: a position is
/// written once. Only a [remote](Self::is_remote) one can expire.
#[derive(Clone, Debug)]
pub struct LogSlice {
    file: Arc<SegmentFile>,
    range: Range<u64>,
    recent: bool,
}

impl LogSlice {
    pub(crate) fn new(file: Arc<SegmentFile>, range: Range<u64>, recent: bool) -> Self {
        assert!(range.start < range.end, "a slice holds a batch");
        Self { file, range, recent }
    }

    /// The bytes, without a copy, from the file's memory map. If the slice is not [recent](Self::is_recent),
    /// call [`LogSlice::prefault`] first, on a thread that may block.
    pub fn bytes(&self) -> io::Result<Bytes> {
        self.file.file.slice(self.range.clone())
    }

    /// Sends the bytes after the first `skipped` to a socket, as many as it accepts, and without copying them
    /// through this process if the system supports it. If the slice is not [recent](Self::is_recent), call
    /// [`LogSlice::prefault`] first, because this could block on the disk.
    pub fn send(&self, skipped: usize, socket: BorrowedFd<'_>) -> io::Result<usize> {
        self.file.file.send(self.range.start + skipped as u64..self.range.end, socket)
    }

    /// Whether it is part of a downloaded object. The cache counts that object while the slice exists, and
    /// may [close](crate::downloaded::Downloaded::close) it. Neither applies to its [bytes](Self::bytes).
    pub fn is_remote(&self) -> bool {
        self.file.id.segment == SegmentId::REMOTE
    }

    pub(crate) fn segment(&self) -> FileId {
        self.file.id
    }

    /// The segment's file, relative to the disk.
    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// The start position in the file.
    pub fn position(&self) -> u64 {
        self.range.start
    }

    /// The number of bytes.
    pub fn len(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }

    /// Never true, because a slice contains a batch.
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    /// Whether this process has recently written the range, so that accessing it does not block on the disk.
    pub fn is_recent(&self) -> bool {
        self.recent
    }

    /// The bytes, for large reads that are not repeated. They do not displace other data from the page cache.
    /// Blocks.
    pub fn read_once(&self) -> io::Result<Bytes> {
        if self.recent { self.bytes() } else { self.file.file.read_once(self.range.clone()) }
    }

    /// Whether the range is in the page cache, judged by a sample of its pages.
    pub fn is_cached(&self) -> bool {
        self.file.file.is_cached(self.range.clone())
    }

    /// Loads the range into memory, so that accessing it does not block on the disk. Blocks.
    pub fn prefault(&self) -> io::Result<()> {
        self.file.file.populate(self.range.clone())
    }
}
