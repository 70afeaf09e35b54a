//! Checks the task's state stores against those that the program expects, and clears them.

use super::execution::Execution;
use crate::runtime::store_request::StoreReply;
use crate::state::changelog::{self, CLEARING, RETURNING, SCHEMAS};
use crate::state::schema::{self, SchemaChange};
use crate::state::store::{StateStore, StoreId};
use crate::task::processor::WEIGHTED;

/// How many bytes of keys are removed per entry when stores are cleared.
const CLEARED_BYTES: usize = 1 << 20;

/// The maintenance of a task's stores.
#[derive(Default)]
pub(super) struct Stores {
    /// What a follower has found out about the stores in the changelog.
    standby_check: StandbyCheck,
    /// Stores are being cleared, or parked timers restored.
    is_clearing: bool,
}

/// The cached result of checking whether a standby task could take over the stores in its changelog.
#[derive(Default)]
struct StandbyCheck {
    /// The encoded store schemas that were checked last.
    schemas: Vec<u8>,
    /// The reason for which the task would stop if it became active.
    conflict: Option<String>,
}

impl Stores {
    /// Takes over the stores, which another version of the program may have written. Stops the task if they
    /// are incompatible with this version. `has_read` is true if the task does not start at the beginning of
    /// its inputs.
    pub(super) fn reconcile(&mut self, cx: &mut Execution, has_read: bool) {
        self.reset_standby_check(cx);
        let source = cx.inputs.first().tp.clone();
        let expected = cx.pipeline.program().expected_stores(&source.topic);
        match schema::reconcile(cx.task.state(), &expected, has_read) {
            Ok(SchemaChange { is_new, returning_stores }) => {
                cx.has_changes |= is_new;
                if !returning_stores.is_empty() {
                    let pipeline = cx.pipeline.name();
                    tracing::warn!(
                        pipeline, %source, stores = ?returning_stores,
                        "these state stores lack the records that another version of the program \
                         has processed"
                    );
                }
            }
            Err(reason) => cx.stop_for_decision(&reason),
        }
        let rows = cx.task.state();
        self.is_clearing =
            [CLEARING, RETURNING].iter().any(|key| rows.get(StoreId::TASK, key).is_some());
    }

    pub(super) fn is_clearing(&self) -> bool {
        self.is_clearing
    }

    /// Continues the clearing by as much as fits into one entry.
    pub(super) fn clear_some(&mut self, cx: &mut Execution) {
        self.is_clearing = !changelog::prepare_some(cx.task.state(), CLEARED_BYTES);
        cx.has_changes = true;
    }

    /// Reports a standby task as stopped if it could not take over the stores. Otherwise a rolling upgrade
    /// would appear to succeed for as long as a node with the old version leads the changelog.
    pub(super) fn check_as_standby(&mut self, cx: &mut Execution) {
        let schemas = cx.task.state().get(StoreId::TASK, SCHEMAS).unwrap_or_default();
        if self.standby_check.schemas != schemas {
            let schemas = schemas.to_vec();
            self.reset_standby_check(cx);
            // Reconciling modifies the store, so the check runs on a copy of the schemas.
            let mut copy = StateStore::default();
            copy.put(StoreId::TASK, SCHEMAS, Some(&schemas[..]).filter(|it| !it.is_empty()));
            let expected = cx.pipeline.program().expected_stores(&cx.inputs.first().tp.topic);
            let conflict = schema::reconcile(&mut copy, &expected, false).err();
            let conflict =
                conflict.map(|reason| format!("this node cannot take over the task: {reason}"));
            self.standby_check = StandbyCheck { schemas, conflict };
        }
        if let Some(conflict) = &self.standby_check.conflict {
            cx.stop_for_decision(conflict);
        }
    }

    /// Discards the cached result. If it was a conflict, the task is no longer reported as stopped.
    fn reset_standby_check(&mut self, cx: &Execution) {
        if std::mem::take(&mut self.standby_check).conflict.is_some() {
            cx.inputs.statuses().for_each(|status| status.begin_again());
        }
    }

    /// Starts to remove a store. The request is rejected if the program uses the store.
    pub(super) fn remove(&mut self, cx: &mut Execution, store: &str) -> StoreReply {
        let expected = cx.pipeline.program().expected_stores(&cx.inputs.first().tp.topic);
        match schema::forget(cx.task.state(), &expected, store) {
            Ok(true) => {
                cx.has_changes = true;
                self.is_clearing = true;
                StoreReply::store_removed(store)
            }
            // This task has no such store.
            Ok(false) => StoreReply::default(),
            Err(reason) => StoreReply { rejection: Some(reason), ..StoreReply::default() },
        }
    }
}

/// Whether all stores of a task have weighted rows, so that [`begin_reset`] clears none of them.
pub(super) fn are_all_weighted(cx: &Execution) -> bool {
    let program = cx.pipeline.program();
    let stores = program.stores_of(&cx.inputs.first().tp.topic);
    stores.keys().all(|name| program.store(name).is_some_and(|it| it.0.formats == Some(WEIGHTED)))
}

/// Starts to clear the stores of a task that has moved back. Those with weighted rows stay, because later
/// tasks still have these rows, and need their retractions.
pub(super) fn begin_reset(cx: &mut Execution) {
    let program = cx.pipeline.program();
    let rows = cx.task.state();
    let names = program.stores_of(&cx.inputs.first().tp.topic).into_keys();
    let (kept, cleared): (Vec<_>, Vec<_>) = names
        .partition(|name| program.store(name).is_some_and(|it| it.0.formats == Some(WEIGHTED)));
    if kept.is_empty() {
        return changelog::begin_clearing(rows);
    }
    changelog::clear_stores(rows, &cleared);
    rows.put(StoreId::TASK, changelog::TIME, None);
}
