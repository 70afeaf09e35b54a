//! Appends scalars as JSON, in the forms that the crate's documentation lists. Nothing allocates.

use std::fmt::Display;
use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use jiff::civil::DateTime;

/// Where dates and timestamps count from.
pub(crate) const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Ends an array or object whose members were each followed by a comma.
pub(crate) fn close(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

pub(crate) fn boolean(value: bool, out: &mut Vec<u8>) {
    out.extend_from_slice(if value { b"true" } else { b"false" });
}

pub(crate) fn integer(value: impl itoa::Integer, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

pub(crate) fn string(text: &str, out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    let _ = serde_json::to_writer(out, text);
}

/// In quotes, for values that need no escapes.
pub(crate) fn quoted(value: &dyn Display, out: &mut Vec<u8>) {
    let _ = write!(out, "\"{value}\"");
}

pub(crate) fn double(value: f64, out: &mut Vec<u8>) {
    if value.is_finite() {
        let _ = serde_json::to_writer(out, &value);
    } else if value.is_nan() {
        out.extend_from_slice(b"\"NaN\"");
    } else {
        out.extend_from_slice(if value > 0.0 { b"\"Infinity\"" } else { b"\"-Infinity\"" });
    }
}

pub(crate) fn float(value: f32, out: &mut Vec<u8>) {
    if value.is_finite() {
        let _ = serde_json::to_writer(out, &value);
    } else {
        double(value.into(), out);
    }
}

/// The double with the digits of `value`: 0.1, where a cast gives 0.10000000149011612.
pub(crate) fn widen(value: f32, scratch: &mut Vec<u8>) -> f64 {
    scratch.clear();
    float(value, scratch);
    str::from_utf8(scratch).ok().and_then(|digits| digits.parse().ok()).unwrap_or(value.into())
}

pub(crate) fn bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    // The space is exactly what it needs.
    let _ = STANDARD.encode_slice(bytes, &mut out[start..]);
    out.push(b'"');
}

/// `unscaled / 10^scale`, where `unscaled` prints as an integer. The caller bounds `scale`.
pub(crate) fn decimal(unscaled: &dyn Display, scale: u32, out: &mut Vec<u8>) {
    let start = out.len();
    let _ = write!(out, "{unscaled}");
    let first = start + usize::from(out[start] == b'-');
    let scale = scale as usize;
    if scale > 0 {
        let zeros = (scale + 1).saturating_sub(out.len() - first);
        out.resize(out.len() + zeros, b'0');
        out[first..].rotate_right(zeros);
        out.insert(out.len() - scale, b'.');
    }
}

/// The date and time in UTC, `nanos` after 1970. `None` outside the years -9999 to 9999.
pub(crate) fn civil(nanos: i128) -> Option<DateTime> {
    let seconds = i64::try_from(nanos.div_euclid(1_000_000_000)).ok()?;
    let fraction = nanos.rem_euclid(1_000_000_000) as i32;
    EPOCH.checked_add(SignedDuration::new(seconds, fraction)).ok()
}

/// An instant, such as `"2026-03-01T12:30:00.25Z"`, from its [`civil`] time.
pub(crate) fn timestamp(utc: DateTime, out: &mut Vec<u8>) {
    quoted(&format_args!("{utc}Z"), out);
}
