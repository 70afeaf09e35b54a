//! Times in the keys of joins and of `UNION`. Here, an interval counts as a time.
//!
//! A time equals every text that spells it, but two texts are equal only by their bytes. No key can serve
//! both rules, so the planner must know which equalities compare times. It must also know which of them can
//! compare intervals, because ordinary texts such as `'1'` and `'01'` spell the same interval.

use std::sync::Arc;

use vltava_schemas::Type;

use super::Binder;
use super::scope::Names;
use super::tree::{Node, Op, Slot};
use super::types::type_of;
use crate::ast::BinaryOperator::{Add, Divide, Multiply, Subtract};
use crate::ast::{Expr, ExprKind};
use crate::column::ColumnType;
use crate::expr::{CastType, Program, TimeKind};
use crate::value::{Arena, Decimal, Failure, Value, record_key};

/// The functions that return dates or timestamps.
const FUNCTIONS: &str = "now current_date timezone date date_trunc date_bin date_add date_subtract \
    to_date to_timestamp make_date make_timestamp make_timestamptz";

impl Names<'_, '_> {
    /// Whether an expression is known to give dates, also in a statement without schemas.
    pub(super) fn is_date(&mut self, expr: &Expr) -> bool {
        if let Some(ty) = self.certain_shape(expr).scalar() {
            return ty == ColumnType::Date;
        }
        let ty = type_of(expr, &mut |path| {
            // A subquery has an empty name.
            path.first().filter(|name| !name.text.is_empty())?;
            let (slot, _) = self.resolve(path).ok()?;
            (!self.binder.dates(slot).contains(&false)).then_some(Type::Date)
        });
        ty == Some(Type::Date)
    }

    /// Which times an expression gives.
    pub(super) fn time_kind(&mut self, expr: &Expr) -> Option<TimeKind> {
        self.kind_of(expr, false)
    }

    /// Which times the elements of an array are.
    pub(super) fn item_time_kind(&mut self, array: &Expr) -> Option<TimeKind> {
        self.kind_of(array, true)
    }

    /// The kind of an array whose parts are all times, apart from untyped literals. The first `arrays` parts
    /// are arrays. If `ARRAY[span, code]` counted, the codes `'1'` and `'01'` would be equal as intervals.
    fn kind_of_parts(&mut self, parts: &[Expr], arrays: usize) -> Option<TimeKind> {
        let mut kind: Option<TimeKind> = None;
        for (at, part) in parts.iter().enumerate().filter(|it| is_typed(it.1)) {
            let own = self.kind_of(part, at < arrays)?;
            kind = kind.max(Some(own));
        }
        kind
    }

    fn kind_of(&mut self, expr: &Expr, in_array: bool) -> Option<TimeKind> {
        use TimeKind::{Any, Point};
        if !self.binder.rules.unifies_times {
            return None;
        }
        match self.certain_shape(expr).scalar() {
            None | Some(ColumnType::Jsonb) => {}
            Some(ty) if in_array != matches!(ty, ColumnType::Array(_)) => return None,
            Some(ty) if ty.element() == ColumnType::Interval => return Some(Any),
            Some(ty) => return ty.element().is_time().then_some(Point),
        }
        let of_column = |binder: &Binder<'_>, slot: Slot| {
            if in_array { binder.item_time_kind(slot) } else { binder.time_kind(slot) }
        };
        match &expr.kind {
            ExprKind::Path(path) => {
                let (slot, _) = self.resolve(path).ok()?;
                of_column(self.binder, slot)
            }
            ExprKind::Subquery(_) => {
                let slot = self.binder.subqueries.result_at(expr.span)?;
                of_column(self.binder, slot)
            }
            ExprKind::Cast { to, .. } if !in_array => match CastType::named(to).ok()? {
                CastType::Instant | CastType::Local | CastType::Date => Some(Point),
                CastType::Interval => Some(Any),
                _ => None,
            },
            ExprKind::Parameter(number) if !in_array => {
                match self.binder.purpose.argument(*number, expr.span).ok()?.get() {
                    Value::Instant(_) | Value::Local(_) | Value::Date(_) => Some(Point),
                    Value::Interval(_) => Some(Any),
                    _ => None,
                }
            }
            ExprKind::Negate(value) if !in_array => self.time_kind(value),
            ExprKind::Index(array, index) if !in_array => match item_at(array, index) {
                Some(item) => self.time_kind(item),
                None => self.item_time_kind(array),
            },
            ExprKind::Array(items) if in_array => self.kind_of_parts(items, 0),
            ExprKind::Binary(left, operator @ (Add | Subtract | Multiply | Divide), right)
                if !in_array =>
            {
                // Any other operand may be a timestamp, whose subtraction gives an interval.
                let is_cast = matches!(right.kind, ExprKind::Cast { .. });
                let is_number = matches!(right.kind, ExprKind::Number(_));
                match (self.time_kind(left), *operator, self.time_kind(right)) {
                    // The difference of two dates is a number.
                    (Some(_), _, Some(_)) if self.is_date(left) && self.is_date(right) => None,
                    (Some(Point), Add, _) | (_, Add, Some(Point)) => Some(Point),
                    (Some(Point), Subtract, Some(Any)) if is_cast => Some(Point),
                    (Some(Point), Subtract, None) if is_number => Some(Point),
                    (one, _, other) => one.or(other).and(Some(Any)),
                }
            }
            ExprKind::Case { branches, otherwise, .. } => branches
                .iter()
                .map(|it| &it.1)
                .chain(otherwise.as_deref())
                .filter_map(|it| self.kind_of(it, in_array))
                .max(),
            ExprKind::Call(call) => match call.name.text.as_str() {
                "coalesce" | "greatest" | "least" | "lag" | "lead" | "sum" | "avg" => {
                    call.args.iter().filter_map(|it| self.kind_of(it, in_array)).max()
                }
                "array_agg" if in_array => self.kind_of_parts(&call.args, 0),
                "array_append" if in_array => self.kind_of_parts(&call.args, 1),
                "array_cat" if in_array => self.kind_of_parts(&call.args, 2),
                "min" | "max" | "nullif" | "arg_min" | "arg_max" | "first_value" | "last_value"
                | "array_remove" => self.kind_of(call.args.first()?, in_array),
                "percentile_disc" => self.kind_of(&call.order_by.first()?.expr, in_array),
                "make_interval" | "age" if !in_array => Some(Any),
                name => (!in_array && FUNCTIONS.split(' ').any(|it| it == name)).then_some(Point),
            },
            _ => None,
        }
    }
}

impl Binder<'_> {
    /// Which times a column has.
    pub(super) fn time_kind(&self, slot: Slot) -> Option<TimeKind> {
        let column = &self.columns[slot];
        if matches!(column.ty.as_deref(), Some(Type::Date | Type::Timestamp)) {
            return Some(TimeKind::Point);
        }
        column.parts.iter().filter_map(|part| self.time_kind(*part)).chain(column.time_kind).max()
    }

    /// Which times the arrays of a column have.
    pub(super) fn item_time_kind(&self, slot: Slot) -> Option<TimeKind> {
        let column = &self.columns[slot];
        let parts = column.parts.iter().filter_map(|part| self.item_time_kind(*part));
        parts.chain(column.item_time_kind).max()
    }

    /// Computes a column in which equal times of this kind and their texts have the same bytes. `is_key` says
    /// whether the values are the texts of keys.
    pub(super) fn time_key(
        &mut self,
        slot: Slot,
        kind: TimeKind,
        is_key: bool,
        node: &mut Node,
    ) -> Slot {
        let name = if kind == TimeKind::Point { "time" } else { "any_time" };
        let key = self.column(&format!("{name}({})", self.texts(&[slot])));
        self.columns[key].time_kind = Some(kind);
        let mut value = Program::slot(slot);
        if is_key {
            value = Program::applied(Arc::new(number_of_key), &[value]);
        }
        let mut program = match kind {
            TimeKind::Point => {
                Program::combining(&[value], |values| Ok(to_point(values[0]).unwrap_or(values[0])))
            }
            TimeKind::Any => Program::combining(&[value], |values| {
                let interval = || values[0].to_interval().map_or(values[0], Value::Interval);
                Ok(to_point(values[0]).unwrap_or_else(interval))
            }),
        };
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
        if !(self.rules.unifies_times && dates.contains(&true) && dates.contains(&false)) {
            return slot;
        }
        let program = Program::combining(&[Program::slot(slot)], |values| {
            Ok(values[0].to_time().and_then(Value::micros).map_or(values[0], Value::Local))
        });
        self.compute(node, &format!("time{}", self.texts(&[slot])), program)
    }
}

/// The timestamp that a value is or spells. A date gives its midnight.
fn to_point(value: Value<'_>) -> Option<Value<'_>> {
    Some(match value.to_time()? {
        date @ Value::Date(_) => date.micros().map_or(date, Value::Local),
        time => time,
    })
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
