//! Arithmetic and comparisons. What an operator does depends on the types of its operands.

use std::cmp::Ordering;

use super::Outcome;
use super::functions::{Args, Function, Param, json, number};
use crate::ast::BinaryOperator;
use crate::value::time::{self, DAY};
use crate::value::{Decimal, Failure, Interval, Value, Wide};

pub(super) const NOT: Function =
    Function::new("", &[Param::Bool], |args| Ok(Value::Bool(args.values[0] == Value::Bool(false))));

pub(super) const NEGATE: Function = Function::new("", &[Param::Any], |args| match args.values[0] {
    Value::Number(number) => Ok(Value::Number(number.negated())),
    other => multiply(other, Value::integer(-1)),
});

pub(super) const IS_NOT_DISTINCT: Function = Function::new("", &[Param::Any, Param::Any], |args| {
    let (left, right) = args.pair();
    Ok(Value::Bool(left.equals(right, args.arena)?.unwrap_or(left.is_null() && right.is_null())))
})
.taking_nulls();

pub(super) const BETWEEN: Function = Function::new("", &[Param::Any; 3], |args| {
    let (value, low) = args.pair();
    let above = value.compare(low)?.map(Ordering::is_ge);
    let below = value.compare(args.values[2])?.map(Ordering::is_le);
    Ok(match (above, below) {
        (Some(false), _) | (_, Some(false)) => Value::Bool(false),
        (Some(true), Some(true)) => Value::Bool(true),
        _ => Value::Null,
    })
})
.taking_nulls();

pub(super) const IN: Function = Function::new("", &[Param::Any], |args| {
    is_in(args.values[0], &mut args.values[1..].iter().copied().map(Ok), args)
})
.variadic()
.taking_nulls();

pub(super) fn binary(operator: BinaryOperator) -> Function {
    use Param::{Any, Json, Number, Path, Text};
    let any = |run| Function::new("", &[Any, Any], run);
    match operator {
        BinaryOperator::Add => any(|args| add(args.values[0], args.values[1])),
        BinaryOperator::Subtract => any(subtract),
        BinaryOperator::Multiply => any(|args| multiply(args.values[0], args.values[1])),
        BinaryOperator::Divide => any(|args| divide(args.values[0], args.values[1])),
        BinaryOperator::Remainder => Function::new("", &[Number, Number], number::remainder),
        BinaryOperator::Power => Function::new("", &[Number, Number], number::power),
        BinaryOperator::Concat => any(concat),
        BinaryOperator::Equal => any(|args| equals(args, true)),
        BinaryOperator::NotEqual => any(|args| equals(args, false)),
        BinaryOperator::Less => any(|args| compare(args, Ordering::is_lt)),
        BinaryOperator::LessOrEqual => any(|args| compare(args, Ordering::is_le)),
        BinaryOperator::Greater => any(|args| compare(args, Ordering::is_gt)),
        BinaryOperator::GreaterOrEqual => any(|args| compare(args, Ordering::is_ge)),
        BinaryOperator::JsonGet => Function::new("", &[Json, Any], json::get),
        BinaryOperator::JsonGetText => {
            Function::new("", &[Json, Any], |args| args.as_text(json::get(args)?))
        }
        BinaryOperator::JsonPath => Function::new("", &[Json, Path], json::get_path),
        BinaryOperator::JsonPathText => {
            Function::new("", &[Json, Path], |args| args.as_text(json::get_path(args)?))
        }
        BinaryOperator::JsonContains => Function::new("", &[Json, Json], json::contains),
        BinaryOperator::JsonHas => Function::new("", &[Json, Text], json::exists),
    }
}

#[inline]
fn equals<'a>(args: Args<'_, 'a>, wanted: bool) -> Outcome<'a> {
    let (left, right) = args.pair();
    Ok(Value::Bool(left.equals(right, args.arena)? == Some(wanted)))
}

#[inline]
fn compare<'a>(args: Args<'_, 'a>, holds: fn(Ordering) -> bool) -> Outcome<'a> {
    let (left, right) = args.pair();
    Ok(Value::Bool(left.compare(right)?.is_some_and(holds)))
}

/// True if an item equals the value; otherwise NULL if one might.
pub(super) fn is_in<'a>(
    value: Value<'a>,
    items: &mut dyn Iterator<Item = Outcome<'a>>,
    args: Args<'_, 'a>,
) -> Outcome<'a> {
    let mut result = Value::Bool(false);
    for item in items {
        // Each comparison reads the value again, unless both are texts.
        let item = item?;
        args.arena.charge(if matches!(item, Value::Text(_)) { 0 } else { value.size() })?;
        match value.equals(item, args.arena)? {
            Some(true) => return Ok(Value::Bool(true)),
            Some(false) => {}
            None => result = Value::Null,
        }
    }
    Ok(result)
}

#[inline]
pub(super) fn decimal<'a>(number: Option<Decimal>) -> Outcome<'a> {
    number.map(Value::Number).ok_or_else(Failure::overflow)
}

pub(super) fn interval<'a>(interval: Option<Interval>) -> Outcome<'a> {
    interval.map(Value::Interval).ok_or_else(|| Failure::new("the interval is too long"))
}

pub(super) fn division_by_zero() -> Failure {
    Failure::new("division by zero")
}

pub(crate) fn add<'a>(left: Value<'a>, right: Value<'a>) -> Outcome<'a> {
    let sum = match (left, right) {
        (Value::Number(a), Value::Number(b)) => return decimal(a.plus(b)),
        (Value::Date(_), Value::Number(days)) => later_date(left, days),
        (Value::Number(days), Value::Date(_)) => later_date(right, days),
        (Value::Interval(by), other) | (other, Value::Interval(by)) => later(other, by),
        (Value::Text(_), Value::Text(_)) => None,
        (Value::Text(_), other) | (other, Value::Text(_)) => {
            left.to_interval().or(right.to_interval()).and_then(|by| later(other, by))
        }
        _ => None,
    };
    sum.unwrap_or_else(|| Err(Failure::mismatch("add", left, right)))
}

fn subtract<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let (left, right) = args.pair();
    let difference = match (left, right) {
        (Value::Number(a), Value::Number(b)) => return decimal(a.plus(b.negated())),
        (Value::Json(_), _) => return json::without(args),
        (Value::Date(_), Value::Number(days)) => later_date(left, days.negated()),
        _ => match left.on_one_clock(right)? {
            Some((a, b)) => Some(Ok(match (left.to_time(), right.to_time()) {
                (Some(Value::Date(_)), Some(Value::Date(_))) => Value::integer((a - b) / DAY),
                _ => Value::Interval(Interval::between(a, b)),
            })),
            None if matches!((left, right), (Value::Text(_), Value::Text(_))) => None,
            None => right.to_interval().and_then(|by| later(left, by.times(-1)?)),
        },
    };
    difference.unwrap_or_else(|| Err(Failure::mismatch("subtract", left, right)))
}

/// `None` if the value is neither a time nor an interval.
fn later<'a>(value: Value<'_>, by: Interval) -> Option<Outcome<'a>> {
    let Some(time) = value.to_time() else {
        return Some(interval(value.to_interval()?.plus(by)));
    };
    let kind = if matches!(time, Value::Instant(_)) { Value::Instant } else { Value::Local };
    Some(time::checked(by.after(time.micros()?)).map(kind))
}

fn later_date<'a>(date: Value<'_>, days: Decimal) -> Option<Outcome<'a>> {
    let start = date.micros()?;
    let days = days.to_i64()?;
    let micros = days.checked_mul(DAY).and_then(|micros| micros.checked_add(start));
    Some(time::checked(micros).map(Value::date))
}

pub(crate) fn multiply<'a>(left: Value<'a>, right: Value<'a>) -> Outcome<'a> {
    match (left, right) {
        (Value::Number(a), Value::Number(b)) => decimal(a.times(b)),
        (Value::Interval(length), Value::Number(factor))
        | (Value::Number(factor), Value::Interval(length)) => interval(match factor.to_i64() {
            Some(whole) => length.times(whole),
            None => length.scaled(&|part| part * factor.to_f64()),
        }),
        _ => Err(Failure::mismatch("multiply", left, right)),
    }
}

pub(super) fn divide<'a>(left: Value<'a>, right: Value<'a>) -> Outcome<'a> {
    match (left, right) {
        (Value::Number(_) | Value::Interval(_), Value::Number(divisor))
            if divisor.signum() == 0 =>
        {
            Err(division_by_zero())
        }
        (Value::Number(a), Value::Number(b)) => decimal(Wide::from(a).divided(b)),
        (Value::Interval(length), Value::Number(divisor)) => {
            interval(length.scaled(&|part| part / divisor.to_f64()))
        }
        _ => Err(Failure::mismatch("divide", left, right)),
    }
}

fn concat<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    match args.pair() {
        (Value::Json(_), Value::Json(_)) => json::concat(args),
        (Value::Text(_), other) | (other, Value::Text(_)) if !matches!(other, Value::Json(_)) => {
            let mut out = args.arena.writer();
            for value in args.values {
                out.push_str(value.to_text(args.arena)?.unwrap_or_default());
            }
            out.finish().map(Value::Text)
        }
        (left, right) => Err(Failure::mismatch("concatenate", left, right)),
    }
}
