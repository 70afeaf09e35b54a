//! Finds damaged batches in the replicated part of a log, and restores them from copies of other replicas.
//!
//! ```text
//!              ┌────────── gap ──────────┐
//! … batch 4    │  batch 5  │   batch 6   │  batch 7 …
//!   gives the position, index and offset    confirms where the copies end
//! ```
//!
//! An index and an epoch identify a batch on all replicas, and the log knows its epochs without reading its
//! batches. So this needs no intact byte of a damaged batch, and also works for a log that recovery rejects.
//! The compacted part has no such identity, because each replica compacts by itself.
//!
//! **Invariant:** only the original bytes are written. An interrupted write therefore leaves every intact
//! batch intact, and a replay of the write-ahead files writes the same bytes again.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, CRC_RANGE, verify_crc};

use super::{RecoverError, Recovery, RecoveryReport};
use crate::compaction::LoadedSet;
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::epochs::Epochs;
use crate::ids::{LogIndex, ReplicaId, SegmentId};
use crate::index::{BatchStart, SegmentIndex};
use crate::paths::index_file_name;
use crate::read_view::ReadView;
use crate::segment::Segment;
use crate::segments::epochs_of;
use crate::state::ReplicaState;
use crate::walk::{Access, WalkError, Walker};

/// How much one step of a search reads.
const STEP_BYTES: u64 = 1 << 20;
/// The largest gap that can be filled. Its copies are kept in memory, and any single batch fits.
const GAP_BYTES_MAX: u64 = 128 << 20;
const NO_LIMIT: LogIndex = LogIndex(u64::MAX);

/// The segments of a replicated log that may be damaged. All reads block on the disk.
#[derive(Debug)]
pub struct LogFiles {
    parts: Vec<Part>,
    /// A search ends before this batch, because later ones may be truncated meanwhile.
    search_end: LogIndex,
}

/// A segment, whose batches end at the first of two limits.
#[derive(Clone, Debug)]
struct Part {
    segment: Arc<Segment>,
    end_index: LogIndex,
    end_position: u64,
    epochs: Arc<Epochs>,
}

/// Verifies the batches of a log. It begins with the newest segment, where recovery finds most damage.
#[derive(Debug)]
pub struct Search {
    files: LogFiles,
    /// The next batch in the last of the remaining parts; `None` for its first one.
    at: Option<BatchStart>,
    /// The position of the last gap that was returned from that part.
    reported: Option<u64>,
}

/// A damaged batch, and the following ones whose start is not recognizable either.
#[derive(Clone, Debug)]
pub struct Gap {
    part: Part,
    start: BatchStart,
    /// The accepted copies, which are not written yet.
    copies: Vec<Bytes>,
    /// The batch after them.
    next: BatchStart,
}

/// The result of [`Gap::offer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offered {
    /// The copy does not belong there, or would not undo the effects of the damage. The gap is unchanged.
    Rejected,
    /// The copy is accepted, but the gap continues. Nothing is written yet.
    Incomplete,
    /// This number of batches is restored and durable.
    Restored(usize),
}

/// Why a gap could not be filled.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A read or a write has failed, or the segment was deleted.
    #[error("disk: {0}")]
    Io(#[from] io::Error),
    /// Other writes to the file may be lost too, so the caller must take the disk offline.
    #[error("sync: {0}")]
    Sync(io::Error),
}

impl LogFiles {
    /// The files of an open log.
    pub fn of(view: &ReadView) -> Self {
        let epochs =
            view.segments.first().map(|first| epochs_of(&view.segments, first.header.base_index));
        let epochs = Arc::new(epochs.unwrap_or_default());
        let part = |segment: &Arc<Segment>| {
            let BatchStart { index: end_index, position: end_position, .. } =
                segment.index.read().end();
            Part { segment: segment.clone(), end_index, end_position, epochs: epochs.clone() }
        };
        Self { parts: view.segments.iter().map(part).collect(), search_end: view.committed.next() }
    }

    /// The durable part of a log whose recovery has failed, given the same row and positions as that
    /// recovery. Changes no file.
    pub fn unopened(
        disk: Arc<dyn Disk>,
        replica: ReplicaId,
        state: ReplicaState,
        durable: &BTreeMap<SegmentId, u64>,
    ) -> Result<Self, RecoverError> {
        let epochs = Arc::new(state.epochs.clone());
        // The settings matter only for appends.
        let (config, report) = (LogConfig::default(), RecoveryReport::default());
        let flush_items = Vec::new();
        let compacted = LoadedSet::default();
        let log =
            Recovery { disk, replica, config, state, durable, report, flush_items, compacted };
        let mut parts = Vec::new();
        for (found, limit) in log.effective(log.readable_segments()?).0 {
            let header = found.header;
            let interval = config.index_interval_bytes;
            let end_index = limit.unwrap_or(NO_LIMIT);
            let end_position = found.length.min(log.durable(header.id.segment));
            let path = log.dir().join(index_file_name(header.id.segment));
            let stored = SegmentIndex::load(&*log.disk, &path, &header, interval)?;
            let mut index = stored.unwrap_or_else(|| SegmentIndex::new(&header, interval));
            index.rewind_to_position(end_position);
            index.rewind(end_index);
            let file = log.open(header.id)?;
            let segment =
                Arc::new(Segment::new(log.disk.clone(), &file, header, found.length, index));
            parts.push(Part { segment, end_index, end_position, epochs: epochs.clone() });
        }
        Ok(Self { parts, search_end: NO_LIMIT })
    }

    /// The verified batch at `index`, which need not be committed. `None` if it is missing or damaged, or if
    /// the damaged header of an earlier batch hides its position.
    pub fn batch(&self, index: LogIndex) -> io::Result<Option<Bytes>> {
        let part = self.parts.iter().rfind(|part| part.segment.header.base_index <= index);
        let Some(part) = part.filter(|part| index < part.end_index) else { return Ok(None) };
        let mut walker = part.walker()?;
        let mut at = part.segment.index.read().before_index(index);
        while at.index < index {
            let Some(header) = part.header(&mut walker, at)? else { return Ok(None) };
            at = after(at, &header);
        }
        Ok(part.batch(&mut walker, at)?.map(|(_, batch)| batch))
    }

    /// Begins a search for damaged batches.
    pub fn search(self) -> Search {
        Search { files: self, at: None, reported: None }
    }
}

impl Part {
    fn walker(&self) -> io::Result<Walker> {
        Ok(Walker::new(self.segment.file()?, self.end_position, Access::Pread))
    }

    /// The header at `at`, if it has the expected offset and epoch.
    fn header(&self, walker: &mut Walker, at: BatchStart) -> io::Result<Option<BatchHeader>> {
        match walker.header(at.position) {
            Ok(header) => Ok(self.belongs(&header, at).then_some(header)),
            Err(WalkError::Bad { .. }) => Ok(None),
            Err(WalkError::Io(error)) => Err(error),
        }
    }

    fn belongs(&self, header: &BatchHeader, at: BatchStart) -> bool {
        header.base_offset == at.offset
            && header.leader_epoch >= at.epoch_before
            && self.epochs.allows(at.index, header.leader_epoch)
    }

    /// The batch at `at`, if it is intact. The checksum also confirms its length.
    fn batch(
        &self,
        walker: &mut Walker,
        at: BatchStart,
    ) -> io::Result<Option<(BatchHeader, Bytes)>> {
        let Some(header) = self.header(walker, at)? else { return Ok(None) };
        let batch = walker.bytes(at.position, header.size())?;
        Ok(verify_crc(&batch).then_some((header, batch)))
    }

    /// The first batch after the damaged one at `at` whose position is known.
    fn skip(&self, walker: &mut Walker, at: BatchStart) -> io::Result<Option<BatchStart>> {
        if let Some(next) = self.header(walker, at)?.map(|header| after(at, &header))
            && self.header(walker, next)?.is_some()
        {
            return Ok(Some(next));
        }
        Ok(self.segment.index.read().after_position(at.position))
    }

    /// Whether the index of the segment agrees with `at`; `None` if it has no entry for that batch.
    fn is_indexed_as(&self, at: BatchStart) -> Option<bool> {
        let index = self.segment.index.read();
        let known = [index.before_index(at.index), index.end()];
        known.into_iter().find(|known| known.index == at.index).map(|known| known == at)
    }
}

impl Search {
    /// Whether the whole log was searched.
    pub fn is_complete(&self) -> bool {
        self.files.parts.is_empty()
    }

    /// Verifies about one mebibyte, and stops at a gap. The next step verifies that position again, and
    /// continues after the gap if it is still there.
    pub fn step(&mut self) -> io::Result<Option<Gap>> {
        let Some(part) = self.files.parts.last() else { return Ok(None) };
        let mut walker = part.walker()?;
        let first = || part.segment.index.read().before_index(part.segment.header.base_index);
        let mut at = self.at.unwrap_or_else(first);
        let end_index = part.end_index.min(self.files.search_end);
        let pause = at.position + STEP_BYTES;
        while at.index < end_index && at.position < part.end_position {
            self.at = Some(at);
            if at.position >= pause {
                return Ok(None);
            }
            if let Some((header, _)) = part.batch(&mut walker, at)? {
                at = after(at, &header);
            } else if self.reported.replace(at.position) != Some(at.position) {
                return Ok(Some(Gap {
                    part: part.clone(),
                    start: at,
                    copies: Vec::new(),
                    next: at,
                }));
            } else if let Some(next) = part.skip(&mut walker, at)? {
                at = next;
            } else {
                break;
            }
        }
        self.files.parts.pop();
        (self.at, self.reported) = (None, None);
        Ok(None)
    }
}

impl Gap {
    /// The offset of the first damaged batch.
    pub fn offset(&self) -> Offset {
        self.start.offset
    }

    /// The batch whose copy is needed next.
    pub fn wanted(&self) -> LogIndex {
        self.next.index
    }

    /// Checks a copy of the [wanted](Self::wanted) batch. Once the log confirms that the accepted copies end
    /// where a batch ended, writes and syncs them. Blocks on the disk.
    pub fn offer(&mut self, copy: Bytes) -> Result<Offered, RestoreError> {
        let part = &self.part;
        let at = self.next;
        let Ok(header) = BatchHeader::parse(&copy) else { return Ok(Offered::Rejected) };
        let next = after(at, &header);
        let is_indexed = part.is_indexed_as(next);
        let fits = header.size() == copy.len()
            && header.base_offset == at.offset
            // For its oldest batches, a row has only an upper bound of the epoch, which identifies nothing.
            && part.epochs.at(at.index) == Some(header.leader_epoch)
            && next.position <= part.end_position.min(self.start.position + GAP_BYTES_MAX)
            && is_indexed != Some(false)
            && verify_crc(&copy);
        if !fits {
            return Ok(Offered::Rejected);
        }
        let mut walker = part.walker()?;
        let stored = walker.bytes(at.position, copy.len())?;
        if is_another_batch(&stored, &copy) || may_have_been_replayed(&stored, &copy) {
            return Ok(Offered::Rejected);
        }
        let is_confirmed = stored.get(CRC_RANGE) == copy.get(CRC_RANGE)
            || is_indexed == Some(true)
            || next.index == part.end_index
            || next.position == part.end_position
            || part.header(&mut walker, next)?.is_some();
        self.copies.push(copy);
        self.next = next;
        if !is_confirmed {
            return Ok(Offered::Incomplete);
        }
        let file = self.part.segment.file()?;
        let slices: Vec<_> = self.copies.iter().map(|copy| IoSlice::new(copy)).collect();
        file.file.write_at(self.start.position, &slices)?;
        file.file.sync().map_err(RestoreError::Sync)?;
        Ok(Offered::Restored(self.copies.len()))
    }
}

/// Whether `stored` has a plausible header, but neither the checksum nor the content of `copy`. Then the copy
/// is wrong, or these bytes are a truncated tail whose next segment is unreadable, and may be a last copy.
fn is_another_batch(stored: &[u8], copy: &[u8]) -> bool {
    let is_plausible = BatchHeader::parse(stored).is_ok_and(|header| {
        i64::from(header.record_count) == i64::from(header.last_offset_delta) + 1
    });
    is_plausible
        && stored.get(CRC_RANGE) != copy.get(CRC_RANGE)
        && stored.get(CRC_RANGE.end..) != copy.get(CRC_RANGE.end..)
}

/// Whether `stored` has the intact prefix of `copy`, but another producer, sequence, timestamp or attribute.
/// A recovery or a truncation may have taken the state of producers from that header, because they verify
/// only the prefix. That state would outlast the restored bytes, so the replica must be replaced.
fn may_have_been_replayed(stored: &[u8], copy: &[u8]) -> bool {
    let fields = CRC_RANGE.end..BATCH_HEADER_BYTES;
    stored.get(..CRC_RANGE.start) == copy.get(..CRC_RANGE.start)
        && stored.get(fields.clone()) != copy.get(fields)
}

/// The start of the batch that follows the one with `header` at `at`.
fn after(at: BatchStart, header: &BatchHeader) -> BatchStart {
    BatchStart {
        position: at.position + header.size() as u64,
        index: at.index.next(),
        offset: header.end_offset(),
        epoch_before: header.leader_epoch,
    }
}
