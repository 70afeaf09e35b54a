//! Continues a damaged log from its intact part, after an operator has accepted the loss of the rest.
//!
//! As in every truncation, a new segment ends the older ones, and no byte of them is overwritten.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::control::InternalKind;

use super::tail::highest_end;
use super::{Chain, Found, RecoverError, Recovery, RecoveryReport, scan_batches};
use crate::compaction::LoadedSet;
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::ids::{LogIndex, Place, ReplicaId, SegmentId};
use crate::index::{BatchStart, SegmentIndex};
use crate::log::{PartitionLog, open_remote};
use crate::paths::parse_segment_file_name;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::state::ReplicaState;

/// A log that is out of service. The fields are the arguments of [`PartitionLog::recover`].
#[derive(Debug)]
pub struct DamagedLog {
    pub disk: Arc<dyn Disk>,
    pub replica: ReplicaId,
    pub config: LogConfig,
    pub state: ReplicaState,
    pub durable: BTreeMap<SegmentId, u64>,
}

/// The end of the intact part of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntactPart {
    /// The index of the last intact batch.
    pub last_index: LogIndex,
    /// The epoch of that batch.
    pub epoch: LeaderEpoch,
    /// The offset after that batch.
    pub end_offset: Offset,
    /// The offset after the last batch that is committed according to the row, which may lag.
    pub high_watermark: Offset,
    /// The highest offset that the row and the readable headers show, including those after the damage. The
    /// headers are not verified, so it is only an estimate of where the log ended.
    pub estimated_end: Offset,
    /// The position after the last intact batch, for [`recover_cut`](crate::wal::recover_cut).
    pub place: Place,
    /// It contains a membership change that the row lacks, so the log may have more members than it names.
    pub has_unapplied_change: bool,
}

impl DamagedLog {
    fn recovery(&self) -> Recovery<'_> {
        Recovery {
            disk: self.disk.clone(),
            replica: self.replica,
            config: self.config,
            state: self.state.clone(),
            durable: &self.durable,
            report: RecoveryReport::default(),
            flush_items: Vec::new(),
            compacted: LoadedSet::default(),
        }
    }

    /// Verifies every batch up to the first damage, and changes nothing. `None` if the damage is before the
    /// start of the log or the end of its compacted part, so that the log cannot continue there.
    pub fn intact_part(&self) -> Result<Option<IntactPart>, RecoverError> {
        let mut recovery = self.recovery();
        recovery.open_compacted()?;
        open_remote(&*self.disk, &recovery.dir(), &self.state)?;
        let start = self.state.log_start;
        let mut end: Option<(SegmentId, BatchStart)> = None;
        let uncommitted = self.state.vote.commit.next();
        let mut high_watermark = Offset::ZERO;
        let mut has_unapplied_change = false;
        let segments = recovery.readable_segments()?;
        let estimated_end = recovery.estimate_end(&segments);
        for (found, limit) in recovery.effective(segments).0 {
            let joins = match end {
                Some((_, end)) => matches!(recovery.joins(&found.header, end), Ok(true)),
                None => found.header.base_index <= start.first_index,
            };
            if !joins {
                break;
            }
            let file = recovery.open(found.header.id)?;
            let mut index = SegmentIndex::new(&found.header, self.config.index_interval_bytes);
            let committed_limit = Some(limit.map_or(uncommitted, |it| it.min(uncommitted)));
            scan_batches(&mut index, &file, found.length, committed_limit, 0, &self.state.epochs)?;
            if index.end().index <= uncommitted {
                high_watermark = index.end().offset;
            }
            scan_batches(&mut index, &file, found.length, limit, 0, &self.state.epochs)?;
            has_unapplied_change |= index.internal_between(0, u64::MAX).iter().any(|batch| {
                batch.index >= uncommitted
                    && matches!(batch.kind, InternalKind::ConfChange | InternalKind::ConfChangeV2)
            });
            end = Some((found.header.id.segment, index.end()));
            if limit != Some(index.end().index) {
                break;
            }
        }
        let offset_min = start.offset.max(recovery.compacted.set.end);
        let end = end.filter(|(_, end)| end.index >= start.first_index && end.offset >= offset_min);
        Ok(end.map(|(segment, end)| IntactPart {
            last_index: end.index.prev(),
            epoch: end.epoch_before,
            end_offset: end.offset,
            high_watermark: high_watermark.max(offset_min),
            estimated_end,
            place: Place { segment, position: end.position },
            has_unapplied_change,
        }))
    }

    /// Returns [`IntactPart::estimated_end`] without a search for the intact part.
    pub fn estimated_end(&self) -> Result<Offset, RecoverError> {
        let recovery = self.recovery();
        Ok(recovery.estimate_end(&recovery.readable_segments()?))
    }

    /// Changes the row so that it names a segment that will never exist. With that row, the log is damaged
    /// whatever [`DamagedLog::cut`] does to its files. With the old one, it could open after a crash, shorter
    /// and without a sign of the loss, and a single voter would assign the discarded offsets again.
    pub fn begin_cut(&mut self) -> Result<(), RecoverError> {
        let recovery = self.recovery();
        // The row is about to say that they are durable.
        for found in recovery.readable_segments()? {
            recovery.open(found.header.id)?.file.sync()?;
        }
        let segment = recovery.unused_segment()?;
        self.state.durable = Some(Place { segment, position: SEGMENT_HEADER_BYTES });
        Ok(())
    }

    /// Opens the log so that it ends after `intact`. **The segments after that are deleted.** The row of
    /// [`DamagedLog::begin_cut`] must be durable, and the caller must save that of the result.
    pub fn cut(&self, intact: IntactPart) -> Result<PartitionLog, RecoverError> {
        let mut recovery = self.recovery();
        let last = intact.last_index;
        let segment = recovery.unused_segment()?;
        let position = SEGMENT_HEADER_BYTES;
        let offset = intact.end_offset;
        let epoch_before = intact.epoch;
        let end = BatchStart { position, index: last.next(), offset, epoch_before };
        recovery.create(&mut Chain::default(), segment, end)?;

        // What is known about the discarded segments would make them count as damage again.
        let nothing = BTreeMap::new();
        let mut recovery = Recovery { durable: &nothing, ..recovery };
        let state = &mut recovery.state;
        state.durable = Some(Place { segment, position });
        state.vote.commit = state.vote.commit.min(last);
        state.has_parted = false;
        let current = state.memberships.pop();
        state.memberships.retain(|(from, _)| *from < last);
        state.memberships.extend(current.map(|(from, members)| (from.min(last), members)));
        let (log, report) = recovery.run()?;
        if report.lost_producers {
            log.accept_lost_producers()?;
        }
        Ok(log)
    }
}

impl Recovery<'_> {
    /// See [`IntactPart::estimated_end`]. Reads only the segment with the highest offsets.
    fn estimate_end(&self, segments: &[Found]) -> Offset {
        let newest_epoch = self.state.epochs.starts().last();
        let by_row = newest_epoch.map_or(Offset::ZERO, |start| start.first_offset);
        let Some(last) = segments.iter().max_by_key(|found| found.header.base_offset) else {
            return by_row;
        };
        let base = last.header.base_offset;
        // An unreadable sector after the damage must not cost the intact part.
        let by_headers =
            self.open(last.header.id).and_then(|it| highest_end(it, last.length, base));
        by_headers.unwrap_or(base).max(by_row)
    }

    /// An id above those of all segments that exist or are known to have existed.
    fn unused_segment(&self) -> Result<SegmentId, RecoverError> {
        let names = self.disk.list(&self.dir())?;
        let listed = names.iter().filter_map(|name| parse_segment_file_name(name)).max();
        Ok(listed.max(self.newest_durable()).unwrap_or_default().next())
    }
}
