//! Adds up the rows of one step before they are sent to the task of their group.
//!
//! A partial state is added to its group or fails as a whole. So only rows that would have the same fate
//! are combined: they are in the same windows, and have the same types and NULLs in the same inputs.
//!
//! The values of `count(DISTINCT …)` are part of the class. Its first row stays as it is and sets the
//! [marks](crate::lower::distinct), so the partial state of the others needs none.
//!
//! ```text
//! state of a class   rows u32 | the spelling of their key, if they have one | the cells of `totals`
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vltava_streams::{Apart, Buffer, Combiner, Partial, Timestamp};

use super::{Call, State};
use crate::expr::{Accumulator, Aggregate};
use crate::lower::bytes::{PARTIAL, RowFormat, damaged, write_part};
use crate::lower::checked;
use crate::lower::spelling::Spelling;
use crate::lower::totals::{self, Input, Role, Total};
use crate::plan::tree::{Aggregation, Tree, WindowKind};
use crate::value::{DIGITS_MAX, Decimal, Value};

/// The number of scales in one class. The sum of 2^32 numbers of 64 bits then fits 38 digits.
const CLASS_SCALES: i32 = 8;
/// Up to this scale, the sum of a group is exact, so the order of its rows does not matter.
const SCALE_MAX: i32 = 3 * CLASS_SCALES - 1;
/// Ten billion numbers with this many digits before the point cannot overflow a sum.
const HARMLESS_DIGITS_MAX: i32 = DIGITS_MAX - 10;
/// The most bytes of a combined text. A larger one could exceed a limit of its record.
const TEXT_BYTES_MAX: usize = 1 << 10;
const ROWS_BYTES: usize = size_of::<u32>();

#[derive(Clone)]
pub(super) struct Partials {
    /// The id and the function of each aggregate, and whether it has `DISTINCT`.
    calls: Vec<([u8; 4], Aggregate, bool)>,
    input: RowFormat,
    windows: Option<WindowKind>,
    /// Whether the input of `min` or `max` must be a small number. A pipeline has a dead letter for each
    /// other row that fails.
    needs_numbers: bool,
    apart: Apart,
    /// See [`Output::needs_order`](crate::plan::tree::Output::needs_order).
    needs_order: Option<Arc<AtomicBool>>,
}

impl Partials {
    /// Returns `None` if the rows of these groups cannot be combined. With `reads_time`, the statement uses
    /// the timestamp of a result.
    pub(super) fn of(
        tree: &Tree,
        (plan, reads_time): (&Aggregation, bool),
        input: &RowFormat,
        calls: &[Call],
    ) -> Option<Self> {
        let windows = plan.window.as_ref().map(|window| window.kind.clone());
        let is_session = matches!(windows, Some(WindowKind::Session(_)));
        let can_combine = |call: &Call| match call.function {
            Aggregate::Count => !call.has_set && !call.has_rows,
            Aggregate::Sum | Aggregate::Avg => !call.is_distinct,
            // Sessions with values of different types cannot be merged, so the order of their rows matters.
            Aggregate::Min | Aggregate::Max => !is_session,
            _ => false,
        };
        let is_possible = if tree.combines_groups {
            // Without a window, `_time` is the timestamp of the last row, whatever the others have.
            plan.input.rows.is_none() && (windows.is_some() || !reads_time)
        } else {
            // In log time and with `idle`, a row can be late at its window, which must then report that row.
            tree.rules.combines_rows
                && windows.is_some()
                && tree.is_timed
                && tree.options.idle.is_none()
                && calls.len() <= u64::BITS as usize
                && plan.aggregates.iter().all(|call| !call.is_distinct)
        };
        // In the task of a window, time could close it while its rows are deferred.
        let is_possible = is_possible && (windows.is_none() || plan.input.repartition.is_some());
        let apart = if is_session {
            // The rows of a slice are in one session, whose bounds depend on the earliest and the latest.
            Apart::Earliest
        } else if calls.iter().any(|call| call.is_distinct) {
            Apart::First
        } else if tree.combines_groups {
            // A class is smaller without its first row, and a query may have millions of them.
            Apart::None
        } else {
            Apart::Only
        };
        (is_possible && calls.iter().all(can_combine)).then(|| Self {
            calls: calls.iter().map(|call| (call.id, call.function, call.is_distinct)).collect(),
            input: input.clone(),
            windows,
            needs_numbers: !tree.combines_groups,
            apart,
            needs_order: tree.combines_groups.then(|| tree.output.needs_order.clone()),
        })
    }

    /// Notes if a row that stays as it is can make a sum reject other rows: by an overflow, or because the
    /// sum then has intervals.
    #[cold]
    fn check_sums(&self, row: &[u8]) {
        let Some(needs_order) = &self.needs_order else { return };
        let mut inputs = self.input.packed(row);
        for &(_, function, is_distinct) in &self.calls {
            let Some(input) = Input::take(function, is_distinct, &mut inputs) else { return };
            let is_harmless = match input.value {
                Value::Number(it) => it.digits() - it.scale() <= HARMLESS_DIGITS_MAX,
                other => other.is_null(),
            };
            if function.has_sum() && !is_harmless {
                needs_order.store(true, Ordering::Relaxed);
            }
        }
    }
}

impl Combiner for Partials {
    #[inline]
    fn class(&self, timestamp: Timestamp, row: &[u8], class: &mut Vec<u8>) -> bool {
        let slice = match &self.windows {
            None => None,
            Some(WindowKind::Tumble(it) | WindowKind::Hop(it)) => Some(it.slice_of(timestamp)),
            Some(WindowKind::Session(gap)) if gap.as_millis() == 0 => return false,
            Some(WindowKind::Session(gap)) => Some(timestamp.0.div_euclid(gap.as_millis() as i64)),
        };
        if let Some(slice) = slice {
            class.extend_from_slice(&slice.to_le_bytes());
        }
        let (spelling, row) = Spelling::split(row);
        class.extend_from_slice(spelling.0);
        let mut inputs = self.input.packed(row);
        for &(_, function, is_distinct) in &self.calls {
            let Some(input) = Input::take(function, is_distinct, &mut inputs) else { break };
            let Input { role, value, packed } = input;
            let is_possible = match (role, value) {
                (Role::Counted, _) | (_, Value::Null) => true,
                (_, Value::Json(_)) => false,
                (Role::Summed, Value::Number(number)) => number.scale() <= SCALE_MAX,
                (Role::Best(_), Value::Number(it)) if i64::try_from(it.coefficient()).is_ok() => {
                    true
                }
                (Role::Best(_), _) => !self.needs_numbers,
                _ => is_distinct,
            };
            if !is_possible || role != Role::Counted && packed.len() > TEXT_BYTES_MAX {
                self.check_sums(row);
                return false;
            }
            let scales: fn(i32) -> i32 =
                if role == Role::Summed { |scale| scale / CLASS_SCALES } else { |_| 0 };
            input.classify(scales, class);
        }
        true
    }

    #[inline]
    fn add(&self, row: &[u8], state: &mut Partial<'_>) -> bool {
        let before = state.first_chunk().copied().map_or(0, u32::from_le_bytes);
        let Some(rows) = before.checked_add(1) else { return false };
        state.replace(0..ROWS_BYTES.min(state.len()), &rows.to_le_bytes());
        let (spelling, row) = Spelling::split(row);
        if before == 0 {
            state.push(spelling.0);
        }
        let (mut inputs, mut at) = (self.input.packed(row), ROWS_BYTES + spelling.0.len());
        for &(_, function, is_distinct) in &self.calls {
            let Some(input) = Input::take(function, is_distinct, &mut inputs) else { break };
            at = input.add(1, state, at);
        }
        true
    }

    fn write(&mut self, _: &[u8], state: &[u8], out: &mut Buffer) {
        // These rows only repeat the values of the first one.
        if self.apart == Apart::First && self.calls.iter().all(|(_, _, is_distinct)| *is_distinct) {
            return;
        }
        checked(|arena| {
            let (rows, cells) = state.split_first_chunk().ok_or_else(damaged)?;
            let rows = i64::from(u32::from_le_bytes(*rows));
            let (spelling, cells) = Spelling::split(cells);
            out.bytes(&[PARTIAL]);
            State::begin(spelling, rows, out);
            let mut part = arena.buffer();
            for (&(id, function, is_distinct), total) in self.calls.iter().zip(totals::read(cells))
            {
                let (count, value) = match total {
                    _ if is_distinct => (0, Value::Null),
                    Total::Count(count) => (count, Value::Null),
                    Total::Sum { scale, coefficient } => {
                        (rows, Value::Number(Decimal::new(coefficient, scale).ok_or_else(damaged)?))
                    }
                    Total::Value(value) => (if value.is_null() { 0 } else { rows }, value),
                };
                part.clear();
                Accumulator::of_total(function, count, value).write(&mut part);
                out.bytes(&id);
                write_part(Some(&part), out);
            }
            Ok(())
        });
    }

    fn apart(&self) -> Apart {
        self.apart
    }
}
