//! Infers the types that PostgreSQL would give to expressions.
//!
//! The same rules run on two [bases](Basis). Certain types decide which casts are [inserted](casts), so they
//! depend only on what a statement stores. Sampled types only describe the result of a prepared query. A
//! wrong guess there is an error when a value is compared or sent.
//!
//! **Invariant:** if an expression has a certain type, each of its values is NULL or has that type.

mod casts;

use super::types::fixed_type;
use crate::ast::BinaryOperator::{self, Add, Divide, Multiply, Power, Remainder, Subtract};
use crate::ast::{Call, Expr, ExprKind};
use crate::column::ColumnType::{
    self, Array, BigInt, Boolean, Date, Double, Integer, Interval, Jsonb, Numeric, Real, SmallInt,
    Text, Timestamp, TimestampTz,
};
use crate::column::Shape;
use crate::expr::to_bool;
use crate::pg_catalog::functions;
use crate::value::{Decimal, Value, with_arena};

pub(crate) use casts::is_assignable;
pub(super) use casts::{cast, no_common_type, no_nesting, no_operator, no_order};

/// The functions with one result type that [`fixed_type`] lacks, or for which PostgreSQL has another one.
#[rustfmt::skip]
const FIXED: [(&str, ColumnType); 9] = [
    ("current_setting", Text),
    ("similar_to", Boolean),
    ("length char_length character_length octet_length strpos ascii cardinality array_length \
      jsonb_array_length json_array_length array_position width_bucket scale regexp_count grouping", Integer),
    ("extract div trim_scale", Numeric),
    ("date_part percentile_cont median", Double),
    ("current_date", Date),
    ("make_timestamp", Timestamp),
    ("now", TimestampTz),
    ("age make_interval", Interval),
];

/// What an inference rests on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Basis {
    /// Declarations, schemas, casts and literals.
    Certain,
    /// Also the newest records, and what is usual for JSON.
    Sampled,
}

impl Basis {
    /// The shape of a value that is taken out of JSON, where a time is only a text.
    pub(super) fn within_json(self, shape: Shape) -> Shape {
        if self == Self::Certain && shape.may_be_time() { Shape::Unknown } else { shape }
    }
}

/// What the names and the parameters of an expression are.
pub(crate) trait Context {
    /// Asked first, for each node. With `None`, its shape follows from its operands.
    fn shape(&mut self, expr: &Expr, basis: Basis) -> Option<Shape>;

    /// Whether an expression is a `_key`. That is a text, but a join can compare it with any value.
    fn is_key(&mut self, _expr: &Expr) -> bool {
        false
    }
}

pub(crate) struct Inference<'c> {
    context: &'c mut dyn Context,
    basis: Basis,
}

/// An operand, as far as its type is certain.
struct Operand<'e> {
    expr: &'e Expr,
    /// [`Shape::Null`] for a literal.
    shape: Shape,
    /// Whether it is a text in quotes, or a parameter that is a text. It takes the type of its context.
    is_literal: bool,
    /// The type to which it must be cast.
    target: Option<ColumnType>,
}

impl Operand<'_> {
    /// `None` also for `jsonb`, whose values can have any type.
    fn ty(&self) -> Option<ColumnType> {
        self.shape.scalar().filter(|ty| *ty != Jsonb)
    }

    /// Whether each value has its own type, as those of a JSON field do.
    fn is_open(&self) -> bool {
        self.ty().is_none() && !matches!(self.shape, Shape::Null)
    }
}

impl<'c> Inference<'c> {
    pub(crate) fn new(context: &'c mut dyn Context, basis: Basis) -> Self {
        Self { context, basis }
    }

    fn is_certain(&self) -> bool {
        self.basis == Basis::Certain
    }

    /// It visits each node at most once.
    pub(super) fn shape(&mut self, expr: &Expr) -> Shape {
        if let Some(shape) = self.context.shape(expr, self.basis) {
            return shape;
        }
        Shape::Scalar(match &expr.kind {
            ExprKind::Null | ExprKind::Query(_) | ExprKind::Parameter(_) => return Shape::Null,
            ExprKind::Path(_) | ExprKind::Subquery(_) => return Shape::Unknown,
            ExprKind::Number(digits) => number_type(digits),
            ExprKind::Text(_) => Text,
            ExprKind::Field(object, name) => {
                return self.basis.within_json(self.shape(object).field(&name.text));
            }
            ExprKind::Index(array, _) => return self.element(array),
            ExprKind::Array(items) => {
                let element = self.common(items.iter().collect());
                return self.array_of(element);
            }
            ExprKind::Negate(value) => match &value.kind {
                ExprKind::Number(digits) if self.is_certain() => number_type(&format!("-{digits}")),
                _ => return self.shape(value),
            },
            ExprKind::Case { branches, otherwise, .. } => {
                let results = branches.iter().map(|(_, result)| result).chain(otherwise.as_deref());
                return self.common(results.collect());
            }
            ExprKind::Call(call) => return self.call(call),
            ExprKind::Cast { to, .. } => {
                match ColumnType::named(to).or_else(|| functions::cast_type(to)).unwrap_or(Jsonb) {
                    ty if self.is_certain() => ty,
                    ty => return Shape::of_type(ty),
                }
            }
            ExprKind::Binary(left, operator, right) if self.is_certain() => {
                return self.binary(left, *operator, right);
            }
            ExprKind::Binary(left, operator, right) => self.guess_binary(left, *operator, right),
            ExprKind::Bool(_)
            | ExprKind::Not(_)
            | ExprKind::And(_)
            | ExprKind::Or(_)
            | ExprKind::IsNotDistinct(..)
            | ExprKind::Between { .. }
            | ExprKind::In { .. } => Boolean,
        })
    }

    /// The shape of the elements of an array.
    pub(super) fn element(&mut self, array: &Expr) -> Shape {
        match self.shape(array) {
            Shape::Scalar(Array(element)) => Shape::Scalar(*element),
            other => self.basis.within_json(other.element()),
        }
    }

    /// Only an array of values with a certain type is more than JSON.
    fn array_of(&self, element: Shape) -> Shape {
        match element.scalar().filter(|ty| self.is_certain() && !matches!(ty, Array(_) | Jsonb)) {
            Some(ty) => Shape::Scalar(ty.array()),
            None => element.array(),
        }
    }

    fn operand<'e>(&mut self, expr: &'e Expr) -> Operand<'e> {
        let shape = self.shape(expr);
        let is_literal = matches!(expr.kind, ExprKind::Text(_) | ExprKind::Parameter(_))
            && shape.scalar() == Some(Text);
        let shape = if is_literal { Shape::Null } else { shape };
        Operand { expr, shape, is_literal, target: None }
    }

    /// Whether the operands of an expression have no value whose type is open.
    pub(super) fn are_typed(&mut self, operands: &[&Expr]) -> bool {
        operands.iter().all(|it| !self.operand(it).is_open())
    }

    /// The shape of all of these. A text in quotes takes the type of the others, if it can.
    pub(super) fn common(&mut self, all: Vec<&Expr>) -> Shape {
        if self.is_certain() {
            let all: Vec<_> = all.into_iter().map(|it| self.operand(it)).collect();
            return common_shape(&all);
        }
        let (texts, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|expr| matches!(expr.kind, ExprKind::Text(_)));
        let shape = others.iter().map(|it| self.shape(it)).fold(Shape::Null, Shape::unite);
        let is_time = matches!(shape, Shape::Scalar(Date | Timestamp | TimestampTz | Interval));
        let fits = |text: &Expr| shape.known_type().and_then(|ty| unquoted(text, ty)).is_some();
        if is_time || texts.into_iter().all(fits) {
            shape
        } else {
            shape.unite(Shape::Scalar(Text))
        }
    }

    fn call(&mut self, call: &Call) -> Shape {
        if let Some(shape) = self.is_certain().then(|| self.certain_call(call)).flatten() {
            return shape;
        }
        let name = call.name.text.as_str();
        let fixed = FIXED.iter().find(|(names, _)| names.split(' ').any(|it| it == name));
        if let Some(ty) = fixed.map(|it| it.1).or_else(|| functions::find(call).map(|it| it.0)) {
            return Shape::Scalar(ty);
        }
        let is_certain = self.is_certain();
        let mut argument =
            |at: usize| call.args.get(at).map_or(Shape::Unknown, |it| self.shape(it));
        Shape::Scalar(match name {
            "min" | "max" | "abs" | "nullif" | "first" | "last" | "prev" | "arg_min"
            | "arg_max" | "first_value" | "last_value" => return argument(0),
            "array_agg" => {
                let element = argument(0);
                return self.array_of(element);
            }
            "coalesce" | "greatest" | "least" | "mod" => {
                return self.common(call.args.iter().collect());
            }
            "lag" | "lead" => return self.common(call.args.iter().step_by(2).collect()),
            "percentile_disc" => {
                return self.common(call.order_by.iter().map(|key| &key.expr).collect());
            }
            "reject" => return Shape::Null,
            "string_to_array" | "regexp_match" | "regexp_split_to_array" => {
                return self.array_of(Shape::Scalar(Text));
            }
            "sum" | "avg" | "var_pop" | "var_samp" | "variance" | "stddev_pop" | "stddev_samp"
            | "stddev" | "round" | "trunc" | "floor" | "ceil" | "ceiling" | "sign" | "power"
            | "pow" => match (name, argument(0)) {
                ("sum" | "avg", Shape::Uncertain) if is_certain => return Shape::Uncertain,
                ("sum", Shape::Scalar(SmallInt | Integer)) => BigInt,
                ("sum", Shape::Scalar(Real)) => Real,
                (_, Shape::Scalar(Real | Double)) => Double,
                (_, Shape::Scalar(Interval)) => Interval,
                _ => Numeric,
            },
            "date_trunc" | "date_bin" => guess_time(argument(1).known_type()),
            "date_add" | "date_subtract" => guess_time(argument(0).known_type()),
            "timezone" => match guess_time(argument(1).known_type()) {
                Timestamp => TimestampTz,
                _ => Timestamp,
            },
            _ => return fixed_type(name).as_ref().map_or(Shape::Unknown, Shape::of_schema),
        })
    }

    /// The calls whose result depends on the casts of their arguments.
    fn certain_call(&mut self, call: &Call) -> Option<Shape> {
        Some(Shape::Scalar(match (call.name.text.as_str(), &call.args[..]) {
            ("date_add" | "date_subtract", _) | ("date_trunc", [_, _, _]) => TimestampTz,
            (name @ ("date_trunc" | "date_bin" | "timezone"), [_, times @ ..]) => {
                let times: Vec<_> = times.iter().map(|it| self.operand(it)).collect();
                match (name, time_parameter(&times)) {
                    (_, None) => return Some(Shape::Uncertain),
                    ("timezone", Some(Timestamp)) => TimestampTz,
                    ("timezone", _) => Timestamp,
                    (_, Some(ty)) => ty,
                }
            }
            // For a JSON field, only the format decides whether the result is an instant.
            ("to_timestamp", [text, _]) if self.operand(text).is_open() => {
                return Some(Shape::Uncertain);
            }
            ("nullif", [value, other]) => {
                let all = [self.operand(value), self.operand(other)];
                // PostgreSQL compares these without converting the first.
                match (all[0].ty(), all[1].ty()) {
                    (Some(SmallInt | Integer | BigInt | Numeric), Some(Real)) => Double,
                    (
                        Some(SmallInt | Integer | BigInt | Numeric),
                        Some(ty @ (Numeric | Double)),
                    ) => ty,
                    _ if matches!(all[0].shape, Shape::Null) => return Some(common_shape(&all)),
                    _ => return Some(all[0].shape.clone()),
                }
            }
            ("abs", [number]) => {
                let number = self.operand(number);
                return Some(if number.is_literal { Shape::Scalar(Double) } else { number.shape });
            }
            ("round" | "trunc" | "log", [_, _]) => Numeric,
            ("round" | "trunc" | "floor" | "ceil" | "ceiling" | "sign", [number]) => {
                let number = self.operand(number);
                if number.is_open() || number.ty() == Some(Numeric) { Numeric } else { Double }
            }
            ("sqrt" | "exp" | "ln" | "log" | "log10", [number]) => {
                if self.operand(number).ty() == Some(Numeric) { Numeric } else { Double }
            }
            ("power" | "pow", [left, right]) => return Some(self.binary(left, Power, right)),
            ("mod", [left, right]) => return Some(self.binary(left, Remainder, right)),
            ("percentile_cont" | "median", _) => {
                let value = call.order_by.first().map(|key| &key.expr).or(call.args.first())?;
                match self.shape(value) {
                    shape @ (Shape::Scalar(Interval) | Shape::Uncertain) => return Some(shape),
                    _ => Double,
                }
            }
            ("array_append" | "array_cat" | "array_remove", [array, other]) => {
                let ty = array_parameter(&self.operand(array), &self.operand(other));
                return Some(ty.map_or(Shape::Unknown, Shape::Scalar));
            }
            (name, _) if gives_jsonb(name) => Jsonb,
            _ => return None,
        }))
    }

    fn binary(&mut self, left: &Expr, operator: BinaryOperator, right: &Expr) -> Shape {
        Shape::Scalar(match operator {
            Add | Subtract | Multiply | Divide | Remainder | Power => {
                let (left, right) = (self.operand(left), self.operand(right));
                if left.is_open() || right.is_open() {
                    return open_arithmetic(&left, operator, &right);
                }
                let [left, right] = arithmetic_operands(&left, operator, &right);
                return arithmetic(left, operator, right).map_or(Shape::Uncertain, Shape::Scalar);
            }
            BinaryOperator::Concat => {
                let ty = concat(&self.operand(left), &self.operand(right));
                return ty.map_or(Shape::Unknown, Shape::Scalar);
            }
            BinaryOperator::JsonGet | BinaryOperator::JsonPath => match self.shape(left) {
                Shape::Scalar(Jsonb) => Jsonb,
                _ => return Shape::Unknown,
            },
            BinaryOperator::JsonGetText | BinaryOperator::JsonPathText => Text,
            _ => Boolean,
        })
    }

    fn guess_binary(&mut self, left: &Expr, operator: BinaryOperator, right: &Expr) -> ColumnType {
        let types = [left, right].map(|it| self.shape(it).known_type());
        match (types[0], operator, &right.kind, written_time(right)) {
            (Some(Date), Subtract, _, Some(Value::Date(_))) => Integer,
            (Some(Interval), Add | Subtract, ExprKind::Text(_), None) => Interval,
            (_, Add | Subtract | Multiply | Divide | Remainder | Power, ..) => {
                guess_arithmetic(types[0].unwrap_or(Numeric), operator, types[1].unwrap_or(Numeric))
            }
            (Some(Jsonb), BinaryOperator::Concat, ..) if unquoted(right, Jsonb).is_some() => Jsonb,
            (_, BinaryOperator::Concat, ..) if types.contains(&Some(Text)) => Text,
            (
                _,
                BinaryOperator::Concat | BinaryOperator::JsonGet | BinaryOperator::JsonPath,
                ..,
            ) => Jsonb,
            (_, BinaryOperator::JsonGetText | BinaryOperator::JsonPathText, ..) => Text,
            _ => Boolean,
        }
    }
}

fn gives_jsonb(function: &str) -> bool {
    let rest = function.strip_prefix("jsonb_").or_else(|| function.strip_prefix("json_"));
    matches!(function, "to_jsonb" | "to_json")
        || matches!(
            rest,
            Some("agg" | "build_array" | "build_object" | "extract_path" | "set" | "strip_nulls")
        )
}

fn number_type(digits: &str) -> ColumnType {
    match digits.parse::<i64>() {
        Ok(number) if i32::try_from(number).is_ok() => Integer,
        Ok(_) => BigInt,
        Err(_) => Numeric,
    }
}

/// The type to which all of these can be cast, without those whose type is open. The error has the first one
/// that does not fit, with the two types.
fn common_type<'o, 'e: 'o>(
    all: impl IntoIterator<Item = &'o Operand<'e>>,
) -> Result<Option<ColumnType>, (&'e Expr, [ColumnType; 2])> {
    all.into_iter().try_fold(None, |common: Option<ColumnType>, it| match (common, it.ty()) {
        (Some(one), Some(other)) => one.common(other).map(Some).ok_or((it.expr, [one, other])),
        (one, other) => Ok(one.or(other)),
    })
}

/// Beside a value whose type is open, nothing is cast.
fn common_shape(all: &[Operand<'_>]) -> Shape {
    if are_jsonb(all) {
        return Shape::Scalar(Jsonb);
    }
    match common_type(all) {
        Ok(Some(ty)) if !all.iter().any(Operand::is_open) => Shape::Scalar(ty),
        _ => all
            .iter()
            .map(|it| if it.is_literal { Shape::Scalar(Text) } else { it.shape.clone() })
            .fold(Shape::Null, Shape::unite),
    }
}

/// Whether some operands have the type `jsonb`, and the others are literals or NULL.
fn are_jsonb<'o, 'e: 'o>(all: impl IntoIterator<Item = &'o Operand<'e>>) -> bool {
    let mut typed = all.into_iter().filter(|it| !matches!(it.shape, Shape::Null)).peekable();
    typed.peek().is_some() && typed.all(|it| it.shape.scalar() == Some(Jsonb))
}

/// The type in which a function takes these times. As in PostgreSQL, a date becomes an instant.
fn time_parameter(times: &[Operand<'_>]) -> Option<ColumnType> {
    let ty = common_type(times).ok().filter(|_| !times.iter().any(Operand::is_open))?;
    Some(if ty == Some(Timestamp) { Timestamp } else { TimestampTz })
}

/// The type of an array for both operands, each of which is an array or an element.
fn array_parameter(one: &Operand<'_>, other: &Operand<'_>) -> Option<ColumnType> {
    if one.is_open() || other.is_open() {
        return None;
    }
    match [one, other].map(|it| it.ty().map(ColumnType::element)) {
        [Some(one), Some(other)] => one.common(other),
        [one, other] => one.or(other),
    }
    .map(ColumnType::array)
}

/// The type of `||`.
fn concat(left: &Operand<'_>, right: &Operand<'_>) -> Option<ColumnType> {
    let is_text = |it: &Operand<'_>, other: &Operand<'_>| match it.ty() {
        Some(ty) => ty == Text,
        // A prepared query may take such a literal for JSON.
        None => !it.is_open() && (!other.is_open() || unquoted(it.expr, Jsonb).is_none()),
    };
    if [left, right].iter().any(|it| matches!(it.ty(), Some(Array(_)))) {
        array_parameter(left, right)
    } else if are_jsonb([left, right]) {
        Some(Jsonb)
    } else {
        (is_text(left, right) || is_text(right, left)).then_some(Text)
    }
}

/// The types of two operands, neither of which is open. A literal takes the type of the other one, if the
/// operator exists for that.
fn arithmetic_operands(
    left: &Operand<'_>,
    operator: BinaryOperator,
    right: &Operand<'_>,
) -> [ColumnType; 2] {
    let resolve = |own: &Operand<'_>, other: &Operand<'_>| match (own.ty(), other.ty(), operator) {
        (Some(ty), ..) => ty,
        (_, Some(Interval), Multiply | Divide) => Double,
        (_, Some(Date), Add) if !own.is_literal || unquoted(own.expr, Integer).is_some() => Integer,
        (_, Some(ty), Add) if ty.is_time() => Interval,
        (_, Some(ty), Subtract) if ty.is_time() && is_interval(own.expr) => Interval,
        (_, other, _) => other.unwrap_or(Numeric),
    };
    [resolve(left, right), resolve(right, left)]
}

fn is_interval(expr: &Expr) -> bool {
    let ExprKind::Text(text) = &expr.kind else { return false };
    Value::Text(text).to_time().is_none() && Value::Text(text).to_interval().is_some()
}

/// The type of the result, if PostgreSQL has the operator.
fn arithmetic(left: ColumnType, operator: BinaryOperator, right: ColumnType) -> Option<ColumnType> {
    Some(match (left, operator, right) {
        (_, Power, _) if left.is_integer() && right.is_integer() => Double,
        (Real, Power, Real) => Double,
        _ if left.is_number() && right.is_number() => return left.wider(right),
        (Date, Add | Subtract, SmallInt | Integer) | (SmallInt | Integer, Add, Date) => Date,
        (Date, Subtract, Date) => Integer,
        (_, Subtract, _) if left.is_time() && right.is_time() => Interval,
        (time, Add | Subtract, Interval) | (Interval, Add, time) if time.is_time() => {
            return time.common(Timestamp);
        }
        (Interval, Add | Subtract, Interval) => Interval,
        (Interval, Multiply | Divide, number) | (number, Multiply, Interval)
            if number.is_number() =>
        {
            Interval
        }
        _ => return None,
    })
}

/// The shape of a result if the type of an operand is open. A number of JSON is a `numeric`.
fn open_arithmetic(left: &Operand<'_>, operator: BinaryOperator, right: &Operand<'_>) -> Shape {
    let types = [left.ty(), right.ty()];
    let may_be_time = left.shape.may_be_time() || right.shape.may_be_time();
    match operator {
        Multiply | Divide if types.contains(&Some(Interval)) => Shape::Scalar(Interval),
        Add | Subtract | Multiply | Divide if may_be_time => Shape::Uncertain,
        // Two texts may be times.
        Subtract if !types.iter().flatten().any(|ty| ty.is_number()) => Shape::Uncertain,
        // An array may lose an element.
        Subtract if left.is_open() => Shape::Unknown,
        _ if types.iter().any(|ty| matches!(ty, Some(Real | Double))) => Shape::Scalar(Double),
        _ => Shape::Scalar(Numeric),
    }
}

/// The type of a time that is computed from this one. Times in JSON usually have an offset.
fn guess_time(of: Option<ColumnType>) -> ColumnType {
    if matches!(of, Some(Date | Timestamp)) { Timestamp } else { TimestampTz }
}

/// Unlike [`arithmetic`], this takes a text for a time, and never truncates.
fn guess_arithmetic(left: ColumnType, operator: BinaryOperator, right: ColumnType) -> ColumnType {
    let is_time = |ty: ColumnType| ty.is_time() || ty == Text;
    match (left, operator, right) {
        (Date, Subtract, Date) => Integer,
        (_, Subtract, _) if is_time(left) && is_time(right) => Interval,
        (Interval, _, Interval) | (Interval, Multiply | Divide, _) | (_, Multiply, Interval) => {
            Interval
        }
        (time, _, Interval) | (Interval, _, time) => guess_time(Some(time)),
        (Timestamp | TimestampTz | Jsonb, ..) => left,
        (Date, _, Text) => Timestamp,
        (Date, ..) | (.., Date) => Date,
        (SmallInt | Integer | BigInt, Divide | Power, _) => Numeric.wider(right).unwrap_or(Numeric),
        _ => left.wider(right).unwrap_or(Numeric),
    }
}

/// The value of a text in quotes as a number, a boolean or JSON. Some drivers quote all arguments.
pub(super) fn unquoted(expr: &Expr, ty: ColumnType) -> Option<Value<'_>> {
    let ExprKind::Text(text) = &expr.kind else { return None };
    match ty {
        ColumnType::Boolean => to_bool(Value::Text(text)).map(Value::Bool),
        ColumnType::Array(_) => (text == "{}").then_some(Value::Json("[]")),
        ColumnType::Jsonb => {
            let is_json = with_arena(|arena| {
                matches!(Value::parse_json(text.as_bytes(), arena), Ok(Value::Json(_)))
            });
            is_json.then_some(Value::Json(text.trim_ascii()))
        }
        _ => ty.wider(ColumnType::Numeric).and_then(|_| Decimal::parse(text)).map(Value::Number),
    }
}

/// The time in a quoted text, which may be cast to a type without a zone.
pub(super) fn written_time(expr: &Expr) -> Option<Value<'_>> {
    match &expr.kind {
        ExprKind::Text(text) => Value::Text(text).to_time(),
        ExprKind::Cast { value, to, .. } => written_time(value).filter(|time| {
            matches!(
                (time, ColumnType::named(to)),
                (Value::Date(_), Some(ColumnType::Date))
                    | (Value::Date(_) | Value::Local(_), Some(ColumnType::Timestamp))
            )
        }),
        _ => None,
    }
}
