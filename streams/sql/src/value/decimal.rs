//! Exact decimal numbers, with PostgreSQL's rules for the number of digits after the point.
//!
//! A number has 38 significant digits. A result with more is rounded, half away from zero, if the surplus is
//! after the point; otherwise the operation returns `None`.

use std::cmp::Ordering;
use std::fmt::{self, Write};

use ethnum::{I256, U256};

pub(crate) const DIGITS_MAX: i32 = 38;
/// Enough for every double-precision number that a producer may send.
const SCALE_MAX: i32 = 400;
/// A quotient or a root has at least this many significant digits.
const QUOTIENT_DIGITS: i32 = 16;

pub(super) const POWERS: [i128; 39] = {
    let mut powers = [1; 39];
    let mut index = 1;
    while index < powers.len() {
        powers[index] = powers[index - 1] * 10;
        index += 1;
    }
    powers
};
const LIMIT: u128 = POWERS[DIGITS_MAX as usize] as u128;

/// `coefficient / 10^scale`. 1.0 equals 1, but is printed differently.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(8))] // Keeps a `Value` at 32 bytes.
pub(crate) struct Decimal {
    coefficient: i128,
    scale: u16,
}

/// Where the digits go that a number loses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounding {
    HalfAwayFromZero,
    TowardZero,
    Floor,
    Ceiling,
}

impl Decimal {
    /// `None` if the number has too many digits.
    #[inline]
    pub(crate) fn new(coefficient: i128, scale: i32) -> Option<Self> {
        let fits = coefficient.unsigned_abs() < LIMIT && (0..=SCALE_MAX).contains(&scale);
        fits.then_some(Self { coefficient, scale: scale as u16 })
    }

    pub(crate) fn coefficient(self) -> i128 {
        self.coefficient
    }

    pub(crate) fn scale(self) -> i32 {
        i32::from(self.scale)
    }

    /// The number of digits in the coefficient; none for zero.
    pub(crate) fn digits(self) -> i32 {
        self.coefficient().unsigned_abs().checked_ilog10().map_or(0, |log| log as i32 + 1)
    }

    pub(crate) fn signum(self) -> i64 {
        self.coefficient().signum() as i64
    }

    /// Reads `-12.50` or `1e3`. `None` if that is no number, or a digit other than zero would be lost.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(integer) = text.parse::<i64>() {
            return Some(integer.into());
        }
        let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mut coefficient, mut scale, mut exponent) = (0_i128, 0_i64, 0_i64);
        let (mut has_point, mut has_digit) = (false, false);
        for (at, byte) in digits.bytes().enumerate() {
            match byte {
                b'0'..=b'9' => {
                    has_digit = true;
                    scale += i64::from(has_point);
                    if coefficient < POWERS[DIGITS_MAX as usize - 1] {
                        coefficient = coefficient * 10 + i128::from(byte - b'0');
                    } else if byte == b'0' {
                        scale -= 1;
                    } else {
                        return None;
                    }
                }
                b'.' if !has_point => has_point = true,
                b'e' | b'E' => {
                    exponent = digits[at + 1..].parse::<i32>().ok()?.into();
                    break;
                }
                _ => return None,
            }
        }
        scale -= exponent;
        if coefficient == 0 {
            scale = scale.clamp(0, SCALE_MAX.into());
        } else if scale < 0 {
            coefficient = coefficient.checked_mul(*POWERS.get(usize::try_from(-scale).ok()?)?)?;
            scale = 0;
        }
        let coefficient = if text.starts_with('-') { -coefficient } else { coefficient };
        Self::new(coefficient, scale.try_into().ok()?).filter(|_| has_digit)
    }

    /// With 15 significant digits, as PostgreSQL's cast from `double precision`.
    pub(crate) fn from_f64(number: f64) -> Option<Self> {
        Self::parse(Short::of(format_args!("{number:.14e}")).as_str()).map(Self::trimmed)
    }

    /// The nearest floating-point number.
    pub(crate) fn to_f64(self) -> f64 {
        let (coefficient, scale) = (self.coefficient(), self.scale());
        if coefficient.unsigned_abs() < 1 << 53 && scale <= 22 {
            return coefficient as f64 / POWERS[scale as usize] as f64;
        }
        let text = Short::of(format_args!("{coefficient}e-{scale}"));
        text.as_str().parse().expect("it is a number")
    }

    /// `None` if it has a fraction or is too large.
    #[inline]
    pub(crate) fn to_i64(self) -> Option<i64> {
        let whole = self.trimmed();
        i64::try_from(whole.coefficient()).ok().filter(|_| whole.scale() == 0)
    }

    /// Without zeros at the end of the fraction.
    #[inline]
    pub(crate) fn trimmed(self) -> Self {
        if self.scale == 0 { self } else { self.trimmed_fraction() }
    }

    /// If this were inlined, the compiler would also divide integers, which is slow with 128 bits.
    #[inline(never)]
    fn trimmed_fraction(self) -> Self {
        let (mut coefficient, mut scale) = (self.coefficient, self.scale);
        while scale > 0 && coefficient % 10 == 0 {
            (coefficient, scale) = (coefficient / 10, scale - 1);
        }
        Self { coefficient, scale }
    }

    pub(crate) fn negated(self) -> Self {
        Self { coefficient: -self.coefficient(), scale: self.scale }
    }

    pub(crate) fn abs(self) -> Self {
        Self { coefficient: self.coefficient().abs(), scale: self.scale }
    }

    /// Both coefficients at the larger scale, if that is cheap.
    #[inline]
    fn aligned(self, other: Self) -> Option<(i128, i128, i32)> {
        if self.scale() == other.scale() {
            return Some((self.coefficient(), other.coefficient(), self.scale()));
        }
        let scale = self.scale().max(other.scale());
        let raise = |it: Self| {
            let power = i64::try_from(*POWERS.get((scale - it.scale()) as usize)?).ok()?;
            Some(i128::from(i64::try_from(it.coefficient()).ok()?) * i128::from(power))
        };
        Some((raise(self)?, raise(other)?, scale))
    }

    pub(crate) fn plus(self, other: Self) -> Option<Self> {
        let quick =
            self.aligned(other).and_then(|(a, b, scale)| Self::new(a.checked_add(b)?, scale));
        quick.or_else(|| {
            let (coarse, fine) =
                if self.scale() < other.scale() { (self, other) } else { (other, self) };
            let sum = Wide::from(coarse).plus(fine.into()).or_else(|| {
                // These digits are far behind the last one of the result.
                let scale = coarse.scale() + 75 - coarse.digits();
                Wide::from(coarse).plus(Wide::from(fine).rescaled(scale, Rounding::TowardZero)?)
            });
            sum?.narrowed()
        })
    }

    /// How the result of [`Self::plus`] compares with the exact sum.
    pub(crate) fn cmp_exact_sum(self, a: Self, b: Self) -> Ordering {
        if self.scale() >= a.scale().max(b.scale()) {
            return Ordering::Equal;
        }
        // In this order, each difference is small enough.
        let (large, small) = if a.abs() < b.abs() { (b, a) } else { (a, b) };
        let rest = Wide::from(self).plus(large.negated().into());
        let error = rest.and_then(|it| it.plus(small.negated().into()));
        error.map_or(Ordering::Equal, |it| it.coefficient.cmp(&I256::ZERO))
    }

    pub(crate) fn times(self, other: Self) -> Option<Self> {
        if let (Ok(a), Ok(b)) = (i64::try_from(self.coefficient), i64::try_from(other.coefficient))
            && let Some(product) =
                Self::new(i128::from(a) * i128::from(b), self.scale() + other.scale())
        {
            return Some(product);
        }
        Wide::from(self).times(other.into())?.narrowed()
    }

    /// The whole quotient. `None` also for a division by zero.
    pub(crate) fn divided_whole(self, divisor: Self) -> Option<Self> {
        if self.abs() < divisor.abs() {
            return Some(0.into());
        }
        let scale = self.scale().max(divisor.scale());
        let raise =
            |it: Self| Some(Wide::from(it).rescaled(scale, Rounding::TowardZero)?.coefficient);
        Self::new(raise(self)?.checked_div(raise(divisor)?)?.try_into().ok()?, 0)
    }

    /// It has the sign of the dividend. `None` for a division by zero.
    pub(crate) fn remainder(self, divisor: Self) -> Option<Self> {
        if let Some((a, b, scale)) = self.aligned(divisor) {
            return Self::new(a.checked_rem(b)?, scale);
        }
        let scale = self.scale().max(divisor.scale());
        if self.abs() < divisor.abs() {
            return self.rounded(scale, Rounding::TowardZero);
        }
        let divisor = Wide::from(divisor).rescaled(scale, Rounding::TowardZero)?.coefficient;
        // In steps, because the dividend may be too long at the divisor's scale.
        let mut rest = Wide::from(self);
        loop {
            rest = rest.rescaled(scale.min(rest.scale + DIGITS_MAX), Rounding::TowardZero)?;
            rest.coefficient = rest.coefficient.checked_rem(divisor)?;
            if rest.scale == scale {
                return rest.narrowed();
            }
        }
    }

    /// With `scale` digits after the point, or as many as fit. A negative scale rounds to tens, hundreds, …
    pub(crate) fn rounded(self, scale: i32, rounding: Rounding) -> Option<Self> {
        if scale == self.scale() {
            return Some(self);
        }
        let room = if self.signum() == 0 { SCALE_MAX } else { DIGITS_MAX - self.digits() };
        let scale = scale.clamp(-DIGITS_MAX - 1, (self.scale() + room).min(SCALE_MAX));
        Wide::from(self).rescaled(scale, rounding)?.rescaled(scale.max(0), rounding)?.narrowed()
    }

    /// The square root of a number that is not negative.
    pub(crate) fn sqrt(self) -> Option<Self> {
        let (weight, _) = Wide::from(self).leading();
        self.sqrt_at((QUOTIENT_DIGITS - (2 * weight + 1)).max(self.scale()))
    }

    /// The square root with `scale` digits after the point, or as many as fit.
    pub(crate) fn sqrt_at(self, scale: i32) -> Option<Self> {
        if self.signum() <= 0 {
            return Self::new(0, scale).filter(|_| self.signum() == 0);
        }
        let scale =
            scale.min(DIGITS_MAX + (self.scale() - self.digits()).div_euclid(2)).min(SCALE_MAX);
        let square = Wide::from(self).rescaled(2 * scale, Rounding::TowardZero)?.coefficient;
        // Newton's method, from above.
        let mut root = I256::ONE << (256 - square.leading_zeros()).div_ceil(2);
        while root > 0 {
            let next: I256 = (root + square / root) >> 1;
            if next >= root {
                break;
            }
            root = next;
        }
        let coefficient = if square - root * root > root { root + 1 } else { root };
        Wide { coefficient, scale }.narrowed()
    }

    /// Writes the digits, with less overhead than `write!`.
    #[inline]
    pub(crate) fn write(self, out: &mut impl Write) -> fmt::Result {
        let mut buffer = itoa::Buffer::new();
        if let (Ok(integer), 0) = (i64::try_from(self.coefficient), self.scale) {
            return out.write_str(buffer.format(integer));
        }
        let digits = buffer.format(self.coefficient().unsigned_abs());
        let scale = self.scale() as usize;
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(scale));
        if self.signum() < 0 {
            out.write_str("-")?;
        }
        out.write_str(if whole.is_empty() { "0" } else { whole })?;
        if scale > 0 {
            out.write_str(".")?;
            (fraction.len()..scale).try_for_each(|_| out.write_str("0"))?;
            out.write_str(fraction)?;
        }
        Ok(())
    }
}

impl From<i64> for Decimal {
    fn from(number: i64) -> Self {
        Self { coefficient: number.into(), scale: 0 }
    }
}

impl Ord for Decimal {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if let Some((a, b, _)) = self.aligned(*other) {
            return a.cmp(&b);
        }
        let magnitude = |it: &Self| {
            let padding = POWERS[(DIGITS_MAX - it.digits()) as usize];
            (i64::from(it.digits() - it.scale()) * it.signum(), it.coefficient() * padding)
        };
        self.signum().cmp(&other.signum()).then_with(|| magnitude(self).cmp(&magnitude(other)))
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Decimal {}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f)
    }
}

/// A number of 76 digits, for sums and intermediate results. Its operations are exact, or return `None`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wide {
    pub(crate) coefficient: I256,
    pub(crate) scale: i32,
}

impl Wide {
    fn digits(self) -> i32 {
        let mut rest = self.coefficient.unsigned_abs();
        let mut digits = 0;
        while *rest.high() != 0 {
            (rest, digits) = (rest / U256::new(LIMIT), digits + DIGITS_MAX);
        }
        digits + rest.low().checked_ilog10().map_or(0, |log| log as i32 + 1)
    }

    fn rescaled(self, scale: i32, rounding: Rounding) -> Option<Self> {
        let coefficient = if scale == self.scale || self.coefficient == 0 {
            self.coefficient
        } else if scale > self.scale {
            multiply(self.coefficient, power(scale - self.scale)?)?
        } else {
            divide(self.coefficient, power(self.scale - scale).unwrap_or(I256::MAX), rounding)?
        };
        Some(Self { coefficient, scale })
    }

    /// Rounded to the digits of a [`Decimal`].
    pub(crate) fn narrowed(mut self) -> Option<Decimal> {
        // Rounding 99…95 up adds a digit again.
        loop {
            let surplus = (self.digits() - DIGITS_MAX).max(self.scale - SCALE_MAX);
            if surplus <= 0 {
                return Decimal::new(self.coefficient.as_i128(), self.scale);
            }
            self = self.rescaled(self.scale - surplus, Rounding::HalfAwayFromZero)?;
        }
    }

    pub(crate) fn plus(self, other: Self) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        let raise = |it: Self| it.rescaled(scale, Rounding::TowardZero).map(|it| it.coefficient);
        Some(Self { coefficient: raise(self)?.checked_add(raise(other)?)?, scale })
    }

    /// Rounded to at most this many significant digits. Its scale can become negative.
    pub(crate) fn with_digits(self, digits: i32) -> Option<Self> {
        self.rescaled(self.scale - (self.digits() - digits).max(0), Rounding::HalfAwayFromZero)
    }

    /// The exact sum if it fits, and otherwise without the last digits after the point.
    pub(crate) fn plus_rounded(self, other: Self) -> Option<Self> {
        self.plus(other).or_else(|| {
            let whole = (self.digits() - self.scale).max(other.digits() - other.scale);
            let scale = (2 * DIGITS_MAX - 2 - whole).max(0);
            let round = |it: Self| it.rescaled(scale, Rounding::HalfAwayFromZero);
            round(self)?.plus(round(other)?)
        })
    }

    pub(crate) fn times(self, other: Self) -> Option<Self> {
        let coefficient = multiply(self.coefficient, other.coefficient)?;
        Some(Self { coefficient, scale: self.scale + other.scale })
    }

    /// The position and the value of the first digit in base 10,000, in which PostgreSQL computes.
    fn leading(self) -> (i32, I256) {
        if self.coefficient == 0 {
            return (0, I256::ZERO);
        }
        let weight = (self.digits() - self.scale - 1).div_euclid(4);
        let first = self.rescaled(-4 * weight, Rounding::TowardZero).unwrap_or_default();
        (weight, first.coefficient.abs())
    }

    /// The quotient, with the scale of PostgreSQL's `select_div_scale`. `None` also for a division by zero.
    pub(crate) fn divided(self, divisor: Decimal) -> Option<Decimal> {
        if let (Ok(a), Ok(b)) =
            (u64::try_from(self.coefficient), u64::try_from(divisor.coefficient()))
            && self.scale == 0
            && divisor.scale() == 0
            && let Some(quotient) = divide_integers(a, b)
        {
            return Some(quotient);
        }
        let divisor = Self::from(divisor);
        let ((weight, first), (divisor_weight, divisor_first)) =
            (self.leading(), divisor.leading());
        let weight = weight - divisor_weight - i32::from(first <= divisor_first);
        let mut scale = (QUOTIENT_DIGITS - 4 * weight).max(self.scale).max(divisor.scale);
        if self.coefficient != 0 {
            // The quotient has this many digits before the point, or one more.
            let whole = self.digits() - self.scale - (divisor.digits() - divisor.scale);
            scale = scale.min(DIGITS_MAX - whole);
        }
        let at = |scale: i32| {
            let raised = (scale + divisor.scale).max(self.scale);
            let a = self.rescaled(raised, Rounding::TowardZero)?.coefficient;
            let b = divisor.rescaled(raised - scale, Rounding::TowardZero)?.coefficient;
            let quotient = divide(a, b, Rounding::HalfAwayFromZero)?;
            Decimal::new(quotient.try_into().ok()?, scale)
        };
        let scale = scale.min(SCALE_MAX);
        at(scale).or_else(|| at(scale - 1))
    }
}

impl From<Decimal> for Wide {
    fn from(number: Decimal) -> Self {
        Self { coefficient: I256::new(number.coefficient), scale: number.scale() }
    }
}

/// [`Wide::divided`] for positive integers, which most averages have. It needs no arithmetic in 256 bits.
fn divide_integers(dividend: u64, divisor: u64) -> Option<Decimal> {
    let leading = |number: u64| {
        let zeros = number.checked_ilog10()? / 4 * 4;
        Some((zeros as i32, number / POWERS[zeros as usize] as u64))
    };
    let ((zeros, first), (divisor_zeros, divisor_first)) = (leading(dividend)?, leading(divisor)?);
    let scale = QUOTIENT_DIGITS - zeros + divisor_zeros + 4 * i32::from(first <= divisor_first);
    // Each number has 0 to 16 such zeros, so the scale is 0 to 36.
    let raised = u128::from(dividend).checked_mul(POWERS[scale as usize].unsigned_abs())?;
    let quotient = raised.checked_add(u128::from(divisor / 2))? / u128::from(divisor);
    Decimal::new(quotient.try_into().ok()?, scale)
}

fn power(exponent: i32) -> Option<I256> {
    let narrow = |exponent: i32| POWERS.get(exponent as usize).copied().map(I256::new);
    narrow(exponent).or_else(|| Some(narrow(DIGITS_MAX)? * narrow(exponent - DIGITS_MAX)?))
}

/// Tries 128 bits first, because the library divides to detect an overflow.
fn multiply(a: I256, b: I256) -> Option<I256> {
    let narrow = || i128::try_from(a).ok()?.checked_mul(b.try_into().ok()?);
    narrow().map(I256::new).or_else(|| a.checked_mul(b))
}

fn divide(dividend: I256, divisor: I256, rounding: Rounding) -> Option<I256> {
    let (quotient, rest) = match (i128::try_from(dividend), i128::try_from(divisor)) {
        (Ok(a), Ok(b @ 1..)) => (I256::new(a / b), I256::new(a % b)),
        _ => dividend.checked_div_rem(divisor)?,
    };
    let sign = rest.signum128() * divisor.signum128();
    let is_away = match rounding {
        Rounding::HalfAwayFromZero => rest.abs() >= divisor.abs() - rest.abs(),
        Rounding::TowardZero => false,
        Rounding::Floor => sign < 0,
        Rounding::Ceiling => sign > 0,
    };
    Some(if is_away { quotient + sign } else { quotient })
}

/// A number in scientific notation, on the stack.
struct Short {
    bytes: [u8; 48],
    length: usize,
}

impl Short {
    fn of(text: fmt::Arguments<'_>) -> Self {
        let mut bytes = [0; 48];
        let mut rest = &mut bytes[..];
        std::io::Write::write_fmt(&mut rest, text).expect("38 digits and an exponent fit");
        let length = 48 - rest.len();
        Self { bytes, length }
    }

    fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..self.length]).expect("digits are ASCII")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positive_integers_have_the_quotient_of_their_negations() {
        let edges = [0, 1, 2, 3, 9_999, 10_000, 30_001, 1 << 29, 1 << 54, i128::from(u64::MAX)];
        let quotient = |a: i128, b: i128| {
            Wide::from(Decimal::new(a, 0)?).divided(Decimal::new(b, 0)?).map(|it| it.to_string())
        };
        for a in edges {
            for b in edges {
                assert_eq!(quotient(a, b), quotient(-a, -b), "{a} / {b}");
            }
        }
    }

    #[test]
    fn arithmetic_in_128_bits_equals_that_in_256() {
        let edges = [0, 1, 2, 3, 1 << 63, 1 << 64, i128::MAX].map(I256::new);
        let edges = edges.map(|it| [it, -it, it + I256::ONE, -it - I256::ONE]).concat();
        for &a in &edges {
            for &b in &edges {
                assert_eq!(multiply(a, b), a.checked_mul(b));
                assert_eq!(divide(a, b, Rounding::TowardZero), a.checked_div(b));
                // A negative divisor always takes 256 bits.
                for rounding in [Rounding::HalfAwayFromZero, Rounding::Floor, Rounding::Ceiling] {
                    assert_eq!(divide(a, b, rounding), divide(-a, -b, rounding), "{a} / {b}");
                }
            }
        }
        for exponent in 0..80_u8 {
            assert_eq!(power(exponent.into()), I256::new(10).checked_pow(exponent.into()));
        }
    }
}
