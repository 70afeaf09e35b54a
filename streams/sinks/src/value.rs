//! What a value of JSON becomes in a column, whichever the database. What a server would change on the way is
//! rejected here: servers take `3.7` for 4, and a time in seconds for a day of another year.

use std::borrow::Cow;

use vltava_schemas::calendar::{Civil, Cursor, HOUR, MINUTE, SECOND, is_valid, midnight};
use vltava_streams::{Json, SinkError};

use crate::table::text_of;

/// What a column takes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Integer,
    /// A number with this many decimal places. Servers round to them.
    Decimal(i32),
    Date,
    TimeOfDay,
    /// A moment. The sessions' time is UTC, so a column without a zone has that.
    Timestamp,
    Json,
    /// Of values of this kind.
    List(Box<Self>),
    /// One of these texts. Servers take any other number for a place in the list.
    OneOf(Vec<String>),
    /// What the server makes of the text.
    Any,
}

impl Kind {
    /// What a type of numbers takes, such as `decimal(10,2)` or `double`.
    pub(crate) fn with_scale(name: &str) -> Self {
        let scale = name.split_once(',').and_then(|(_, rest)| rest.split_once(')')?.0.parse().ok());
        match scale {
            None => Self::Any,
            Some(0) => Self::Integer,
            Some(scale) => Self::Decimal(scale),
        }
    }
}

/// What numbers mean that are times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unit {
    Seconds,
    Millis,
}

/// Numbers with more digits than this are left for the server to reject.
const DIGITS_MAX: i32 = 80;

/// The text of a value for a column of a kind, or why there is none that says the same.
pub(crate) fn text_in<'a>(
    cell: Json<'a>,
    kind: &Kind,
    unit: Option<Unit>,
) -> Result<Cow<'a, str>, String> {
    if let Kind::List(items) = kind
        && cell.text().starts_with('[')
    {
        return list(cell, items, unit).map(Cow::Owned);
    }
    let is_number = cell.text().starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let text = scalar_in(text_of(cell, *kind == Kind::Json), is_number, kind, unit);
    text.map_err(|why| format!("{} {why}", cell.text()))
}

/// Like [`text_in`], for a record's key. If the server rounded it, two keys would share a row.
pub(crate) fn key_in<'a>(key: &'a str, kind: &Kind) -> Result<Cow<'a, str>, SinkError> {
    scalar_in(key.into(), false, kind, None)
        .map_err(|why| SinkError::Record { offset: None, reason: format!("its key {key:?} {why}") })
}

/// The error is the rest of a sentence about the value.
fn scalar_in<'a>(
    text: Cow<'a, str>,
    is_number: bool,
    kind: &Kind,
    unit: Option<Unit>,
) -> Result<Cow<'a, str>, &'static str> {
    match kind {
        Kind::Integer => match whole(&text) {
            Some(Ok(whole)) => Ok(whole.into()),
            Some(Err(())) => Err("is not an integer"),
            None => Ok(text),
        },
        Kind::Decimal(scale)
            if decimal(&text)
                .is_some_and(|(_, digits, power)| !digits.is_empty() && power < -scale) =>
        {
            Err("has more decimal places than the column")
        }
        Kind::Date | Kind::Timestamp => {
            let micros = match unit {
                Some(unit) if is_number => micros_of(&text, unit),
                None if is_number => {
                    return Err("is a number, and may be seconds or milliseconds: say so with \
                                    in_seconds or in_millis");
                }
                _ => parse(&text),
            };
            let Some(shown) = micros.and_then(show) else {
                return Err("is not a time such as 2024-04-05T10:00:00Z");
            };
            match (kind, shown.split_once(' ')) {
                (Kind::Date, Some((day, "00:00:00.000000"))) => Ok(day.to_owned().into()),
                (Kind::Date, _) => Err("has a time of day, and the column only a date"),
                _ => Ok(shown.into()),
            }
        }
        Kind::TimeOfDay if time_of_day(&text).is_none() => Err("is not a time such as 10:00:00"),
        Kind::OneOf(texts) if is_index(&text) && !texts.contains(&text.to_string()) => {
            Err("is not one of the column's values")
        }
        _ => Ok(text),
    }
}

/// A list as PostgreSQL writes it.
fn list(cell: Json<'_>, kind: &Kind, unit: Option<Unit>) -> Result<String, String> {
    let items = cell.items().map(|item| match item.text().as_bytes()[0] {
        b'n' => Ok("NULL".to_owned()),
        b'[' if *kind != Kind::Json => list(item, kind, unit),
        _ => {
            let text = text_in(item, kind, unit)?;
            Ok(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")))
        }
    });
    Ok(format!("{{{}}}", items.collect::<Result<Vec<_>, _>>()?.join(",")))
}

/// A number as its digits, without zeros at the end, times a power of ten; `None` for any other text.
fn decimal(text: &str) -> Option<(bool, String, i32)> {
    // Servers also take ` +.5` for a number.
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, power) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let is_number = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_digit());
    if whole.len() + fraction.len() == 0 || !is_number(whole) || !is_number(fraction) {
        return None;
    }
    let digits = format!("{whole}{fraction}");
    let power = power.parse::<i32>().ok()?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let rest = digits.trim_end_matches('0');
    let power = power.checked_add(i32::try_from(digits.len() - rest.len()).ok()?)?;
    let rest = rest.trim_start_matches('0');
    Some((text.starts_with('-'), rest.to_owned(), if rest.is_empty() { 0 } else { power }))
}

/// A whole number without point and power; an error if it has a fraction, `None` for any other text.
fn whole(text: &str) -> Option<Result<String, ()>> {
    let (is_negative, digits, power) = decimal(text)?;
    if digits.is_empty() {
        return Some(Ok("0".to_owned()));
    }
    if power < 0 {
        return Some(Err(()));
    }
    let zeros = usize::try_from(power.min(DIGITS_MAX)).unwrap_or_default();
    let sign = if is_negative { "-" } else { "" };
    Some(Ok(format!("{sign}{digits}{}", "0".repeat(zeros))))
}

/// Microseconds since 1970 of a number of seconds or milliseconds.
fn micros_of(number: &str, unit: Unit) -> Option<i64> {
    let (is_negative, mut digits, power) = decimal(number)?;
    let power = power.checked_add(if unit == Unit::Seconds { 6 } else { 3 })?;
    if power >= 0 {
        digits.push_str(&"0".repeat(usize::try_from(power.min(DIGITS_MAX)).ok()?));
    } else {
        let cut = usize::try_from(power.unsigned_abs()).ok()?;
        digits.truncate(digits.len().saturating_sub(cut));
    }
    let micros: i64 = if digits.is_empty() { 0 } else { digits.parse().ok()? };
    Some(if is_negative { -micros } else { micros })
}

/// Microseconds since 1970 of a date, or of a date and a time. Without an offset it is UTC.
/// Unlike SQL, it requires all leading zeros, and cuts off what is less than a microsecond.
fn parse(text: &str) -> Option<i64> {
    let mut text = Cursor(text);
    let (year, month) = (text.digits(4, 4)?, text.after("-")?.digits(2, 2)?);
    let day = midnight(year, month, text.after("-")?.digits(2, 2)?)?;
    if text.0.is_empty() {
        return Some(day);
    }
    let time = text.0.strip_prefix(['T', 't', ' '])?;
    let (time, offset) = time.split_at(time.find(['Z', 'z', '+', '-']).unwrap_or(time.len()));
    let mut offset = Cursor(offset);
    let ahead = if offset.0.is_empty() { 0 } else { offset.offset_within(2, 18)? };
    offset.0.is_empty().then_some(day + time_of_day(time.trim_end())? - ahead)
}

fn is_index(text: &str) -> bool {
    !text.starts_with(['+', '-']) && text.parse::<i64>().is_ok()
}

/// Microseconds since midnight, of a time such as 10:00 or 10:00:00.5.
fn time_of_day(time: &str) -> Option<i64> {
    let mut time = Cursor(time);
    let below = |time: &mut Cursor<'_>, end| time.digits(2, 2).filter(|it| *it < end);
    let mut micros = below(&mut time, 24)? * HOUR + below(time.after(":")?, 60)? * MINUTE;
    if time.take(":") {
        micros += below(&mut time, 60)? * SECOND;
        micros += if time.0.is_empty() { 0 } else { time.micros()? };
    }
    time.0.is_empty().then_some(micros)
}

/// A moment in UTC, if its year has four digits.
fn show(micros: i64) -> Option<String> {
    let Civil { year, month, day, time, .. } = is_valid(micros).then(|| Civil::of(micros))?;
    let (hour, minute, second) = (time / HOUR, time / MINUTE % 60, time / SECOND % 60);
    Some(format!(
        "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{:06}",
        time % SECOND
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_convert_to_calendar_dates() {
        for (date, days) in [("1970-01-01", 0), ("2000-02-29", 11_016), ("1969-12-31", -1)] {
            assert_eq!(parse(date), Some(days * 86_400_000_000), "{date}");
        }
        for date in ["2023-02-29", "2024-04-31", "2024-13-01", "24-04-05", "20240405", "today"] {
            assert_eq!(parse(date), None, "{date}");
        }
        for (limit, beyond) in
            [("0001-01-01 00:00:00.000000", -1), ("9999-12-31 23:59:59.999999", 1)]
        {
            let micros = parse(limit).unwrap();
            assert_eq!(show(micros).as_deref(), Some(limit));
            assert_eq!((show(micros + beyond), show(beyond * i64::MAX)), (None, None));
        }
    }

    #[test]
    fn time_needs_all_its_digits_and_is_never_rounded() {
        let micros = |time| parse(&format!("1970-01-01T{time}"));
        assert_eq!(micros("00:00:00.9999999Z"), Some(999_999));
        assert_eq!(micros("18:30 +1800"), Some(30 * MINUTE));
        for time in ["1:00", "24:00", "10:00:60", "10:00:00.", "10:00+1", "10:00+19", "10:00Z1"] {
            assert_eq!(micros(time), None, "{time}");
        }
    }

    #[test]
    fn value_is_converted_exactly_or_rejected() {
        let check = |kind: &Kind, unit, json: &str, expected: Option<&str>| {
            let found = text_in(Json::checked(json.as_bytes()).unwrap(), kind, unit);
            assert_eq!(found.as_deref().ok(), expected, "{json} for {kind:?}: {found:?}");
        };
        let seconds = Some(Unit::Seconds);
        check(&Kind::Timestamp, seconds, "1712311200", Some("2024-04-05 10:00:00.000000"));
        check(&Kind::Timestamp, seconds, "1712311200.25", Some("2024-04-05 10:00:00.250000"));
        check(&Kind::Timestamp, seconds, "1.7123112e9", Some("2024-04-05 10:00:00.000000"));
        check(&Kind::Timestamp, seconds, "-0.5", Some("1969-12-31 23:59:59.500000"));
        check(&Kind::Timestamp, seconds, "1712311200000", None);
        let millis = Some(Unit::Millis);
        check(&Kind::Timestamp, millis, "1712311200007", Some("2024-04-05 10:00:00.007000"));
        check(&Kind::Integer, None, "-1.50e3", Some("-1500"));
        check(&Kind::Integer, None, "-0.0", Some("0"));
        check(&Kind::Integer, None, "9223372036854775807", Some("9223372036854775807"));
        check(&Kind::Integer, None, "0.1", None);
        check(&Kind::Integer, None, r#"" +.5""#, None);
        check(&Kind::Integer, None, r#""+5""#, Some("5"));
        let cents = Kind::with_scale("decimal(10,2) unsigned");
        check(&cents, None, "12.340", Some("12.340"));
        check(&cents, None, "12.345", None);
        check(&cents, None, "1e-3", None);
        check(&Kind::with_scale("numeric(5,-2)"), None, "150", None);
        check(&Kind::with_scale("numeric(5,-2)"), None, "0", Some("0"));
        check(&Kind::with_scale("numeric"), None, "12.345", Some("12.345"));
        let texts = Kind::List(Box::new(Kind::Any));
        check(&texts, None, r#"["a\"\\",null,"null",[1]]"#, Some(r#"{"a\"\\",NULL,"null",{"1"}}"#));
        check(&Kind::List(Box::new(Kind::Integer)), None, "[1.0,2.5]", None);
    }

    #[test]
    fn key_is_converted_like_a_value() {
        for (kind, key, expected) in [
            (Kind::Timestamp, "2024-04-05T10:00:00+02:00", Some("2024-04-05 08:00:00.000000")),
            (Kind::Date, "2024-04-05T10:00:00Z", None),
            (Kind::Decimal(1), "1.2", Some("1.2")),
            (Kind::Decimal(1), "1.25", None),
            (Kind::Integer, "3.7", None),
            (Kind::Any, "3.70", Some("3.70")),
        ] {
            assert_eq!(key_in(key, &kind).as_deref().ok(), expected, "{key} for {kind:?}");
        }
    }
}
