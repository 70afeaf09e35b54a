//! Values: numbers, times and JSON, and rows and keys as bytes.
//!
//! A topic need not have a schema, so types belong to values and not to columns. A value borrows from the
//! record, or from the [`Arena`] of that record. Nothing here converts between text and numbers on its own:
//! what does not fit is a [`Failure`], which rejects the record.

mod arena;
pub(crate) mod array;
mod cutoff;
mod decimal;
pub(crate) mod encoding;
mod interval;
pub(crate) mod json;
pub(crate) mod jsonb;
mod row;
#[cfg(test)]
mod tests;
pub(crate) mod time;
pub(crate) mod topic_key;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use vltava_streams::Reject;

use crate::error::SqlState;

pub use arena::free_thread_buffers;
pub(crate) use arena::{Arena, Writer, with_arena};
pub(crate) use cutoff::Cutoff;
pub(crate) use decimal::{DIGITS_MAX, Decimal, Rounding, Wide};
pub(crate) use encoding::{
    key, read_key, read_value, record_key, write_sort_key, write_text, write_value,
};
pub(crate) use interval::{Interval, Unit};
use json::Members;
pub(crate) use row::{Fields, RowWriter, check_unique};
use time::{Civil, DAY};

/// A value. `==` compares the representation; SQL's comparisons are [`Value::compare`] and [`Value::equals`].
#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(u64)] // With a shorter tag, a value is copied in unaligned pieces.
pub(crate) enum Value<'a> {
    /// Also a missing field, and JSON's `null`.
    Null,
    Bool(bool),
    Number(Decimal),
    Text(&'a str),
    /// `timestamptz`: microseconds since 1970.
    Instant(i64),
    /// `timestamp`: microseconds since 1970 on some local clock.
    Local(i64),
    /// Days since 1970.
    Date(i32),
    Interval(Interval),
    /// The valid text of an array or an object.
    Json(&'a str),
}

impl<'a> Value<'a> {
    pub(crate) fn integer(number: i64) -> Self {
        Self::Number(number.into())
    }

    /// The day of a time.
    pub(crate) fn date(micros: i64) -> Self {
        Self::Date(micros.div_euclid(DAY) as i32)
    }

    /// An instant, or NULL outside of the years 1 to 9999.
    pub(crate) fn from_millis(millis: i64) -> Self {
        let micros = millis.checked_mul(1000).filter(|micros| time::is_valid(*micros));
        micros.map_or(Self::Null, Self::Instant)
    }

    /// A text or NULL. `what` names the bytes in the failure.
    pub(crate) fn from_utf8(bytes: Option<&'a [u8]>, what: &str) -> Result<Self, Failure> {
        let text = bytes.map(str::from_utf8).transpose();
        let text = text.map_err(|_| Failure::new(format_args!("{what} is not UTF-8")))?;
        Ok(text.map_or(Self::Null, Self::Text))
    }

    pub(crate) fn parse_json(bytes: &'a [u8], arena: &'a Arena) -> Result<Self, Failure> {
        json::parse(json::trimmed(bytes)?, arena)
    }

    pub(crate) fn is_null(self) -> bool {
        matches!(self, Self::Null)
    }

    pub(crate) fn is_object(self) -> bool {
        matches!(self, Self::Json(text) if text.starts_with('{'))
    }

    pub(crate) fn is_array(self) -> bool {
        matches!(self, Self::Json(text) if text.starts_with('['))
    }

    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "text",
            Self::Instant(_) => "timestamptz",
            Self::Local(_) => "timestamp",
            Self::Date(_) => "date",
            Self::Interval(_) => "interval",
            Self::Json(_) if self.is_array() => "array",
            Self::Json(_) => "object",
        }
    }

    /// The type for a sentence: `text`, `a number`, `an array`.
    pub(crate) fn described(self) -> String {
        let name = self.type_name();
        match self {
            Self::Null | Self::Text(_) => name.to_owned(),
            Self::Interval(_) | Self::Json(_) => format!("an {name}"),
            _ => format!("a {name}"),
        }
    }

    /// The work of reading it once.
    #[inline]
    pub(crate) fn size(self) -> usize {
        match self {
            Self::Text(text) | Self::Json(text) => 16 + text.len(),
            _ => 16,
        }
    }

    /// JSON has no type for times, so a text is read as one wherever only a time makes sense.
    #[inline]
    pub(crate) fn to_time(self) -> Option<Self> {
        match self {
            Self::Instant(_) | Self::Local(_) | Self::Date(_) => Some(self),
            Self::Text(text) => time::parse(text),
            _ => None,
        }
    }

    /// Whether it is the text of an instant, exactly as a pipeline writes it. Such texts have the same order
    /// as their instants.
    pub(crate) fn is_written_instant(self, arena: &'a Arena) -> bool {
        let (Self::Text(text), Some(instant @ Self::Instant(_))) = (self, self.to_time()) else {
            return false;
        };
        instant.to_json(arena).is_ok_and(|json| json.trim_matches('"') == text)
    }

    /// Like [`Value::to_time`], for intervals.
    pub(crate) fn to_interval(self) -> Option<Interval> {
        match self {
            Self::Interval(interval) => Some(interval),
            Self::Text(text) => Interval::parse(text),
            _ => None,
        }
    }

    /// The microseconds of a time or a date.
    pub(crate) fn micros(self) -> Option<i64> {
        match self {
            Self::Instant(micros) | Self::Local(micros) => Some(micros),
            Self::Date(days) => Some(i64::from(days) * DAY),
            _ => None,
        }
    }

    /// A record's time: from an instant, a text with an offset, or a number of milliseconds.
    pub(crate) fn to_millis(self) -> Result<i64, Failure> {
        if let Self::Number(number) = self {
            let millis = number.rounded(0, Rounding::Floor).and_then(Decimal::to_i64);
            return Ok(time::checked(millis.and_then(|it| it.checked_mul(1000)))? / 1000);
        }
        match self.to_time() {
            Some(Self::Instant(micros)) => Ok(micros.div_euclid(1000)),
            Some(_) => Err(Failure::no_offset()),
            None => Err(Failure::new(format_args!(
                "the time is {}, and not like 2026-01-31T10:00:00Z",
                self.described()
            ))),
        }
    }

    /// The microseconds that [`Self::to_millis`] drops.
    pub(crate) fn micros_in_millisecond(self) -> u16 {
        let micros = match (self, self.to_time()) {
            (Self::Number(millis), _) => {
                millis.rounded(3, Rounding::Floor).map_or(0, Decimal::coefficient)
            }
            (_, Some(Self::Instant(micros))) => micros.into(),
            _ => 0,
        };
        micros.rem_euclid(1000) as u16
    }

    /// The cast to text.
    pub(crate) fn to_text(self, arena: &'a Arena) -> Result<Option<&'a str>, Failure> {
        let mut out = match self {
            Self::Null => return Ok(None),
            Self::Text(text) => return Ok(Some(text)),
            _ => arena.writer(),
        };
        match self {
            Self::Json(_) => jsonb::write(self, jsonb::Style::Text, &mut out, arena)?,
            Self::Bool(_) | Self::Number(_) => self.write_json(&mut out),
            _ => self.write_time(' ', "+00", &mut out),
        }
        out.finish().map(Some)
    }

    pub(crate) fn to_json(self, arena: &'a Arena) -> Result<&'a str, Failure> {
        let mut out = arena.row_writer();
        self.write_json(&mut out);
        out.finish()
    }

    /// As PostgreSQL's `to_json` writes it.
    #[inline]
    pub(crate) fn write_json(self, out: &mut Writer<'_>) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(value) => out.push_str(if value { "true" } else { "false" }),
            Self::Number(number) => number.write(out).expect("the writer does not fail"),
            Self::Text(text) => json::write_string(text, out),
            Self::Json(text) => out.push_str(text),
            _ => {
                out.push('"');
                self.write_time('T', "+00:00", out);
                out.push('"');
            }
        }
    }

    fn write_time(self, separator: char, utc: &str, out: &mut Writer<'_>) {
        if let Self::Interval(interval) = self {
            interval.write(out);
        }
        let Some(civil) = self.micros().map(Civil::of) else { return };
        time::write_date(civil, out);
        if !matches!(self, Self::Date(_)) {
            out.push(separator);
            time::write_clock(civil.time as u64, out);
        }
        if matches!(self, Self::Instant(_)) {
            out.push_str(utc);
        }
    }

    /// The same representation for equal scalars.
    #[inline]
    fn normalized(self) -> Self {
        match self {
            Self::Number(number) => Self::Number(number.trimmed()),
            Self::Interval(interval) => {
                let length = interval.length();
                let day = i128::from(DAY);
                let days = i32::try_from(length / day);
                let micros = (length % day) as i64;
                Self::Interval(days.map_or(interval, |days| Interval { months: 0, days, micros }))
            }
            _ => self,
        }
    }

    /// Whether reading it back from a [`key`] gives the same representation.
    #[inline]
    pub(crate) fn is_normalized(self) -> bool {
        match self {
            Self::Number(number) => number.trimmed().scale() == number.scale(),
            Self::Interval(_) => self.normalized() == self,
            Self::Json(text) => with_arena(|arena| {
                jsonb::canonical(Value::Json(text), arena).is_ok_and(|it| it == text)
            }),
            _ => true,
        }
    }

    /// SQL's `<`, `>` and so on: `None` if a value is NULL. Texts compare by their bytes.
    #[inline]
    pub(crate) fn compare(self, other: Value<'_>) -> Result<Option<Ordering>, Failure> {
        Ok(Some(match (self, other) {
            (Self::Number(a), Value::Number(b)) => a.cmp(&b),
            (Self::Text(a), Value::Text(b)) => a.cmp(b),
            (Self::Null, _) | (_, Value::Null) => return Ok(None),
            (Self::Bool(a), Value::Bool(b)) => a.cmp(&b),
            _ => self.compare_times(other)?,
        }))
    }

    fn compare_times(self, other: Value<'_>) -> Result<Ordering, Failure> {
        if let Some((a, b)) = self.on_one_clock(other)? {
            return Ok(a.cmp(&b));
        }
        match (self.to_interval(), other.to_interval()) {
            (Some(a), Some(b)) => Ok(a.length().cmp(&b.length())),
            _ => Err(Failure::mismatch("compare", self, other)),
        }
    }

    /// The microseconds of two times. Fails if only one of them is an instant.
    pub(crate) fn on_one_clock(self, other: Value<'_>) -> Result<Option<(i64, i64)>, Failure> {
        let (Some(a), Some(b)) = (self.to_time(), other.to_time()) else { return Ok(None) };
        if matches!(a, Self::Instant(_)) != matches!(b, Value::Instant(_)) {
            return Err(Failure::no_offset());
        }
        Ok(a.micros().zip(b.micros()))
    }

    /// SQL's `=`, which also takes arrays and objects.
    #[inline]
    pub(crate) fn equals(self, other: Self, arena: &'a Arena) -> Result<Option<bool>, Failure> {
        Ok(match (self, other) {
            (Self::Text(a), Self::Text(b)) => Some(a == b),
            (Self::Json(_), Self::Json(_)) => {
                Some(jsonb::canonical(self, arena)? == jsonb::canonical(other, arena)?)
            }
            _ => self.compare(other)?.map(Ordering::is_eq),
        })
    }

    /// The place of its type in [`Value::total_cmp`].
    pub(crate) fn rank(self) -> u8 {
        match self {
            Self::Bool(_) => 1,
            Self::Number(_) => 2,
            Self::Text(_) => 3,
            Self::Date(_) => 4,
            Self::Local(_) => 5,
            Self::Instant(_) => 6,
            Self::Interval(_) => 7,
            Self::Json(_) => 8,
            Self::Null => 9,
        }
    }

    /// An order of all values: by type, then by value. NULL is last.
    pub(crate) fn total_cmp(self, other: Value<'_>) -> Ordering {
        self.rank().cmp(&other.rank()).then_with(|| match (self, other) {
            (Self::Json(a), Value::Json(b)) => a.cmp(b),
            _ => self.compare(other).ok().flatten().unwrap_or(Ordering::Equal),
        })
    }

    /// The members of an array (`[`) or an object (`{`). NULL has none.
    pub(crate) fn members(self, bracket: char, arena: &Arena) -> Result<Members<'a>, Failure> {
        arena.charge(self.size())?;
        match self {
            Self::Json(text) if text.starts_with(bracket) => Ok(Members::of(text)),
            Self::Null => Ok(Members::of("[]")),
            _ => {
                let wanted = if bracket == '[' { "an array" } else { "an object" };
                Err(Failure::new(format_args!("{} is not {wanted}", self.described())))
            }
        }
    }

    /// `value.name`, with the rules of a record's own fields.
    pub(crate) fn field(self, name: &str, arena: &'a Arena) -> Result<Self, Failure> {
        let mut found = None;
        let mut similar = false;
        for member in self.members('{', arena)? {
            let member = member?;
            let other = member.name(arena)?;
            if other == name && found.replace(member).is_some() {
                return Err(Failure::duplicate(name));
            }
            similar |= other.eq_ignore_ascii_case(name);
        }
        if let (None, true, Self::Json(object)) = (found, similar, self) {
            row::check_case(object, name, &|_| false, arena)?;
        }
        found.map_or(Ok(Self::Null), |member| member.value(arena))
    }

    /// The elements of an array. NULL has none.
    pub(crate) fn elements(
        self,
        arena: &'a Arena,
    ) -> Result<impl Iterator<Item = Result<Value<'a>, Failure>>, Failure> {
        Ok(self.members('[', arena)?.map(move |member| member?.value(arena)))
    }

    /// The fields of an object. NULL has none.
    pub(crate) fn entries(
        self,
        arena: &'a Arena,
    ) -> Result<impl Iterator<Item = Result<(&'a str, Value<'a>), Failure>>, Failure> {
        Ok(self.members('{', arena)?.map(move |member| {
            let member = member?;
            Ok((member.name(arena)?, member.value(arena)?))
        }))
    }
}

/// A value that outlives its record.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OwnedValue {
    Plain(Value<'static>),
    Text(Arc<str>),
    Json(Arc<str>),
}

impl OwnedValue {
    pub(crate) fn new(value: Value<'_>) -> Self {
        Self::Plain(match value {
            Value::Text(text) => return Self::Text(text.into()),
            Value::Json(text) => return Self::Json(text.into()),
            Value::Null => Value::Null,
            Value::Bool(value) => Value::Bool(value),
            Value::Number(number) => Value::Number(number),
            Value::Instant(micros) => Value::Instant(micros),
            Value::Local(micros) => Value::Local(micros),
            Value::Date(days) => Value::Date(days),
            Value::Interval(interval) => Value::Interval(interval),
        })
    }

    #[inline]
    pub(crate) fn get(&self) -> Value<'_> {
        match self {
            Self::Plain(value) => *value,
            Self::Text(text) => Value::Text(text),
            Self::Json(text) => Value::Json(text),
        }
    }
}

/// Why a record is rejected. The reason names fields and types, but no values: those may be confidential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure(Box<Cause>);

/// It is boxed, so that small results are returned in registers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cause {
    reason: String,
    is_mismatch: bool,
}

impl Failure {
    #[cold]
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self(Box::new(Cause { reason: reason.to_string(), is_mismatch: false }))
    }

    pub(crate) fn state(&self) -> SqlState {
        SqlState::of_failure(&self.0.reason)
    }

    /// Whether the types of two operands do not fit together.
    pub(crate) fn is_mismatch(&self) -> bool {
        self.0.is_mismatch
    }

    /// Adds the field or the expression in which it happened.
    #[cold]
    pub(crate) fn within(self, place: &str) -> Self {
        Self::new(format_args!("{place}: {self}"))
    }

    #[cold]
    pub(crate) fn mismatch(verb: &str, left: Value<'_>, right: Value<'_>) -> Self {
        let (left, right) = (left.described(), right.described());
        Self(Box::new(Cause {
            reason: format!("cannot {verb} {left} and {right}"),
            is_mismatch: true,
        }))
    }

    pub(crate) fn overflow() -> Self {
        Self::new(format_args!("a number has more than {DIGITS_MAX} digits"))
    }

    pub(crate) fn no_offset() -> Self {
        Self::new(
            "a time without an offset is not an instant: add one, or write AT TIME ZONE 'UTC'",
        )
    }

    fn duplicate(name: &str) -> Self {
        let name = name[..name.floor_char_boundary(64)].escape_debug();
        Self::new(format_args!("the field {name} occurs twice"))
    }

    pub(crate) fn exhausted() -> Self {
        Self::new("the record takes too much work")
    }

    pub(crate) fn damaged() -> Self {
        Self::new("a stored row is damaged")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.reason)
    }
}

impl From<Failure> for Reject {
    fn from(failure: Failure) -> Self {
        Self::new(failure.0.reason)
    }
}
