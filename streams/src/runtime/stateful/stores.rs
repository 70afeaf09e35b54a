//! Checks the task's stores against those that the program expects, and answers queries.

use vltava_protocol::ids::TopicPartition;

use super::StatefulExecutor;
use crate::runtime::store_request::{PendingRequest, StoreReply, StoreRequest};
use crate::state::changelog::SCHEMAS;
use crate::state::output::next_sequence;
use crate::state::schema::{self, SchemaChange};
use crate::state::store::StateStore;
use crate::task::outcome::RecordId;

/// Whether a follower could take over the stores in its changelog.
#[derive(Default)]
pub(super) struct StandbyCheck {
    /// The schemas that were checked last.
    schemas: Vec<u8>,
    /// Why the task would stop if it became active.
    conflict: Option<String>,
}

impl StatefulExecutor {
    /// Takes over the stores, which another version of the program may have written.
    pub(super) fn reconcile_stores(&mut self, has_read: bool) {
        self.forget_standby_check();
        let pipeline = self.pipeline.clone();
        let source = self.inputs.first().tp.clone();
        let expected = pipeline.program().expected_stores(&source.topic);
        match schema::reconcile(self.task.state(), &expected, has_read) {
            Ok(SchemaChange { is_new, back }) => {
                self.has_changes |= is_new;
                if !back.is_empty() {
                    let pipeline = pipeline.name();
                    tracing::warn!(
                        pipeline, %source, stores = ?back, "these stores lack the records that another version has read meanwhile"
                    );
                }
            }
            Err(reason) => self.stop_for_decision(&reason),
        }
    }

    /// Stops because its stores do not fit the program, which a restart would not change.
    fn stop_for_decision(&self, reason: &str) {
        self.stop(reason);
        self.inputs.statuses().for_each(|status| status.require_decision());
    }

    /// Reports a follower as stopped if it could not take over the stores. Otherwise a rollout would look
    /// fine for as long as a node with the old version leads the changelog.
    pub(super) fn check_stores_as_standby(&mut self) {
        let schemas = self.task.state().get(SCHEMAS).unwrap_or_default();
        if self.standby_check.schemas != schemas {
            let schemas = schemas.to_vec();
            self.forget_standby_check();
            let mut rows = StateStore::default();
            rows.put(SCHEMAS, Some(&schemas[..]).filter(|it| !it.is_empty()));
            let expected = self.pipeline.program().expected_stores(&self.inputs.first().tp.topic);
            let conflict = schema::reconcile(&mut rows, &expected, false).err();
            let conflict =
                conflict.map(|why| format!("this node cannot take over the task: {why}"));
            self.standby_check = StandbyCheck { schemas, conflict };
        }
        if let Some(conflict) = &self.standby_check.conflict {
            self.stop_for_decision(conflict);
        }
    }

    fn forget_standby_check(&mut self) {
        if std::mem::take(&mut self.standby_check).conflict.is_some() {
            self.inputs.statuses().for_each(|status| status.begin_again());
        }
    }

    /// Handles requests about its stores. The replies are sent once the state they depend on is committed.
    pub(super) fn reply(&mut self) {
        for PendingRequest { request, reply } in self.inputs.first().take_requests() {
            let found = match request {
                StoreRequest::Forget(store) => self.forget(&store),
                StoreRequest::Skip(id) => self.skip(&id),
                StoreRequest::Finish { ends, until } => self.finish(&ends, until),
                // Only sinks get this request.
                StoreRequest::Written { .. } => continue,
                StoreRequest::Start(start) => {
                    self.task.set_start(start);
                    self.has_changes = true;
                    StoreReply::default()
                }
                StoreRequest::Why { input, record } => {
                    let outcome = self.task.outcome(input, record, &|tp| self.next_id(tp));
                    StoreReply { outcome: Some(outcome), ..StoreReply::default() }
                }
                StoreRequest::Rows(range) => {
                    let positions = self.positions().into_iter().map(|position| position.offset);
                    let inputs = self.inputs.statuses().map(|status| &status.tp).zip(positions);
                    range.read(self.task.state(), inputs)
                }
            };
            if self.task.lost_rows().is_some() {
                return;
            }
            self.replies.push_back((self.steps.last() + u64::from(self.has_changes), reply, found));
        }
        let committed = self.steps.committed();
        while let Some((_, reply, rows)) = self.replies.pop_front_if(|it| it.0 <= committed) {
            // The caller may have timed out.
            reply.send(rows).ok();
        }
    }

    /// The id of its next record for a partition that it has written to.
    fn next_id(&self, tp: &TopicPartition) -> Option<RecordId> {
        let (epoch, sequence) = next_sequence(self.task.known(), tp)?;
        Some(RecordId { producer: self.producer.0, epoch: epoch.0, sequence: sequence.0 })
    }

    /// Removes a store that the program does not use.
    fn forget(&mut self, store: &str) -> StoreReply {
        let pipeline = self.pipeline.clone();
        let expected = pipeline.program().expected_stores(&self.inputs.first().tp.topic);
        let mut reply = StoreReply::default();
        match schema::forget(self.task.state(), &expected, store) {
            Ok(true) => {
                (self.has_changes, self.is_clearing) = (true, true);
                reply.rows.push((store.into(), Vec::new()));
            }
            Ok(false) => {}
            Err(reason) => reply.refusal = Some(reason),
        }
        reply
    }
}
