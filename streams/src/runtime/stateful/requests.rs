//! Handles the requests to an active task: queries of its stores, and the commands of an administrator.

use vltava_protocol::ids::{Offset, Timestamp};

use super::StatefulExecutor;
use crate::runtime::store_request::{PendingRequest, StoreReply, StoreRequest};
use crate::runtime::task_status::TaskStatus;

impl StatefulExecutor {
    /// Handles the pending requests about the task's stores. A reply is sent only after the state that it
    /// depends on is committed.
    pub(super) fn handle_store_requests(&mut self) {
        for PendingRequest { request, reply: sender } in self.cx.inputs.first().take_requests() {
            let reply = match request {
                StoreRequest::Forget(store) => self.stores.remove(&mut self.cx, &store),
                StoreRequest::Skip(id) => self.skip(&id),
                StoreRequest::Finish { ends, until } => self.finish(&ends, until),
                // Only sinks get this request.
                StoreRequest::Written { .. } => continue,
                StoreRequest::Start(start) => {
                    self.cx.task.set_start(start);
                    self.cx.has_changes = true;
                    StoreReply::default()
                }
                StoreRequest::Why { input, record } => {
                    let next_id = |tp: &_| self.log.next_record_id(&self.cx, tp);
                    let outcome = self.cx.task.outcome(input, record, &next_id);
                    StoreReply { outcome: Some(outcome), ..StoreReply::default() }
                }
                StoreRequest::Rows(range) => {
                    let positions = self.cx.positions().into_iter().map(|position| position.offset);
                    let inputs = self.cx.inputs.statuses().map(|status| &status.tp).zip(positions);
                    range.read(self.cx.task.state(), inputs)
                }
            };
            if self.cx.task.lost_rows().is_some() {
                // The reply may be based on incomplete state, so it is not sent.
                return;
            }
            self.steps.hold_reply(sender, reply, self.cx.has_changes);
        }
    }

    /// Makes an event fail at its turn. The reply has a row if the task must be restarted for that.
    fn skip(&mut self, id: &str) -> StoreReply {
        let (inboxes, rows) = self.cx.task.inboxes_mut();
        if !inboxes.sequence_of(id).is_some_and(|sequence| inboxes.skip(rows, sequence)) {
            let rejection =
                format!("event {id} does not wait for a worker: it may be done already");
            return StoreReply { rejection: Some(rejection), ..StoreReply::default() };
        }
        tracing::warn!(pipeline = self.cx.pipeline.name(), id, "an event is skipped");
        self.cx.has_changes = true;
        let rows = self.cx.is_stopped().then(Default::default).into_iter().collect();
        StoreReply { rows, ..StoreReply::default() }
    }

    /// Advances time to `until` if the inputs were read up to `ends`, by topic. The reply says whether all
    /// that follows from it has been delivered.
    fn finish(&mut self, ends: &[(String, Offset)], until: Option<Timestamp>) -> StoreReply {
        let rejection = self.cx.pipeline.why_unfinished(self.cx.is_stopped());
        // A record that waits for a worker or for a page is not done.
        let has_reached = |position_of: fn(&TaskStatus) -> Offset,
                           unfinished: &[Option<Offset>]| {
            self.cx.inputs.statuses().enumerate().all(|(at, status)| {
                let end = ends.iter().find(|(topic, _)| topic == status.tp.topic.as_str());
                let waiting = unfinished.get(at).copied().flatten().unwrap_or(Offset(i64::MAX));
                end.is_some_and(|(_, end)| position_of(status).min(waiting) >= *end)
            })
        };
        if rejection.is_some()
            || !has_reached(TaskStatus::position, &self.cx.task.first_unfinished())
        {
            return StoreReply { rejection, ..StoreReply::default() };
        }
        // Later steps do not count: under sustained input, there is always one in progress.
        let has_passed = |fired_before: Timestamp| until.is_none_or(|until| fired_before > until);
        let is_finished = self.outbox.delivered().is_some_and(|step| {
            has_reached(TaskStatus::committable_offset, &step.unfinished)
                && has_passed(step.fired_before)
        });
        if let Some(until) = until {
            self.cx.has_changes |= self.cx.task.finish(until);
        }
        if !is_finished && has_passed(self.cx.task.fired_before()) {
            // An entry is needed, unless a step is about to become committable.
            self.cx.has_changes |= self.steps.are_committed() && !self.outbox.has_steps();
        }
        StoreReply { is_finished, ..StoreReply::default() }
    }
}
