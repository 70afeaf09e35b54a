//! Times in the keys of joins.
//!
//! A time equals every text that spells it, but two texts are equal only by their bytes. No key can serve
//! both rules, so the planner must know which equalities compare times.

use vltava_schemas::Type;

use super::Binder;
use super::scope::Names;
use super::tree::{Node, Op, Slot};
use crate::ast::{BinaryOperator, Expr, ExprKind};
use crate::expr::{CastType, Program, children};
use crate::value::Value;

/// The functions that return times.
const FUNCTIONS: &str = "now current_date timezone date date_trunc date_bin date_add date_subtract \
    to_date to_timestamp make_date make_timestamp make_timestamptz";

impl Names<'_, '_> {
    /// Whether an expression gives dates or timestamps.
    pub(super) fn is_time(&mut self, expr: &Expr) -> bool {
        match &expr.kind {
            ExprKind::Path(path) => self.resolve(path).is_ok_and(|it| self.binder.is_time(it.0)),
            ExprKind::Subquery(_) => self
                .binder
                .subqueries
                .result_at(expr.span)
                .is_some_and(|it| self.binder.is_time(it)),
            ExprKind::Cast { to, .. } => {
                matches!(
                    CastType::named(to),
                    Ok(CastType::Instant | CastType::Local | CastType::Date)
                )
            }
            ExprKind::Binary(left, BinaryOperator::Add, right) => {
                is_interval(left) != is_interval(right) || self.is_time(left) || self.is_time(right)
            }
            ExprKind::Binary(left, BinaryOperator::Subtract, right) => {
                is_interval(right) || self.is_time(left) && !self.is_time(right)
            }
            ExprKind::Case { branches, otherwise, .. } => branches
                .iter()
                .map(|it| &it.1)
                .chain(otherwise.as_deref())
                .any(|it| self.is_time(it)),
            ExprKind::Call(call) => match call.name.text.as_str() {
                "coalesce" | "greatest" | "least" | "lag" | "lead" => {
                    call.args.iter().any(|it| self.is_time(it))
                }
                "min" | "max" | "nullif" | "arg_min" | "arg_max" | "first_value" | "last_value" => {
                    call.args.first().is_some_and(|it| self.is_time(it))
                }
                "percentile_disc" => call.order_by.iter().any(|it| self.is_time(&it.expr)),
                name => FUNCTIONS.split(' ').any(|it| it == name),
            },
            _ => false,
        }
    }
}

impl Binder<'_> {
    /// Whether a column has dates or timestamps.
    pub(super) fn is_time(&self, slot: Slot) -> bool {
        let column = &self.columns[slot];
        column.is_time
            || matches!(column.ty.as_deref(), Some(Type::Date | Type::Timestamp))
            || column.parts.iter().any(|part| self.is_time(*part))
    }

    /// Computes a column in which equal dates, timestamps and their texts have the same bytes.
    pub(super) fn time_key(&mut self, slot: Slot, node: &mut Node) -> Slot {
        let key = self.column(&format!("time({})", self.texts(&[slot])));
        self.columns[key].is_time = true;
        let program = Program::combining(&[Program::slot(slot)], |values| {
            Ok(match values[0].to_time() {
                Some(date @ Value::Date(_)) => date.micros().map_or(date, Value::Local),
                time => time.unwrap_or(values[0]),
            })
        });
        node.ops.push(Op::Let(key, program));
        key
    }
}

fn is_interval(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Cast { to, .. } => matches!(CastType::named(to), Ok(CastType::Interval)),
        ExprKind::Call(call) => matches!(call.name.text.as_str(), "make_interval" | "age"),
        ExprKind::Negate(_) | ExprKind::Binary(_, BinaryOperator::Multiply, _) => {
            children(expr).into_iter().any(is_interval)
        }
        _ => false,
    }
}
