//! Restores the task's state from its changelog, and drops state that may not be in it.

use super::StatefulExecutor;
use crate::bugs::{Bug, planted};
use crate::log_access::Position;
use crate::log_access::truncation::{Continuity, epoch_of};
use crate::runtime::Pause;
use crate::runtime::delivery::Delivery;
use crate::runtime::output_topics::OutputTopics;
use crate::state::changelog;
use crate::state::compactor::ChangelogCompactor;

/// How many bytes of the changelog are replayed per turn.
const REPLAY_BYTES: usize = 4 << 20;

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
        if planted(Bug::StateKeptAfterLoss) {
            std::mem::swap(self.task.state(), former.state());
        }
        self.delivery = Delivery::default();
        self.replies.clear();
        (self.replaying, self.has_changes) = (None, false);
        self.compactor = ChangelogCompactor::default();
    }

    /// Starts over if rows were lost: nothing that was computed without them may be sent.
    pub(super) fn check_rows(&mut self) -> Result<(), Pause> {
        let Some(error) = self.task.lost_rows().map(ToString::to_string) else { return Ok(()) };
        if self.fault.as_ref() != Some(&error) {
            let (pipeline, source) = (self.pipeline.name(), &self.inputs.first().tp);
            tracing::error!(pipeline, %source, error, "the state store has failed: the task restores it from the changelog");
        }
        self.fault = Some(error);
        if self.leadership.epoch().is_none() {
            self.task = self.inputs.task(&self.pipeline);
            (self.replaying, self.compactor) = (None, ChangelogCompactor::default());
        }
        self.resign();
        Err(Pause::Retry)
    }

    /// Replays more of the changelog, as a new leader or as a follower. Returns whether there may be more.
    pub(super) fn replay(&mut self) -> Result<bool, Pause> {
        let view = self.log.view();
        let start = Position::at(view.log_start_offset);
        let (mut at, mut outputs) = self.replaying.take().unwrap_or((start, Vec::new()));
        if at.offset < start.offset {
            // Compaction has deleted the next entries. Their rows were rewritten later, if they still exist.
            self.task = self.inputs.task(&self.pipeline);
            (at, outputs, self.compactor) = (start, Vec::new(), ChangelogCompactor::default());
        }
        let has_more = at.offset < view.high_watermark;
        let found = if has_more { self.log.read(at.offset, REPLAY_BYTES) } else { Ok(Vec::new()) };
        let Ok(found) = found else {
            // The log start may have just moved; the next attempt sees it.
            let is_lost = planted(Bug::ReplayedTwice);
            self.replaying = Some((at, outputs)).filter(|_| !is_lost);
            return Err(Pause::Retry);
        };
        match at.continuity(self.log.as_ref(), epoch_of(&found)) {
            Continuity::Whole | Continuity::Beyond => {}
            Continuity::LostFrom(end) => {
                let pipeline = self.pipeline.name();
                tracing::error!(pipeline, %end, "the changelog has lost its end: it is replayed from the start");
                self.task = self.inputs.task(&self.pipeline);
                (self.replaying, self.compactor) =
                    (Some((start, Vec::new())), ChangelogCompactor::default());
                return Ok(true);
            }
            Continuity::Behind => {
                self.replaying = Some((at, outputs));
                return Err(Pause::Retry);
            }
        }
        if has_more {
            for batches in found {
                self.compactor.on_entry(batches.len());
                let Some(end) = changelog::replay(&batches, self.task.state(), &mut outputs) else {
                    self.stop("its changelog cannot be read");
                    return Err(Pause::Woken);
                };
                at = end;
            }
            let rows = self.task.state();
            outputs.retain(|output| output.end() > changelog::number(rows, &output.delivered()));
            self.check_rows()?;
        }
        self.replaying = Some((at, outputs));
        Ok(has_more)
    }

    /// Deletes the start of the changelog when a compaction is complete.
    pub(super) fn end_compaction(&mut self) {
        if let Some(before) =
            self.compactor.end(self.steps.committed(), self.delivery.oldest_step())
        {
            self.log.delete_records(before);
        }
    }
}
