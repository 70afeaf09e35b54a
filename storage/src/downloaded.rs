//! The downloaded objects of [remote segments](crate::remote_segment), which views read like local segments.
//!
//! The node's cache owns them, and logs have only weak references. So the cache evicts an object by dropping
//! it. Nothing here is synced, or used after a restart.
//!
//! **Invariant:** no error of an object or of its file is [damage](ReadError::is_damage) of the replica.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchError, split_batches, verify_crc};
use vltava_protocol::record::plain::{lost, span};

use self::file::CacheFile;
use crate::disk::Disk;
use crate::error::ReadError;
use crate::ids::{FileId, Generation, LogIndex, ReplicaId, SegmentId};
use crate::index::SegmentIndex;
use crate::paths::CACHE_DIR;
use crate::remote_entry::RemoteSegment;
use crate::segment::Segment;
use crate::segment_file::SegmentFile;
use crate::segment_header::{HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader};

mod file;

/// The indexes of a cache take less than 1 MiB of memory per GiB.
const INDEX_INTERVAL_BYTES: u32 = 32 << 10;
/// A reader counts as sequential once it has read one part in this many of an object.
const SEQUENTIAL_PARTS: u64 = 8;

/// An object in a cache file, or in memory.
#[derive(Debug)]
pub struct Downloaded {
    pub(crate) segment: Arc<Segment>,
    /// The base offsets of its empty batches.
    pub(crate) empty_batches: Vec<Offset>,
    file: Arc<CacheFile>,
    /// The segment does not keep its file open.
    open: Arc<SegmentFile>,
    usage: Mutex<Usage>,
    cache: Waker,
}

/// How an object was used since the cache last [asked](Downloaded::take_usage).
#[derive(Debug, Default)]
pub struct Usage {
    pub reads: u64,
    /// Whether the last of these reads has reached the end, or was a successful search.
    pub is_finished: bool,
    /// Whether the last of them has failed, because it needs a later object together with this one.
    pub is_blocked: bool,
    /// The segments that a sequential reader will need next.
    pub ahead: Vec<RemoteSegment>,
    /// The size of all reads since the download.
    read_bytes: u64,
    /// Whether any of them has finished it.
    was_finished: bool,
}

impl Downloaded {
    /// Verifies the batches of an object, and writes it to the cache file with this `number`. Without space
    /// for that, it keeps `data`. Reads wake `cache` if they make room or need read-ahead. Blocks.
    pub fn open(
        segment: &RemoteSegment,
        data: Bytes,
        disk: &Arc<dyn Disk>,
        number: u64,
        cache: Waker,
    ) -> Result<Self, InvalidObject> {
        let verified = Verified::new(data, segment.base_offset..segment.end_offset)?;
        let path = Path::new(CACHE_DIR).join(format!("{number:016x}"));
        let file = CacheFile::write(disk, &path, &verified.data);
        Ok(Self::new(verified, file, path, cache))
    }

    /// One empty batch for as many lost offsets as it can span.
    pub(crate) fn lost(offsets: Range<Offset>, epoch: LeaderEpoch) -> Self {
        let Range { start, end } = offsets;
        let mut data = object_header(start).encode().to_vec();
        data.extend_from_slice(&lost(start, epoch, end));
        let last = start + i64::from(span(start, end));
        let verified = Verified::new(data.into(), start..last.next()).expect("it was just built");
        let file = CacheFile::in_memory(&verified.data);
        Self::new(verified, file, PathBuf::new(), Waker::noop().clone())
    }

    fn new(verified: Verified, file: CacheFile, path: PathBuf, cache: Waker) -> Self {
        let (Verified { header, index, empty_batches, .. }, file) = (verified, Arc::new(file));
        let open = Arc::new(SegmentFile { id: header.id, path, file: file.clone() });
        let segment = Arc::new(Segment::downloaded(&open, header, index));
        Self { segment, empty_batches, file, open, usage: Mutex::default(), cache }
    }

    /// Returns the blocking work that writes the file to the disk. The kernel would write gigabytes at once,
    /// which delays the syncs of producers. The object can be read and closed meanwhile.
    pub fn write_back(&self) -> Box<dyn FnOnce() + Send> {
        let file = self.file.clone();
        Box::new(move || file.write_back())
    }

    pub fn is_in_memory(&self) -> bool {
        self.file.is_in_memory()
    }

    /// Whether a read or a slice would keep the object if its owner dropped it.
    pub fn is_held(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || Arc::strong_count(&self.open) > 1
    }

    /// Frees the file or the memory. The remaining slices can no longer be read. Blocks.
    pub fn close(&self) {
        self.file.close();
    }

    /// Why a read has failed. The object must then be downloaded again.
    pub fn failure(&self) -> Option<&str> {
        self.file.failure.get().map(String::as_str)
    }

    pub fn take_usage(&self) -> Usage {
        let mut usage = self.usage.lock();
        let next = Usage {
            read_bytes: usage.read_bytes,
            was_finished: usage.was_finished,
            ..Usage::default()
        };
        std::mem::replace(&mut *usage, next)
    }

    pub(crate) fn end_offset(&self) -> Offset {
        self.segment.index.read().end().offset
    }

    /// Notes a use. The cache keeps the object unless the reader `is_finished` with it.
    pub(crate) fn note_use(&self, is_finished: bool) {
        let mut usage = self.usage.lock();
        usage.reads += 1;
        usage.is_finished = is_finished;
        usage.is_blocked = false;
        // Each step of the cache visits all objects, so repeated reads must not keep it busy.
        if is_finished && !std::mem::replace(&mut usage.was_finished, true) {
            self.cache.wake_by_ref();
        }
    }

    /// Notes a use that [is blocked](Usage::is_blocked).
    pub(crate) fn note_blocked(&self) {
        let mut usage = self.usage.lock();
        usage.reads += 1;
        usage.is_finished = false;
        usage.is_blocked = true;
    }

    /// Notes a read of these positions by a reader that needs the offsets from `kept_from` on again. Requests
    /// the segments `ahead` if the reader seems sequential.
    pub(crate) fn note_read(
        &self,
        read: &Range<u64>,
        kept_from: Offset,
        ahead: impl Iterator<Item = RemoteSegment>,
    ) {
        let size = SEGMENT_HEADER_BYTES + self.segment.bytes();
        let is_at_end = read.end == size;
        let threshold = size / SEQUENTIAL_PARTS;
        self.note_use(is_at_end && self.end_offset() <= kept_from);
        let mut usage = self.usage.lock();
        let was_sequential = usage.read_bytes > threshold;
        usage.read_bytes += read.end - read.start;
        if usage.read_bytes > threshold && (is_at_end || !was_sequential) {
            usage.ahead = ahead.collect();
            if !was_sequential {
                self.cache.wake_by_ref();
            }
        }
    }

    /// Turns an error of a read into a [failure](Self::failure) of the cache.
    pub(crate) fn fail(&self, error: &ReadError) -> ReadError {
        self.file.fail(error).into()
    }
}

/// The downloaded objects that all views of one log can read.
#[derive(Clone, Debug, Default)]
pub struct Attached(Arc<Mutex<Vec<Attachment>>>);

type Attachment = (RemoteSegment, Weak<Downloaded>);

impl Attached {
    pub fn insert(&self, segment: RemoteSegment, object: &Arc<Downloaded>) {
        let mut objects = self.0.lock();
        objects.retain(|(other, object)| *other != segment && object.strong_count() > 0);
        objects.push((segment, Arc::downgrade(object)));
    }

    /// Frees the memory of an object that was evicted.
    pub fn remove(&self, segment: &RemoteSegment) {
        let mut objects = self.0.lock();
        objects.retain(|(other, _)| other != segment);
        objects.shrink_to_fit();
    }

    pub(crate) fn get(&self, segment: &RemoteSegment) -> Option<Arc<Downloaded>> {
        self.0.lock().iter().rfind(|(other, _)| other == segment)?.1.upgrade()
    }
}

/// Why bytes are not the object of a remote segment.
#[derive(Debug, thiserror::Error)]
pub enum InvalidObject {
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(transparent)]
    Malformed(#[from] BatchError),
    #[error("the object has no valid batch at offset {0}")]
    Batch(Offset),
}

/// An object whose batches are verified and indexed.
pub(crate) struct Verified {
    data: Bytes,
    header: SegmentHeader,
    pub(crate) index: SegmentIndex,
    empty_batches: Vec<Offset>,
}

impl Verified {
    pub(crate) fn new(data: Bytes, offsets: Range<Offset>) -> Result<Self, InvalidObject> {
        let header = object_header(SegmentHeader::decode(&data)?.base_offset.min(offsets.start));
        let mut index = SegmentIndex::new(&header, INDEX_INTERVAL_BYTES);
        let batches = data.slice(SEGMENT_HEADER_BYTES as usize..);
        let mut empty_batches = Vec::new();
        for batch in split_batches(&batches) {
            let ((batch, bytes), at) = (batch?, index.end());
            let is_next = batch.base_offset == at.offset
                && batch.base_offset - header.base_offset <= i64::from(i32::MAX)
                && batch.last_offset_delta >= 0
                && batch.leader_epoch >= at.epoch_before;
            if !is_next || !verify_crc(&bytes) {
                return Err(InvalidObject::Batch(at.offset));
            }
            if batch.size() == BATCH_HEADER_BYTES {
                empty_batches.push(batch.base_offset);
            }
            index.push(&batch, None);
        }
        if index.end().offset != offsets.end {
            return Err(InvalidObject::Batch(index.end().offset));
        }
        Ok(Self { data, header, index, empty_batches })
    }
}

/// The header of an object whose first batch begins at `base_offset`. It belongs to no replica.
pub(crate) fn object_header(base_offset: Offset) -> SegmentHeader {
    SegmentHeader {
        id: FileId { replica: ReplicaId(0), segment: SegmentId::REMOTE },
        generation: Generation(0),
        base_index: LogIndex(0),
        base_offset,
        epoch_before: LeaderEpoch::NONE,
    }
}
