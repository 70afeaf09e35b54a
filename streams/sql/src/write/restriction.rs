//! What the declared type of a column requires of a new value, in addition to its cast.
//!
//! Only writes apply it. A record of a producer is read as it is.

use crate::ast::TypeName;
use crate::value::time::{self, DAY, Written};
use crate::value::{Failure, Value};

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

    pub(super) fn apply(self, value: Value<'_>) -> Result<Value<'_>, Failure> {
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
            (Self::Clock, Value::Text(text)) if !is_clock(text) => {
                Err(Failure::new("the text is not a valid time in the form HH:MM:SS"))
            }
            (Self::Precision(unit), Value::Local(micros)) => round(micros, unit).map(Value::Local),
            (Self::Precision(unit), Value::Instant(micros)) => {
                round(micros, unit).map(Value::Instant)
            }
            _ => Ok(value),
        }
    }
}

/// Times are compared as texts, so each needs its seconds, and two digits in each part.
fn is_clock(text: &str) -> bool {
    matches!(text.as_bytes(), [_, _, b':', _, _, b':', _, _, ..])
        && Written::parse(&format!("2000-01-01 {text}")).is_some()
}

fn round(micros: i64, unit: i64) -> Result<i64, Failure> {
    let since = micros - ROUNDING_ORIGIN;
    time::checked(ROUNDING_ORIGIN + (since + since.signum() * unit / 2) / unit * unit)
}
