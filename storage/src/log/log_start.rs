//! Advances the log start and deletes the segments before it.

use std::sync::Arc;

use vltava_protocol::ids::Offset;

use super::{PartitionLog, best_effort, log_start_forgotten, newest_snapshot};
use crate::flush::FlushItem;
use crate::ids::LogIndex;
use crate::paths::index_file_name;

impl PartitionLog {
    /// Applies a committed `LogStart` at `index`: nothing before `offset` can be read any more, and whole
    /// segments before it are deleted. An offset below the current start changes nothing.
    pub fn apply_log_start(&mut self, index: LogIndex, offset: Offset) {
        assert!(index <= self.committed, "only what is committed is applied");
        assert!(offset <= self.high_watermark(), "a log starts where it is committed");
        self.floor_limit = self.floor_limit.max(index);
        if offset > self.state.log_start.offset {
            self.state.log_start.offset = offset;
            self.remote.index.trim(offset);
            let last_stable_offset = self.stable_offset(self.high_watermark());
            self.view.update(|view| {
                view.log_start_offset = offset;
                view.remote = self.remote.index.clone();
                view.last_stable_offset = last_stable_offset;
            });
            if !log_start_forgotten() {
                self.save_state();
            }
        }
        self.advance_floor();
    }

    /// Applies a log start that the leader has committed, before this log has its entry: on a full disk, the
    /// batches before that entry may not fit. Only whole segments whose batches are all applied are deleted,
    /// so the start stays within what survives a crash. Returns the new start, if it has changed.
    ///
    /// A log with remote segments ignores this, because its start decides which uploads it accepts.
    pub fn follow_log_start(&mut self, committed_start: Offset) -> Option<Offset> {
        if self.remote.index.was_used() {
            return None;
        }
        let applied = self.state.vote.commit;
        let ends = self.segments.iter().map(|segment| segment.index.read().end());
        let offset = ends
            .take_while(|end| end.offset <= committed_start && end.index <= applied.next())
            .last()?
            .offset;
        let has_moved = offset > self.state.log_start.offset;
        // An earlier call may have kept segments, even before a restart.
        if !has_moved && offset <= self.segments[0].header.base_offset {
            return None;
        }
        // The segments that a producer snapshot covers go first, because there may be no space for another.
        if let Ok(Some((covered, _))) =
            newest_snapshot(&self.disk, &self.dir, &self.epochs, applied)
        {
            self.apply_log_start(covered, offset);
        }
        self.apply_log_start(applied, offset);
        has_moved.then_some(offset)
    }

    /// Deletes whole segments before the log start, up to the last applied one, and those that the compacted
    /// part or remote segments replace. Segments that must be kept for now (see [`PartitionLog::hold_for`],
    /// or because a side file could not be written) are deleted by a later call.
    pub fn advance_floor(&mut self) {
        self.is_deletion_blocked = false;
        self.limit_holds();
        if !self.holds.is_empty() {
            return;
        }
        if self.end_offset() <= self.state.log_start.offset {
            self.roll("roll a segment whose records are all deleted");
        }
        self.delete_compacted();
        self.delete_uploaded_compacted();
        // The local records must not have a gap after a compacted part.
        let released = if self.state.compacted.is_some() {
            self.compacted.released
        } else {
            self.remote.released
        };
        let offset = self.state.log_start.offset;
        let is_replaced = released > offset;
        let applied = self.state.vote.commit;
        let gone = self
            .segments
            .iter()
            .take(self.segments.len() - 1)
            .take_while(|segment| {
                let end = segment.index.read().end();
                end.offset <= offset && end.index <= self.floor_limit.next()
                    || is_replaced && end.offset <= released && end.index <= applied.next()
            })
            .count();
        if gone == 0 {
            return;
        }
        // The state of producers outlives their batches. After the deletion, only a snapshot has it, so
        // without one the segments are kept. The same applies to the remote index.
        let floor = self.segments[gone].header.base_index.prev();
        if let Err(error) = self.save_remote().and_then(|()| self.keep_producers(floor)) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot write a producer snapshot or the remote index; keeping the deleted segments");
            self.is_deletion_blocked = true;
            // On a full disk, removing these files makes room for it; they would be deleted with their
            // segments anyway.
            for segment in &self.segments[..gone] {
                let index = self.dir.join(index_file_name(segment.header.id.segment));
                self.disk.remove(&index).ok();
            }
            return;
        }
        let dropped: Vec<_> = Arc::make_mut(&mut self.segments).drain(..gone).collect();
        let first = self.segments[0].header;
        assert!(first.base_index <= self.committed.next(), "nothing uncommitted goes");
        self.state.log_start.first_index = first.base_index;
        self.state.log_start.epoch_before = first.epoch_before;
        self.epochs.advance(first.base_index);
        self.state.epochs = self.epochs.for_row();
        self.ring.drop_to(first.base_index.prev());
        self.rolled.retain(|left| left.header.base_index >= first.base_index);
        self.save_state();
        for segment in dropped {
            let id = segment.header.id;
            let path = segment.path().clone();
            self.flush_items.push(FlushItem::Delete { id, path });
        }
        let segments = self.segments.clone();
        self.view.update(|view| {
            view.first_index = first.base_index;
            view.segments = segments;
        });
    }

    /// Whether the last [`PartitionLog::advance_floor`] kept segments, because it could not write a producer
    /// snapshot or the remote index.
    pub fn is_deletion_blocked(&self) -> bool {
        self.is_deletion_blocked
    }

    /// Starts a new segment if the last one has records, so that they can be deleted or compacted.
    pub(super) fn roll(&mut self, what: &str) {
        let has_records = self.end_offset() > self.last_segment().header.base_offset;
        if has_records && self.unpublished.is_empty() && self.failed_write.is_none() {
            let started = self.start_segment(self.tail, 0);
            best_effort(started, what, &self.dir);
            self.publish_view();
        }
    }
}
