//! Requests and takes the [`SpareFile`] for the next segment.

use std::sync::Arc;

use super::PartitionLog;
use crate::disk::DiskFile;
use crate::flush::FlushItem;
use crate::ids::FileId;
use crate::paths::segment_path;
use crate::spare_file::SpareFile;

/// How full a segment must be, in quarters, before the next file is requested.
const FULL_QUARTERS: u64 = 3;

impl PartitionLog {
    /// Requests the file for the next segment once the last one is nearly full.
    pub(super) fn ask_for_spare(&mut self) {
        let full = self.last_segment().capacity() / 4 * FULL_QUARTERS;
        if self.spare.is_none() && self.tail.position >= full {
            let id = FileId { replica: self.replica, segment: self.ids.next_segment() };
            let spare = SpareFile::new(id, self.config.segment_bytes);
            self.spare = Some(spare.clone());
            self.flush_items.push(FlushItem::Spare(spare));
        }
    }

    /// The id of the next segment, and its file if one with this capacity is ready.
    pub(super) fn next_file(&mut self, capacity: u64) -> (FileId, Option<Arc<dyn DiskFile>>) {
        if let Some(spare) = self.spare.take() {
            let file = spare.take();
            let fits = file.is_none() || spare.capacity == capacity;
            if fits && self.ids.is_newest(spare.id.segment) {
                return (spare.id, file);
            }
            self.remove_spare(spare.id, file.is_some());
        }
        (FileId { replica: self.replica, segment: self.ids.next_segment() }, None)
    }

    /// Cancels the request, because the log is being closed or replaced.
    pub(super) fn drop_spare(&mut self) {
        if let Some(spare) = self.spare.take() {
            self.remove_spare(spare.id, spare.take().is_some());
        }
    }

    fn remove_spare(&mut self, id: FileId, is_made: bool) {
        if is_made {
            self.flush_items.push(FlushItem::Delete { id, path: segment_path(id) });
        }
    }

    /// Whether the file for the next segment was created.
    #[cfg(test)]
    pub(super) fn has_spare(&self) -> bool {
        self.spare.as_ref().is_some_and(SpareFile::is_made)
    }
}
