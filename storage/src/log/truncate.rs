//! Truncates uncommitted batches.

use super::PartitionLog;
use super::append::FailedWrite;
use super::side_files::producers_as_of;
use crate::error::AppendError;
use crate::flush::{FlushItem, SideFileChange};
use crate::ids::LogIndex;
use crate::index::BatchStart;
use crate::segment_header::SEGMENT_HEADER_BYTES;

impl PartitionLog {
    /// Truncates the log at `from`, by starting a new segment there. None of the removed batches may be
    /// committed. Batches written ahead are dropped too. After an error, nothing has changed.
    pub fn truncate(&mut self, from: LogIndex) -> Result<(), AppendError> {
        assert!(from > self.committed, "what is committed is never cut");
        assert!(from <= self.last_index().next(), "a cut lies inside the log");
        if from > self.last_index() && self.unpublished.is_empty() {
            return Ok(());
        }
        let before = from.prev();
        let at = BatchStart {
            position: SEGMENT_HEADER_BYTES,
            index: from,
            offset: self.end_offset_of(before),
            epoch_before: self.epoch_at(before).expect("the batch before a cut is in the log"),
        };
        let first_dropped = self.ring.get(from).map(|entry| entry.place);
        // The producer state is restored from files, which may fail, so it comes first.
        let producers =
            producers_as_of(&self.disk, &self.dir, &self.segments, &self.epochs, before)?;
        self.start_segment(at, 0)?;
        self.unpublished.clear();
        self.failed_write = self.failed_write.map(FailedWrite::leave);
        if let Some(place) = first_dropped {
            let holder =
                self.segments.iter().find(|segment| segment.header.id.segment == place.segment);
            if let Some(segment) = holder {
                segment.index.write().truncate(BatchStart { position: place.position, ..at });
            }
            self.ring.truncate(from);
        }
        self.epochs.truncate(from);
        // After the creation of the segment: until that is durable, the truncated batches are still the log.
        self.save_epochs();
        self.producers = producers;
        self.truncate_transactions(from);
        let gone = SideFileChange::NoProducersFrom(self.replica, from);
        self.flush_items.push(FlushItem::SideFile(gone));
        self.publish_view();
        Ok(())
    }
}
