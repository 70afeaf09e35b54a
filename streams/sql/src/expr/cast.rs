//! The types that a value can be cast to.

use std::fmt;

use super::Outcome;
use crate::ast::TypeName;
use crate::error::{SqlError, SqlState, closest};
use crate::value::array::{quoted_element, text_elements};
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
    /// Its values are texts in lower case, with four dashes.
    Uuid,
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
    (Type::Uuid, &["uuid"]),
];

impl Type {
    pub(crate) fn named(written: &TypeName) -> Result<Self, SqlError> {
        let name = &*written.name.text;
        let span = written.name.span;
        let Some((found, names)) = TYPES.iter().find(|(_, names)| names.contains(&name)) else {
            let names = TYPES.iter().flat_map(|(_, names)| names.iter().copied());
            if matches!(name, "char" | "character" | "time" | "timetz") {
                let help = "write text, which is the type of a column that is declared in this way";
                return Err(SqlError::new(span, format_args!("there is no cast to {name}"), help)
                    .with_state(SqlState::FeatureNotSupported));
            }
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

    /// Casts a value that is not NULL. With `is_try`, one that does not fit becomes NULL.
    pub(crate) fn cast<'a>(self, value: Value<'a>, is_try: bool, arena: &'a Arena) -> Outcome<'a> {
        let cast = match (self, value) {
            (Self::Text(length), _) => value.to_text(arena)?.map(|text| {
                let end = length.and_then(|length| text.char_indices().nth(length));
                Value::Text(end.map_or(text, |(end, _)| &text[..end]))
            }),
            (Self::Json, Value::Text(text)) => Value::parse_json(text.as_bytes(), arena).ok(),
            (Self::Json, _) => Some(value),
            (Self::Uuid, _) => to_uuid(value, arena).map(Value::Text),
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

/// A cast to a type, or to an array of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Cast {
    pub(crate) to: Type,
    pub(crate) is_array: bool,
    /// Whether the type of the value is known, so that PostgreSQL's rules apply. A time without an offset is
    /// then in UTC. That of a JSON field could be in any zone.
    pub(crate) is_typed: bool,
    /// Whether it fails instead of changing a value, as by rounding.
    is_exact: bool,
    /// The type of the elements, if the value is known to be an array.
    elements: Option<Type>,
    /// Whether the value is known to be `jsonb`, so that a text is a string of JSON.
    is_json: bool,
}

impl From<Type> for Cast {
    fn from(to: Type) -> Self {
        Self {
            to,
            is_array: false,
            is_typed: false,
            is_exact: false,
            elements: None,
            is_json: false,
        }
    }
}

impl Cast {
    pub(crate) fn named(written: &TypeName) -> Result<Self, SqlError> {
        let element = written.element();
        let to = Type::named(element.as_ref().unwrap_or(written))?;
        Ok(Self { is_array: element.is_some(), ..to.into() })
    }

    /// The same cast for values that are known to be results of another one.
    pub(crate) fn after(self, source: Self) -> Self {
        let is_json = source.to == Type::Json && !source.is_array;
        Self { is_typed: true, elements: source.is_array.then_some(source.to), is_json, ..self }
    }

    /// The same cast for values that were written with its type.
    pub(crate) fn exact(self) -> Self {
        Self { is_exact: true, ..self }
    }

    /// Whether it gives PostgreSQL's text of an array.
    pub(crate) fn prints_array(self) -> bool {
        self.elements.is_some() && !self.is_array && matches!(self.to, Type::Text(_))
    }

    /// Whether it gives the text of a value of JSON, in which a string has quotes.
    pub(crate) fn prints_json(self) -> bool {
        self.is_json && !self.is_array && matches!(self.to, Type::Text(_))
    }

    /// Casts a value that is not NULL. With `is_try`, one that does not fit becomes NULL.
    #[inline]
    pub(crate) fn apply<'a>(self, value: Value<'a>, is_try: bool, arena: &'a Arena) -> Outcome<'a> {
        if self.prints_array() {
            return self.to.cast(self.print(value, arena)?, is_try, arena);
        }
        if !self.is_array {
            return self.scalar(value, is_try, arena);
        }
        match self.array(value, arena) {
            Err(_) if is_try => arena.charge(0).map(|()| Value::Null),
            cast => cast,
        }
    }

    #[inline]
    fn scalar<'a>(self, value: Value<'a>, is_try: bool, arena: &'a Arena) -> Outcome<'a> {
        let value = match (self.to, value) {
            _ if !self.is_typed => value,
            (_, Value::Text(_)) if self.prints_json() => Value::Text(value.to_json(arena)?),
            (Type::Json, Value::Text(_)) if self.is_json => return Ok(value),
            (Type::Instant, _) => {
                value.to_time().and_then(Value::micros).map_or(value, Value::Instant)
            }
            // JSON has a time as a text. The cast parses that.
            (
                Type::Json,
                Value::Date(_) | Value::Local(_) | Value::Instant(_) | Value::Interval(_),
            ) => Value::Text(value.to_json(arena)?),
            // Such a text is valid, but may be out of range.
            (Type::Integer(_), Value::Text(text)) if text.trim_ascii().parse::<i128>().is_ok() => {
                Decimal::parse(text.trim_ascii()).map_or(value, Value::Number)
            }
            (Type::Decimal(Some(_)), Value::Text(text)) => {
                Decimal::parse(text.trim_ascii()).map_or(value, Value::Number)
            }
            _ => value,
        };
        let cast = self.to.cast(value, is_try, arena)?;
        if self.is_exact && !is_unchanged(value, cast) {
            return Err(Failure::new(format_args!(
                "the value was written with another type than {self}: rebuild the statement that has \
                 the old type"
            )));
        }
        Ok(cast)
    }

    /// The elements of an array, with the types that JSON lacks.
    fn elements<'a>(self, array: Value<'a>, arena: &'a Arena) -> Result<Vec<Value<'a>>, Failure> {
        let restore = |element: Value<'a>| match self.elements {
            Some(ty) if ty != Type::Json && !element.is_null() => ty.cast(element, false, arena),
            _ => Ok(element),
        };
        let each = array.elements(arena)?.map(|element| {
            arena.charge(size_of::<Value<'_>>())?;
            restore(element?)
        });
        each.collect()
    }

    /// The value is an array of JSON, its text, or PostgreSQL's text of an array.
    fn array<'a>(self, value: Value<'a>, arena: &'a Arena) -> Outcome<'a> {
        let invalid = || Failure::new("the text is not a valid array with one dimension");
        let (elements, are_texts) = match value {
            Value::Text(text) if text.starts_with('[') => {
                let array = Value::parse_json(text.as_bytes(), arena).map_err(|_| invalid())?;
                (self.elements(array, arena)?, false)
            }
            Value::Text(text) => {
                // Every other byte can be an element.
                arena.charge(text.len() * size_of::<Value<'_>>())?;
                let all = text_elements(text.as_bytes(), usize::MAX).ok_or_else(invalid)?;
                let value =
                    |bytes: Vec<u8>| Value::Text(arena.text(&String::from_utf8_lossy(&bytes)));
                (all.into_iter().map(|it| it.map_or(Value::Null, value)).collect(), true)
            }
            _ => (self.elements(value, arena)?, false),
        };
        let mut texts = Vec::new();
        for element in elements {
            // An element of JSON must not be parsed again.
            let cast = match element {
                Value::Null => element,
                _ if self.to == Type::Json && !are_texts => element,
                _ if element.is_array() => return Err(Failure::new("an array has one dimension")),
                _ => self.scalar(element, false, arena)?,
            };
            texts.push(cast.to_json(arena)?);
        }
        Ok(Value::Json(arena.text(&format!("[{}]", texts.join(",")))))
    }

    fn print<'a>(self, array: Value<'a>, arena: &'a Arena) -> Outcome<'a> {
        let mut texts = Vec::new();
        for element in self.elements(array, arena)? {
            texts.push(match element {
                Value::Bool(value) => if value { "t" } else { "f" }.into(),
                _ => element.to_text(arena)?.map_or("NULL".into(), quoted_element),
            });
        }
        Ok(Value::Text(arena.text(&format!("{{{}}}", texts.join(",")))))
    }
}

impl fmt::Display for Cast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.to, if self.is_array { "[]" } else { "" })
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

/// Whether the result of a cast has the value that a field of JSON had.
fn is_unchanged(field: Value<'_>, cast: Value<'_>) -> bool {
    match (field, cast) {
        (Value::Number(field), Value::Number(cast)) => field.cmp(&cast).is_eq(),
        (_, Value::Number(_) | Value::Bool(_)) => field.rank() == cast.rank(),
        (_, Value::Date(_) | Value::Local(_)) => {
            field.to_time().and_then(Value::micros) == cast.micros()
        }
        _ => true,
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

/// As in PostgreSQL, the digits may be in braces, and a dash may follow each four of them.
fn to_uuid<'a>(value: Value<'a>, arena: &'a Arena) -> Option<&'a str> {
    let Value::Text(text) = value else { return None };
    let inner = text.strip_prefix('{').and_then(|it| it.strip_suffix('}')).unwrap_or(text);
    let mut rest = inner.as_bytes();
    let mut normal = [b'-'; 36];
    for start in [0, 4, 9, 14, 19, 24, 28, 32] {
        if start > 0 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
        let digits = rest.split_off(..4).filter(|it| it.iter().all(u8::is_ascii_hexdigit))?;
        normal[start..start + 4].copy_from_slice(digits);
    }
    normal.make_ascii_lowercase();
    let normal = str::from_utf8(&normal).ok().filter(|_| rest.is_empty())?;
    Some(if normal == text { text } else { arena.text(normal) })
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
