//! The conditions of `WHERE`, `HAVING` and `ON`: how they are split, and applied to rows.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::inference::{Basis, cast};
use super::options::duration;
use super::scope::{Names, conjuncts};
use super::tree::weighted::{Recent, Weighted};
use super::tree::{Node, Slots, Source};
use super::workers::Before;
use super::{Binder, Rows};
use crate::ast::{BinaryOperator, Expr, ExprKind, Select};
use crate::error::{Span, SqlError};
use crate::expr::{Comparison, Program, children, misplaced_now};

/// One of the conditions that `AND` connects.
pub(super) struct Condition {
    pub(super) program: Program,
    pub(super) text: String,
    pub(super) span: Span,
    /// Of a time filter, whose program gives the time at which a row leaves: [`Recent::includes_equal`].
    pub(super) expiry: Option<bool>,
}

impl Names<'_, '_> {
    pub(super) fn condition(&mut self, expr: &Expr) -> Result<Condition, SqlError> {
        use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        let span = expr.span;
        if let Some((until, includes_equal)) = expiry(expr).filter(|_| self.binder.now.is_none()) {
            self.binder.check_dialect("a comparison with now()", span)?;
            let mut until = until?;
            let mut program = self.program(&until)?.0;
            self.typing_of(expr)?;
            if let Some(ty) = Binder::instant_for(&self.certain_shape(&until), span)? {
                until = cast(until, ty);
                program = self.program(&until)?.0;
            }
            let text = self.describe(expr);
            return Ok(Condition { program, text, span, expiry: Some(includes_equal) });
        }
        let (mut program, text) = self.program(expr)?;
        if self.binder.rules.has_typed_values
            && let Cow::Owned(cast) = self.infer(Basis::Certain).as_condition(expr)?
        {
            return self.condition(&cast);
        }
        let expr = &*self.with_casts(expr)?;
        let parts = match &expr.kind {
            ExprKind::Binary(
                left,
                operator @ (Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual),
                right,
            ) => Some((left, Some(*operator), right)),
            ExprKind::IsNotDistinct(left, right) => Some((left, None, right)),
            _ => None,
        };
        // If the whole comparison is a key of the groups, its operands have no values.
        if let Some((left, operator, right)) = parts
            && program.as_slot().is_none()
            && self.binder.rules.has_weights
        {
            let operands = [self.program(left)?, self.program(right)?];
            program = program.comparing(Comparison { operator, operands });
        }
        program.one_of = self.one_of(expr)?;
        program.lower_bound = self.lower_bound(expr);
        Ok(Condition { program, text, span, expiry: None })
    }

    /// The conditions on a join. An `OR` also gives a filter for each of the `inputs` that all its branches
    /// restrict.
    pub(super) fn join_conditions(
        &mut self,
        all: Option<&Expr>,
        inputs: &[Rows],
    ) -> Result<Vec<Condition>, SqlError> {
        let mut conditions = Vec::new();
        for expr in all.into_iter().flat_map(conjuncts).filter(|it| it.kind != ExprKind::Bool(true))
        {
            let ExprKind::Or(branches) = &expr.kind else {
                conditions.push(self.condition(expr)?);
                continue;
            };
            let mut branches: Vec<_> = branches.iter().map(conjuncts).collect();
            for equality in self.take_shared(&mut branches) {
                conditions.push(self.condition(equality)?);
            }
            let whole = self.condition(&any_of(&branches, expr.span))?;
            // A field gets its slot when it is first compiled.
            let inputs: Vec<_> =
                inputs.iter().map(|it| it.node.slots(&self.binder.columns)).collect();
            let mut parts = vec![vec![Vec::new(); branches.len()]; inputs.len()];
            for (at, branch) in branches.iter().enumerate() {
                for part in branch {
                    let read: Slots = self.program(part)?.0.slots().collect();
                    if let Some(input) = inputs.iter().position(|it| read.is_subset(it)) {
                        parts[input][at].push(*part);
                    }
                }
            }
            for own in parts.iter().filter(|it| **it != branches && !it.iter().any(Vec::is_empty)) {
                let early = self.condition(&any_of(own, expr.span))?;
                conditions.push(Condition { program: early.program.lenient(), ..early });
            }
            conditions.push(whole);
        }
        Ok(conditions)
    }

    /// Removes the equalities of two columns that all branches of an `OR` have.
    fn take_shared<'e>(&mut self, branches: &mut [Vec<&'e Expr>]) -> Vec<&'e Expr> {
        let mut identify = |expr: &Expr| match &expr.kind {
            ExprKind::Binary(left, BinaryOperator::Equal, right)
                if [left, right].iter().all(|it| matches!(it.kind, ExprKind::Path(_))) =>
            {
                Some(BTreeSet::from([self.identify(left), self.identify(right)]))
            }
            _ => None,
        };
        let each = branches.iter().map(|all| all.iter().filter_map(|it| identify(it)).collect());
        let shared: BTreeSet<_> =
            each.reduce(|one: BTreeSet<_>, other| &one & &other).unwrap_or_default();
        let mut taken = Vec::new();
        for branch in branches.iter_mut().rev() {
            taken = branch
                .extract_if(.., |it| identify(it).is_some_and(|it| shared.contains(&it)))
                .collect();
        }
        taken
    }
}

impl Binder<'_> {
    /// Whether a query that ends has a time filter here. Later operators must then be those of tables, as in
    /// a pipeline. Without any, the rows stay a stream, so that `LIMIT` can end the reading.
    pub(super) fn is_table_in_pipeline(&self, select: &Select) -> bool {
        let mut conditions = select.filter.iter().flat_map(conjuncts);
        self.ends && !self.is_argument && conditions.any(|it| expiry(it).is_some())
    }

    /// The rows that satisfy a condition.
    pub(super) fn restrict(
        &mut self,
        mut rows: Rows,
        condition: Condition,
    ) -> Result<Rows, SqlError> {
        self.call_workers(&mut rows, Before::Condition(&condition.program));
        self.restrict_without_workers(rows, condition)
    }

    pub(super) fn restrict_without_workers(
        &mut self,
        mut rows: Rows,
        Condition { mut program, text, span, expiry }: Condition,
    ) -> Result<Rows, SqlError> {
        if let Some(includes_equal) = expiry {
            rows = self.with_input(rows)?;
            self.relations += 1;
            self.check_size(span, 0)?;
            rows = self.weighted(rows);
            rows = self.join_subqueries_of(rows, &program)?;
            let until = self.compute(&mut rows.node, "expiry", program);
            rows.note_condition(text);
            let store = self.table_store("recent rows", &rows.origin);
            let recent =
                Weighted::Recent(Recent { input: rows.node, until, includes_equal, store });
            return Ok(Rows { node: Node::new(Source::Weighted(recent), span), ..rows });
        }
        rows = self.join_subqueries_of_condition(rows, &mut program)?;
        self.charge_conditions(span, 1)?;
        if self.rules.filters_right_side {
            rows.node.filter_right_side(&program, &text, &self.columns);
        }
        self.push_down(&mut rows.node, program, &text);
        rows.note_condition(text);
        Ok(rows)
    }
}

/// An `OR` of branches, each of which is an `AND`.
fn any_of(branches: &[Vec<&Expr>], span: Span) -> Expr {
    let branches = branches.iter().map(|branch| match branch[..] {
        [] => Expr { kind: ExprKind::Bool(true), span },
        [only] => only.clone(),
        _ => Expr { kind: ExprKind::And(branch.iter().copied().cloned().collect()), span },
    });
    Expr { kind: ExprKind::Or(branches.collect()), span }
}

/// For `at > now() - length`: the time `at + length`, and whether the condition still holds then.
fn expiry(condition: &Expr) -> Option<(Result<Expr, SqlError>, bool)> {
    use BinaryOperator::{Add, Greater, GreaterOrEqual, Less, LessOrEqual, Subtract};
    let (ExprKind::Binary(time, operator @ (Greater | GreaterOrEqual), limit)
    | ExprKind::Binary(limit, operator @ (Less | LessOrEqual), time)) = &condition.kind
    else {
        return None;
    };
    let is_now = |expr: &Expr| matches!(&expr.kind, ExprKind::Call(it) if it.name.text == "now" && it.args.is_empty());
    let until = match &limit.kind {
        ExprKind::Binary(now, Add | Subtract, length) if is_now(now) && has_column(length) => {
            Err(misplaced_now(now.span))
        }
        ExprKind::Binary(now, sign @ (Add | Subtract), length) if is_now(now) => {
            let inverse = if *sign == Add { Subtract } else { Add };
            let kind = ExprKind::Binary(time.clone(), inverse, length.clone());
            // Adding a month does not undo subtracting one.
            duration(length).map(|_| Expr { kind, span: condition.span })
        }
        _ if is_now(limit) => Ok(Expr::clone(time)),
        _ => return None,
    };
    Some((until, matches!(operator, GreaterOrEqual | LessOrEqual)))
}

fn has_column(expr: &Expr) -> bool {
    matches!(expr.kind, ExprKind::Path(_)) || children(expr).into_iter().any(has_column)
}
