//! Event time in a running task: idle inputs, and the start and the end of a backfill.

use std::time::Instant;

use vltava_protocol::ids::{Offset, Timestamp};

use super::StatefulExecutor;
use crate::log_access::Position;
use crate::runtime::store_request::StoreReply;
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
        let source = &self.inputs.first().tp;
        let refusal = match () {
            () if self.is_stopped() => Some(format!("the task of {source} has stopped")),
            () if self.pipeline.is_paused() => Some("the pipeline is paused".to_owned()),
            () => None,
        };
        let has_read = self.inputs.statuses().enumerate().all(|(input, status)| {
            let end = ends.iter().find(|(topic, _)| topic == status.tp.topic.as_str());
            end.is_some_and(|(_, end)| self.task.position(input) >= *end)
        });
        if refusal.is_some() || !has_read {
            return StoreReply { refusal, ..StoreReply::default() };
        }
        if let Some(until) = until {
            self.has_changes |= self.task.finish(until);
        }
        let is_finished = until.is_none_or(|until| self.task.fired_before() > until)
            && !self.has_changes
            && self.steps.are_committed()
            && self.delivery.bytes() == 0;
        StoreReply { is_finished, ..StoreReply::default() }
    }
}
