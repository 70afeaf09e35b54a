//! Tables in dialect 2: how rows get weights and keys, and how conditions move toward the sources.
//!
//! A table stays a series of upserts until an operator needs weights. So a stream can look up a topic
//! directly, and the conditions on a topic are tested before its rows are shuffled.

use vltava_schemas::Type;
use vltava_streams::weighted::planted;

use super::tree::special::{Special, StreamOver};
use super::tree::weighted::{TableChanges, TableJoinKind, TableSource, Upserts, Weighted};
use super::tree::{JoinMethod, Key, KeyForm, Member, Node, Op, Slot, Slots, Source, Store};
use super::{Binder, Rows, TEXT_BYTES_MAX, shorten};
use crate::error::{Span, SqlError};
use crate::expr::Program;
use crate::rules::needs_dialect;
use crate::value::Value;

impl Rows {
    /// The rows of a weighted node. The values in `key` identify each of them.
    pub(super) fn of_table(node: Node, key: Vec<Slot>, time: Slot, origin: &str) -> Self {
        Self {
            node,
            table: Some(Key { slots: key, form: KeyForm::Typed }),
            placed: None,
            time,
            origin: shorten(origin, TEXT_BYTES_MAX),
            filters: Vec::new(),
            has_state: true,
            window: None,
            rank: None,
            is_read_first: false,
        }
    }

    /// The key of a table. It is empty if the table has at most one row.
    pub(super) fn key(&self) -> &[Slot] {
        self.table.as_ref().map_or(&[], |key| &key.slots)
    }
}

impl Binder<'_> {
    /// Rejects a construct of dialect 2 in a statement of dialect 1.
    pub(super) fn check_dialect(&self, what: &str, span: Span) -> Result<(), SqlError> {
        if self.rules.allows_new_constructs {
            return Ok(());
        }
        let help = if self.catalog.origin().is_finalized {
            "replace the pipeline with REBUILD"
        } else {
            "finalize the upgrade of the cluster first"
        };
        Err(SqlError::new(
            span,
            format!("{what} is not possible in a statement of release 1.0"),
            help,
        ))
    }

    /// Rejects a construct of dialect 3 in a stored statement of an earlier one.
    pub(super) fn check_third_dialect(&self, what: &str, span: Span) -> Result<(), SqlError> {
        if self.rules.allows_third_constructs { Ok(()) } else { Err(needs_dialect(what, span)) }
    }

    /// A column that the statement does not name. A number makes its text unique.
    pub(super) fn hidden_column(&mut self, text: &str) -> Slot {
        self.hidden_columns += 1;
        self.column(&format!("{text}#{}", self.hidden_columns))
    }

    /// Computes such a column.
    pub(super) fn compute(&mut self, node: &mut Node, text: &str, program: Program) -> Slot {
        let slot = self.hidden_column(text);
        node.ops.push(Op::Let(slot, program));
        slot
    }

    /// The store of a weighted operator. Its shape includes all conditions.
    pub(super) fn table_store(&mut self, words: &str, shape: &str) -> Store {
        let shape = shorten(shape, TEXT_BYTES_MAX);
        Store { name: self.name(words, &shape), shape, filters: Vec::new() }
    }

    /// The general case of [`Self::weighted`]. Each record of a stream becomes a row that is never deleted.
    pub(super) fn add_weights(&mut self, rows: Rows) -> Rows {
        if rows.node.is_weighted() {
            return rows;
        }
        let Rows { node: mut input, table, time, mut origin, filters, rank, .. } = rows;
        let span = input.span;
        let (key, weighted) = match (table, &*input.source) {
            (Some(mut key), Source::Scan { record, .. }) => {
                if let Some(primary) = &self.columns[key.slots[0]].primary_key {
                    key = Key { slots: primary.clone(), form: KeyForm::Typed };
                }
                let store =
                    self.table_store(&format!("rows of {}", self.texts(&[*record])), &origin);
                (key, Weighted::Source(TableSource { input, store }))
            }
            (Some(key), _) => {
                let store =
                    self.table_store(&format!("rows by {}", self.texts(&key.slots)), &origin);
                (key, Weighted::Changes(TableChanges { input, store: Some(store) }))
            }
            (None, _) => {
                origin.extend(filters.iter().flat_map(|text| [" WHERE ", text.as_str()]));
                let key = Key { slots: self.stream_key(&mut input), form: KeyForm::Typed };
                (key, Weighted::Changes(TableChanges { input, store: None }))
            }
        };
        let rows =
            Rows::of_table(Node::new(Source::Weighted(weighted), span), Vec::new(), time, &origin);
        Rows { table: Some(key), filters, rank, ..rows }
    }

    /// The same table, as upserts by its key.
    pub(super) fn upserts(&mut self, rows: Rows) -> Rows {
        let Some(key) = rows.table.clone().filter(|_| rows.node.is_weighted()) else { return rows };
        self.used_keys.extend(&key.slots);
        let by = self.texts(&key.slots);
        let store =
            self.table_store(&format!("result by {by}"), &format!("{} by {by}", rows.origin));
        let span = rows.node.span;
        let node = Node::new(Source::Upserts(Upserts { input: rows.node, key, store }), span);
        Rows { node, placed: None, rank: None, has_state: true, ..rows }
    }

    /// Checks that all rows that need a key have one.
    pub(super) fn check_keys(&self) -> Result<(), SqlError> {
        let Some(span) = self.used_keys.iter().find_map(|it| self.columns[*it].missing_key) else {
            return Ok(());
        };
        let help = "group them, or write them to a topic with another pipeline";
        Err(SqlError::new(
            span,
            "nothing identifies these rows, so they cannot be those of a table",
            help,
        ))
    }

    /// The columns that identify a record of a stream.
    fn stream_key(&mut self, node: &mut Node) -> Vec<Slot> {
        let mut key = match &mut *node.source {
            Source::Scan { record, .. } => {
                [Member::Partition, Member::Offset].map(|it| self.member(*record, &it)).into()
            }
            Source::Timed { input, .. }
            | Source::Special {
                special: Special::Function { input, .. } | Special::RateLimit { input, .. },
                ..
            } => self.stream_key(input),
            Source::Dedup { input, .. }
            | Source::Special { special: Special::Over(StreamOver { input, .. }), .. } => {
                self.stream_key(&mut input.node)
            }
            Source::Aggregation(groups) => {
                let start = groups.window.as_ref().map(|window| window.start);
                groups.input.key.slots.iter().copied().chain(start).collect()
            }
            Source::Upserts(upserts) => upserts.key.slots.clone(),
            Source::Union { inputs, slots } => {
                let keys: Vec<_> = inputs.iter_mut().map(|it| self.stream_key(it)).collect();
                self.union_key(inputs, &keys, slots)
            }
            Source::Join(join) => {
                let mut key = self.stream_key(&mut join.left.node);
                if join.right.rows.is_some() || matches!(join.method, JoinMethod::Interval(..)) {
                    key.extend(self.stream_key(&mut join.right.node));
                }
                key
            }
            _ => {
                let slot = self.compute(node, "no key", Program::constant(Value::Null));
                self.columns[slot].missing_key = Some(node.span);
                vec![slot]
            }
        };
        for op in &mut node.ops {
            if let Op::Unnest { element, number, .. } = op {
                key.push(*number.insert(self.member(*element, &Member::Offset)));
            }
        }
        key
    }

    /// Adds the key of a union to its `slots`: the number of the branch, and the key within that branch.
    pub(super) fn union_key(
        &mut self,
        inputs: &mut [Node],
        keys: &[Vec<Slot>],
        slots: &mut Vec<Slot>,
    ) -> Vec<Slot> {
        let mut all = vec![Vec::new(); 1 + keys.iter().map(Vec::len).max().unwrap_or(0)];
        for (number, (input, key)) in (1..).zip(inputs.iter_mut().zip(keys)) {
            let branch = self.compute(input, "branch", Program::constant(Value::integer(number)));
            self.columns[branch].ty = Some(Type::Long.into());
            let null = self.compute(input, "NULL", Program::constant(Value::Null));
            let own =
                [branch].into_iter().chain(key.iter().copied()).chain(std::iter::repeat(null));
            all.iter_mut().zip(own).for_each(|(parts, slot)| parts.push(slot));
        }
        all.into_iter().map(|parts| self.united(parts, slots)).collect()
    }

    /// Adds a column to the `slots` of a union.
    pub(super) fn united(&mut self, parts: Vec<Slot>, slots: &mut Vec<Slot>) -> Slot {
        let slot = self.column(&format!("({})", self.texts(&parts)));
        self.columns[slot].missing_key = parts.iter().find_map(|it| self.columns[*it].missing_key);
        self.columns[slot].parts = parts;
        self.columns[slot].ty = self.common_type(slot);
        slots.push(slot);
        slot
    }

    /// Whether at most one row of a table has given values in these slots.
    pub(super) fn is_unique(&self, rows: &Rows, slots: &[Slot]) -> bool {
        let primary_key = |slot: &Slot| self.columns[*slot].primary_key.as_deref();
        let gives = |slot: &Slot, part| {
            slot == part || primary_key(slot).is_some_and(|it| it.contains(part))
        };
        rows.key().iter().all(|part| slots.iter().any(|slot| gives(slot, part)))
    }

    /// Adds a condition to a node, as close to its sources as possible.
    pub(super) fn push_down(&mut self, node: &mut Node, condition: Program, text: &str) {
        // An earlier condition may guard against a failure of this one.
        let is_guarded = node.ops.iter().any(|op| matches!(op, Op::Filter(_) | Op::Unnest { .. }));
        // A number equals a `_key` only as the key of a join, so that must be its only test.
        let is_guarded =
            is_guarded && !condition.comparison().is_some_and(|it| self.equates_key(it));
        let early = if is_guarded { condition.lenient() } else { condition.clone() };
        if !node.is_weighted() || !self.push_into(&mut node.source, early, text) || is_guarded {
            node.filter(condition, text, &self.columns);
        }
    }

    /// Returns whether the source has taken the condition.
    fn push_into(&mut self, source: &mut Source, condition: Program, text: &str) -> bool {
        let read: Slots = condition.slots().collect();
        let has = |node: &Node| node.has_slots(&read, &self.columns);
        let is_in = |key: &[Slot]| !key.is_empty() && read.iter().all(|slot| key.contains(slot));
        // A function could tell 1.50 from 1.5, and so remove only a part of a group.
        let is_plain = condition.comparison().is_some_and(|comparison| {
            comparison.operands.iter().all(|(it, _)| it.slots().next() == it.as_slot())
        });
        let input = match source {
            Source::Weighted(Weighted::Source(it)) if has(&it.input) => &mut it.input,
            Source::Weighted(Weighted::Recent(it)) if has(&it.input) => &mut it.input,
            Source::Weighted(Weighted::Group(it)) if is_plain && is_in(&it.key) => &mut it.input,
            Source::Weighted(Weighted::Over(it)) if is_plain && is_in(&it.partition) => {
                &mut it.input
            }
            Source::Weighted(Weighted::Join(join)) => {
                let is_inner = join.kind == TableJoinKind::Inner
                    || planted("a condition passes an outer join");
                match join.inputs.iter().position(has) {
                    Some(0) if join.kind != TableJoinKind::Full => &mut join.inputs[0],
                    Some(side) if is_inner => &mut join.inputs[side],
                    _ => return is_inner && self.add_equality(join, &condition),
                }
            }
            Source::Union { inputs, slots } => {
                let whole = |slot: &Slot| self.columns[*slot].member_of.unwrap_or(*slot);
                if !read.iter().all(|slot| slots.contains(&whole(slot))) {
                    return false;
                }
                for (at, input) in inputs.iter_mut().enumerate() {
                    let own = condition.renamed(&|slot| self.columns[slot].parts[at]);
                    self.push_down(input, own, text);
                }
                return true;
            }
            _ => return false,
        };
        self.push_down(input, condition, text);
        true
    }
}
