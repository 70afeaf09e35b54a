//! Timers, silent inputs, and what a task has to wait for before it continues to read.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use vltava_protocol::ids::TopicPartition;

use super::StatefulExecutor;
use crate::bugs::{Bug, planted};
use crate::log_access::Position;
use crate::runtime::silence::{Silence, TICK};
use crate::state::changelog;
use crate::state::store::StoreId;
use crate::task::StreamTask;

/// How much time may pass without an entry, in milliseconds.
const TIME_UNWRITTEN_MS: i64 = 10_000;

impl StatefulExecutor {
    /// Runs due timers, and advances time while the inputs are silent. Returns whether there may be more to
    /// do now, and when to call it again. A node without contact to a leader does not know whether an input
    /// is silent.
    pub(super) fn pass_time(&mut self) -> (bool, Option<Instant>) {
        let next_idle = self.update_clocks();
        let (has_more, next) = self.run_timers();
        (has_more, next.into_iter().chain(next_idle).min())
    }

    fn run_timers(&mut self) -> (bool, Option<Instant>) {
        self.update_writers();
        let has_fired = self.task.noted(&mut self.notes, StreamTask::fire);
        self.has_changes |= has_fired;
        if has_fired {
            self.pipeline.collect(&mut self.task, Duration::ZERO);
        }
        if let Some(stop) = self.task.stopped() {
            self.stop(&stop.to_string());
            return (false, None);
        }
        if has_fired {
            return (true, None);
        }
        let now = self.now;
        let is_silent = self.inputs.are_silent(&self.task);
        let are_writers_idle = self.task.are_writers_idle();
        self.silence
            .take_if(|it| !are_writers_idle || it.is_interrupted(is_silent == Some(true), now));
        if is_silent != Some(true) || !are_writers_idle {
            // No waker is called when the contact to the leader returns.
            let is_unsure = is_silent != Some(true) || self.is_unsure_of_writers();
            return (false, is_unsure.then(|| now + TICK));
        }
        // The entry with the next answer has a watermark.
        let readers =
            if self.task.inboxes().hold().is_some() { 0 } else { self.task.repartitions() };
        let next_watermark = self.watermarks.on_silence(readers, &self.task.progress(), now);
        if next_watermark.is_some_and(|next| next <= now) {
            self.has_changes = true;
            return (true, None);
        }
        let Some(due) = self.task.next_due() else {
            self.silence = None;
            return (false, next_watermark);
        };
        let silence = self.silence.get_or_insert_with(|| Silence::new(self.task.time(), now));
        let mut clock = silence.time(now);
        if planted(Bug::WallClock) {
            clock = self.pipeline.access().now();
        }
        // Records that the writers still emit come first, and their clocks may be behind this one.
        let time = clock.min(self.task.time_max());
        self.task.pass_time(time);
        if due <= time {
            return (true, None);
        }
        let left_ms = due.0.saturating_sub(clock.0);
        let left_ms = if left_ms > 0 { left_ms } else { TICK.as_millis() as i64 };
        let unwritten = time.0.saturating_sub(self.written_time.0);
        self.has_changes |= unwritten > TIME_UNWRITTEN_MS && unwritten > left_ms / 4;
        let next = silence.next_check(left_ms.unsigned_abs());
        (false, Some(next_watermark.map_or(next, |watermark| watermark.min(next))))
    }

    /// Whether the next records must wait, because a process may have crashed while processing them.
    pub(super) fn must_wait(&mut self, positions: &[Position]) -> bool {
        let (access, fired) = (self.pipeline.access(), self.fired_before);
        let inputs = self.inputs.statuses().zip(positions).zip(&mut self.notes);
        let mut inputs = inputs.map(|((status, next), notes)| {
            let committed = status.committable_offset();
            notes.must_wait(next.offset, committed, fired, || access.are_all_here())
        });
        inputs.any(|must_wait| must_wait)
    }

    /// Whether the global tables have been read as far as they were at activation. Records that are joined
    /// with them wait until then. Tables that depend on each other have no writers here, and do not wait.
    pub(super) fn are_tables_read(&mut self) -> bool {
        let known = self.task.state().get(StoreId::TASK, changelog::TABLES_READ);
        let known = known.and_then(|row| serde_json::from_slice::<BTreeSet<String>>(row).ok());
        let mut known = known.unwrap_or_default();
        let missing = |table: &&TopicPartition| !known.contains(table.topic.as_str());
        let missing: Vec<_> = self.inputs.tables().filter(missing).cloned().collect();
        if missing.is_empty() {
            return true;
        }
        if missing.iter().any(|table| !self.task.have_writers_passed(table, self.began)) {
            return false;
        }
        known.extend(missing.iter().map(|table| table.topic.to_string()));
        let row = serde_json::to_vec(&known).expect("they are texts");
        self.task.state().put(StoreId::TASK, changelog::TABLES_READ, Some(&row));
        // The row needs an entry even if no record follows.
        self.has_changes |= !planted(Bug::TablesReadNotWritten);
        true
    }
}
