//! The version of a cluster, which all its nodes support.

use std::sync::atomic::{AtomicU16, Ordering};

use serde::{Deserialize, Serialize};

static NEWEST: AtomicU16 = AtomicU16::new(ClusterVersion::FIRST.0);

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
        Self(NEWEST.load(Ordering::Relaxed))
    }

    /// Makes this process act as a build with another newest version, for tests of upgrades.
    pub fn simulate_newest(version: Self) {
        NEWEST.store(version.0, Ordering::Relaxed);
    }
}

impl std::fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
