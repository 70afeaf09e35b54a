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
use ethnum::I256;
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};

use super::model::{Kind, Message, Model, Shape};
use super::scalar::Scalar::{self, Bool, Bytes, Double, Int32, Int64, Uint32};
use super::wire::Item;
use crate::error::excerpt;
use crate::print::{self, EPOCH};
use crate::tree::Json;
use crate::{DataError, Value};

const NANOS: i128 = 1_000_000_000;

/// The 10,000 years that a `Duration` may have.
const MAX_DURATION_SECONDS: u128 = 315_576_000_000;

/// A decimal with a higher or a negative scale is printed with an exponent.
const MAX_PLAIN_SCALE: u32 = 76;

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
pub(super) enum Decoded {
    Timestamp(DateTime),
    Duration { nanos: i128 },
    Date(Date),
    Time(Time),
    Decimal { unscaled: I256, scale: i32 },
}

impl Logical {
    /// `None` if the fields are out of range.
    pub(super) fn decode(self, fields: &[Item; 4], payload: &[u8]) -> Option<Decoded> {
        let int = |index: usize| fields[index].bits as i32;
        let small = |index: usize| i8::try_from(int(index)).ok();
        let (seconds, nanos) = (i128::from(fields[0].bits as i64), i128::from(int(1)));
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
            Self::Time => Time::new(small(0)?, small(1)?, small(2)?, int(3)).ok().map(Decoded::Time),
            Self::Decimal => {
                let bytes = fields[0].bytes(payload);
                let mut wide = [if bytes.first() >= Some(&0x80) { 0xff } else { 0 }; 32];
                wide[32_usize.checked_sub(bytes.len())?..].copy_from_slice(bytes);
                Some(Decoded::Decimal { unscaled: I256::from_be_bytes(wide), scale: int(2) })
            }
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Timestamp => "a timestamp such as \"2026-03-01T12:30:00Z\"",
            Self::Duration => "a duration such as \"1.5s\"",
            Self::Date => "a date such as \"2026-03-01\"",
            Self::Time => "a time such as \"12:30:00\"",
            Self::Decimal => "a number of at most 76 digits",
        }
    }

    /// The values of the message's fields, in their order. `declared` is a decimal's precision and scale.
    pub(super) fn fields(
        self,
        text: &str,
        declared: Option<(u32, u32)>,
    ) -> Result<Vec<Json<'static>>, DataError> {
        let numbers: Option<Vec<i128>> = match self {
            Self::Decimal => match parse_decimal(text) {
                Some((unscaled, scale)) => return decimal_fields(unscaled, scale, declared),
                None => None,
            },
            Self::Timestamp => {
                parse_timestamp(text).map(|n| vec![n.div_euclid(NANOS), n.rem_euclid(NANOS)])
            }
            Self::Duration => {
                let nanos = text.strip_suffix('s').and_then(|seconds| scaled(seconds, 9));
                let fits = |nanos: &i128| (nanos / NANOS).unsigned_abs() <= MAX_DURATION_SECONDS;
                nanos.filter(fits).map(|nanos| vec![nanos / NANOS, nanos % NANOS])
            }
            Self::Date => (text.parse().ok().filter(|date: &Date| date.year() > 0))
                .map(|date| vec![date.year().into(), date.month().into(), date.day().into()]),
            Self::Time => text.parse().ok().map(|time: Time| {
                let [hour, minute, second] = [time.hour(), time.minute(), time.second()];
                vec![hour.into(), minute.into(), second.into(), time.subsec_nanosecond().into()]
            }),
        };
        let wrong = || format!("expected {}, found \"{}\"", self.describe(), excerpt(text));
        Ok(numbers.ok_or_else(|| DataError::new(wrong()))?.into_iter().map(number).collect())
    }
}

impl Decoded {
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
                if let Ok(scale @ 0..=MAX_PLAIN_SCALE) = u32::try_from(scale) {
                    print::decimal(&unscaled, scale, out);
                } else {
                    print::decimal(&unscaled, 0, out);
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
            Self::Decimal { unscaled, scale } => match (unscaled.try_into(), scale.try_into()) {
                (Ok(unscaled), Ok(scale @ 0..=38)) => Value::Decimal { unscaled, scale },
                _ => {
                    self.print(scratch);
                    Value::Json(scratch)
                }
            },
        }
    }
}

fn number(value: i128) -> Json<'static> {
    Json::String(Cow::Owned(value.to_string()))
}

/// Nanoseconds since 1970. Without an offset, the time is in UTC.
fn parse_timestamp(text: &str) -> Option<i128> {
    let pieces = jiff::fmt::temporal::Pieces::parse(text).ok()?;
    let civil = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset = pieces.to_numeric_offset().map_or(0, jiff::tz::Offset::seconds);
    let since = civil.duration_since(EPOCH) - SignedDuration::from_secs(offset.into());
    Some(since.as_nanos())
}

fn decimal_fields(
    mut unscaled: I256,
    mut scale: i32,
    declared: Option<(u32, u32)>,
) -> Result<Vec<Json<'static>>, DataError> {
    let digits = |unscaled: I256| unscaled.unsigned_abs().to_string().len();
    if let Some((precision, target)) = declared {
        let rescaled = rescale(unscaled, scale, target);
        unscaled = rescaled.filter(|value| digits(*value) <= precision as usize).ok_or_else(|| {
            DataError::new(format!("does not fit into {precision} digits with a scale of {target}"))
        })?;
        scale = target as i32;
    }
    let wide = unscaled.to_be_bytes();
    let redundant = |pair: &&[u8]| pair[0] == if pair[1] < 0x80 { 0 } else { 0xff };
    let bytes = STANDARD.encode(&wide[wide.windows(2).take_while(redundant).count()..]);
    Ok(vec![Json::String(bytes.into()), number(digits(unscaled) as i128), number(scale.into())])
}

/// A number in JSON as `unscaled / 10^scale`.
fn parse_decimal(text: &str) -> Option<(I256, i32)> {
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let scale = i64::try_from(fraction.len()).ok()?.checked_sub(exponent.parse().ok()?)?;
    Some((format!("{whole}{fraction}").parse().ok()?, scale.try_into().ok()?))
}

/// The digits for another scale, if none is lost.
fn rescale(unscaled: I256, scale: i32, target: u32) -> Option<I256> {
    let shift = i64::from(target) - i64::from(scale);
    if unscaled == 0 {
        return Some(unscaled);
    }
    let factor = I256::new(10).checked_pow(shift.unsigned_abs().try_into().ok()?)?;
    if shift >= 0 {
        unscaled.checked_mul(factor)
    } else {
        (unscaled % factor == 0).then(|| unscaled / factor)
    }
}

/// The number in `text` times `10^scale`, if that is an integer.
pub(super) fn scaled(text: &str, scale: u32) -> Option<i128> {
    let (unscaled, from) = parse_decimal(text)?;
    rescale(unscaled, from, scale)?.try_into().ok()
}
