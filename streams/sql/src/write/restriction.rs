//! What the declared type of a column requires of a new value, in addition to its cast.
//!
//! Only writes apply it. A record of a producer is read as it is.

use crate::ast::TypeName;
use crate::value::time::{self, DAY, full_clock};
use crate::value::{Arena, Failure, Value};

/// The digits of a second that a timestamp has.
const FRACTION_DIGITS: u32 = 6;
/// PostgreSQL rounds a half away from the start of the year 2000.
const ROUNDING_ORIGIN: i64 = time::days(2000, 1, 1) * DAY;

#[derive(Clone, Copy, Debug)]
pub(super) enum Restriction {
    /// The name of a type of texts, and its most characters.
    Length(&'static str, usize),
    /// The text is a time of day. It is rounded to a multiple of `unit` microseconds.
    Clock { unit: i64, keeps_offset: bool },
    /// A timestamp is rounded to a multiple of this many microseconds.
    Precision(i64),
}

impl Restriction {
    pub(super) fn of(declared: &TypeName) -> Option<Self> {
        let unit = |digits: u32| 10_i64.pow(FRACTION_DIGITS.saturating_sub(digits));
        Some(match (declared.name.text.as_str(), declared.args.first().copied()) {
            ("varchar" | "character varying", Some(most)) => Self::Length("varchar", most as usize),
            ("char" | "character", most) => Self::Length("char", most.unwrap_or(1) as usize),
            (name @ ("time" | "timetz"), digits) => {
                Self::Clock { unit: digits.map_or(1, unit), keeps_offset: name == "timetz" }
            }
            ("timestamp" | "timestamptz", Some(digits @ ..FRACTION_DIGITS)) => {
                Self::Precision(unit(digits))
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
            (Self::Clock { unit, keeps_offset }, Value::Text(text)) => {
                let clock = full_clock(text, unit, arena)?;
                let is_clock = |it: char| matches!(it, '0'..='9' | ':' | '.' | ' ');
                let offset =
                    if keeps_offset { text.trim_ascii().trim_start_matches(is_clock) } else { "" };
                Ok(Value::Text(arena.text(&format!("{clock}{offset}"))))
            }
            (Self::Precision(unit), Value::Local(micros)) => round(micros, unit).map(Value::Local),
            (Self::Precision(unit), Value::Instant(micros)) => {
                round(micros, unit).map(Value::Instant)
            }
            _ => Ok(value),
        }
    }
}

fn round(micros: i64, unit: i64) -> Result<i64, Failure> {
    let since = micros - ROUNDING_ORIGIN;
    time::checked(ROUNDING_ORIGIN + (since + since.signum() * unit / 2) / unit * unit)
}
