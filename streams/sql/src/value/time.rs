//! The times of [the calendar](vltava_schemas::calendar) as values of SQL, and in time zones.

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
pub(crate) use vltava_schemas::calendar::*;

use super::arena::{Arena, Writer};
use super::{Failure, Value};

/// The time, if it is within the years 1 to 9999.
pub(crate) fn checked(micros: impl Into<Option<i64>>) -> Result<i64, Failure> {
    let micros = micros.into().filter(|micros| is_valid(*micros));
    micros.ok_or_else(out_of_range)
}

pub(crate) fn out_of_range() -> Failure {
    Failure::new("the time is not within the years 1 to 9999")
}

pub(super) fn write_date(civil: Civil, out: &mut Writer<'_>) {
    out.push_digits(civil.year as u64, 4);
    out.push('-');
    out.push_digits(civil.month as u64, 2);
    out.push('-');
    out.push_digits(civil.day as u64, 2);
}

/// Writes `10:00:00` or `10:00:00.25`.
pub(crate) fn write_clock(micros: u64, out: &mut Writer<'_>) {
    let seconds = micros / SECOND as u64;
    let mut fraction = micros % SECOND as u64;
    out.push_digits(seconds / 3600, 2);
    out.push(':');
    out.push_digits(seconds / 60 % 60, 2);
    out.push(':');
    out.push_digits(seconds % 60, 2);
    if fraction > 0 {
        let mut width = 6;
        while fraction.is_multiple_of(10) {
            (fraction, width) = (fraction / 10, width - 1);
        }
        out.push('.');
        out.push_digits(fraction, width);
    }
}

/// A time of day as PostgreSQL writes it, rounded to a multiple of `unit` microseconds and without its
/// offset. Such texts are compared as their times are.
pub(crate) fn full_clock<'a>(text: &str, unit: i64, arena: &'a Arena) -> Result<&'a str, Failure> {
    let written = Written::parse(&format!("2000-01-01 {}", text.trim_ascii()));
    let micros = written.and_then(|it| it.clock);
    let micros =
        micros.ok_or_else(|| Failure::new("the text is not a valid time in the form HH:MM:SS"))?;
    let mut out = arena.writer();
    write_clock(((micros + unit / 2) / unit * unit).unsigned_abs(), &mut out);
    out.finish()
}

/// How far a zone's clock is ahead of UTC at an instant.
pub(crate) fn offset_at(zone: &TimeZone, instant: i64) -> i64 {
    i64::from(zone.to_offset(timestamp(instant)).seconds()) * SECOND
}

/// The instant at which a zone's clock shows a time. As in PostgreSQL, a time that is skipped or repeated
/// gets the later of its two readings.
pub(crate) fn instant_of(zone: &TimeZone, local: i64) -> Result<i64, Failure> {
    let offset =
        match zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(timestamp(local))).offset() {
            AmbiguousOffset::Unambiguous { offset }
            | AmbiguousOffset::Gap { before: offset, .. }
            | AmbiguousOffset::Fold { after: offset, .. } => offset,
        };
    checked(local - i64::from(offset.seconds()) * SECOND)
}

/// The library's range ends two days before ours.
fn timestamp(micros: i64) -> Timestamp {
    Timestamp::from_second(micros.div_euclid(SECOND)).unwrap_or(Timestamp::MAX)
}

/// An instant, a local time or a date: as much as the text says.
pub(super) fn parse(text: &str) -> Option<Value<'static>> {
    let written = Written::parse(text)?;
    let micros = written.local() - written.offset.unwrap_or(0);
    is_valid(micros).then(|| match (written.clock, written.offset) {
        (_, Some(_)) => Value::Instant(micros),
        (Some(_), None) => Value::Local(micros),
        (None, None) => Value::date(micros),
    })
}
