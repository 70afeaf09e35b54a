//! Decides whether a float keeps a number.

use std::fmt::{self, LowerExp};
use std::io::{Cursor, Write};

use crate::DataError;
use crate::error::excerpt;

/// The longest text of a float that is compared. A number with more digits counts as rounded.
const TEXT_BYTES_MAX: usize = 64;

/// Which float a number may become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rounding {
    /// The nearest one.
    Nearest,
    /// One that shows its digits again, as for 0.1, which no float equals. This includes integers, because
    /// SQL shows a large float as an integer with its shortest digits.
    SameDigits,
    /// Like `SameDigits` for an integer, and like `Nearest` for any other number.
    Fractions,
    /// Like `SameDigits`, but the float must equal an integer of up to 64 bits.
    None,
}

impl Rounding {
    /// Fails unless `number` may become the nearest `double`, or else `float`.
    pub(crate) fn check(self, number: &str, is_double: bool) -> Result<(), DataError> {
        let (name, is_kept) = match self {
            Self::Nearest => return Ok(()),
            Self::Fractions if number.contains(['.', 'e', 'E']) => return Ok(()),
            _ if is_double => {
                ("double", number.parse::<f64>().is_ok_and(|it| keeps(it, number, self)))
            }
            _ => ("float", number.parse::<f32>().is_ok_and(|it| keeps(it, number, self))),
        };
        is_kept.then_some(()).ok_or_else(|| {
            DataError::new(format!(
                "a {name} cannot hold {}; to round it, cast its column to {name}, or an array or an object \
                 to jsonb",
                excerpt(number)
            ))
        })
    }
}

fn keeps(float: impl LowerExp + Into<f64> + Copy, number: &str, rounding: Rounding) -> bool {
    if let Ok(integer) = number.trim_start_matches('-').parse::<u64>() {
        let is_equal = float.into().abs() as u128 == u128::from(integer);
        if is_equal || rounding == Rounding::None {
            return is_equal;
        }
    }
    let shows = |text: fmt::Arguments<'_>| {
        let mut out = Cursor::new([0; TEXT_BYTES_MAX]);
        out.write_fmt(text).is_ok()
            && str::from_utf8(out.get_ref()).is_ok_and(|it| digits(it).eq(digits(number)))
    };
    // Some programs print more digits than a float needs.
    let precision = digits(number).count().clamp(1, TEXT_BYTES_MAX) - 1;
    shows(format_args!("{float:e}")) || shows(format_args!("{float:.precision$e}"))
}

/// The significant digits of a number.
fn digits(number: &str) -> impl Iterator<Item = u8> {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit)
}
