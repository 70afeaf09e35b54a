//! The casts that certain types require, and the errors for those that do not fit together.
//!
//! An operand whose type is open is never cast, and never causes an error here.

use std::borrow::Cow;

use super::{
    Inference, Operand, are_jsonb, arithmetic, arithmetic_operands, array_parameter, common_type,
    concat, time_parameter,
};
use crate::ast::BinaryOperator::{
    self, Add, Concat, Divide, Equal, Greater, GreaterOrEqual, JsonContains, Less, LessOrEqual,
    Multiply, NotEqual, Power, Remainder, Subtract,
};
use crate::ast::{Call, Expr, ExprKind};
use crate::column::ColumnType::{
    self, Array, Boolean, Date, Integer, Interval, Jsonb, Numeric, Text, Timestamp, TimestampTz,
    Uuid,
};
use crate::column::Shape;
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Cast, Operation, Param, Typing, children, param_of, symbol};

type Checked = Result<(), SqlError>;

impl Inference<'_> {
    /// How the types of its operands change a node. Its subqueries must be bound.
    pub(crate) fn typing(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        let all = self.operands(expr)?;
        let mut operation = None;
        let mut result = None;
        match &expr.kind {
            ExprKind::Cast { to, .. }
                if !all[0].is_open()
                    || all[0].is_jsonb() && matches!(ColumnType::named(to), Some(Text | Jsonb)) =>
            {
                operation = Some(Operation::Cast(Cast::named(to)?.after(source(&all[0]))));
            }
            ExprKind::Binary(_, Concat, _)
                if matches!(concat(&all[0], &all[1]), Some(Array(_))) =>
            {
                let is_array = |at: usize| matches!(all[at].ty(), None | Some(Array(_)));
                operation = Some(Operation::Concat([is_array(0), is_array(1)]));
            }
            ExprKind::Binary(_, Concat, _) if are_jsonb([&all[0], &all[1]]) => {
                operation = Some(Operation::JsonbConcat);
            }
            ExprKind::Binary(_, Add | Subtract | Multiply | Divide, _) | ExprKind::Negate(_) => {
                result = self.shape(expr).scalar().filter(|ty| ty.is_integer());
                if result.is_some() && matches!(expr.kind, ExprKind::Binary(_, Divide, _)) {
                    operation = Some(Operation::Quotient);
                }
            }
            ExprKind::Call(call) if call.name.text == "abs" => {
                result = all[0].ty().filter(|ty| ty.is_integer());
            }
            ExprKind::Call(call) if call.name.text == "to_hex" => {
                let is_narrow = matches!(all[0].ty(), Some(ColumnType::SmallInt | Integer));
                operation = is_narrow.then_some(Operation::IntegerHex);
            }
            ExprKind::Call(call) if call.name.text == "exp" => {
                let is_float = !all[0].is_open() && all[0].ty() != Some(Numeric);
                operation = is_float.then_some(Operation::FloatExp);
            }
            // Its first argument may have been cast for the comparison.
            ExprKind::Call(call) if call.name.text == "nullif" => {
                result = all[0].target.and(all[0].ty());
            }
            // Its format may have no offset.
            ExprKind::Call(call) if call.name.text == "to_timestamp" && call.args.len() == 2 => {
                result = (!all[0].is_open()).then_some(TimestampTz);
            }
            // An array has its times as texts.
            ExprKind::Index(..) => {
                let element = all[0].ty().map(ColumnType::element);
                result = element.filter(|ty| ty.is_time() || *ty == Interval);
            }
            _ => {}
        }
        let operands = all.iter().map(|it| it.target.map(|ty| ty.cast().after(source(it))));
        let result = result.map(|ty| ty.cast().after(Text.cast()));
        Ok(Typing { operands: operands.collect(), operation, result })
    }

    /// The cast that stores an expression in a column, which has the type `ty` and the cast `to`.
    pub(crate) fn assignment(
        &mut self,
        expr: &Expr,
        column: &str,
        (ty, to): (ColumnType, Cast),
    ) -> Result<Cast, SqlError> {
        let Some(from) = self.operand(expr).shape.scalar() else { return Ok(to) };
        // A client's UUID arrives as a text, also within `ARRAY[$1]` or `coalesce($1, $2)`.
        let may_be_uuid = [(Text, Uuid), (Text.array(), Uuid.array())].contains(&(from, ty));
        if is_assignable(from, ty) || may_be_uuid && has_parameter(expr) {
            return Ok(to.after(from.cast()));
        }
        let message =
            format!("{column} has the type {}, and this has the type {}", ty.name(), from.name());
        let help = if has_cast(from, ty) || from == Jsonb {
            format!("cast it to {}", ty.name())
        } else {
            instead_of_cast(from, ty).to_owned()
        };
        Err(SqlError::new(expr.span, message, help).with_state(SqlState::DatatypeMismatch))
    }

    /// A comparison with the casts of its operands written out, so that it can be taken apart.
    pub(in crate::plan) fn with_casts<'e>(
        &mut self,
        expr: &'e Expr,
    ) -> Result<Cow<'e, Expr>, SqlError> {
        let targets: Vec<_> = self.operands(expr)?.iter().map(|it| it.target).collect();
        if targets.iter().all(Option::is_none) {
            return Ok(Cow::Borrowed(expr));
        }
        let mut copy = expr.clone();
        let operands: Vec<&mut Expr> = match &mut copy.kind {
            ExprKind::Binary(left, _, right) | ExprKind::IsNotDistinct(left, right) => {
                vec![left, right]
            }
            ExprKind::Between { value, low, high } => vec![value, low, high],
            ExprKind::In { value, list } => [&mut **value].into_iter().chain(list).collect(),
            ExprKind::Call(call) => call.args.iter_mut().collect(),
            _ => Vec::new(),
        };
        for (operand, target) in operands.into_iter().zip(targets) {
            if let Some(ty) = target {
                *operand = cast(operand.clone(), ty);
            }
        }
        Ok(Cow::Owned(copy))
    }

    /// An expression in a place that needs a condition.
    pub(in crate::plan) fn as_condition<'e>(
        &mut self,
        expr: &'e Expr,
    ) -> Result<Cow<'e, Expr>, SqlError> {
        let mut operand = self.operand(expr);
        operand.require_boolean()?;
        Ok(operand.target.map_or(Cow::Borrowed(expr), |ty| Cow::Owned(cast(expr.clone(), ty))))
    }

    /// The children of a node, each with the type to which it must be cast.
    fn operands<'e>(&mut self, expr: &'e Expr) -> Result<Vec<Operand<'e>>, SqlError> {
        let mut all: Vec<_> = children(expr).into_iter().map(|it| self.operand(it)).collect();
        let span = expr.span;
        adopt_uuids(&mut all);
        match &expr.kind {
            ExprKind::Not(_) | ExprKind::And(_) | ExprKind::Or(_) => {
                all.iter_mut().try_for_each(Operand::require_boolean)?;
            }
            // The literal of `IS TRUE` has the place of the operator.
            ExprKind::IsNotDistinct(_, truth)
                if matches!(truth.kind, ExprKind::Bool(_)) && truth.span == span =>
            {
                all[0].require_boolean()?;
            }
            ExprKind::Negate(_) => all[0].require(Param::Amount, "-")?,
            ExprKind::Binary(_, operator, _) => self.binary_operands(&mut all, *operator, span)?,
            ExprKind::IsNotDistinct(..) | ExprKind::In { .. } => {
                self.compare(all.iter_mut().collect(), Equal, span)?;
            }
            ExprKind::Between { .. } => {
                self.compare(all.iter_mut().collect(), GreaterOrEqual, span)?;
            }
            ExprKind::Array(_) => unify(all.iter_mut().collect(), "ARRAY")?,
            ExprKind::Case { value, branches, .. } => {
                let first = usize::from(value.is_some());
                let (mut tests, mut results) = (Vec::new(), Vec::new());
                for (at, operand) in all.iter_mut().enumerate() {
                    let is_test = at < first
                        || at < first + 2 * branches.len() && (at - first).is_multiple_of(2);
                    if is_test { tests.push(operand) } else { results.push(operand) }
                }
                if value.is_some() {
                    self.compare(tests, Equal, span)?;
                } else {
                    tests.into_iter().try_for_each(Operand::require_boolean)?;
                }
                unify(results, "CASE")?;
            }
            ExprKind::Index(..) => match all[0].ty() {
                Some(Array(_)) => all[1].require(Param::Integer, "an index")?,
                Some(ty) => {
                    let message = format!("a value of the type {} has no elements", ty.name());
                    return Err(SqlError::new(
                        span,
                        message,
                        "cast a text to jsonb, or to an array",
                    )
                    .with_state(SqlState::DatatypeMismatch));
                }
                None => {}
            },
            ExprKind::Cast { to, is_try: false, .. } => {
                if let (Some(from), Some(to)) = (all[0].ty(), ColumnType::named(to))
                    && !has_cast(from, to)
                {
                    let message = format!("cannot cast {} to {}", from.name(), to.name());
                    return Err(SqlError::new(span, message, instead_of_cast(from, to))
                        .with_state(SqlState::CannotCoerce));
                }
            }
            ExprKind::Call(call) => self.arguments(call, &mut all)?,
            _ => {}
        }
        Ok(all)
    }

    fn binary_operands(
        &mut self,
        all: &mut [Operand<'_>],
        operator: BinaryOperator,
        span: Span,
    ) -> Checked {
        let [left, right] = all else { return Ok(()) };
        let is_array = |it: &Operand<'_>| matches!(it.ty(), Some(Array(_)));
        match operator {
            Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual => {
                self.compare(vec![left, right], operator, span)?;
            }
            Concat | JsonContains if are_jsonb([&*left, &*right]) => {
                unify(vec![left, right], symbol(operator))?;
            }
            Concat if left.is_jsonb() && right.ty() == Some(Text) => left.target = Some(Text),
            Concat if right.is_jsonb() && left.ty() == Some(Text) => right.target = Some(Text),
            _ if left.is_open() || right.is_open() => {}
            JsonContains if is_array(left) || is_array(right) => {
                self.compare(vec![left, right], operator, span)?;
            }
            Add | Subtract | Multiply | Divide | Remainder | Power => {
                if operator == Add {
                    check_added_to_date(left, right)?;
                    check_added_to_date(right, left)?;
                }
                let mut types = arithmetic_operands(left, operator, right);
                if arithmetic(types[0], operator, types[1]).is_none() {
                    return Err(no_operator(span, operator, types));
                }
                if types.iter().all(|ty| ty.is_time()) && types.contains(&TimestampTz) {
                    types = [TimestampTz; 2];
                }
                left.convert(types[0]);
                right.convert(types[1]);
            }
            Concat => match concat(left, right) {
                Some(array @ Array(element)) => {
                    for it in [left, right] {
                        it.convert(if it.is_literal || is_array(it) { array } else { *element });
                    }
                }
                Some(_) => {}
                None => {
                    let types = [left, right].map(|it| it.ty().unwrap_or(Text));
                    return Err(no_operator(span, operator, types));
                }
            },
            _ => {}
        }
        Ok(())
    }

    /// Lets the first operand be compared with each of the others.
    fn compare(
        &mut self,
        mut all: Vec<&mut Operand<'_>>,
        operator: BinaryOperator,
        span: Span,
    ) -> Checked {
        if are_jsonb(all.iter().map(|it| &**it)) {
            return unify(all, symbol(operator));
        }
        if all[0].is_open() {
            return Ok(());
        }
        let mut ty = match common_type(all.iter().map(|it| &**it)) {
            Ok(Some(ty)) => ty,
            Ok(None) => return Ok(()),
            Err(_) if all.iter().any(|it| self.context.is_key(it.expr)) => return Ok(()),
            Err((_, types)) => return Err(no_operator(span, operator, types)),
        };
        if matches!(ty, Array(_)) && !matches!(operator, Equal | NotEqual | JsonContains) {
            return Err(no_order(span));
        }
        // In UTC, the other side can be converted instead. The column can then be looked up in an index.
        let is_column = |it: &Operand<'_>| matches!(it.expr.kind, ExprKind::Path(_));
        if ty == TimestampTz
            && matches!(all[0].ty(), Some(Date | Timestamp))
            && is_column(all[0])
            && !all[1..].iter().any(|it| is_column(it) || it.is_literal || it.is_open())
        {
            ty = Timestamp;
        }
        // A date is compared with a timestamp as it is.
        all.retain(|it| (it.ty(), ty) != (Some(Date), Timestamp));
        for operand in all {
            operand.convert(ty);
        }
        Ok(())
    }

    fn arguments(&mut self, call: &Call, all: &mut [Operand<'_>]) -> Checked {
        let (name, span) = (call.name.text.as_str(), call.name.span);
        let (all, others) = all.split_at_mut(call.args.len());
        let (keys, others) = others.split_at_mut(call.order_by.len());
        let is_array = |it: &Operand<'_>| matches!(it.ty(), Some(Array(_)));
        if keys.iter().any(is_array) || matches!(name, "min" | "max") && all.iter().any(is_array) {
            return Err(no_order(span));
        }
        if call.filter.is_some() {
            others[0].require_boolean()?;
        }
        match (name, &mut *all) {
            ("greatest" | "least", all) if all.iter().any(is_array) => return Err(no_order(span)),
            ("array_agg", [value]) if is_array(value) => return Err(no_nesting(span)),
            ("coalesce" | "greatest" | "least", all) => unify(all.iter_mut().collect(), name)?,
            ("nullif", [value, other]) => self.compare(vec![value, other], Equal, span)?,
            ("mod", all) => self.binary_operands(all, Remainder, span)?,
            ("any_equal", [element, array])
            | ("array_append" | "array_remove" | "array_position", [array, element]) => {
                convert_array(array, element, false, span)?;
            }
            ("array_cat", [array, other]) => convert_array(array, other, true, span)?,
            // JSON has another text for a time. A boolean must not be cast, because it is printed as `t`.
            ("array_to_string", [array, ..])
                if array.shape.element().may_be_time() && is_array(array) =>
            {
                array.target = Some(Text.array());
            }
            ("concat" | "concat_ws" | "format", all) => {
                let needs_cast = |it: &Operand<'_>| is_array(it) || it.is_jsonb();
                all.iter_mut().filter(|it| needs_cast(it)).for_each(|it| it.target = Some(Text));
            }
            ("to_jsonb" | "to_json", [time]) if time.ty().is_some() && time.shape.may_be_time() => {
                time.convert(Jsonb);
            }
            ("jsonb_build_object" | "json_build_object", all) => {
                let names = all.iter_mut().step_by(2);
                for name in names.filter(|it| it.ty().is_some_and(ColumnType::is_time)) {
                    name.convert(Jsonb);
                }
            }
            ("sum" | "avg", [value]) => value.require(Param::Amount, name)?,
            ("bool_and" | "bool_or" | "every", [value]) => value.require(Param::Bool, name)?,
            ("extract" | "date_part", [_, value]) if value.ty() != Some(Interval) => {
                value.require(Param::Time, name)?;
            }
            ("date_add" | "date_subtract", [time, ..]) | ("date_trunc", [_, time, _]) => {
                time.require(Param::Time, name)?;
                time.convert(TimestampTz);
            }
            ("date_trunc" | "date_bin" | "timezone", [_, times @ ..]) | ("age", times) => {
                times.iter_mut().try_for_each(|it| it.require(Param::Time, name))?;
                if let Some(ty) = time_parameter(times) {
                    for time in times {
                        time.convert(ty);
                    }
                }
            }
            (_, [value]) if name.starts_with("var") || name.starts_with("stddev") => {
                value.require(Param::Number, name)?;
            }
            _ => {}
        }
        for (at, argument) in all.iter_mut().enumerate().filter(|it| it.1.target.is_none()) {
            argument.require(param_of(call, at).unwrap_or(Param::Any), name)?;
        }
        Ok(())
    }
}

impl Operand<'_> {
    /// Casts it to a type, unless its values have that type already. All numbers are alike.
    fn convert(&mut self, to: ColumnType) {
        let needs_cast = match self.ty() {
            Some(own) => own != to && !own.element().is_number(),
            None => self.is_literal && to != Text,
        };
        self.target = needs_cast.then_some(to);
    }

    fn is_jsonb(&self) -> bool {
        self.shape.scalar() == Some(Jsonb)
    }

    fn require_boolean(&mut self) -> Checked {
        let Some(ty) = self.ty().filter(|ty| *ty != Boolean) else {
            self.convert(Boolean);
            return Ok(());
        };
        let message = format!("a condition must be a boolean, and this has the type {}", ty.name());
        Err(SqlError::new(self.expr.span, message, "compare it with a value")
            .with_state(SqlState::DatatypeMismatch))
    }

    /// Checks that it fits a parameter of a function.
    fn require(&mut self, param: Param, function: &str) -> Checked {
        let ty = self.ty();
        let (wanted, fits) = match param {
            Param::Bool => (Boolean, ty == Some(Boolean)),
            Param::Integer => (Integer, ty.is_some_and(ColumnType::is_number)),
            Param::Number => (Numeric, ty.is_some_and(ColumnType::is_number)),
            Param::Amount => (Numeric, ty.is_some_and(|ty| ty.is_number() || ty == Interval)),
            Param::Time => (TimestampTz, ty.is_some_and(ColumnType::is_time)),
            Param::Interval => (Interval, ty == Some(Interval)),
            Param::Text | Param::Zone | Param::Unit | Param::Part => (Text, ty == Some(Text)),
            Param::Array => (Jsonb, matches!(ty, Some(Array(_)))),
            Param::Any | Param::Scalar | Param::Json | Param::Object | Param::Path => return Ok(()),
        };
        match ty {
            Some(ty) if !fits => {
                let message = format!("{function} does not take the type {} here", ty.name());
                Err(SqlError::new(self.expr.span, message, format!("cast it to {}", wanted.name()))
                    .with_state(SqlState::UndefinedFunction))
            }
            None if !matches!(param, Param::Time | Param::Array) => {
                self.convert(wanted);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// As in PostgreSQL, a text in quotes cannot be added to a date. It could be an integer or an interval.
fn check_added_to_date(date: &Operand<'_>, added: &Operand<'_>) -> Checked {
    if date.ty() != Some(Date) || !matches!(added.expr.kind, ExprKind::Text(_)) {
        return Ok(());
    }
    let message = "a value that is added to a date needs a type";
    let help = "write INTERVAL '1 day', or a number of days without quotes";
    Err(SqlError::new(added.expr.span, message, help).with_state(SqlState::AmbiguousFunction))
}

/// The type from which an operand is cast, as a cast to it.
fn source(operand: &Operand<'_>) -> Cast {
    operand.shape.scalar().unwrap_or(Text).cast()
}

/// A client's array of UUIDs arrives as one of texts. Beside a UUID, it takes its type as a literal does.
fn adopt_uuids(all: &mut [Operand<'_>]) {
    if !all.iter().any(|it| it.ty().map(ColumnType::element) == Some(Uuid)) {
        return;
    }
    for it in all.iter_mut().filter(|it| it.ty() == Some(Text.array())) {
        if let ExprKind::Parameter(_) = it.expr.kind {
            (it.shape, it.is_literal) = (Shape::Null, true);
        }
    }
}

/// Gives one type to the values that an expression can have.
fn unify(all: Vec<&mut Operand<'_>>, place: &str) -> Checked {
    let ty = if are_jsonb(all.iter().map(|it| &**it)) {
        Some(Jsonb)
    } else if all.iter().any(|it| it.is_open()) {
        None
    } else {
        common_type(all.iter().map(|it| &**it))
            .map_err(|(expr, types)| no_common_type(expr.span, place, types))?
    };
    if let Some(ty) = ty {
        for operand in all {
            operand.convert(ty);
        }
    }
    Ok(())
}

/// Gives one type to the elements of an array, and to an element or to those of another array.
fn convert_array(
    array: &mut Operand<'_>,
    other: &mut Operand<'_>,
    is_array: bool,
    span: Span,
) -> Checked {
    let has_braces = matches!(&array.expr.kind, ExprKind::Text(text) if text.starts_with('{'));
    match (array_parameter(array, other), array.ty(), other.ty()) {
        (Some(ty), None | Some(Array(_)), _) => {
            array.convert(ty);
            other.convert(if is_array { ty } else { ty.element() });
        }
        (None, Some(Array(one)), Some(other)) => {
            return Err(no_operator(span, Equal, [other, *one]));
        }
        (None, ..) if has_braces => array.convert(Text.array()),
        _ => {}
    }
    Ok(())
}

fn has_cast(from: ColumnType, to: ColumnType) -> bool {
    match (from, to) {
        (Array(from), Array(to)) => has_cast(*from, *to),
        (Text, _) | (Integer, Boolean) | (Boolean, Integer) => true,
        _ => is_assignable(from, to),
    }
}

/// The hint for two types without a cast.
fn instead_of_cast(from: ColumnType, to: ColumnType) -> &'static str {
    match (from, to) {
        (_, Jsonb) => "convert it with the function to_jsonb",
        (Boolean, number) if number.is_number() => "cast it to integer first",
        (number, Boolean) if number.is_number() => "compare it with 0",
        _ => "use a function such as to_timestamp or extract, or cast it to text first",
    }
}

fn has_parameter(expr: &Expr) -> bool {
    matches!(expr.kind, ExprKind::Parameter(_)) || children(expr).into_iter().any(has_parameter)
}

/// Whether PostgreSQL converts a value for a column without an explicit cast.
pub(crate) fn is_assignable(from: ColumnType, to: ColumnType) -> bool {
    match (from, to) {
        (Array(from), Array(to)) => is_assignable(*from, *to),
        _ => to == Text || from.common(to).is_some(),
    }
}

/// A cast of an expression, in its place.
pub(in crate::plan) fn cast(value: Expr, to: ColumnType) -> Expr {
    let span = value.span;
    Expr { kind: ExprKind::Cast { value: value.into(), to: to.written(span), is_try: false }, span }
}

pub(in crate::plan) fn no_operator(
    span: Span,
    operator: BinaryOperator,
    [left, right]: [ColumnType; 2],
) -> SqlError {
    let message =
        format!("there is no operator {} {} {}", left.name(), symbol(operator), right.name());
    let help = match operator {
        Concat => "cast one side to text",
        Add | Subtract | Multiply | Divide | Remainder | Power => {
            "cast a text to the type that it spells; add an integer or an interval to a date, and an \
             interval to a timestamp"
        }
        _ => "cast one side to the type of the other",
    };
    SqlError::new(span, message, help).with_state(SqlState::UndefinedFunction)
}

pub(in crate::plan) fn no_common_type(
    span: Span,
    place: &str,
    [one, other]: [ColumnType; 2],
) -> SqlError {
    let message = format!("{place} cannot have both {} and {}", one.name(), other.name());
    let help = match place {
        "ARRAY" => "cast the values to one type, or write jsonb_build_array(a, b)",
        _ => "cast the values to one type, such as text",
    };
    SqlError::new(span, message, help).with_state(SqlState::DatatypeMismatch)
}

/// PostgreSQL would give an array with two dimensions. Here, it would be JSON.
pub(in crate::plan) fn no_nesting(span: Span) -> SqlError {
    let help = "write to_jsonb(…) around the inner arrays, which gives an array of JSON";
    SqlError::new(span, "an array cannot contain arrays", help)
        .with_state(SqlState::FeatureNotSupported)
}

/// PostgreSQL sorts arrays by their elements. Here, they would be sorted by their text.
pub(in crate::plan) fn no_order(span: Span) -> SqlError {
    SqlError::new(span, "arrays have no order", "use an element, as in tags[1], or cast it to text")
        .with_state(SqlState::FeatureNotSupported)
}
