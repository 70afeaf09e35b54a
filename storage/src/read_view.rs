//! A snapshot of a log's segments and offsets, for readers without the log's lock.
//!
//! **Invariant:** readers get only whole data batches below the high watermark. These never change, so a view
//! stays valid however old it is; only deleted segments can disappear (`NotFound`). Internal batches span no
//! offset and are never returned: slices are the runs between them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};

use crate::bugs::{Bug, planted};
use crate::epochs::push_later;
use crate::error::{ReadError, damaged};
use crate::ids::{LogIndex, OFFSETS_SKIPPED, Place};
use crate::index::BatchStart;
use crate::remote_index::RemoteIndex;
use crate::segment::Segment;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::segments::{BatchCursor, epochs_of, read_batches};
use crate::slice::LogSlice;
use crate::walk::Access;

pub use crate::index::AbortedTransaction;

mod remote;

/// The most batches that [`ReadView::after_empty_batches`] passes.
const PASSED_BATCHES_MAX: usize = 1_000;

/// Where a log publishes its view. The lock is held only to copy a few words.
#[derive(Debug)]
pub struct ViewCell {
    view: RwLock<ReadView>,
}

impl ViewCell {
    pub fn new(view: ReadView) -> Self {
        Self { view: RwLock::new(view) }
    }

    /// The current view.
    pub fn read(&self) -> ReadView {
        self.view.read().clone()
    }

    /// The current high watermark, without cloning the view.
    pub fn high_watermark(&self) -> Offset {
        self.view.read().high_watermark
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut ReadView)) {
        let mut view = self.view.write();
        change(&mut view);
        debug_assert!(view.high_watermark <= view.log_end_offset);
    }
}

/// A log's segments and offsets at one moment, for reads without the log's lock.
#[derive(Clone, Debug)]
pub struct ReadView {
    /// The replicated log.
    pub(crate) segments: Arc<Vec<Arc<Segment>>>,
    /// The compacted part. Records before [`compacted_end`](Self::compacted_end) are read from here.
    pub(crate) compacted: Arc<Vec<Arc<Segment>>>,
    /// The offset after the compacted part, or 0.
    pub compacted_end: Offset,
    /// The log has no tombstones before this offset, which is at most `compacted_end`.
    pub tombstones_from: Offset,
    /// State that was computed from records before this offset cannot be continued, because tombstones may be
    /// gone.
    pub tombstones_dropped: Offset,
    /// The segments in the object store. They may overlap the local ones.
    pub remote: RemoteIndex,
    /// The first readable offset.
    pub log_start_offset: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
    /// The start of the first open transaction, or the high watermark.
    pub last_stable_offset: Offset,
    /// The offset after the last record.
    pub log_end_offset: Offset,
    /// The epoch of the last batch; for a damaged log, that of its last leader.
    pub leader_epoch: LeaderEpoch,
    /// The first index in the replicated log.
    pub first_index: LogIndex,
    /// The highest index known to be committed.
    pub committed: LogIndex,
    /// Everything from here on was recently written by this process.
    pub(crate) recent: Place,
    /// See [`Self::keeping_from`].
    pub(crate) kept_from: Offset,
    /// The log continues after its end offset, but cannot be read there.
    pub is_damaged: bool,
}

/// A part of a segment to read, and whether the read ends there.
struct Part {
    /// The offset at which its first batch begins.
    base_offset: Offset,
    range: Range<u64>,
    full: bool,
}

impl Part {
    /// Whether it repeats no records of `slices`, which end at `from` or later. An object may end inside a
    /// batch of the next segment, if replicas have compacted the log differently.
    fn continues(&self, slices: &[LogSlice], from: Offset) -> bool {
        slices.is_empty() || self.base_offset >= from
    }
}

impl ReadView {
    /// Reads whole batches, from the one that contains `from` up to those that start before `limit` and the
    /// high watermark. Returns at most `max_bytes`, but the first batch in any case if `at_least_one` is set.
    ///
    /// Uses the sparse index and the headers between its entries, and parses no records. For an offset
    /// between the high watermark and the log end, the result is empty. The read ends before a remote segment
    /// that is not downloaded. If it begins there, the error is [`ReadError::Remote`].
    pub fn read(
        &self,
        from: Offset,
        limit: Offset,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<Vec<LogSlice>, ReadError> {
        if self.is_damaged && from >= self.log_end_offset {
            return Err(self.damage());
        }
        if from < self.log_start_offset || from > self.log_end_offset {
            let (start, end) = (self.log_start_offset, self.log_end_offset);
            return Err(ReadError::OffsetOutOfRange { offset: from, start, end });
        }
        let limit = limit.min(self.high_watermark);
        let mut slices = Vec::new();
        let mut left = max_bytes as u64;
        if from >= limit {
            return Ok(slices);
        }
        let local = self.read_remote(from..limit, &mut left, at_least_one, &mut slices)?;
        let Some(from) = local else { return Ok(slices) };
        for (segment, from) in self.segments_from(from) {
            if segment.header.base_offset >= limit {
                break;
            }
            let force = at_least_one && slices.is_empty();
            let part = match self.part(segment, from, limit, left, force) {
                // Batches before the damage are intact. Only a read at the damaged position returns the
                // error.
                Err(ReadError::Damaged { .. }) if !slices.is_empty() => break,
                part => part?,
            };
            let Some(part) = part else { continue };
            if !part.continues(&slices, from) {
                break;
            }
            let read = push_runs(segment, &part.range, self.recent, &mut slices)?;
            left = left.saturating_sub(read);
            if part.full || left == 0 {
                break;
            }
        }
        Ok(slices)
    }

    /// Narrows the range of a [read](Self::read), so that it begins with a batch that has records. It ends
    /// with the segment of that batch, because the next one may begin with skipped offsets.
    pub fn after_empty_batches(&self, range: Range<Offset>) -> Result<Range<Offset>, ReadError> {
        self.after_batches(range, |_| false)
    }

    /// The end of the skipped offsets at the start of `range`, if it seems to begin among some. After
    /// compaction they are the end of a batch with records, so a reader must not omit that part.
    /// The empty batches of remote segments count as well, however short they are.
    pub fn end_of_skipped(&self, range: Range<Offset>) -> Result<Option<Offset>, ReadError> {
        let from = range.start;
        let is_far = |end: Offset| end.0.saturating_sub(from.0) >= OFFSETS_SKIPPED / 2;
        let is_remote = self.is_remote(from);
        if !is_far(range.end) && !is_remote {
            return Ok(None);
        }
        let rest =
            self.after_batches(range, |it| it.base_offset < from && is_far(it.end_offset()))?;
        Ok((is_far(rest.start) || is_remote && rest.start > from).then_some(rest.start))
    }

    /// Like [`Self::after_empty_batches`], but also passes the batches that match.
    fn after_batches(
        &self,
        range: Range<Offset>,
        matches: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Range<Offset>, ReadError> {
        let mut from = range.start;
        let limit = range.end.min(self.high_watermark);
        let mut passed = 0;
        if from < self.log_start_offset || from >= limit {
            return Ok(range);
        }
        // Advances `from`. Returns the end of the segment if that has a batch that is not passed.
        let mut pass = |segment: &Segment, start: Offset, from: &mut Offset| {
            let begin = segment.index.read().before_offset(start.max(segment.header.base_offset));
            let mut cursor = self.cursor(segment, begin)?;
            let is_needed = |it: &BatchHeader| it.end_offset() > start && !it.is_internal();
            while let Some(header) = cursor.here_if(is_needed)? {
                if is_needed(&header) {
                    // A damaged count must not hide records, so the size decides.
                    let is_passed = header.size() == BATCH_HEADER_BYTES || matches(&header);
                    if !is_passed || *from >= limit || passed == PASSED_BATCHES_MAX {
                        return Ok(Some(limit.min(cursor.end().offset)));
                    }
                    *from = header.end_offset();
                    passed += 1;
                }
                cursor.pass(&header);
            }
            Ok::<_, ReadError>(None)
        };
        let mut objects = Vec::new();
        while self.is_remote(from) {
            if from >= limit {
                return Ok(from..limit);
            }
            let object = self.next_object(from, &mut objects)?;
            object.note_use(false);
            let end = pass(&object.segment, from, &mut from);
            if let Some(end) = end.map_err(|error| object.fail(&error))? {
                // An object may also have empty batches after its records.
                let empty = object.empty_batches.iter().find(|it| **it > from);
                return Ok(from..empty.map_or(end, |it| end.min(*it)));
            }
        }
        for (segment, start) in self.segments_from(from) {
            if let Some(end) = pass(segment, start, &mut from)? {
                return Ok(from..end);
            }
        }
        Ok(from..limit)
    }

    /// The aborted transactions that may have records in the slices of a read from `from` on, by their first
    /// offset.
    pub fn aborted(&self, from: Offset, slices: &[LogSlice]) -> Vec<AbortedTransaction> {
        if slices.last().is_some_and(LogSlice::is_remote) {
            return Vec::new();
        }
        let range = self.first_local(from)..slices.last().map_or(from, |last| self.end_of(last));
        // Remote segments and the compacted part have no aborted records. A client that knows of their
        // transaction would skip the producer's next one, because it would not see the marker.
        let start = range.start.max(self.compacted_end);
        let mut aborted = Vec::new();
        // A transaction may end much later than the range.
        for segment in self.segments.iter().skip(segment_of(&self.segments, start)) {
            let index = segment.index.read();
            aborted.extend(index.aborted().iter().copied().filter(|transaction| {
                transaction.marker >= start && transaction.first_offset < range.end
            }));
        }
        aborted.sort_unstable_by_key(|transaction| transaction.first_offset);
        aborted
    }

    /// An offset at or after the end of a slice, but not much later.
    fn end_of(&self, slice: &LogSlice) -> Offset {
        let mut segments = self.compacted.iter().chain(self.segments.iter());
        let segment = segments.find(|segment| segment.header.id == slice.segment());
        let end = slice.position() + slice.len() as u64;
        segment.map_or(self.high_watermark, |segment| segment.index.read().offset_after(end))
    }

    /// The committed batches at `range`, including internal ones: at least one, then up to `max_bytes`. Reads
    /// the disk.
    pub fn batches(
        &self,
        range: Range<LogIndex>,
        max_bytes: u64,
    ) -> Result<Vec<(LogIndex, LeaderEpoch, Bytes)>, ReadError> {
        self.check_committed(&range)?;
        read_batches(&self.segments, range, max_bytes, self.recent)
    }

    pub(crate) fn check_committed(&self, range: &Range<LogIndex>) -> Result<(), ReadError> {
        let (first, last) = (self.first_index, self.committed);
        if range.start < first || range.end > last.next() {
            let index = if range.start < first { range.start } else { range.end.prev() };
            return Err(ReadError::IndexOutOfRange { index, first, last });
        }
        Ok(())
    }

    /// The error for reads beyond the intact part of a damaged log.
    pub(crate) fn damage(&self) -> ReadError {
        let end = self
            .segments
            .last()
            .map(|last| (last.header.id.segment, last.index.read().end().position));
        let (segment, position) = end.unwrap_or_default();
        damaged(segment, position, &"the log cannot be read from this position on")
    }

    /// The first offset that is on this disk. The offsets from the log start to here are only remote.
    pub fn local_start(&self) -> Offset {
        match self.segments.first() {
            Some(first)
                if !self.remote.is_empty() && self.compacted_end <= self.log_start_offset =>
            {
                first.header.base_offset.max(self.log_start_offset)
            }
            _ => self.log_start_offset,
        }
    }

    /// The first offset from the log start on that is not uploaded.
    pub fn upload_start(&self) -> Offset {
        self.remote.uploaded_end().max(self.log_start_offset)
    }

    /// The leader epochs of both tiers with their first offsets. Reads no batch.
    pub fn epochs_by_offset(&self) -> Vec<(LeaderEpoch, Offset)> {
        let mut epochs = self.remote.epochs().to_vec();
        for segment in self.compacted.iter().chain(self.segments.iter()) {
            let before = (segment.header.epoch_before, segment.header.base_offset);
            let sparse = segment.index.read();
            let starts = sparse.epochs().iter().map(|start| (start.epoch, start.first_offset));
            push_later(&mut epochs, std::iter::once(before).chain(starts));
        }
        epochs
    }

    /// The leader epoch of an offset in either tier. Reads no batch.
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let found = self.epochs_by_offset().into_iter().rfind(|(_, first)| *first <= offset);
        found.map(|(epoch, _)| epoch)
    }

    /// Kafka's `OffsetForLeaderEpoch` for a log that is out of service. The real end of a damaged log is
    /// unknown, so no consumer must seem to be past the end, because it would reset its position.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let epochs =
            (!self.segments.is_empty()).then(|| epochs_of(&self.segments, self.first_index));
        match epochs {
            Some(epochs) if !self.is_damaged || epoch < epochs.last() => {
                let (found, end) =
                    epochs.end_offset_for(epoch, self.log_start_offset, self.log_end_offset);
                // No epoch of the compacted part or of the remote segments ends later than this.
                let replicated_from = self.segments[0].header.base_offset;
                (found, if end == Offset::NONE { end } else { end.max(replicated_from) })
            }
            _ => (epoch, Offset(i64::MAX)),
        }
    }

    /// Drops the batches before an offset from the page cache, in the segment of that offset and in the
    /// previous one. They stay readable. It may block on the disk.
    pub fn forget_cached(&self, before: Offset) {
        for (segment, end) in self.cold_parts(before) {
            // A segment that was deleted has no pages.
            if let Ok(file) = segment.file() {
                file.file.forget_cached(0..end);
            }
        }
    }

    /// These segments, each with the end of what can be dropped. Recent batches stay, because their readers
    /// do not expect to block.
    pub(crate) fn cold_parts(&self, before: Offset) -> impl Iterator<Item = (&Arc<Segment>, u64)> {
        let segments = self.segments.iter().rev();
        let segments = segments.skip_while(move |it| it.header.base_offset >= before).take(2);
        segments.filter_map(move |it| {
            let segment = it.header.id.segment;
            let index = it.index.read();
            let end = if index.end().offset <= before {
                index.end()
            } else {
                index.before_offset(before)
            };
            let end = self.recent.min(Place { segment, position: end.position });
            (end.segment == segment).then_some((it, end.position))
        })
    }

    /// The size of the batches in all segments.
    pub fn size_bytes(&self) -> u64 {
        self.compacted.iter().chain(self.segments.iter()).map(|segment| segment.bytes()).sum()
    }

    /// The segments that contain the records from `from` on, each with the first offset to read in it. The
    /// compacted part and the replicated log may overlap.
    pub(crate) fn segments_from(
        &self,
        from: Offset,
    ) -> impl DoubleEndedIterator<Item = (&Arc<Segment>, Offset)> {
        let compacted = if from < self.compacted_end {
            &self.compacted[segment_of(&self.compacted, from)..]
        } else {
            &[]
        };
        let rest = from.max(self.compacted_end);
        let replicated = &self.segments[segment_of(&self.segments, rest)..];
        let compacted = compacted.iter().map(move |segment| (segment, from));
        compacted.chain(replicated.iter().map(move |segment| (segment, rest)))
    }

    pub(crate) fn cursor<'a>(
        &self,
        segment: &'a Segment,
        from: BatchStart,
    ) -> Result<BatchCursor<'a>, ReadError> {
        let access = if is_recent(segment, from.position, self.recent) {
            Access::Mapped
        } else {
            Access::Pread
        };
        Ok(BatchCursor::begin(segment, from, access)?)
    }

    /// The batches of one segment from `from` to `limit`, at most `budget` bytes.
    fn part(
        &self,
        segment: &Arc<Segment>,
        from: Offset,
        limit: Offset,
        budget: u64,
        force: bool,
    ) -> Result<Option<Part>, ReadError> {
        let begin = segment.index.read().before_offset(from.max(segment.header.base_offset));
        let mut cursor = self.cursor(segment, begin)?;
        let is_needed = |header: &BatchHeader| header.end_offset() > from && !header.is_internal();
        let first = loop {
            let Some(header) = cursor.here_if(is_needed)? else { return Ok(None) };
            if is_needed(&header) {
                break header;
            }
            cursor.pass(&header);
        };
        let base_offset = first.base_offset;
        if base_offset >= limit {
            return Ok(None);
        }
        let (start, end) = (cursor.at().position, cursor.end());
        let hard = start.saturating_add(budget);
        if start + first.size() as u64 > hard {
            let end = if force { start + first.size() as u64 } else { start };
            return Ok(Some(Part { base_offset, range: start..end, full: true }));
        }
        if end.offset <= limit && end.position <= hard {
            return Ok(Some(Part { base_offset, range: start..end.position, full: false }));
        }
        // Everything before this entry is before the limit and within the budget.
        let stop = {
            let sparse = segment.index.read();
            let by_offset = if end.offset <= limit { end } else { sparse.before_offset(limit) };
            let by_bytes = if end.position <= hard { end } else { sparse.before_position(hard) };
            if by_offset.position < by_bytes.position { by_offset } else { by_bytes }
        };
        if stop.position > start {
            cursor.skip_to(stop);
        }
        while let Some(header) = cursor.here()? {
            let next = cursor.at().position + header.size() as u64;
            if header.base_offset >= limit || next > hard {
                break;
            }
            cursor.pass(&header);
        }
        Ok(Some(Part { base_offset, range: start..cursor.at().position, full: true }))
    }
}

/// The segment that contains `offset`: the last one that starts at or before it.
fn segment_of(segments: &[Arc<Segment>], offset: Offset) -> usize {
    let after = segments.partition_point(|segment| segment.header.base_offset <= offset);
    after.saturating_sub(1)
}

/// Whether a position was recently written by this process.
fn is_recent(segment: &Segment, position: u64, recent: Place) -> bool {
    let segment = segment.header.id.segment;
    !segment.is_compacted() && Place { segment, position } >= recent
}

/// Appends the runs of data batches in a range. Returns their size.
fn push_runs(
    segment: &Arc<Segment>,
    range: &Range<u64>,
    recent: Place,
    slices: &mut Vec<LogSlice>,
) -> Result<u64, ReadError> {
    let file = segment.file()?;
    let internal = segment.index.read().internal_between(range.start, range.end).to_vec();
    let mut bytes = 0;
    let mut push = |run: Range<u64>| {
        if run.start < run.end {
            bytes += run.end - run.start;
            let is_recent = is_recent(segment, run.start, recent);
            slices.push(LogSlice::new(file.clone(), run, is_recent));
        }
    };
    let mut start = range.start;
    debug_assert!(start >= SEGMENT_HEADER_BYTES);
    if !planted(Bug::ZeroRecordBatchServed) {
        for place in internal {
            push(start..u64::from(place.position));
            start = u64::from(place.position) + u64::from(place.length);
        }
    }
    push(start..range.end);
    Ok(bytes)
}
