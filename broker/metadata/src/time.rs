//! Points in time and durations as text: ISO 8601.

use jiff::SpanRelativeTo;
use jiff::fmt::temporal::{Pieces, SpanParser};
use jiff::tz::Offset;
use vltava_protocol::ids::Timestamp;

/// A text is not a point in time or a duration. The message shows the expected form.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TimeError {
    #[error("not of the form 2026-11-24T18:30:00.000, with a zone or in UTC")]
    Datetime,
    #[error("not of the form P1DT2H30M5S")]
    Duration,
    #[error("expected a duration such as 90s, 30m, 2h or 7d")]
    ShortDuration,
}

/// Parses `2026-11-24T18:30:00.000`, with a zone (`Z`, `+01:00`, `+0100`, `+01`) or in UTC without.
/// Seconds, their fraction and the whole time of day may be missing. `T` and `Z` may be lowercase (RFC 3339).
pub fn datetime(text: &str) -> Result<Timestamp, TimeError> {
    let pieces = Pieces::parse(text).map_err(|_| TimeError::Datetime)?;
    // ISO 8601 also has a form without separators, which looks like a number, and hours without minutes.
    let is_at = |position: usize, separator| text.as_bytes().get(position) == Some(&separator);
    let has_separators = is_at(4, b'-') && (pieces.time().is_none() || is_at(13, b':'));
    // The rules of named zones are not part of this build.
    if !has_separators || pieces.time_zone_annotation().is_some() {
        return Err(TimeError::Datetime);
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let at = pieces.to_numeric_offset().unwrap_or(Offset::UTC).to_timestamp(local);
    at.map(|at| Timestamp(at.as_millisecond())).map_err(|_| TimeError::Datetime)
}

/// Parses `P1DT2H30M5.5S` into milliseconds. Like `java.time.Duration`, it has no unit above days, and only
/// seconds have a fraction.
pub fn duration_ms(text: &str) -> Result<i64, TimeError> {
    let has_fraction = text.contains(['.', ',']) && !text.ends_with(['S', 's']);
    let span = SpanParser::new().parse_span(text).ok();
    let span = span.filter(|span| span.get_weeks() == 0 && !has_fraction);
    span.and_then(span_ms).ok_or(TimeError::Duration)
}

/// Parses a duration that is not negative into milliseconds: `90s`, `30m`, `2h`, `7d`, or ISO 8601.
pub fn short_duration_ms(text: &str) -> Result<i64, TimeError> {
    let ms = text.parse().ok().and_then(span_ms);
    ms.filter(|ms| *ms >= 0).ok_or(TimeError::ShortDuration)
}

/// `None` for months and years, whose length varies.
fn span_ms(span: jiff::Span) -> Option<i64> {
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    duration.as_millis().try_into().ok()
}

/// Formats a point in time, in UTC. Beyond the year 9999, it is the number of milliseconds.
pub fn show(timestamp: Timestamp) -> String {
    match jiff::Timestamp::from_millisecond(timestamp.0) {
        Ok(at) => format!("{at:.3}"),
        Err(_) => timestamp.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_parsed() {
        for (text, expected) in [
            ("1970-01-01T00:00:00.000", Some(0)),
            ("1970-01-01", Some(0)),
            ("2026-11-24T18:30:05.250Z", Some(1_795_545_005_250)),
            ("2026-11-24T18:30:05.2501+01:00", Some(1_795_541_405_250)),
            ("2026-11-24t18:30:05z", Some(1_795_545_005_000)),
            ("2026-11-24 18:30", Some(1_795_545_000_000)),
            ("2026-11-24T18:30-0030", Some(1_795_546_800_000)),
            ("2024-02-29T00:00+02", Some(1_709_157_600_000)),
            ("2023-02-29", None),
            ("2026-13-01", None),
            ("2026-11-24T24:00", None),
            ("2026-11-24T18", None),
            ("2026-11-24T18:30:00.", None),
            ("2026-11-24T18:30+1", None),
            ("2026-11-24T18:30Z01", None),
            ("2026-11-24T18:30+1é1", None),
            ("+2026-11-24", None),
            ("20261124", None),
            ("2026-11-24T18:30[Europe/Prague]", None),
            ("tomorrow", None),
            ("", None),
        ] {
            assert_eq!(datetime(text).ok().map(|at| at.0), expected, "{text}");
        }
    }

    #[test]
    fn durations_are_parsed() {
        for (text, expected) in [
            ("P1D", Some(86_400_000)),
            ("PT1H", Some(3_600_000)),
            ("P1DT2H30M5.5S", Some(95_405_500)),
            ("-PT5M", Some(-300_000)),
            ("PT0S", Some(0)),
            ("P", None),
            ("PT", None),
            ("P1DT", None),
            ("PT1S1H", None),
            ("PT1.5H", None),
            ("1h", None),
            ("PT1", None),
            ("P1W", None),
            ("P1M", None),
        ] {
            assert_eq!(duration_ms(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn short_durations_are_read() {
        for (text, expected) in [
            ("90s", Some(90_000)),
            ("30m", Some(1_800_000)),
            ("2h", Some(7_200_000)),
            ("7d", Some(604_800_000)),
            ("PT5M", Some(300_000)),
            ("-5m", None),
            ("5", None),
            ("1 month", None),
            ("99999999999999999d", None),
        ] {
            assert_eq!(short_duration_ms(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn point_in_time_beyond_the_calendar_is_written_as_a_number() {
        assert_eq!(show(Timestamp(i64::MAX)), "9223372036854775807");
    }

    #[test]
    fn formatted_timestamps_round_trip() {
        for text in [
            "1970-01-01T00:00:00.000Z",
            "1969-12-31T23:59:59.999Z",
            "2024-02-29T12:00:00.001Z",
            "2000-12-31T00:00:00.000Z",
            "2100-03-01T00:00:00.000Z",
        ] {
            assert_eq!(show(datetime(text).unwrap()), text);
        }
    }
}
