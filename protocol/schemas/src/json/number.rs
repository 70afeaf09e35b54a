//! Exact arithmetic on the digits of JSON numbers. With floats, 19.99 would be no multiple of 0.01.

use std::cmp::Ordering;

/// A divisor may have this many digits, so that ten times a remainder fits into a `u128`.
pub(super) const MAX_DIVISOR_DIGITS: usize = 37;
/// Larger exponents count as this one.
const MAX_EXPONENT: i64 = 1 << 53;

/// `0.digits × 10^point`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Number<'a> {
    sign: i8,
    /// Without zeros at both ends. A decimal point among them has no meaning.
    digits: &'a str,
    point: i64,
}

impl<'a> Number<'a> {
    /// `text` is a valid JSON number.
    pub(super) fn new(text: &'a str) -> Self {
        let (mantissa, exponent) = split_exponent(text.trim_start_matches('-'));
        let significant = mantissa.trim_start_matches(['0', '.']);
        if significant.is_empty() {
            return Self { sign: 0, digits: "", point: 0 };
        }
        let whole = mantissa.find('.').unwrap_or(mantissa.len()) as i64;
        let skipped = (mantissa.len() - significant.len()) as i64;
        Self {
            sign: if text.starts_with('-') { -1 } else { 1 },
            digits: significant.trim_end_matches(['0', '.']),
            point: exponent + whole - skipped + i64::from(skipped > whole),
        }
    }

    fn digits(self) -> impl Iterator<Item = u8> {
        self.digits.bytes().filter(|byte| *byte != b'.').map(|byte| byte - b'0')
    }

    /// The number of significant digits.
    pub(super) fn precision(self) -> usize {
        self.digits().count()
    }

    /// The power of ten of the last significant digit.
    fn exponent(self) -> i64 {
        self.point - self.precision() as i64
    }

    pub(super) fn is_positive(self) -> bool {
        self.sign > 0
    }

    /// `1.0` is one, too.
    pub(super) fn is_integer(self) -> bool {
        self.exponent() >= 0
    }

    pub(super) fn to_i64(self) -> Option<i64> {
        let zeros = u32::try_from(self.exponent()).ok().filter(|_| self.point <= 19)?;
        let digits = self.digits().fold(0, |sum, digit| sum * 10 + i128::from(digit));
        i64::try_from(digits * 10_i128.pow(zeros) * i128::from(self.sign)).ok()
    }

    /// `divisor` is not zero, and has at most [`MAX_DIVISOR_DIGITS`].
    pub(super) fn is_multiple_of(self, divisor: Number<'_>) -> bool {
        let Ok(zeros) = usize::try_from(self.exponent() - divisor.exponent()) else {
            return self.sign == 0;
        };
        let divisor = divisor.digits().fold(0, |sum, digit| sum * 10 + u128::from(digit));
        // More zeros than the divisor has bits add no factor that it needs.
        let digits =
            self.digits().chain(std::iter::repeat_n(0, zeros.min(divisor.ilog2() as usize)));
        digits.fold(0, |rest, digit| (rest * 10 + u128::from(digit)) % divisor) == 0
    }
}

/// The text before the exponent, and the value of that.
pub(super) fn split_exponent(text: &str) -> (&str, i64) {
    let Some((mantissa, exponent)) = text.split_once(['e', 'E']) else { return (text, 0) };
    let overflow = if exponent.starts_with('-') { i64::MIN } else { i64::MAX };
    (mantissa, exponent.parse().unwrap_or(overflow).clamp(-MAX_EXPONENT, MAX_EXPONENT))
}

impl Ord for Number<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_size = self.point.cmp(&other.point).then_with(|| self.digits().cmp(other.digits()));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { by_size.reverse() } else { by_size })
    }
}

impl PartialOrd for Number<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Number<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Number<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_all_spellings_behave_like_integers_of_thousandths() {
        let mut numbers = Vec::new();
        for value in [0_i64, 1, 5, 10, 16, 250, 1000, 1001, 8000, 19_990, 100_000, -5, -1000, -1500]
        {
            let sign = if value < 0 { "-" } else { "" };
            let size = value.abs();
            numbers.push((value, format!("{sign}{}.{:03}", size / 1000, size % 1000)));
            numbers.push((value, format!("{value}e-3")));
            numbers.push((value, format!("{sign}0.{size:08}0E+5")));
        }
        for (a, a_text) in &numbers {
            let number = Number::new(a_text);
            assert_eq!(number.to_i64(), (a % 1000 == 0).then_some(a / 1000), "{a_text}");
            assert_eq!(number.is_integer(), a % 1000 == 0, "{a_text}");
            for (b, b_text) in &numbers {
                let other = Number::new(b_text);
                assert_eq!(number.cmp(&other), a.cmp(b), "{a_text} {b_text}");
                assert!(
                    *b == 0 || number.is_multiple_of(other) == (a % b == 0),
                    "{a_text} {b_text}"
                );
            }
        }
    }

    #[test]
    fn extreme_numbers_do_not_overflow() {
        let huge = Number::new("1e99999999999999999999");
        assert!(huge.is_multiple_of(Number::new("1024")) && !huge.is_multiple_of(Number::new("3")));
        assert!(huge.to_i64().is_none() && Number::new("1e-99999999999999999999").is_positive());
        assert_eq!(Number::new("-9223372036854775808").to_i64(), Some(i64::MIN));
        assert_eq!(Number::new("9223372036854775808").to_i64(), None);
    }
}
