//! Rejects the comparisons with a literal that would silently have another result than in PostgreSQL.
//!
//! Here, JSON's `null` is NULL, and a column of the type `time` is a text.

use super::scope::Names;
use crate::ast::BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
use crate::ast::{Expr, ExprKind};
use crate::column::{ColumnType, Modifier};
use crate::error::{SqlError, SqlState};
use crate::expr::children;
use crate::value::time::full_clock;
use crate::value::with_arena;

impl Names<'_, '_> {
    /// Checks one node, if that is a comparison.
    pub(super) fn check_compared_literals(&mut self, expr: &Expr) -> Result<(), SqlError> {
        if !self.binder.rules.has_typed_values {
            return Ok(());
        }
        let operands = compared(expr);
        let [value, others @ ..] = &operands[..] else { return Ok(()) };
        self.check_literals(value, others)?;
        others.iter().try_for_each(|other| self.check_literals(other, &[*value]))
    }

    /// Checks those of `others` that are literals, for their comparison with `value`.
    fn check_literals(&mut self, value: &Expr, others: &[&Expr]) -> Result<(), SqlError> {
        if let Some(null) = others.iter().find(|it| spells_null(it))
            && (self.may_be_json_null(value) || self.may_be_json_null(null))
        {
            let message = "JSON's null is NULL, so it cannot be compared";
            let help = "test the value with IS NULL, and use ? to find out whether a field exists";
            let error = SqlError::new(null.span, message, help);
            return Err(error.with_state(SqlState::FeatureNotSupported));
        }
        if others.iter().any(|it| matches!(it.kind, ExprKind::Text(_))) && self.is_clock(value) {
            others.iter().copied().try_for_each(check_clock)?;
        }
        Ok(())
    }

    /// Whether an expression could equal `'null'` in PostgreSQL, but not here.
    fn may_be_json_null(&mut self, expr: &Expr) -> bool {
        match &expr.kind {
            ExprKind::Call(call) if call.name.text.ends_with("_typeof") => true,
            _ => self.certain_shape(expr).scalar() == Some(ColumnType::Jsonb),
        }
    }

    /// Whether an expression has the values of a column of the type `time`.
    fn is_clock(&mut self, expr: &Expr) -> bool {
        match &expr.kind {
            ExprKind::Path(path) => {
                let mut declared = self.binder.uses.tables.values().flat_map(|it| &it.columns);
                declared.any(|(_, ty)| Modifier::of(ty) == Modifier::Clock)
                    && self.resolve(path).is_ok_and(|(slot, _)| {
                        self.binder.written_modifier(slot) == Modifier::Clock
                    })
            }
            ExprKind::Call(call) => {
                let name = call.name.text.as_str();
                matches!(name, "min" | "max" | "coalesce" | "greatest" | "least")
                    && call.args.iter().any(|it| self.is_clock(it))
            }
            _ => false,
        }
    }
}

/// The operands of a comparison. The first is compared with each of the others.
fn compared(expr: &Expr) -> Vec<&Expr> {
    match &expr.kind {
        ExprKind::Binary(
            _,
            Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual,
            _,
        )
        | ExprKind::IsNotDistinct(..)
        | ExprKind::Between { .. }
        | ExprKind::In { .. } => children(expr),
        ExprKind::Case { value: Some(value), branches, .. } => {
            [&**value].into_iter().chain(branches.iter().map(|(when, _)| when)).collect()
        }
        _ => Vec::new(),
    }
}

fn spells_null(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Text(text) => text == "null",
        ExprKind::Cast { value, .. } => spells_null(value),
        _ => false,
    }
}

/// Rejects a text in quotes that is not in the form in which writes store a time.
fn check_clock(expr: &Expr) -> Result<(), SqlError> {
    let ExprKind::Text(text) = &expr.kind else { return Ok(()) };
    let help = match with_arena(|arena| full_clock(text, 1, arena).map(str::to_owned)) {
        Ok(full) if full == *text => return Ok(()),
        Ok(full) => format!("write '{full}'"),
        Err(_) => "write it as HH:MM:SS, or cast the column to text".to_owned(),
    };
    let message = "a time is compared as a text, so it must be in its full form";
    Err(SqlError::new(expr.span, message, help).with_state(SqlState::FeatureNotSupported))
}
