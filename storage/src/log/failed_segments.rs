//! Segments whose creation failed, but which may exist nevertheless.
//!
//! A segment ends where a newer one starts, and recovery identifies a segment only by its header. Suppose
//! that a creation fails although the header was written, and the log continues in an older segment. Then
//! recovery would end the log at the failed segment, and acknowledged batches would be lost. The same could
//! happen after the file was removed, if a power failure undoes the removal. As long as the log does not
//! continue, there is no danger: a segment that starts at the end is empty, and one that starts earlier
//! truncates only what raft has discarded.
//!
//! **Invariant:** before a batch is written or another segment is started, the removal of every failed
//! attempt is queued for the flusher. So it is durable before anything later is acknowledged.

use std::io;

use super::PartitionLog;
use crate::disk::{Disk, ignore_missing};
use crate::flush::FlushItem;
use crate::ids::FileId;
use crate::paths::segment_path;

/// The failed segments since the log last continued. At most one file is left, however many there were.
#[derive(Debug, Default)]
pub(super) struct FailedSegments {
    /// A segment that could not be removed.
    stray: Option<FileId>,
    /// Some were removed, but the directory is not synced yet.
    removed: bool,
}

impl FailedSegments {
    /// Handles a failed creation of a segment.
    pub(super) fn failed(&mut self, disk: &dyn Disk, id: FileId) {
        self.removed = true;
        self.stray = Some(id);
        if let Err(error) = self.clear_away(disk) {
            tracing::warn!(segment = %id.segment, %error, "cannot remove a failed segment");
        }
    }

    /// Removes the remaining file before another attempt.
    pub(super) fn clear_away(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if let Some(id) = self.stray {
            ignore_missing(disk.remove(&segment_path(id)))?;
            self.stray = None;
        }
        Ok(())
    }
}

impl PartitionLog {
    /// Makes sure that failed segments never count, because the log continues without them.
    pub(super) fn remove_failed_segments(&mut self) {
        let FailedSegments { stray, removed } = std::mem::take(&mut self.failed_segments);
        if let Some(id) = stray {
            self.flush_items.push(FlushItem::Delete { id, path: segment_path(id) });
        }
        if removed {
            // This is only to sync the directory.
            let file = self.active.file.clone();
            self.flush_items.push(FlushItem::Sync { file, dir: self.dir.clone() });
        }
    }
}
