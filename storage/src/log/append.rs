//! Writes batches at the end and makes them part of the log.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use vltava_protocol::ids::{LeaderEpoch, Timestamp};
use vltava_protocol::record::batch::{BATCH_PREFIX_BYTES, BatchError, BatchHeader};
use vltava_protocol::record::control::{InternalBatch, InternalKind};

use super::ring::RingEntry;
use super::{OFFSETS_SKIPPED, PartitionLog};
use crate::bugs::{Bug, planted};
use crate::config::{Durability, LogConfig};
use crate::control::Control;
use crate::disk::{Disk, DiskFile};
use crate::error::AppendError;
use crate::flush::FlushItem;
use crate::ids::{FileId, Generation, LogIndex, Place, ReplicaId, SegmentId};
use crate::index::{BatchStart, SEGMENT_BYTES_MAX, SegmentIndex};
use crate::paths::segment_path;
use crate::segment::Segment;
use crate::segment_file::SegmentFile;
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};

/// The most batches written with one call.
const RUN_BATCHES_MAX: usize = 256;

/// A batch that was written to its segment, but is not part of the log yet.
#[derive(Debug)]
pub(super) struct Written {
    segment: Arc<Segment>,
    file: Arc<SegmentFile>,
    position: u64,
    pub(super) header: BatchHeader,
    control: Option<Control>,
    bytes: Bytes,
    now: Option<Timestamp>,
}

/// A failed write. All its bytes may be in the file nevertheless.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedWrite {
    epoch: LeaderEpoch,
    /// A segment that invalidates the failed write was started. Only the flusher knows whether it is durable.
    left: bool,
}

impl FailedWrite {
    /// The same, after a newer segment was started at the position of the failed write.
    pub(super) fn leave(self) -> Self {
        Self { left: true, ..self }
    }
}

/// A new segment.
pub(crate) struct Created {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) item: FlushItem,
}

/// Creates a segment file with its header. A failed creation leaves nothing that counts.
pub(crate) fn create_segment(
    disk: &Arc<dyn Disk>,
    replica: ReplicaId,
    segment: SegmentId,
    generation: Generation,
    at: BatchStart,
    content_bytes: u64,
    config: &LogConfig,
) -> io::Result<Created> {
    let id = FileId { replica, segment };
    let capacity = capacity_for(content_bytes, config);
    let file = disk.create(&segment_path(id), capacity)?;
    begin_segment(disk, id, file, capacity, generation, at, config)
}

/// The capacity of a segment whose first batches have this many bytes.
fn capacity_for(content_bytes: u64, config: &LogConfig) -> u64 {
    config.segment_bytes.max(SEGMENT_HEADER_BYTES + content_bytes)
}

/// Writes the header of a segment to an empty file.
fn begin_segment(
    disk: &Arc<dyn Disk>,
    id: FileId,
    file: Arc<dyn DiskFile>,
    capacity: u64,
    generation: Generation,
    at: BatchStart,
    config: &LogConfig,
) -> io::Result<Created> {
    let path = segment_path(id);
    let header = SegmentHeader {
        id,
        generation,
        base_index: at.index,
        base_offset: at.offset,
        epoch_before: at.epoch_before,
    };
    if let Err(error) = file.write_at(0, &[IoSlice::new(&header.encode())]) {
        // The id is used up. Recovery ignores a segment without a complete header. If the header is complete,
        // the log must make sure that this segment never counts before it continues.
        super::best_effort(disk.remove(&path), "remove a failed segment", &path);
        return Err(error);
    }
    let file = Arc::new(SegmentFile { id, path, file });
    let index = SegmentIndex::new(&header, config.index_interval_bytes);
    let item = FlushItem::Create { file: file.clone(), header };
    let segment = Arc::new(Segment::new(disk.clone(), &file, header, capacity, index));
    Ok(Created { segment, file, item })
}

impl PartitionLog {
    /// The first step of a leader: writes a client's batch after the end, with its first 16 bytes replaced,
    /// and returns the bytes as they are in the memory map. They are not part of the log yet.
    ///
    /// `header` is the header of `batch`. `now` is used for `segment.ms` if the records have no timestamps.
    /// Several batches may be written ahead; they are published in order.
    pub fn write_ahead(
        &mut self,
        epoch: LeaderEpoch,
        batch: &Bytes,
        header: &BatchHeader,
        now: Timestamp,
    ) -> Result<Bytes, AppendError> {
        if batch.len() != header.size() {
            let (have, need) = (batch.len(), header.size());
            return Err(BatchError::Truncated { have, need }.into());
        }
        assert!(!header.is_internal(), "an internal batch is written by write_ahead_internal");
        let control = Control::of(self.tail.index, header, batch)?;
        self.write_one(epoch, batch, *header, control, Some(now))
    }

    /// Like [`PartitionLog::write_ahead`], for an internal batch.
    pub fn write_ahead_internal(
        &mut self,
        epoch: LeaderEpoch,
        kind: InternalKind,
        body: &[u8],
    ) -> Result<Bytes, AppendError> {
        let batch = InternalBatch::encode(self.tail.offset, epoch, kind, body);
        let header = BatchHeader::parse(&batch)?;
        let control = Control::of(self.tail.index, &header, &batch)?;
        self.write_one(epoch, &batch, header, control, None)
    }

    /// The second step of a leader: raft has accepted the oldest batch written ahead, at `index`.
    pub fn publish(&mut self, index: LogIndex, epoch: LeaderEpoch) {
        let written = self.unpublished.pop_front().expect("publish follows write_ahead");
        assert_eq!(index, self.last_index().next(), "batches are published in order");
        assert_eq!(epoch, written.header.leader_epoch, "raft took the batch that was written");
        self.admit(written);
        self.publish_view();
    }

    /// The number of batches written ahead and not published yet.
    pub fn unpublished(&self) -> usize {
        self.unpublished.len()
    }

    /// Appends a complete batch from raft: on a follower, or one that raft itself has created.
    pub fn append(
        &mut self,
        index: LogIndex,
        epoch: LeaderEpoch,
        batch: &Bytes,
    ) -> Result<(), AppendError> {
        self.append_all(&[(index, epoch, batch.clone())])
    }

    /// Appends complete batches, with one write for as many as fit into a segment. After an error, the
    /// batches before the failed write are part of the log: see [`PartitionLog::last_index`].
    pub fn append_all(
        &mut self,
        batches: &[(LogIndex, LeaderEpoch, Bytes)],
    ) -> Result<(), AppendError> {
        assert!(self.unpublished.is_empty(), "raft's entries come in the order of the log");
        let mut rest = batches;
        let mut result = Ok(());
        while !rest.is_empty() && result.is_ok() {
            result = self.append_run(rest).map(|left| rest = left);
        }
        self.publish_view();
        result
    }

    /// Writes the batches that fit into one segment, and returns the rest.
    fn append_run<'a>(
        &mut self,
        batches: &'a [(LogIndex, LeaderEpoch, Bytes)],
    ) -> Result<&'a [(LogIndex, LeaderEpoch, Bytes)], AppendError> {
        let (index, epoch, first) = &batches[0];
        assert_eq!(*index, self.tail.index, "batches are appended in order");
        let header = check_next(self.tail, *epoch, first)?;
        self.roll_past_failed_write(*epoch)?;
        self.roll_if_needed(&header, None)?;
        let mut at = self.tail;
        let mut run = SmallVec::<_, 2>::new();
        for (index, epoch, batch) in batches.iter().take(RUN_BATCHES_MAX) {
            assert_eq!(*index, at.index, "batches are appended in order");
            let header = check_next(at, *epoch, batch)?;
            if !run.is_empty() && !self.fits(at, &header) {
                break;
            }
            let control = Control::of(*index, &header, batch)?;
            run.push((header, control, batch));
            at = after(at, &header);
        }
        let parts: SmallVec<_, 2> = run.iter().map(|(.., batch)| IoSlice::new(batch)).collect();
        let start = self.tail.position;
        self.write(at.epoch_before, &parts)?;
        let bytes = self.active.file.slice(start..at.position);
        let bytes = bytes.inspect_err(|_| self.burn(at.epoch_before))?;
        let count = run.len();
        for (header, control, batch) in run {
            let from = (self.tail.position - start) as usize;
            let bytes = bytes.slice(from..from + batch.len());
            let written = self.written(header, control, bytes, None);
            self.admit(written);
        }
        Ok(&batches[count..])
    }

    /// Whether a write has failed whose bytes may be in the file nevertheless. Another batch with the same
    /// index and epoch could fork the log unnoticed. So until this is resolved, nothing may be proposed in
    /// this epoch, and raft must not append its own entries either.
    pub fn has_failed_write(&self) -> bool {
        self.failed_write.is_some()
    }

    /// Starts a new segment, so that the old one ends before the failed write. Once its creation is durable
    /// (a ticket after it has completed), call [`PartitionLog::failed_write_sealed`]. After an error, retry
    /// later.
    pub fn seal_failed_write(&mut self) -> Result<(), AppendError> {
        if let Some(failed_write) = self.failed_write.filter(|failed_write| !failed_write.left) {
            self.start_segment(self.tail, 0)?;
            self.failed_write = Some(failed_write.leave());
            self.publish_view();
        }
        Ok(())
    }

    /// Call this when the segment started by [`PartitionLog::seal_failed_write`] is durable.
    pub fn failed_write_sealed(&mut self) {
        if self.failed_write.is_some_and(|failed_write| failed_write.left) {
            self.failed_write = None;
        }
    }

    /// Batches of a later epoch cannot be confused with the failed write, but they must not be written after
    /// it in the same segment.
    fn roll_past_failed_write(&mut self, epoch: LeaderEpoch) -> Result<(), AppendError> {
        let Some(failed_write) = self.failed_write else { return Ok(()) };
        if epoch <= failed_write.epoch {
            return Err(AppendError::FailedWrite(failed_write.epoch));
        }
        self.seal_failed_write()?;
        self.failed_write = None;
        Ok(())
    }

    fn write_one(
        &mut self,
        epoch: LeaderEpoch,
        batch: &Bytes,
        mut header: BatchHeader,
        control: Option<Control>,
        now: Option<Timestamp>,
    ) -> Result<Bytes, AppendError> {
        assert!(epoch >= self.tail.epoch_before, "leader epochs only grow along the log");
        self.roll_past_failed_write(epoch)?;
        header.base_offset = self.tail.offset;
        header.leader_epoch = epoch;
        self.roll_if_needed(&header, now)?;
        let prefix = BatchHeader::encode_prefix(header.base_offset, header.batch_length, epoch);
        let rest = &batch[BATCH_PREFIX_BYTES..];
        let position = self.tail.position;
        self.write(epoch, &[IoSlice::new(&prefix), IoSlice::new(rest)])?;
        let bytes = self.active.file.slice(position..position + batch.len() as u64);
        let bytes = bytes.inspect_err(|_| self.burn(epoch))?;
        let written = self.written(header, control, bytes.clone(), now);
        self.unpublished.push_back(written);
        Ok(bytes)
    }

    /// Writes after the end. After a failure, the position is never used again.
    fn write(&mut self, epoch: LeaderEpoch, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.remove_failed_segments();
        let result = self.active.file.write_at(self.tail.position, parts);
        result.inspect_err(|_| self.burn(epoch))
    }

    fn burn(&mut self, epoch: LeaderEpoch) {
        if !planted(Bug::AttemptedPositionReused) {
            self.failed_write = Some(FailedWrite { epoch, left: false });
        }
    }

    /// Moves the end past a new batch.
    fn written(
        &mut self,
        header: BatchHeader,
        control: Option<Control>,
        bytes: Bytes,
        now: Option<Timestamp>,
    ) -> Written {
        let position = self.tail.position;
        self.tail = after(self.tail, &header);
        if self.active_since.is_none() && !header.is_internal() {
            let first = header.max_timestamp;
            self.active_since = if first.0 >= 0 { Some(first) } else { now };
        }
        self.ask_for_spare();
        let segment = self.last_segment().clone();
        let file = self.active.clone();
        Written { segment, file, position, header, control, bytes, now }
    }

    /// Makes a written batch part of the log.
    fn admit(&mut self, written: Written) {
        let Written { segment, file, position, header, control, bytes, now } = written;
        if self.rolled.first().is_some_and(|left| left.header.id < segment.header.id) {
            self.write_side_files(segment.header.id.segment);
        }
        let index = self.last_index().next();
        {
            let mut sparse = segment.index.write();
            assert_eq!(sparse.end().position, position, "batches lie one behind the other");
            sparse.push(&header, control);
        }
        if header.leader_epoch > self.epochs.last() {
            self.epochs.push(header.leader_epoch, index, header.base_offset);
            self.save_epochs();
        }
        self.apply_to_producers(index, &header, control, now);
        let place = Place { segment: segment.header.id.segment, position };
        self.ring.push(RingEntry { end_offset: header.end_offset(), place });
        let control =
            control.filter(|it| !planted(Bug::MarkerInMemoryOnly) || it.ended().is_none());
        if self.config.durability == Durability::Fsync || control.is_some() {
            self.flush_items.push(FlushItem::Write { file, position, bytes });
        } else if let Some(pacer) = self.disk.pacer() {
            let written = position..position + bytes.len() as u64;
            if let Some(range) = self.write_back.wrote(pacer, file.id, written) {
                self.flush_items.push(FlushItem::WriteBack { file, range });
            }
        }
        if control.is_some_and(Control::is_barrier) {
            self.sync_what_is_in_memory();
        }
        self.advance_recent();
    }

    /// Whether the last segment can hold a batch at `at`.
    fn fits(&self, at: BatchStart, header: &BatchHeader) -> bool {
        // Skipped offsets must not expire with the records before them. A consumer that has read all of those
        // would be before the log start, and would reset its position.
        if i64::from(header.last_offset_delta) == OFFSETS_SKIPPED - 1
            && (at != self.tail || self.last_segment().index.read().max_timestamp().0 >= 0)
        {
            return false;
        }
        let base = self.last_segment().header;
        let relative = header.end_offset() - base.base_offset;
        let end = at.position + header.size() as u64;
        let old = self.active_since.is_some_and(|since| {
            !header.is_internal()
                && header.max_timestamp.0.saturating_sub(since.0) > self.config.segment_ms
        });
        // A segment that was started with a smaller `segment.bytes` keeps its size.
        let limit = self.config.segment_bytes.min(self.last_segment().capacity());
        end <= limit.min(SEGMENT_BYTES_MAX) && relative <= i64::from(i32::MAX) && !old
    }

    /// Starts a new segment if the last one has no room for a batch, or is too old.
    fn roll_if_needed(&mut self, header: &BatchHeader, now: Option<Timestamp>) -> io::Result<()> {
        let bytes = header.size() as u64;
        if self.tail.position == SEGMENT_HEADER_BYTES {
            // A batch larger than a segment gets a segment of its own size.
            if SEGMENT_HEADER_BYTES + bytes > self.last_segment().capacity() {
                self.start_segment(self.tail, bytes)?;
            }
            return Ok(());
        }
        // The records have no timestamps, so the clock determines the segment's age.
        let idle = header.max_timestamp.0 < 0
            && now
                .zip(self.active_since)
                .is_some_and(|(now, since)| now.0.saturating_sub(since.0) > self.config.segment_ms);
        if idle || !self.fits(self.tail, header) {
            self.start_segment(self.tail, bytes)?;
        }
        Ok(())
    }

    /// Starts a new segment at `at`, where the older ones now end. After an error, nothing has changed.
    pub(super) fn start_segment(&mut self, at: BatchStart, content_bytes: u64) -> io::Result<()> {
        self.failed_segments.clear_away(&*self.disk)?;
        let replica = self.replica;
        let generation = self.state.generation;
        let capacity = capacity_for(content_bytes, &self.config);
        let (id, file) = self.next_file(capacity);
        let disk = &self.disk;
        let config = &self.config;
        let made = match file {
            Some(file) => begin_segment(disk, id, file, capacity, generation, at, config),
            None => {
                create_segment(disk, replica, id.segment, generation, at, content_bytes, config)
            }
        };
        let made = made.inspect_err(|_| self.failed_segments.failed(&*self.disk, id))?;
        self.remove_failed_segments();
        self.flush_items.push(made.item);
        let segments = Arc::make_mut(&mut self.segments);
        while let Some(last) = segments.pop_if(|last| last.header.base_index >= at.index) {
            // Nothing in this segment is part of the log any more.
            self.rolled.retain(|left| !Arc::ptr_eq(left, &last));
            let id = last.header.id;
            let path = last.path().clone();
            self.flush_items.push(FlushItem::Delete { id, path });
        }
        self.rolled.extend(segments.last().cloned());
        segments.push(made.segment);
        self.active = made.file;
        self.active_since = None;
        self.tail = BatchStart { position: SEGMENT_HEADER_BYTES, ..at };
        Ok(())
    }
}

/// The position after a batch at `at`.
fn after(at: BatchStart, header: &BatchHeader) -> BatchStart {
    BatchStart {
        position: at.position + header.size() as u64,
        index: at.index.next(),
        offset: header.end_offset(),
        epoch_before: header.leader_epoch,
    }
}

/// Checks that `batch` is the next one at `at`.
fn check_next(
    at: BatchStart,
    epoch: LeaderEpoch,
    batch: &Bytes,
) -> Result<BatchHeader, AppendError> {
    let header = BatchHeader::parse(batch)?;
    if header.size() != batch.len() {
        let (have, need) = (batch.len(), header.size());
        return Err(BatchError::Truncated { have, need }.into());
    }
    let right =
        header.base_offset == at.offset && header.leader_epoch == epoch && epoch >= at.epoch_before;
    if !right {
        return Err(AppendError::Mismatch {
            index: at.index,
            got_offset: header.base_offset,
            got_epoch: header.leader_epoch,
            end_offset: at.offset,
            epoch: at.epoch_before,
        });
    }
    Ok(header)
}
