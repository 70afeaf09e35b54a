//! `ROLLUP`, `CUBE`, `GROUPING SETS` and `grouping()`.
//!
//! An `UNNEST` repeats each row with the number of each set, and with NULL for the keys that the set lacks.
//! One group by all of these then serves all sets. An empty set has a row even without any input, which only
//! a group without a key can give. So it is a further branch of a union.

use std::sync::Arc;

use vltava_schemas::Type;

use super::Group;
use crate::ast::{Expr, ExprKind};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::Program;
use crate::plan::scope::Names;
use crate::plan::tree::{AggregateCall, Node, Op, Slot, Slots, Source, Window};
use crate::plan::{Binder, Rows, TEXT_BYTES_MAX, shorten};
use crate::value::Value;

/// The result of `grouping()` is an `integer`, with a bit for each argument.
const ARGUMENTS_MAX: usize = 31;

/// Two or more sets of keys.
pub(super) struct Sets {
    pub(super) all: Vec<Slots>,
    /// The index of the set to which a group belongs.
    pub(super) number: Slot,
}

impl Names<'_, '_> {
    /// Compiles an expression if it calls `grouping()`.
    pub(in crate::plan) fn grouping(&mut self, expr: &Expr) -> Result<Option<Program>, SqlError> {
        let ExprKind::Call(call) = &expr.kind else { return Ok(None) };
        if call.name.text != "grouping" {
            return Ok(None);
        }
        self.binder.check_third_dialect("grouping()", expr.span)?;
        let misused = |span| {
            let message = format!("grouping takes only 1 to {ARGUMENTS_MAX} keys of GROUP BY");
            SqlError::new(span, message, "repeat the expressions of those keys")
                .with_state(SqlState::GroupingError)
        };
        let is_plain = !call.is_distinct && call.filter.is_none() && call.order_by.is_empty();
        if !is_plain || !(1..=ARGUMENTS_MAX).contains(&call.args.len()) {
            return Err(misused(expr.span));
        }
        let keys = call.args.iter().map(|arg| self.group_key(arg).ok_or_else(|| misused(arg.span)));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let Some(Group { sets: Some(sets), .. }) = &self.group else {
            return Ok(Some(Program::constant(Value::integer(0))));
        };
        let bits =
            |set: &Slots| keys.iter().fold(0, |bits, it| bits * 2 + i64::from(!set.contains(it)));
        let results: Vec<_> = sets.all.iter().map(bits).collect();
        Ok(Some(Program::call(
            Arc::new(move |values, _| Ok(Value::integer(results[index_of(values[0])]))),
            sets.number,
        )))
    }
}

impl Binder<'_> {
    /// One row for each group of each set.
    pub(super) fn groups_of_sets(
        &mut self,
        mut rows: Rows,
        (mut group, sets): (Group, &Sets),
        window: Option<Window>,
        span: Span,
    ) -> Result<Rows, SqlError> {
        if rows.table.is_some() {
            rows = self.weighted(rows);
        }
        rows.node.ops.append(&mut group.before);
        let exposed: Vec<_> =
            group.keys.iter().map(|(_, slot)| *slot).chain([sets.number]).collect();
        // Over a stream that does not end, there is no result before the first record.
        let has_total = window.is_none() && (rows.table.is_some() || self.ends);
        let (empty, others): (Vec<_>, Vec<_>) =
            (0..sets.all.len()).partition(|at| has_total && sets.all[*at].is_empty());
        if empty.is_empty() {
            let keys = self.repeat_for_sets(&mut rows, &exposed, sets, &others);
            self.make_key(group.key, &keys);
            group.keys = keys.iter().map(|slot| (String::new(), *slot)).collect();
            let mut rows = self.aggregation(rows, group, window, span);
            rows.node.ops.extend(copies(&exposed, &keys));
            return Ok(rows);
        }
        let copy = Rows {
            node: self.copy(&rows.node, span)?,
            table: rows.table.clone(),
            placed: rows.placed.clone(),
            origin: rows.origin.clone(),
            filters: rows.filters.clone(),
            window: None,
            ..rows
        };
        let keys = self.repeat_for_sets(&mut rows, &exposed, sets, &others);
        let (groups, results) = self.branch_of_sets(rows, &group, &keys, span);
        let (mut total, totals) = self.branch_of_sets(copy, &group, &[], span);
        let nulls = self.repeat_for_sets(&mut total, &exposed, sets, &empty);
        let parts = [[keys, results].concat(), [nulls, totals].concat()];
        let mut slots = Vec::new();
        for (one, other) in parts[0].iter().zip(&parts[1]) {
            self.united(vec![*one, *other], &mut slots);
        }
        let key = slots[..exposed.len()].to_vec();
        let results = group.aggregates.iter().map(|(_, call)| call.result).chain([group.time]);
        let results: Vec<_> = results.collect();
        for (result, united) in results.iter().zip(&slots[key.len()..]) {
            // Those of two subqueries must differ, although `count(*)` names no column.
            self.columns[*result].text = self.texts(&[*united]);
        }
        let mut ops = copies(&[exposed, results].concat(), &slots);
        self.make_key(group.key, &key);
        ops.push(Op::Key(group.key, key.clone()));
        self.check_size(span, 0)?;
        let origin = format!("({} UNION {})", groups.origin, total.origin);
        let union = Source::Union { inputs: vec![groups.node, total.node], slots };
        Ok(Rows::of_table(Node { ops, ..Node::new(union, span) }, key, group.time, &origin))
    }

    /// Repeats each row for the chosen sets. Returns a new column for each of `exposed`, whose last one is
    /// the number of the set.
    fn repeat_for_sets(
        &mut self,
        rows: &mut Rows,
        exposed: &[Slot],
        sets: &Sets,
        chosen: &[usize],
    ) -> Vec<Slot> {
        let numbers: Vec<_> = chosen.iter().map(usize::to_string).collect();
        let numbers = format!("[{}]", numbers.join(","));
        let name = format!("{} of {numbers}", self.texts(&[sets.number]));
        let element = self.typed_column(&name, Type::Long);
        let array = Program::constant(Value::Json(&numbers));
        rows.node.ops.push(Op::Unnest { element, array, keeps_empty: false, number: None });
        rows.origin = shorten(&format!("{} in {name}", rows.origin), TEXT_BYTES_MAX);
        let mut keys = Vec::new();
        for &key in &exposed[..exposed.len() - 1] {
            let is_in: Vec<_> = sets.all.iter().map(|set| set.contains(&key)).collect();
            let program = if chosen.iter().any(|at| is_in[*at]) {
                Program::applied(
                    Arc::new(move |it, _| {
                        Ok(if is_in[index_of(it[0])] { it[1] } else { Value::Null })
                    }),
                    &[element, key].map(Program::slot),
                )
            } else {
                Program::constant(Value::Null)
            };
            let slot = self.column_like(key);
            // Unlike a number, this stays when the statement gets further columns.
            let text = format!("{} in {name}", self.texts(&[key]));
            self.columns[slot].text = shorten(&text, TEXT_BYTES_MAX);
            rows.node.ops.push(Op::Let(slot, program));
            keys.push(slot);
        }
        keys.push(element);
        keys
    }

    /// Weighted groups by these keys, and new columns for the aggregates and the time of `group`.
    fn branch_of_sets(
        &mut self,
        rows: Rows,
        group: &Group,
        keys: &[Slot],
        span: Span,
    ) -> (Rows, Vec<Slot>) {
        let mut aggregates = Vec::new();
        for (identity, call) in &group.aggregates {
            let result = self.column_like(call.result);
            aggregates.push((identity.clone(), AggregateCall { result, ..call.clone() }));
        }
        let [key, time] = [group.key, group.time].map(|slot| self.column_like(slot));
        let results = aggregates.iter().map(|(_, call)| call.result).chain([time]).collect();
        let keys = keys.iter().map(|slot| (String::new(), *slot)).collect();
        let branch = Group { keys, aggregates, key, time, ..Group::default() };
        let rows = self.aggregation(rows, branch, None, span);
        (self.weighted(rows), results)
    }
}

/// The steps that give columns the values of other ones. So the slot of a key, with which expressions were
/// compiled, has the value of a row before the group, and that of the set after it.
fn copies(to: &[Slot], from: &[Slot]) -> Vec<Op> {
    to.iter().zip(from).map(|(to, from)| Op::Let(*to, Program::slot(*from))).collect()
}

fn index_of(number: Value<'_>) -> usize {
    let Value::Number(number) = number else { unreachable!("each row has the number of its set") };
    number.to_i64().and_then(|it| usize::try_from(it).ok()).expect("it is an index")
}
