//! The statistics of tiered storage.

use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;

use crate::stats::RecordPosition;

/// What one node knows about tiered storage.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TieringStats {
    /// The size of its tiered replicas on the disk.
    pub local_bytes: u64,
    /// The bytes that are in the store, and those that are not yet, of the partitions that it leads.
    pub remote_bytes: u64,
    pub waiting_bytes: u64,
    /// The number of those partitions whose uploads are stalled, and the worst stall.
    pub stalled_partitions: u64,
    pub stall: Option<UploadStall>,
    /// The first offset and the error of a missing or corrupt object, at most one per topic.
    pub unreadable: Vec<(RecordPosition, String)>,
    /// The milliseconds for which all downloads have failed, and the last error.
    pub download_outage: Option<(i64, String)>,
    /// If the cluster has a key: the number of unencrypted objects of the partitions that the node leads.
    #[serde(skip_serializing_if = "Since::is_absent")]
    pub unencrypted_segments: Since<7, u64>,
}

/// A partition whose records are due, but are not uploaded. A greater value is a worse stall.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UploadStall {
    /// False if the upload only waits, for its turn or for a transaction.
    pub is_failing: bool,
    pub for_ms: i64,
    pub topic: String,
    pub partition: i32,
    pub cause: String,
}

/// The deletion of remote segments, as far as the current coordinator has run it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletionStats {
    pub passes: u64,
    /// The last error, and whether retries have failed too.
    pub error: Option<String>,
    pub is_lasting: bool,
    /// Some prefixes under `data/` that belong to no tiered topic.
    pub unknown_prefixes: Vec<String>,
    /// Some partitions with objects from before they restarted empty, and the size of all such objects.
    pub stranded_partitions: Vec<String>,
    pub stranded_bytes: u64,
}
