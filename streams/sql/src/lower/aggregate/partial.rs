//! Adds up the rows of one step before they are sent to the task of their group.
//!
//! A partial state is added to its windows or fails as a whole. So only rows that would have the same fate
//! are combined: they are in the same windows, and have small numbers and NULLs in the same inputs.

use smallvec::SmallVec;
use vltava_streams::{Buffer, Combiner, Timestamp};

use super::{Call, State};
use crate::expr::{Accumulator, Aggregate};
use crate::lower::bytes::{PARTIAL, RowFormat, write_part};
use crate::lower::checked;
use crate::plan::tree::{Aggregation, Tree, WindowKind};
use crate::value::Value;

/// With this scale, the sum of ten million numbers of 64 bits fits 38 digits. A step has fewer rows.
const SCALE_MAX: i32 = 12;

#[derive(Clone)]
pub(in crate::lower) struct Partials {
    calls: Vec<([u8; 4], Aggregate)>,
    input: RowFormat,
    windows: WindowKind,
}

impl Partials {
    /// Returns `None` if the rows of these groups cannot be combined.
    pub(super) fn of(
        tree: &Tree,
        plan: &Aggregation,
        input: &RowFormat,
        calls: &[Call],
    ) -> Option<Self> {
        let windows = plan.window.as_ref()?.kind.clone();
        let can_combine = |call: &Call| match call.function {
            Aggregate::Count | Aggregate::Sum | Aggregate::Avg => true,
            // Sessions with values of different types cannot be merged, so the order of their rows matters.
            Aggregate::Min | Aggregate::Max => !matches!(windows, WindowKind::Session(_)),
            _ => false,
        };
        // In log time and with `idle`, a row can be late at its window, which must then report that row.
        let is_possible = tree.rules.combines_rows
            && tree.is_timed
            && tree.options.idle.is_none()
            && calls.len() <= u64::BITS as usize
            && calls.iter().all(can_combine)
            && plan.aggregates.iter().all(|call| !call.is_distinct);
        let calls = calls.iter().map(|call| (call.id, call.function)).collect();
        is_possible.then(|| Self { calls, input: input.clone(), windows })
    }
}

impl Combiner for Partials {
    /// The slice of time, and a bit for each input that is NULL.
    type Class = [i64; 2];

    fn class(&self, timestamp: Timestamp, row: &[u8]) -> Option<Self::Class> {
        let mut nulls = 0;
        for (at, ((_, function), value)) in
            self.calls.iter().zip(self.input.values(row)).enumerate()
        {
            match value {
                _ if *function == Aggregate::Count => {}
                Value::Null => nulls |= 1 << at,
                Value::Number(it)
                    if i64::try_from(it.coefficient()).is_ok()
                        && (0..=SCALE_MAX).contains(&it.scale()) => {}
                _ => return None,
            }
        }
        let slice = match &self.windows {
            WindowKind::Tumble(windows) | WindowKind::Hop(windows) => windows.slice_of(timestamp),
            WindowKind::Session(gap) => timestamp.0.checked_div_euclid(gap.as_millis() as i64)?,
        };
        Some([slice, nulls])
    }

    fn combine<'a>(&self, rows: impl Iterator<Item = &'a [u8]>, out: &mut Buffer) {
        checked(|arena| {
            let mut all: SmallVec<[_; 4]> =
                self.calls.iter().map(|(_, function)| Accumulator::new(*function)).collect();
            let mut count = 0;
            for row in rows {
                count += 1;
                for (accumulator, value) in all.iter_mut().zip(self.input.values(row)) {
                    accumulator.add(value)?;
                }
            }
            out.bytes(&[PARTIAL]);
            State::begin(count, out);
            let mut part = arena.buffer();
            for ((id, _), accumulator) in self.calls.iter().zip(&all) {
                part.clear();
                accumulator.write(&mut part);
                out.bytes(id);
                write_part(Some(&part), out);
            }
            Ok(())
        });
    }

    /// The rows of a slice are in one session, whose bounds depend on the earliest and the latest of them.
    fn keeps_earliest(&self) -> bool {
        matches!(self.windows, WindowKind::Session(_))
    }
}
