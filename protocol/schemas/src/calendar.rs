//! The calendar of SQL and of the database sinks, and the parser of their times.
//!
//! A time is microseconds since 1970-01-01 00:00, in UTC or on a local clock, within the years 1 to 9999.
//! Intermediate results may be after the year 9999, where `jiff` ends, so dates are computed here.

use std::ops::Range;

pub const SECOND: i64 = 1_000_000;
pub const MINUTE: i64 = 60 * SECOND;
pub const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;

const RANGE: Range<i64> = days(1, 1, 1) * DAY..days(10_000, 1, 1) * DAY;

#[inline]
pub fn is_valid(micros: i64) -> bool {
    RANGE.contains(&micros)
}

/// The days from 1970-01-01 to a date, by Howard Hinnant's `days_from_civil`.
#[inline]
pub const fn days(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
    let era = year.div_euclid(400);
    let year = year.rem_euclid(400);
    era * 146_097 + year * 365 + year / 4 - year / 100 + (153 * month + 2) / 5 + day - 719_469
}

pub fn days_in_month(year: i64, month: i64) -> i64 {
    if month == 12 { 31 } else { days(year, month + 1, 1) - days(year, month, 1) }
}

/// Midnight of a date, if it exists.
#[inline]
pub fn midnight(year: i64, month: i64, day: i64) -> Option<i64> {
    let exists = (1..=9999).contains(&year)
        && (1..=12).contains(&month)
        && day >= 1
        && (day <= 28 || day <= days_in_month(year, month));
    exists.then(|| days(year, month, day) * DAY)
}

/// A time, split up.
#[derive(Clone, Copy)]
pub struct Civil {
    pub year: i64,
    pub month: i64,
    pub day: i64,
    /// Since 1970-01-01.
    pub days: i64,
    /// Microseconds since midnight.
    pub time: i64,
}

impl Civil {
    #[inline]
    pub fn of(micros: i64) -> Self {
        let days = micros.div_euclid(DAY);
        let time = micros.rem_euclid(DAY);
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
    pub fn weekday(self) -> i64 {
        (self.days + 3).rem_euclid(7) + 1
    }

    pub fn day_of_year(self) -> i64 {
        self.days - days(self.year, 1, 1) + 1
    }

    /// The year and the week of ISO 8601: those of the week's Thursday.
    pub fn iso_week(self) -> (i64, i64) {
        let thursday = Self::of((self.days + 4 - self.weekday()) * DAY);
        (thursday.year, (thursday.day_of_year() - 1) / 7 + 1)
    }
}

/// A time as a text gives it: `2026-01-31`, then optionally `T10:00[:00[.5]]`, then `Z` or `+01[:00]`.
#[derive(Clone, Copy)]
pub struct Written {
    pub midnight: i64,
    pub clock: Option<i64>,
    pub offset: Option<i64>,
}

impl Written {
    pub fn parse(text: &str) -> Option<Self> {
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
    pub fn local(self) -> i64 {
        self.midnight + self.clock.unwrap_or(0)
    }
}

/// The rest of a text that is being parsed.
pub struct Cursor<'a>(pub &'a str);

#[allow(clippy::inline_always, reason = "the constant arguments then unroll the loops")]
impl<'a> Cursor<'a> {
    /// Takes `word` if it comes next, in any case.
    #[inline(always)]
    pub fn take(&mut self, word: &str) -> bool {
        self.after(word).is_some()
    }

    /// Like [`Self::take`], for a word that is required.
    #[inline(always)]
    pub fn after(&mut self, word: &str) -> Option<&mut Self> {
        let (first, rest) = self.0.split_at_checked(word.len())?;
        if !first.eq_ignore_ascii_case(word) {
            return None;
        }
        self.0 = rest;
        Some(self)
    }

    #[inline(always)]
    pub fn take_while(&mut self, is_taken: fn(&u8) -> bool) -> &'a str {
        let (taken, rest) = self.0.split_at(self.0.bytes().take_while(is_taken).count());
        self.0 = rest;
        taken
    }

    pub fn skip_spaces(&mut self) {
        self.0 = self.0.trim_ascii_start();
    }

    /// A number of `min` to `max` digits, at most 18.
    #[inline(always)]
    pub fn digits(&mut self, min: usize, max: usize) -> Option<i64> {
        let (mut count, mut number) = (0, 0);
        while count < max
            && let Some(digit @ b'0'..=b'9') = self.0.as_bytes().get(count)
        {
            (count, number) = (count + 1, number * 10 + i64::from(digit - b'0'));
        }
        self.0 = &self.0[count..];
        (count >= min).then_some(number)
    }

    /// `.25`, or nothing.
    pub fn fraction(&mut self) -> f64 {
        let start = self.0;
        if !self.take(".") {
            return 0.0;
        }
        let length = self.take_while(u8::is_ascii_digit).len();
        start[..=length].parse().unwrap_or(0.0)
    }

    /// Takes a fraction such as `.25`, and returns its whole microseconds.
    #[inline(always)]
    pub fn micros(&mut self) -> Option<i64> {
        let length = self.after(".")?.0.len();
        let micros =
            self.digits(1, 6)? * [100_000, 10_000, 1000, 100, 10, 1][length - self.0.len() - 1];
        self.take_while(u8::is_ascii_digit);
        Some(micros)
    }

    /// `:30` or `:30:15.25`, in microseconds. A leap second is the first of the next minute.
    #[inline(always)]
    pub fn minutes_and_seconds(&mut self) -> Option<i64> {
        let minutes = self.after(":")?.digits(1, 2).filter(|it| *it < 60)?;
        if !self.take(":") {
            return Some(minutes * MINUTE);
        }
        let seconds = self.digits(1, 2).filter(|it| *it <= 60)?;
        let start = self.0;
        let mut fraction = self.micros().unwrap_or(0);
        if start.len() - self.0.len() > ".123456".len() {
            // PostgreSQL rounds further digits as a floating-point number.
            fraction = (Cursor(start).fraction() * SECOND as f64).round_ties_even() as i64;
        }
        Some(minutes * MINUTE + seconds * SECOND + fraction)
    }

    /// `Z`, `UTC`, `+01`, `+0130` or `+01:30`, in microseconds.
    #[inline(always)]
    pub fn offset(&mut self) -> Option<i64> {
        self.offset_within(1, 15)
    }

    /// Like [`Self::offset`], with other limits for the hours than PostgreSQL's.
    #[inline(always)]
    pub fn offset_within(&mut self, digits_min: usize, hours_max: i64) -> Option<i64> {
        if self.take("Z") || self.take("UTC") || self.take("GMT") {
            return Some(0);
        }
        let sign = if self.take("-") { -1 } else { self.take("+").then_some(1)? };
        let hours = self.digits(digits_min, 2).filter(|it| *it <= hours_max)?;
        let has_minutes = self.take(":") || self.0.starts_with(|it: char| it.is_ascii_digit());
        let minutes = if has_minutes { self.digits(2, 2).filter(|it| *it < 60)? } else { 0 };
        Some(sign * (hours * HOUR + minutes * MINUTE))
    }
}
