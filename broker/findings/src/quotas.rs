//! The statistics of clients that a quota throttles, and the values of quotas as text.

use serde::{Deserialize, Serialize};
use vltava_metadata::quotas::{QuotaKey, Rate};

use crate::text::bytes;

/// The most clients that a node lists: those that it has delayed longest.
pub const THROTTLED_CLIENTS_MAX: usize = 20;

/// The clients that share one quota on one node, if it has throttled them within the last minute.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ThrottledClient {
    /// The name of a [`QuotaKey`].
    pub quota: String,
    /// In the unit of that key.
    pub rate: f64,
    /// The entity for which the quota is set, such as `user=<default>`. Empty for the node's
    /// `max.connection.creation.rate`.
    pub set_for: String,
    /// The client that was throttled last. A new connection has only an address.
    pub user: String,
    pub client_id: String,
    pub address: String,
    /// How often clients had to wait, for how much of the time since the first one did, and that time.
    pub times: u64,
    pub delay_ms: i64,
    pub since_ms: i64,
}

/// Parses the value of a quota: a positive number. Bytes may have a unit, such as `10MB`.
pub fn parse_rate(key: QuotaKey, value: &str) -> Option<Rate> {
    const UNITS: [(&str, u32); 6] = [
        ("kB", 1_000),
        ("MB", 1_000_000),
        ("GB", 1_000_000_000),
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
    ];
    let is_bytes = matches!(key, QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate);
    let with_unit = UNITS.iter().filter(|_| is_bytes).find_map(|(unit, bytes)| {
        Some((value.strip_suffix(unit)?.parse::<f64>().ok()? * f64::from(*bytes)).round())
    });
    with_unit.or_else(|| value.parse().ok()).and_then(Rate::new)
}

/// The value of a quota with its unit.
pub fn rate_text(key: QuotaKey, rate: f64) -> String {
    match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => {
            format!("{}/s", bytes(rate as u64))
        }
        QuotaKey::RequestPercentage => format!("{rate} % of a core"),
        QuotaKey::ControllerMutationRate => format!("{rate} partitions/s"),
        QuotaKey::ConnectionCreationRate => format!("{rate} connections/s"),
    }
}
