//! The statistics of clients that a quota throttles.

use serde::{Deserialize, Serialize};
use vltava_metadata::quotas::QuotaKey;

use crate::text::bytes;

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
