//! Functions of numbers. Those without an exact result compute in double precision, and keep 15 digits.

use super::Param::{Integer, Number};
use super::{Args, Function};
use crate::expr::Outcome;
use crate::expr::operators::{decimal, division_by_zero};
use crate::value::{Decimal, Failure, Rounding, Value, Wide};

pub(in crate::expr) const QUOTIENT: Function =
    Function::new("div", &[Number, Number], |args| divide(args, Decimal::divided_whole));

pub(in crate::expr) const FLOAT_EXP: Function = Function::new("exp", &[Number], |args| {
    let power = args.number(0).to_f64().exp();
    if power > 0.0 && power.is_finite() {
        return defined(Decimal::from_f64(power));
    }
    Err(Failure::new("the number is out of range for double precision"))
});

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("abs", &[Number], |args| Ok(Value::Number(args.number(0).abs()))),
    Function::new("sign", &[Number], |args| Ok(Value::integer(args.number(0).signum()))),
    Function::new("round", &[Number, Integer], |args| round(args, Rounding::HalfAwayFromZero))
        .optional(1),
    Function::new("trunc", &[Number, Integer], |args| round(args, Rounding::TowardZero))
        .optional(1),
    Function::new("floor", &[Number], |args| round(args, Rounding::Floor)),
    Function::new("ceil ceiling", &[Number], |args| round(args, Rounding::Ceiling)),
    QUOTIENT,
    Function::new("mod", &[Number, Number], remainder),
    Function::new("scale", &[Number], |args| Ok(Value::integer(args.number(0).scale().into()))),
    Function::new("trim_scale", &[Number], |args| Ok(Value::Number(args.number(0).trimmed()))),
    Function::new("width_bucket", &[Number, Number, Number, Integer], width_bucket),
    Function::new("sqrt", &[Number], |args| defined(args.number(0).sqrt())),
    Function::new("power pow", &[Number, Number], power),
    Function::new("exp", &[Number], |args| float(args, f64::exp)),
    Function::new("ln", &[Number], |args| float(args, f64::ln)),
    Function::new("log log10", &[Number], |args| float(args, f64::log10)),
    Function::new("log", &[Number, Number], |args| floats(args, logarithm)),
    Function::new("pi", &[], |args| float(args, |_| std::f64::consts::PI)),
    Function::new("radians", &[Number], |args| float(args, f64::to_radians)),
    Function::new("degrees", &[Number], |args| float(args, |it| it / 1_f64.to_radians())),
    Function::new("sin", &[Number], |args| float(args, f64::sin)),
    Function::new("cos", &[Number], |args| float(args, f64::cos)),
    Function::new("tan", &[Number], |args| float(args, f64::tan)),
    Function::new("asin", &[Number], |args| float(args, f64::asin)),
    Function::new("acos", &[Number], |args| float(args, f64::acos)),
    Function::new("atan", &[Number], |args| float(args, f64::atan)),
    Function::new("atan2", &[Number, Number], |args| floats(args, f64::atan2)),
];

/// The work of a step with wide numbers.
const WIDE_WORK: usize = 64;

fn round<'a>(args: Args<'_, 'a>, rounding: Rounding) -> Outcome<'a> {
    decimal(args.number(0).rounded(args.integer(1) as i32, rounding))
}

fn divide<'a>(args: Args<'_, 'a>, divide: fn(Decimal, Decimal) -> Option<Decimal>) -> Outcome<'a> {
    if args.number(1).signum() == 0 {
        return Err(division_by_zero());
    }
    decimal(divide(args.number(0), args.number(1)))
}

pub(in crate::expr) fn remainder<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    divide(args, Decimal::remainder)
}

/// Exact for a whole exponent that is not negative, as far as the digits reach.
pub(in crate::expr) fn power<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let Some(exponent @ 0..) = args.number(1).to_i64() else { return floats(args, f64::powf) };
    let bits = exponent.cast_unsigned().bit_width();
    args.arena.charge(bits as usize * WIDE_WORK)?;
    let power = (0..bits).rev().try_fold(Decimal::from(1), |power, bit| {
        let square = power.times(power)?;
        if exponent >> bit & 1 == 1 { square.times(args.number(0).trimmed()) } else { Some(square) }
    });
    decimal(power.map(Decimal::trimmed))
}

fn logarithm(base: f64, number: f64) -> f64 {
    if base > 0.0 { number.ln() / base.ln() } else { f64::NAN }
}

fn width_bucket<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let low = args.number(1);
    let high = args.number(2);
    let count = args.integer(3);
    if count <= 0 || low == high {
        return Err(Failure::new("the bounds must differ, and the count must be positive"));
    }
    let oriented = |it: Decimal| if low < high { it } else { it.negated() };
    let (value, low, high) = (oriented(args.number(0)), oriented(low), oriented(high));
    if value < low || value >= high {
        return Ok(Value::integer(if value < low { 0 } else { count + 1 }));
    }
    let bucket = || {
        // Both have the same scale.
        let from_low = |it: Decimal, other: Decimal| {
            let zero = Wide { scale: other.scale(), ..Wide::default() };
            Some(Wide::from(it).plus(low.negated().into())?.plus(zero)?.coefficient)
        };
        let scaled = from_low(value, high)?.checked_mul(count.into())?;
        Some(Decimal::from((scaled / from_low(high, value)?).as_i64() + 1))
    };
    decimal(bucket())
}

fn defined<'a>(result: Option<Decimal>) -> Outcome<'a> {
    result.map(Value::Number).ok_or_else(|| Failure::new("the result is undefined or too large"))
}

fn float<'a>(args: Args<'_, 'a>, function: fn(f64) -> f64) -> Outcome<'a> {
    defined(Decimal::from_f64(function(args.number(0).to_f64())))
}

fn floats<'a>(args: Args<'_, 'a>, function: fn(f64, f64) -> f64) -> Outcome<'a> {
    defined(Decimal::from_f64(function(args.number(0).to_f64(), args.number(1).to_f64())))
}
