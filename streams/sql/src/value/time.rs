//! The calendar, and times as text.
//!
//! A time is microseconds since 1970-01-01 00:00, in UTC or on a local clock, within the years 1 to 9999.
//! Intermediate results may be after the year 9999, where `jiff` ends, so SQL computes dates itself.

use std::ops::Range;

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::arena::Writer;
use super::{Failure, Value};

pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

const RANGE: Range<i64> = days(1, 1, 1) * DAY..days(10_000, 1, 1) * DAY;

/// The time, if it is within the years 1 to 9999.
pub(crate) fn checked(micros: impl Into<Option<i64>>) -> Result<i64, Failure> {
    let micros = micros.into().filter(|micros| is_valid(*micros));
    micros.ok_or_else(|| Failure::new("the time is not within the years 1 to 9999"))
}

pub(crate) fn is_valid(micros: i64) -> bool {
    RANGE.contains(&micros)
}

/// The days from 1970-01-01 to a date, by Howard Hinnant's `days_from_civil`.
pub(crate) const fn days(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
    let (era, year) = (year.div_euclid(400), year.rem_euclid(400));
    era * 146_097 + year * 365 + year / 4 - year / 100 + (153 * month + 2) / 5 + day - 719_469
}

pub(crate) fn days_in_month(year: i64, month: i64) -> i64 {
    if month == 12 { 31 } else { days(year, month + 1, 1) - days(year, month, 1) }
}

/// Midnight of a date, if it exists.
pub(crate) fn midnight(year: i64, month: i64, day: i64) -> Option<i64> {
    let exists = (1..=9999).contains(&year)
        && (1..=12).contains(&month)
        && day >= 1
        && (day <= 28 || day <= days_in_month(year, month));
    exists.then(|| days(year, month, day) * DAY)
}

/// A time, split up.
#[derive(Clone, Copy)]
pub(crate) struct Civil {
    pub(crate) year: i64,
    pub(crate) month: i64,
    pub(crate) day: i64,
    /// Since 1970-01-01.
    pub(crate) days: i64,
    /// Microseconds since midnight.
    pub(crate) time: i64,
}

impl Civil {
    pub(crate) fn of(micros: i64) -> Self {
        let (days, time) = (micros.div_euclid(DAY), micros.rem_euclid(DAY));
        // Eras have 400 years, and years start in March.
        let (era, day) =
            ((days + 719_468).div_euclid(146_097), (days + 719_468).rem_euclid(146_097));
        let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let day = day - (153 * month + 2) / 5 + 1;
        let (year, month) = if month < 10 { (year, month + 3) } else { (year + 1, month - 9) };
        Self { year: year + era * 400, month, day, days, time }
    }

    /// 1 is Monday, 7 is Sunday.
    pub(crate) fn weekday(self) -> i64 {
        (self.days + 3).rem_euclid(7) + 1
    }

    pub(crate) fn day_of_year(self) -> i64 {
        self.days - days(self.year, 1, 1) + 1
    }

    /// The year and the week of ISO 8601: those of the week's Thursday.
    pub(crate) fn iso_week(self) -> (i64, i64) {
        let thursday = Self::of((self.days + 4 - self.weekday()) * DAY);
        (thursday.year, (thursday.day_of_year() - 1) / 7 + 1)
    }

    pub(super) fn write_date(self, out: &mut Writer<'_>) {
        out.push_digits(self.year as u64, 4);
        out.push('-');
        out.push_digits(self.month as u64, 2);
        out.push('-');
        out.push_digits(self.day as u64, 2);
    }
}

/// Writes `10:00:00` or `10:00:00.25`.
pub(crate) fn write_clock(micros: u64, out: &mut Writer<'_>) {
    let (seconds, mut fraction) = (micros / SECOND as u64, micros % SECOND as u64);
    out.push_digits(seconds / 3600, 2);
    out.push(':');
    out.push_digits(seconds / 60 % 60, 2);
    out.push(':');
    out.push_digits(seconds % 60, 2);
    if fraction > 0 {
        let mut width = 6;
        while fraction % 10 == 0 {
            (fraction, width) = (fraction / 10, width - 1);
        }
        out.push('.');
        out.push_digits(fraction, width);
    }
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

/// A time as a text gives it: `2026-01-31`, then optionally `T10:00[:00[.5]]`, then `Z` or `+01[:00]`.
#[derive(Clone, Copy)]
pub(crate) struct Written {
    pub(crate) midnight: i64,
    pub(crate) clock: Option<i64>,
    pub(crate) offset: Option<i64>,
}

impl Written {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut text = Cursor(text.trim_ascii());
        let year = text.digits(4, 4)?;
        let month = text.after("-")?.digits(1, 2)?;
        let day = text.after("-")?.digits(1, 2)?;
        let mut written = Self { midnight: midnight(year, month, day)?, clock: None, offset: None };
        if text.0.is_empty() {
            return Some(written);
        }
        text.0 = text.0.strip_prefix(['T', 't', ' '])?;
        let hours = text.digits(1, 2)?;
        written.clock = Some(hours * HOUR + text.minutes_and_seconds()?).filter(|it| *it <= DAY);
        written.clock?;
        text.skip_spaces();
        if !text.0.is_empty() {
            written.offset = Some(text.offset()?);
        }
        text.0.is_empty().then_some(written)
    }

    /// The time on the clock, whatever the offset.
    pub(crate) fn local(self) -> i64 {
        self.midnight + self.clock.unwrap_or(0)
    }

    /// An instant, a local time or a date: as much as the text says.
    pub(crate) fn value(self) -> Option<Value<'static>> {
        let micros = self.local() - self.offset.unwrap_or(0);
        is_valid(micros).then_some(match (self.clock, self.offset) {
            (_, Some(_)) => Value::Instant(micros),
            (Some(_), None) => Value::Local(micros),
            (None, None) => Value::date(micros),
        })
    }
}

/// The rest of a text that is being parsed.
pub(crate) struct Cursor<'a>(pub(crate) &'a str);

impl<'a> Cursor<'a> {
    /// Takes `word` if it comes next, in any case.
    pub(crate) fn take(&mut self, word: &str) -> bool {
        self.after(word).is_some()
    }

    fn after(&mut self, word: &str) -> Option<&mut Self> {
        let (first, rest) = self.0.split_at_checked(word.len())?;
        if !first.eq_ignore_ascii_case(word) {
            return None;
        }
        self.0 = rest;
        Some(self)
    }

    pub(crate) fn take_while(&mut self, is_taken: fn(&u8) -> bool) -> &'a str {
        let (taken, rest) = self.0.split_at(self.0.bytes().take_while(is_taken).count());
        self.0 = rest;
        taken
    }

    pub(crate) fn skip_spaces(&mut self) {
        self.0 = self.0.trim_ascii_start();
    }

    /// A number of `min` to `max` digits, at most 18.
    pub(crate) fn digits(&mut self, min: usize, max: usize) -> Option<i64> {
        let digits = self.0.bytes().take(max).take_while(u8::is_ascii_digit);
        let (count, number) =
            digits.fold((0, 0), |(count, sum), it| (count + 1, sum * 10 + i64::from(it - b'0')));
        self.0 = &self.0[count..];
        (count >= min).then_some(number)
    }

    /// `.25`, or nothing.
    pub(super) fn fraction(&mut self) -> f64 {
        let start = self.0;
        if !self.take(".") {
            return 0.0;
        }
        let length = self.take_while(u8::is_ascii_digit).len();
        start[..=length].parse().unwrap_or(0.0)
    }

    /// `:30` or `:30:15.25`, in microseconds. A leap second is the first of the next minute.
    pub(super) fn minutes_and_seconds(&mut self) -> Option<i64> {
        let minutes = self.after(":")?.digits(1, 2).filter(|it| *it < 60)?;
        if !self.take(":") {
            return Some(minutes * MINUTE);
        }
        let seconds = self.digits(1, 2).filter(|it| *it <= 60)?;
        let fraction = (self.fraction() * SECOND as f64).round_ties_even() as i64;
        Some(minutes * MINUTE + seconds * SECOND + fraction)
    }

    /// `Z`, `UTC`, `+01`, `+0130` or `+01:30`, in microseconds.
    pub(crate) fn offset(&mut self) -> Option<i64> {
        if self.take("Z") || self.take("UTC") || self.take("GMT") {
            return Some(0);
        }
        let sign = if self.take("-") { -1 } else { self.take("+").then_some(1)? };
        let hours = self.digits(1, 2).filter(|it| *it < 16)?;
        let has_minutes = self.take(":") || self.0.starts_with(|it: char| it.is_ascii_digit());
        let minutes = if has_minutes { self.digits(2, 2).filter(|it| *it < 60)? } else { 0 };
        Some(sign * (hours * HOUR + minutes * MINUTE))
    }
}
