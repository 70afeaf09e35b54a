//! Functions of times. Without a zone, an instant is seen in UTC.

use super::Param::{self, Any, Integer, Number, Time, Zone};
use super::{Args, Function};
use crate::expr::{Outcome, operators};
use crate::value::time::{self, Civil, DAY, HOUR, MINUTE, SECOND};
use crate::value::{Decimal, Failure, Interval, Rounding, Unit, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("timezone", &[Zone, Time], timezone),
    Function::new("date_trunc", &[Param::Unit, Time, Zone], date_trunc).optional(1),
    Function::new("date_bin", &[Param::Interval, Time, Time], date_bin),
    Function::new("date_add", &[Time, Param::Interval, Zone], |args| date_add(args, 1)),
    Function::new("date_subtract", &[Time, Param::Interval, Zone], |args| date_add(args, -1)),
    Function::new("extract", &[Param::Part, Any], |args| extract(args).map(Value::Number)),
    Function::new("date_part", &[Param::Part, Any], |args| {
        Ok(Value::Number(extract(args)?.trimmed()))
    }),
    Function::new("age", &[Time, Time], age),
    Function::new("date", &[Any], |args| {
        crate::expr::cast::Type::Date.cast(args.values[0], false, args.arena)
    }),
    Function::new("to_timestamp", &[Number], |args| {
        time::checked(micros_of(args.number(0))).map(Value::Instant)
    }),
    Function::new(
        "make_interval",
        &[Integer, Integer, Integer, Integer, Integer, Integer, Number],
        |args| operators::interval(make_interval(args)),
    )
    .optional(7),
    Function::new("make_date", &[Integer; 3], |args| make(args).map(Value::date)),
    Function::new(
        "make_timestamp",
        &[Integer, Integer, Integer, Integer, Integer, Number],
        |args| make(args).map(Value::Local),
    ),
    Function::new(
        "make_timestamptz",
        &[Integer, Integer, Integer, Integer, Integer, Number, Zone],
        |args| time::instant_of(&args.arena.zone(args.text(6))?, make(args)?).map(Value::Instant),
    ),
];

fn micros(args: Args<'_, '_>, index: usize) -> i64 {
    args.values[index].micros().unwrap_or(0)
}

fn instant(args: Args<'_, '_>, index: usize) -> Result<i64, Failure> {
    if let Value::Instant(micros) = args.values[index] {
        Ok(micros)
    } else {
        Err(Failure::no_offset())
    }
}

fn interval(args: Args<'_, '_>, index: usize) -> Interval {
    args.values[index].to_interval().unwrap_or_default()
}

/// An instant if `like` is one, otherwise a local time.
fn time_like<'a>(like: Value<'_>, micros: Option<i64>) -> Outcome<'a> {
    let kind = if matches!(like, Value::Instant(_)) { Value::Instant } else { Value::Local };
    time::checked(micros).map(kind)
}

fn micros_of(seconds: Decimal) -> Option<i64> {
    seconds.times(SECOND.into())?.rounded(0, Rounding::HalfAwayFromZero)?.to_i64()
}

fn make_interval(args: Args<'_, '_>) -> Option<Interval> {
    let units = [Unit::Year, Unit::Month, Unit::Week, Unit::Day, Unit::Hour, Unit::Minute];
    let seconds = Interval { micros: micros_of(args.number(units.len()))?, ..Interval::default() };
    let mut parts = units.iter().enumerate();
    parts.try_fold(seconds, |sum, (at, unit)| sum.plus(unit.interval().times(args.integer(at))?))
}

fn timezone<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let zone = args.arena.zone(args.text(0))?;
    let micros = micros(args, 1);
    match args.values[1] {
        Value::Instant(_) => {
            time::checked(micros + time::offset_at(&zone, micros)).map(Value::Local)
        }
        _ => time::instant_of(&zone, micros).map(Value::Instant),
    }
}

fn date_trunc<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let unit = Unit::named(args.text(0)).expect("the parameter is a unit");
    let Some(zone) = args.text_at(2) else {
        return time_like(args.values[1], Some(truncated(micros(args, 1), unit)));
    };
    let zone = args.arena.zone(zone)?;
    let instant = instant(args, 1)?;
    let offset = time::offset_at(&zone, instant);
    let local = truncated(instant + offset, unit);
    // Within a day the offset is kept, so that an hour that is repeated stays two hours.
    let start = if unit < Unit::Day {
        time::checked(local - offset)
    } else {
        time::instant_of(&zone, local)
    };
    start.map(Value::Instant)
}

fn truncated(micros: i64, unit: Unit) -> i64 {
    if unit <= Unit::Day {
        return micros - micros.rem_euclid(unit.interval().length() as i64);
    }
    let civil = Civil::of(micros);
    let (year, month) = match unit {
        Unit::Week => return (civil.days + 1 - civil.weekday()) * DAY,
        Unit::Month => (civil.year, civil.month),
        Unit::Quarter => (civil.year, (civil.month - 1) / 3 * 3 + 1),
        Unit::Decade => (civil.year / 10 * 10, 1),
        Unit::Century => ((civil.year - 1) / 100 * 100 + 1, 1),
        Unit::Millennium => ((civil.year - 1) / 1000 * 1000 + 1, 1),
        _ => (civil.year, 1),
    };
    time::days(year, month, 1) * DAY
}

fn date_bin<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let stride = interval(args, 0);
    let length = i64::try_from(stride.length()).ok().filter(|it| *it > 0 && stride.months == 0);
    let length =
        length.ok_or_else(|| Failure::new("the stride must be positive, and without months"))?;
    let (source, origin) = args.values[1].on_one_clock(args.values[2])?.unwrap_or_default();
    time_like(args.values[1], source.checked_sub((source - origin).rem_euclid(length)))
}

/// Months and days follow the zone's clock, so a day may have 23 or 25 hours.
fn date_add<'a>(args: Args<'_, 'a>, sign: i64) -> Outcome<'a> {
    let zone = args.arena.zone(args.text(2))?;
    let mut instant = instant(args, 0)?;
    let Some(Interval { months, days, micros }) = interval(args, 1).times(sign) else {
        return operators::interval(None);
    };
    let none = Interval::default();
    for step in [Interval { months, ..none }, Interval { days, ..none }] {
        if step != none {
            let local = step.after(instant + time::offset_at(&zone, instant));
            instant = time::instant_of(&zone, time::checked(local)?)?;
        }
    }
    time::checked(instant.checked_add(micros)).map(Value::Instant)
}

fn age<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let (a, b) = args.values[0].on_one_clock(args.values[1])?.unwrap_or_default();
    let (later, earlier) = (Civil::of(a.max(b)), Civil::of(a.min(b)));
    let mut months = (later.year - earlier.year) * 12 + later.month - earlier.month;
    let (mut days, mut micros) = (later.day - earlier.day, later.time - earlier.time);
    if micros < 0 {
        (days, micros) = (days - 1, micros + DAY);
    }
    if days < 0 {
        (months, days) = (months - 1, days + time::days_in_month(earlier.year, earlier.month));
    }
    let age = Interval { months: months as i32, days: days as i32, micros };
    operators::interval(age.times(if a < b { -1 } else { 1 }))
}

/// From year, month and day, and optionally hour, minute and second.
fn make(args: Args<'_, '_>) -> Result<i64, Failure> {
    let made = || {
        let (hours, minutes, seconds) =
            (args.integer(3), args.integer(4), micros_of(args.number(5))?);
        let fits = (0..=24).contains(&hours)
            && (0..60).contains(&minutes)
            && (0..=MINUTE).contains(&seconds);
        let clock =
            fits.then(|| hours * HOUR + minutes * MINUTE + seconds).filter(|it| *it <= DAY)?;
        Some(time::midnight(args.integer(0), args.integer(1), args.integer(2))? + clock)
    };
    time::checked(made().ok_or_else(|| Failure::new("there is no such date or time"))?)
}

/// What `extract` takes from a time.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Unit(Unit),
    Epoch,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    IsoYear,
}

impl Part {
    pub(super) fn named(name: &str) -> Option<Self> {
        let others = [
            ("epoch", Self::Epoch),
            ("dow", Self::DayOfWeek),
            ("isodow", Self::IsoDayOfWeek),
            ("doy", Self::DayOfYear),
            ("isoyear", Self::IsoYear),
        ];
        let other = || Some(others.iter().find(|(it, _)| it.eq_ignore_ascii_case(name))?.1);
        Unit::named(name).map(Self::Unit).or_else(other)
    }
}

fn extract(args: Args<'_, '_>) -> Result<Decimal, Failure> {
    let part = Part::named(args.text(0)).expect("the parameter is a part");
    let value = args.values[1];
    let extracted = match (value.to_time(), value) {
        (Some(time), _) => of_time(part, time),
        (None, Value::Interval(interval)) => of_interval(part, interval),
        (None, _) => return Err(Time.reject(value, "the value")),
    };
    extracted.ok_or_else(|| Failure::new(format_args!("{} has no such part", value.described())))
}

fn of_clock(unit: Unit, micros: i64) -> Option<Decimal> {
    match unit {
        Unit::Microsecond => Decimal::new((micros % MINUTE).into(), 0),
        Unit::Millisecond => Decimal::new((micros % MINUTE).into(), 3),
        Unit::Second => Decimal::new((micros % MINUTE).into(), 6),
        Unit::Minute => Some((micros % HOUR / MINUTE).into()),
        _ => Some((micros / HOUR).into()),
    }
}

fn of_time(part: Part, time: Value<'_>) -> Option<Decimal> {
    let micros = time.micros()?;
    let is_date = matches!(time, Value::Date(_));
    let civil = Civil::of(micros);
    Some(Decimal::from(match part {
        Part::Epoch if is_date => micros / SECOND,
        Part::Epoch => return Decimal::new(micros.into(), 6),
        Part::DayOfWeek => civil.weekday() % 7,
        Part::IsoDayOfWeek => civil.weekday(),
        Part::DayOfYear => civil.day_of_year(),
        Part::IsoYear => civil.iso_week().0,
        Part::Unit(Unit::Day) => civil.day,
        Part::Unit(Unit::Week) => civil.iso_week().1,
        Part::Unit(Unit::Month) => civil.month,
        Part::Unit(Unit::Quarter) => (civil.month + 2) / 3,
        Part::Unit(Unit::Year) => civil.year,
        Part::Unit(Unit::Decade) => civil.year / 10,
        Part::Unit(Unit::Century) => (civil.year + 99) / 100,
        Part::Unit(Unit::Millennium) => (civil.year + 999) / 1000,
        Part::Unit(unit) => return of_clock(unit, civil.time).filter(|_| !is_date),
    }))
}

fn of_interval(part: Part, interval: Interval) -> Option<Decimal> {
    let months = i64::from(interval.months);
    Some(Decimal::from(match part {
        Part::Epoch => {
            // A year has 365.25 days here, and not 12 times 30.
            let years = i128::from(months / 12) * i128::from(5 * DAY + 6 * HOUR);
            return Decimal::new(interval.length() + years, 6);
        }
        Part::Unit(Unit::Day) => interval.days.into(),
        Part::Unit(Unit::Month) => months % 12,
        Part::Unit(Unit::Quarter) => months % 12 / 3 + 1,
        Part::Unit(unit) if unit >= Unit::Year => months / i64::from(unit.interval().months),
        Part::Unit(unit) if unit < Unit::Day => return of_clock(unit, interval.micros),
        _ => return None,
    }))
}
