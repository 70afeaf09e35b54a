//! `MATCH_RECOGNIZE` as the operator `pattern`. Its steps follow each other without rows in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_streams::{Candidate, Pattern, Raw, Seen, fail_record, one_of, raw, step};

use super::bytes::RowFormat;
use super::keyed::NullKeys;
use super::reader::Layout;
use super::{Branch, Lowering, checked};
use crate::error::Span;
use crate::expr::Accumulator;
use crate::plan::options::FOREVER;
use crate::plan::tree::special::{Choice, Formula, Navigation, Part, Recognizer};
use crate::plan::tree::{Slot, Slots, Store};
use crate::value::{Arena, Failure, Value, with_arena};

/// The work of visiting a row of a match, in the unit of [`Arena::charge`].
const ROW_WORK: usize = 64;

/// Evaluates the conditions and the measures.
struct Matcher {
    input: RowFormat,
    slot_count: usize,
    conditions: BTreeMap<String, Formula>,
    measures: Vec<(Slot, Formula)>,
    output: RowFormat,
    /// See [`Accumulator::rounding`].
    rounds: bool,
}

/// The rows that a formula sees.
#[derive(Clone, Copy)]
struct Rows<'a> {
    /// The row that is tested, and the variable for which it is.
    candidate: Option<(&'a str, &'a [u8])>,
    seen: Seen<'a, Raw>,
}

impl Lowering<'_> {
    pub(super) fn pattern(
        &mut self,
        plan: &Recognizer,
        store: &Store,
        needed: &Slots,
        span: Span,
    ) -> Branch {
        let measures = plan.measures.iter().filter(|(slot, _)| needed.contains(slot));
        let measures: Vec<_> = measures.cloned().collect();
        let formulas = plan.conditions.values().chain(measures.iter().map(|(_, formula)| formula));
        let keys = plan.input.key.slots.iter().copied().filter(|slot| needed.contains(slot));
        let read = formulas.flat_map(Formula::slots).chain(keys).collect();
        let (records, input) =
            self.rows_with_micros(&plan.input, &read, NullKeys::Group, plan.time);
        self.at(span);
        let version = self.keep(store, input.slots());
        let output = self.format(needed);
        let slot_count = self.tree.columns.len();
        let conditions = plan.conditions.clone();
        let matcher = Arc::new(Matcher {
            input,
            slot_count,
            conditions,
            measures,
            output: output.clone(),
            rounds: self.tree.rules.rounds_aggregates,
        });
        let mut pattern = steps(&plan.pattern, &matcher).after_match(plan.after_match.clone());
        // The end of a query's input completes a match that could have taken more rows.
        if let Some(within) =
            self.tree.options.within.or(self.tree.output.is_query.then_some(FOREVER))
        {
            pattern = pattern.within(within);
        }
        let records = records.pattern(
            &store.name,
            |_| pattern,
            raw(),
            move |found, out| {
                checked(|arena| {
                    let mut row = arena.buffer();
                    matcher.measure(Rows { candidate: None, seen: *found }, arena, &mut row)?;
                    out.bytes(&row);
                    Ok(())
                });
            },
        );
        let records = records.sorted_by_micros(plan.time.is_some());
        self.branch(records.version(version).boxed(), Layout::Row(output))
    }
}

fn steps(part: &Part, matcher: &Arc<Matcher>) -> Pattern<Raw, Raw> {
    let repeated = |part: Pattern<Raw, Raw>, min: u32, max: Option<u32>| match max {
        Some(max) => part.times(min..=max).consecutive(),
        None => part.times(min..).consecutive(),
    };
    let taking = |variable: &str| {
        let matcher = matcher.clone();
        let name = variable.to_owned();
        step(variable).when(move |row| matcher.takes(&name, row))
    };
    match part {
        Part::Variable(variable) => taking(variable),
        Part::Sequence(parts) => {
            let parts = parts.iter().map(|part| steps(part, matcher));
            parts.reduce(Pattern::next).unwrap_or_else(|| one_of([]))
        }
        Part::Alternatives(parts) => one_of(parts.iter().map(|part| steps(part, matcher))),
        Part::Repeat { part, min, max } => repeated(steps(part, matcher), *min, *max),
        Part::Trailing { variable, min, max } => {
            let matcher = matcher.clone();
            let name = variable.clone();
            repeated(taking(variable), *min, *max)
                .greedy()
                .until(move |row| !matcher.takes(&name, row))
        }
    }
}

impl Matcher {
    /// Whether a variable takes a row. If its condition fails, it does not.
    fn takes(&self, variable: &str, row: Candidate<'_, Raw, Raw>) -> bool {
        let Some(condition) = self.conditions.get(variable) else { return true };
        let value = row.value.unwrap_or_default();
        let holds = with_arena(|arena| {
            let slots = arena.slots(self.slot_count);
            self.input.read(value, slots)?;
            let rows = Rows { candidate: Some((variable, value)), seen: row.seen };
            self.navigate(condition, rows, slots, arena)?;
            condition.program.is_true(slots, arena)
        });
        holds.unwrap_or_else(|failure| {
            fail_record(format_args!("in the condition of {variable}: {failure}"));
            false
        })
    }

    /// Writes the row of a match.
    fn measure<'a>(
        &'a self,
        rows: Rows<'a>,
        arena: &'a Arena,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let slots = arena.slots(self.slot_count);
        self.input.read(rows.backwards(None).next().unwrap_or_default(), slots)?;
        for (slot, formula) in &self.measures {
            self.navigate(formula, rows, slots, arena)?;
            slots[*slot] = formula.program.eval(slots, arena)?;
        }
        self.output.write(slots, out);
        Ok(())
    }

    /// Sets the slots of a formula's navigations.
    fn navigate<'a>(
        &'a self,
        formula: &'a Formula,
        rows: Rows<'a>,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        if formula.navigations.is_empty() {
            return Ok(());
        }
        let other = arena.slots(self.slot_count);
        for Navigation { variable, choice, argument, result } in &formula.navigations {
            let mut value_of = |row: &'a [u8]| {
                self.input.read(row, other)?;
                argument.eval(other, arena)
            };
            let mut chosen = Vec::new();
            for row in rows.backwards(variable.as_deref()) {
                arena.charge(ROW_WORK)?;
                chosen.push(row);
                if matches!(choice, Choice::Last(after) if chosen.len() > *after) {
                    break;
                }
            }
            let row = match *choice {
                Choice::First(before) => chosen.iter().nth_back(before),
                Choice::Last(after) => chosen.get(after),
                Choice::All(function) => {
                    let mut all = Accumulator::new(function).rounding(self.rounds);
                    chosen.iter().rev().try_for_each(|row| all.add(value_of(row)?))?;
                    slots[*result] = all.result(arena)?;
                    continue;
                }
            };
            slots[*result] = row.map_or(Ok(Value::Null), |row| value_of(row))?;
        }
        Ok(())
    }
}

impl<'a> Rows<'a> {
    /// The rows of a variable, or all, the newest first.
    fn backwards(self, variable: Option<&'a str>) -> impl Iterator<Item = &'a [u8]> {
        // A condition that does not read the earlier rows runs only once for all partial matches.
        let earlier = std::iter::once(self.seen).flat_map(Seen::backwards);
        let earlier = earlier.map(|(name, taken)| (name, taken.value.unwrap_or_default()));
        let all = self.candidate.into_iter().chain(earlier);
        all.filter(move |(name, _)| variable.is_none_or(|it| it == *name)).map(|(_, row)| row)
    }
}
