//! The changes that a finding can offer as a button. None of them deletes or skips a record.

use serde::{Deserialize, Serialize};

/// A change to the cluster. It is data: the console first shows what it would change, and then applies it
/// with the user's permissions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "do")]
pub enum Action {
    /// Raises `retention.ms` of a topic. The console rejects a shorter time than the current one.
    ExtendRetention { topic: String, retention_ms: i64 },
    /// Pauses a pipeline on all nodes.
    PausePipeline { pipeline: String },
    /// Resumes a paused or stopped pipeline on all nodes.
    ResumePipeline { pipeline: String },
    /// Moves all partitions of a node to others.
    DrainNode { node: i32 },
    /// Allows a drained node to hold partitions again.
    UndrainNode { node: i32 },
}
