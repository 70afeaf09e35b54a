//! The offset at which a share group starts to read a partition (`share.auto.offset.reset`, KIP-932).

use crate::time;

/// The offset at which a share group starts in a partition that it has not read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// Records that are at most this many milliseconds old.
    ByDuration(i64),
}

impl OffsetReset {
    /// Reads Kafka's text: `earliest`, `latest` or `by_duration:` with an ISO 8601 duration.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => {
                let ms = time::duration_ms(text.strip_prefix("by_duration:")?).ok()?;
                (ms >= 0).then_some(Self::ByDuration(ms))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_values_are_parsed() {
        for (text, reset) in [
            ("earliest", Some(OffsetReset::Earliest)),
            ("by_duration:PT1H30M", Some(OffsetReset::ByDuration(5_400_000))),
            ("by_duration:P1DT0.5S", Some(OffsetReset::ByDuration(86_400_500))),
            ("by_duration:P2D", Some(OffsetReset::ByDuration(172_800_000))),
            ("by_duration:PT-1S", None),
            ("by_duration:1h", None),
            ("by_duration:P", None),
            ("by_duration:-PT1S", None),
            ("by_duration:PT", None),
            ("by_duration:P1e3D", None),
            ("by_duration:PinfD", None),
            ("none", None),
        ] {
            assert_eq!(OffsetReset::parse(text), reset, "{text}");
        }
    }
}
