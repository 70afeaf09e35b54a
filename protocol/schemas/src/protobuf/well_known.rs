//! The messages that stand for a value of their own.
//!
//! | message | JSON |
//! | --- | --- |
//! | `google.protobuf.Timestamp`, `google.type.Date`, `google.type.TimeOfDay` | ISO 8601 |
//! | `google.protobuf.Duration` | seconds: `"1.5s"` |
//! | `confluent.type.Decimal` | a number |
//! | `google.protobuf.Int32Value` and the other wrappers | the value |
//! | `google.protobuf.Struct`, `ListValue`, `Value` | any object, array or value |
//!
//! Those of the first three rows are objects like other messages if their fields are out of range, such as a
//! date without a year. Nothing is lost that way.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::civil::{Date, DateTime, Time};

use super::model::{Kind, Message, Model, Shape};
use super::scalar::Scalar::{self, Bool, Bytes, Double, Int32, Int64, Uint32};
use super::wire::Item;
use crate::decimal::{self, MAX_DIGITS, Misfit};
use crate::error::excerpt;
use crate::print::{self, EPOCH};
use crate::temporal::{Temporal, Unit};
use crate::tree::Json;
use crate::{DataError, Value};

const NANOS: i128 = 1_000_000_000;

/// The 10,000 years that a `Duration` may have.
const MAX_DURATION_SECONDS: u128 = 315_576_000_000;

/// How far the scale of a decimal may be from 0, for it to be a number in JSON.
const MAX_SCALE: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WellKnown {
    Scalar(Logical),
    /// The value of its only field: the wrappers, `Struct` and `ListValue`.
    Wrapper,
    /// The value of whichever field is set.
    Value,
}

/// A scalar that is made of up to four fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logical {
    Timestamp,
    Duration,
    Date,
    Time,
    Decimal,
}

impl WellKnown {
    /// A schema can define anything under these names, so the fields count too.
    pub(super) fn of(model: &Model, message: &Message) -> Option<Self> {
        let fields = &message.fields;
        let (logical, expected): (_, &[Scalar]) = match message.name.as_str() {
            "google.protobuf.Timestamp" => (Logical::Timestamp, &[Int64, Int32]),
            "google.protobuf.Duration" => (Logical::Duration, &[Int64, Int32]),
            "google.type.Date" => (Logical::Date, &[Int32; 3]),
            "google.type.TimeOfDay" => (Logical::Time, &[Int32; 4]),
            "confluent.type.Decimal" => (Logical::Decimal, &[Bytes, Uint32, Int32]),
            "google.protobuf.Value" => return is_value(model, message).then_some(Self::Value),
            name => {
                let name = name.strip_prefix("google.protobuf.")?;
                let wraps = matches!(&fields[..], [field] if field.shape != Shape::Optional);
                return (wraps && (name == "Struct" || name.ends_with("Value")))
                    .then_some(Self::Wrapper);
            }
        };
        let actual = fields.iter().map(|field| (field.number, field.kind, field.shape));
        let expected = (1..).zip(expected).map(|(n, s)| (n, Kind::Scalar(*s), Shape::Implicit));
        actual.eq(expected).then_some(Self::Scalar(logical))
    }
}

fn is_value(model: &Model, message: &Message) -> bool {
    let names = message.fields.iter().map(|field| model.type_name(field.kind));
    let [double, string, boolean] = [Double, Scalar::String, Bool].map(Scalar::name);
    let [null, object, list] =
        ["google.protobuf.NullValue", "google.protobuf.Struct", "google.protobuf.ListValue"];
    names.eq([null, double, string, boolean, object, list])
        && message.fields.iter().all(|field| field.oneof == Some(0))
}

/// The value of a [`Logical`] message.
#[derive(Clone, Copy)]
pub(super) enum Decoded<'a> {
    Timestamp(DateTime),
    Duration { nanos: i128 },
    Date(Date),
    Time(Time),
    Decimal { unscaled: &'a [u8], scale: i32 },
}

impl Logical {
    /// `None` if the fields are out of range.
    pub(super) fn decode<'a>(self, fields: &[Item; 4], payload: &'a [u8]) -> Option<Decoded<'a>> {
        let int = |index: usize| fields[index].bits as i32;
        let small = |index: usize| i8::try_from(int(index)).ok();
        let seconds = i128::from(fields[0].bits as i64);
        let nanos = i128::from(int(1));
        match self {
            Self::Timestamp if (0..NANOS).contains(&nanos) => {
                print::civil(seconds * NANOS + nanos).map(Decoded::Timestamp)
            }
            Self::Duration if nanos.abs() < NANOS && seconds * nanos >= 0 => {
                let duration = Decoded::Duration { nanos: seconds * NANOS + nanos };
                (seconds.unsigned_abs() <= MAX_DURATION_SECONDS).then_some(duration)
            }
            Self::Timestamp | Self::Duration => None,
            Self::Date => {
                let year = i16::try_from(int(0)).ok().filter(|year| *year > 0)?;
                Date::new(year, small(1)?, small(2)?).ok().map(Decoded::Date)
            }
            Self::Time => {
                Time::new(small(0)?, small(1)?, small(2)?, int(3)).ok().map(Decoded::Time)
            }
            Self::Decimal => {
                let unscaled = decimal::significant(fields[0].bytes(payload)).ok()?;
                (int(2).unsigned_abs() <= MAX_SCALE)
                    .then_some(Decoded::Decimal { unscaled, scale: int(2) })
            }
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Timestamp => "a timestamp such as \"2026-03-01T12:30:00Z\"",
            Self::Duration => "a duration such as \"1.5s\"",
            Self::Date => "a date such as \"2026-03-01\"",
            Self::Time => "a time such as \"12:30:00\"",
            Self::Decimal => "a decimal number",
        }
    }

    /// The values of the message's fields, in their order. `declared` is a decimal's precision and scale.
    pub(super) fn fields(
        self,
        text: &str,
        declared: Option<(u32, u32)>,
    ) -> Result<Vec<Json<'static>>, DataError> {
        let wrong =
            || DataError::new(format!("expected {}, found \"{}\"", self.describe(), excerpt(text)));
        let civil = |temporal: Temporal| temporal.parse_nanos(text).and_then(print::civil);
        let numbers: Option<Vec<i128>> = match self {
            Self::Decimal => return decimal_fields(text, declared)?.ok_or_else(wrong),
            Self::Timestamp => {
                let nanos = Temporal::Timestamp(Unit::Nanos).parse_nanos(text);
                nanos.map(|nanos| vec![nanos.div_euclid(NANOS), nanos.rem_euclid(NANOS)])
            }
            Self::Duration => {
                let nanos = text.strip_suffix('s').and_then(|seconds| scaled(seconds, 9));
                let fits = |nanos: &i128| (nanos / NANOS).unsigned_abs() <= MAX_DURATION_SECONDS;
                nanos.filter(fits).map(|nanos| vec![nanos / NANOS, nanos % NANOS])
            }
            Self::Date => civil(Temporal::Date)
                .filter(|date| date.year() > 0)
                .map(|date| vec![date.year().into(), date.month().into(), date.day().into()]),
            Self::Time => civil(Temporal::Time(Unit::Nanos)).map(|time| {
                let [hour, minute, second] = [time.hour(), time.minute(), time.second()];
                vec![hour.into(), minute.into(), second.into(), time.subsec_nanosecond().into()]
            }),
        };
        Ok(numbers.ok_or_else(wrong)?.into_iter().map(number).collect())
    }
}

impl Decoded<'_> {
    pub(super) fn print(self, out: &mut Vec<u8>) {
        match self {
            Self::Timestamp(utc) => print::timestamp(utc, out),
            Self::Date(date) => print::quoted(&date, out),
            Self::Time(time) => print::quoted(&time, out),
            Self::Duration { nanos } => {
                out.push(b'"');
                print::decimal(&nanos, 9, out);
                while out.pop_if(|digit| *digit == b'0').is_some() {}
                out.pop_if(|point| *point == b'.');
                out.extend_from_slice(b"s\"");
            }
            Self::Decimal { unscaled, scale } => {
                if let Ok(scale) = u32::try_from(scale) {
                    decimal::print(unscaled, scale, out);
                } else {
                    decimal::print(unscaled, 0, out);
                    out.push(b'e');
                    print::integer(-i64::from(scale), out);
                }
            }
        }
    }

    /// As the value of a column. `scratch` is empty.
    pub(super) fn value(self, scratch: &mut Vec<u8>) -> Value<'_> {
        let nanos = |civil: DateTime| civil.duration_since(EPOCH).as_nanos();
        match self {
            Self::Timestamp(utc) => Value::Timestamp(nanos(utc)),
            Self::Date(date) => Value::Date((nanos(date.into()) / (86_400 * NANOS)) as i32),
            Self::Time(time) => Value::Time(nanos(EPOCH.date().to_datetime(time)) as i64),
            Self::Duration { .. } => {
                self.print(scratch);
                Value::Text(str::from_utf8(&scratch[1..scratch.len() - 1]).unwrap_or_default())
            }
            Self::Decimal { unscaled, scale } => {
                if let (Some(unscaled), Ok(scale @ 0..=38)) =
                    (decimal::to_i128(unscaled), scale.try_into())
                {
                    return Value::Decimal { unscaled, scale };
                }
                self.print(scratch);
                Value::Json(scratch)
            }
        }
    }
}

fn number(value: i128) -> Json<'static> {
    Json::String(Cow::Owned(value.to_string()))
}

/// `None` if `text` is not a number. Without a declared scale, the number keeps its own, and has no
/// precision.
fn decimal_fields(
    text: &str,
    declared: Option<(u32, u32)>,
) -> Result<Option<Vec<Json<'static>>>, DataError> {
    let (precision, scale) = declared.unwrap_or_else(|| (MAX_DIGITS, scale_of(text)));
    match decimal::parse(text, precision, scale) {
        Ok(bytes) => {
            let precision = number(declared.map_or(0, |_| precision.into()));
            Ok(Some(vec![
                Json::String(STANDARD.encode(bytes).into()),
                precision,
                number(scale.into()),
            ]))
        }
        Err(Misfit::Syntax) => Ok(None),
        Err(Misfit::Scale | Misfit::Precision) => Err(DataError::new(format!(
            "{} does not fit into {precision} digits with a scale of {scale}",
            excerpt(text)
        ))),
    }
}

/// The digits behind the point, once the exponent is applied.
fn scale_of(number: &str) -> u32 {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let fraction = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let scale = fraction as i64 - i64::from(exponent.parse::<i32>().unwrap_or(0));
    scale.clamp(0, MAX_SCALE.into()) as u32
}

/// The number in `text` times `10^scale`, if that is an integer.
pub(super) fn scaled(text: &str, scale: u32) -> Option<i128> {
    decimal::to_i128(&decimal::parse(text, 38, scale).ok()?)
}
