//! The partial aggregates of weighted groups. See [`vltava_streams::weighted::Weighted::combine`].
//!
//! ```text
//! totals   the spelling of the key, if the rows have one
//!          | for each aggregate: 0xF0 and a count, or 0xF1 and a scale and a sum, or a packed value
//! ```
//!
//! A group has a separate sum for each scale, so the scale is part of a class. A value that cannot be added
//! up is part of it too, and counts once for each row.

use vltava_streams::Partial;
use vltava_streams::weighted::{Halt, RowCombiner, State, Weight};

use super::bag::{Aggregator, Bag, intact};
use crate::lower::spelling::Spelling;
use crate::lower::totals::{self, Input, Total};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{Value, read_value, write_value};

const COUNT: u8 = 0xf0;
const SUM: u8 = 0xf1;

#[derive(Clone)]
pub(super) struct Partials(Vec<Aggregator>);

impl Partials {
    /// Returns `None` if rows are better: an insertion and a retraction of a value that the group stores
    /// cancel each other in a shuffle, and their partials do not.
    pub(super) fn of(aggregators: Vec<Aggregator>) -> Option<Self> {
        let is_useful = |it: &Aggregator| it.only_grows || !it.stores_values();
        aggregators.iter().all(is_useful).then_some(Self(aggregators))
    }
}

impl RowCombiner for Partials {
    #[inline]
    fn class(&self, row: &[u8], class: &mut Vec<u8>) {
        let (spelling, mut row) = Spelling::split(row);
        class.extend_from_slice(spelling.0);
        for it in &self.0 {
            let Some(input) = Input::take(it.function, it.is_distinct, &mut row) else { return };
            input.classify(|scale| scale, class);
        }
    }

    #[inline]
    fn add(&self, row: &[u8], copies: i64, state: &mut Partial<'_>) {
        let (spelling, mut row) = Spelling::split(row);
        if state.is_empty() {
            state.push(spelling.0);
        }
        let mut at = spelling.0.len();
        for it in &self.0 {
            let Some(input) = Input::take(it.function, it.is_distinct, &mut row) else { return };
            at = input.add(copies, state, at);
        }
    }

    fn write(&self, state: &[u8], out: &mut Vec<u8>) {
        let (spelling, cells) = Spelling::split(state);
        out.extend_from_slice(spelling.0);
        for total in totals::read(cells) {
            match total {
                Total::Count(count) => {
                    out.push(COUNT);
                    write_integer(count.into(), out);
                }
                Total::Sum { scale, coefficient } => {
                    out.push(SUM);
                    write_integer(scale.into(), out);
                    write_integer(coefficient, out);
                }
                Total::Value(value) => write_value(value, out),
            }
        }
    }
}

/// Takes the next input of a row or of a partial, and adds it to its aggregate. `rows` is the number of rows
/// that it stands for, which is 1 for a plain row, and `weight` is that of the change.
#[inline]
pub(super) fn add_next(
    (aggregator, owner, bag): (Aggregator, &[u8], &mut Bag),
    inputs: &mut &[u8],
    (rows, weight): (Weight, Weight),
    state: &mut State<'_>,
) -> Result<(), Halt> {
    let times = |count: i64| count.checked_mul(weight).ok_or_else(Halt::overflow);
    if let Some(rest) = inputs.strip_prefix(&[SUM]) {
        *inputs = rest;
        let sum = (intact(read_integer(inputs))?, intact(read_integer(inputs))?);
        return bag.add_sum(times(rows)?, sum, times(rows.signum())?);
    }
    let (value, count) = if let Some(rest) = inputs.strip_prefix(&[COUNT]) {
        *inputs = rest;
        (Value::Bool(true), intact(read_integer::<i64>(inputs))? * rows.signum())
    } else {
        (intact(read_value(inputs))?, rows)
    };
    aggregator.add((owner, bag), value, times(count)?, state)
}
