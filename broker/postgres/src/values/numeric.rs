//! The binary format of `numeric`: the number of digits, the weight of the first one, the sign, the decimal
//! places, and then the digits in base 10,000. Each takes 16 bits.

use std::fmt::Write;

use bytes::{Buf, BufMut, BytesMut};

const NEGATIVE: u16 = 0x4000;
/// The maximum number of decimal digits on each side of the point. Eight bytes could stand for 190,000.
const DIGITS_MAX: i32 = 256;

/// Encodes a number such as `-12.50`.
pub(super) fn write(text: &str, out: &mut BytesMut) {
    let unsigned = text.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let (before, after) = (whole.len().next_multiple_of(4), fraction.len().next_multiple_of(4));
    let padded = format!("{whole:0>before$}{fraction:0<after$}");
    let digit = |four: &[u8]| four.iter().fold(0_u16, |sum, it| sum * 10 + u16::from(it - b'0'));
    let digits: Vec<u16> = padded.as_bytes().chunks(4).map(digit).collect();
    // Zero has no digits, and the weight 0.
    let start = digits.iter().position(|it| *it != 0).unwrap_or(0);
    let end = digits.iter().rposition(|it| *it != 0).map_or(0, |last| last + 1);
    out.put_u16((end - start) as u16);
    out.put_i16((before / 4) as i16 - 1 - start as i16);
    out.put_u16(if text.starts_with('-') { NEGATIVE } else { 0 });
    out.put_u16(fraction.len() as u16);
    for digit in &digits[start..end] {
        out.put_u16(*digit);
    }
}

/// Decodes a finite number. The text may have leading zeros.
pub(super) fn read(mut bytes: &[u8]) -> Option<String> {
    let count = bytes.try_get_u16().ok()?;
    let weight = i32::from(bytes.try_get_i16().ok()?);
    let (sign, places) = (bytes.try_get_u16().ok()?, bytes.try_get_u16().ok()?);
    if 4 * weight >= DIGITS_MAX || i32::from(places) > DIGITS_MAX {
        return None;
    }
    let digits: Vec<u16> = (0..count).map(|_| bytes.try_get_u16().ok()).collect::<Option<_>>()?;
    if !bytes.is_empty() || !matches!(sign, 0 | NEGATIVE) || digits.iter().any(|it| *it > 9999) {
        return None;
    }
    let mut text = String::from(if sign == NEGATIVE { "-" } else { "" });
    for power in (-i32::from(places.div_ceil(4))..=weight.max(0)).rev() {
        let digit = usize::try_from(weight - power).ok().and_then(|at| digits.get(at));
        let point = if power == -1 { "." } else { "" };
        write!(text, "{point}{:04}", digit.unwrap_or(&0)).ok()?;
    }
    let places = usize::from(places);
    text.truncate(text.len() - (places.next_multiple_of(4) - places));
    Some(text)
}
