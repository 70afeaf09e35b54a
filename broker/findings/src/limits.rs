//! The statistics about the limits of users.

use serde::{Deserialize, Serialize};

/// A user who has most of what a limit allows, or whose requests were rejected by it within two minutes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitStats {
    pub user: String,
    /// The key that sets the limit.
    pub setting: String,
    /// What it counts, in the plural.
    pub unit: String,
    /// What the user has, or would have had with the last request that was rejected.
    pub amount: u64,
    pub max: u64,
    /// The rejected requests since there was none for two minutes.
    #[serde(rename = "refusals")]
    pub rejections: u64,
}
