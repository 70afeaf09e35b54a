//! The time of a task: which inputs advance it, and how it is stored.

use std::time::Instant;

use vltava_protocol::ids::{Offset, Timestamp};

use super::StreamTask;
use crate::bugs::{Bug, planted};
use crate::state::changelog;
use crate::state::store::StoreId;
use crate::task::clocks::Clocks;

/// What the records of an input mean for the time of its task.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum InputTime {
    /// Their timestamps advance it, or the watermarks between them.
    #[default]
    Timestamps,
    /// The times that `timed` reads advance it, in this task or in those that write the input.
    Events,
    /// They only fill tables that other inputs look up. They neither advance time nor hold it back, and they
    /// do not end a silence.
    LookedUp,
}

impl StreamTask {
    /// Whether an input only fills tables that other inputs look up.
    pub(crate) fn is_looked_up(&self, input: usize) -> bool {
        self.inputs[input].time == InputTime::LookedUp
    }

    pub(crate) fn clocks(&self) -> &Clocks {
        &self.outputs.clocks
    }

    /// Writes the task's time and its clocks to its state.
    pub(crate) fn save_time(&mut self) {
        let row = self.outputs.clocks.encode(self.outputs.time);
        self.state().put(StoreId::TASK, changelog::TIME, Some(&row));
    }

    /// Continues with the time in the task's state. A task without one may have skipped the records before
    /// `start`.
    pub(crate) fn restore_time(&mut self, start: Timestamp) {
        let Some(mut row) = self.state().get(StoreId::TASK, changelog::TIME).map(<[u8]>::to_vec)
        else {
            return self.set_start(start);
        };
        if planted(Bug::ClocksNotRestored) {
            row.truncate(size_of::<i64>());
        }
        let time = self.outputs.clocks.restore(&row);
        self.pass_time(time);
    }

    /// Sets the time before which records may have been skipped.
    pub(crate) fn set_start(&mut self, start: Timestamp) {
        self.outputs.clocks.start = start;
    }

    /// Declares that all records before `until` have been read. Returns whether that is new.
    pub(crate) fn finish(&mut self, until: Timestamp) -> bool {
        let is_new = self.outputs.clocks.finish(until);
        self.outputs.apply_clocks();
        is_new
    }

    /// See [`Clocks::update_idle`]. `end_of` returns the end of an input, if that is known.
    pub(crate) fn update_idle(
        &mut self,
        now: Instant,
        end_of: impl Fn(usize) -> Option<Offset>,
    ) -> Option<Instant> {
        let inputs = &self.inputs;
        let read_end = |input: usize| end_of(input).filter(|end| inputs[input].position >= *end);
        self.outputs.clocks.update_idle(now, read_end)
    }

    /// Does what the watermarks of its writers would: the newest of their times, and the limit that they set.
    pub(crate) fn follow_writers(&mut self, newest: Timestamp, limit: Timestamp) {
        self.outputs.time_max = limit;
        self.pass_time(newest.min(self.time_max()));
        self.outputs.apply_clocks();
    }
}
