//! Restores the task's state from its checkpoint and its changelog, and drops state that may not be in them.
//!
//! ```text
//! log start       outputs_from              checkpoint                 high watermark
//!     │                ├── outputs are read ────┼── rows and outputs are read ──┤
//! ```

use std::task::{Poll, Waker};

use bytes::Bytes;
use vltava_protocol::ids::Offset;

use super::StatefulExecutor;
use super::checkpoints::NO_REPLICA;
use crate::bugs::{Bug, planted};
use crate::log_access::truncation::{Continuity, epoch_of};
use crate::log_access::{Position, Role, View};
use crate::runtime::Pause;
use crate::runtime::delivery::Delivery;
use crate::runtime::output_topics::OutputTopics;
use crate::runtime::task_status::Restoring;
use crate::state::changelog;
use crate::state::compactor::ChangelogCompactor;
use crate::state::output::Output;
use crate::state::store::StoreId;

/// How many bytes of the changelog are replayed per turn. A task that is not further behind is up to date.
const REPLAY_BYTES: usize = 4 << 20;

/// The progress of a replay.
#[derive(Default)]
pub(super) struct Replay {
    /// The position of the rows. `None` until it is known whether there is a checkpoint.
    pub(super) at: Option<Position>,
    /// Where it has started: at the checkpoint, or at the start of the changelog.
    from: Offset,
    /// The next entry before the checkpoint whose outputs must be read.
    outputs_at: Offset,
    /// The undelivered outputs so far.
    pub(super) outputs: Vec<Output>,
}

impl Replay {
    /// The number of records that were replayed.
    pub(super) fn records(&self) -> i64 {
        self.at.map_or(0, |at| at.offset.0 - self.from.0)
    }

    /// The first entry whose outputs may be undelivered, if that is before the rows' position.
    pub(super) fn oldest_entry(&self) -> Option<Offset> {
        let unread = Some(self.outputs_at).filter(|at| *at < self.from);
        self.outputs.first().map(|output| output.entry).or(unread)
    }
}

impl StatefulExecutor {
    /// Drops all state that may not be in the changelog.
    pub(super) fn resign(&mut self) {
        if !self.leadership.resign(self.steps.abandon()) {
            return;
        }
        self.inputs.statuses().for_each(|status| status.set_standby(true));
        self.inputs.forget();
        let task = self.inputs.task(&self.pipeline);
        let mut former = std::mem::replace(&mut self.task, task);
        OutputTopics::copy_known(&self.pipeline, &former, &mut self.task);
        self.delivery = Delivery::default();
        self.drop_calls();
        self.replies.clear();
        self.has_changes = false;
        self.drop_rows();
        if planted(Bug::StateKeptAfterLoss) {
            std::mem::swap(self.task.state(), former.state());
        }
    }

    /// Starts the replay again. The task must not be active.
    pub(super) fn drop_rows(&mut self) {
        self.task.state().reset();
        self.replaying = Some(Replay::default());
        self.compactor = ChangelogCompactor::default();
        self.checkpoints.on_rows_dropped();
        self.set_restoring(Some(Restoring::default()));
    }

    /// Starts over if rows were lost: nothing that was computed without them may be sent.
    pub(super) fn check_rows(&mut self) -> Result<(), Pause> {
        let Some(error) = self.task.lost_rows() else { return Ok(()) };
        self.checkpoints.on_read_error(error, self.now);
        self.resign();
        self.drop_rows();
        Err(Pause::Retry)
    }

    /// Replays more of the changelog, as a new leader or as a follower. Returns whether there may be more.
    pub(super) fn replay(&mut self, waker: &Waker) -> Result<bool, Pause> {
        let view = self.log.view();
        let is_leader = self.leadership.epoch().is_some();
        if is_leader && !self.leadership.holds(&view) {
            // This high watermark may not be the changelog's. The next turn resigns.
            return Ok(true);
        }
        let Some(Replay { at: Some(at), from, outputs_at, .. }) = self.replaying else {
            return self.begin_replay(&view, waker).map(|()| true);
        };
        if from < view.log_start_offset && at.offset <= view.log_start_offset {
            // Compaction has deleted the next entries. Their rows were rewritten later, if they still exist.
            self.drop_rows();
            return Ok(true);
        }
        // The outputs before the start of the changelog are delivered.
        let outputs_at = outputs_at.max(view.log_start_offset);
        if outputs_at < from {
            return self.replay_outputs(outputs_at, from).map(|()| true);
        }
        let has_more = at.offset < view.high_watermark;
        if has_more && self.checkpoints.must_wait() {
            self.report_replay(from, at, &view);
            return Err(Pause::Woken);
        }
        let found = if has_more { self.log.read(at.offset, REPLAY_BYTES) } else { Ok(Vec::new()) };
        let Ok(found) = found else {
            if planted(Bug::ReplayedTwice) {
                self.replaying = Some(Replay::default());
            }
            self.report_replay(from, at, &view);
            // The log start may have just moved; the next attempt sees it.
            return Err(Pause::Retry);
        };
        match at.continuity(self.log.as_ref(), epoch_of(&found)) {
            Continuity::Whole | Continuity::Beyond => {}
            Continuity::LostFrom(end) => {
                let pipeline = self.pipeline.name();
                tracing::error!(pipeline, %end, "the changelog has lost its end: it is replayed again");
                self.drop_rows();
                return Ok(true);
            }
            Continuity::Behind => return Err(Pause::Retry),
        }
        let (rows, replay) = (self.task.state(), self.replaying.get_or_insert_default());
        for batches in &found {
            let Some(end) = changelog::replay(batches, rows, &mut replay.outputs) else {
                return Err(self.on_unreadable(&found));
            };
            replay.at = Some(end);
            self.compactor.on_entry(batches.len());
            self.checkpoints.on_committed(end, batches.len());
        }
        let at = replay.at.unwrap_or(at);
        self.report_replay(from, at, &view);
        self.drop_delivered()?;
        if is_leader && !has_more {
            // The former leader may have deleted entries since this node last followed it.
            self.checkpoints.discard_if_passed(view.log_start_offset);
        }
        Ok(has_more)
    }

    /// Starts a replay at the checkpoint, if the changelog continues it. Otherwise at the start.
    fn begin_replay(&mut self, view: &View, waker: &Waker) -> Result<(), Pause> {
        self.replaying.get_or_insert_default();
        let Poll::Ready(saved) = self.checkpoints.halt(waker) else { return Err(Pause::Retry) };
        let mut at = Position::at(view.log_start_offset);
        let mut outputs_at = at.offset;
        if let Some(saved) = saved {
            let mark = saved.mark;
            if let Some(reason) = self.why_stale(mark.end, view)? {
                self.checkpoints.discard(reason);
                return Ok(());
            }
            at = if mark.end.offset < at.offset { at } else { mark.end };
            outputs_at = if planted(Bug::OutputsBeforeCheckpointLost) {
                at.offset
            } else {
                mark.outputs_from
            };
            self.task.state().restore(&saved);
            self.compactor.on_entry(mark.log_bytes);
            let (pipeline, source) = (self.pipeline.name(), &self.inputs.first().tp);
            let offset = at.offset;
            tracing::info!(pipeline, %source, %offset, "restoring the state from a checkpoint");
        }
        self.task.state().set_entry(at.offset);
        self.checkpoints.on_committed(at, 0);
        let (from, outputs) = (at.offset, Vec::new());
        self.replaying = Some(Replay { at: Some(at), from, outputs_at, outputs });
        self.check_rows()
    }

    /// Why the changelog does not continue a checkpoint that ends at `end`, if it does not. Pauses while this
    /// replica cannot know.
    fn why_stale(&self, end: Position, view: &View) -> Result<Option<&'static str>, Pause> {
        if !self.has_replica() {
            // It has moved while this node was down.
            return Ok(Some(NO_REPLICA));
        }
        if end.offset <= view.log_start_offset {
            // It may have rows whose removal is no longer in the changelog.
            let reason = "the start of the changelog has passed it";
            return Ok(Some(reason).filter(|_| !planted(Bug::PassedCheckpointContinued)));
        }
        let is_lost = if end.offset <= view.high_watermark {
            // Logs that agree on the offset and the epoch of an entry agree on all entries before it.
            let found = self.log.read(Offset(end.offset.0 - 1), 1).map_err(|_| Pause::Retry)?;
            let (_, last) = changelog::entries(&found).next().flatten().ok_or(Pause::Retry)?;
            last != end
        } else {
            // A follower that has just started does not know yet how much of its log is committed.
            let is_lost =
                matches!(end.continuity(self.log.as_ref(), None), Continuity::LostFrom(_));
            (is_lost || view.role == Role::Leader).then_some(true).ok_or(Pause::Woken)?
        };
        let is_lost = is_lost && !planted(Bug::DivergedCheckpointUsed);
        Ok(is_lost.then_some("the changelog has lost entries that it contains"))
    }

    /// Collects outputs of the entries between two offsets, whose rows are in the checkpoint.
    fn replay_outputs(&mut self, from: Offset, to: Offset) -> Result<(), Pause> {
        let found = self.log.read(from, REPLAY_BYTES).map_err(|_| Pause::Retry)?;
        if found.is_empty() {
            // The changelog has lost its end since the checkpoint was checked.
            self.drop_rows();
            return Err(Pause::Retry);
        }
        let replay = self.replaying.get_or_insert_default();
        for entry in changelog::entries(&found) {
            let end = entry.and_then(|(entry, end)| {
                let is_before = end.offset <= to;
                if is_before {
                    changelog::outputs(&entry, &mut replay.outputs)?;
                }
                Some(end.offset)
            });
            let Some(end) = end else { return Err(self.on_unreadable(&found)) };
            replay.outputs_at = end;
        }
        self.drop_delivered()
    }

    /// Drops the replayed outputs that are delivered according to the rows.
    fn drop_delivered(&mut self) -> Result<(), Pause> {
        let (rows, replay) = (self.task.state(), self.replaying.get_or_insert_default());
        replay.outputs.retain(|output| {
            output.end() > changelog::number(rows, StoreId::TASK, &output.delivered())
        });
        self.check_rows()
    }

    fn on_unreadable(&mut self, found: &[Bytes]) -> Pause {
        self.stop(&changelog::why_unreadable(found));
        self.drop_rows();
        Pause::Woken
    }

    /// Reports a replay that has not reached the high watermark of `view` as restoring.
    fn report_replay(&self, from: Offset, at: Position, view: &View) {
        let (replayed, left) = (at.offset.0 - from.0, view.high_watermark.0 - at.offset.0);
        let total = replayed.saturating_add(left);
        self.set_restoring((left > 0).then_some(Restoring {
            node: None,
            replayed,
            total: Some(total),
        }));
    }

    pub(super) fn set_restoring(&self, restoring: Option<Restoring>) {
        self.inputs.statuses().for_each(|status| status.set_restoring(restoring));
    }

    /// Deletes the start of the changelog when a compaction is complete, and the checkpoint has passed it.
    pub(super) fn end_compaction(&mut self) {
        let (committed, undelivered) = (self.steps.committed(), self.delivery.oldest_entry());
        if let Some(before) = self.compactor.deletable(committed, undelivered)
            && (self.checkpoints.has_passed(before) || planted(Bug::StartPassesCheckpoint))
        {
            self.compactor.end();
            self.log.delete_records(before);
        }
    }
}
