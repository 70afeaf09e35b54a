//! Subqueries in expressions.
//!
//! A subquery is bound when its expression is compiled, which then reads its result from slots. Before the
//! clause with that expression, the rows are joined with the subquery: by a mark join for `EXISTS`, `IN` and
//! `ANY`, and by a left join for a value.

use std::mem::{replace, take};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use vltava_schemas::Type;
use vltava_streams::weighted::planted;

use super::correlation::{Link, Outer, Parameters, with_values};
use super::row_functions::returns_rows;
use super::scope::Names;
use super::select::Selected;
use super::tree::weighted::{TableJoinKind, Weighted};
use super::tree::{Node, Op, Slot, Slots, Source};
use super::views::DEPTH_PER_LEVEL;
use super::{Binder, Relation, Rows};
use crate::ast::{Argument, BinaryOperator, Expr, ExprKind, Query, Subquery, SubqueryKind};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Aggregate, Comparison, Program, children};
use crate::value::{Arena, Failure, OwnedValue, Value, record_key, with_arena};

/// A query around the current one.
pub(super) struct Enclosing {
    pub(super) relations: Rc<[Relation]>,
    pub(super) time: Slot,
    /// The number of queries of `WITH` before it. Those cannot use its columns.
    pub(super) with: usize,
    pub(super) parameters: Parameters,
}

/// The subqueries of one `SELECT`.
#[derive(Default)]
pub(super) struct Subqueries<'a> {
    /// Those in clauses that can have them, each with its depth in its expression.
    allowed: Vec<(Span, &'a Subquery, usize)>,
    /// Their values, by their place and whether they follow `GROUP BY`.
    known: Vec<((Span, bool), Program)>,
    /// Those that are not joined yet, in the order of their slots.
    pending: Vec<Pending>,
}

struct Pending {
    rows: Rows,
    kind: Kind,
    result: Slot,
    parameters: Parameters,
    site: Site,
}

/// Where a subquery is.
struct Site {
    text: String,
    span: Span,
    /// Its topics, as indexes of the binder's.
    reads: Range<usize>,
    is_grouped: bool,
    /// Whether a stream around it must stay one.
    keeps_stream: bool,
}

enum Kind {
    /// With `count`, it may have several rows, and that slot gets their number.
    Scalar { value: Slot, count: Option<Slot> },
    /// Whether any row satisfies the comparisons, whose first operands are outer values.
    Any(Vec<Comparison>),
}

impl<'a> Subqueries<'a> {
    pub(super) fn allow(&mut self, exprs: impl IntoIterator<Item = &'a Expr>) {
        self.allow_at(0, exprs);
    }

    /// The arguments of a function that returns rows take as much stack as a further level.
    pub(super) fn allow_arguments(&mut self, args: &'a [Argument]) {
        self.allow_at(DEPTH_PER_LEVEL, args.iter().map(|arg| &arg.value));
    }

    fn allow_at(&mut self, depth: usize, exprs: impl IntoIterator<Item = &'a Expr>) {
        for expr in exprs {
            match &expr.kind {
                ExprKind::Subquery(subquery) => self.allowed.push((expr.span, subquery, depth)),
                ExprKind::Call(call) if call.worker().is_some() => continue,
                _ => {}
            }
            let step = if returns_rows(&expr.kind) { DEPTH_PER_LEVEL } else { 1 };
            self.allow_at(depth + step, children(expr));
        }
    }

    /// The slot with the result of the subquery at this place.
    pub(super) fn result_at(&self, span: Span) -> Option<Slot> {
        self.known.iter().rfind(|it| it.0.0 == span)?.1.slots().next()
    }

    /// The slots that rows need for a program and its subqueries, and the indexes of those subqueries.
    fn trace(&self, program: &Program) -> (Slots, Vec<usize>) {
        let mut slots = program.slots().collect::<Slots>();
        let mut used = Vec::new();
        for (at, pending) in self.pending.iter().enumerate().rev() {
            if slots.remove(&pending.result) {
                slots.retain(
                    |it| !matches!(pending.kind, Kind::Scalar { count, .. } if count == Some(*it)),
                );
                slots.extend(pending.needs());
                used.push(at);
            }
        }
        (slots, used)
    }

    pub(super) fn needs(&self, program: &Program) -> Slots {
        self.trace(program).0
    }

    /// Whether a condition has a correlated subquery, or one that may need a second join for its NULLs.
    pub(super) fn is_costly(&self, condition: &Program) -> bool {
        self.trace(condition).1.iter().map(|at| &self.pending[*at]).any(|pending| {
            !pending.parameters.is_empty()
                || matches!(pending.kind, Kind::Any(_)) && condition.as_slot().is_none()
        })
    }

    /// Removes the subqueries of a program. Each follows those in its operands.
    fn take_for(&mut self, program: &Program) -> Vec<Pending> {
        let mut all: Vec<_> =
            self.trace(program).1.iter().map(|at| self.pending.remove(*at)).collect();
        all.reverse();
        all
    }
}

impl Pending {
    fn needs(&self) -> Slots {
        let mut slots: Slots = self.parameters.values().copied().collect();
        if let Kind::Any(comparisons) = &self.kind {
            slots.extend(comparisons.iter().flat_map(|it| it.operands[0].0.slots()));
        }
        slots
    }
}

impl Names<'_, '_> {
    /// The value of an expression that is a subquery.
    pub(super) fn subquery_value(&mut self, expr: &Expr) -> Result<Program, SqlError> {
        let span = expr.span;
        let is_grouped = self.group.is_some();
        let Subqueries { allowed, known, .. } = &self.binder.subqueries;
        if let Some((_, program)) = known.iter().find(|it| it.0 == (span, is_grouped)) {
            return Ok(program.clone());
        }
        let Some(&(_, subquery, depth)) = allowed.iter().find(|it| it.0 == span) else {
            let help = "use it in WHERE, or as a column of a subquery in FROM";
            return Err(SqlError::new(span, "a subquery cannot be used here", help)
                .with_state(SqlState::FeatureNotSupported));
        };
        let operands = children(expr).into_iter().map(|it| self.program(it));
        let operands = operands.collect::<Result<Vec<_>, _>>()?;
        let text = self.describe(expr);
        let binder = &mut *self.binder;
        let first_read = binder.reads.len();
        match (&subquery.kind, &*subquery.query.selects, &*subquery.query.order_by) {
            (SubqueryKind::Exists, [only], []) => binder.tested.push(only.span),
            (SubqueryKind::Array, [first, ..], _) => binder.collected.push(first.span),
            _ => {}
        }
        binder.views.levels += depth / DEPTH_PER_LEVEL;
        let bound = binder.enclosed(&subquery.query, self.relations, self.time)?;
        binder.views.levels -= depth / DEPTH_PER_LEVEL;
        self.add_pending((subquery, text, span), bound, operands, first_read)
    }

    /// The rest of [`Self::subquery_value`]. As a part of that, it would take stack at each level.
    fn add_pending(
        &mut self,
        (subquery, text, span): (&Subquery, String, Span),
        (Selected { mut rows, relation, order, .. }, parameters): (Selected, Parameters),
        mut operands: Vec<(Program, String)>,
        first_read: usize,
    ) -> Result<Program, SqlError> {
        let is_grouped = self.group.is_some();
        if subquery.kind != SubqueryKind::Scalar {
            rows = self.binder.with_input(rows)?;
        }
        for slot in parameters.values() {
            self.keep_in_groups(*slot);
        }
        let mut items = relation.items;
        let wanted = operands.len().max(1);
        if subquery.kind != SubqueryKind::Exists
            && (items.len() != wanted || items.iter().any(|(name, _)| name.is_none()))
        {
            let message = "this subquery must have one column for each value";
            return Err(SqlError::new(
                span,
                message,
                format!("select exactly {wanted}, without *"),
            ));
        }
        if let SubqueryKind::Any { values, operator } = &subquery.kind {
            for ((value, own), (_, column)) in values.iter().zip(&mut operands).zip(&mut items) {
                self.compare_with_column((value, own), *operator, (column, &mut rows.node.ops))?;
            }
        }
        let binder = &mut *self.binder;
        if subquery.kind == SubqueryKind::Array {
            (rows, items[0].1) = binder.collect_array(rows, items[0].1, order, span)?;
        }
        let result = binder.hidden_column(&text);
        binder.columns[result].ty = Some(Type::Boolean.into());
        let mut program = Program::slot(result);
        let kind = match &subquery.kind {
            SubqueryKind::Exists => Kind::Any(Vec::new()),
            SubqueryKind::Any { operator, .. } => {
                let pairs =
                    operands.into_iter().zip(items).map(|(own, it)| [own, binder.described(it.1)]);
                Kind::Any(
                    pairs
                        .map(|operands| Comparison { operator: Some(*operator), operands })
                        .collect(),
                )
            }
            SubqueryKind::Scalar | SubqueryKind::Array => {
                let value = items[0].1;
                let ty = binder.columns[value].ty.clone();
                binder.columns[result].ty = ty;
                binder.copy_shape(result, &[value]);
                binder.columns[result].time_kind = binder.time_kind(value);
                binder.columns[result].item_time_kind = binder.item_time_kind(value);
                binder.columns[result].flows = Some(binder.flows(value));
                let count = (!rows.key().is_empty()).then(|| binder.hidden_column("rows"));
                if let Some(count) = count {
                    // The expression makes this check, so that CASE can guard against it.
                    program = Program::combining(&[program, Program::slot(count)], only_value);
                }
                Kind::Scalar { value, count }
            }
        };
        let keeps_stream =
            !binder.ends || binder.is_argument || self.window.is_some() && !is_grouped;
        let site =
            Site { text, span, reads: first_read..binder.reads.len(), is_grouped, keeps_stream };
        binder.subqueries.known.push(((span, is_grouped), program.clone()));
        binder.subqueries.pending.push(Pending { rows, kind, result, parameters, site });
        Ok(program)
    }
}

impl<'a> Binder<'a> {
    /// Binds a query that can use the columns of these relations. Its result is a table, unless it lacks
    /// `FROM` and can be [inlined](inline).
    pub(super) fn enclosed(
        &mut self,
        query: &'a Query,
        relations: &[Relation],
        time: Slot,
    ) -> Result<(Selected, Parameters), SqlError> {
        self.relations += 1;
        self.check_size(query.selects[0].span, 0)?;
        let relations = relations.into();
        let with = self.with.len();
        self.enclosing.push(Enclosing { relations, time, with, parameters: Parameters::new() });
        let calls = self.calls.suspend();
        let tests = take(&mut self.type_tests);
        let selected = self.query(query, false);
        self.calls.resume(calls);
        self.type_tests = tests;
        let parameters = self.enclosing.pop().map_or_default(|it| it.parameters);
        Ok((self.unless_inlined(selected?)?, parameters))
    }

    /// Makes a table of the rows of a subquery, unless it only computes values.
    fn unless_inlined(&mut self, selected: Selected) -> Result<Selected, SqlError> {
        let Node { source, ops, .. } = &selected.rows.node;
        let is_value = |op: &Op| matches!(op, Op::Let(..) | Op::Time(_));
        if matches!(**source, Source::Nothing) && ops.iter().all(is_value) {
            return Ok(selected);
        }
        let rows = self.with_input(selected.rows)?;
        Ok(Selected { rows: self.weighted(rows), ..selected })
    }

    /// Joins the subqueries that precede `GROUP BY`, or all of them.
    pub(super) fn join_subqueries(&mut self, rows: Rows, all: bool) -> Result<Rows, SqlError> {
        let due = self.subqueries.pending.extract_if(.., |it| all || !it.site.is_grouped);
        let due: Vec<_> = due.collect();
        due.into_iter().try_fold(rows, |rows, it| self.join_subquery(rows, it, true))
    }

    /// Joins the subqueries whose results a program reads.
    pub(super) fn join_subqueries_of(
        &mut self,
        rows: Rows,
        program: &Program,
    ) -> Result<Rows, SqlError> {
        let due = self.subqueries.take_for(program);
        due.into_iter().try_fold(rows, |rows, it| self.join_subquery(rows, it, true))
    }

    /// The same for a condition, in which NULL means false. It may be replaced by a simpler one.
    pub(super) fn join_subqueries_of_condition(
        &mut self,
        mut rows: Rows,
        condition: &mut Program,
    ) -> Result<Rows, SqlError> {
        let mut due = self.subqueries.take_for(condition);
        let Some(mut last) = due.pop() else { return Ok(rows) };
        rows = due.into_iter().try_fold(rows, |rows, it| self.join_subquery(rows, it, true))?;
        let result = last.result;
        // A comparison with one row needs only a mark, which changes far less often than that row.
        if let Kind::Scalar { value, count: None } = last.kind
            && let Some(Comparison { operator: Some(_), operands }) = condition.comparison()
            && (rows.table.is_some() || !last.site.keeps_stream)
            && last.rows.table.is_some()
            && let Some((operand, _)) = operands.iter().find(|it| it.0.slots().eq([result]))
            && condition.slots().filter(|slot| *slot == result).count() == 1
            && let values = Parameters::from([(result, value)])
            && (last.parameters.is_empty() && is_total(&last.rows.node)
                || self
                    .without_rows(&last.rows.node, &with_values(operand, &values))
                    .is_some_and(|it| it.get().is_null()))
        {
            let rows = self.outer_rows(rows, &last)?;
            let outer =
                Outer { node: &rows.node, parameters: &last.parameters, span: last.site.span };
            let link = self.decorrelate_value(&outer, &mut last.rows.node)?;
            let mut on = self.conditions_of(&link, &last.parameters);
            on.push(with_values(&replace(condition, Program::slot(result)), &values));
            let mut rows =
                self.attach([rows, last.rows], TableJoinKind::Mark(result), on, &last.site)?;
            if let Source::Weighted(Weighted::Join(join)) = &mut *rows.node.source {
                self.use_inequality(join);
            }
            return Ok(rows);
        }
        self.join_subquery(rows, last, condition.as_slot() != Some(result))
    }

    /// Prepares the rows around a subquery for their join.
    fn outer_rows(&mut self, rows: Rows, pending: &Pending) -> Result<Rows, SqlError> {
        let slots = rows.node.slots(&self.columns);
        let span = pending.site.span;
        let is_missing = |slot: &Slot| !slots.contains(slot) && self.columns[*slot].outer.is_none();
        if let Some(slot) = pending.needs().into_iter().find(is_missing) {
            let message =
                format!("{} has no value where this subquery is computed", self.texts(&[slot]));
            let help = "add it to GROUP BY, or compute it in a subquery in FROM";
            return Err(SqlError::new(span, message, help));
        }
        if pending.rows.table.is_none() {
            return Ok(rows);
        }
        if matches!(*rows.node.source, Source::Nothing) {
            if self.now.is_some()
                || pending.rows.node.reads(&|slot| self.columns[slot].outer.is_some())
            {
                return self.with_input(rows);
            }
            // A group without a key has exactly one row.
            let node = self.copy(&pending.rows.node, span)?;
            let all = Rows::of_table(node, Vec::new(), pending.rows.time, &pending.rows.origin);
            let mut one = self.table_group(all, Vec::new(), &[], span).0;
            one.node.ops.extend(rows.node.ops.into_iter().filter(|op| !matches!(op, Op::Time(_))));
            return Ok(one);
        }
        Ok(if rows.table.is_none() && pending.site.keeps_stream {
            rows
        } else {
            self.weighted(rows)
        })
    }

    /// Without `needs_null`, the result may be false where it should be NULL.
    fn join_subquery(
        &mut self,
        rows: Rows,
        pending: Pending,
        needs_null: bool,
    ) -> Result<Rows, SqlError> {
        let mut rows = self.outer_rows(rows, &pending)?;
        let Pending { rows: mut inner, kind, result, parameters, site } = pending;
        let outer = Outer { node: &rows.node, parameters: &parameters, span: site.span };
        let (link, ops) = match kind {
            Kind::Scalar { value, .. } if inner.table.is_none() => {
                inner.node.ops.push(Op::Let(result, Program::slot(value)));
                inline(&mut rows, inner.node, &parameters);
                return Ok(rows);
            }
            Kind::Any(all) if needs_null && !all.is_empty() && !planted("NOT IN ignores NULL") => {
                return self.join_nullable([rows, inner], &all, (&parameters, &site), result);
            }
            Kind::Any(all) => {
                return self.join_any([rows, inner], &all, (&parameters, &site), result);
            }
            Kind::Scalar { value, count: Some(count) } => {
                let mut key = Vec::new();
                let link = self.partition(&outer, &mut inner.node, &mut key)?;
                let row =
                    self.compute(&mut inner.node, "row", Program::constant(Value::Bool(true)));
                let calls = [(Aggregate::Min, value), (Aggregate::Count, row)];
                let found = [result, count];
                let (groups, slots) = self.table_group(inner, key, &calls, site.span);
                inner = groups;
                (
                    link,
                    found
                        .into_iter()
                        .zip(slots)
                        .map(|it| Op::Let(it.0, Program::slot(it.1)))
                        .collect(),
                )
            }
            Kind::Scalar { value, count: None } => {
                let mut program = Program::slot(value);
                let link = if let Some(otherwise) = self.without_rows(&inner.node, &program) {
                    let link = self.decorrelate_value(&outer, &mut inner.node)?;
                    if !otherwise.get().is_null() && !planted("a correlated count gives NULL") {
                        let row = self.compute(
                            &mut inner.node,
                            "row",
                            Program::constant(Value::Bool(true)),
                        );
                        let all = [Program::slot(row), program, Program::constant(otherwise.get())];
                        program =
                            Program::combining(&all, |it| Ok(it[1 + usize::from(it[0].is_null())]));
                    }
                    link
                } else {
                    self.decorrelate(&outer, &mut inner.node)?
                };
                (link, vec![Op::Let(result, program)])
            }
        };
        let on = self.conditions_of(&link, &parameters);
        let mut rows = self.attach([rows, inner], TableJoinKind::Left, on, &site)?;
        rows.node.ops.extend(ops);
        Ok(rows)
    }

    fn join_any(
        &mut self,
        [rows, mut inner]: [Rows; 2],
        comparisons: &[Comparison],
        (parameters, site): (&Parameters, &Site),
        result: Slot,
    ) -> Result<Rows, SqlError> {
        let outer = Outer { node: &rows.node, parameters, span: site.span };
        let link = self.decorrelate(&outer, &mut inner.node)?;
        let mut on = self.conditions_of(&link, parameters);
        on.extend(comparisons.iter().cloned().map(Comparison::into_program));
        self.attach([rows, inner], TableJoinKind::Mark(result), on, site)
    }

    /// Like [`Self::join_any`], but without a match the result is NULL if a comparison is NULL for any row.
    fn join_nullable(
        &mut self,
        [rows, inner]: [Rows; 2],
        comparisons: &[Comparison],
        (parameters, site): (&Parameters, &Site),
        result: Slot,
    ) -> Result<Rows, SqlError> {
        let node = self.copy(&inner.node, site.span)?;
        let mut copy = Rows::of_table(node, Vec::new(), inner.time, &inner.origin);
        let found = self.hidden_column("match");
        let mut rows = self.join_any([rows, inner], comparisons, (parameters, site), found)?;
        let may_match = if let [Comparison { operands: [(own, _), (value, _)], .. }] = comparisons {
            let outer = Outer { node: &rows.node, parameters, span: site.span };
            let mut key = Vec::new();
            let link = self.partition(&outer, &mut copy.node, &mut key)?;
            let is_null = Program::combining(std::slice::from_ref(value), |it| {
                Ok(Value::Bool(it[0].is_null()))
            });
            let is_null = self.compute(&mut copy.node, "is NULL", is_null);
            let (groups, has_null) =
                self.table_group(copy, key, &[(Aggregate::BoolOr, is_null)], site.span);
            let on = self.conditions_of(&link, parameters);
            rows = self.attach([rows, groups], TableJoinKind::Left, on, site)?;
            // The aggregate is NULL if the subquery has no rows.
            Program::combining(&[Program::slot(has_null[0]), own.clone()], |it| {
                Ok(Value::Bool(matches!(
                    it,
                    [Value::Bool(true), _] | [Value::Bool(false), Value::Null]
                )))
            })
        } else {
            let all: Vec<_> = comparisons.iter().map(|it| self.as_in_join(it.clone())).collect();
            let differs =
                Program::combining(&all, |it| Ok(Value::Bool(it.contains(&Value::Bool(false)))));
            let operands =
                [differs, Program::constant(Value::Bool(false))].map(|it| (it, String::new()));
            let test = Comparison { operator: Some(BinaryOperator::Equal), operands };
            let mark = self.hidden_column("possible match");
            rows = self.join_any([rows, copy], &[test], (parameters, site), mark)?;
            Program::slot(mark)
        };
        let program = Program::combining(&[Program::slot(found), may_match], |it| {
            Ok(if it == [Value::Bool(false), Value::Bool(true)] { Value::Null } else { it[0] })
        });
        rows.node.ops.push(Op::Let(result, program));
        Ok(rows)
    }

    /// A condition in which a number can equal a `_key`, as it does in the key of a join.
    fn as_in_join(&self, mut comparison: Comparison) -> Program {
        let programs = comparison.operands.each_ref().map(|it| &it.0);
        if comparison.operator == Some(BinaryOperator::Equal)
            && programs.iter().all(|it| it.time_kind.is_none())
            && programs.iter().any(|it| it.as_slot().is_some_and(|slot| self.is_topic_key(slot)))
        {
            for (program, _) in &mut comparison.operands {
                *program = Program::applied(Arc::new(text_of_key), std::slice::from_ref(&*program));
            }
        }
        comparison.into_program()
    }

    /// Adds the columns of at most one inner row, or a mark, to each outer row.
    fn attach(
        &mut self,
        sides: [Rows; 2],
        kind: TableJoinKind,
        on: Vec<Program>,
        site: &Site,
    ) -> Result<Rows, SqlError> {
        let table = sides[0].table.clone();
        let time = sides[0].time;
        if table.is_none() {
            return self.look_up_subquery(sides, kind, on, (site.reads.clone(), site.span));
        }
        Ok(Rows { table, time, ..self.join_rows(sides, kind, (on, &site.text), site.span) })
    }

    /// Like [`Self::decorrelate`], for a caller that knows the value [without rows](Self::without_rows).
    fn decorrelate_value(&mut self, outer: &Outer<'_>, node: &mut Node) -> Result<Link, SqlError> {
        match (is_total(node), &mut *node.source) {
            (true, Source::Weighted(Weighted::Group(it))) => {
                self.partition(outer, &mut it.input, &mut it.key)
            }
            _ => self.decorrelate(outer, node),
        }
    }

    /// The result of a program over the row of a subquery that finds nothing, if it is a constant.
    fn without_rows(&self, node: &Node, program: &Program) -> Option<OwnedValue> {
        with_arena(|arena| {
            let slots = arena.slots(self.columns.len());
            if let Source::Weighted(Weighted::Group(group)) = &*node.source
                && is_total(node)
            {
                for call in &group.aggregates {
                    slots[call.result] = call.function.of_no_rows();
                }
                for op in &node.ops {
                    let Op::Let(slot, step) = op else { continue };
                    if step.slots().any(|it| self.columns[it].outer.is_some()) {
                        return None;
                    }
                    slots[*slot] = step.eval(slots, arena).ok()?;
                }
            }
            program.eval(slots, arena).ok().map(OwnedValue::new)
        })
    }
}

/// Whether a node has exactly one row: aggregates without `GROUP BY` and `HAVING`.
fn is_total(node: &Node) -> bool {
    matches!(&*node.source, Source::Weighted(Weighted::Group(group)) if group.key.is_empty())
        && !node.ops.iter().any(|op| matches!(op, Op::Filter(_) | Op::Unnest { .. }))
}

/// Computes the columns of a subquery without `FROM` in the rows around it.
pub(super) fn inline(rows: &mut Rows, node: Node, parameters: &Parameters) {
    for op in node.ops {
        rows.node.ops.push(match op {
            Op::Let(slot, program) => Op::Let(slot, with_values(&program, parameters)),
            Op::Time(slot) => Op::Let(slot, Program::slot(rows.time)),
            _ => unreachable!("a subquery with other steps has an input"),
        });
    }
}

/// The key that a value has in a topic.
fn text_of_key<'a>(values: &[Value<'a>], arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let text = record_key(&values[..1], arena)?.and_then(|it| str::from_utf8(it).ok());
    Ok(text.map_or(Value::Null, Value::Text))
}

/// Takes the value of a subquery, and the number of its rows.
fn only_value<'v>(values: &[Value<'v>]) -> Result<Value<'v>, Failure> {
    if values[1].compare(Value::integer(1))?.is_some_and(std::cmp::Ordering::is_gt) {
        return Err(Failure::new("a subquery that is used as a value has more than one row"));
    }
    Ok(values[0])
}
