//! The types that a value can be cast to.

use std::fmt;

use super::Outcome;
use crate::ast::TypeName;
use crate::error::{SqlError, SqlState, closest};
use crate::value::time::{self, Written};
use crate::value::{Arena, DIGITS_MAX, Decimal, Failure, Rounding, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Bool,
    /// With this many bits.
    Integer(u32),
    /// With its precision and scale.
    Decimal(Option<(i32, i32)>),
    /// With the most characters.
    Text(Option<usize>),
    Instant,
    Local,
    Date,
    Interval,
    Json,
}

/// The first name of each type is the canonical one.
const TYPES: &[(Type, &[&str])] = &[
    (Type::Bool, &["boolean", "bool"]),
    (Type::Integer(16), &["smallint", "int2"]),
    (Type::Integer(32), &["integer", "int", "int4"]),
    (Type::Integer(64), &["bigint", "int8"]),
    (Type::Decimal(None), &["decimal", "numeric", "dec"]),
    (Type::Decimal(None), &["double precision", "double", "float", "float8", "float4", "real"]),
    (Type::Text(None), &["text", "varchar", "character varying", "string"]),
    (Type::Instant, &["timestamptz", "timestamp with time zone"]),
    (Type::Local, &["timestamp", "timestamp without time zone"]),
    (Type::Date, &["date"]),
    (Type::Interval, &["interval"]),
    (Type::Json, &["jsonb", "json"]),
];

impl Type {
    pub(crate) fn named(written: &TypeName) -> Result<Self, SqlError> {
        let name = &*written.name.text;
        let span = written.name.span;
        let Some((found, names)) = TYPES.iter().find(|(_, names)| names.contains(&name)) else {
            let names = TYPES.iter().flat_map(|(_, names)| names.iter().copied());
            let help = closest(name, names).map_or_else(
                || {
                    "write text, decimal, integer, boolean, timestamptz, date, interval or jsonb"
                        .into()
                },
                |near| format!("did you mean {near}?"),
            );
            return Err(SqlError::new(span, format_args!("there is no type {name}"), help)
                .with_state(SqlState::UndefinedObject));
        };
        let decimal = |precision: u32, scale: u32| {
            if !(1..=DIGITS_MAX as u32).contains(&precision) || scale > precision {
                let message = format!("a decimal has 1 to {DIGITS_MAX} digits, its scale included");
                return Err(SqlError::new(span, message, "write decimal(12, 2), or just decimal"));
            }
            Ok(Self::Decimal(Some((precision as i32, scale as i32))))
        };
        match (names[0], &*written.args) {
            (_, []) => Ok(*found),
            ("decimal", [precision]) => decimal(*precision, 0),
            ("decimal", [precision, scale]) => decimal(*precision, *scale),
            ("text", [length]) if *length > 0 => Ok(Self::Text(Some(*length as usize))),
            _ => {
                let message = format!("the type {name} does not take these arguments");
                Err(SqlError::new(span, message, format_args!("write just {name}")))
            }
        }
    }

    /// Casts each element of an array.
    pub(super) fn cast_elements<'a>(self, array: Value<'a>, arena: &'a Arena) -> Outcome<'a> {
        let mut texts = Vec::new();
        for element in array.elements(arena)? {
            let mut element = element?;
            // An element is JSON already, so a string must not be parsed again.
            if !element.is_null() && self != Self::Json {
                element = self.cast(element, false, arena)?;
            }
            texts.push(element.to_json(arena)?);
        }
        Ok(Value::Json(arena.text(&format!("[{}]", texts.join(",")))))
    }

    /// Casts a value that is not NULL. With `is_try`, one that does not fit becomes NULL.
    pub(crate) fn cast<'a>(self, value: Value<'a>, is_try: bool, arena: &'a Arena) -> Outcome<'a> {
        let cast = match (self, value) {
            (Self::Text(length), _) => value.to_text(arena)?.map(|text| {
                let end = length.and_then(|length| text.char_indices().nth(length));
                Value::Text(end.map_or(text, |(end, _)| &text[..end]))
            }),
            (Self::Json, Value::Text(text)) => Value::parse_json(text.as_bytes(), arena).ok(),
            (Self::Json, _) => Some(value),
            (Self::Bool, _) => to_bool(value).map(Value::Bool),
            (Self::Integer(bits), _) => to_integer(value, bits).map(Value::integer),
            (Self::Decimal(digits), _) => to_decimal(value, digits).map(Value::Number),
            (Self::Interval, _) => value.to_interval().map(Value::Interval),
            (Self::Instant, _) => value.to_time().filter(|it| matches!(it, Value::Instant(_))),
            (Self::Local, _) => clock(value, Written::local).map(Value::Local),
            (Self::Date, _) => clock(value, |written| written.midnight).map(Value::date),
        };
        // Running out of work is not a property of the value, so `try_cast` must not hide it.
        arena.charge(0)?;
        match (cast, self, value) {
            (Some(cast), ..) => Ok(cast),
            _ if is_try => Ok(Value::Null),
            (_, Self::Instant, _) if value.to_time().is_some() => Err(Failure::no_offset()),
            (_, Self::Instant | Self::Local | Self::Date, Value::Number(_)) => {
                Err(Failure::new("a number is not a time: write to_timestamp(seconds)"))
            }
            (_, Self::Integer(_) | Self::Decimal(_), Value::Number(_)) => {
                Err(Failure::new(format_args!("the number is out of range for {self}")))
            }
            (_, _, Value::Text(_)) => {
                Err(Failure::new(format_args!("the text is not a valid {self}")))
            }
            _ => Err(Failure::new(format_args!("cannot cast {} to {self}", value.described()))),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decimal(Some((precision, scale))) => write!(f, "decimal({precision}, {scale})"),
            Self::Text(Some(length)) => write!(f, "varchar({length})"),
            _ => f.write_str(
                TYPES.iter().find(|(it, _)| it == self).map_or("", |(_, names)| names[0]),
            ),
        }
    }
}

pub(crate) fn to_bool(value: Value<'_>) -> Option<bool> {
    match value {
        Value::Bool(value) => Some(value),
        Value::Number(number) => Some(number.to_i64()? != 0),
        Value::Text(text) => {
            // As in PostgreSQL, an unambiguous start of a word is enough.
            let text = text.trim_ascii();
            let starts = |word: &&str| {
                word.get(..text.len()).is_some_and(|it| it.eq_ignore_ascii_case(text))
            };
            let is_true = ["true", "yes", "on", "1"].iter().any(starts);
            (is_true != ["false", "no", "off", "0"].iter().any(starts)).then_some(is_true)
        }
        _ => None,
    }
}

fn to_integer(value: Value<'_>, bits: u32) -> Option<i64> {
    let integer = match value {
        Value::Bool(value) => value.into(),
        Value::Number(number) => number.rounded(0, Rounding::HalfAwayFromZero)?.to_i64()?,
        Value::Text(text) => text.trim_ascii().parse().ok()?,
        _ => return None,
    };
    matches!(integer >> (bits - 1), 0 | -1).then_some(integer)
}

fn to_decimal(value: Value<'_>, digits: Option<(i32, i32)>) -> Option<Decimal> {
    let number = match value {
        Value::Number(number) => number,
        Value::Text(text) => Decimal::parse(text.trim_ascii())?,
        _ => return None,
    };
    let Some((precision, scale)) = digits else { return Some(number) };
    let rounded = number.rounded(scale, Rounding::HalfAwayFromZero)?;
    (rounded.scale() == scale && rounded.digits() <= precision).then_some(rounded)
}

/// The time on a text's own clock, whatever its offset, as in PostgreSQL. That of an instant is UTC.
fn clock(value: Value<'_>, part: fn(Written) -> i64) -> Option<i64> {
    match value {
        Value::Text(text) => Written::parse(text).map(part).filter(|it| time::is_valid(*it)),
        _ => value.micros(),
    }
}
