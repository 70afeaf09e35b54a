//! The changes that a finding can offer as a button.

use serde::{Deserialize, Serialize};

/// A change to the cluster. It is data: the console first shows what it would change, and then applies it
/// with the visitor's rights.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "do")]
pub enum Action {
    /// A group continues at this offset. Its members start again from there.
    SetOffset {
        group: String,
        topic: String,
        partition: i32,
        offset: i64,
    },
    SetRetention {
        topic: String,
        retention_ms: i64,
    },
    PausePipeline {
        pipeline: String,
    },
    ResumePipeline {
        pipeline: String,
    },
    /// Moves all partitions of a node to others.
    DrainNode {
        node: i32,
    },
    UndrainNode {
        node: i32,
    },
}
