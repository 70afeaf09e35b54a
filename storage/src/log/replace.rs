//! Replaces the log with the segments of a snapshot.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use vltava_protocol::ids::Offset;

use super::remote::RemotePart;
use super::ring::Ring;
use super::{EndingTransactions, Ids, PartitionLog};
use crate::compaction::LoadedSet;
use crate::disk::Disk;
use crate::epochs::Epochs;
use crate::error::ReadError;
use crate::flush::{FlushItem, SideFileChange};
use crate::ids::{Generation, LogIndex, Place, SegmentId};
use crate::manifest::SnapshotManifest;
use crate::producers::ProducerTable;
use crate::read_view::ReadView;
use crate::segment::Segment;
use crate::segment_file::SegmentFile;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::segments::walk_indexes;
use crate::state::RemoteFile;
use crate::walk::Access;

/// A complete snapshot that was verified and synced.
#[derive(Debug)]
pub(crate) struct VerifiedSnapshot {
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) active: Arc<SegmentFile>,
    pub(crate) created: FlushItem,
    pub(crate) epochs: Epochs,
    pub(crate) producers: ProducerTable,
    pub(crate) compacted: Option<LoadedSet>,
    pub(crate) remote: Option<RemoteFile>,
}

impl PartitionLog {
    pub(crate) fn ids(&self) -> &Ids {
        &self.ids
    }

    /// The segment that is being written.
    pub(crate) fn newest_segment(&self) -> SegmentId {
        self.active.id.segment
    }

    /// The disk that has the files.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The producers of all batches in the log, except those that have expired.
    pub fn producer_table(&self) -> &ProducerTable {
        &self.producers
    }

    /// The row with the new generation is flushed first; everything that it needs is synced already.
    pub(crate) fn replace(
        &mut self,
        manifest: &SnapshotManifest,
        generation: Generation,
        checked: VerifiedSnapshot,
    ) {
        let index = manifest.index;
        assert!(index >= self.committed, "a snapshot never takes back what is committed");
        assert!(generation > self.state.generation, "generations only grow");
        assert!(checked.active.id > self.active.id, "a log writes to its newest segment");
        let place = Place { segment: checked.active.id.segment, position: SEGMENT_HEADER_BYTES };
        let log_start_offset = self.state.log_start.offset.max(manifest.log_start.offset);
        self.state.generation = generation;
        self.state.log_start = manifest.log_start;
        self.state.log_start.offset = log_start_offset;
        self.state.memberships.clone_from(&manifest.memberships);
        self.state.vote.commit = self.state.vote.commit.max(index);
        self.state.durable = Some(place);
        self.state.epochs = checked.epochs.for_row();
        let old = std::mem::replace(&mut self.segments, Arc::new(checked.segments));
        self.active = checked.active;
        self.first_written = self.active.id.segment;
        self.unsynced_from = self.active.id.segment;
        self.active_since = None;
        let end = self.last_segment().index.read().end();
        self.tail = end;
        self.unpublished = VecDeque::new();
        self.rolled.clear();
        self.drop_spare();
        self.ring = Ring::new(index, manifest.end_offset);
        self.epochs = checked.epochs;
        self.replace_compacted(checked.compacted, manifest.tombstones_dropped);
        self.producers = checked.producers;
        self.ending = EndingTransactions::default();
        self.committed = index;
        self.failed_write = None;
        self.holds.clear();
        self.floor_limit = index;
        self.recent = place;
        self.remote = RemotePart::new(manifest.remote.clone());
        self.remote.index.trim(log_start_offset);
        let old_remote = std::mem::replace(&mut self.state.remote, checked.remote);
        self.save_state();
        self.delete_remote_file(old_remote);
        self.flush_items.push(checked.created);
        // They include a tail of the old log, and would count as newer than the snapshot that came with this
        // log.
        let stale = SideFileChange::NoProducersFrom(self.replica, index.next());
        self.flush_items.push(FlushItem::SideFile(stale));
        for segment in old.iter() {
            let id = segment.header.id;
            let path = segment.path().clone();
            self.flush_items.push(FlushItem::Delete { id, path });
        }
        let view = ReadView {
            segments: self.segments.clone(),
            compacted: self.compacted.segments.clone(),
            compacted_end: self.compacted.loaded.set.end,
            tombstones_from: self.compacted.loaded.set.tombstones_from(),
            tombstones_dropped: self.state.tombstones_dropped,
            remote: self.remote.index.clone(),
            log_start_offset,
            high_watermark: manifest.end_offset,
            last_stable_offset: self.stable_offset(manifest.end_offset),
            log_end_offset: manifest.end_offset,
            leader_epoch: manifest.epoch,
            first_index: self.state.log_start.first_index,
            committed: index,
            recent: place,
            kept_from: Offset(i64::MAX),
            is_damaged: false,
        };
        self.view.update(|current| {
            assert!(view.high_watermark >= current.high_watermark, "a consumer has seen it");
            *current = view;
        });
    }

    /// The position in its segment of the batch after the one at `index`, or 0 if there is none; and the
    /// offset after the batch at `index`.
    pub(crate) fn end_of(&self, index: LogIndex) -> Result<(u64, Offset), ReadError> {
        let next = index.next();
        if next > self.last_index() {
            return Ok((0, self.end_offset()));
        }
        if let (Some(entry), Some(offset)) = (self.ring.get(next), self.ring.end_offset(index)) {
            return Ok((entry.place.position, offset));
        }
        let mut end = None;
        walk_indexes(&self.segments, next..next.next(), Access::Pread, |visited, _| {
            end = Some((visited.position, visited.header.base_offset));
            Ok(false)
        })?;
        let (first, last) = (self.first_index(), self.last_index());
        end.ok_or(ReadError::IndexOutOfRange { index: next, first, last })
    }
}
