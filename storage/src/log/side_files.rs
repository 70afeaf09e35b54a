//! The side files of the segments. They are requested when a segment is finished and at a clean close, and
//! written by the flusher.
//!
//! **Invariant:** a log whose first batches are deleted has a snapshot of their producers, up to the batch
//! before its first one or later. All other side files can be rebuilt, but this one cannot. So a log without
//! it must not be confused with one that never had producers: operations that need it fail with
//! [`ReadError::ProducersLost`].

use std::io;
use std::iter::once;
use std::path::Path;
use std::sync::Arc;

use vltava_protocol::ids::LeaderEpoch;
use vltava_protocol::record::batch::verify_crc;

use super::{PartitionLog, UnsavedExpiry, transactions};
use crate::control::Control;
use crate::disk::{Disk, DiskFile, write_again};
use crate::epochs::Epochs;
use crate::error::{ReadError, damaged};
use crate::flush::{FlushItem, ProducerSnapshot, SideFileChange};
use crate::flusher::side_files::producer_snapshots;
use crate::ids::{LogIndex, Place, SegmentId};
use crate::paths::producers_file_name;
use crate::producers::ProducerTable;
use crate::segment::Segment;
use crate::segments::walk_indexes;
use crate::side_file::{self, Magic};
use crate::walk::Access;

/// A group's log starts after this index, which has no real batch.
const VIRTUAL_INDEX: LogIndex = LogIndex(1);

impl PartitionLog {
    /// Requests the side files of the segments finished before `active`, whose first batch is about to become
    /// part of the log.
    pub(super) fn write_side_files(&mut self, active: SegmentId) {
        let rolled = self.rolled.partition_point(|rolled| rolled.header.id.segment < active);
        for segment in self.rolled.drain(..rolled) {
            if self.state.unsynced {
                self.flush_items.push(FlushItem::Left(segment.clone()));
            }
            self.flush_items.push(FlushItem::SideFile(SideFileChange::Index(segment)));
        }
        self.write_producers();
        // After a crash, the headers of all batches after the saved index are read.
        self.save_applied();
    }

    /// Requests the side files of the whole log, so that the next start need not scan anything. Call this
    /// when no more batches will come. The flusher then makes them durable, and also the unsynced data of a
    /// page-cache log.
    pub fn close(&mut self) {
        self.drop_spare();
        self.save_remote_if_due();
        if self.state.unsynced {
            // All of them, so that the row can report how much is durable.
            self.sync_segments(self.first_written);
            self.unsynced_from = self.active.id.segment;
            let position = self.last_segment().index.read().end().position;
            self.state.durable = Some(Place { segment: self.active.id.segment, position });
            self.save_state();
        }
        let last = self.segments.last().cloned();
        let left = self.rolled.drain(..).chain(last).map(SideFileChange::Index);
        self.flush_items.extend(left.map(FlushItem::SideFile));
        self.write_producers();
    }

    /// Requests a snapshot of the producer state at the end of the log.
    pub(super) fn write_producers(&mut self) {
        let index = self.last_index();
        self.unsaved_expiry = UnsavedExpiry::after_snapshot(index);
        let saved = self.committed.min(self.state.vote.commit);
        // A snapshot written before the batch at the saved commit is as durable as that batch.
        self.fresh_snapshots.retain(|(_, written_at)| *written_at >= saved);
        let snapshot = ProducerSnapshot {
            replica: self.replica,
            table: self.producers.snapshot(index, self.epochs.last()),
            saved,
            synced: self.synced_to().min(saved),
            inherited: self.inherited,
            fresh: self.fresh_snapshots.iter().map(|(fresh, _)| *fresh).collect(),
        };
        self.flush_items.push(FlushItem::SideFile(SideFileChange::Producers(snapshot)));
    }

    /// The last batch that survives a failure of the operating system.
    fn synced_to(&self) -> LogIndex {
        let is_unsynced = |segment: &&Arc<Segment>| {
            self.state.unsynced && segment.header.id.segment >= self.unsynced_from
        };
        let first = self.segments.iter().find(is_unsynced);
        first.map_or(self.committed, |segment| segment.header.base_index.prev())
    }

    /// Ensures that there is a snapshot that includes everything before the remaining segments, but no batch
    /// that could still be truncated or lost.
    pub(super) fn keep_producers(&mut self, floor: LogIndex) -> io::Result<()> {
        let last = self.synced_to().min(self.committed).max(floor);
        let newest = newest_snapshot(&self.disk, &self.dir, &self.epochs, last)?;
        if let Some((index, _)) = newest.as_ref().filter(|(index, _)| *index >= floor) {
            if *index <= self.inherited {
                // The process that wrote it may have ended because its sync failed.
                let file = self.disk.open(&self.dir.join(producers_file_name(*index)), 0)?;
                write_again(&*file, 0, once(0..u64::MAX))?;
                self.flush_items.push(FlushItem::Sync { file, dir: self.dir.clone() });
                self.fresh_snapshots.push((*index, self.last_index()));
            }
            return Ok(());
        }
        let table = replay_producers(newest, &self.segments, floor).map_err(io::Error::other)?;
        // Immediately, not by the flusher, because without the snapshot the segments must be kept.
        let file = self.write_snapshot(floor, &table)?;
        self.flush_items.push(FlushItem::Sync { file, dir: self.dir.clone() });
        self.fresh_snapshots.push((floor, self.last_index()));
        Ok(())
    }

    /// Accepts that the producers of deleted batches are lost (see
    /// [`lost_producers`](crate::recovery::RecoveryReport::lost_producers)) and that no other replica has
    /// them. From now on, the log continues as if there had been none.
    pub fn accept_lost_producers(&self) -> io::Result<()> {
        tracing::error!(
            replica = %self.replica,
            "the producer state of deleted records is damaged or missing, and there is no \
             other replica; batches that producers retry may be duplicated"
        );
        let floor = self.segments[0].header.base_index.prev();
        self.write_snapshot(floor, &ProducerTable::default())?.sync()?;
        self.disk.sync_dir(&self.dir)
    }

    fn write_snapshot(
        &self,
        index: LogIndex,
        table: &ProducerTable,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let epoch = self.epochs.at(index).expect("a snapshot is as of a batch of the log");
        let path = self.dir.join(producers_file_name(index));
        side_file::write(&*self.disk, &path, &table.encode(index, epoch))
    }
}

/// Reads a producer snapshot; `None` if it is missing or damaged. The error may contain a
/// [`Newer`](vltava_protocol::format::Newer).
pub(crate) fn read_snapshot(
    disk: &dyn Disk,
    path: &Path,
) -> io::Result<Option<(LogIndex, LeaderEpoch, ProducerTable)>> {
    let body = side_file::read(disk, path, Magic::Producers)?;
    let decoded = body.map(ProducerTable::decode_body).transpose();
    Ok(decoded.map_err(|newer| newer.at(path.display()))?)
}

/// The newest producer snapshot of this log at or before `last`: the last index that it includes, and the
/// table. A snapshot from a truncated part of the log is detected, because index and epoch identify a batch
/// and everything before it.
pub(crate) fn newest_snapshot(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    epochs: &Epochs,
    last: LogIndex,
) -> io::Result<Option<(LogIndex, ProducerTable)>> {
    let snapshots = producer_snapshots(&**disk, dir)?;
    for index in snapshots.into_iter().rev().filter(|index| *index <= last) {
        let path = dir.join(producers_file_name(index));
        if let Some((as_of, epoch, table)) = read_snapshot(&**disk, &path)?
            && as_of == index
            && epochs.at(index) == Some(epoch)
        {
            return Ok(Some((index, table)));
        }
    }
    Ok(None)
}

/// Checks that a snapshot up to `known`, or none, and the batches from `first` on contain all producers that
/// ever existed.
pub(crate) fn check_covers(known: Option<LogIndex>, first: LogIndex) -> Result<(), ReadError> {
    let floor = first.prev();
    if floor > VIRTUAL_INDEX && known < Some(floor) {
        return Err(ReadError::ProducersLost(floor));
    }
    Ok(())
}

/// The producer state up to the batch at `last`: a snapshot, and the headers after it. See
/// [`replay_producers`].
pub(crate) fn producers_as_of(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    segments: &[Arc<Segment>],
    epochs: &Epochs,
    last: LogIndex,
) -> Result<ProducerTable, ReadError> {
    let snapshot = newest_snapshot(disk, dir, epochs, last)?;
    replay_producers(snapshot, segments, last)
}

/// Applies the headers after a snapshot, up to the batch at `last`. Fails if some of these batches are
/// deleted.
pub(crate) fn replay_producers(
    snapshot: Option<(LogIndex, ProducerTable)>,
    segments: &[Arc<Segment>],
    last: LogIndex,
) -> Result<ProducerTable, ReadError> {
    let first = segments.first().map_or(last.next(), |segment| segment.header.base_index);
    let known = snapshot.as_ref().map(|(index, _)| *index);
    check_covers(known, first)?;
    let mut table = snapshot.map_or_default(|(_, table)| table);
    let from = known.map_or(first, |index| index.next().max(first));
    replay_headers(&mut table, segments, from, last)?;
    Ok(table)
}

/// The producers of the batches in these segments.
pub(crate) fn producers_in(
    segments: &[Arc<Segment>],
    last: LogIndex,
) -> Result<ProducerTable, ReadError> {
    let mut table = ProducerTable::default();
    let first = segments.first().map_or(last.next(), |segment| segment.header.base_index);
    replay_headers(&mut table, segments, first, last)?;
    Ok(table)
}

fn replay_headers(
    table: &mut ProducerTable,
    segments: &[Arc<Segment>],
    from: LogIndex,
    last: LogIndex,
) -> Result<(), ReadError> {
    let mut bad = None;
    walk_indexes(segments, from..last.next(), Access::Pread, |batch, walker| {
        let control = if batch.header.attributes.is_control() {
            let bytes = walker.bytes(batch.position, batch.header.size())?;
            if !verify_crc(&bytes) {
                bad = Some(batch);
                return Ok(false);
            }
            Control::stored(&batch.header, &bytes)?
        } else {
            None
        };
        transactions::apply(table, &batch.header, control, None);
        Ok(true)
    })?;
    let Some(batch) = bad else { return Ok(()) };
    let at = segments.partition_point(|segment| segment.header.base_index <= batch.index);
    let segment = segments[at.saturating_sub(1)].header.id.segment;
    Err(damaged(segment, batch.position, &"a control batch fails its checksum"))
}
