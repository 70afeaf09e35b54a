//! The operators that call workers.
//!
//! A function gets only its argument. The columns that are needed after it wait in its inbox:
//!
//! ```text
//! in the inbox   pair(row, row with the argument)
//! after it       pair(row, JSON of the result)
//! ```
//!
//! The deletion of a table's row has no value. It is not sent, but keeps its place among the changes of
//! its key. Whatever subtracts the row later has stored it with its result, so nothing is called again.

use std::sync::Arc;

use vltava_streams::contract::Output;
use vltava_streams::{Buffer, Emitter, RawRecord, lazy_json, nullable, raw, utf8, worker};

use super::bytes::{RowFormat, gather, pair, read_pair, topic_key};
use super::keyed::{Encode, NullKeys};
use super::reader::{Layout, Parts};
use super::{Branch, Lowering, Records, Row, checked};
use crate::error::Span;
use crate::plan::tree::special::{Function, KeyedWorker};
use crate::plan::tree::{Node, Slots, Source, Store};
use crate::value::topic_key::value_of;
use crate::value::{Arena, Failure, RowWriter, read_value};

const NULL_KEY: &str = "its key for the worker is NULL: write coalesce(…, 'unknown') there";

impl Lowering<'_> {
    pub(super) fn function(
        &mut self,
        (input, function): (&Node, &Function),
        store: &Store,
        mut needed: Slots,
        span: Span,
    ) -> Vec<Branch> {
        if !needed.remove(&function.result) {
            return self.node(input, needed);
        }
        let (kept, sent) = (self.format(&needed), self.format(&Slots::from([function.argument])));
        needed.insert(function.argument);
        let mut called = Vec::new();
        for branch in self.node(input, needed) {
            self.at(span);
            let is_table = branch.is_table;
            let has_dropped = branch.reader.can_drop();
            let store = self.own_store(&store.name, store.shape.clone());
            let formats = [kept.clone(), sent.clone()];
            let events =
                self.step(branch, Arc::new(move |row, out| write_event(&formats, row, out)));
            let sent = sent.positional();
            let records = events.call_with(
                &store.name,
                worker(&function.worker),
                (raw(), raw()),
                move |record, key, value| ask(&record.raw(), &sent, key, value),
                |record, outputs, out| write_result(&record.raw(), outputs, out),
            );
            let records = records.version(self.keep(&store, kept.slots())).boxed();
            let layout = Layout::Called { row: kept.clone(), result: function.result, has_dropped };
            let branch = Branch { is_table, is_after_worker: true, ..self.branch(records, layout) };
            // Nearly all that follows a table has a store before its first repartition.
            // Results that get weights are shuffled anyway.
            let must_leave = is_table && !matches!(*input.source, Source::Upserts(_));
            called.push(if must_leave { self.away_from_worker(branch, &store) } else { branch });
        }
        called
    }

    pub(super) fn keyed_worker(
        &mut self,
        plan: &KeyedWorker,
        store: &Store,
        needed: &Slots,
        span: Span,
    ) -> Branch {
        let row = RowWriter::new(plan.fields.iter().map(|(name, _)| name.as_deref()));
        let fields: Vec<_> = plan.fields.iter().map(|(_, slot)| *slot).collect();
        let format = self.format(&fields.iter().copied().collect());
        let key = plan.input.key.slots[0];
        let encode: Encode = Arc::new(move |slots, Row { arena, .. }, out| {
            if slots[key].is_null() {
                return Err(Failure::new(NULL_KEY));
            }
            out.extend_from_slice(row.write(gather(&fields, slots, arena), arena)?.as_bytes());
            Ok(())
        });
        // JSON names its fields, so a statement with other columns can continue.
        let records = self.keyed(&plan.input, (&format, &[]), NullKeys::Group, &encode);
        self.at(span);
        let formats = (nullable(utf8()), nullable(lazy_json()));
        let events = records.flat_map(formats, |record, out| {
            checked(|arena| {
                out.emit(as_text(record.key, arena)?, record.value);
                Ok(())
            });
        });
        let outputs = events.call_keyed(&store.name, worker(&plan.worker), formats);
        let records = outputs.version(self.keep(store, &[])).flat_map((raw(), raw()), |it, out| {
            out.emit(it.raw().key, it.raw().value);
        });
        let parts = Parts::new(None, plan.record, self.tree, needed);
        let branch = self.branch(records.boxed(), Layout::Json { parts, skips_nulls: true });
        Branch { is_after_worker: true, ..branch }
    }

    /// Sends the records of the result to a worker.
    pub(super) fn push(&mut self, records: Records, name: &str, store: &Store) {
        let store = self.own_store(&store.name, store.shape.clone());
        self.keep(&store, &[]);
        let events = records.flat_map((raw(), nullable(lazy_json())), |record, out| {
            out.emit(record.key, record.value);
        });
        events.push(&store.name, worker(name));
    }

    /// Like [`Self::node`], for a store that takes its rows in whichever partition they are.
    pub(super) fn node_for_store(&mut self, node: &Node, needed: Slots, to: &Store) -> Vec<Branch> {
        let branches = self.node(node, needed);
        branches.into_iter().map(|branch| self.away_from_worker(branch, to)).collect()
    }

    /// Passes the results of a worker to other tasks, for which they are not late.
    fn away_from_worker(&mut self, branch: Branch, of: &Store) -> Branch {
        if !branch.is_after_worker {
            return branch;
        }
        let topic = self.own_store(&format!("{}.answers", of.name), "repartition".to_owned());
        self.keep(&topic, &[]);
        Branch {
            records: self.repartition(branch.records, &topic.name),
            is_after_worker: false,
            ..branch
        }
    }
}

fn write_event(
    formats: &[RowFormat; 2],
    Row { slots, record, arena, .. }: Row<'_>,
    out: &mut Emitter,
) -> Result<(), Failure> {
    let rows = slots.map(|slots| {
        let [kept, sent] = formats.each_ref().map(|format| {
            let mut row = arena.buffer();
            format.write(slots, &mut row);
            row.finish()
        });
        pair(kept, sent, arena)
    });
    arena.charge(rows.map_or(0, <[u8]>::len))?;
    out.emit(record.key, rows);
    Ok(())
}

/// Writes what the worker gets of a record. Returns whether it gets anything.
fn ask(record: &RawRecord<'_>, sent: &RowFormat, key: &mut Buffer, value: &mut Buffer) -> bool {
    checked(|arena| {
        if let Some(text) = as_text(record.key, arena)? {
            key.bytes(text);
        }
        if record.value.is_some() {
            let argument = arena.slots(1);
            sent.read(read_pair(record.value)?[1].unwrap_or_default(), argument)?;
            value.text(argument[0].to_json(arena)?);
        }
        Ok(())
    });
    value.get().is_some()
}

fn write_result(record: &RawRecord<'_>, outputs: &[Output], out: &mut Emitter) {
    checked(|arena| {
        let result = match outputs {
            [] => None,
            [output] => output.value.as_deref(),
            _ => {
                let count = outputs.len();
                return Err(Failure::new(format!(
                    "the worker has given {count} outputs, and a function has at most one"
                )));
            }
        };
        let row = if record.value.is_some() { read_pair(record.value)?[0] } else { None };
        out.emit(record.key, row.map(|row| pair(row, result.unwrap_or(b"null"), arena)));
        Ok(())
    });
}

/// The key of a record as UTF-8: a typed one as it would be in a topic, and other bytes in base64.
fn as_text<'a>(mut key: Option<&'a [u8]>, arena: &'a Arena) -> Result<Option<&'a [u8]>, Failure> {
    if let Some(mut typed) = key.and_then(|key| key.strip_prefix(&[0xff])) {
        let values: Vec<_> = std::iter::from_fn(|| read_value(&mut typed)).collect();
        key = topic_key(&values, arena)?.or(Some(b"null"));
    }
    Ok(value_of(key, arena).to_text(arena)?.map(str::as_bytes))
}
