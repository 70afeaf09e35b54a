//! Checks the task's state stores against those that the program expects, and handles requests about them.

use vltava_protocol::ids::TopicPartition;

use super::StatefulExecutor;
use crate::runtime::store_request::{PendingRequest, StoreReply, StoreRequest};
use crate::state::changelog::SCHEMAS;
use crate::state::output::next_sequence;
use crate::state::schema::{self, SchemaChange};
use crate::state::store::{StateStore, StoreId};
use crate::task::outcome::RecordId;

/// The cached result of checking whether a standby task could take over the stores in its changelog.
#[derive(Default)]
pub(super) struct StandbyCheck {
    /// The encoded store schemas that were checked last.
    schemas: Vec<u8>,
    /// The reason for which the task would stop if it became active.
    conflict: Option<String>,
}

impl StatefulExecutor {
    /// Takes over the stores, which another version of the program may have written. Stops the task if they
    /// are incompatible with this version. `has_read` is true if the task does not start at the beginning of
    /// its inputs.
    pub(super) fn reconcile_stores(&mut self, has_read: bool) {
        self.reset_standby_check();
        let pipeline = self.pipeline.clone();
        let source = self.inputs.first().tp.clone();
        let expected = pipeline.program().expected_stores(&source.topic);
        match schema::reconcile(self.task.state(), &expected, has_read) {
            Ok(SchemaChange { is_new, returning_stores }) => {
                self.has_changes |= is_new;
                if !returning_stores.is_empty() {
                    let pipeline = pipeline.name();
                    tracing::warn!(
                        pipeline, %source, stores = ?returning_stores,
                        "these state stores lack the records that another version of the program \
                         has processed"
                    );
                }
            }
            Err(reason) => self.stop_for_decision(&reason),
        }
    }

    /// Stops the task for a reason that a restart would not remove, such as state stores that are
    /// incompatible with the program. The task's status asks for a decision by an administrator.
    pub(super) fn stop_for_decision(&self, reason: &str) {
        self.stop(reason);
        self.inputs.statuses().for_each(|status| status.require_decision());
    }

    /// Reports a standby task as stopped if it could not take over the stores. Otherwise a rolling upgrade
    /// would appear to succeed for as long as a node with the old version leads the changelog.
    pub(super) fn check_stores_as_standby(&mut self) {
        let schemas = self.task.state().get(StoreId::TASK, SCHEMAS).unwrap_or_default();
        if self.standby_check.schemas != schemas {
            let schemas = schemas.to_vec();
            self.reset_standby_check();
            // Reconciling modifies the store, so the check runs on a copy of the schemas.
            let mut copy = StateStore::default();
            copy.put(StoreId::TASK, SCHEMAS, Some(&schemas[..]).filter(|it| !it.is_empty()));
            let expected = self.pipeline.program().expected_stores(&self.inputs.first().tp.topic);
            let conflict = schema::reconcile(&mut copy, &expected, false).err();
            let conflict =
                conflict.map(|reason| format!("this node cannot take over the task: {reason}"));
            self.standby_check = StandbyCheck { schemas, conflict };
        }
        if let Some(conflict) = &self.standby_check.conflict {
            self.stop_for_decision(conflict);
        }
    }

    /// Discards the cached result. If it was a conflict, the task is no longer reported as stopped.
    fn reset_standby_check(&mut self) {
        if std::mem::take(&mut self.standby_check).conflict.is_some() {
            self.inputs.statuses().for_each(|status| status.begin_again());
        }
    }

    /// Handles the pending requests about the task's stores. A reply is sent only after the state that it
    /// depends on is committed.
    pub(super) fn handle_store_requests(&mut self) {
        for PendingRequest { request, reply: sender } in self.inputs.first().take_requests() {
            let reply = match request {
                StoreRequest::Forget(store) => self.remove_store(&store),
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
                    let outcome = self.task.outcome(input, record, &|tp| self.next_record_id(tp));
                    StoreReply { outcome: Some(outcome), ..StoreReply::default() }
                }
                StoreRequest::Rows(range) => {
                    let positions = self.positions().into_iter().map(|position| position.offset);
                    let inputs = self.inputs.statuses().map(|status| &status.tp).zip(positions);
                    range.read(self.task.state(), inputs)
                }
            };
            if self.task.lost_rows().is_some() {
                // The reply may be based on incomplete state, so it is not sent.
                return;
            }
            // Changes that are not in the changelog yet will be part of the next step.
            let required_step = self.steps.last() + u64::from(self.has_changes);
            self.replies.push_back((required_step, sender, reply));
        }
        let committed = self.steps.committed();
        while let Some((_, sender, reply)) =
            self.replies.pop_front_if(|(step, ..)| *step <= committed)
        {
            // The caller may have timed out.
            sender.send(reply).ok();
        }
    }

    /// Returns the id of the task's next record for a partition, if the task has written to that partition.
    fn next_record_id(&self, tp: &TopicPartition) -> Option<RecordId> {
        let (epoch, sequence) = next_sequence(self.task.known(), tp)?;
        Some(RecordId { producer: self.producer.0, epoch: epoch.0, sequence: sequence.0 })
    }

    /// Starts to remove a store. The request is rejected if the program uses the store.
    fn remove_store(&mut self, store: &str) -> StoreReply {
        let pipeline = self.pipeline.clone();
        let expected = pipeline.program().expected_stores(&self.inputs.first().tp.topic);
        match schema::forget(self.task.state(), &expected, store) {
            Ok(true) => {
                self.has_changes = true;
                self.is_clearing = true;
                StoreReply::store_removed(store)
            }
            // This task has no such store.
            Ok(false) => StoreReply::default(),
            Err(reason) => StoreReply { refusal: Some(reason), ..StoreReply::default() },
        }
    }
}
