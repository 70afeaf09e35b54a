//! Groups of weighted rows. A group whose result cannot be computed is a failing row until its rows change.
//!
//! ```text
//! state of a group   number of rows | a bag for each aggregate | the results that it has emitted
//! ```

use std::sync::Arc;

use vltava_streams::weighted::{
    Call, Halt, Out, Progress, State, WeightedOperator, push_key, read_partial,
};
use vltava_streams::{OperatorKind, free_if_large};

use super::bag::{Aggregator, Bag, COMPUTED, emit, intact, invalid_sum};
use super::partial::{Partials, add_next};
use super::{Table, WriteRow, route_typed};
use crate::error::Span;
use crate::lower::Lowering;
use crate::lower::bytes::{NULL_GROUP, gather, limit_key};
use crate::plan::tree::weighted::TableGroup;
use crate::plan::tree::{Key, KeyForm, Slots};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{self, Value, write_value};

const GROUPS: usize = 0;
/// The typed key of no values, with which all packed keys start.
const NO_VALUES: &[u8] = &[NULL_GROUP[0]];

#[derive(Clone)]
struct Group {
    /// The bags are those of the current call.
    aggregates: Vec<(Aggregator, Bag)>,
    has_key: bool,
    letter_header: Vec<u8>,
    buffers: [Vec<u8>; 4],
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
        let rules = self.tree.rules;
        let only_grows = plan.input.only_grows(rules.derives_growth);
        let inputs = used.iter().zip(0..).map(|(call, number)| {
            let function = call.function;
            let is_distinct = call.is_distinct;
            (Aggregator { number, function, is_distinct, only_grows }, call.input)
        });
        let inputs: Vec<_> = inputs.collect();
        let partials = Partials::of(inputs.iter().map(|it| it.0).collect());
        let partials = partials.filter(|_| rules.combines_changes);
        let slots = plan.key.clone();
        let operator = Group {
            aggregates: inputs.iter().map(|it| (it.0, Bag::default())).collect(),
            has_key: !slots.is_empty(),
            letter_header: self.letter_header(&slots),
            buffers: Default::default(),
        };
        let table =
            self.table(&plan.input, inputs.iter().map(|it| it.1).chain(slots.clone()).collect());
        let write: WriteRow = Arc::new(move |values, arena, out| {
            let mut row = arena.buffer();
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
        self.buffers.iter_mut().for_each(Vec::clear);
        let [owner, old, new, bytes] = &mut self.buffers;
        push_key(call.key, owner);
        let mut stored = state.get(GROUPS, call.key).unwrap_or(&[0]);
        let mut rows: i64 = intact(read_integer(&mut stored))?;
        self.aggregates.iter_mut().try_for_each(|(_, bag)| bag.read(&mut stored))?;
        old.extend_from_slice(stored);
        // A call pauses only while it moves a percentile, and has added its changes by then.
        for (row, weight) in call.changes.iter().filter(|_| call.cursor.is_none()) {
            let (count, mut inputs) = read_partial(row).unwrap_or((1, row));
            let added = count.checked_mul(weight).ok_or_else(Halt::overflow)?;
            rows =
                rows.checked_add(added).filter(|it| *it >= 0).ok_or_else(|| invalid_sum(added))?;
            for (aggregator, bag) in &mut self.aggregates {
                add_next((*aggregator, owner, bag), &mut inputs, (count, weight), state)?;
            }
        }
        let exists = rows > 0 || !self.has_key;
        new.extend(exists.then_some(COMPUTED));
        let mut aggregates = self.aggregates.iter_mut();
        let is_done =
            !exists || aggregates.all(|(it, bag)| it.write_result((owner, bag), new, state, out));
        write_integer(rows.into(), bytes);
        self.aggregates.iter().for_each(|(_, bag)| bag.write(bytes));
        bytes.extend_from_slice(if is_done { new } else { old });
        state.put(GROUPS, call.key, exists.then_some(&bytes[..]));
        if !is_done {
            return Ok(Progress::Paused(vec![0]));
        }
        if old != new {
            bytes.clear();
            match call.key.strip_prefix(NO_VALUES) {
                Some(packed) => bytes.extend_from_slice(packed),
                None => write_value(Value::Text(intact(str::from_utf8(call.key).ok())?), bytes),
            }
            emit((&self.letter_header, bytes), old, -1, out);
            emit((&self.letter_header, bytes), new, 1, out);
        }
        Ok(Progress::Done)
    }

    fn initial_key(&self) -> Option<&[u8]> {
        (!self.has_key).then_some(NO_VALUES)
    }

    fn free_buffers(&mut self) {
        self.buffers.iter_mut().for_each(free_if_large);
    }
}
