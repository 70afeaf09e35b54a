//! The statistics of backups and of a restore.

use serde::{Deserialize, Serialize};

use crate::stats::NodeStats;
use crate::stats::tiering::DeletionStats;
use crate::text::duration;

/// What one node knows about backups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStats {
    /// Zero if periodic backups are off, or are suspended by a restore.
    pub interval_ms: i64,
    /// The prefix of the cluster in `store.url`, if that is set.
    pub url: Option<String>,
    /// Only the leader of the metadata has it.
    pub coordinator: Option<CoordinatorStats>,
    /// The milliseconds since this node has last found a damaged backup, and the damage.
    pub damage: Option<(i64, String)>,
    pub restore: Option<RestoreStats>,
}

/// The state of the coordinator of backups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CoordinatorStats {
    /// The leader epoch of the metadata.
    pub epoch: i32,
    pub running_ms: i64,
    pub newest: NewestPoint,
    /// Whether a copy of the cluster has written to the store.
    pub has_foreign_owner: bool,
    /// Why the last attempt has not resulted in a complete point.
    pub error: Option<String>,
    /// The number of consecutive attempts that have failed.
    pub failures: u32,
    /// Why expired points were not deleted.
    pub expiry_error: Option<String>,
    /// The stored bytes of the running upload, and an estimate of its total.
    pub upload: Option<(u64, u64)>,
    /// `None` unless the cluster uses tiering.
    pub deletion: Option<DeletionStats>,
}

/// The newest complete restore point.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NewestPoint {
    /// False until the coordinator has read the store, and if the point has a time in the future.
    pub is_known: bool,
    /// `None` if there is no such point, or if its age is unknown.
    pub age_ms: Option<i64>,
}

/// A restore that is not finished.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreStats {
    /// Whether it only waits for `vltava restore finish`.
    pub is_ready: bool,
    /// What fails on this node.
    pub error: Option<String>,
}

impl NewestPoint {
    /// Returns `None` if periodic backups are off, and no point is known.
    pub(crate) fn of(nodes: &[NodeStats]) -> Option<Self> {
        let newest = coordinator(nodes).map_or_default(|it| it.newest);
        (interval_ms(nodes) > 0 || newest.age_ms.is_some()).then_some(newest)
    }

    /// Returns a sentence without its period.
    pub fn describe(self) -> String {
        match self.age_ms {
            Some(age_ms) => {
                format!("The newest complete restore point is {} old", duration(age_ms))
            }
            None if self.is_known => "There is no complete restore point".to_owned(),
            None => "The age of the newest complete restore point is unknown".to_owned(),
        }
    }
}

/// The statistics of each node, with its id.
pub(crate) fn by_node(nodes: &[NodeStats]) -> impl Iterator<Item = (i32, &BackupStats)> {
    nodes.iter().filter_map(|node| Some((node.node, node.backup.get()?)))
}

/// The current coordinator. A deposed one may still report, too.
pub(crate) fn coordinator(nodes: &[NodeStats]) -> Option<&CoordinatorStats> {
    by_node(nodes).filter_map(|(_, it)| it.coordinator.as_ref()).max_by_key(|it| it.epoch)
}

/// The longest interval of any node, since their configuration files may differ.
pub(crate) fn interval_ms(nodes: &[NodeStats]) -> i64 {
    by_node(nodes).map(|(_, it)| it.interval_ms).max().unwrap_or(0)
}
