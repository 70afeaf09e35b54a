//! Gives weights to the results of operators over streams, and to those of workers.

use serde_json::{Value, json};
use vltava_streams::raw;
use vltava_streams::weighted::Weighted;

use super::source::packed;
use super::{Input, Part, Table, route_typed};
use crate::error::Span;
use crate::lower::{Branch, Lowering, failure_of};
use crate::plan::tree::weighted::TableChanges;
use crate::plan::tree::{Slot, Slots, Store};

impl Lowering<'_> {
    pub(super) fn weighted_changes(
        &mut self,
        changes: &TableChanges,
        needed: &Slots,
        span: Span,
    ) -> Table {
        let columns: Vec<_> = needed.iter().copied().collect();
        let mut parts = Vec::new();
        for branch in self.node(&changes.input, needed.clone()) {
            self.at(span);
            let rows = |rows| Input::Rows(rows, columns.clone());
            let input = match &changes.store {
                Some(store) if branch.is_after_worker => {
                    let records = self.step(branch, packed(columns.clone()));
                    rows(self.current_rows(records, store, None, &columns))
                }
                Some(store) => rows(self.changes_in_place(branch, store, &columns)),
                None if self.tree.has_only_tables => Input::Records(Box::new(branch)),
                None => rows(self.step(branch, packed(columns.clone())).inserted()),
            };
            parts.push(Part { input, ops: Vec::new(), placed: None, is_shuffled: false });
        }
        Table { parts }
    }

    /// The changes of a table, in the task that computes it. A row that fails is stored as its dead letter,
    /// so that it is counted until it changes. No packed row starts like that JSON.
    fn changes_in_place(&mut self, branch: Branch, store: &Store, columns: &[Slot]) -> Weighted {
        let branch = Branch { is_settled: true, ..branch };
        let records = Self::step_with_failures(branch, packed(columns.to_vec()), None);
        let rows = records.flat_map((raw(), raw()), |record, out| {
            let letter = failure_of(&record.raw()).map(|reason| {
                let mut key = Vec::new();
                route_typed(record.key.unwrap_or_default(), &mut key);
                json!({"_key": String::from_utf8_lossy(&key), "reason": reason}).to_string()
            });
            out.emit(record.key, letter.as_deref().map(str::as_bytes).or(record.value));
        });
        let store = self.own_store(&store.name, store.shape.clone());
        let changes = rows.boxed().weighted_changes(&store.name, &self.keep(&store, columns));
        changes.map(b"", |_, row, out| {
            if row.starts_with(b"{") {
                let letter: Value = serde_json::from_slice(row).unwrap_or_default();
                return Err(letter["reason"].as_str().unwrap_or_default().to_owned());
            }
            out.emit(b"", row);
            Ok(())
        })
    }
}
