//! Lengths of time, as PostgreSQL has them: months, days and microseconds are kept apart.

use std::time::Duration;

use super::arena::Writer;
use super::time::{self, Civil, Cursor, DAY, HOUR, MINUTE, SECOND};

/// Where months must be compared with days, or split.
const DAYS_PER_MONTH: i32 = 30;

/// A length of time. `==` compares the parts; SQL compares [`Interval::length`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Interval {
    pub(crate) months: i32,
    pub(crate) days: i32,
    pub(crate) micros: i64,
}

/// A unit of time, from the shortest to the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
}

impl Unit {
    /// By its name or a short form, in any case.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let mut lower = [0; 12];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name.as_bytes());
        lower.make_ascii_lowercase();
        Some(match &*lower {
            b"microsecond" | b"microseconds" | b"us" | b"usec" | b"usecs" => Self::Microsecond,
            b"millisecond" | b"milliseconds" | b"ms" | b"msec" | b"msecs" => Self::Millisecond,
            b"second" | b"seconds" | b"s" | b"sec" | b"secs" => Self::Second,
            b"minute" | b"minutes" | b"m" | b"min" | b"mins" => Self::Minute,
            b"hour" | b"hours" | b"h" | b"hr" | b"hrs" => Self::Hour,
            b"day" | b"days" | b"d" => Self::Day,
            b"week" | b"weeks" | b"w" => Self::Week,
            b"month" | b"months" | b"mon" | b"mons" => Self::Month,
            b"quarter" => Self::Quarter,
            b"year" | b"years" | b"y" | b"yr" | b"yrs" => Self::Year,
            b"decade" | b"decades" => Self::Decade,
            b"century" | b"centuries" => Self::Century,
            b"millennium" | b"millennia" => Self::Millennium,
            _ => return None,
        })
    }

    pub(crate) fn interval(self) -> Interval {
        let (months, days, micros) = match self {
            Self::Microsecond => (0, 0, 1),
            Self::Millisecond => (0, 0, 1000),
            Self::Second => (0, 0, SECOND),
            Self::Minute => (0, 0, MINUTE),
            Self::Hour => (0, 0, HOUR),
            Self::Day => (0, 1, 0),
            Self::Week => (0, 7, 0),
            Self::Month => (1, 0, 0),
            Self::Quarter => (3, 0, 0),
            Self::Year => (12, 0, 0),
            Self::Decade => (120, 0, 0),
            Self::Century => (1200, 0, 0),
            Self::Millennium => (12_000, 0, 0),
        };
        Interval { months, days, micros }
    }
}

impl Interval {
    /// The difference of two times, in days of 24 hours and a rest.
    pub(crate) fn between(later: i64, earlier: i64) -> Self {
        let micros = later - earlier;
        Self { months: 0, days: (micros / DAY) as i32, micros: micros % DAY }
    }

    /// In microseconds, with months of 30 days.
    pub(crate) fn length(self) -> i128 {
        let days = i128::from(self.months) * i128::from(DAYS_PER_MONTH) + i128::from(self.days);
        days * i128::from(DAY) + i128::from(self.micros)
    }

    /// With days of 24 hours. `None` if it has months, or is negative.
    pub(crate) fn to_duration(self) -> Option<Duration> {
        u64::try_from(self.length()).ok().filter(|_| self.months == 0).map(Duration::from_micros)
    }

    pub(crate) fn plus(self, other: Self) -> Option<Self> {
        Some(Self {
            months: self.months.checked_add(other.months)?,
            days: self.days.checked_add(other.days)?,
            micros: self.micros.checked_add(other.micros)?,
        })
    }

    pub(crate) fn times(self, factor: i64) -> Option<Self> {
        Some(Self {
            months: i64::from(self.months).checked_mul(factor)?.try_into().ok()?,
            days: i64::from(self.days).checked_mul(factor)?.try_into().ok()?,
            micros: self.micros.checked_mul(factor)?,
        })
    }

    /// Multiplies or divides each part. Fractions of months become days, and those of days microseconds.
    pub(crate) fn scaled(self, scale: &dyn Fn(f64) -> f64) -> Option<Self> {
        let to_micro = |it: f64| (it * 1e6).round_ties_even() / 1e6;
        let (months, days) = (scale(self.months.into()), scale(self.days.into()));
        let month_days = to_micro(months.fract() * f64::from(DAYS_PER_MONTH));
        let seconds = to_micro((days.fract() + month_days - month_days.trunc()) * 86_400.0);
        let whole_days = (seconds / 86_400.0).trunc();
        let micros = scale(self.micros as f64) + (seconds - whole_days * 86_400.0) * 1e6;
        let whole = |it: f64| (it.abs() < i64::MAX as f64).then_some(it as i64);
        Some(Self {
            months: whole(months)?.try_into().ok()?,
            days: whole(days.trunc() + whole_days + month_days.trunc())?.try_into().ok()?,
            micros: whole(micros.round_ties_even())?,
        })
    }

    /// Adds it to a time on a clock without summer time. A day that the month lacks becomes its last.
    pub(crate) fn after(self, mut micros: i64) -> Option<i64> {
        if self.months != 0 {
            let civil = Civil::of(micros);
            let months = civil.year * 12 + civil.month - 1 + i64::from(self.months);
            let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
            let day = civil.day.min(time::days_in_month(year, month));
            micros = time::days(year, month, day).checked_mul(DAY)?.checked_add(civil.time)?;
        }
        micros.checked_add(i64::from(self.days).checked_mul(DAY)?)?.checked_add(self.micros)
    }

    /// Reads `1 day 2.5 hours`, `3 days 04:05:06`, `2 hours ago`, or ISO 8601 such as `PT15M`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut text = Cursor(text.trim_ascii());
        let is_iso = text.take("P");
        let mut sum = Self::default();
        let mut units = 0_u16;
        let mut is_clock = false;
        while !text.0.is_empty() {
            is_clock |= is_iso && text.take("T");
            if !is_iso && units != 0 && text.0.eq_ignore_ascii_case("ago") {
                return sum.times(-1);
            }
            let is_negative = text.take("-");
            if !is_negative {
                text.take("+");
            }
            let whole = text.digits(usize::from(!text.0.starts_with('.')), 18)?;
            let (part, unit) = if !is_iso && text.0.starts_with(':') {
                let micros = whole.checked_mul(HOUR)?.checked_add(text.minutes_and_seconds()?)?;
                (Self { micros, ..Self::default() }, (1 << Unit::Day as u16) - 1)
            } else {
                let fraction = text.fraction();
                text.skip_spaces();
                let unit = if is_iso { iso_unit(&mut text, is_clock) } else { unit(&mut text) }?;
                (Self::of(unit, whole, fraction)?, 1 << unit as u16)
            };
            if units & unit != 0 {
                return None;
            }
            units |= unit;
            sum = sum.plus(part.times(if is_negative { -1 } else { 1 })?)?;
            text.skip_spaces();
        }
        (units != 0).then_some(sum)
    }

    /// An amount of a unit.
    fn of(unit: Unit, whole: i64, fraction: f64) -> Option<Self> {
        let one = unit.interval();
        let mut rest = Self::default();
        if one.months > 1 {
            rest.months = (fraction * f64::from(one.months)).round_ties_even() as i32;
        } else {
            let days = fraction * f64::from(one.months * DAYS_PER_MONTH + one.days);
            let micros = days.fract() * DAY as f64 + fraction * one.micros as f64;
            rest.days = days as i32;
            rest.micros = micros as i64 + micros.fract().round_ties_even() as i64;
        }
        one.times(whole)?.plus(rest)
    }

    /// Writes `1 year 2 mons 3 days 04:05:06`.
    pub(super) fn write(self, out: &mut Writer<'_>) {
        let (mut space, mut plus) = ("", "");
        for (count, unit) in
            [(self.months / 12, "year"), (self.months % 12, "mon"), (self.days, "day")]
        {
            if count != 0 {
                let sign = if count > 0 { plus } else { "" };
                let s = if count == 1 { "" } else { "s" };
                write!(out, "{space}{sign}{count} {unit}{s}");
                space = " ";
                plus = if count < 0 { "+" } else { "" };
            }
        }
        if space.is_empty() || self.micros != 0 {
            out.push_str(space);
            out.push_str(if self.micros < 0 { "-" } else { plus });
            time::write_clock(self.micros.unsigned_abs(), out);
        }
    }
}

/// A number at the end is seconds.
fn unit(text: &mut Cursor<'_>) -> Option<Unit> {
    if text.0.is_empty() {
        return Some(Unit::Second);
    }
    Unit::named(text.take_while(u8::is_ascii_alphabetic))
}

fn iso_unit(text: &mut Cursor<'_>, is_clock: bool) -> Option<Unit> {
    let date = [("Y", Unit::Year), ("M", Unit::Month), ("W", Unit::Week), ("D", Unit::Day)];
    let clock = [("H", Unit::Hour), ("M", Unit::Minute), ("S", Unit::Second)];
    let units = if is_clock { &clock[..] } else { &date[..] };
    units.iter().find(|(letter, _)| text.take(letter)).map(|(_, unit)| *unit)
}
