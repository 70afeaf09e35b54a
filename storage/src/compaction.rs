//! Log compaction: keeps the last record of each key, like Kafka's `LogCleaner`.
//!
//! ```text
//! log start         compacted end             high watermark
//!     ├─ compacted part ─┼─ replicated log ──────────┤
//! ```
//!
//! Each replica compacts by itself, below what Raft needs. A run reads the keys of the replicated log from
//! the end of the compacted part on, and then writes the whole compacted part again. Until the replica's row
//! names the new files, they are leftovers; from then on, the old ones are. An overlap of both parts is
//! normal: the replicated log is shortened later, when all followers have it.
//!
//! **The compacted part contains only decided data**, in the plainest form: no markers, no aborted records,
//! no producers and no internal batches. Batches span all offsets without a gap, so that every reader
//! reaches the end. Small neighbors are merged.
//!
//! **No batch spans the start of a leader epoch.** A consumer's position is the end of a batch together with
//! its epoch. If that epoch had ended earlier, the consumer would conclude that the log was truncated.
//!
//! **As an exception, the last offset of the log keeps its record or marker.** The position of a client of
//! librdkafka reaches the end of the log only by reading something there.
//!
//! **An offset never has two values**, but a replica may lack a record that another one still has. A
//! tombstone may only be removed once all replicas have removed the records before it: see
//! [`PartitionLog::drop_tombstones`](crate::log::PartitionLog::drop_tombstones).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId};
use vltava_protocol::record::batch::{BatchHeader, verify_crc};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::record::{Record, Records};

use self::key_map::KeyMap;
use self::rewriter::Rewriter;
pub use self::set::CompactedSet;
pub(crate) use self::set::{LoadedSet, open_segment};
use crate::bugs::{Bug, planted};
use crate::config::LogConfig;
use crate::disk::{Disk, NoSpace, check_space};
use crate::error::{ReadError, damaged};
use crate::ids::{Generation, ReplicaId};
use crate::read_view::ReadView;
use crate::segment::Segment;
use crate::segments::BatchCursor;
use crate::walk::Access;

mod key_map;
mod rewriter;
mod set;

pub use key_map::KEY_BYTES;

/// One run of the compaction of a log. It needs no lock.
#[derive(Debug)]
pub struct Compaction {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) replica: ReplicaId,
    pub(crate) dir: PathBuf,
    pub(crate) config: LogConfig,
    /// The log when the run began.
    pub(crate) view: ReadView,
    /// The generation of the log, and the list of its compacted part. If either changes, the result is void.
    pub(crate) basis: (Generation, Option<Generation>),
    /// The number of the new list.
    pub(crate) list: Generation,
    /// Everything before this offset is decided, and may be compacted.
    pub(crate) limit: Offset,
    /// Tombstones before this offset are removed.
    pub(crate) dropped: Offset,
    /// The leader epochs of the log up to `limit`, each with its first offset.
    pub(crate) epochs: Vec<(LeaderEpoch, Offset)>,
}

/// The result of a run: durable files that the log does not use yet.
#[derive(Debug)]
pub struct Compacted {
    pub(crate) basis: (Generation, Option<Generation>),
    pub(crate) loaded: LoadedSet,
    /// The bytes that were read and written.
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Limits a run.
pub trait Pace {
    /// Called after each `bytes` of reading or writing. May sleep. Returns `false` to end the run.
    fn spend(&mut self, bytes: u64) -> bool;

    /// The memory for large batches. A run holds none of it while it calls [`Self::spend`].
    fn memory(&self) -> BatchMemory {
        BatchMemory::default()
    }
}

/// Runs at full speed.
impl Pace for () {
    fn spend(&mut self, _bytes: u64) -> bool {
        true
    }
}

/// Why a run has no result.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// The log is damaged, or the disk has failed or is full.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The new compacted part does not fit next to the old one. Nothing was written.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error("the compaction was canceled")]
    Ended,
}

impl From<std::io::Error> for CompactionError {
    fn from(error: std::io::Error) -> Self {
        Self::Read(error.into())
    }
}

/// The last offset of each key, and where the run ends.
struct Dirty {
    keys: KeyMap,
    end: Offset,
}

impl Compaction {
    /// Compacts as much as `keys_max` keys allow, and at least one batch. Syncs the new files. After an
    /// error, none are left.
    pub fn run(&self, keys_max: usize, pace: &mut dyn Pace) -> Result<Compacted, CompactionError> {
        let aborted = Aborted::of(&self.view);
        let mut read_bytes = 0;
        let dirty = self.read_keys(keys_max, &aborted, &mut read_bytes, pace)?;
        if check_space(&*self.disk, self.view.size_bytes()).is_err() {
            let mut counter = Rewriter::counting(self, dirty.end);
            self.rewrite(&dirty, &aborted, &mut counter, &mut read_bytes, pace)?;
            check_space(&*self.disk, counter.count()?)?;
        }
        let mut rewriter = Rewriter::new(self, dirty.end);
        let done = self.rewrite(&dirty, &aborted, &mut rewriter, &mut read_bytes, pace);
        let finished = done.and_then(|()| Ok(rewriter.finish()?));
        match finished {
            Ok((loaded, written_bytes)) => {
                Ok(Compacted { basis: self.basis, loaded, read_bytes, written_bytes })
            }
            Err(error) => {
                rewriter.abandon();
                Err(error)
            }
        }
    }

    fn read_keys(
        &self,
        keys_max: usize,
        aborted: &Aborted,
        read_bytes: &mut u64,
        pace: &mut dyn Pace,
    ) -> Result<Dirty, CompactionError> {
        let start = self.view.compacted_end.max(self.view.log_start_offset);
        let mut dirty = Dirty { keys: KeyMap::new(start, keys_max), end: start };
        let mut is_full = false;
        let memory = pace.memory();
        let mut inflated = Vec::new();
        self.visit(
            start,
            |_| true,
            |header, batch| {
                let fits = dirty.keys.fits(header.record_count, header.end_offset());
                if header.base_offset > start && !fits {
                    is_full = true;
                    return Ok(false);
                }
                *read_bytes += batch.len() as u64;
                let counts = !aborted.has(header) || planted(Bug::AbortedKeyCounts);
                if counts && !header.attributes.is_control() {
                    let payload = memory.payload(header, batch, &mut inflated).map_err(invalid)?;
                    for_each(header, &payload, |offset, record| {
                        // The log may start in the middle of a batch.
                        if let Some(key) = record.key.filter(|_| offset >= start) {
                            dirty.keys.insert(key, offset);
                        }
                    })?;
                }
                dirty.end = header.end_offset();
                if pace.spend(batch.len() as u64) { Ok(true) } else { Err(CompactionError::Ended) }
            },
        )?;
        if !is_full {
            dirty.end = self.limit;
        }
        Ok(dirty)
    }

    fn rewrite(
        &self,
        dirty: &Dirty,
        aborted: &Aborted,
        rewriter: &mut Rewriter<'_>,
        read_bytes: &mut u64,
        pace: &mut dyn Pace,
    ) -> Result<(), CompactionError> {
        let start = self.view.log_start_offset;
        let log_end = self.view.high_watermark;
        let dropped = if planted(Bug::TombstoneRemovedAlone) { dirty.end } else { self.dropped };
        let memory = pace.memory();
        let mut inflated = Vec::new();
        let has_last = |header: &BatchHeader| {
            let replaced = dirty.keys.replaced_in(header.base_offset, header.end_offset());
            let is_data = !aborted.has(header) && !header.attributes.is_control();
            header.base_offset >= dirty.end
                || header.end_offset() == log_end
                || is_data && replaced < header.record_count.unsigned_abs()
        };
        self.visit(start, has_last, |header, batch| {
            if header.base_offset >= dirty.end {
                return Ok(false);
            }
            *read_bytes += batch.len() as u64;
            if !pace.spend(2 * batch.len() as u64) {
                return Err(CompactionError::Ended);
            }
            if header.attributes.is_control() {
                rewriter.add_marker(header, batch)?;
                return Ok(true);
            }
            let is_kept = |offset: Offset, record: &Record<'_>| {
                offset.next() == log_end
                    || offset >= start
                        && record.key.is_some_and(|key| dirty.keys.is_last(key, offset))
                        && (record.value.is_some() || offset >= dropped)
            };
            let mut kept = 0;
            let payload = memory.payload(header, batch, &mut inflated).map_err(invalid)?;
            for_each(header, &payload, |offset, record| {
                kept += i32::from(is_kept(offset, record));
            })?;
            if kept == header.record_count && rewriter.takes_whole(header) {
                let mut tombstones = Vec::new();
                for_each(header, &payload, |offset, record| {
                    if record.value.is_none() {
                        tombstones.push(offset);
                    }
                })?;
                rewriter.add_whole(header, batch, &tombstones)?;
            } else if kept > 0 {
                for record in Records::new(&payload, header.record_count) {
                    let record = record.map_err(invalid)?;
                    let offset = header.offset_of(record.offset_delta);
                    if is_kept(offset, &record) {
                        rewriter.add(header, offset, &record)?;
                    }
                }
            }
            Ok(true)
        })
    }

    /// Reads the batches from `from` to the limit that `is_wanted` selects, until `visit` returns `false`.
    /// Verifies their checksums, because a rewritten batch gets a new one.
    fn visit(
        &self,
        from: Offset,
        is_wanted: impl Fn(&BatchHeader) -> bool,
        mut visit: impl FnMut(&BatchHeader, &Bytes) -> Result<bool, CompactionError>,
    ) -> Result<(), CompactionError> {
        for (segment, from) in self.view.segments_from(from) {
            if segment.header.base_offset >= self.limit {
                return Ok(());
            }
            if !visit_segment(segment, (from, self.limit), &is_wanted, &mut visit)? {
                return Ok(());
            }
        }
        Ok(())
    }
}

fn visit_segment(
    segment: &Segment,
    (from, limit): (Offset, Offset),
    is_wanted: &impl Fn(&BatchHeader) -> bool,
    visit: &mut impl FnMut(&BatchHeader, &Bytes) -> Result<bool, CompactionError>,
) -> Result<bool, CompactionError> {
    let begin = segment.index.read().before_offset(from.max(segment.header.base_offset));
    let mut cursor = BatchCursor::begin(segment, begin, Access::Pread)?;
    while let Some(header) = cursor.here()? {
        if header.base_offset >= limit {
            return Ok(false);
        }
        if header.end_offset() > from && !header.is_internal() && is_wanted(&header) {
            let position = cursor.at().position;
            let batch = cursor.whole(position, header.size())?;
            if !verify_crc(&batch) {
                let reason = "a batch fails its checksum";
                return Err(damaged(segment.header.id.segment, position, &reason).into());
            }
            if !visit(&header, &batch)? {
                return Ok(false);
            }
        }
        cursor.pass(&header);
    }
    Ok(true)
}

/// The aborted transactions of each producer: the offsets of the first record and of the marker.
#[derive(Debug, Default)]
pub(crate) struct Aborted(BTreeMap<ProducerId, Vec<(Offset, Offset)>>);

impl Aborted {
    /// The aborted transactions that may have records in the replicated log, by producer.
    pub(crate) fn of(view: &ReadView) -> Self {
        let mut aborted = Self::default();
        for segment in view.segments.iter() {
            for transaction in segment.index.read().aborted() {
                let range = (transaction.first_offset, transaction.marker);
                aborted.0.entry(transaction.producer).or_default().push(range);
            }
        }
        aborted
    }

    /// Whether a batch belongs to one of them.
    pub(crate) fn has(&self, header: &BatchHeader) -> bool {
        header.attributes.is_transactional()
            && self.0.get(&header.producer_id).is_some_and(|ranges| {
                let offset = header.base_offset;
                let ended = ranges.partition_point(|(_, marker)| *marker <= offset);
                ranges.get(ended).is_some_and(|(first, _)| *first <= offset)
            })
    }
}

/// Calls `visit` with each record of a batch and its offset.
fn for_each(
    header: &BatchHeader,
    payload: &[u8],
    mut visit: impl FnMut(Offset, &Record<'_>),
) -> Result<(), CompactionError> {
    for record in Records::new(payload, header.record_count) {
        let record = record.map_err(invalid)?;
        visit(header.offset_of(record.offset_delta), &record);
    }
    Ok(())
}

/// The checksum was right, so the batch was accepted as it is.
fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> CompactionError {
    std::io::Error::new(std::io::ErrorKind::InvalidData, error).into()
}

#[cfg(test)]
mod tests;
