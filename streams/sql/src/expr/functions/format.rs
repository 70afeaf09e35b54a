//! `to_char`, `to_timestamp` and `to_date`, with the common patterns of PostgreSQL.

use std::sync::Arc;

use super::Param::{Any, Text, Time};
use super::{Args, Body, Function};
use crate::expr::{Outcome, Run};
use crate::value::time::{self, Civil, Cursor, DAY, HOUR, MINUTE, SECOND};
use crate::value::{Decimal, Failure, Rounding, Value, Writer};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::with_body("to_char", &[Any, Text], Body::Prepared(|args| Ok((prepare(args[1]), 0))))
        .folded(),
    Function::new("to_timestamp", &[Text, Text], |args| match parse(args)? {
        (local, Some(offset)) => time::checked(local - offset).map(Value::Instant),
        (local, None) => Ok(Value::Local(local)),
    }),
    Function::new("to_date", &[Text, Text], |args| Ok(Value::date(parse(args)?.0))),
];

/// The work for a byte of a format: a search among the patterns.
const FORMAT_WORK: usize = 16;
/// A longer format is parsed for each record, because its pieces take far more memory than its text.
const PREPARED_BYTES_MAX: usize = 128;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] =
    ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Year,
    IsoYear,
    Quarter,
    Month,
    MonthName,
    IsoWeek,
    Week,
    WeekOfMonth,
    DayOfYear,
    Day,
    DayName,
    Weekday,
    IsoWeekday,
    Hour,
    Hour12,
    Meridiem,
    Minute,
    Second,
    SecondOfDay,
    Fraction,
    ZoneName,
    Offset,
    OffsetHours,
    OffsetMinutes,
    /// PostgreSQL has it, so it must not be taken for plain text.
    Unsupported,
}

/// Each pattern with its width. Of two that start alike, the longer comes first.
#[rustfmt::skip]
const PATTERNS: &[(&str, Field, usize)] = &[
    ("YYYY", Field::Year, 4), ("Y,YYY", Field::Unsupported, 0), ("YYY", Field::Year, 3),
    ("YY", Field::Year, 2), ("Y", Field::Year, 1), ("IYYY", Field::IsoYear, 4), ("IYY", Field::IsoYear, 3),
    ("IY", Field::IsoYear, 2), ("IW", Field::IsoWeek, 2), ("IDDD", Field::Unsupported, 0),
    ("ID", Field::IsoWeekday, 1), ("I", Field::IsoYear, 1), ("Q", Field::Quarter, 1),
    ("MM", Field::Month, 2), ("MONTH", Field::MonthName, 9), ("MON", Field::MonthName, 3),
    ("MI", Field::Minute, 2), ("MS", Field::Fraction, 3), ("US", Field::Fraction, 6),
    ("WW", Field::Week, 2), ("W", Field::WeekOfMonth, 1), ("DDD", Field::DayOfYear, 3),
    ("DD", Field::Day, 2), ("DAY", Field::DayName, 9), ("DY", Field::DayName, 3), ("D", Field::Weekday, 1),
    ("HH24", Field::Hour, 2), ("HH12", Field::Hour12, 2), ("HH", Field::Hour12, 2),
    ("AM", Field::Meridiem, 2), ("PM", Field::Meridiem, 2), ("SSSSS", Field::SecondOfDay, 1),
    ("SSSS", Field::SecondOfDay, 1), ("SS", Field::Second, 2), ("FF1", Field::Fraction, 1),
    ("FF2", Field::Fraction, 2), ("FF3", Field::Fraction, 3), ("FF4", Field::Fraction, 4),
    ("FF5", Field::Fraction, 5), ("FF6", Field::Fraction, 6), ("TZH", Field::OffsetHours, 2),
    ("TZM", Field::OffsetMinutes, 2), ("TZ", Field::ZoneName, 3), ("OF", Field::Offset, 2),
    ("TH", Field::Unsupported, 0), ("TM", Field::Unsupported, 0), ("CC", Field::Unsupported, 0),
    ("J", Field::Unsupported, 0), ("RM", Field::Unsupported, 0), ("AD", Field::Unsupported, 0),
    ("BC", Field::Unsupported, 0), ("A.", Field::Unsupported, 0), ("P.M.", Field::Unsupported, 0),
    ("B.C.", Field::Unsupported, 0), ("FX", Field::Unsupported, 0),
];

#[derive(Clone, Copy)]
enum Piece<T> {
    Plain(T),
    Pattern { field: Field, width: usize, is_padded: bool, written: T },
}

impl<T> Piece<T> {
    fn map<'a, U>(&'a self, convert: impl FnOnce(&'a T) -> U) -> Piece<U> {
        match *self {
            Self::Plain(ref text) => Piece::Plain(convert(text)),
            Self::Pattern { field, width, is_padded, ref written } => {
                Piece::Pattern { field, width, is_padded, written: convert(written) }
            }
        }
    }
}

fn pieces(mut format: &str) -> impl Iterator<Item = Piece<&str>> {
    std::iter::from_fn(move || next_piece(&mut format))
}

/// Takes the next piece of a format.
fn next_piece<'a>(format: &mut &'a str) -> Option<Piece<&'a str>> {
    if let Some(quoted) = format.strip_prefix('"') {
        let (plain, rest) = quoted.split_once('"').unwrap_or((quoted, ""));
        *format = rest;
        return Some(Piece::Plain(plain));
    }
    let mut cursor = Cursor(format);
    let is_padded = !cursor.take("FM");
    let text = cursor.0;
    let mut piece = Piece::Plain(&text[..text.chars().next()?.len_utf8()]);
    if text.as_bytes()[0].is_ascii_alphabetic()
        && let Some(&(name, field, width)) =
            PATTERNS.iter().find(|(name, ..)| Cursor(text).take(name))
    {
        piece = Piece::Pattern { field, width, is_padded, written: &text[..name.len()] };
    }
    let (Piece::Plain(written) | Piece::Pattern { written, .. }) = piece;
    *format = &text[written.len()..];
    Some(piece)
}

fn unsupported(pattern: &str) -> Failure {
    Failure::new(format_args!(
        "the pattern {pattern} is not supported here: put plain text in double quotes"
    ))
}

/// Returns `to_char` for a format, which is parsed only once if it is constant.
fn prepare(format: Option<Value<'_>>) -> Run {
    match format {
        Some(Value::Text(format)) if format.len() <= PREPARED_BYTES_MAX => {
            let pieces: Vec<_> = pieces(format).map(|it| it.map(|&text| text.to_owned())).collect();
            Arc::new(move |values, arena| {
                to_char(Args { values, arena }, pieces.iter().map(|it| it.map(String::as_str)))
            })
        }
        _ => Arc::new(|values, arena| {
            let args = Args { values, arena };
            to_char(args, pieces(args.text(1)))
        }),
    }
}

fn to_char<'a, 'f>(
    args: Args<'_, 'a>,
    pieces: impl Iterator<Item = Piece<&'f str>>,
) -> Outcome<'a> {
    let value = args.values[0];
    let format = args.text(1);
    let mut out = args.arena.writer();
    args.arena.charge(format.len() * FORMAT_WORK)?;
    if let Value::Number(number) = value {
        write_number(number, args, &mut out)?;
        return out.finish().map(Value::Text);
    }
    let time = value.to_time().ok_or_else(|| Time.reject(value, "the value"))?;
    let civil = Civil::of(time.micros().unwrap_or(0));
    for piece in pieces {
        match piece {
            Piece::Plain(text) => text.chars().for_each(|it| out.push(it)),
            Piece::Pattern { field, width, is_padded, written } => {
                let is_instant = matches!(time, Value::Instant(_));
                if let Some(word) = word(field, civil, is_instant) {
                    let word = &word[..word.len().min(width.max(3))];
                    write_word(
                        word,
                        written,
                        if is_padded && width == 9 { 9 } else { 0 },
                        &mut out,
                    );
                } else {
                    let number = number(field, width, civil).ok_or_else(|| unsupported(written))?;
                    let is_padded = is_padded || field == Field::Fraction;
                    out.push_digits(number as u64, if is_padded { width } else { 1 });
                }
            }
        }
    }
    out.finish().map(Value::Text)
}

/// Only an instant has a zone: UTC.
fn word(field: Field, civil: Civil, is_instant: bool) -> Option<&'static str> {
    match field {
        Field::MonthName => Some(MONTHS[civil.month as usize - 1]),
        Field::DayName => Some(DAYS[civil.weekday() as usize - 1]),
        Field::Meridiem => Some(if civil.time < 12 * HOUR { "AM" } else { "PM" }),
        Field::ZoneName if is_instant => Some("UTC"),
        Field::Offset | Field::OffsetHours if is_instant => Some("+00"),
        Field::OffsetMinutes if is_instant => Some("00"),
        _ => None,
    }
}

/// In the case of the pattern: `MON`, `Mon` or `mon`.
fn write_word(word: &str, pattern: &str, width: usize, out: &mut Writer<'_>) {
    for (index, letter) in
        word.chars().chain(std::iter::repeat(' ')).take(width.max(word.len())).enumerate()
    {
        let is_upper = pattern.as_bytes()[index.min(1)].is_ascii_uppercase();
        out.push(if is_upper { letter.to_ascii_uppercase() } else { letter.to_ascii_lowercase() });
    }
}

fn number(field: Field, width: usize, civil: Civil) -> Option<i64> {
    Some(match field {
        Field::Year => civil.year % 10_i64.pow(width as u32),
        Field::IsoYear => civil.iso_week().0 % 10_i64.pow(width as u32),
        Field::Quarter => (civil.month + 2) / 3,
        Field::Month => civil.month,
        Field::IsoWeek => civil.iso_week().1,
        Field::Week => (civil.day_of_year() + 6) / 7,
        Field::WeekOfMonth => (civil.day + 6) / 7,
        Field::DayOfYear => civil.day_of_year(),
        Field::Day => civil.day,
        Field::Weekday => civil.weekday() % 7 + 1,
        Field::IsoWeekday => civil.weekday(),
        Field::Hour => civil.time / HOUR,
        Field::Hour12 => (civil.time / HOUR + 11) % 12 + 1,
        Field::Minute => civil.time % HOUR / MINUTE,
        Field::Second => civil.time % MINUTE / SECOND,
        Field::SecondOfDay => civil.time / SECOND,
        Field::Fraction => civil.time % SECOND / 10_i64.pow(6 - width as u32),
        _ => return None,
    })
}

/// With a format such as `FM999,990.00`.
fn write_number(number: Decimal, args: Args<'_, '_>, out: &mut Writer<'_>) -> Result<(), Failure> {
    let mut format = Cursor(args.text(1));
    let is_padded = !format.take("FM");
    let whole = format.take_while(|it| b"90,G".contains(it));
    let has_point = format.take(".") || format.take("D");
    let fraction = format.take_while(|it| b"90".contains(it));
    if !format.0.is_empty() || !whole.starts_with(['9', '0']) {
        return Err(Failure::new("the format of a number must be like FM999,990.00"));
    }
    let rounded = number.rounded(fraction.len().min(1000) as i32, Rounding::HalfAwayFromZero);
    let rounded = rounded.ok_or_else(Failure::overflow)?;
    let text = Value::Number(rounded.abs()).to_json(args.arena)?;
    let (digits, decimals) = text.split_once('.').unwrap_or((text, ""));
    // Without padding, zeros at the end are left out unless the format has a 0 there.
    let needed = decimals.trim_end_matches('0').len().max(fraction.trim_end_matches('9').len());
    let count = if is_padded { fraction.len() } else { needed };
    let digits = if digits == "0" && count > 0 { "" } else { digits };
    let mut places = whole.bytes().filter(u8::is_ascii_digit).count();
    let is_overflow = digits.len() > places;
    let sign = if rounded.signum() < 0 {
        "-"
    } else if is_padded {
        " "
    } else {
        ""
    };
    let mut has_begun = false;
    for symbol in whole.bytes() {
        let is_digit = symbol.is_ascii_digit();
        if !has_begun && is_digit && (symbol == b'0' || places <= digits.len()) {
            out.push_str(sign);
            has_begun = true;
        }
        out.push_str(match digits.len().checked_sub(places) {
            _ if !has_begun => &" "[..usize::from(is_padded)],
            _ if !is_digit => ",",
            _ if is_overflow => "#",
            Some(index) => &digits[index..=index],
            None => "0",
        });
        places -= usize::from(is_digit);
    }
    out.push_str(if has_begun { "" } else { sign });
    out.push_str(if has_point { "." } else { "" });
    let count = if is_overflow { fraction.len() } else { count };
    for digit in decimals.chars().chain(std::iter::repeat('0')).take(count) {
        out.push(if is_overflow { '#' } else { digit });
    }
    Ok(())
}

/// The parts of a time that a text has given so far.
#[derive(Default)]
struct Parsed {
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    hour: i64,
    is_afternoon: Option<bool>,
    /// Since the full hour.
    micros: i64,
    /// Whether it is negative, and its size.
    offset: Option<(bool, i64)>,
}

impl Parsed {
    fn read(&mut self, field: Field, width: usize, text: &mut Cursor<'_>) -> Option<()> {
        let mut name = |names: &[&str]| {
            names.iter().position(|name| text.take(&name[..name.len().min(width)]))
        };
        match field {
            Field::MonthName => self.month = Some(name(&MONTHS)? as i64 + 1),
            Field::DayName => drop(name(&DAYS)?),
            Field::Meridiem => self.is_afternoon = Some(name(&["AM", "PM"])? == 1),
            Field::Year if width == 4 => self.year = Some(text.digits(1, 4)?),
            Field::Year => {
                self.year = text.digits(1, 2).map(|it| it + if it < 70 { 2000 } else { 1900 });
            }
            Field::Month => self.month = Some(text.digits(1, 2)?),
            Field::Day => self.day = Some(text.digits(1, 2)?),
            Field::Hour => self.hour = text.digits(1, 2).filter(|it| *it < 24)?,
            Field::Hour12 => {
                self.hour = text.digits(1, 2)?;
                self.is_afternoon.get_or_insert(false);
            }
            Field::Minute => self.micros += text.digits(1, 2).filter(|it| *it < 60)? * MINUTE,
            Field::Second => self.micros += text.digits(1, 2).filter(|it| *it < 60)? * SECOND,
            Field::Fraction => {
                let before = text.0.len();
                let digits = text.digits(1, width)?;
                self.micros += digits * 10_i64.pow((6 + text.0.len() - before) as u32);
            }
            Field::OffsetMinutes => {
                self.offset.as_mut()?.1 += text.digits(2, 2).filter(|it| *it < 60)? * MINUTE;
            }
            Field::OffsetHours => {
                let is_negative = name(&["+", "-"])? == 1;
                self.offset = Some((is_negative, text.digits(1, 2).filter(|it| *it < 16)? * HOUR));
            }
            _ => self.offset = Some((false, text.offset()?)),
        }
        Some(())
    }

    fn finish(self) -> Option<(i64, Option<i64>)> {
        let hour = match self.is_afternoon {
            Some(_) if !(1..=12).contains(&self.hour) => return None,
            Some(is_afternoon) => self.hour % 12 + 12 * i64::from(is_afternoon),
            None => self.hour,
        };
        let midnight = time::midnight(self.year?, self.month.unwrap_or(1), self.day.unwrap_or(1))?;
        let clock = Some(hour * HOUR + self.micros).filter(|clock| *clock < DAY)?;
        let offset = self.offset.map(|(is_negative, size)| if is_negative { -size } else { size });
        Some((midnight + clock, offset))
    }
}

/// The time on the text's clock, and its offset if the format has one. The whole text must fit the format,
/// except that any separator stands for any other.
fn parse(args: Args<'_, '_>) -> Result<(i64, Option<i64>), Failure> {
    use Field::{
        DayOfYear, IsoWeek, IsoWeekday, IsoYear, Quarter, SecondOfDay, Unsupported, Week,
        WeekOfMonth, Weekday, Year,
    };
    let mut text = Cursor(args.text(0).trim_ascii());
    let format = args.text(1).trim_ascii();
    args.arena.charge(format.len() * FORMAT_WORK)?;
    let wrong = || Failure::new("the text is not a valid time in this format");
    let mut parsed = Parsed::default();
    for piece in pieces(format) {
        match piece {
            Piece::Plain(plain) => {
                let is_separator = |it: char| it.is_ascii_punctuation() || it == ' ';
                if !text.take(plain) {
                    let rest = text.0.strip_prefix(is_separator);
                    text.0 = rest.filter(|_| plain.starts_with(is_separator)).ok_or_else(wrong)?;
                }
            }
            Piece::Pattern { field: Year, width: 1 | 3, written, .. }
            | Piece::Pattern {
                field:
                    IsoYear | Quarter | IsoWeek | Week | WeekOfMonth | DayOfYear | Weekday | IsoWeekday
                    | SecondOfDay | Unsupported,
                written,
                ..
            } => return Err(unsupported(written)),
            Piece::Pattern { field, width, .. } => {
                text.skip_spaces();
                parsed.read(field, width, &mut text).ok_or_else(wrong)?;
            }
        }
    }
    parsed.finish().filter(|_| text.0.is_empty()).ok_or_else(wrong)
}
