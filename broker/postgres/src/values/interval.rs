//! The styles in which intervals are written as text.

use std::fmt::{self, Write};

use bytes::BytesMut;
use vltava_schemas::calendar::{HOUR, MINUTE, SECOND};

/// The value of the setting `IntervalStyle`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IntervalStyle {
    Postgres,
    /// Rails reads no other style.
    Iso8601,
}

/// Writes `P1Y2M3DT4H5M6.5S`. Each part has its own sign.
pub(super) fn write_iso(months: i32, days: i32, micros: i64, out: &mut BytesMut) -> fmt::Result {
    out.write_char('P')?;
    for (count, unit) in [(months / 12, 'Y'), (months % 12, 'M'), (days, 'D')] {
        if count != 0 {
            write!(out, "{count}{unit}")?;
        }
    }
    if micros == 0 {
        return out.write_str(if months == 0 && days == 0 { "T0S" } else { "" });
    }
    out.write_char('T')?;
    for (count, unit) in [(micros / HOUR, 'H'), (micros % HOUR / MINUTE, 'M')] {
        if count != 0 {
            write!(out, "{count}{unit}")?;
        }
    }
    let rest = (micros % MINUTE).abs();
    if rest != 0 {
        let seconds = format!("{}.{:06}", rest / SECOND, rest % SECOND);
        let sign = if micros < 0 { "-" } else { "" };
        write!(out, "{sign}{}S", seconds.trim_end_matches('0').trim_end_matches('.'))?;
    }
    Ok(())
}
