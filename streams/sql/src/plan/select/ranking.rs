//! The window functions of a `SELECT`, and what limits a ranking: `QUALIFY`, an outer `WHERE` and `LIMIT`.
//!
//! Over a stream, a `row_number()` with a limit has its own operator, which stores only the first rows.

use vltava_schemas::Type;

use super::{PLACES_MAX, Ranking, Selected, computed_last, expressions, selected_as, upper_limit};
use crate::ast::{Expr, ExprKind, OrderBy, Select};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Program, children};
use crate::plan::conditions::Condition;
use crate::plan::over::{Ordered, Windows, window_calls};
use crate::plan::row_functions::has_row_call;
use crate::plan::scope::{Names, conjuncts};
use crate::plan::tree::weighted::OverFunction;
use crate::plan::tree::{Slot, SortKey, Source};
use crate::plan::workers::Before;
use crate::plan::{Binder, Rows};
use crate::value::Value;

/// The conditions of `QUALIFY`.
#[derive(Default)]
pub(super) struct Qualify {
    pub(super) conditions: Vec<Condition>,
    /// The columns that they limit, each with its greatest value.
    limits: Vec<(Slot, usize)>,
}

impl Names<'_, '_> {
    /// Binds the window functions of a `SELECT`, except for one that `Projection::rank` binds.
    pub(super) fn windows_of(
        &mut self,
        select: &Select,
        order_by: &[OrderBy],
        is_stream: bool,
    ) -> Result<Windows, SqlError> {
        let exprs = expressions(select).map(|it| it.0).chain(order_by.iter().map(|key| &key.expr));
        let exprs = exprs.chain(select.distinct.iter().flatten());
        let mut calls: Vec<_> = exprs.flat_map(window_calls).cloned().collect();
        let is_limited = |(expr, alias): (&Expr, Option<&str>)| {
            matches!(&expr.kind, ExprKind::Call(call) if call.name.text == "row_number"
                && call.over.as_ref().is_some_and(|over| !over.order_by.is_empty()))
                && self.binder.limited.contains(&alias.unwrap_or("row_number"))
        };
        let is_top = is_stream
            && calls.len() == 1
            && select.qualify.is_none()
            && select.distinct.is_none()
            && !computed_last(select, order_by).any(has_row_call)
            && expressions(select).any(is_limited);
        if is_top || !self.binder.rules.allows_new_constructs {
            return Ok(Windows::default());
        }
        for mut expr in select.qualify.iter().flat_map(window_calls).cloned() {
            if let ExprKind::Call(call) = &mut expr.kind
                && let Some(over) = &mut call.over
            {
                let keys =
                    over.order_by.iter_mut().map(|key| &mut key.expr).chain(&mut over.partition_by);
                for key in keys.chain(&mut call.args) {
                    if let Some((column, _)) = aliases(select).find(|it| name_of(key) == Some(it.1))
                        && !self.is_declared(key)
                    {
                        key.clone_from(column);
                    }
                }
            }
            calls.push(expr);
        }
        self.bind_windows(&calls)
    }

    pub(super) fn qualify(&mut self, select: &Select) -> Result<Qualify, SqlError> {
        let mut qualify = Qualify::default();
        let Some(all) = &select.qualify else { return Ok(qualify) };
        let used = aliases(select).filter(|it| has_name(all, it.1));
        let used = used.map(|(expr, name)| {
            let (program, _) = self.program(expr)?;
            Ok::<_, SqlError>((name.to_owned(), (program, self.certain_shape(expr))))
        });
        self.aliases = used.collect::<Result<_, _>>()?;
        for expr in conjuncts(all) {
            qualify.conditions.push(self.condition(expr)?);
            if let Some((column, most, _)) = upper_limit(expr) {
                qualify.limits.extend(self.program(column)?.0.as_slot().map(|slot| (slot, most)));
            }
        }
        self.aliases.clear();
        Ok(qualify)
    }
}

impl<'a> Binder<'a> {
    /// Notes the columns that a `SELECT` limits, for the query in its `FROM`. Returns the previous ones.
    pub(super) fn note_limits(&mut self, select: &'a Select) -> Vec<&'a str> {
        let limits = select.filter.iter().flat_map(conjuncts).filter_map(upper_limit);
        let limits =
            limits.filter(|it| select.joins.is_empty() && (1..=PLACES_MAX).contains(&it.1));
        let names = limits.filter_map(|(column, ..)| match &column.kind {
            ExprKind::Path(path) => path.last().map(|name| name.text.as_str()),
            _ => None,
        });
        let passes_rows = select.joins.is_empty()
            && select.group_by.is_empty()
            && expressions(select).all(|it| window_calls(it.0).is_empty() && !has_row_call(it.0));
        let names = names.chain(self.limited.iter().copied().filter(|_| passes_rows)).collect();
        std::mem::replace(&mut self.limited, names)
    }

    /// Adds the results of window functions to the rows.
    pub(super) fn apply_windows(
        &mut self,
        mut rows: Rows,
        Windows { mut before, mut all }: Windows,
        qualify: &Qualify,
    ) -> Result<Rows, SqlError> {
        let calls = || all.iter().flat_map(|it| &it.calls);
        let Some(last) = calls().map(|it| it.result).max() else { return Ok(rows) };
        rows = self.with_input(rows)?;
        self.call_workers(&mut rows, Before::Condition(&Program::slot(last)));
        let keys =
            all.iter().flat_map(|it| it.order.iter().map(|key| &key.slot).chain(&it.partition));
        let plain = keys.chain(calls().flat_map(|it| &it.inputs)).map(|slot| Program::slot(*slot));
        for program in before.iter_mut().filter_map(|op| op.program_mut().cloned()).chain(plain) {
            rows = self.join_subqueries_of(rows, &program)?;
        }
        rows.node.ops.extend(before);
        let limit_of = |slot| qualify.limits.iter().filter(|it| it.0 == slot).map(|it| it.1).min();
        let is_top = rows.table.is_none()
            && calls().map(|it| it.function).eq([OverFunction::RowNumber])
            && limit_of(last).is_some_and(|most| (1..=PLACES_MAX).contains(&most));
        rows = match all.pop_if(|it| is_top && !it.order.is_empty()) {
            Some(Ordered { partition, order, span, .. }) => {
                self.top(rows, Ranking { partition, order, place: last, span })?
            }
            None => self.over(rows, all),
        };
        if let Some(places) = rows.rank.and_then(limit_of) {
            self.keep_places(&mut rows, places);
        }
        Ok(rows)
    }

    /// The order of equal rows of a table, so that the `LIMIT` of a query keeps the same ones as a pipeline.
    pub(in crate::plan) fn ties(&self, rows: &Rows) -> Vec<SortKey> {
        let key = match (&*rows.node.source, rows.key()) {
            (Source::Scan { .. }, own @ [key]) => {
                self.columns[*key].primary_key.as_deref().unwrap_or(own)
            }
            (_, key) => key,
        };
        key.iter().map(|&slot| SortKey { slot, is_descending: false, nulls_first: false }).collect()
    }

    /// For a `SELECT` with functions that return rows. If it has `ORDER BY`, and no key needs their rows,
    /// PostgreSQL calls them after `DISTINCT ON`. Here, they are always called before.
    pub(super) fn check_rows_precede_distinct(
        &self,
        select: &Select,
        order_by: &[OrderBy],
    ) -> Result<(), SqlError> {
        let on = select.distinct.as_deref().unwrap_or_default();
        let mut keys = order_by.iter().map(|key| &key.expr).chain(on);
        if !self.rules.has_typed_values
            || on.is_empty()
            || order_by.is_empty()
            || keys.any(|key| has_row_call(selected_as(self, select, key)))
        {
            return Ok(());
        }
        let message = "DISTINCT ON would keep only one of the rows that a function returns";
        let help = "move DISTINCT ON into a subquery, and call the function outside of it";
        Err(SqlError::new(on[0].span, message, help).with_state(SqlState::FeatureNotSupported))
    }

    /// `DISTINCT ON`: a table of the first row of each partition.
    pub(super) fn first_of_each(
        &mut self,
        rows: Rows,
        partition: Vec<Slot>,
        order: Vec<SortKey>,
        span: Span,
    ) -> Result<Rows, SqlError> {
        self.check_dialect("DISTINCT over a table", span)?;
        self.check_branches_differ(&partition, "DISTINCT ON (…)", span)?;
        let place = self.typed_column("place", Type::Long);
        let mut rows = self.top(rows, Ranking { partition, order, place, span })?;
        self.keep_places(&mut rows, 1);
        Ok(rows)
    }

    /// `OFFSET`: a ranking without its first places.
    pub(super) fn rows_after(
        &mut self,
        Selected { rows, mut relation, spans, inputs, order }: Selected,
        (offset, span): (u64, Span),
        limit: Option<(u64, Span)>,
    ) -> Result<Selected, SqlError> {
        let end = limit.map(|(limit, _)| limit.saturating_add(offset));
        let places = end.map(|end| usize::try_from(end).unwrap_or(usize::MAX));
        let (mut rows, place) = if rows.table.is_some() || self.ends {
            self.numbered(rows, Vec::new(), order, places, span)
        } else if let Some(places) = places.filter(|_| !order.is_empty()) {
            let place = self.typed_column("place", Type::Long);
            let mut rows = self.top(rows, Ranking { partition: Vec::new(), order, place, span })?;
            self.limit(&mut rows, places, span)?;
            (rows, place)
        } else {
            let message = "OFFSET would have to store all rows of this stream";
            return Err(SqlError::new(span, message, "add ORDER BY and LIMIT"));
        };
        let skipped = Value::integer(i64::try_from(offset).unwrap_or(i64::MAX));
        let is_later =
            Program::combining(&[Program::slot(place), Program::constant(skipped)], |it| {
                Ok(Value::Bool(it[0].total_cmp(it[1]).is_gt()))
            });
        rows.rank = None;
        rows.filter(is_later, format!("place > {offset}"), &self.columns);
        relation.time = rows.time;
        Ok(Selected { rows, relation, spans, inputs, order: Vec::new() })
    }

    /// `LIMIT`: a table of the first rows.
    pub(super) fn first_rows(
        &mut self,
        rows: Rows,
        order: Vec<SortKey>,
        (limit, span): (u64, Span),
    ) -> Result<Rows, SqlError> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        if self.rules.has_weights && rows.table.is_some() {
            return Ok(self.numbered(rows, Vec::new(), order, Some(limit), span).0);
        }
        if order.is_empty() {
            return Err(SqlError::new(
                span,
                "LIMIT needs an order here",
                "add ORDER BY, or remove LIMIT",
            ));
        }
        let ranking = Ranking { partition: Vec::new(), order, place: self.column("place"), span };
        let mut rows = self.top(rows, ranking)?;
        self.limit(&mut rows, limit, span)?;
        Ok(rows)
    }
}

/// The columns that `QUALIFY` can name. After `total + 1 AS total`, the name still means the input's.
fn aliases(select: &Select) -> impl Iterator<Item = (&Expr, &str)> {
    let all = expressions(select).filter_map(|(expr, alias)| Some((expr, alias?)));
    all.filter(|(expr, alias)| !select.group_by.is_empty() || !has_name(expr, alias))
}

fn has_name(expr: &Expr, name: &str) -> bool {
    name_of(expr) == Some(name) || children(expr).into_iter().any(|it| has_name(it, name))
}

fn name_of(expr: &Expr) -> Option<&str> {
    match &expr.kind {
        ExprKind::Path(path) if path.len() == 1 => Some(&path[0].text),
        _ => None,
    }
}
