//! The order of the lists without `ORDER BY`.
//!
//! In PostgreSQL, `array_agg` gets its rows in the order of a sorted subquery or of an array, and clients
//! pair the elements of `array_agg(a)` and `array_agg(b)`. The rows of a table have no order here, so each
//! list would be sorted by its own values. Instead, all lists are sorted by the order of their input, if that
//! has one, and then by the values of all.

use std::collections::BTreeSet;

use super::aggregate_of;
use crate::ast::{Call, Expr, ExprKind, OrderBy};
use crate::column::ColumnType;
use crate::error::{Span, SqlError};
use crate::expr::{SORT_KEYS_MAX, canonical, children};
use crate::plan::scope::{Names, slot_order};
use crate::plan::tree::{Op, SortKey};
use crate::plan::{Binder, Rows};

/// The most such lists of a `SELECT`. Each computes the values of all, so the work is quadratic.
const LISTS_MAX: usize = 32;

impl Names<'_, '_> {
    /// Chooses one order for the lists in the expressions of a grouped `SELECT`. `sorted` has the sort keys
    /// of its input, if that is a subquery.
    pub(in crate::plan) fn order_lists(
        &mut self,
        expressions: &[&Expr],
        rows: &Rows,
        mut sorted: Vec<SortKey>,
    ) -> Result<(), SqlError> {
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
        let Some(span) = values.first().map(|it| it.span) else { return Ok(()) };
        sorted.extend(self.binder.element_order(rows, span));
        sorted.truncate(SORT_KEYS_MAX - 1);
        self.unnamed = sorted.iter().map(|key| key.slot).collect();
        group.list_order = slot_order(&sorted, span);
        let mut seen = BTreeSet::new();
        values.retain(|value| seen.insert(canonical(value)));
        if values.len() > 1 {
            let value = Expr::call("jsonb_build_array", span, values).into();
            let kind = ExprKind::Cast { value, to: ColumnType::Text.written(span), is_try: false };
            let expr = Expr { kind, span };
            group.list_order.push(OrderBy { expr, is_descending: false, nulls_first: false });
        }
        Ok(())
    }
}

impl Binder<'_> {
    /// The key of a table, if that has the positions of the elements of an array.
    fn element_order(&mut self, rows: &Rows, span: Span) -> Vec<SortKey> {
        let is_position =
            |op: &Op| matches!(op, Op::Unnest { number: Some(it), .. } if rows.key().contains(it));
        if !rows.node.all().iter().any(|node| node.ops.iter().any(is_position)) {
            return Vec::new();
        }
        let mut keys = self.ties(rows);
        keys.retain(|key| self.check_order(key.slot, span).is_ok());
        keys
    }
}

pub(in crate::plan) fn has_unordered_list(expr: &Expr) -> bool {
    unordered_list(expr).is_some() || children(expr).into_iter().any(has_unordered_list)
}

/// The expression with these sort keys, if there are any, and if it is a list without an order.
pub(super) fn sorted_by(expr: &Expr, keys: &[OrderBy]) -> Option<Expr> {
    let call = unordered_list(expr).filter(|_| !keys.is_empty())?;
    let call = Call { order_by: keys.to_vec(), ..call.clone() };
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
