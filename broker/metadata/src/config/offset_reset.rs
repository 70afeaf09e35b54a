//! Where a share group begins to read a partition (`share.auto.offset.reset`, KIP-932).

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// Records of the last so many milliseconds.
    ByDuration(i64),
}

impl OffsetReset {
    /// Reads Kafka's text: `earliest`, `latest` or `by_duration:` with an ISO 8601 duration.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => text.strip_prefix("by_duration:").and_then(duration_ms).map(Self::ByDuration),
        }
    }
}

/// Reads a duration such as `P1DT2H30M5.5S`, in milliseconds.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty())?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    let parts = |text: &str, units: &[(char, f64)]| -> Option<f64> {
        let (mut rest, mut ms) = (text, 0.0);
        for (unit, unit_ms) in units {
            if let Some((number, after)) = rest.split_once(*unit) {
                ms += number.parse::<f64>().ok().filter(|number| *number >= 0.0)? * unit_ms;
                rest = after;
            }
        }
        rest.is_empty().then_some(ms)
    };
    let days_ms = parts(days, &[('D', 86_400_000.0)])?;
    let time_ms = parts(time, &[('H', 3_600_000.0), ('M', 60_000.0), ('S', 1000.0)])?;
    Some((days_ms + time_ms) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_s_texts_are_read() {
        for (text, reset) in [
            ("earliest", Some(OffsetReset::Earliest)),
            ("by_duration:PT1H30M", Some(OffsetReset::ByDuration(5_400_000))),
            ("by_duration:P1DT0.5S", Some(OffsetReset::ByDuration(86_400_500))),
            ("by_duration:P2D", Some(OffsetReset::ByDuration(172_800_000))),
            ("by_duration:PT-1S", None),
            ("by_duration:1h", None),
            ("by_duration:P", None),
            ("none", None),
        ] {
            assert_eq!(OffsetReset::parse(text), reset, "{text}");
        }
    }
}
