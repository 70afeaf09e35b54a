//! The state of a restore: which restore point fills this cluster, and how far that is.
//!
//! ```text
//! start ──> Importing ──> Loading ──> Recovering ──> Ready ── finish ──> no record
//! ```
//!
//! The state is in group 0, so a restore continues after any crash.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::Timestamp;

/// A restore skips as many offsets, epochs and ids as this many recoveries. After its last restore point,
/// the source may have skipped them in recoveries too, which takes five such steps if metadata was lost.
pub const SKIPS_PER_RESTORE: u16 = 10;

/// A restore that has started and is not finished.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The location of the backup, including the id of the source cluster.
    pub url: String,
    /// The id of the restore point.
    pub point: String,
    /// When the point was taken.
    pub time: Timestamp,
    /// The only data topics to restore. `None` restores the whole cluster.
    pub topics: Option<BTreeSet<String>>,
    pub phase: Phase,
    /// Sentences for the operator on how the restored cluster differs from its source.
    pub notes: Vec<String>,
    /// Whether the point is encrypted. Then no node accepts a manifest without a key in its place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_encrypted: bool,
}

/// How far a restore is. The phases are in the order in which they occur.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// The metadata of the point is being appended to group 0.
    Importing,
    /// Each partition has one replica, its founder, which loads the records from the store.
    Loading,
    /// Transactions are being completed or aborted, and the other replicas are being filled.
    Recovering,
    /// Clients can read, but cannot write records until an operator finishes the restore.
    Ready,
}
