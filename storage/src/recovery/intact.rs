//! Reads the intact part of a damaged log: everything before the first damage.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, Offset};

use super::{Found, RecoverError, Recovery, RecoveryReport};
use crate::compaction::LoadedSet;
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::ids::{FileId, LogIndex, Place, ReplicaId, SegmentId};
use crate::log::open_remote;
use crate::paths::parse_segment_file_name;
use crate::read_view::ReadView;
use crate::segment::Segment;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::state::ReplicaState;

impl ReadView {
    /// The part of the log before `damage`, the position reported by its recovery. The other arguments are
    /// the same as for the recovery. All of it counts as committed, so use this only for a log without other
    /// replicas.
    pub fn before_damage(
        disk: Arc<dyn Disk>,
        replica: ReplicaId,
        config: LogConfig,
        state: ReplicaState,
        durable: &BTreeMap<SegmentId, u64>,
        damage: Place,
    ) -> Result<Self, RecoverError> {
        let report = RecoveryReport::default();
        let flush_items = Vec::new();
        let compacted = LoadedSet::default();
        Recovery { disk, replica, config, state, durable, report, flush_items, compacted }
            .intact(damage)
    }
}

impl Recovery<'_> {
    fn intact(mut self, damage: Place) -> Result<ReadView, RecoverError> {
        self.open_compacted()?;
        let remote = open_remote(&*self.disk, &self.dir(), &self.state)?;
        let start = self.state.log_start;
        let (kept, _) = self.effective(self.readable_segments()?);
        let mut segments: Vec<Arc<Segment>> = Vec::new();
        for (mut found, limit) in kept {
            let id = found.header.id.segment;
            let joins = match segments.last() {
                Some(last) => {
                    matches!(self.joins(&found.header, last.index.read().end()), Ok(true))
                }
                None => found.header.base_index <= start.first_index,
            };
            let first_batch = Place { segment: id, position: SEGMENT_HEADER_BYTES };
            if !joins || damage < first_batch {
                break;
            }
            if id == damage.segment {
                found.length = found.length.min(damage.position);
            }
            let file = self.open(found.header.id)?;
            let index = self.scan(&found, &file, limit, self.durable(id))?.index;
            let is_whole = limit == Some(index.end().index);
            let capacity = self.config.segment_bytes.max(found.length);
            let segment = Segment::new(self.disk.clone(), &file, found.header, capacity, index);
            segments.push(Arc::new(segment));
            if !is_whole {
                break;
            }
        }
        let compacted = self.compacted;
        let end = segments.last().map(|last| last.index.read().end());
        let end_offset = end.map_or(start.offset, |end| end.offset.max(start.offset));
        Ok(ReadView {
            segments: Arc::new(segments),
            compacted: Arc::new(compacted.segments),
            compacted_end: compacted.set.end,
            tombstones_from: compacted.set.tombstones_from(),
            tombstones_dropped: self.state.tombstones_dropped,
            remote,
            log_start_offset: start.offset,
            high_watermark: end_offset,
            last_stable_offset: end_offset,
            log_end_offset: end_offset,
            leader_epoch: LeaderEpoch(self.state.vote.term as i32),
            first_index: start.first_index,
            committed: end.map_or(LogIndex(0), |end| end.index.prev()),
            recent: Place { segment: SegmentId(u64::MAX), position: 0 },
            kept_from: Offset(i64::MAX),
            is_damaged: true,
        })
    }

    /// The segments of the row's generation with intact headers.
    pub(super) fn readable_segments(&self) -> Result<Vec<Found>, RecoverError> {
        let mut names = self.disk.list(&self.dir())?;
        names.sort();
        let mut segments = Vec::new();
        for segment in names.iter().filter_map(|name| parse_segment_file_name(name)) {
            let id = FileId { replica: self.replica, segment };
            let (header, length) = self.header(id)?;
            let header = header.ok().filter(|header| header.id == id);
            let header = header.filter(|header| header.generation == self.state.generation);
            segments.extend(header.map(|header| Found { header, length }));
        }
        Ok(segments)
    }
}
