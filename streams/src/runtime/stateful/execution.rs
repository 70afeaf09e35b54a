//! The task of an executor, together with its pipeline and its inputs.

use std::sync::Arc;
use std::time::Instant;

use vltava_protocol::ids::Timestamp;

use crate::crash_notes::TaskNotes;
use crate::log_access::Position;
use crate::runtime::inputs::Inputs;
use crate::runtime::shared::Shared;
use crate::runtime::task_status::Restoring;
use crate::task::StreamTask;

/// The context that the executor lends to each of its parts.
pub(super) struct Execution {
    pub(super) pipeline: Arc<Shared>,
    pub(super) inputs: Inputs,
    pub(super) task: StreamTask,
    /// Crash notes, by input.
    pub(super) notes: Vec<TaskNotes>,
    /// Something has changed since the last entry.
    pub(super) has_changes: bool,
    /// The start of this turn.
    pub(super) now: Instant,
}

impl Execution {
    pub(super) fn positions(&self) -> Vec<Position> {
        (0..self.inputs.statuses().count()).map(|at| self.task.read_up_to(at)).collect()
    }

    /// Returns the positions, and shares them with the pipeline: a pause waits until they are committed.
    pub(super) fn publish_positions(&self) -> Vec<Position> {
        let positions = self.positions();
        for (status, position) in self.inputs.statuses().zip(&positions) {
            status.set_position(position.offset);
        }
        positions
    }

    /// Whether any input but a table has moved on from these positions.
    pub(super) fn has_read_streams(&self, before: &[Position]) -> bool {
        let mut inputs = before.iter().enumerate().filter(|(at, _)| !self.task.is_looked_up(*at));
        inputs.any(|(at, before)| self.task.read_up_to(at) != *before)
    }

    /// Decides which inputs are idle, and publishes at which time the others are. Returns when the next one
    /// becomes idle.
    pub(super) fn update_clocks(&mut self) -> Option<Instant> {
        if !self.task.clocks().are_followed() {
            return None;
        }
        let next = self.task.update_idle(self.now, |input| self.inputs.current_end(input));
        for (input, status) in self.inputs.statuses().enumerate() {
            status.set_event_time(self.task.clocks().limit_of(input));
        }
        next
    }

    /// Sets the time of the weighted operators' timers. It never goes back while the task is active.
    pub(super) fn update_wall_clock(&mut self) {
        let paged = &mut self.task.resources_mut().paged;
        if !paged.operators.is_empty() {
            paged.now = paged.now.max(self.pipeline.access().now());
        }
    }

    /// Whether the next records must wait, because a process may have crashed while processing them.
    pub(super) fn awaits_crash_check(&mut self, positions: &[Position], fired: Timestamp) -> bool {
        let access = self.pipeline.access();
        let inputs = self.inputs.statuses().zip(positions).zip(&mut self.notes);
        let mut inputs = inputs.map(|((status, next), notes)| {
            let committed = status.committable_offset();
            notes.must_wait(next.offset, committed, fired, || access.are_all_here())
        });
        inputs.any(|must_wait| must_wait)
    }

    pub(super) fn set_restoring(&self, restoring: Option<Restoring>) {
        self.inputs.statuses().for_each(|status| status.set_restoring(restoring));
    }

    pub(super) fn stop(&self, reason: &str) {
        if self.task.lost_rows().is_some() {
            // The lost rows may be the cause, and they will be restored.
            return;
        }
        let news = self.inputs.statuses().filter(|status| status.stop(reason)).count();
        if self.task.resources().paged.needs_rebuild {
            self.inputs.statuses().for_each(|status| status.require_decision());
        }
        if news > 0 {
            let (pipeline, source) = (self.pipeline.name(), &self.inputs.first().tp);
            tracing::error!(pipeline, %source, reason, "the task stops");
        }
    }

    /// Stops the task for a reason that a restart would not remove, such as state stores that are
    /// incompatible with the program. The task's status asks for a decision by an administrator.
    pub(super) fn stop_for_decision(&self, reason: &str) {
        self.stop(reason);
        self.inputs.statuses().for_each(|status| status.require_decision());
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.inputs.statuses().any(|status| status.is_stopped())
    }

    /// Whether the task reads no more records until it is resumed or started again.
    pub(super) fn is_halted(&self) -> bool {
        self.pipeline.is_paused() || self.pipeline.is_ending() || self.is_stopped()
    }
}
