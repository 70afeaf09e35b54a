//! Event time in a running task: idle inputs, and the start and the end of a backfill.

use std::time::Instant;

use vltava_protocol::ids::{Offset, Timestamp};

use super::StatefulExecutor;
use crate::log_access::Position;
use crate::runtime::store_request::StoreReply;
use crate::runtime::task_status::TaskStatus;
use crate::task::clocks::NEVER;
use crate::topology::timing::Start;

impl StatefulExecutor {
    /// Continues with the time in the replayed state, and returns it.
    pub(super) fn restore_time(&mut self) -> Timestamp {
        self.task.restore_time(match self.pipeline.program().start() {
            Start::Beginning => NEVER,
            Start::End => self.pipeline.access().now(),
            Start::Time(time) => time,
        });
        self.task.time()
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

    /// Whether any input but a table has moved on from these positions.
    pub(super) fn has_read_streams(&self, before: &[Position]) -> bool {
        let mut inputs = before.iter().enumerate().filter(|(at, _)| !self.task.is_looked_up(*at));
        inputs.any(|(at, before)| self.task.read_up_to(at) != *before)
    }

    /// Advances time to `until` if the inputs were read up to `ends`, by topic. The reply says whether all
    /// that follows from it has been delivered.
    pub(super) fn finish(
        &mut self,
        ends: &[(String, Offset)],
        until: Option<Timestamp>,
    ) -> StoreReply {
        let refusal = self.pipeline.why_unfinished(self.is_stopped());
        // A record whose event waits for a worker is not done.
        let has_reached = |position_of: fn(&TaskStatus) -> Offset,
                           unanswered: &[Option<Offset>]| {
            self.inputs.statuses().enumerate().all(|(at, status)| {
                let end = ends.iter().find(|(topic, _)| topic == status.tp.topic.as_str());
                let waiting = unanswered.get(at).copied().flatten().unwrap_or(Offset(i64::MAX));
                end.is_some_and(|(_, end)| position_of(status).min(waiting) >= *end)
            })
        };
        if refusal.is_some() || !has_reached(TaskStatus::position, &self.task.first_unanswered()) {
            return StoreReply { refusal, ..StoreReply::default() };
        }
        // Later steps do not count: under sustained input, there is always one in progress.
        let has_passed = |fired_before: Timestamp| until.is_none_or(|until| fired_before > until);
        let is_finished = self.delivered().is_some_and(|step| {
            has_reached(TaskStatus::committable_offset, &step.unanswered)
                && has_passed(step.fired_before)
        });
        if let Some(until) = until {
            self.has_changes |= self.task.finish(until);
        }
        if !is_finished && has_passed(self.task.fired_before()) {
            self.write_progress_now();
        }
        StoreReply { is_finished, ..StoreReply::default() }
    }
}
