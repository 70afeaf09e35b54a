//! Finds batches in the segments of a log, by index or by offset.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::LeaderEpoch;
use vltava_protocol::record::batch::{BatchHeader, verify_crc};

use crate::epochs::{EpochStart, Epochs};
use crate::error::{ReadError, damaged};
use crate::ids::{LogIndex, Place};
use crate::index::BatchStart;
use crate::segment::Segment;
use crate::walk::{Access, WalkError, Walker};

/// The most batches returned at once.
const BATCHES_MAX: usize = 4096;

/// A batch found on a walk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VisitedBatch {
    pub(crate) index: LogIndex,
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
}

/// Walks over the batches of a segment, and verifies them with its index.
///
/// **Invariant:** a damaged prefix is always detected. The first 16 bytes of a batch and its magic are not
/// covered by its checksum, but everything in them is known from elsewhere: offsets have no gaps, epochs
/// start where the index says, the next batch starts where this one ends, and the last one ends where the
/// index does.
#[derive(Debug)]
pub(crate) struct BatchCursor<'a> {
    segment: &'a Segment,
    walker: Walker,
    at: BatchStart,
    end: BatchStart,
    /// The epochs that start at `at` or later, the next one last.
    epochs: Vec<EpochStart>,
}

impl<'a> BatchCursor<'a> {
    /// A cursor from `at`, a position from the segment's index, to the end of the segment.
    pub(crate) fn begin(segment: &'a Segment, at: BatchStart, access: Access) -> io::Result<Self> {
        let (end, epochs) = {
            let sparse = segment.index.read();
            let coming = sparse.epochs().iter().rev();
            let coming = coming.take_while(|start| start.first_index >= at.index);
            (sparse.end(), coming.copied().collect())
        };
        let walker = Walker::new(segment.file()?, end.position, access);
        Ok(Self { segment, walker, at, end, epochs })
    }

    /// The current position.
    pub(crate) fn at(&self) -> BatchStart {
        self.at
    }

    /// The end of the segment when the cursor was created.
    pub(crate) fn end(&self) -> BatchStart {
        self.end
    }

    /// Continues at a later position from the segment's index.
    pub(crate) fn skip_to(&mut self, at: BatchStart) {
        self.at = at;
        while self.epochs.pop_if(|start| start.first_index < at.index).is_some() {}
    }

    /// The header of the current batch; `None` at the end.
    pub(crate) fn here(&mut self) -> Result<Option<BatchHeader>, ReadError> {
        self.here_if(|_| true)
    }

    /// Like [`Self::here`], but a wrong offset or epoch is corrected if the batch is not needed, so that it
    /// does not hide the batches after it. A wrong size or count still fails at the next needed or last one.
    pub(crate) fn here_if(
        &mut self,
        is_needed: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Option<BatchHeader>, ReadError> {
        let BatchStart { position, index, offset, epoch_before } = self.at;
        if index >= self.end.index {
            return Ok(None);
        }
        let stored =
            self.walker.header(position).map_err(|error| walk_error(self.segment, error))?;
        let begins = self.epochs.last().filter(|start| start.first_index == index);
        let epoch = begins.map_or(epoch_before, |start| start.epoch);
        let header = BatchHeader { base_offset: offset, leader_epoch: epoch, ..stored };
        let starts_right = stored.base_offset == offset && stored.leader_epoch == epoch;
        let is_last = index.next() == self.end.index;
        let ends_right = position + header.size() as u64 == self.end.position
            && header.end_offset() == self.end.offset;
        if (!starts_right && is_needed(&header)) || (is_last && !ends_right) {
            let reason = "the offset or epoch of a batch does not match the index";
            return Err(damaged(self.segment.header.id.segment, position, &reason));
        }
        Ok(Some(header))
    }

    /// Moves past the current batch, which has this header.
    pub(crate) fn pass(&mut self, header: &BatchHeader) {
        self.skip_to(BatchStart {
            position: self.at.position + header.size() as u64,
            index: self.at.index.next(),
            offset: header.end_offset(),
            epoch_before: header.leader_epoch,
        });
    }

    /// The bytes of the current batch, which has this header. Small batches need no read of their own, but
    /// keep the walker's window in memory.
    pub(crate) fn bytes(&mut self, header: &BatchHeader) -> io::Result<Bytes> {
        self.walker.bytes(self.at.position, header.size())
    }

    /// The bytes of a batch that the cursor has reached.
    pub(crate) fn whole(&mut self, position: u64, size: usize) -> io::Result<Bytes> {
        self.walker.whole(position, size)
    }
}

/// Calls `visit` with the batches at `range`, in order, until it returns `false`.
pub(crate) fn walk_indexes(
    segments: &[Arc<Segment>],
    range: Range<LogIndex>,
    access: Access,
    mut visit: impl FnMut(VisitedBatch, &mut Walker) -> io::Result<bool>,
) -> Result<(), ReadError> {
    let mut next = range.start;
    if range.is_empty() {
        return Ok(());
    }
    let first = segments.partition_point(|segment| segment.header.base_index <= range.start);
    for segment in &segments[first.saturating_sub(1)..] {
        let at = segment.index.read().before_index(next);
        if next >= range.end || at.index >= range.end {
            break;
        }
        let mut cursor = BatchCursor::begin(segment, at, access)?;
        while cursor.at().index < range.end
            && let Some(header) = cursor.here()?
        {
            let BatchStart { index, position, .. } = cursor.at();
            if index >= next {
                if !visit(VisitedBatch { index, position, header }, &mut cursor.walker)? {
                    return Ok(());
                }
                next = index.next();
            }
            cursor.pass(&header);
        }
    }
    Ok(())
}

/// The whole batches at `range`: at least one, then up to `max_bytes`. Checksums are verified, also of recent
/// batches: a follower would reject a damaged one again and again.
pub(crate) fn read_batches(
    segments: &[Arc<Segment>],
    range: Range<LogIndex>,
    max_bytes: u64,
    recent: Place,
) -> Result<Vec<(LogIndex, LeaderEpoch, Bytes)>, ReadError> {
    // Cold batches are copied from the page cache; recently written ones are in the map.
    let cold = segments
        .partition_point(|segment| segment.header.base_index <= range.start)
        .checked_sub(1)
        .is_none_or(|at| {
            let segment = &segments[at];
            let position = segment.index.read().before_index(range.start).position;
            Place { segment: segment.header.id.segment, position } < recent
        });
    let access = if cold { Access::Pread } else { Access::Mapped };
    read_batches_with(segments, range, max_bytes, access)
}

/// Like [`read_batches`], with a given way to read the files.
pub(crate) fn read_batches_with(
    segments: &[Arc<Segment>],
    range: Range<LogIndex>,
    max_bytes: u64,
    access: Access,
) -> Result<Vec<(LogIndex, LeaderEpoch, Bytes)>, ReadError> {
    let mut batches = Vec::new();
    let mut bad = None;
    let mut bytes = 0;
    walk_indexes(segments, range, access, |visited, walker| {
        let size = visited.header.size();
        if !batches.is_empty() && bytes + size as u64 > max_bytes || batches.len() == BATCHES_MAX {
            return Ok(false);
        }
        bytes += size as u64;
        let batch = walker.whole(visited.position, size)?;
        if !verify_crc(&batch) {
            bad = Some(visited);
            return Ok(false);
        }
        batches.push((visited.index, visited.header.leader_epoch, batch));
        Ok(true)
    })?;
    match bad {
        // The earlier batches are intact. The next read at this position returns the error.
        Some(visited) if batches.is_empty() => {
            let at = segments.partition_point(|segment| segment.header.base_index <= visited.index);
            let segment = segments[at.saturating_sub(1)].header.id.segment;
            Err(damaged(segment, visited.position, &"a batch fails its checksum"))
        }
        _ => Ok(batches),
    }
}

/// The leader epochs in the segments.
pub(crate) fn epochs_of(segments: &[Arc<Segment>], first_index: LogIndex) -> Epochs {
    let first = segments[0].header;
    let mut epochs = Epochs::new(first.epoch_before, first.base_index);
    for segment in segments {
        for start in segment.index.read().epochs() {
            epochs.push(start.epoch, start.first_index, start.first_offset);
        }
    }
    epochs.advance(first_index);
    epochs
}

/// The error for a failed walk in a segment of the log, where every batch should be intact.
fn walk_error(segment: &Segment, error: WalkError) -> ReadError {
    match error {
        WalkError::Io(error) => error.into(),
        WalkError::Bad { position, reason } => {
            damaged(segment.header.id.segment, position, &reason)
        }
    }
}
