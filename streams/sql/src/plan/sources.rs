//! `FROM` and `WHERE` as a whole.
//!
//! A stream is joined in the order of the text. Inner joins of tables are collected with their conditions,
//! and [ordered](super::join_order) when `WHERE` is known too.

use std::mem::take;

use vltava_schemas::Type;
use vltava_streams::weighted::planted;

use super::conditions::Condition;
use super::correlation::Outer;
use super::from::{Joined, cannot_join, check_alias, keeps_empty};
use super::join_order::Product;
use super::row_functions::RowCall;
use super::scope::{Names, conjuncts};
use super::subquery::inline;
use super::table_join::latest;
use super::tree::weighted::TableJoinKind;
use super::tree::{Op, Slot, Slots, Window};
use super::{Binder, Relation, Rows};
use crate::ast::{self, BinaryOperator, Expr, ExprKind, JoinKind, Name, RelationKind};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::Program;

/// The items of `FROM` so far. If one is a stream, they have only one input.
#[derive(Default)]
pub(super) struct Sources {
    /// The tables before the last comma, which binds less than `JOIN`, and the inputs after it.
    earlier: Product,
    current: Product,
    relations: Vec<Relation>,
    window: Option<Window>,
}

impl From<Joined> for Sources {
    fn from(Joined { rows, relations, window }: Joined) -> Self {
        let current = Product { inputs: vec![rows], conditions: Vec::new() };
        Self { earlier: Product::default(), current, relations, window }
    }
}

impl Sources {
    fn ignore_comma(&mut self) {
        self.earlier.append(&mut self.current);
        self.current = take(&mut self.earlier);
    }

    fn first(&self) -> &Rows {
        &self.current.inputs[0]
    }
}

/// Rejects the joins of other dialects whose first word was parsed as an alias. They would be inner joins.
fn check_kinds(first: &ast::Relation, joins: &[ast::Join]) -> Result<(), SqlError> {
    let mut alias = first.alias.as_ref();
    for join in joins {
        if let Some(Name { text, span }) = alias.filter(|_| !join.is_comma)
            && ["anti", "semi", "asof"].iter().any(|it| text.eq_ignore_ascii_case(it))
        {
            let help = "write WHERE EXISTS (…), NOT EXISTS (…), or JOIN LATERAL (… ORDER BY … LIMIT 1); \
                if it is an alias, choose another";
            return Err(SqlError::new(*span, format!("there is no {text} JOIN"), help)
                .with_state(SqlState::FeatureNotSupported));
        }
        alias = join.relation.alias.as_ref().filter(|_| join.kind == JoinKind::Cross);
    }
    Ok(())
}

impl<'a> Binder<'a> {
    pub(super) fn sources(
        &mut self,
        first: &'a ast::Relation,
        joins: &'a [ast::Join],
    ) -> Result<Sources, SqlError> {
        if self.rules.rejects_misread_names {
            check_kinds(first, joins)?;
        }
        let first_read = self.reads.len();
        let mut after_comma = 0;
        let mut all = Sources::from(self.source(first)?);
        for join in joins {
            if join.is_comma {
                after_comma = all.relations.len();
            }
            if let Some(call) =
                RowCall::of(&join.relation).filter(|it| self.expands(&all, join, *it))
            {
                self.add_call(&mut all, join, call)?;
                continue;
            }
            match (&join.relation.kind, join.using.first()) {
                (RelationKind::Lateral(query), None) => self.lateral(&mut all, join, query)?,
                (RelationKind::Lateral(_), Some(name)) => {
                    return Err(SqlError::new(name.span, "LATERAL cannot have USING", "write ON"));
                }
                _ => all = self.add_source(all, join, first_read, after_comma)?,
            }
        }
        Ok(all)
    }

    /// In a view, and within a subquery of an expression, a stream is the table of all its records.
    fn source(&mut self, relation: &'a ast::Relation) -> Result<Joined, SqlError> {
        let mut joined = self.relation(relation)?;
        let is_in_view = self.has_only_tables && !planted("a lookup in a view");
        if is_in_view || !self.enclosing.is_empty() && joined.window.is_none() {
            joined.rows = self.weighted(joined.rows);
        }
        Ok(joined)
    }

    /// The rows of `FROM` that satisfy `WHERE`.
    pub(super) fn joined(
        &mut self,
        mut all: Sources,
        filter: Option<&Expr>,
    ) -> Result<Joined, SqlError> {
        all.ignore_comma();
        let Sources { mut current, relations, window, .. } = all;
        if current.inputs.len() == 1 {
            let rows = self.multiply(current, None)?;
            return self.filter(Joined { rows, relations, window }, filter);
        }
        let times: Vec<_> = current.inputs.iter().map(|input| input.time).collect();
        let time = self.typed_column(&format!("greatest({})", self.texts(&times)), Type::Timestamp);
        self.add_conditions(&mut current, filter, &relations, time)?;
        let rows = self.multiply(current, Some(Op::Let(time, latest(&times))))?;
        Ok(Joined { rows, relations, window })
    }

    fn add_conditions(
        &mut self,
        to: &mut Product,
        all: Option<&Expr>,
        relations: &[Relation],
        time: Slot,
    ) -> Result<(), SqlError> {
        to.conditions.extend(Names::new(self, relations, time).join_conditions(all, &to.inputs)?);
        for condition in all.into_iter().flat_map(conjuncts) {
            for input in &mut to.inputs {
                self.limit_by(input, relations, condition)?;
            }
        }
        Ok(())
    }

    fn add_source(
        &mut self,
        mut all: Sources,
        join: &'a ast::Join,
        first_read: usize,
        after_comma: usize,
    ) -> Result<Sources, SqlError> {
        let middle = self.reads.len();
        let span = join.relation.span;
        let mut right = self.source(&join.relation)?;
        right.check_no_window(span)?;
        right.relations.iter().try_for_each(|it| check_alias(&all.relations, it, span))?;
        let mut pairs = Vec::new();
        let mut merged_names = Vec::new();
        for name in &join.using {
            let [left, right] = [&all.relations[after_comma..], &right.relations].map(|side| {
                let mut names = Names::new(self, side, side[0].time);
                let path = names
                    .respelled(std::slice::from_ref(name))
                    .unwrap_or_else(|| vec![name.clone()]);
                names.resolve_here(&path).map(|(slot, _)| (slot, path))
            });
            merged_names.extend(left.iter().map(|(_, path)| Some(path[0].text.clone())));
            pairs.push([left?.0, right?.0]);
        }
        let using = (!pairs.is_empty()).then(|| equate(&pairs, &mut right.relations, span));
        let on = using.as_ref().or(join.on.as_ref());
        if self.rules.has_weights && all.first().table.is_some() && right.rows.table.is_some() {
            self.subqueries.allow(&join.on);
            all.relations.extend(right.relations);
            self.add_table(&mut all, right.rows, join, on)?;
        } else {
            let reads = [first_read..middle, middle..self.reads.len()];
            let left = self.joined(all, None)?;
            all = self.join([left, right], join, on, reads)?.into();
        }
        if let Some(merged) = all.relations.last_mut().filter(|_| using.is_some()) {
            let slots = pairs.into_iter().map(|pair| self.merged(pair, join, &mut all.current));
            let slots = slots.collect::<Result<Vec<_>, _>>()?;
            merged.items = merged_names.into_iter().zip(slots).collect();
        }
        Ok(all)
    }

    /// The column that `USING` makes of a pair, in their common type.
    fn merged(
        &mut self,
        pair: [Slot; 2],
        join: &ast::Join,
        joined: &mut Product,
    ) -> Result<Slot, SqlError> {
        let span = join.relation.span;
        // Types that do not fit are those of a `_key` and its value. Any others have failed as a condition.
        let ty = self.common_column_type(&pair).unwrap_or_default();
        let own = pair[usize::from(join.kind == JoinKind::Right)];
        let at = joined.slots(self).iter().position(|it| it.contains(&own)).unwrap_or(0);
        let ops = &mut joined.inputs[at].node.ops;
        if join.kind != JoinKind::Full {
            return self.in_type((own, span), ty, ops);
        }
        let pair =
            [self.in_type((pair[0], span), ty, ops)?, self.in_type((pair[1], span), ty, ops)?];
        Ok(self.either(pair, ops))
    }

    fn add_table(
        &mut self,
        all: &mut Sources,
        mut right: Rows,
        join: &ast::Join,
        on: Option<&Expr>,
    ) -> Result<(), SqlError> {
        let time = all.first().time;
        if join.is_comma {
            all.earlier.append(&mut all.current);
        }
        if matches!(join.kind, JoinKind::Inner | JoinKind::Cross) {
            all.current.inputs.push(right);
            self.add_conditions(&mut all.current, on, &all.relations, time)?;
            let needs = self.needs_of(&all.current.conditions);
            self.reach(all, &needs);
            return Ok(());
        }
        let conditions = Names::new(self, &all.relations, time).join_conditions(on, &[])?;
        for condition in on.into_iter().flat_map(conjuncts).filter(|_| join.kind == JoinKind::Left)
        {
            self.limit_by(&mut right, &all.relations, condition)?;
        }
        let (at, left) =
            self.take_input(all, &self.needs_of(&conditions), join.kind == JoinKind::Left)?;
        let sides = if join.kind == JoinKind::Right { [right, left] } else { [left, right] };
        let kind =
            if join.kind == JoinKind::Full { TableJoinKind::Full } else { TableJoinKind::Left };
        let rows = self.join_on(sides, kind, (Vec::new(), conditions), join.relation.span)?;
        all.current.inputs.insert(at, rows);
        Ok(())
    }

    /// Whether a function is called for each row before it. Otherwise its rows are a table, which a join can
    /// match by keys.
    fn expands(&self, all: &Sources, join: &ast::Join, call: RowCall<'_>) -> bool {
        let is_cheaper = all.first().table.is_none() || call.is_plain_unnest();
        call.is_lateral() || self.now.is_none() || is_cheaper && keeps_empty(join).is_some()
    }

    fn add_call(
        &mut self,
        all: &mut Sources,
        join: &'a ast::Join,
        call: RowCall<'a>,
    ) -> Result<(), SqlError> {
        let span = join.relation.span;
        let keeps_empty = keeps_empty(join).ok_or_else(|| cannot_join(span))?;
        if call.is_plain_unnest() {
            return self.add_elements(all, join, call.args);
        }
        self.subqueries.allow_arguments(call.args);
        self.subqueries.allow(&join.on);
        let (time, window) = (all.first().time, all.window.as_ref());
        let mut names = Names { window, ..Names::new(self, &all.relations, time) };
        let (unnesting, relation) = names.bind_relation(call)?;
        check_alias(&all.relations, &relation, span)?;
        all.relations.push(relation);
        let mut names = Names { window, ..Names::new(self, &all.relations, time) };
        let on = names.join_conditions(join.on.as_ref(), &[])?;
        let (at, rows) = self.take_input(all, &self.subqueries.needs(&unnesting.array), true)?;
        all.current.inputs.insert(at, self.add_rows(rows, Some(unnesting), keeps_empty)?);
        self.reach(all, &self.needs_of(&on));
        all.current.conditions.extend(on);
        Ok(())
    }

    fn add_elements(
        &mut self,
        all: &mut Sources,
        join: &ast::Join,
        args: &[ast::Argument],
    ) -> Result<(), SqlError> {
        let mut needs = Slots::new();
        if join.on.iter().any(|on| on.kind != ExprKind::Bool(true)) {
            all.ignore_comma();
        } else if let [array] = args {
            let (program, _) =
                Names::new(self, &all.relations, all.first().time).program(&array.value)?;
            needs.extend(program.slots());
        }
        let (at, rows) = self.take_input(all, &needs, true)?;
        let left = Joined { rows, relations: take(&mut all.relations), window: all.window.clone() };
        let joined = self.unnest(left, join, args)?;
        all.relations = joined.relations;
        all.current.inputs.insert(at, joined.rows);
        Ok(())
    }

    fn needs_of(&self, conditions: &[Condition]) -> Slots {
        conditions.iter().flat_map(|it| self.subqueries.needs(&it.program)).collect()
    }

    /// Lets a join use the tables before the last comma, if it needs their columns.
    fn reach(&self, all: &mut Sources, needs: &Slots) {
        if all.earlier.slots(self).iter().any(|slots| !slots.is_disjoint(needs)) {
            all.ignore_comma();
        }
    }

    /// Removes the left side of a join, and returns it with its index. A join that `commutes` with inner
    /// joins takes a single input if it needs no other, so that their order remains free.
    fn take_input(
        &mut self,
        all: &mut Sources,
        needs: &Slots,
        commutes: bool,
    ) -> Result<(usize, Rows), SqlError> {
        self.reach(all, needs);
        let slots = all.current.slots(self);
        let used: Vec<_> = (0..slots.len()).filter(|at| !slots[*at].is_disjoint(needs)).collect();
        match used[..] {
            [at] if commutes => Ok((at, all.current.inputs.remove(at))),
            _ => Ok((0, self.multiply(take(&mut all.current), None)?)),
        }
    }

    /// Joins two tables at once, by some programs and the conditions of `ON`.
    fn join_on(
        &mut self,
        [mut left, mut right]: [Rows; 2],
        kind: TableJoinKind,
        (mut on, conditions): (Vec<Program>, Vec<Condition>),
        span: Span,
    ) -> Result<Rows, SqlError> {
        let mut texts = Vec::new();
        for condition in conditions {
            if kind != TableJoinKind::Full
                && right.node.has_slots(&self.subqueries.needs(&condition.program), &self.columns)
            {
                right = self.restrict_without_workers(right, condition)?;
                continue;
            }
            if condition.expiry.is_some() {
                let message =
                    "now() cannot decide whether a row that an outer join keeps has a match";
                return Err(SqlError::new(condition.span, message, "move the condition to WHERE"));
            }
            for part in condition.program.slots().map(Program::slot) {
                let needs = self.subqueries.needs(&part);
                match [&left, &right].map(|side| needs.is_disjoint(&side.node.slots(&self.columns)))
                {
                    [_, true] => left = self.join_subqueries_of(left, &part)?,
                    [true, _] => right = self.join_subqueries_of(right, &part)?,
                    _ => {
                        let message = "a subquery in an outer join cannot use both of its sides";
                        let help = "write LEFT JOIN LATERAL (SELECT … WHERE …) ON true";
                        return Err(SqlError::new(condition.span, message, help)
                            .with_state(SqlState::FeatureNotSupported));
                    }
                }
            }
            on.push(condition.program);
            texts.push(condition.text);
        }
        Ok(self.join_rows([left, right], kind, (on, &texts.join(" AND ")), span))
    }

    fn lateral(
        &mut self,
        all: &mut Sources,
        join: &'a ast::Join,
        query: &'a ast::Query,
    ) -> Result<(), SqlError> {
        let span = join.relation.span;
        let time = all.first().time;
        let is_left = join.kind == JoinKind::Left;
        let (mut inner, parameters) = self.enclosed(query, &all.relations, time)?;
        let has_from = inner.rows.table.is_some();
        if matches!(join.kind, JoinKind::Right | JoinKind::Full)
            || has_from && all.first().table.is_none()
        {
            let message = "LATERAL must follow a table, with a comma, JOIN or LEFT JOIN";
            return Err(SqlError::new(
                span,
                message,
                "remove LATERAL, and compare the columns in ON",
            ));
        }
        inner.relation.alias = join.relation.alias.as_ref().map(|alias| alias.text.clone());
        check_alias(&all.relations, &inner.relation, span)?;
        all.relations.push(inner.relation);
        self.subqueries.allow(&join.on);
        let names = Names::new(self, &all.relations, time);
        let mut on = Names { window: all.window.as_ref(), ..names }
            .join_conditions(join.on.as_ref(), &[])?;
        let needs = self.needs_of(&on).into_iter().chain(parameters.values().copied()).collect();
        let (at, mut rows) = self.take_input(all, &needs, true)?;
        if !is_left {
            all.current.conditions.append(&mut on);
        }
        if has_from || !on.is_empty() {
            inner.rows = self.with_input(inner.rows)?;
            rows = self.weighted(rows);
            let outer = Outer { node: &rows.node, parameters: &parameters, span };
            let link = self.decorrelate(&outer, &mut inner.rows.node)?;
            let kind = if is_left { TableJoinKind::Left } else { TableJoinKind::Inner };
            rows = self.join_on(
                [rows, inner.rows],
                kind,
                (self.conditions_of(&link, &parameters), on),
                span,
            )?;
        } else {
            inline(&mut rows, inner.rows.node, &parameters);
        }
        all.current.inputs.insert(at, rows);
        Ok(())
    }
}

/// The condition of `USING`. It names its pairs of columns through a further relation.
fn equate(pairs: &[[Slot; 2]], relations: &mut Vec<Relation>, span: Span) -> Expr {
    let name = |slot: Slot| format!("#{slot}");
    let items = pairs.iter().flatten().map(|slot| (Some(name(*slot)), *slot)).collect();
    relations.push(Relation { alias: Some(String::new()), items, ..relations[0].clone() });
    let path =
        |slot| Box::new(Expr { kind: ExprKind::Path(vec![Name { text: name(slot), span }]), span });
    let all =
        pairs.iter().map(|it| ExprKind::Binary(path(it[0]), BinaryOperator::Equal, path(it[1])));
    Expr { kind: ExprKind::And(all.map(|kind| Expr { kind, span }).collect()), span }
}
