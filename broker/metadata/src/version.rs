//! The version of a cluster, which all its nodes support.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// Overrides the newest version that this build supports, to test upgrades.
pub const NEWEST_VARIABLE: &str = "VLTAVA_NEWEST_VERSION";

/// The version of a cluster determines which kinds of metadata records may occur, and which of their fields.
///
/// It is stored in the cluster's metadata. It is raised once every node supports the new version, and never
/// lowered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    /// The oldest version that this build supports, and that of a log that does not contain one yet.
    pub const FIRST: Self = Self(4);

    /// The newest version that this build supports.
    pub fn newest() -> Self {
        static NEWEST: LazyLock<ClusterVersion> = LazyLock::new(|| {
            let given = std::env::var(NEWEST_VARIABLE).ok().and_then(|text| text.parse().ok());
            given.map_or(ClusterVersion::FIRST, ClusterVersion)
        });
        *NEWEST
    }
}

impl std::fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
