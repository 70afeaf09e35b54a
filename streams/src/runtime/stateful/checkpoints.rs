//! Decides when a task's checkpoint advances, when its rows spill, and when they are loaded.

use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Instant;

use vltava_protocol::ids::{Offset, TopicPartition};

use super::execution::Execution;
use crate::bugs::{Bug, planted};
use crate::log_access::{PartitionAccess, Position};
use crate::runtime::Spawner;
use crate::runtime::checkpointer::{Checkpointer, Progress, ROWS_MAX};
use crate::runtime::shared::Shared;
use crate::runtime::task_status::CheckpointStatus;
use crate::state::checkpoint::{Checkpoint, CheckpointError, Mark};
use crate::state::store::StateStore;
use crate::state::store::budget::{Share, Sizes};

/// A reason to delete a checkpoint.
pub(super) const NO_REPLICA: &str = "this node has no replica of the changelog";
pub(super) const PASSED: &str = "the start of the changelog has passed it";

/// What a task knows about its checkpoint and its memory.
pub(super) struct Checkpoints {
    /// `None` if the node has no disk for state.
    writer: Option<Checkpointer>,
    share: Share,
    sizes: Sizes,
    /// The checkpoint as of the end of the last turn.
    progress: Progress,
    /// The end of the committed entries that the task has applied. `None` until a replay starts.
    committed: Option<Position>,
    /// The end of the last mark that was requested, and the bytes of the committed entries since.
    requested: Offset,
    new_bytes: usize,
    /// A compaction waits for the checkpoint to pass this offset.
    awaited: Option<Offset>,
    /// The task is over its budget, and the checkpoint lacks rows that it could drop.
    must_wait: bool,
    has_spilled: bool,
}

/// What a checkpoint needs to know about its changelog.
#[derive(Clone, Copy)]
pub(super) struct LogStatus<'a> {
    pub(super) bytes: usize,
    /// The first entry whose outputs may be undelivered.
    pub(super) undelivered: Option<Offset>,
    /// The changelog, if it is being replayed.
    pub(super) replayed: Option<&'a dyn PartitionAccess>,
}

impl Checkpoints {
    pub(super) fn new(
        pipeline: &Arc<Shared>,
        tp: &TopicPartition,
        log: &Arc<dyn PartitionAccess>,
        threads: &Spawner,
    ) -> Self {
        Self {
            writer: Checkpointer::start(pipeline, tp, log, threads),
            share: Share::new(threads.state()),
            sizes: threads.state().sizes(),
            progress: Progress::default(),
            committed: None,
            requested: Offset::ZERO,
            new_bytes: 0,
            awaited: None,
            must_wait: false,
            has_spilled: false,
        }
    }

    /// The checkpoint at which a replay can start. It does not advance until the replay does.
    pub(super) fn halt(&mut self, waker: &Waker) -> Poll<Option<Checkpoint>> {
        let Some(writer) = &mut self.writer else { return Poll::Ready(None) };
        self.progress = std::task::ready!(writer.halt(waker));
        self.requested = self.end().unwrap_or_default();
        self.new_bytes = 0;
        Poll::Ready(self.progress.saved.clone())
    }

    /// Records that the task has applied committed entries of this size, up to `end`.
    pub(super) fn on_committed(&mut self, end: Position, bytes: usize) {
        self.committed = Some(end);
        self.new_bytes += bytes;
    }

    pub(super) fn on_rows_dropped(&mut self) {
        self.committed = None;
        self.awaited = None;
        self.must_wait = false;
        // The files of a discarded checkpoint are deleted only when nothing refers to its tree.
        self.progress.saved = None;
        self.share.set_used(0);
    }

    pub(super) fn on_read_error(&self, error: &CheckpointError, now: Instant) {
        if let Some(writer) = &self.writer {
            writer.on_read_error(self.progress.generation, error, now);
        }
    }

    pub(super) fn discard(&mut self, reason: &str) {
        self.writer.iter().for_each(|writer| writer.discard(reason));
        self.progress.saved = None;
    }

    /// Whether the task must not add to its state until the checkpoint has advanced.
    pub(super) fn must_wait(&self) -> bool {
        self.must_wait
    }

    /// Whether the changelog can be deleted before an offset without making the checkpoint useless. If not,
    /// the checkpoint advances at once.
    pub(super) fn has_passed(&mut self, offset: Offset) -> bool {
        self.awaited = self.end_on_disk().is_some_and(|end| end <= offset).then_some(offset);
        self.awaited.is_none()
    }

    /// Discards the checkpoint if the changelog starts at or after its end.
    pub(super) fn discard_if_passed(&mut self, log_start: Offset) {
        if self.end_on_disk().is_some_and(|end| end <= log_start)
            && !planted(Bug::PassedCheckpointContinued)
        {
            self.discard(PASSED);
        }
    }

    /// The end of the checkpoint now, if there is one.
    pub(super) fn end_on_disk(&self) -> Option<Offset> {
        Some(self.writer.as_ref()?.progress().saved?.mark.end.offset)
    }

    /// The end of the checkpoint as of the last turn, if there is one.
    pub(super) fn end(&self) -> Option<Offset> {
        self.progress.saved.as_ref().map(|saved| saved.mark.end.offset)
    }

    /// Spills rows if the task is over its budget, and loads some if there is room and `may_load`. Returns
    /// whether it has loaded any.
    fn balance(&mut self, rows: &mut StateStore, committed: Offset, may_load: bool) -> bool {
        let used = |rows: &StateStore| {
            rows.memory_bytes().max(if rows.is_loading() { rows.loaded_bytes() } else { 0 })
        };
        self.share.set_used(used(rows));
        let is_exceeded = self.share.is_exceeded();
        self.has_spilled |= is_exceeded;
        if let Some(saved) = &self.progress.saved
            && (is_exceeded || !rows.is_in_memory() && !rows.is_loading())
        {
            rows.spill(saved);
            self.share.set_used(used(rows));
        }
        // Only the first spill needs all entries. Later, the uncommitted ones are not worth a wait: they are
        // few.
        let awaited = if rows.is_in_memory() { rows.entry() } else { committed };
        self.must_wait = self.share.is_exceeded() && self.end().is_none_or(|end| end < awaited);
        if !may_load || is_exceeded || rows.is_in_memory() {
            return false;
        }
        let needed = rows.loaded_bytes().max(rows.memory_bytes());
        if !rows.is_loading() && !self.share.try_reserve(needed, self.has_spilled) {
            return false;
        }
        rows.load_some(self.sizes.load_slice());
        true
    }

    /// Whether the checkpoint has not reached the last requested mark.
    fn is_pending(&self) -> bool {
        self.end().unwrap_or_default() < self.requested
    }

    /// Whether the checkpoint should advance to the committed entries now.
    fn is_due(&self, rows: &StateStore, committed: Offset, log_bytes: usize) -> bool {
        if committed <= self.requested {
            return false;
        }
        let is_awaited = self.awaited.is_some_and(|offset| self.requested <= offset);
        let is_wanted =
            self.end().is_some() || self.sizes.needs_checkpoint(rows.bytes(), log_bytes);
        let is_old = self.new_bytes >= self.sizes.interval(rows.bytes())
            || committed >= self.requested + ROWS_MAX;
        self.must_wait && !self.is_pending() || is_awaited || is_wanted && is_old
    }

    /// Keeps the checkpoint close to the task, and the task within its budget. Returns `false` if the task
    /// has spilled rows to a checkpoint that was discarded.
    pub(super) fn maintain(
        &mut self,
        cx: &mut Execution,
        log: LogStatus<'_>,
        waker: &Waker,
    ) -> bool {
        let Some(writer) = &self.writer else { return true };
        let progress = writer.progress();
        let Some(committed) = self.committed else {
            cx.inputs.first().set_checkpoint(CheckpointStatus::default());
            return true;
        };
        let former = std::mem::replace(&mut self.progress, progress);
        if self.progress.generation != former.generation {
            self.requested = Offset::ZERO;
            self.new_bytes = log.bytes;
            if !cx.task.state().is_in_memory() {
                return false;
            }
        }
        let rows = cx.task.state();
        if let Some(reason) = self.why_useless(rows, log) {
            self.discard(reason);
            return true;
        }
        let has_waited = self.must_wait;
        let may_load = cx.inputs.first().restoring().is_none();
        let has_loaded = self.balance(rows, committed.offset, may_load);
        if has_loaded || has_waited && !self.must_wait {
            waker.wake_by_ref();
        }
        let Some(writer) = &self.writer else { return true };
        if self.is_due(rows, committed.offset, log.bytes) {
            let outputs_from = log.undelivered.unwrap_or(committed.offset).min(committed.offset);
            let mark = Mark { end: committed, outputs_from, log_bytes: log.bytes };
            writer.request(self.progress.generation, mark, rows.bytes());
            self.requested = committed.offset;
            self.new_bytes = 0;
        }
        cx.inputs.first().set_checkpoint(self.status(committed.offset));
        true
    }

    fn status(&self, committed: Offset) -> CheckpointStatus {
        let Progress { error, is_blocked, merge_shortage, .. } = &self.progress;
        let (error, is_blocked) = match (error, merge_shortage) {
            (Some(error), _) if self.is_pending() => (Some(error.clone()), *is_blocked),
            (_, Some(it)) => (Some(format!("cannot merge its checkpoint: {it}").into()), true),
            _ => (None, false),
        };
        CheckpointStatus { rest: self.end().map(|end| committed.0 - end.0), error, is_blocked }
    }

    /// Whether the task reads rows from its checkpoint, or is about to.
    fn is_needed(&self, rows: &StateStore) -> bool {
        !rows.is_in_memory() || self.must_wait
    }

    fn why_useless(&self, rows: &StateStore, log: LogStatus<'_>) -> Option<&'static str> {
        let end = self.end()?;
        if !self.is_needed(rows) && rows.bytes() < self.sizes.state_min / 2 {
            return Some("the state is small");
        }
        let Progress { is_blocked, merge_shortage, saved, .. } = &self.progress;
        let is_congested = || saved.as_ref().is_some_and(|it| it.tree.is_congested());
        if self.awaited.is_some_and(|offset| end <= offset)
            && !self.is_needed(rows)
            && (*is_blocked || merge_shortage.is_some() && is_congested())
        {
            return Some("it cannot advance, so the changelog would grow without a limit");
        }
        // A leader waits for its checkpoint before it deletes entries.
        let is_passed = log.replayed.is_some_and(|it| end <= it.view().log_start_offset)
            && !planted(Bug::PassedCheckpointContinued);
        is_passed.then_some(PASSED)
    }
}
