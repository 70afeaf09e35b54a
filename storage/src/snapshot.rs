//! A replica's log as a snapshot: the segment files themselves, and a manifest.
//!
//! The leader describes its log up to the applied index ([`PartitionLog::manifest`]) and serves the bytes
//! ([`PartitionLog::read_segment`]). Meanwhile it keeps their files. The follower writes them to segments
//! of a new generation, next to its existing log, verifies every checksum, and syncs everything
//! ([`SnapshotInstall`]). Only then does [`PartitionLog::install`] make them its log, with a single row that
//! contains the new generation. The manifest has the remote index instead of the segments that it covers.
//!
//! **After a crash at any point, one complete log is left.** Until the row is durable, the new files are
//! leftovers of another generation, which recovery removes. From then on, the old ones are.

use bytes::Bytes;
use vltava_protocol::ids::LeaderEpoch;

use crate::error::ReadError;
use crate::extent::Extent;
use crate::ids::LogIndex;
use crate::log::{PartitionLog, check_covers, newest_snapshot, replay_producers};
use crate::producers::ProducerTable;
use crate::segment::ManifestSegment;
use crate::segment_header::SegmentHeader;
use crate::walk::read_at;

mod install;

pub use install::{InstallError, SnapshotInstall};

pub use crate::manifest::{ManifestError, SnapshotManifest};

#[cfg(test)]
mod tests;

impl PartitionLog {
    /// Describes the log up to `index`, which must have been applied: the log start and the membership in the
    /// row correspond to it, although more may be committed. Call [`PartitionLog::hold_for`] before you
    /// send the manifest. Reads the disk if much more is committed.
    pub fn manifest(&self, index: LogIndex) -> Result<SnapshotManifest, ReadError> {
        let epoch = self.epoch_at(index).expect("what was applied lies in the log");
        let (next, end_offset) = self.end_of(index)?;
        let (mut log_start, mut compacted) = (self.state().log_start, self.compacted_set());
        if let Some(first) = self.tiered_snapshot_start(index) {
            log_start.first_index = first.base_index;
            log_start.epoch_before = first.epoch_before;
            compacted = None;
        }
        let segments: Vec<ManifestSegment> = self
            .all_segments()
            .filter(|segment| (log_start.first_index..=index).contains(&segment.header.base_index))
            .map(|segment| {
                let end = segment.index.read().end();
                let header = segment.header;
                ManifestSegment {
                    base_index: header.base_index,
                    base_offset: header.base_offset,
                    epoch_before: header.epoch_before,
                    end_position: if end.index <= index.next() { end.position } else { next },
                }
            })
            .collect();
        let mut epochs = self.epochs().clone();
        epochs.truncate(index.next());
        epochs.advance(log_start.first_index);
        let current = self.state().memberships.iter().rev().find(|(from, _)| *from <= index);
        Ok(SnapshotManifest {
            index,
            epoch,
            end_offset,
            log_start,
            memberships: current.cloned().into_iter().collect(),
            segments,
            epochs,
            producers: self.producers_at_or_before(index, epoch, log_start.first_index)?,
            compacted,
            tombstones_dropped: self.state().tombstones_dropped,
            remote: self.view().read().remote,
        })
    }

    /// The first segment of the snapshot at `index`, if remote segments replace the earlier ones and the
    /// compacted part.
    fn tiered_snapshot_start(&self, index: LogIndex) -> Option<SegmentHeader> {
        let view = self.view().read();
        let uploaded = view.remote.end()?;
        if uploaded < view.compacted_end || self.sends_uploaded() {
            return None;
        }
        let mut headers = view.segments.iter().map(|segment| segment.header);
        headers.rfind(|header| header.base_offset <= uploaded && header.base_index <= index.next())
    }

    /// Whether a snapshot is smaller than the batches after `index`, because it omits uploaded segments.
    pub fn is_snapshot_smaller(&self, index: LogIndex) -> bool {
        let Some(first) = self.tiered_snapshot_start(self.state().vote.commit) else {
            return false;
        };
        let view = self.view().read();
        view.extents(index.next()..first.base_index).is_ok_and(|omitted| {
            omitted.iter().map(Extent::estimated_bytes).sum::<u64>() > view.remote.encoded_bytes()
        })
    }

    /// At most `length` bytes of the segment that starts at `base_index`, from `position` on. Reads the disk.
    /// Empty at the end of the segment.
    pub fn read_segment(
        &self,
        base_index: LogIndex,
        position: u64,
        length: u64,
    ) -> Result<Bytes, ReadError> {
        let mut segments = self.all_segments().chain(self.compacted_segments());
        let segment = segments.find(|segment| segment.header.base_index == base_index);
        let Some(segment) = segment else {
            let (first, last) = (self.first_index(), self.last_index());
            return Err(ReadError::IndexOutOfRange { index: base_index, first, last });
        };
        let end = segment.index.read().end().position;
        let length = length.min(end.saturating_sub(position));
        Ok(read_at(&*segment.file()?, position, length as usize)?)
    }

    /// The producer state up to a batch at or before `index` that includes all batches before `first`. Empty
    /// if there are none, because the batches have all information then.
    fn producers_at_or_before(
        &self,
        index: LogIndex,
        epoch: LeaderEpoch,
        first: LogIndex,
    ) -> Result<Bytes, ReadError> {
        if index == self.last_index() {
            return Ok(self.producer_table().encode(index, epoch));
        }
        let mut known = newest_snapshot(self.disk(), self.dir(), self.epochs(), index)?;
        check_covers(known.as_ref().map(|(as_of, _)| *as_of), self.first_index())?;
        let floor = first.prev();
        if first > self.first_index() && known.as_ref().is_none_or(|(as_of, _)| *as_of < floor) {
            known = Some((floor, replay_producers(known, &self.view().read().segments, floor)?));
        }
        let encode = |(as_of, table): (LogIndex, ProducerTable)| {
            table.encode(as_of, self.epoch_at(as_of).expect("a snapshot of this log"))
        };
        Ok(known.map_or_default(encode))
    }
}
