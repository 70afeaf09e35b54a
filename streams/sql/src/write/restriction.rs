//! What the declared type of a column requires of a new value, in addition to its cast.
//!
//! Only writes apply it. A record of a producer is read as it is.

use crate::ast::TypeName;
use crate::value::time::{self, DAY, Written};
use crate::value::{Arena, Failure, Value};

/// The digits of a second that a timestamp has.
const FRACTION_DIGITS: u32 = 6;
/// PostgreSQL rounds a half away from the start of the year 2000.
const ROUNDING_ORIGIN: i64 = time::days(2000, 1, 1) * DAY;

#[derive(Clone, Copy, Debug)]
pub(super) enum Restriction {
    /// The name of a type of texts, and its most characters.
    Length(&'static str, usize),
    /// The text is a time of day.
    Clock,
    /// A timestamp is rounded to a multiple of this many microseconds.
    Precision(i64),
}

impl Restriction {
    pub(super) fn of(declared: &TypeName) -> Option<Self> {
        Some(match (declared.name.text.as_str(), declared.args.first().copied()) {
            ("varchar" | "character varying", Some(most)) => Self::Length("varchar", most as usize),
            ("char" | "character", most) => Self::Length("char", most.unwrap_or(1) as usize),
            ("time" | "timetz", _) => Self::Clock,
            ("timestamp" | "timestamptz", Some(digits @ ..FRACTION_DIGITS)) => {
                Self::Precision(10_i64.pow(FRACTION_DIGITS - digits))
            }
            _ => return None,
        })
    }

    pub(super) fn apply<'a>(
        self,
        value: Value<'a>,
        arena: &'a Arena,
    ) -> Result<Value<'a>, Failure> {
        match (self, value) {
            (Self::Length(name, most), Value::Text(text)) => match text.char_indices().nth(most) {
                None => Ok(value),
                // As in PostgreSQL, further spaces are removed.
                Some((end, _)) if text[end..].bytes().all(|it| it == b' ') => {
                    Ok(Value::Text(&text[..end]))
                }
                Some(_) => {
                    Err(Failure::new(format_args!("the text is too long for {name}({most})")))
                }
            },
            (Self::Clock, Value::Text(text)) => full_clock(text.trim_ascii())
                .map(|it| Value::Text(arena.text(&it)))
                .ok_or_else(|| Failure::new("the text is not a valid time in the form HH:MM:SS")),
            (Self::Precision(unit), Value::Local(micros)) => round(micros, unit).map(Value::Local),
            (Self::Precision(unit), Value::Instant(micros)) => {
                round(micros, unit).map(Value::Instant)
            }
            _ => Ok(value),
        }
    }
}

/// Times are compared as texts, so each gets its seconds, and two digits in each part.
fn full_clock(text: &str) -> Option<String> {
    Written::parse(&format!("2000-01-01 {text}"))?;
    let end = text.find(|it: char| !it.is_ascii_digit() && it != ':').unwrap_or(text.len());
    let (clock, rest) = text.split_at(end);
    let mut parts = clock.split(':');
    let (hours, minutes) = (parts.next()?, parts.next()?);
    // PostgreSQL takes two parts before a fraction for minutes and seconds.
    let seconds = parts.next().or_else(|| (!rest.starts_with('.')).then_some("0"))?;
    Some(format!("{hours:0>2}:{minutes:0>2}:{seconds:0>2}{rest}"))
}

fn round(micros: i64, unit: i64) -> Result<i64, Failure> {
    let since = micros - ROUNDING_ORIGIN;
    time::checked(ROUNDING_ORIGIN + (since + since.signum() * unit / 2) / unit * unit)
}
