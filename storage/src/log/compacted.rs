//! The compacted part of a log: starts and finishes runs of the compaction, and deletes what they replace.

use std::sync::{Arc, Weak};

use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use super::{PartitionLog, best_effort};
use crate::bugs::{Bug, planted};
use crate::compaction::{Compacted, CompactedSet, Compaction, LoadedSet};
use crate::epochs::push_later;
use crate::flush::FlushItem;
use crate::ids::{FileId, Generation, LogIndex, SegmentId};
use crate::paths::{index_file_name, list_file_name};
use crate::segment::Segment;

/// How long replaced segments are kept at most for a reader with an older view, and the replicated log for a
/// follower whose node is away.
const KEPT_MS: i64 = 60_000;
/// How long the replicated log is kept for a follower or a backup that does not advance.
const KEPT_FOR_FOLLOWERS_MS: i64 = 600_000;

/// The compacted part, and the segments that it has replaced.
#[derive(Debug, Default)]
pub(super) struct CompactedPart {
    pub(super) loaded: LoadedSet,
    /// The same segments, shared with readers.
    pub(super) segments: Arc<Vec<Arc<Segment>>>,
    /// The replicated log is no longer needed before this offset.
    pub(super) released: Offset,
    /// The runs whose leftovers are still there, oldest first.
    finished: Vec<FinishedRun>,
    /// See [`PartitionLog::note_backup`].
    backed_up: Option<LogIndex>,
}

#[derive(Debug)]
struct FinishedRun {
    at: Timestamp,
    /// The end of its compacted part.
    end: Offset,
    /// The segments that it has replaced, and their list.
    replaced: Vec<Arc<Segment>>,
    replaced_list: Option<Generation>,
    /// Alive while a reader has a view from before the run.
    readers: Weak<Vec<Arc<Segment>>>,
}

/// How far the followers have the replicated log.
#[derive(Clone, Copy, Debug)]
pub struct Followed {
    pub by_all: LogIndex,
    /// By those whose nodes are not away.
    pub by_living: LogIndex,
}

impl Followed {
    /// No follower lacks anything.
    pub const WHOLLY: Self = Self { by_all: LogIndex(u64::MAX), by_living: LogIndex(u64::MAX) };
}

impl CompactedPart {
    /// The part that a start has found. Nobody reads what it has replaced.
    pub(super) fn new(loaded: LoadedSet) -> Self {
        let segments = Arc::new(loaded.segments.clone());
        let released = loaded.set.end;
        Self { loaded, segments, released, finished: Vec::new(), backed_up: None }
    }

    fn replaced(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.finished.iter().flat_map(|run| &run.replaced)
    }
}

/// What a compaction would find.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct CompactionState {
    /// The size of the compacted part.
    pub clean_bytes: u64,
    /// The size of what can be compacted next.
    pub dirty_bytes: u64,
    /// The timestamp of its first record; `NONE` if there is none.
    pub dirty_since: Timestamp,
    /// The size of the later records, which cannot be compacted yet.
    pub waiting_bytes: u64,
    /// The share of the compacted records that are tombstones and may be removed.
    pub removable: f64,
    /// The offset after the compacted part.
    pub end: Offset,
    /// The offset of the first tombstone in it.
    pub first_tombstone: Option<Offset>,
}

impl PartitionLog {
    /// The state of the compacted part, and of the segments that a run at `now` would add to it: those that
    /// are complete, decided and applied, and whose records are all older than `lag_ms`.
    pub fn compaction_state(&self, now: Timestamp, lag_ms: i64) -> CompactionState {
        let set = &self.compacted.loaded.set;
        let limit = self.compaction_limit(now, lag_ms);
        let mut state = CompactionState {
            clean_bytes: self.compacted.segments.iter().map(|segment| segment.bytes()).sum(),
            dirty_since: Timestamp::NONE,
            end: set.end,
            first_tombstone: set.first_tombstone,
            ..CompactionState::default()
        };
        for segment in self.segments.iter() {
            let index = segment.index.read();
            if index.end().offset <= set.end {
                continue;
            }
            if index.end().offset <= limit {
                state.dirty_bytes += segment.bytes();
                if state.dirty_since == Timestamp::NONE {
                    state.dirty_since = index.first_timestamp();
                }
            } else {
                state.waiting_bytes += segment.bytes();
            }
        }
        // The last record of the log stays, even if it is a tombstone.
        let removable_end = self.state.tombstones_dropped.min(Offset(self.high_watermark().0 - 1));
        let is_removable = set.first_tombstone.is_some_and(|it| it < removable_end);
        if is_removable && set.records > 0 {
            state.removable = set.tombstones as f64 / set.records as f64;
        }
        state
    }

    /// Starts a new segment if the first record of the last one is more than `lag_ms` older than `now`. Only
    /// complete segments are compacted, and without this only the next write would complete it.
    pub fn roll_if_overdue(&mut self, now: Timestamp, lag_ms: i64) {
        if self.active_since.is_some_and(|since| now.0.saturating_sub(since.0) > lag_ms) {
            self.roll("roll a segment that is due for compaction");
        }
    }

    /// Everything before this offset may be compacted.
    fn compaction_limit(&self, now: Timestamp, lag_ms: i64) -> Offset {
        let stable = self.view.read().last_stable_offset;
        let mut limit = self.compacted.loaded.set.end;
        for segment in &self.segments[..self.segments.len() - 1] {
            let index = segment.index.read();
            let end = index.end();
            let is_old = lag_ms == 0 || now.0.saturating_sub(index.max_timestamp().0) >= lag_ms;
            let is_decided = end.offset <= stable && end.index <= self.state.vote.commit.next();
            if !is_decided || !is_old {
                break;
            }
            limit = limit.max(end.offset);
        }
        limit
    }

    /// Starts a run. `None` if there is nothing to compact, or if the log has had an upload.
    pub fn begin_compaction(&self, now: Timestamp, lag_ms: i64) -> Option<Compaction> {
        let limit = self.compaction_limit(now, lag_ms);
        let view = self.view.read();
        if limit <= view.log_start_offset || view.remote.was_used() {
            return None;
        }
        Some(Compaction {
            disk: self.disk.clone(),
            replica: self.replica,
            dir: self.dir.clone(),
            config: self.config,
            view,
            basis: (self.state.generation, self.state.compacted),
            list: self.ids.next_generation(),
            limit,
            dropped: self.state.tombstones_dropped,
            epochs: self.epochs_by_offset(),
        })
    }

    /// Makes the result of a run part of the log. Returns whether it did: not if the log has been replaced
    /// meanwhile, or has had an upload.
    pub fn finish_compaction(&mut self, compacted: Compacted, now: Timestamp) -> bool {
        let Compacted { basis, loaded, .. } = compacted;
        if basis != (self.state.generation, self.state.compacted) || self.remote.index.was_used() {
            for segment in &loaded.segments {
                self.disk.remove(segment.path()).ok();
                self.disk.remove(&self.dir.join(index_file_name(segment.header.id.segment))).ok();
            }
            self.disk.remove(&self.dir.join(list_file_name(loaded.list))).ok();
            return false;
        }
        // The replicated log must not end before the compacted part does, even after a power failure.
        self.sync_what_is_in_memory();
        let end = loaded.set.end;
        let tombstones_from = loaded.set.tombstones_from();
        self.state.compacted = Some(loaded.list);
        if !planted(Bug::CompactedPartUnnamed) {
            self.save_state();
        }
        let old = std::mem::replace(&mut self.compacted, CompactedPart::new(loaded));
        self.compacted.released = old.released;
        self.compacted.finished = old.finished;
        self.compacted.backed_up = old.backed_up;
        let replaced = old.segments.to_vec();
        let readers = Arc::downgrade(&old.segments);
        let replaced_list = basis.1;
        self.compacted.finished.push(FinishedRun {
            at: now,
            end,
            replaced,
            replaced_list,
            readers,
        });
        if let Some(list) = replaced_list {
            self.delete_list(list);
        }
        let segments = self.compacted.segments.clone();
        self.view.update(|view| {
            view.compacted = segments;
            view.compacted_end = end;
            view.tombstones_from = tombstones_from;
        });
        true
    }

    /// Notes that the next backup needs the batches after `index`. They are kept as for a follower, since the
    /// backup would otherwise copy the whole log after each compaction.
    pub fn note_backup(&mut self, index: LogIndex) {
        self.compacted.backed_up = Some(index);
    }

    /// The index after which batches are kept for a backup. `None` if some are gone already, or if the
    /// compacted part that replaces them is smaller.
    fn kept_for_backup(&self) -> Option<LogIndex> {
        let index = self.compacted.backed_up.filter(|it| self.first_index().prev() <= *it)?;
        let set = &self.compacted.loaded.set;
        let ends = self.segments.iter().map(|segment| segment.index.read().end());
        let kept = ends.filter(|end| end.index.prev() > index && end.offset <= set.end);
        (kept.map(|end| end.position).sum::<u64>() < set.bytes()).then_some(index)
    }

    /// Deletes what earlier runs have replaced, once no reader can be about to open it and no follower
    /// fetches it. The replicated log is kept for a while where a follower lacks it, if there is space.
    pub fn release_compacted(&mut self, now: Timestamp, followed: Followed) {
        self.limit_holds();
        let is_crowded = self.is_crowded();
        let backed_up = self.kept_for_backup();
        // A reader that comes too late tries again.
        let kept_ms_max = if self.disk.is_tight() { 0 } else { KEPT_MS };
        let mut replaced = Vec::new();
        let mut released = self.compacted.released;
        for run in &mut self.compacted.finished {
            let kept_ms = now.0.saturating_sub(run.at.0);
            let is_recent = kept_ms < kept_ms_max;
            if is_recent && run.readers.strong_count() > 0 {
                break;
            }
            if self.holds.iter().all(|hold| hold.list != run.replaced_list) {
                replaced.append(&mut run.replaced);
            }
            if is_crowded || kept_ms >= KEPT_FOR_FOLLOWERS_MS {
                released = released.max(run.end);
                continue;
            }
            let needed = if is_recent { followed.by_all } else { followed.by_living };
            let needed = backed_up.map_or(needed, |index| needed.min(index));
            let ends = self.segments.iter().map(|segment| segment.index.read().end());
            let passed = ends.take_while(|it| it.offset <= run.end && it.index.prev() <= needed);
            released = passed.last().map_or(released, |it| released.max(it.offset));
        }
        self.compacted.finished.retain(|run| run.end > released || !run.replaced.is_empty());
        for segment in replaced {
            self.delete_segment(&segment);
        }
        self.compacted.released = released;
        self.advance_floor();
    }

    /// Applies a committed `DropTombstones`: from the next run on, tombstones before `offset` are removed.
    ///
    /// A tombstone may only go if no replica has an earlier record of its key any more: otherwise a consumer
    /// that changes replicas could see the record, and never its deletion. So the leader proposes this when
    /// all replicas have compacted up to `offset`, and `delete.retention.ms` has passed since.
    pub fn drop_tombstones(&mut self, offset: Offset) {
        if offset > self.state.tombstones_dropped {
            self.state.tombstones_dropped = offset;
            self.save_state();
            self.view.update(|view| view.tombstones_dropped = offset);
        }
    }

    /// The leader epochs with their first offsets, from the log start on. Raft's list begins where the
    /// replicated log does, and consumers ask for earlier epochs, too.
    pub(super) fn epochs_by_offset(&self) -> Vec<(LeaderEpoch, Offset)> {
        let mut epochs = self.remote.index.epochs().to_vec();
        push_later(&mut epochs, self.compacted.loaded.set.epochs.iter().copied());
        let before = (self.epochs.start().1, self.segments[0].header.base_offset);
        let starts = self.epochs.starts().iter().map(|start| (start.epoch, start.first_offset));
        push_later(&mut epochs, std::iter::once(before).chain(starts));
        epochs
    }

    /// Deletes the compacted segments before the log start.
    pub(super) fn delete_compacted(&mut self) {
        let log_start = self.state.log_start.offset;
        let set = &mut self.compacted.loaded.set;
        let gone = (0..set.segments.len()).take_while(|at| set.end_of(*at) <= log_start).count();
        if gone == 0 {
            return;
        }
        set.segments.drain(..gone);
        let deleted: Vec<_> = self.compacted.loaded.segments.drain(..gone).collect();
        self.compacted.segments = Arc::new(self.compacted.loaded.segments.clone());
        let segments = self.compacted.segments.clone();
        self.view.update(|view| view.compacted = segments);
        for segment in deleted {
            self.delete_segment(&segment);
        }
    }

    /// Deletes the compacted part of a topic that has become tiered, once local retention keeps none of it.
    pub(super) fn delete_uploaded_compacted(&mut self) {
        let released = self.remote.released;
        let is_released = released > Offset::ZERO && released >= self.compacted.loaded.set.end;
        let Some(list) = self.state.compacted.filter(|_| is_released) else { return };
        if let error @ Err(_) = self.save_remote() {
            self.is_deletion_blocked = true;
            return best_effort(error, "save the remote index", &self.dir);
        }
        self.state.compacted = None;
        self.save_state();
        self.replace_compacted(None, Offset::ZERO);
        self.delete_list(list);
        self.view.update(|view| {
            view.compacted = Arc::default();
            view.compacted_end = Offset::ZERO;
            view.tombstones_from = Offset::ZERO;
        });
    }

    /// The list of the compacted part, if there is one.
    pub(crate) fn compacted_set(&self) -> Option<CompactedSet> {
        self.state.compacted.map(|_| self.compacted.loaded.set.clone())
    }

    /// The segments of the compacted part, and those of earlier ones that are not deleted yet.
    pub(crate) fn compacted_segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.compacted.segments.iter().chain(self.compacted.replaced())
    }

    /// The size of the segments that this replica itself no longer needs.
    pub(super) fn obsolete_bytes(&self) -> u64 {
        let ends_by = |offset: Offset| {
            move |segment: &&Arc<Segment>| segment.index.read().end().offset <= offset
        };
        let log_start = self.state.log_start.offset;
        let replicated =
            ends_by(log_start.max(self.compacted.loaded.set.end).max(self.remote.released));
        let replicated = self.segments.iter().take_while(replicated);
        let compacted = self.compacted.segments.iter().take_while(ends_by(log_start));
        replicated.chain(compacted).chain(self.compacted.replaced()).map(|it| it.bytes()).sum()
    }

    /// Replaces the compacted part with that of a snapshot.
    pub(super) fn replace_compacted(&mut self, loaded: Option<LoadedSet>, dropped: Offset) {
        let list = loaded.as_ref().map(|loaded| loaded.list);
        let former = std::mem::replace(&mut self.state.compacted, list);
        self.state.tombstones_dropped = dropped.max(self.state.tombstones_dropped);
        let part = CompactedPart::new(loaded.unwrap_or_default());
        let old = std::mem::replace(&mut self.compacted, part);
        for segment in old.replaced().chain(old.segments.iter()) {
            self.delete_segment(segment);
        }
        if let Some(list) = former {
            self.delete_list(list);
        }
    }

    fn delete_segment(&mut self, segment: &Segment) {
        let id = segment.header.id;
        let path = segment.path().clone();
        self.flush_items.push(FlushItem::Delete { id, path });
    }

    /// Deletes a list after the row that no longer names it.
    fn delete_list(&mut self, list: Generation) {
        // The id only has to be unique.
        let id = FileId { replica: self.replica, segment: SegmentId(u64::MAX - u64::from(list.0)) };
        self.flush_items.push(FlushItem::Delete { id, path: self.dir.join(list_file_name(list)) });
    }
}
