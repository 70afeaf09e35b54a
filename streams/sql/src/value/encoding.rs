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
use super::decimal::{DIGITS_MAX, Decimal, POWERS};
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
#[inline]
pub(crate) fn key<'a>(values: &[Value<'a>], arena: &'a Arena) -> Result<&'a [u8], Failure> {
    if let [Value::Text(text)] = values {
        return Ok(text.as_bytes());
    }
    let mut out = arena.buffer();
    write_packed_key(values, arena, &mut out)?;
    Ok(out.finish())
}

/// Appends a [`key`] in the form for several values. No such key is a prefix of another with as many values.
#[inline]
pub(crate) fn write_packed_key<'a>(
    values: &[Value<'a>],
    arena: &'a Arena,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    out.push(PACKED_KEY);
    for &value in values {
        arena.charge(value.size())?;
        let value = match value {
            Value::Json(_) => Value::Json(jsonb::canonical(value, arena)?),
            _ => value.normalized(),
        };
        write_value(value, out);
    }
    Ok(())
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
            let digits = number.digits();
            let exponent = i64::from(digits - number.scale() + 1000) * number.signum();
            out.extend(((exponent + 2000) as u16).to_be_bytes());
            let padding = POWERS[(DIGITS_MAX - digits) as usize];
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
    match value {
        Value::Null => out.push(0),
        Value::Bool(value) => out.push(1 + u8::from(value)),
        Value::Number(number) if number.scale() == 0 => {
            out.extend_from_slice(&[3, 0]);
            write_integer(number.coefficient(), out);
        }
        Value::Number(number) => {
            write_tagged(3, &[number.scale().into(), number.coefficient()], out);
        }
        Value::Text(text) | Value::Json(text) => {
            out.push(if matches!(value, Value::Text(_)) { 4 } else { 9 });
            write_integer(text.len() as i128, out);
            out.extend_from_slice(text.as_bytes());
        }
        Value::Instant(micros) => write_tagged(5, &[micros.into()], out),
        Value::Local(micros) => write_tagged(6, &[micros.into()], out),
        Value::Date(days) => write_tagged(7, &[days.into()], out),
        Value::Interval(it) => {
            write_tagged(8, &[it.months.into(), it.days.into(), it.micros.into()], out);
        }
    }
}

fn write_tagged(tag: u8, integers: &[i128], out: &mut Vec<u8>) {
    out.push(tag);
    for &integer in integers {
        write_integer(integer, out);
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
            if let [0, rest @ ..] = *bytes
                && let Some((integer, rest)) = split_short_integer(rest)
            {
                *bytes = rest;
                return Some(Value::integer(integer));
            }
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

/// The bit of each byte of a varint that says whether another byte follows.
const CONTINUES: u32 = 0x8080_8080;

/// Appends a zigzag varint. Up to four bytes take no loop, whose length the CPU could not predict.
#[inline]
pub(crate) fn write_integer(integer: i128, out: &mut Vec<u8>) {
    if !(0..1 << 27).contains(&integer) {
        return write_long_integer(integer, out);
    }
    let zigzag = (integer as u32) << 1;
    let halves = (zigzag & 0x3fff) | ((zigzag & 0xfff_c000) << 2);
    let word = (halves & 0x007f_007f) | ((halves & 0x3f80_3f80) << 1);
    let last = (word | 1).ilog2() / 8;
    let start = out.len();
    out.extend_from_slice(&(word | (CONTINUES & ((1 << (8 * last)) - 1))).to_le_bytes());
    out.truncate(start + last as usize + 1);
}

fn write_long_integer(integer: i128, out: &mut Vec<u8>) {
    let mut rest = (integer << 1 ^ integer >> 127) as u128;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[inline]
pub(crate) fn read_integer<T: TryFrom<i128>>(bytes: &mut &[u8]) -> Option<T> {
    let Some((integer, rest)) = split_short_integer(bytes) else {
        let (integer, rest) = split_integer(bytes)?;
        *bytes = rest;
        return integer.try_into().ok();
    };
    *bytes = rest;
    i128::from(integer).try_into().ok()
}

/// A varint of at most 63 bits, and the bytes after it.
#[inline(always)]
#[expect(clippy::inline_always, reason = "a call costs more than reading a few bytes")]
fn split_short_integer(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let mut zigzag = 0_i64;
    // A loop with a constant bound is unrolled.
    for at in 0..9 {
        let byte = *bytes.get(at)?;
        zigzag |= i64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Some((zigzag >> 1 ^ -(zigzag & 1), &bytes[at + 1..]));
        }
    }
    None
}

#[cold]
fn split_integer(mut bytes: &[u8]) -> Option<(i128, &[u8])> {
    let mut zigzag = 0_u128;
    for shift in (0..128).step_by(7) {
        let byte = *bytes.split_off_first()?;
        zigzag |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(((zigzag >> 1) as i128 ^ -((zigzag & 1) as i128), bytes));
        }
    }
    None
}
