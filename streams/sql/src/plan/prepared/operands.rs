//! Gives types to the parameters of a prepared query, and to the texts in quotes beside sampled fields.

use super::Purpose;
use crate::ast::BinaryOperator::{self, Add, Divide, Multiply, Power, Remainder, Subtract};
use crate::ast::{Call, Expr, ExprKind};
use crate::column::ColumnType::{
    self, Boolean, Date, Integer, Interval, Jsonb, Numeric, Text, Timestamp, TimestampTz,
};
use crate::column::Shape;
use crate::expr::{Param, children, param_of};
use crate::plan::inference::{Basis, unquoted, written_time};
use crate::plan::scope::Names;
use crate::value::{Value, with_arena};

impl Names<'_, '_> {
    /// Notes the types that the operands of an expression get from each other.
    pub(super) fn note_operands(&mut self, expr: &Expr) {
        self.infer_parameters(expr);
        let operands = children(expr);
        if !self.binder.rules.has_typed_values || !self.infer(Basis::Certain).are_typed(&operands) {
            return self.note_time_literals(expr);
        }
        // Each binding casts these by itself.
        if let Purpose::Describe(inferred) = &mut self.binder.purpose {
            for operand in operands {
                inferred.literals.remove(&(operand.span.line, operand.span.column));
            }
        }
    }

    fn shape_of(&mut self, expr: &Expr) -> Shape {
        self.infer(Basis::Sampled).shape(expr)
    }

    /// Notes the literals that an expression compares with a time. The values of a sampled field
    /// are texts, so the two would otherwise be compared as texts.
    fn note_time_literals(&mut self, expr: &Expr) {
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
                    && matches!(self.shape_of(it), Shape::Scalar(Date | Timestamp))
        });
        if constants.is_empty() {
            return;
        }
        // Whether the result of a function has a zone may be a guess.
        let has_column =
            others.iter().any(|it| matches!(it.kind, ExprKind::Path(_) | ExprKind::Cast { .. }));
        let Some(ty) = self.infer(Basis::Sampled).common(others.clone()).known_type() else {
            return;
        };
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
    fn infer_parameters(&mut self, expr: &Expr) {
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
            ExprKind::Cast { value, to, .. } => self.assume(value, ColumnType::named(to)),
            ExprKind::Negate(value) => self.assume(value, Some(Numeric)),
            ExprKind::Index(_, index) => self.assume(index, Some(Integer)),
            ExprKind::Not(_) | ExprKind::And(_) | ExprKind::Or(_) => {
                for operand in operands {
                    self.assume(operand, Some(Boolean));
                }
            }
            ExprKind::Binary(left, operator, right) => {
                for (own, other) in [(left, right), (right, left)] {
                    let other = self.shape_of(other).known_type();
                    self.assume(own, operand_type(*operator, other));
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
                let element = self.shape_of(array).element().known_type();
                self.assume(value, element);
                let ty = self.shape_of(value).known_type().unwrap_or(Text);
                self.assume(array, Some(ty.array()));
            }
            (_, all) => {
                for (at, argument) in all.iter().enumerate() {
                    self.assume(argument, param_of(call, at).and_then(argument_type));
                }
            }
        }
    }

    /// Gives the parameters among these expressions the type of the others.
    fn infer_alike(&mut self, all: Vec<&Expr>) {
        let ty = self.infer(Basis::Sampled).common(all.clone()).known_type();
        for expr in all {
            self.assume(expr, ty);
        }
    }

    fn assume(&mut self, expr: &Expr, ty: Option<ColumnType>) {
        let Purpose::Describe(inferred) = &mut self.binder.purpose else { return };
        if let ExprKind::Parameter(number) = expr.kind {
            let known = inferred.parameter(number);
            *known = known.or(ty);
        } else if let Some(ty) = ty.filter(|ty| unquoted(expr, *ty).is_some()) {
            inferred.literals.insert((expr.span.line, expr.span.column), ty);
        }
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
