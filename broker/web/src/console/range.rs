//! The time that a chart or the history shows: `?range=` for the latest milliseconds, or `?from=&to=` in
//! milliseconds since the Unix epoch.

use std::ops::Range;

use serde::Deserialize;
use vltava_monitor::collect::history::HISTORY_MS;

use super::error::ApiError;

/// The shortest time. The longest is that of the history.
const LENGTH_MS_MIN: i64 = 60_000;

/// The parameters as text, so that an error can name the wrong one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RangeParams {
    range: String,
    from: String,
    to: String,
}

impl RangeParams {
    /// The time within the week before `now_ms` that is closest to the requested one.
    pub(super) fn resolve(&self, now_ms: i64, default_ms: i64) -> Result<Range<i64>, ApiError> {
        let parse = |name: &str, text: &str| {
            let parsed = (!text.is_empty()).then(|| text.parse::<i64>()).transpose();
            parsed.map_err(|_| ApiError::field(name, format!("`{name}` must be in milliseconds.")))
        };
        let oldest_ms = now_ms - HISTORY_MS;
        let to_ms =
            parse("to", &self.to)?.unwrap_or(now_ms).clamp(oldest_ms + LENGTH_MS_MIN, now_ms);
        let length_ms = parse("range", &self.range)?.unwrap_or(default_ms);
        let from_ms = parse("from", &self.from)?.unwrap_or(to_ms.saturating_sub(length_ms));
        Ok(from_ms.clamp(oldest_ms, to_ms - LENGTH_MS_MIN)..to_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_becomes_a_part_of_the_last_week() {
        let (min, max) = (i64::MIN.to_string(), i64::MAX.to_string());
        for (range, from, to, expected) in [
            ("", "", "", Ok(-900_000..0)),
            ("120000", "", "-5000", Ok(-125_000..-5_000)),
            ("", "-300000", "-100000", Ok(-300_000..-100_000)),
            ("", "-100000", "-300000", Ok(-360_000..-300_000)),
            (&max, "", &max, Ok(-HISTORY_MS..0)),
            (&min, "", &min, Ok(-HISTORY_MS..60_000 - HISTORY_MS)),
            ("", "1.5", "", Err(ApiError::field("from", "`from` must be in milliseconds."))),
        ] {
            let params = RangeParams { range: range.into(), from: from.into(), to: to.into() };
            assert_eq!(params.resolve(0, 900_000), expected, "{params:?}");
        }
    }
}
