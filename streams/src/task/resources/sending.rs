//! What the reader of a weighted table sends along with each record.

use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;
use vltava_protocol::version::ClusterVersion;

use crate::log_access::Position;

/// One pass of a reader over its partition.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) number: u32,
    /// A hash of the topic's id. It is 0 for the results of a worker, and in a query.
    pub(crate) topic: u32,
    /// What the reader has last reported as removed.
    pub(in crate::task) removed: Removed,
    /// How often the log was truncated. Offsets from before and after a truncation cannot be compared.
    pub(crate) truncations: u8,
    /// The records before this offset are read again only for tables.
    pub(in crate::task) streams_from: i64,
    pub(in crate::task) is_incomplete: bool,
    /// Another generation must follow.
    pub(in crate::task) is_outdated: bool,
    /// How far the earlier generations have read.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub(in crate::task) reached: Since<{ ClusterVersion::V7.0 }, Position>,
}

/// The offsets before which a partition has no records, and no tombstones. They hold for one generation.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Removed {
    pub(crate) generation: u32,
    pub(crate) records: i64,
    pub(crate) tombstones: i64,
}

/// What a reader tells all tasks that store its rows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// The generation with this number is complete.
    Complete(u32),
    Removed(Removed),
}

/// What the operator `send_rows` needs to know about the current record.
#[derive(Default, Debug)]
pub(crate) struct Sending {
    pub(crate) generation: Generation,
    /// The sequence of the event, if the record is the result of a worker.
    pub(crate) event: Option<u64>,
    /// The record has failed, and is now passed on as a deletion.
    pub(crate) has_failed: bool,
}
