//! Infers the types that PostgreSQL would give to expressions and parameters.
//!
//! Unlike [`types`](crate::plan::types), this may guess from samples, because nothing that is stored depends
//! on it. A wrong guess is an error when a value is compared or sent.

use super::{Purpose, unquoted, written_time};
use crate::ast::BinaryOperator::{self, Add, Divide, Multiply, Power, Remainder, Subtract};
use crate::ast::{Call, Expr, ExprKind, Name};
use crate::column::ColumnType::{
    self, BigInt, Boolean, Date, Double, Integer, Interval, Jsonb, Numeric, Real, SmallInt, Text,
    Timestamp, TimestampTz,
};
use crate::column::Shape;
use crate::expr::{Param, children, param_of};
use crate::pg_catalog::functions;
use crate::plan::Binder;
use crate::plan::scope::Names;
use crate::plan::tree::{Member, Slot};
use crate::plan::types::fixed_type;
use crate::value::{Value, with_arena};

/// The functions with one result type that [`fixed_type`] lacks, or for which PostgreSQL has another one.
#[rustfmt::skip]
const FIXED: [(&str, ColumnType); 9] = [
    ("current_setting", Text),
    ("similar_to", Boolean),
    ("length char_length character_length octet_length strpos ascii cardinality array_length \
      jsonb_array_length json_array_length array_position width_bucket scale regexp_count", Integer),
    ("extract div trim_scale", Numeric),
    ("date_part percentile_cont median", Double),
    ("current_date", Date),
    ("make_timestamp", Timestamp),
    ("now", TimestampTz),
    ("age make_interval", Interval),
];

/// See [`Names::type_of`].
type Skip<'s> = &'s dyn Fn(&[Name]) -> usize;

impl Binder<'_> {
    /// Notes the shape of a column, if the query is being described.
    fn set_shape(&mut self, slot: Slot, shape: Shape) {
        if let Purpose::Describe(inferred) = &mut self.purpose {
            inferred.slots.insert(slot, shape);
        }
    }

    /// Notes that a column has the values of other ones.
    pub(in crate::plan) fn copy_shape(&mut self, slot: Slot, others: &[Slot]) {
        let shape = others.iter().map(|other| self.shape(*other)).fold(Shape::Null, Shape::unite);
        self.set_shape(slot, shape);
    }

    /// The shape of a column. A topic is sampled only when this needs one of its fields.
    pub(super) fn shape(&mut self, slot: Slot) -> Shape {
        let Purpose::Describe(inferred) = &self.purpose else { return Shape::Unknown };
        if let Some(shape) = inferred.slots.get(&slot) {
            return shape.clone();
        }
        let column = &self.columns[slot];
        let member = column.member_of.and_then(|object| {
            let (member, _) = self.columns[object].members.iter().find(|it| it.1 == slot)?;
            Some((object, member.clone()))
        });
        let shape = if !column.parts.is_empty() {
            let parts = column.parts.clone();
            parts.into_iter().map(|part| self.shape(part)).fold(Shape::Null, Shape::unite)
        } else if let Some((object, Member::Field(name))) = member {
            self.shape(object).field(&name)
        } else if column.value_of.is_some() && self.declared(slot).is_none() {
            self.sampled_shape(slot).unwrap_or(Shape::Unknown)
        } else {
            column.ty.as_deref().map_or(Shape::Unknown, Shape::of_schema)
        };
        self.set_shape(slot, shape.clone());
        shape
    }

    /// A sample describes neither sealed records, nor the whole events of a table with an envelope.
    fn sampled_shape(&self, record: Slot) -> Option<Shape> {
        let column = &self.columns[record];
        let topic = &column.value_of.as_ref()?.topic;
        let has_events =
            self.uses.tables.values().any(|it| it.topic == *topic && it.has_envelope());
        if column.copy_of.is_some() || has_events && column.decoding.is_none() {
            return None;
        }
        self.catalog.shape(topic)
    }
}

impl Names<'_, '_> {
    /// Notes that a column has the values of an expression.
    pub(in crate::plan) fn note_shape(&mut self, slot: Slot, expr: &Expr, skip: Skip<'_>) {
        let shape = self.shape_of(expr, skip);
        self.binder.set_shape(slot, shape);
        if let Purpose::Describe(inferred) = &mut self.binder.purpose
            && !matches!(expr.kind, ExprKind::Path(_) | ExprKind::Cast { .. })
        {
            inferred.computed.insert(slot);
        }
    }

    /// Notes that a column has the elements of an array.
    pub(in crate::plan) fn note_element_shape(&mut self, slot: Slot, array: &Expr) {
        let shape = self.shape_of(array, &|_| 0).element();
        self.binder.set_shape(slot, shape);
    }

    fn shape_of(&mut self, expr: &Expr, skip: Skip<'_>) -> Shape {
        let Purpose::Describe(inferred) = &mut self.binder.purpose else { return Shape::Unknown };
        self.binder.work += 1;
        Shape::of_type(match &expr.kind {
            ExprKind::Parameter(number) => match *inferred.parameter(*number) {
                Some(ty) => ty,
                None => return Shape::Null,
            },
            ExprKind::Null | ExprKind::Query(_) => return Shape::Null,
            ExprKind::Number(digits) if digits.parse::<i32>().is_ok() => Integer,
            ExprKind::Number(digits) if digits.parse::<i64>().is_ok() => BigInt,
            ExprKind::Number(_) => Numeric,
            ExprKind::Text(_) => Text,
            ExprKind::Path(path) => {
                let path = &path[skip(path)..];
                let Ok((slot, taken)) = self.resolve(path) else { return Shape::Unknown };
                let shape = self.binder.shape(slot);
                return path[taken..].iter().fold(shape, |shape, name| shape.field(&name.text));
            }
            ExprKind::Subquery(_) => {
                let result = self.binder.subqueries.result_at(expr.span);
                return result.map_or(Shape::Unknown, |slot| self.binder.shape(slot));
            }
            ExprKind::Field(object, name) => return self.shape_of(object, skip).field(&name.text),
            ExprKind::Index(array, _) => return self.shape_of(array, skip).element(),
            ExprKind::Array(items) => return self.common(items.iter().collect(), skip).array(),
            ExprKind::Negate(value) => return self.shape_of(value, skip),
            ExprKind::Case { branches, otherwise, .. } => {
                let results = branches.iter().map(|(_, result)| result).chain(otherwise.as_deref());
                return self.common(results.collect(), skip);
            }
            ExprKind::Call(call) => return self.shape_of_call(call, skip),
            ExprKind::Cast { to, .. } => ColumnType::named(to).unwrap_or(Jsonb),
            ExprKind::Binary(left, operator, right) => {
                let types = [left, right].map(|it| self.shape_of(it, skip).known_type());
                match (types[0], *operator, &right.kind, written_time(right)) {
                    (Some(Date), Subtract, _, Some(Value::Date(_))) => Integer,
                    (Some(Interval), Add | Subtract, ExprKind::Text(_), None) => Interval,
                    (Some(Jsonb), BinaryOperator::Concat, ..)
                        if unquoted(right, Jsonb).is_some() =>
                    {
                        Jsonb
                    }
                    _ => binary(types[0], *operator, types[1]),
                }
            }
            ExprKind::Bool(_)
            | ExprKind::Not(_)
            | ExprKind::And(_)
            | ExprKind::Or(_)
            | ExprKind::IsNotDistinct(..)
            | ExprKind::Between { .. }
            | ExprKind::In { .. } => Boolean,
        })
    }

    /// The shape of all of these. A text in quotes takes the type of the others, if it can.
    fn common(&mut self, all: Vec<&Expr>, skip: Skip<'_>) -> Shape {
        let (texts, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|expr| matches!(expr.kind, ExprKind::Text(_)));
        let shape = others.iter().map(|it| self.shape_of(it, skip)).fold(Shape::Null, Shape::unite);
        let is_time = matches!(shape, Shape::Scalar(Date | Timestamp | TimestampTz | Interval));
        let fits = |text: &Expr| shape.known_type().and_then(|ty| unquoted(text, ty)).is_some();
        if is_time || texts.into_iter().all(fits) {
            shape
        } else {
            shape.unite(Shape::Scalar(Text))
        }
    }

    fn shape_of_call(&mut self, call: &Call, skip: Skip<'_>) -> Shape {
        let name = call.name.text.as_str();
        let fixed = FIXED.iter().find(|(names, _)| names.split(' ').any(|it| it == name));
        if let Some(ty) = fixed.map(|it| it.1).or_else(|| functions::find(call).map(|it| it.0)) {
            return Shape::Scalar(ty);
        }
        let mut argument =
            |at: usize| call.args.get(at).map_or(Shape::Unknown, |it| self.shape_of(it, skip));
        Shape::Scalar(match name {
            "min" | "max" | "abs" | "nullif" | "first" | "last" | "prev" | "arg_min"
            | "arg_max" | "first_value" | "last_value" => return argument(0),
            "array_agg" => return argument(0).array(),
            "coalesce" | "greatest" | "least" | "mod" => {
                return self.common(call.args.iter().collect(), skip);
            }
            "lag" | "lead" => return self.common(call.args.iter().step_by(2).collect(), skip),
            "percentile_disc" => {
                return self.common(call.order_by.iter().map(|key| &key.expr).collect(), skip);
            }
            "reject" => return Shape::Null,
            "string_to_array" | "regexp_match" | "regexp_split_to_array" => {
                return Shape::Scalar(Text).array();
            }
            "sum" => match argument(0).column_type() {
                SmallInt | Integer => BigInt,
                ty @ (Real | Double | Interval) => ty,
                _ => Numeric,
            },
            "avg" | "var_pop" | "var_samp" | "variance" | "stddev_pop" | "stddev_samp"
            | "stddev" | "round" | "trunc" | "floor" | "ceil" | "ceiling" | "sign" | "power"
            | "pow" => match argument(0).column_type() {
                Real | Double => Double,
                Interval => Interval,
                _ => Numeric,
            },
            "date_trunc" | "date_bin" => time_type(argument(1).known_type()),
            "date_add" | "date_subtract" => time_type(argument(0).known_type()),
            "timezone" => match time_type(argument(1).known_type()) {
                Timestamp => TimestampTz,
                _ => Timestamp,
            },
            _ => return fixed_type(name).as_ref().map_or(Shape::Unknown, Shape::of_schema),
        })
    }

    /// Notes the literals that an expression compares with a time. The values of a sampled field
    /// are texts, so the two would otherwise be compared as texts.
    pub(super) fn note_time_literals(&mut self, expr: &Expr) {
        use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        let operands = match &expr.kind {
            ExprKind::Binary(
                _,
                Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual,
                _,
            )
            | ExprKind::IsNotDistinct(..)
            | ExprKind::Between { .. }
            | ExprKind::In { .. } => children(expr),
            _ => return,
        };
        let (constants, others): (Vec<&Expr>, Vec<&Expr>) = operands.into_iter().partition(|it| {
            written_time(it).is_some()
                || matches!(it.kind, ExprKind::Parameter(_))
                    && matches!(self.shape_of(it, &|_| 0), Shape::Scalar(Date | Timestamp))
        });
        if constants.is_empty() {
            return;
        }
        // Whether the result of a function has a zone may be a guess.
        let has_column =
            others.iter().any(|it| matches!(it.kind, ExprKind::Path(_) | ExprKind::Cast { .. }));
        let Some(ty) = self.common(others.clone(), &|_| 0).known_type() else { return };
        for other in others {
            if let (TimestampTz, ExprKind::Path(path)) = (ty, &other.kind)
                && let Ok((slot, _)) = self.resolve(path)
                && let Purpose::Describe(inferred) = &mut self.binder.purpose
                && inferred.computed.contains(&slot)
            {
                inferred.literals.insert((other.span.line, other.span.column), ty);
            }
        }
        let Purpose::Describe(inferred) = &mut self.binder.purpose else { return };
        for constant in constants {
            let has_zone = matches!(written_time(constant), Some(Value::Instant(_)));
            let is_converted = match (ty, &constant.kind) {
                // A literal in the format of pipelines can stay a text, which an index can look up.
                (TimestampTz, ExprKind::Text(text)) if has_zone => {
                    !with_arena(|arena| Value::Text(text).is_written_instant(arena))
                }
                (TimestampTz, _) => has_column,
                (Timestamp | Date, _) => has_column && has_zone,
                _ => false,
            };
            let place = (constant.span.line, constant.span.column);
            inferred.literals.extend(is_converted.then_some((place, ty)));
        }
    }

    /// Gives types to the parameters and quoted texts among the operands, unless they have one.
    pub(super) fn infer_parameters(&mut self, expr: &Expr) {
        let operands = children(expr);
        let takes_text = match &expr.kind {
            ExprKind::Call(call) => call.name.text == "substring",
            kind => matches!(kind, ExprKind::Cast { .. } | ExprKind::Index(..)),
        };
        let lacks_type = |it: &Expr| {
            matches!(it.kind, ExprKind::Parameter(_))
                || !takes_text
                    && [Numeric, Boolean, Jsonb].iter().any(|ty| unquoted(it, *ty).is_some())
        };
        if !operands.iter().copied().any(lacks_type) {
            return;
        }
        match &expr.kind {
            ExprKind::Cast { value, to, .. } => self.infer(value, ColumnType::named(to)),
            ExprKind::Negate(value) => self.infer(value, Some(Numeric)),
            ExprKind::Index(_, index) => self.infer(index, Some(Integer)),
            ExprKind::Not(_) | ExprKind::And(_) | ExprKind::Or(_) => {
                for operand in operands {
                    self.infer(operand, Some(Boolean));
                }
            }
            ExprKind::Binary(left, operator, right) => {
                for (own, other) in [(left, right), (right, left)] {
                    let other = self.shape_of(other, &|_| 0).known_type();
                    self.infer(own, operand_type(*operator, other));
                }
            }
            ExprKind::Case { value, branches, otherwise } => {
                let (mut tests, mut results): (Vec<&Expr>, Vec<&Expr>) =
                    branches.iter().map(|branch| (&branch.0, &branch.1)).unzip();
                let truth = Expr { kind: ExprKind::Bool(true), span: expr.span };
                tests.push(value.as_deref().unwrap_or(&truth));
                results.extend(otherwise.as_deref());
                self.infer_alike(tests);
                self.infer_alike(results);
            }
            ExprKind::Call(call) => self.infer_arguments(call),
            _ => self.infer_alike(operands),
        }
    }

    fn infer_arguments(&mut self, call: &Call) {
        match (call.name.text.as_str(), &call.args[..]) {
            ("coalesce" | "greatest" | "least" | "nullif", all) => {
                self.infer_alike(all.iter().collect());
            }
            ("any_equal", [value, array]) => {
                let element = self.shape_of(array, &|_| 0).element().known_type();
                self.infer(value, element);
                let ty = self.shape_of(value, &|_| 0).known_type().unwrap_or(Text);
                self.infer(array, Some(ty.array()));
            }
            (_, all) => {
                for (at, argument) in all.iter().enumerate() {
                    self.infer(argument, param_of(call, at).and_then(argument_type));
                }
            }
        }
    }

    /// Gives the parameters among these expressions the type of the others.
    fn infer_alike(&mut self, all: Vec<&Expr>) {
        let ty = self.common(all.clone(), &|_| 0).known_type();
        for expr in all {
            self.infer(expr, ty);
        }
    }

    fn infer(&mut self, expr: &Expr, ty: Option<ColumnType>) {
        let Purpose::Describe(inferred) = &mut self.binder.purpose else { return };
        if let ExprKind::Parameter(number) = expr.kind {
            let known = inferred.parameter(number);
            *known = known.or(ty);
        } else if let Some(ty) = ty.filter(|ty| unquoted(expr, *ty).is_some()) {
            inferred.literals.insert((expr.span.line, expr.span.column), ty);
        }
    }
}

/// The type of a time that is computed from this one. Times in JSON usually have an offset.
fn time_type(of: Option<ColumnType>) -> ColumnType {
    if matches!(of, Some(Date | Timestamp)) { Timestamp } else { TimestampTz }
}

fn binary(
    left: Option<ColumnType>,
    operator: BinaryOperator,
    right: Option<ColumnType>,
) -> ColumnType {
    match operator {
        Add | Subtract | Multiply | Divide | Remainder | Power => {
            arithmetic(left.unwrap_or(Numeric), operator, right.unwrap_or(Numeric))
        }
        BinaryOperator::Concat if [left, right].contains(&Some(Text)) => Text,
        BinaryOperator::Concat | BinaryOperator::JsonGet | BinaryOperator::JsonPath => Jsonb,
        BinaryOperator::JsonGetText | BinaryOperator::JsonPathText => Text,
        _ => Boolean,
    }
}

fn arithmetic(left: ColumnType, operator: BinaryOperator, right: ColumnType) -> ColumnType {
    let is_time = |ty| matches!(ty, Date | Timestamp | TimestampTz | Text);
    match (left, operator, right) {
        (Date, Subtract, Date) => Integer,
        (_, Subtract, _) if is_time(left) && is_time(right) => Interval,
        (Interval, _, Interval) | (Interval, Multiply | Divide, _) | (_, Multiply, Interval) => {
            Interval
        }
        (time, _, Interval) | (Interval, _, time) => time_type(Some(time)),
        (Timestamp | TimestampTz | Jsonb, ..) => left,
        (Date, _, Text) => Timestamp,
        (Date, ..) | (.., Date) => Date,
        // A division of integers keeps its fraction.
        (SmallInt | Integer | BigInt, Divide | Power, _) => Numeric.wider(right).unwrap_or(Numeric),
        _ => left.wider(right).unwrap_or(Numeric),
    }
}

/// The type of a parameter that is an operand, from that of the other operand.
fn operand_type(operator: BinaryOperator, other: Option<ColumnType>) -> Option<ColumnType> {
    use BinaryOperator::{
        Concat, JsonContains, JsonGet, JsonGetText, JsonHas, JsonPath, JsonPathText,
    };
    match (operator, other) {
        (Add | Subtract, Some(Timestamp | TimestampTz | Text)) => Some(Interval),
        (Add | Subtract, Some(Interval)) => Some(TimestampTz),
        (Add, Some(Date)) => Some(Integer),
        (Add | Subtract | Multiply | Divide | Remainder | Power, None | Some(Interval)) => {
            Some(Numeric)
        }
        (JsonContains, _) | (Concat, Some(Jsonb)) => Some(Jsonb),
        (Concat | JsonGet | JsonGetText | JsonHas | JsonPath | JsonPathText, _) => Some(Text),
        _ => other,
    }
}

/// The type of a parameter that is the argument of a function.
fn argument_type(param: Param) -> Option<ColumnType> {
    Some(match param {
        Param::Any | Param::Scalar => return None,
        Param::Bool => Boolean,
        Param::Number | Param::Amount => Numeric,
        Param::Integer => Integer,
        Param::Time => TimestampTz,
        Param::Interval => Interval,
        Param::Json | Param::Array | Param::Object => Jsonb,
        Param::Text | Param::Zone | Param::Unit | Param::Part | Param::Path => Text,
    })
}
