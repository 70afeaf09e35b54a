//! The statistics of a node's audit log.

use serde::{Deserialize, Serialize};

/// What has gone wrong with the audit log of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditStats {
    /// The events that it has dropped since its start, and how long ago the last one was.
    pub dropped: u64,
    pub dropped_ago_ms: i64,
    /// For how long it has failed to write events, and why.
    pub stalled_ms: i64,
    pub reason: String,
}
