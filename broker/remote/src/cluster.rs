//! What the coordinator needs from the node on which it runs.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, Timestamp};

use crate::agent::{Request, Response};
use crate::lineage::Opened;
use crate::manifest::ReadError;
use crate::names::Serial;
use crate::pack::PartitionKey;
use crate::store::StoreError;

/// The cluster, as the leader of group 0 sees it in one epoch. Any of these futures may be dropped.
#[async_trait]
pub trait Cluster: Send + Sync {
    /// The wall clock, which may be wrong.
    fn now(&self) -> Timestamp;

    /// A clock that never jumps.
    fn steady_ms(&self) -> i64;

    async fn sleep(&self, duration: Duration);

    fn random(&self) -> u64;

    fn settings(&self) -> Settings;

    /// The newest image on this node.
    fn image(&self) -> Arc<MetadataImage>;

    /// The nodes that are believed to be running, including this one.
    fn nodes(&self) -> Vec<NodeId>;

    /// The newest bound that a leader of the partition has announced. It sends no request.
    fn bound(&self, key: PartitionKey) -> Option<Bound>;

    /// The store of a source from which the cluster was restored. It sends no request.
    fn open_source(&self, url: &str) -> Opened;

    /// Makes the replicas of a partition check the object that ends at an offset. It does not wait.
    fn report_bad_object(&self, key: PartitionKey, end_offset: Offset);

    /// Stops appends to group 0, and waits until its log is committed and applied. Fails after the epoch.
    async fn turn(&self) -> Result<Turn, String>;

    /// Commits a record in group 0. Fails after the epoch: it must not go through another leader.
    async fn commit_record(&self, record: MetadataRecord) -> Result<(), String>;

    /// Sends a request to the agent of a node. Fails if no response arrives within a deadline.
    async fn ask(&self, node: NodeId, request: Request) -> Result<Response, String>;
}

/// A committed log start, with the epoch of a leader that has applied it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bound {
    pub log_start: Offset,
    pub epoch: LeaderEpoch,
}

/// The controller's turn: the metadata does not change while it is held.
pub struct Turn {
    pub image: Arc<MetadataImage>,
    /// The epoch in which this node leads group 0.
    pub epoch: LeaderEpoch,
    /// Dropping it ends the turn.
    pub guard: Box<dyn Send>,
}

/// The settings of backups and of deletion, and constants that the simulator lowers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// Zero if points are taken only on request.
    pub interval_ms: i64,
    /// The current retention, which a request can change.
    pub retention_ms: i64,
    /// The retention in the node's own settings, which no request can change.
    pub own_retention_ms: i64,
    pub freeze_max_ms: u64,
    /// Smaller increments do not end a generation, however small its bases are.
    pub increment_bytes_min: u64,
    /// How often a long upload writes an incomplete point, from which another coordinator can continue.
    pub interim_interval: Duration,
    /// The pause between two passes that delete remote segments.
    pub deletion_interval_ms: i64,
    /// The time within which a write, even a failed one, appears in the store's listings or never does. It
    /// is also the time that a copy of the cluster leaves the original to respond to its token.
    pub settle_ms: i64,
}

impl Settings {
    /// `own` is the configuration with which the node has started, and `config` includes later changes.
    pub fn of(own: &BrokerConfig, config: &BrokerConfig) -> Self {
        Self {
            interval_ms: config.backup_interval_ms,
            retention_ms: config.backup_retention_ms,
            own_retention_ms: own.backup_retention_ms,
            freeze_max_ms: config.backup_freeze_max_ms as u64,
            increment_bytes_min: 256 << 20,
            interim_interval: Duration::from_mins(10),
            deletion_interval_ms: config.log_retention_check_interval_ms.saturating_mul(12),
            settle_ms: settle_ms(config.backup_retention_ms.max(own.backup_retention_ms)),
        }
    }

    /// How long a point is kept that has `recorded` this retention.
    pub(crate) fn retention_ms_of(self, recorded: Option<i64>) -> i64 {
        self.retention_ms.max(recorded.unwrap_or(self.own_retention_ms))
    }
}

/// A point that appears after its retention has ended need not be protected. But the original of a copied
/// cluster checks the owner only once a minute, whatever the settings of the copy are.
fn settle_ms(retention_ms: i64) -> i64 {
    retention_ms.clamp(90_000, 600_000)
}

/// Why the coordinator has not written a complete point, or has not deleted expired objects.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupError {
    #[error(
        "backups require cluster version 6: upgrade all nodes, then run `vltava cluster finalize`"
    )]
    NotFinalized,
    #[error("backups are suspended until `vltava restore finish`")]
    Restoring,
    #[error(
        "the store has no object `cluster`: check store.url, and that a directory is mounted; \
         to use a new store, copy any `data/` from the old one, then run `vltava store adopt`"
    )]
    Unmarked,
    #[error(
        "another copy of this cluster has written to the store: stop that copy or move it to a full \
         copy of the store, then run `vltava store adopt`"
    )]
    Foreign,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot use the metadata log: {0}")]
    Metadata(String),
    #[error("cannot take a restore point: {0}")]
    NoCut(String),
    #[error("the restore point {point} is incomplete: {reason}")]
    Incomplete { point: Serial, reason: String },
    #[error("the metadata leader has changed, or has too many backup requests: repeat the command")]
    UnknownTicket,
    #[error(
        "nothing was deleted, because the restore points have changed since the plan was made: run the \
         command without --accept-loss to see the current plan"
    )]
    PlanChanged,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_retention_leaves_the_original_time_to_notice_a_copy() {
        assert_eq!([2_000, 300_000, i64::MAX].map(settle_ms), [90_000, 300_000, 600_000]);
    }
}
