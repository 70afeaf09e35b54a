//! Logical types: what the integers and bytes of a type mean.

use super::Kind;
use crate::decimal::MAX_DIGITS;
use crate::temporal::{Temporal, Unit};
use crate::tree::Json;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// In 16 bytes.
    Uuid,
    Temporal(Temporal),
    /// Known to Java, and read as the underlying type.
    Other,
}

impl Logical {
    /// The logical type that `json` declares. An invalid one is ignored, as the specification says.
    pub(super) fn of(kind: &Kind, json: &Json<'_>) -> Option<Self> {
        if json.get("avro.java.string").and_then(Json::as_str).is_some() {
            // Java considers every logical type with this property invalid.
            return None;
        }
        let temporal = match (json.get("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(_)) => return Self::decimal(kind, json),
            ("uuid", Kind::Fixed(16)) => return Some(Self::Uuid),
            ("uuid", Kind::String)
            | ("duration", Kind::Fixed(12))
            | ("big-decimal", Kind::Bytes) => {
                return Some(Self::Other);
            }
            ("date", Kind::Int) => Temporal::Date,
            ("time-millis", Kind::Int) => Temporal::Time(Unit::Millis),
            ("time-micros", Kind::Long) => Temporal::Time(Unit::Micros),
            ("timestamp-millis", Kind::Long) => Temporal::Timestamp(Unit::Millis),
            ("timestamp-micros", Kind::Long) => Temporal::Timestamp(Unit::Micros),
            ("timestamp-nanos", Kind::Long) => Temporal::Timestamp(Unit::Nanos),
            ("local-timestamp-millis", Kind::Long) => Temporal::Local(Unit::Millis),
            ("local-timestamp-micros", Kind::Long) => Temporal::Local(Unit::Micros),
            ("local-timestamp-nanos", Kind::Long) => Temporal::Local(Unit::Nanos),
            _ => return None,
        };
        Some(Self::Temporal(temporal))
    }

    fn decimal(kind: &Kind, json: &Json<'_>) -> Option<Self> {
        let number = |json: &Json<'_>| match json {
            Json::Number(digits) => digits.parse::<u32>().ok(),
            _ => None,
        };
        let precision = number(json.get("precision")?)?;
        let scale = json.get("scale").map_or(Some(0), number)?;
        let fits = match kind {
            Kind::Fixed(size) => {
                f64::from(precision) <= (8.0 * *size as f64 - 1.0) * std::f64::consts::LOG10_2
            }
            _ => true,
        };
        let logical =
            if scale > MAX_DIGITS { Self::Other } else { Self::Decimal { precision, scale } };
        (precision > 0 && scale <= precision && fits).then_some(logical)
    }
}
