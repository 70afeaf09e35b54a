//! Groups of weighted rows. A group whose result cannot be computed is a failing row until its rows change.
//!
//! ```text
//! state of a group   the spelling that it has emitted, if any | number of rows | a bag for each aggregate
//!                    | the results that it has emitted
//! ```
//!
//! While a materialized view is filled, its groups compute no results. One pass over the store emits them
//! when the inputs have been read. So all that follows a group handles it once, and not once in each step.

use std::ops::Bound;
use std::sync::Arc;

use vltava_streams::weighted::{
    Call, Changes, Halt, Out, Progress, State, WeightedOperator, push_key, read_partial,
};
use vltava_streams::{OperatorKind, free_if_large};

use super::bag::{
    Aggregator, Bag, COMPUTED, add_spelling, emit, intact, invalid_sum, least_spelling,
};
use super::partial::{Partials, add_next};
use super::{Table, WriteRow, route_typed};
use crate::error::Span;
use crate::lower::Lowering;
use crate::lower::bytes::{NULL_GROUP, gather, limit_key};
use crate::lower::spelling::Spelling;
use crate::plan::subtotals;
use crate::plan::tree::weighted::TableGroup;
use crate::plan::tree::{AggregateCall, Key, KeyForm, Node, Slots};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{self, Failure, Value, read_value, write_value};

const GROUPS: usize = 0;
/// The typed key of no values, with which all packed keys start.
pub(super) const NO_VALUES: &[u8] = &[NULL_GROUP[0]];

#[derive(Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Group {
    /// The bags are those of the current call.
    aggregates: Vec<(Aggregator, Bag)>,
    has_key: bool,
    /// Whether no row is ever retracted.
    only_grows: bool,
    /// Whether it emits the states of its aggregates, and not their results.
    emits_states: bool,
    /// Whether it emits nothing until its inputs have first been read to their end.
    awaits_inputs: bool,
    letter_header: Vec<u8>,
    buffers: [Vec<u8>; 6],
}

impl Lowering<'_> {
    pub(super) fn weighted_group(
        &mut self,
        plan: &TableGroup,
        needed: &Slots,
        span: Span,
    ) -> Table {
        let mut used: Vec<_> =
            plan.aggregates.iter().filter(|it| needed.contains(&it.result)).collect();
        used.sort_by_key(|call| &self.tree.columns[call.result].text);
        let rewritten = subtotals::rewrite(self.tree, plan, &used);
        let input = rewritten.as_ref().map_or(&plan.input, |it| &it.input);
        let failure = rewritten.as_ref().map(|it| it.failure);
        let aggregators = self.aggregators(input, used.iter().copied());
        let inputs = aggregators.into_iter().zip(&used).map(|(aggregator, call)| {
            let takes_states = rewritten.as_ref().is_some_and(|it| it.states.contains(&call.input));
            (Aggregator { takes_states, ..aggregator }, call.input)
        });
        let inputs: Vec<_> = inputs.collect();
        if inputs.iter().any(|it| it.0.keeps_all_values()) {
            self.note_growth(&plan.store.name, input);
        }
        let partials = Partials::of(inputs.iter().map(|it| it.0).collect());
        let partials = partials.filter(|_| self.tree.rules.combines_changes && rewritten.is_none());
        let slots = plan.key.clone();
        let operator = Group {
            aggregates: inputs.iter().map(|it| (it.0, Bag::default())).collect(),
            has_key: !slots.is_empty(),
            only_grows: input.only_grows(self.tree.rules.derives_growth),
            awaits_inputs: !slots.is_empty() && self.tree.is_materialized(),
            letter_header: self.letter_header(&slots),
            ..Group::default()
        };
        let read = inputs.iter().map(|it| it.1).chain(slots.clone()).chain(failure);
        let table = self.table(input, read.collect());
        let spelled = self.spelled_key(&slots, needed);
        let write: WriteRow = Arc::new(move |values, arena, out| {
            if let Some(Value::Text(reason)) = failure.map(|slot| values[slot]) {
                return Err(Failure::new(reason));
            }
            let mut row = arena.buffer();
            Spelling::write(&spelled, values, &mut row);
            for (aggregator, slot) in &inputs {
                write_value(aggregator.input(values[*slot], arena)?, &mut row);
            }
            out.emit(limit_key(value::key(gather(&slots, values, arena), arena)?)?, &row);
            Ok(())
        });
        let key = Key { slots: plan.key.clone(), form: KeyForm::Typed };
        let rows = self.arrange_by(
            table,
            (Some(&key.slots), route_typed),
            &plan.store.name,
            (&write, partials.as_ref()),
        );
        self.at(span);
        let columns = plan.key.iter().copied().chain(used.iter().map(|it| it.result)).collect();
        self.operate(vec![rows], &plan.store, operator, columns, Some(key.slots))
    }

    /// What computes these aggregates from the rows of a node.
    pub(super) fn aggregators<'c>(
        &self,
        input: &Node,
        calls: impl Iterator<Item = &'c AggregateCall>,
    ) -> Vec<Aggregator> {
        let rules = self.tree.rules;
        let only_grows = input.only_grows(rules.derives_growth);
        let all = calls.zip(0..).map(|(call, number)| Aggregator {
            number,
            function: call.function,
            is_distinct: call.is_distinct,
            only_grows,
            keeps_spelling: rules.keeps_spellings,
            exempts_sort_keys: rules.exempts_sort_keys,
            takes_states: false,
        });
        all.collect()
    }
}

impl Group {
    /// The operator of [subtotals](super::subtotals).
    pub(super) fn of_states(aggregators: &[Aggregator]) -> Self {
        let aggregates = aggregators.iter().map(|it| (*it, Bag::default())).collect();
        Self { aggregates, has_key: true, emits_states: true, ..Self::default() }
    }

    /// Emits the groups from the key in the cursor on, unless they have been emitted already.
    fn emit_all(
        &mut self,
        cursor: &[u8],
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let mut key = cursor.to_vec();
        loop {
            let Some((next, _)) = state.scan(GROUPS, b"", Bound::Included(&key)).next() else {
                return Ok(Progress::Done);
            };
            next.clone_into(&mut key);
            let call = Call { input: 0, key: &key, changes: Changes::default(), cursor: None };
            if out.is_full() || self.update(call, state, out)? != Progress::Done {
                return Ok(Progress::Paused(key));
            }
            out.visit(key.len());
            // No key is between these two.
            key.push(0);
        }
    }

    /// Applies the changes of one group, and replaces its results.
    fn update(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        self.buffers.iter_mut().for_each(Vec::clear);
        let [owner, shown, values, old, new, bytes] = &mut self.buffers;
        push_key(call.key, owner);
        let (spelling, mut stored) = Spelling::split(state.get(GROUPS, call.key).unwrap_or(&[0]));
        shown.extend_from_slice(spelling.0);
        let mut may_change_spelling = call.cursor.is_some();
        let rows_before: i64 = intact(read_integer(&mut stored))?;
        let mut rows = rows_before;
        self.aggregates.iter_mut().try_for_each(|(_, bag)| bag.read(&mut stored))?;
        old.extend_from_slice(stored);
        // A call pauses only while it moves a percentile, and has added its changes by then.
        for (row, weight) in call.changes.iter().filter(|_| call.cursor.is_none()) {
            let (count, row) = read_partial(row).unwrap_or((1, row));
            let (spelling, mut inputs) = Spelling::split(row);
            let added = count.checked_mul(weight).ok_or_else(Halt::overflow)?;
            rows =
                rows.checked_add(added).filter(|it| *it >= 0).ok_or_else(|| invalid_sum(added))?;
            if spelling.packed().is_some() {
                add_spelling((owner, self.only_grows), spelling, added, state)?;
                may_change_spelling = true;
            }
            for (aggregator, bag) in &mut self.aggregates {
                add_next((*aggregator, owner, bag), &mut inputs, (count, weight), state)?;
            }
        }
        let exists = rows > 0 || !self.has_key;
        let has_results = exists && (state.has_started() || !self.awaits_inputs);
        new.extend(has_results.then_some(COMPUTED));
        let mut aggregates = self.aggregates.iter_mut();
        let is_done = !has_results
            || aggregates.all(|(it, bag)| {
                if self.emits_states {
                    it.write_state((owner, bag), new, state);
                }
                self.emits_states || it.write_result((owner, bag), new, state, out)
            });
        let before = Spelling(shown);
        let spelling =
            if is_done && may_change_spelling { least_spelling(owner, state) } else { before };
        bytes.extend_from_slice(spelling.0);
        let is_respelled = spelling != before;
        write_integer(rows.into(), bytes);
        self.aggregates.iter().for_each(|(_, bag)| bag.write(bytes));
        bytes.extend_from_slice(if is_done { new } else { old });
        state.put(GROUPS, call.key, exists.then_some(&bytes[..]));
        if !is_done {
            return Ok(Progress::Paused(vec![0]));
        }
        // Each row of a subtotal that has failed is a failing row after the joins.
        let counts_rows = self.emits_states && has_failed(call.key);
        let weights = if counts_rows { [rows_before, rows] } else { [1, 1] };
        if old != new || is_respelled || weights[0] != weights[1] {
            match call.key.strip_prefix(NO_VALUES) {
                Some(packed) => values.extend_from_slice(packed),
                None => write_value(Value::Text(intact(str::from_utf8(call.key).ok())?), values),
            }
            let (after, _) = Spelling::split(bytes);
            emit((&self.letter_header, before.packed().unwrap_or(values)), old, -weights[0], out);
            emit((&self.letter_header, after.packed().unwrap_or(values)), new, weights[1], out);
        }
        Ok(Progress::Done)
    }
}

/// Whether the key of a subtotal ends with the reason of a failure.
fn has_failed(key: &[u8]) -> bool {
    let mut packed = key.strip_prefix(NO_VALUES).unwrap_or_default();
    std::iter::from_fn(|| read_value(&mut packed)).last().is_some_and(|last| !last.is_null())
}

impl WeightedOperator for Group {
    const KIND: OperatorKind = OperatorKind::Group;
    const STORES: &'static [&'static str] = &["", ".values"];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        if self.awaits_inputs && call.key == NO_VALUES {
            self.emit_all(call.cursor.unwrap_or_default(), state, out)
        } else {
            self.update(call, state, out)
        }
    }

    fn initial_key(&self) -> Option<&[u8]> {
        (!self.has_key || self.awaits_inputs).then_some(NO_VALUES)
    }

    fn starts_in_each_task(&self) -> bool {
        self.awaits_inputs
    }

    fn free_buffers(&mut self) {
        self.buffers.iter_mut().for_each(free_if_large);
    }
}
