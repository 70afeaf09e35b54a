//! Values as bytes: in keys, in stores, and between operators.
//!
//! A packed value is a tag and its content. Integers are zigzag varints.
//!
//! ```text
//! 0 NULL    1 false    2 true    3 number: scale, coefficient    4 text: length, UTF-8
//! 5 timestamptz: µs    6 timestamp: µs    7 date: days    8 interval: months, days, µs    9 JSON: as text
//! ```
//!
//! Changelogs contain these bytes, so they must never change.

use super::arena::Arena;
use super::decimal::{DIGITS_MAX, Decimal};
use super::interval::Interval;
use super::jsonb::{self, Style};
use super::time::{self, DAY};
use super::{Failure, Value};

/// Starts every key that is not a single text. It does not occur in UTF-8.
const PACKED_KEY: u8 = 0xff;

/// Fills `values`, and returns the rest of the bytes.
fn unpack<'a>(mut bytes: &'a [u8], values: &mut [Value<'a>]) -> Result<&'a [u8], Failure> {
    for value in values {
        *value = read_value(&mut bytes).ok_or_else(Failure::damaged)?;
    }
    Ok(bytes)
}

/// A key for groups and joins: equal exactly for equal values. NULL is a value. A single text is its UTF-8,
/// as the keys of ordinary producers are.
pub(crate) fn key<'a>(values: &[Value<'a>], arena: &'a Arena) -> Result<&'a [u8], Failure> {
    if let [Value::Text(text)] = values {
        return Ok(text.as_bytes());
    }
    let mut out = arena.buffer();
    out.push(PACKED_KEY);
    for &value in values {
        arena.charge(value.size())?;
        let value = match value {
            Value::Json(_) => Value::Json(jsonb::canonical(value, arena)?),
            _ => value.normalized(),
        };
        write_value(value, &mut out);
    }
    Ok(out.finish())
}

/// The values of a [`key`].
pub(crate) fn read_key<'a>(key: &'a [u8], values: &mut [Value<'a>]) -> Result<(), Failure> {
    match (key, values) {
        ([PACKED_KEY, packed @ ..], values) => unpack(packed, values).map(drop),
        (text, [value]) => Value::from_utf8(Some(text), "the key").map(|text| *value = text),
        _ => Err(Failure::damaged()),
    }
}

/// A key for a topic that others read: one value as its text, several as a JSON array. Unlike with [`key`],
/// the number 1 and the text "1" have the same.
pub(crate) fn record_key<'a>(
    values: &[Value<'a>],
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    let text = match *values {
        [Value::Null] => return Ok(None),
        [Value::Text(text)] => text,
        // Only times have quotes, and they have no escapes.
        [value] => jsonb::canonical(value, arena)?.trim_matches('"'),
        _ => {
            let mut out = arena.row_writer();
            out.push('[');
            for &value in values {
                out.separate();
                jsonb::write(value, Style::Key, &mut out, arena)?;
            }
            out.push(']');
            out.finish()?
        }
    };
    Ok(Some(text.as_bytes()))
}

/// Appends bytes that sort as [`Value::total_cmp`] does. None is a prefix of another, so the bytes of several
/// columns can follow each other.
pub(crate) fn write_sort_key(
    value: Value<'_>,
    is_descending: bool,
    nulls_first: bool,
    out: &mut Vec<u8>,
) {
    let signed = |number: i128| (number as u128 ^ 1 << 127).to_be_bytes();
    let start = out.len();
    out.push(value.rank());
    match value {
        Value::Null => return out[start] = if nulls_first { 0 } else { u8::MAX },
        Value::Bool(value) => out.push(value.into()),
        Value::Number(number) => {
            let exponent = i64::from(number.digits() - number.scale() + 1000) * number.signum();
            out.extend(((exponent + 2000) as u16).to_be_bytes());
            let padding = 10_i128.pow((DIGITS_MAX - number.digits()) as u32);
            out.extend(signed(number.coefficient() * padding));
        }
        Value::Text(text) | Value::Json(text) => {
            // UTF-8 has no byte 0xff, which leaves 0 for the end.
            out.extend(text.bytes().map(|byte| byte + 1));
            out.push(0);
        }
        Value::Instant(micros) | Value::Local(micros) => out.extend(signed(micros.into())),
        Value::Date(days) => out.extend(signed(days.into())),
        Value::Interval(interval) => out.extend(signed(interval.length())),
    }
    if is_descending {
        for byte in &mut out[start..] {
            *byte = !*byte;
        }
    }
}

/// Appends a packed value.
#[inline(always)]
#[expect(clippy::inline_always, reason = "a call costs more than writing a NULL or a boolean")]
pub(crate) fn write_value(value: Value<'_>, out: &mut Vec<u8>) {
    let mut write = |tag: u8, integers: &[i128]| {
        out.push(tag);
        for &integer in integers {
            write_integer(integer, out);
        }
    };
    match value {
        Value::Null => out.push(0),
        Value::Bool(value) => out.push(1 + u8::from(value)),
        Value::Number(number) => write(3, &[number.scale().into(), number.coefficient()]),
        Value::Text(text) | Value::Json(text) => {
            write(if matches!(value, Value::Text(_)) { 4 } else { 9 }, &[text.len() as i128]);
            out.extend_from_slice(text.as_bytes());
        }
        Value::Instant(micros) => write(5, &[micros.into()]),
        Value::Local(micros) => write(6, &[micros.into()]),
        Value::Date(days) => write(7, &[days.into()]),
        Value::Interval(it) => write(8, &[it.months.into(), it.days.into(), it.micros.into()]),
    }
}

/// Appends a packed text that consists of these pieces.
pub(crate) fn write_text<'a>(pieces: impl Iterator<Item = &'a str> + Clone, out: &mut Vec<u8>) {
    out.push(4);
    write_integer(pieces.clone().map(str::len).sum::<usize>() as i128, out);
    pieces.for_each(|piece| out.extend_from_slice(piece.as_bytes()));
}

/// Reads a packed value, and advances. `None` if the bytes are damaged.
#[inline(always)]
#[expect(clippy::inline_always, reason = "the value is then built in its slot, and not copied")]
pub(crate) fn read_value<'a>(bytes: &mut &'a [u8]) -> Option<Value<'a>> {
    let text = |bytes: &mut &'a [u8]| {
        let length = read_integer(bytes)?;
        simdutf8::basic::from_utf8(bytes.split_off(..length)?).ok()
    };
    let micros = |bytes: &mut &[u8]| read_integer(bytes).filter(|micros| time::is_valid(*micros));
    Some(match bytes.split_off_first()? {
        0 => Value::Null,
        1 => Value::Bool(false),
        2 => Value::Bool(true),
        3 => {
            let scale = read_integer(bytes)?;
            Value::Number(Decimal::new(read_integer(bytes)?, scale)?)
        }
        4 => Value::Text(text(bytes)?),
        5 => Value::Instant(micros(bytes)?),
        6 => Value::Local(micros(bytes)?),
        7 => Value::date(time::checked(read_integer::<i64>(bytes)?.checked_mul(DAY)).ok()?),
        8 => Value::Interval(Interval {
            months: read_integer(bytes)?,
            days: read_integer(bytes)?,
            micros: read_integer(bytes)?,
        }),
        9 => Value::Json(
            text(bytes).filter(|it| it.starts_with(['[', '{']) && it.ends_with([']', '}']))?,
        ),
        _ => return None,
    })
}

#[inline]
pub(crate) fn write_integer(integer: i128, out: &mut Vec<u8>) {
    let mut rest = (integer << 1 ^ integer >> 127) as u128;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[inline]
pub(crate) fn read_integer<T: TryFrom<i128>>(bytes: &mut &[u8]) -> Option<T> {
    // Nine bytes have 63 bits.
    let mut zigzag = 0_i64;
    for (at, &byte) in bytes.iter().take(9).enumerate() {
        zigzag |= i64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            *bytes = &bytes[at + 1..];
            return i128::from(zigzag >> 1 ^ -(zigzag & 1)).try_into().ok();
        }
    }
    read_long_integer(bytes)?.try_into().ok()
}

#[cold]
fn read_long_integer(bytes: &mut &[u8]) -> Option<i128> {
    let mut zigzag = 0_u128;
    for shift in (0..128).step_by(7) {
        let byte = *bytes.split_off_first()?;
        zigzag |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1) as i128 ^ -((zigzag & 1) as i128));
        }
    }
    None
}
