//! Adds up the inputs of some aggregates, before the rows are sent to the task of their group.
//!
//! The state of a class has a cell for each input. It stays in memory, so its numbers have fixed widths.
//!
//! ```text
//! count   0 | the number of values that are not NULL i64
//! sum     1 | scale i32 | coefficient i128
//! value   2 | a packed value
//! ```

use std::cmp::Ordering;

use vltava_streams::Partial;

use crate::expr::Aggregate;
use crate::value::{Decimal, Value, read_value};

const COUNT: u8 = 0;
const SUM: u8 = 1;
const VALUE: u8 = 2;
/// Longer texts are in one class only if their lengths differ by less than a factor of two.
const SHORT_BYTES_MAX: usize = 32;
const COUNT_BYTES: usize = 1 + size_of::<i64>();
const SUM_BYTES: usize = 1 + size_of::<i32>() + size_of::<i128>();

/// What becomes of an input. The rows of a class must have the same role for each input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Counted,
    /// It is a number with a coefficient of 64 bits. The caller makes sure that the sum fits 128 bits.
    Summed,
    /// Only the least value is kept, or only the greatest. Of equal values, it is the last one.
    Best(Ordering),
    /// It is equal in all rows of the class.
    Shared,
}

/// The total of one input in the rows of a class.
#[derive(Clone, Copy)]
pub(super) enum Total<'a> {
    Count(i64),
    Sum { scale: i32, coefficient: i128 },
    Value(Value<'a>),
}

impl Role {
    /// The role of a value that is an input of this function, without `DISTINCT`.
    #[inline]
    fn of(function: Aggregate, value: Value<'_>) -> Self {
        match (function, value) {
            (Aggregate::Count, _) => Self::Counted,
            (Aggregate::Sum | Aggregate::Avg, Value::Number(number))
                if i64::try_from(number.coefficient()).is_ok() =>
            {
                Self::Summed
            }
            // Equal intervals can look different, and JSON has no order that all operators agree on.
            (_, Value::Null | Value::Interval(_) | Value::Json(_)) => Self::Shared,
            _ if !function.is_extreme() => Self::Shared,
            _ if function.is_least() => Self::Best(Ordering::Less),
            _ => Self::Best(Ordering::Greater),
        }
    }
}

/// The input of one aggregate in one row.
#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    pub(super) role: Role,
    pub(super) value: Value<'a>,
    pub(super) packed: &'a [u8],
}

#[expect(clippy::inline_always, reason = "a value then stays in registers, and is matched once")]
impl<'a> Input<'a> {
    /// Takes the next packed value of a row. Returns `None` at its end, or if it is damaged.
    #[inline(always)]
    pub(super) fn take(function: Aggregate, is_distinct: bool, row: &mut &'a [u8]) -> Option<Self> {
        let all = *row;
        let value = read_value(row)?;
        let role = if is_distinct { Role::Shared } else { Role::of(function, value) };
        Some(Self { role, value, packed: &all[..all.len() - row.len()] })
    }

    /// Appends what the values of one class have in common. `scale` maps the scale of a number to its class.
    #[inline(always)]
    pub(super) fn classify(self, scale: fn(i32) -> i32, class: &mut Vec<u8>) {
        let Self { role, value, packed } = self;
        match (role, value) {
            (Role::Counted, _) => {}
            (Role::Shared, _) => {
                class.push(0);
                class.extend_from_slice(packed);
            }
            (_, Value::Number(number)) => {
                let [low, high, ..] = scale(number.scale()).to_le_bytes();
                class.extend_from_slice(&[value.rank(), low, high]);
            }
            // Adding a row may copy the state, which must therefore not be much larger than the row.
            _ => class.extend([value.rank(), value.size().max(SHORT_BYTES_MAX).ilog2() as u8]),
        }
    }

    /// Adds some copies of it to the cell at an index of a state. Returns the index of the next cell.
    #[inline(always)]
    pub(super) fn add(self, copies: i64, state: &mut Partial<'_>, at: usize) -> usize {
        let Self { role, value, packed } = self;
        let is_new = at == state.len();
        match (role, value) {
            (Role::Counted, _) => {
                if is_new {
                    state.push(&[COUNT; COUNT_BYTES]);
                }
                let cell = state[at + 1..].first_chunk_mut().expect("the cell has a count");
                let added = if value.is_null() { 0 } else { copies };
                *cell = (i64::from_le_bytes(*cell) + added).to_le_bytes();
                at + COUNT_BYTES
            }
            (Role::Summed, Value::Number(number)) => {
                if is_new {
                    state.push(&[0; SUM_BYTES]);
                }
                add_to_sum(&mut state[at..at + SUM_BYTES], is_new, number, copies);
                at + SUM_BYTES
            }
            _ if is_new => {
                state.push(&[VALUE]);
                state.push(packed);
                state.len()
            }
            // The class has these bytes, so the cell has them too.
            (Role::Shared | Role::Summed, _) => at + 1 + packed.len(),
            (Role::Best(best), _) => {
                let mut rest = &state[at + 1..];
                let old = read_value(&mut rest).expect("the cell has a value");
                let end = state.len() - rest.len();
                let order = match (old, value) {
                    (Value::Number(old), Value::Number(new)) => old.cmp(&new),
                    _ => old.total_cmp(value),
                };
                if order == best {
                    return end;
                }
                state.replace(at + 1..end, packed);
                at + 1 + packed.len()
            }
        }
    }
}

#[inline]
fn add_to_sum(cell: &mut [u8], is_new: bool, number: Decimal, copies: i64) {
    let (mut scale, mut sum) = read_sum(&cell[1..]);
    let mut added = number.coefficient() * i128::from(copies);
    if is_new {
        cell[0] = SUM;
        scale = number.scale();
    }
    let power = |digits: i32| 10_i128.pow(digits.unsigned_abs());
    match number.scale().cmp(&scale) {
        Ordering::Equal => {}
        Ordering::Less => added *= power(scale - number.scale()),
        Ordering::Greater => {
            sum *= power(number.scale() - scale);
            scale = number.scale();
        }
    }
    cell[1..5].copy_from_slice(&scale.to_le_bytes());
    cell[5..].copy_from_slice(&(sum + added).to_le_bytes());
}

/// The scale and the coefficient that follow the first byte of a cell.
#[inline]
fn read_sum(bytes: &[u8]) -> (i32, i128) {
    let (scale, rest) = bytes.split_first_chunk().expect("the cell has a scale");
    let sum = rest.first_chunk().expect("the cell has a sum");
    (i32::from_le_bytes(*scale), i128::from_le_bytes(*sum))
}

/// The totals in some cells.
pub(super) fn read(mut cells: &[u8]) -> impl Iterator<Item = Total<'_>> {
    std::iter::from_fn(move || {
        Some(match *cells.split_off_first()? {
            COUNT => Total::Count(i64::from_le_bytes(
                cells.split_off(..COUNT_BYTES - 1)?.try_into().ok()?,
            )),
            SUM => {
                let (scale, coefficient) = read_sum(cells.split_off(..SUM_BYTES - 1)?);
                Total::Sum { scale, coefficient }
            }
            _ => Total::Value(read_value(&mut cells)?),
        })
    })
}
