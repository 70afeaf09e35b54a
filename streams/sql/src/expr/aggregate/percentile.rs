//! Percentiles. Over a stream, the state is a histogram: the values in their order, each with its count.

use crate::expr::{Outcome, operators};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{Decimal, Failure, Value, read_value, write_value};

/// The unit of a fraction.
const BILLION: u32 = 1_000_000_000;
/// The largest histogram. It is rewritten for each record of its group.
const BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Percentile {
    pub(super) method: Method,
    billionths: u32,
    is_descending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Continuous,
    Discrete,
    /// Discrete, of the [`bucket`] of each value.
    Approximate,
}

impl Percentile {
    pub(super) const fn median(method: Method) -> Self {
        Self { method, billionths: BILLION / 2, is_descending: false }
    }

    pub(super) fn at(self, fraction: Value<'_>, is_descending: bool) -> Option<Self> {
        let Value::Number(fraction) = fraction else { return None };
        let billionths = fraction.times(i64::from(BILLION).into())?.to_i64()?.try_into().ok()?;
        (billionths <= BILLION).then_some(Self { billionths, is_descending, ..self })
    }

    pub(crate) fn is_exact(self) -> bool {
        self.method != Method::Approximate
    }

    /// Among `count` ascending values: the index of one, and the billionths of the way to the next.
    pub(crate) fn position(self, count: i64) -> (i64, i128) {
        let (count, unit) = (i128::from(count), i128::from(BILLION));
        let mut at = match self.method {
            Method::Continuous => i128::from(self.billionths) * (count - 1),
            _ => (i128::from(self.billionths) * count - 1) / unit * unit,
        };
        if self.is_descending {
            at = (count - 1) * unit - at;
        }
        ((at / unit) as i64, at % unit)
    }

    /// The result for `count` values. `values` has them with their counts, except for the first `before`.
    pub(crate) fn result<'a>(
        self,
        (count, mut before): (i64, i64),
        mut values: impl Iterator<Item = (Value<'a>, i64)>,
    ) -> Outcome<'a> {
        let (index, way) = self.position(count);
        let found = values.find(|(_, times)| {
            before += times;
            before > index
        });
        let (mut value, _) = found.ok_or_else(Failure::damaged)?;
        if way > 0 && before == index + 1 {
            let (next, _) = values.next().ok_or_else(Failure::damaged)?;
            let gap = operators::add(next, operators::multiply(value, Value::integer(-1))?)?;
            let way = operators::decimal(Decimal::new(way, 9))?;
            value = operators::add(value, operators::multiply(gap, way)?)?;
        }
        Ok(match value {
            Value::Number(it) if self.method == Method::Continuous => Value::Number(it.trimmed()),
            _ => value,
        })
    }
}

/// Rounds a number by at most 1%, to one of 175 values for each power of ten. It uses no logarithm, because
/// every machine must find the same bucket.
pub(super) fn bucket(value: Value<'_>) -> Value<'_> {
    let Value::Number(number) = value else { return value };
    let magnitude = number.coefficient().abs();
    let step = u32::try_from(number.digits() - 3).map_or(1, |exponent| {
        let unit = 10_i128.pow(exponent);
        match magnitude / unit {
            ..250 => 2 * unit,
            250..500 => 5 * unit,
            _ => 10 * unit,
        }
    });
    let signed =
        |it: i128| Decimal::new(it / step * step * i128::from(number.signum()), number.scale());
    let rounded = signed(magnitude + step / 2).or_else(|| signed(magnitude));
    Value::Number(rounded.unwrap_or(number).trimmed())
}

/// Takes a value and its count from the start of a histogram.
pub(super) fn read_entry<'a>(bytes: &mut &'a [u8]) -> Option<(Value<'a>, i64)> {
    Some((read_value(bytes)?, read_integer(bytes)?))
}

pub(super) fn write_entry((value, count): (Value<'_>, i64), out: &mut Vec<u8>) {
    write_value(value, out);
    write_integer(count.into(), out);
}

/// Writes a histogram with one more value. A NULL ends it.
pub(super) fn insert(histogram: &[u8], new: Value<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut rest = histogram;
    let mut after = histogram;
    let mut count = 1;
    while let Some((value, times)) = read_entry(&mut after) {
        if std::mem::discriminant(&value) != std::mem::discriminant(&new) {
            return Err(Failure::mismatch("compare", new, value));
        }
        let order = value.total_cmp(new);
        if order.is_ge() {
            count += if order.is_eq() { times } else { 0 };
            break;
        }
        rest = after;
    }
    if count == 1 && histogram.len() + new.size() > BYTES_MAX {
        return Err(Failure::new(format_args!(
            "its group would have more than {} KiB of distinct values: use approx_percentile",
            BYTES_MAX >> 10
        )));
    }
    out.extend_from_slice(&histogram[..histogram.len() - rest.len()]);
    write_entry((new, count), out);
    out.extend_from_slice(if count == 1 { rest } else { after });
    Ok(())
}
