//! Several lists of one group.
//!
//! In PostgreSQL, `array_agg(a)` and `array_agg(b)` have their rows in the same order, and clients pair
//! their elements. The rows of a table have no order here, so each list would be sorted by its own values.
//! Instead, all of them are sorted by the values of all.

use std::collections::BTreeSet;

use super::aggregate_of;
use crate::ast::{Call, Expr, ExprKind, OrderBy};
use crate::column::ColumnType;
use crate::error::SqlError;
use crate::expr::{canonical, children};
use crate::plan::scope::Names;

/// The most such lists of a `SELECT`. Each computes the values of all, so the work is quadratic.
const LISTS_MAX: usize = 32;

impl Names<'_, '_> {
    /// Chooses one order for the lists in the expressions of a grouped `SELECT`.
    pub(in crate::plan) fn align_lists(&mut self, expressions: &[&Expr]) -> Result<(), SqlError> {
        let is_needed = self.binder.rules.aligns_lists;
        let Some(group) = self.group.as_mut().filter(|it| is_needed && it.is_over_table) else {
            return Ok(());
        };
        let mut values = Vec::new();
        for expr in expressions {
            collect_values(expr, &mut values);
        }
        if let Some(value) = values.get(LISTS_MAX) {
            let message = format!("a SELECT can collect {LISTS_MAX} lists without an order");
            return Err(SqlError::new(
                value.span,
                message,
                "add ORDER BY to the arguments of each",
            ));
        }
        let mut seen = BTreeSet::new();
        values.retain(|value| seen.insert(canonical(value)));
        if let [first, _, ..] = &values[..] {
            let span = first.span;
            let value = Expr::call("jsonb_build_array", span, values).into();
            let kind = ExprKind::Cast { value, to: ColumnType::Text.written(span), is_try: false };
            group.list_order = Some(Expr { kind, span });
        }
        Ok(())
    }
}

/// The expression with this sort key, if it is a list without an order.
pub(super) fn sorted_by(expr: &Expr, key: &Expr) -> Option<Expr> {
    let order_by = vec![OrderBy { expr: key.clone(), is_descending: false, nulls_first: false }];
    let call = Call { order_by, ..unordered_list(expr)?.clone() };
    Some(Expr { kind: ExprKind::Call(call.into()), span: expr.span })
}

fn unordered_list(expr: &Expr) -> Option<&Call> {
    let (function, call) = aggregate_of(expr)?;
    (function.is_list() && call.order_by.is_empty() && !call.is_distinct).then_some(call)
}

/// Adds what a row contributes to each such list in an expression.
fn collect_values(expr: &Expr, values: &mut Vec<Expr>) {
    let Some(Call { args, filter, .. }) = unordered_list(expr) else {
        for child in children(expr) {
            collect_values(child, values);
        }
        return;
    };
    values.extend(args.first().map(|value| match filter {
        // The value may fail for a row that its filter excludes.
        Some(filter) => {
            let branches = vec![(filter.clone(), value.clone())];
            Expr {
                kind: ExprKind::Case { value: None, branches, otherwise: None },
                span: expr.span,
            }
        }
        None => value.clone(),
    }));
}
