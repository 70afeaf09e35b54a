//! Keeps each row until its time has passed on the wall clock.
//!
//! ```text
//! stored key, timer    the first millisecond without the row i64 | row
//! ```
//!
//! **Invariant:** exactly the stored rows are in the result, even if the clock goes back.

use std::sync::Arc;

use vltava_streams::weighted::{Call, Halt, Out, Progress, State, Weight, WeightedOperator};
use vltava_streams::{OperatorKind, Timestamp, free_if_large};

use super::{Table, WriteRow, pack, route_text};
use crate::error::Span;
use crate::lower::Lowering;
use crate::plan::tree::Slots;
use crate::plan::tree::weighted::Recent;
use crate::value::{Failure, Value};

const ROWS: usize = 0;

#[derive(Clone, Default)]
struct TimeFilter {
    key: Vec<u8>,
}

impl Lowering<'_> {
    pub(super) fn weighted_recent(&mut self, recent: &Recent, needed: &Slots, span: Span) -> Table {
        let Recent { until, includes_equal, .. } = *recent;
        let columns: Vec<_> = needed.iter().copied().collect();
        let table = self.table(&recent.input, columns.iter().copied().chain([until]).collect());
        let packed = columns.clone();
        let write: WriteRow = Arc::new(move |slots, arena, out| {
            if slots[until].is_null() {
                return Ok(());
            }
            let Some((micros, _)) = slots[until].on_one_clock(Value::Instant(0))? else {
                return Err(Failure::mismatch("compare", slots[until], Value::Instant(0)));
            };
            let last_ms = (micros - i64::from(!includes_equal)).div_euclid(1000);
            let mut row = arena.buffer();
            pack(&packed, slots, &mut row);
            out.emit(&(last_ms + 1).to_be_bytes(), &row);
            Ok(())
        });
        let rows = self.arrange_by(table, (None, route_text), &recent.store.name, (&write, None));
        self.at(span);
        self.operate(vec![rows], &recent.store, TimeFilter::default(), columns, None)
    }
}

impl WeightedOperator for TimeFilter {
    const KIND: OperatorKind = OperatorKind::RecentRows;
    const STORES: &'static [&'static str] = &[""];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let (due, _) = split(call.key)?;
        let has_passed = due <= state.now();
        for (row, weight) in call.changes.iter().filter(|(_, weight)| *weight < 0 || !has_passed) {
            call.key.clone_into(&mut self.key);
            self.key.extend_from_slice(row);
            change(&self.key, weight, state, out)?;
        }
        Ok(Progress::Done)
    }

    fn on_timer(&mut self, key: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        change(key, Weight::MIN, state, out)
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.key);
    }
}

/// Applies a change. It retracts no more than is stored, because the row may have left already.
fn change(key: &[u8], weight: Weight, state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
    let (due, row) = split(key)?;
    let weight = weight.max(-state.get(ROWS, key).map_or(0, State::weight));
    if weight == 0 {
        return Ok(());
    }
    match state.add(ROWS, key, weight)? {
        0 => state.drop_timer(due, key),
        _ => state.set_timer(due, key),
    }
    out.emit(&[row], weight);
    Ok(())
}

fn split(key: &[u8]) -> Result<(Timestamp, &[u8]), Halt> {
    let (due, row) = key.split_first_chunk().ok_or_else(Halt::damaged)?;
    Ok((Timestamp(i64::from_be_bytes(*due)), row))
}
