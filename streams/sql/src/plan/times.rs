//! Times in the keys of joins and of `UNION`. Here, an interval counts as a time.
//!
//! A time equals every text that spells it, but two texts are equal only by their bytes. No key can serve
//! both rules, so the planner must know which equalities compare times.

use std::sync::Arc;

use vltava_schemas::Type;

use super::Binder;
use super::scope::Names;
use super::tree::{Node, Op, Slot};
use super::types::type_of;
use crate::ast::BinaryOperator::{Add, Divide, Multiply, Subtract};
use crate::ast::{Expr, ExprKind};
use crate::expr::{CastType, Program};
use crate::value::{Arena, Decimal, Failure, Value, record_key};

/// The functions that return times.
const FUNCTIONS: &str = "now current_date timezone date date_trunc date_bin date_add date_subtract \
    to_date to_timestamp make_date make_timestamp make_timestamptz make_interval age";

impl Names<'_, '_> {
    /// Whether an expression is known to give dates, also in a statement without schemas.
    pub(super) fn is_date(&mut self, expr: &Expr) -> bool {
        let ty = type_of(expr, &mut |path| {
            // A subquery has an empty name.
            path.first().filter(|name| !name.text.is_empty())?;
            let (slot, _) = self.resolve(path).ok()?;
            (!self.binder.dates(slot).contains(&false)).then_some(Type::Date)
        });
        ty == Some(Type::Date)
    }

    /// Whether an expression gives times.
    pub(super) fn is_time(&mut self, expr: &Expr) -> bool {
        self.gives_times(expr, false)
    }

    /// Whether the elements of an array are times.
    pub(super) fn has_times(&mut self, array: &Expr) -> bool {
        self.gives_times(array, true)
    }

    /// Whether the parts of an array have only times, apart from untyped literals. The first `arrays` parts
    /// are arrays. If `ARRAY[day, code]` counted, the codes `'1'` and `'01'` would be equal as intervals.
    fn are_times(&mut self, parts: &[Expr], arrays: usize) -> bool {
        let mut parts = parts.iter().enumerate().filter(|it| is_typed(it.1)).peekable();
        parts.peek().is_some() && parts.all(|(at, it)| self.gives_times(it, at < arrays))
    }

    fn gives_times(&mut self, expr: &Expr, in_array: bool) -> bool {
        let of_column = |binder: &Binder<'_>, slot: Slot| {
            if in_array { binder.is_time_array(slot) } else { binder.is_time(slot) }
        };
        match &expr.kind {
            ExprKind::Path(path) => self.resolve(path).is_ok_and(|it| of_column(self.binder, it.0)),
            ExprKind::Subquery(_) => self
                .binder
                .subqueries
                .result_at(expr.span)
                .is_some_and(|it| of_column(self.binder, it)),
            ExprKind::Cast { to, .. } if !in_array => {
                matches!(
                    CastType::named(to),
                    Ok(CastType::Instant | CastType::Local | CastType::Date | CastType::Interval)
                )
            }
            ExprKind::Negate(value) if !in_array => self.is_time(value),
            ExprKind::Index(array, index) if !in_array => match item_at(array, index) {
                Some(item) => self.is_time(item),
                None => self.has_times(array),
            },
            ExprKind::Array(items) if in_array => self.are_times(items, 0),
            ExprKind::Binary(left, Add | Subtract | Multiply | Divide, right) if !in_array => {
                match [self.is_time(left), self.is_time(right)] {
                    // The difference of two dates is a number.
                    [true, true] => !(self.is_date(left) && self.is_date(right)),
                    [one, other] => one || other,
                }
            }
            ExprKind::Case { branches, otherwise, .. } => branches
                .iter()
                .map(|it| &it.1)
                .chain(otherwise.as_deref())
                .any(|it| self.gives_times(it, in_array)),
            ExprKind::Call(call) => match call.name.text.as_str() {
                "coalesce" | "greatest" | "least" | "lag" | "lead" | "sum" | "avg" => {
                    call.args.iter().any(|it| self.gives_times(it, in_array))
                }
                "array_agg" => in_array && self.are_times(&call.args, 0),
                "array_append" => in_array && self.are_times(&call.args, 1),
                "array_cat" => in_array && self.are_times(&call.args, 2),
                "min" | "max" | "nullif" | "arg_min" | "arg_max" | "first_value" | "last_value"
                | "array_remove" => {
                    call.args.first().is_some_and(|it| self.gives_times(it, in_array))
                }
                "percentile_disc" => {
                    call.order_by.iter().any(|it| self.gives_times(&it.expr, in_array))
                }
                name => !in_array && FUNCTIONS.split(' ').any(|it| it == name),
            },
            _ => false,
        }
    }
}

impl Binder<'_> {
    /// Whether a column has times.
    pub(super) fn is_time(&self, slot: Slot) -> bool {
        let column = &self.columns[slot];
        column.is_time
            || matches!(column.ty.as_deref(), Some(Type::Date | Type::Timestamp))
            || column.parts.iter().any(|part| self.is_time(*part))
    }

    /// Whether a column has arrays of times.
    pub(super) fn is_time_array(&self, slot: Slot) -> bool {
        let column = &self.columns[slot];
        column.has_times || column.parts.iter().any(|part| self.is_time_array(*part))
    }

    /// Computes a column in which equal times and their texts have the same bytes. `is_key` says whether
    /// the values are the texts of keys.
    pub(super) fn time_key(&mut self, slot: Slot, is_key: bool, node: &mut Node) -> Slot {
        let key = self.column(&format!("time({})", self.texts(&[slot])));
        self.columns[key].is_time = true;
        let mut value = Program::slot(slot);
        if is_key {
            value = Program::applied(Arc::new(number_of_key), &[value]);
        }
        let mut program = Program::combining(&[value], |values| {
            Ok(match values[0].to_time() {
                Some(date @ Value::Date(_)) => date.micros().map_or(date, Value::Local),
                Some(time) => time,
                None => values[0].to_interval().map_or(values[0], Value::Interval),
            })
        });
        program.exact_text = Some(self.texts(&[key]).into());
        node.ops.push(Op::Let(key, program));
        key
    }

    /// For each branch of a union, or else for the column itself: whether it is known to have dates.
    fn dates(&self, slot: Slot) -> Vec<bool> {
        let column = &self.columns[slot];
        if column.parts.is_empty() {
            return vec![column.is_date || column.ty.as_deref() == Some(&Type::Date)];
        }
        column.parts.iter().flat_map(|part| self.dates(*part)).collect()
    }

    /// The column by which duplicates are found. In a union, a date equals its midnight, in UTC.
    pub(super) fn distinct_key(&mut self, slot: Slot, node: &mut Node) -> Slot {
        let dates = self.dates(slot);
        if !(self.has_weights() && dates.contains(&true) && dates.contains(&false)) {
            return slot;
        }
        let program = Program::combining(&[Program::slot(slot)], |values| {
            Ok(values[0].to_time().and_then(Value::micros).map_or(values[0], Value::Local))
        });
        self.compute(node, &format!("time{}", self.texts(&[slot])), program)
    }
}

/// Whether an expression is more than NULL, the text of a date or a timestamp, or an array of those.
fn is_typed(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Null => false,
        ExprKind::Text(text) => Value::Text(text).to_time().is_none(),
        ExprKind::Array(items) => items.iter().any(is_typed),
        _ => true,
    }
}

/// The item of `ARRAY[…]` that a literal index selects.
fn item_at<'e>(array: &'e Expr, index: &Expr) -> Option<&'e Expr> {
    let (ExprKind::Array(items), ExprKind::Number(digits)) = (&array.kind, &index.kind) else {
        return None;
    };
    items.get(digits.parse::<usize>().ok()?.checked_sub(1)?)
}

/// The number that has this `_key`, or else the key itself. What the planner takes for an interval can be
/// the number of days between two dates, which must find its key.
fn number_of_key<'a>(values: &[Value<'a>], arena: &'a Arena) -> Result<Value<'a>, Failure> {
    if let Value::Text(text) = values[0]
        && values[0].to_time().is_none()
        && let Some(number) = Decimal::parse(text).map(Value::Number)
        && record_key(&[number], arena)? == Some(text.as_bytes())
    {
        return Ok(number);
    }
    Ok(values[0])
}
