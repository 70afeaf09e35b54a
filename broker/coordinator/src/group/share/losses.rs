//! Counts the records that a share group can no longer deliver, although no consumer has accepted them.
//!
//! The counts are stored with the progress of their partition, so they survive a failover.

use vltava_protocol::ids::Timestamp;

use super::ShareState;
use crate::group::ids::{GroupId, TopicIdPartition};

/// How long a loss is reported. A loss after a longer pause starts a new count.
const REPORTED_MS: i64 = 86_400_000;
/// The minimum time between two log lines about the losses of one partition.
const LOG_INTERVAL_MS: i64 = 60_000;

/// The losses of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Unread or waiting records that retention or `DeleteRecords` has deleted. Of unread records only the
    /// offsets are known, so transaction markers among them count too.
    pub deleted: Loss,
    /// Set-aside records without a copy in the dead letter topic that can no longer be redriven: there were
    /// too many, or they were deleted.
    pub dropped: Loss,
}

/// A number of lost records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    pub(super) records: u64,
    /// When the last of them was lost.
    pub(super) at: Timestamp,
}

impl Loss {
    /// The number of records, unless the last of them was lost more than a day ago.
    pub fn recent_records(self, now: Timestamp) -> u64 {
        if now.0 - self.at.0 < REPORTED_MS { self.records } else { 0 }
    }

    pub(super) fn add(&mut self, records: u64, now: Timestamp) {
        *self = Self { records: self.recent_records(now).saturating_add(records), at: now };
    }
}

impl ShareState {
    /// Logs the counts of a partition's losses that have changed since the last line.
    pub(in crate::group) fn log_losses(
        &mut self,
        group: &GroupId,
        id: TopicIdPartition,
        now: Timestamp,
    ) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let losses = partition.losses();
        let is_recent = partition.logged.is_some_and(|(_, at)| now.0 - at.0 < LOG_INTERVAL_MS);
        let (logged, _) = partition.logged.unwrap_or_default();
        if losses == logged || is_recent {
            return;
        }
        partition.logged = Some((losses, now));
        let name = self.topics.iter().find(|(_, topic)| topic.id == id.0);
        let topic = name.map_or_else(|| id.0.to_string(), |(name, _)| name.to_string());
        let partition = format!("{topic}-{}", id.1);
        if losses.deleted != logged.deleted {
            let total = losses.deleted.records;
            tracing::warn!(%group, %partition, total, "cannot deliver records: they were deleted");
        }
        if losses.dropped != logged.dropped {
            let total = losses.dropped.records;
            tracing::warn!(%group, %partition, total, "cannot keep set-aside records for a redrive");
        }
    }
}
