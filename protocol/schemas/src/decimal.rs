//! Decimals: the unscaled integer is in two's complement, with the most significant byte first.

use crate::{DataError, print};

/// As in PostgreSQL. The conversions take time quadratic in the number of digits.
pub(crate) const MAX_DIGITS: u32 = 1000;

/// Enough for [`MAX_DIGITS`] and a sign.
const MAX_BYTES: usize = 416;

fn is_negative(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|first| *first >= 0x80)
}

/// The byte that extends the sign of `bytes`.
pub(crate) fn sign(bytes: &[u8]) -> u8 {
    if is_negative(bytes) { 0xff } else { 0 }
}

/// Without the leading bytes that only repeat the sign.
fn shortest(mut bytes: &[u8]) -> &[u8] {
    while let [first, rest @ ..] = bytes
        && !rest.is_empty()
        && *first == sign(rest)
    {
        bytes = rest;
    }
    bytes
}

/// The significant bytes of a decimal in a payload.
pub(crate) fn significant(bytes: &[u8]) -> Result<&[u8], DataError> {
    let bytes = shortest(bytes);
    if bytes.len() > MAX_BYTES {
        return Err(DataError::new(format!("the decimal has more than {MAX_DIGITS} digits")));
    }
    Ok(bytes)
}

pub(crate) fn to_i128(bytes: &[u8]) -> Option<i128> {
    let mut wide = [sign(bytes); 16];
    wide[16_usize.checked_sub(bytes.len())?..].copy_from_slice(bytes);
    Some(i128::from_be_bytes(wide))
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}

/// Appends [`significant`] bytes as a number.
pub(crate) fn print(bytes: &[u8], scale: u32, out: &mut Vec<u8>) {
    const CHUNK_DIGITS: u32 = 16;
    if let Some(unscaled) = to_i128(bytes) {
        return print::decimal(&unscaled, scale, out);
    }
    let mut magnitude = [0; MAX_BYTES];
    let mut magnitude = &mut magnitude[..bytes.len()];
    magnitude.copy_from_slice(bytes);
    if is_negative(bytes) {
        negate(magnitude);
    }
    let mut digits = [b'0'; (MAX_DIGITS + 2 * CHUNK_DIGITS) as usize];
    let mut start = digits.len();
    while !magnitude.is_empty() {
        let mut rest = 0_u64;
        for byte in magnitude.iter_mut() {
            rest = rest << 8 | u64::from(*byte);
            *byte = (rest / 10_u64.pow(CHUNK_DIGITS)) as u8;
            rest %= 10_u64.pow(CHUNK_DIGITS);
        }
        for _ in 0..CHUNK_DIGITS {
            start -= 1;
            digits[start] += (rest % 10) as u8;
            rest /= 10;
        }
        let zeros = magnitude.iter().take_while(|byte| **byte == 0).count();
        magnitude = &mut magnitude[zeros..];
    }
    let digits =
        str::from_utf8(&digits[start..]).expect("digits are ASCII").trim_start_matches('0');
    let sign = if is_negative(bytes) { "-" } else { "" };
    print::decimal(&format_args!("{sign}{digits}"), scale, out);
}

/// Why a text is not a number of some precision and scale.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Misfit {
    Syntax,
    /// It would have to be rounded.
    Scale,
    Precision,
}

/// The shortest bytes of `number * 10^scale`. `number` may have a fraction and an exponent.
pub(crate) fn parse(number: &str, precision: u32, scale: u32) -> Result<Vec<u8>, Misfit> {
    let unsigned = number.strip_prefix('-');
    let text = unsigned.unwrap_or(number);
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent: i32 = exponent.parse().map_err(|_| Misfit::Syntax)?;
    let digits = [whole, fraction].concat();
    if whole.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err(Misfit::Syntax);
    }
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return Ok(vec![0]);
    }
    let trailing = digits.len() - digits.trim_end_matches('0').len();
    let zeros = trailing as i64 - fraction.len() as i64 + i64::from(exponent) + i64::from(scale);
    let zeros = usize::try_from(zeros).map_err(|_| Misfit::Scale)?;
    let count = significant.len().saturating_add(zeros);
    if count > precision.min(MAX_DIGITS) as usize {
        return Err(Misfit::Precision);
    }
    let mut bytes = vec![0; count / 2 + 2];
    for digit in significant.bytes().chain(std::iter::repeat_n(b'0', zeros)) {
        let mut carry = u16::from(digit - b'0');
        for byte in bytes.iter_mut().rev() {
            carry += u16::from(*byte) * 10;
            (*byte, carry) = (carry as u8, carry >> 8);
        }
    }
    if unsigned.is_some() {
        negate(&mut bytes);
    }
    bytes.drain(..bytes.len() - shortest(&bytes).len());
    Ok(bytes)
}
