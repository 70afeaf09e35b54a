//! Computes the rows of a query without a topology, if each comes from one record of a table.

use vltava_streams::{RawRecord, Schemas, Side, Timestamp};

use super::bytes::{NULL_GROUP, key_of};
use super::encoded::{Context, Projections};
use super::output::Writer;
use super::prune;
use super::reader::{Layout, Parts, Reader};
use super::top::write_order;
use crate::plan::tree::weighted::Weighted;
use crate::plan::tree::{Key, Op, Reading, Source, Tree};
use crate::value::{Arena, Failure, Value};

/// The conditions and the columns of such a query.
pub(crate) struct Direct {
    reader: Reader,
    writer: Writer,
    key: Key,
}

/// A row of the result.
pub(crate) struct DirectRow {
    order: Vec<u8>,
    pub(crate) key: Vec<u8>,
    pub(crate) time: Timestamp,
    pub(crate) json: Vec<u8>,
}

impl Direct {
    pub(crate) fn of(tree: &Tree) -> Option<Self> {
        let Source::Weighted(Weighted::Source(rows)) = &*tree.root.source else { return None };
        let Source::Scan { topic, reading: Reading::Table { keep: None }, record } =
            &*rows.input.source
        else {
            return None;
        };
        let ops: Vec<Op> = rows.input.ops.iter().chain(&tree.root.ops).cloned().collect();
        if ops.iter().any(|op| matches!(op, Op::Unnest { .. })) {
            return None;
        }
        let writer = Writer::new(tree);
        let key = tree.output.table.clone()?;
        let mut needed = writer.needed();
        needed.extend(&key.slots);
        let ops = prune(tree, &ops, &mut needed);
        let parts = Parts::new(Some(topic.as_str()), *record, tree, &needed);
        let layout = Layout::Json { parts, skips_nulls: true };
        Some(Self { reader: Reader { layout, ops, slot_count: tree.columns.len() }, writer, key })
    }

    /// The rows for the current records of some keys, in the order in which a run gives them.
    pub(crate) fn rows<'a>(
        &'a self,
        parameters: &[Value<'a>],
        records: &[RawRecord<'a>],
        schemas: &Schemas,
        arena: &'a Arena,
    ) -> Result<Vec<DirectRow>, Failure> {
        let mut rows = Vec::<DirectRow>::new();
        let mut projections = Projections::default();
        let sort_keys = &self.writer.output.order;
        for record in records {
            arena.charge(record.value.unwrap_or_default().len() + record.headers.bytes())?;
            if record.headers.iter().any(|it| it.key == Side::Value.header().as_bytes()) {
                return Err(Failure::new("only a topology reads a schema id from a header"));
            }
            let slots = arena.slots(self.reader.slot_count);
            slots[..parameters.len()].copy_from_slice(parameters);
            let cx = Context { types: &mut [], schemas, projections: &mut projections };
            self.reader.decoded_rows(record, slots, cx, arena, &mut |slots| {
                arena.charge(sort_keys.iter().map(|key| slots[key.slot].size()).sum())?;
                let mut order = Vec::new();
                write_order(sort_keys, slots, &mut order);
                let key = key_of(&self.key, slots, arena)?.unwrap_or(NULL_GROUP).to_vec();
                let json = self.writer.value(slots, None, arena)?.to_vec();
                rows.push(DirectRow { order, key, time: record.timestamp, json });
                Ok(())
            })?;
        }
        // A condition may have hidden that the work has run out.
        arena.charge(0)?;
        rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        if !rows.is_sorted_by(|a, b| a.key < b.key) {
            return Err(Failure::new("two rows have the same key"));
        }
        if !sort_keys.is_empty() {
            rows.sort_by(|a, b| (&a.order, a.time).cmp(&(&b.order, b.time)));
        }
        Ok(rows)
    }
}
