//! Dates, times and timestamps: as counts of a unit, and as texts in ISO 8601.

use std::fmt;

use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;

use crate::DataError;
use crate::print::{self, EPOCH};

const NANOS_PER_DAY: i64 = 86_400_000_000_000;

/// A number that counts time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Temporal {
    Date,
    Time(Unit),
    Timestamp(Unit),
    /// A timestamp without a time zone.
    Local(Unit),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Temporal {
    /// `count` in nanoseconds.
    pub(crate) fn nanos(self, count: i64) -> i128 {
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
    pub(crate) fn contains(self, count: i64) -> bool {
        !matches!(self, Self::Time(_)) || (0..NANOS_PER_DAY.into()).contains(&self.nanos(count))
    }

    /// Appends `count` in ISO 8601, or as the number if the calendar does not have it.
    pub(crate) fn print(self, count: i64, out: &mut Vec<u8>) {
        match (self, print::civil(self.nanos(count)).filter(|_| self.contains(count))) {
            (_, None) => print::integer(count, out),
            (Self::Date, Some(civil)) => print::quoted(&civil.date(), out),
            (Self::Time(_), Some(civil)) => print::quoted(&civil.time(), out),
            (Self::Timestamp(_), Some(civil)) => print::timestamp(civil, out),
            (Self::Local(_), Some(civil)) => print::quoted(&civil, out),
        }
    }

    /// The count for a text in ISO 8601. `None` also if a part of the text would be lost.
    pub(crate) fn parse(self, text: &str) -> Option<i64> {
        let nanos = self.parse_nanos(text)?;
        let unit = self.nanos(1);
        i64::try_from(nanos / unit).ok().filter(|_| nanos % unit == 0)
    }

    /// The error for a valid timestamp that has a fraction of this type's milliseconds.
    pub(crate) fn too_precise(self, text: &str) -> Option<DataError> {
        let is_millis = matches!(self, Self::Timestamp(Unit::Millis) | Self::Local(Unit::Millis));
        (is_millis && self.parse_nanos(text)? % self.nanos(1) != 0).then(|| {
            DataError::new(format!(
                "is more precise than a {self}; in SQL, cut it with date_trunc('milliseconds', …)"
            ))
        })
    }

    /// The nanoseconds since 1970, or since midnight, whatever the unit.
    pub(crate) fn parse_nanos(self, text: &str) -> Option<i128> {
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
        Some(nanos)
    }

    pub(crate) fn example(self) -> &'static str {
        match self {
            Self::Date => "2026-03-01",
            Self::Time(_) => "12:30:00.250",
            Self::Timestamp(_) => "2026-03-01T12:30:00.250Z",
            Self::Local(_) => "2026-03-01T12:30:00.250",
        }
    }
}

/// Its `logicalType` in Avro.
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
