//! Logical types: what the integers and bytes of a type mean.

use std::fmt;

use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;

use super::Kind;
use super::decimal::MAX_DIGITS;
use crate::print::{self, EPOCH};
use crate::tree::Json;

const NANOS_PER_DAY: i64 = 86_400_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// In 16 bytes.
    Uuid,
    Temporal(Temporal),
    /// Known to Java, and read as the underlying type.
    Other,
}

impl Logical {
    /// The logical type that `json` declares. An invalid one is ignored, as the specification says.
    pub(super) fn of(kind: &Kind, json: &Json<'_>) -> Option<Self> {
        let temporal = match (json.get("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(_)) => return Self::decimal(kind, json),
            ("uuid", Kind::Fixed(16)) => return Some(Self::Uuid),
            ("uuid", Kind::String)
            | ("duration", Kind::Fixed(12))
            | ("big-decimal", Kind::Bytes) => {
                return Some(Self::Other);
            }
            ("date", Kind::Int) => Temporal::Date,
            ("time-millis", Kind::Int) => Temporal::Time(Unit::Millis),
            ("time-micros", Kind::Long) => Temporal::Time(Unit::Micros),
            ("timestamp-millis", Kind::Long) => Temporal::Timestamp(Unit::Millis),
            ("timestamp-micros", Kind::Long) => Temporal::Timestamp(Unit::Micros),
            ("timestamp-nanos", Kind::Long) => Temporal::Timestamp(Unit::Nanos),
            ("local-timestamp-millis", Kind::Long) => Temporal::Local(Unit::Millis),
            ("local-timestamp-micros", Kind::Long) => Temporal::Local(Unit::Micros),
            ("local-timestamp-nanos", Kind::Long) => Temporal::Local(Unit::Nanos),
            _ => return None,
        };
        Some(Self::Temporal(temporal))
    }

    fn decimal(kind: &Kind, json: &Json<'_>) -> Option<Self> {
        let number = |json: &Json<'_>| match json {
            Json::Number(digits) => digits.parse::<u32>().ok(),
            _ => None,
        };
        let precision = number(json.get("precision")?)?;
        let scale = json.get("scale").map_or(Some(0), number)?;
        let fits = match kind {
            Kind::Fixed(size) => {
                f64::from(precision) <= (8.0 * *size as f64 - 1.0) * std::f64::consts::LOG10_2
            }
            _ => true,
        };
        let logical =
            if scale > MAX_DIGITS { Self::Other } else { Self::Decimal { precision, scale } };
        (precision > 0 && scale <= precision && fits).then_some(logical)
    }
}

/// A number that counts time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Temporal {
    Date,
    Time(Unit),
    Timestamp(Unit),
    /// A timestamp without a time zone.
    Local(Unit),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Temporal {
    /// `count` in nanoseconds.
    pub(super) fn nanos(self, count: i64) -> i128 {
        let nanos = match self {
            Self::Date => NANOS_PER_DAY,
            Self::Time(unit) | Self::Timestamp(unit) | Self::Local(unit) => match unit {
                Unit::Millis => 1_000_000,
                Unit::Micros => 1_000,
                Unit::Nanos => 1,
            },
        };
        i128::from(count) * i128::from(nanos)
    }

    /// Whether `count` is a value of this type: a time must be within a day.
    pub(super) fn contains(self, count: i64) -> bool {
        !matches!(self, Self::Time(_)) || (0..NANOS_PER_DAY.into()).contains(&self.nanos(count))
    }

    /// Appends `count` in ISO 8601, or as the number if the calendar does not have it.
    pub(super) fn print(self, count: i64, out: &mut Vec<u8>) {
        match (self, print::civil(self.nanos(count)).filter(|_| self.contains(count))) {
            (_, None) => print::integer(count, out),
            (Self::Date, Some(civil)) => print::quoted(&civil.date(), out),
            (Self::Time(_), Some(civil)) => print::quoted(&civil.time(), out),
            (Self::Timestamp(_), Some(civil)) => print::timestamp(civil, out),
            (Self::Local(_), Some(civil)) => print::quoted(&civil, out),
        }
    }

    /// The count for a text in ISO 8601. `None` also if a part of the text would be lost.
    pub(super) fn parse(self, text: &str) -> Option<i64> {
        let since_epoch = |civil: DateTime| civil.duration_since(EPOCH).as_nanos();
        let nanos = if let Self::Time(_) = self {
            let is_plain = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.'));
            let time: Time = text.parse().ok().filter(|_| is_plain && text.contains(':'))?;
            since_epoch(EPOCH.date().to_datetime(time))
        } else {
            let pieces = Pieces::parse(text).ok().filter(|_| text.contains('-'))?;
            let offset = pieces.to_numeric_offset().map_or(0, jiff::tz::Offset::seconds);
            let time = match (self, pieces.time(), offset) {
                (Self::Date, None, _) => Time::midnight(),
                (Self::Timestamp(_), Some(time), _) | (Self::Local(_), Some(time), 0) => time,
                _ => return None,
            };
            if pieces.time_zone_annotation().is_some() && pieces.offset().is_none() {
                return None;
            }
            since_epoch(pieces.date().to_datetime(time)) - i128::from(offset) * 1_000_000_000
        };
        let unit = self.nanos(1);
        i64::try_from(nanos / unit).ok().filter(|_| nanos % unit == 0)
    }

    pub(super) fn example(self) -> &'static str {
        match self {
            Self::Date => "2026-03-01",
            Self::Time(_) => "12:30:00.250",
            Self::Timestamp(_) => "2026-03-01T12:30:00.250Z",
            Self::Local(_) => "2026-03-01T12:30:00.250",
        }
    }
}

/// Its `logicalType`.
impl fmt::Display for Temporal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, unit) = match self {
            Self::Date => return f.write_str("date"),
            Self::Time(unit) => ("time", unit),
            Self::Timestamp(unit) => ("timestamp", unit),
            Self::Local(unit) => ("local-timestamp", unit),
        };
        let unit = match unit {
            Unit::Millis => "millis",
            Unit::Micros => "micros",
            Unit::Nanos => "nanos",
        };
        write!(f, "{name}-{unit}")
    }
}
