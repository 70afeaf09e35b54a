//! The rows of a topic. Its readers have no state, so partitioners and added partitions do not matter.

use std::sync::Arc;
use std::time::Duration;

use vltava_streams::weighted::{self, Route, Weighted};

use super::{Table, pack, route_text};
use crate::error::Span;
use crate::lower::bytes::limit_key;
use crate::lower::{Lowering, Records, Row, Write, prune};
use crate::plan::tree::weighted::TableSource;
use crate::plan::tree::{Reading, Slot, Slots, Source, Store};

impl Lowering<'_> {
    pub(super) fn weighted_source(
        &mut self,
        source: &TableSource,
        needed: &Slots,
        span: Span,
    ) -> Table {
        let columns: Vec<_> = needed.iter().copied().collect();
        let rows = self.source_rows(source, &columns, packed(columns.clone()), span);
        Table::new(rows, columns, source.key(&self.tree.columns).map(|key| vec![key]))
    }

    /// The current rows of a topic. `write` makes them from `columns`, and its keys identify them.
    pub(super) fn source_rows(
        &mut self,
        TableSource { input, store }: &TableSource,
        columns: &[Slot],
        write: Write,
        span: Span,
    ) -> Weighted {
        let Source::Scan { topic, reading: Reading::Table { keep }, record } = &*input.source
        else {
            unreachable!("the input of a source is the scan of a table");
        };
        let mut needed = columns.iter().copied().collect();
        let ops = prune(self.tree, &input.ops, &mut needed);
        self.at(span);
        let mut branch = self.scan(topic, (Reading::Table { keep: None }, true), *record, &needed);
        branch.reader.ops.extend(ops);
        let limited: Write = Arc::new(move |row, out| {
            limit_key(row.record.key.unwrap_or_default())?;
            write(row, out)
        });
        let records = self.step(branch, limited);
        self.current_rows(records, store, *keep, columns)
    }

    /// Sends upserts to the tasks of their keys, which store them. One that fails deletes its key.
    pub(super) fn current_rows(
        &mut self,
        upserts: Records,
        store: &Store,
        keep: Option<Duration>,
        columns: &[Slot],
    ) -> Weighted {
        let route: Route = |key, out| {
            weighted::TableSource::record_key(key).is_some_and(|key| route_text(key, out))
        };
        let width = self.tree.uses.choices.width;
        let entries = self.shuffle(upserts.table_entries(), &store.name, route, width);
        self.operator_rows(vec![entries], store, weighted::TableSource::new(keep), columns)
    }
}

/// Writes these columns, with the key of their record.
pub(super) fn packed(columns: Vec<Slot>) -> Write {
    Arc::new(move |Row { slots, record, arena, .. }, out| {
        let mut row = arena.buffer();
        if let Some(slots) = slots {
            pack(&columns, slots, &mut row);
        }
        arena.charge(row.len())?;
        out.emit(record.key, slots.map(|_| &row[..]));
        Ok(())
    })
}
