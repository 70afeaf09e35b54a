//! The groups below a join, which emit the states of their aggregates. See [`crate::plan::subtotals`].
//!
//! ```text
//! key     0xFF | the packed keys of the joins | those of the later group | the packed reason of a failure
//! ```
//!
//! Unlike the key of a group, this one has exact values, so the later operators see those of the rows.

use std::sync::Arc;

use super::group::{Group, NO_VALUES};
use super::partial::Partials;
use super::{Emit, Table, WriteRow, pack, route_typed};
use crate::error::Span;
use crate::lower::Lowering;
use crate::lower::bytes::limit_key;
use crate::plan::tree::weighted::Subtotals;
use crate::plan::tree::{Slot, Slots};
use crate::value::{Arena, Failure, Value};

impl Lowering<'_> {
    pub(super) fn subtotals(&mut self, plan: &Subtotals, span: Span) -> Table {
        let key = plan.key();
        let inputs: Vec<_> = plan.aggregates.iter().map(|call| call.input).collect();
        let columns = [&key[..], &inputs].concat();
        let read = plan.steps.iter().flat_map(|(_, program)| program.slots());
        let mut needed: Slots = columns.iter().copied().chain(read).collect();
        needed.retain(|slot| *slot != plan.failure && plan.steps.iter().all(|it| it.0 != *slot));
        let table = self.table(&plan.input, needed);
        let aggregators = self.aggregators(&plan.input, plan.aggregates.iter());
        let operator = Group::of_states(&aggregators);
        let partials = Partials::of(aggregators);
        let Subtotals { steps, group_keys, failure, .. } = plan.clone();
        let write: WriteRow = Arc::new(move |values, arena, out| {
            let slots = arena.slots(values.len());
            slots.copy_from_slice(values);
            let computed =
                steps.iter().try_for_each(|(slot, program)| program.assign(*slot, slots, arena));
            computed.and_then(|()| emit([&key, &inputs], slots, arena, out)).or_else(|reason| {
                group_keys.iter().chain(&inputs).for_each(|slot| slots[*slot] = Value::Null);
                slots[failure] = Value::Text(arena.text(&reason.to_string()));
                emit([&key, &inputs], slots, arena, out)
            })
        });
        let rows = self.arrange_by(
            table,
            (None, route_typed),
            &plan.store.name,
            (&write, partials.as_ref()),
        );
        self.at(span);
        self.operate(vec![rows], &plan.store, operator, columns, None)
    }
}

#[inline]
fn emit(
    [key, inputs]: [&[Slot]; 2],
    slots: &[Value<'_>],
    arena: &Arena,
    out: &mut dyn Emit,
) -> Result<(), Failure> {
    let mut bytes = arena.buffer();
    bytes.extend_from_slice(NO_VALUES);
    pack(key, slots, &mut bytes);
    let key_bytes = limit_key(&bytes)?.len();
    pack(inputs, slots, &mut bytes);
    let (key, row) = bytes.split_at(key_bytes);
    out.emit(key, row);
    Ok(())
}
