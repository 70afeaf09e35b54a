//! The version of a cluster, which all its nodes support.

use std::sync::atomic::{AtomicU16, Ordering};

use serde::{Deserialize, Serialize};

/// The name of the cluster version among Kafka's features (KIP-584).
pub const FEATURE: &str = "vltava.version";

static NEWEST: AtomicU16 = AtomicU16::new(ClusterVersion::V7.0);

/// The version of a cluster determines which formats its nodes may write: to the metadata, to their disks,
/// and to each other.
///
/// It is stored in the cluster's metadata. Only an operator raises it, and nothing lowers it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    /// The oldest version that this build supports, and that of a log that does not contain one yet.
    pub const FIRST: Self = Self(5);

    /// The version of release 1.1.
    pub const V6: Self = Self(6);

    /// The version of release 1.2.
    pub const V7: Self = Self(7);

    /// The version after the newest one of this release. Only the tests' binary supports it, so that they can
    /// upgrade to it: see [`Self::simulate_newest`].
    pub const NEXT: Self = Self(8);

    /// The newest version that this build supports.
    pub fn newest() -> Self {
        Self(NEWEST.load(Ordering::Relaxed))
    }

    /// The first release that supports this version. Builds before it learn the name from a data directory.
    pub fn first_release(self) -> &'static str {
        if self <= Self::FIRST {
            "1.0"
        } else if self == Self::V6 {
            "1.1"
        } else if self == Self::V7 {
            "1.2"
        } else {
            "1.3-test"
        }
    }

    /// Makes this process act as a build with another newest version, for tests of upgrades.
    pub fn simulate_newest(version: Self) {
        NEWEST.store(version.0, Ordering::Relaxed);
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl std::fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
