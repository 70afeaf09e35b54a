//! The local replicas in an unclean recovery: where their intact records end, and how a damaged one continues
//! from there.
//!
//! **Invariant:** only a log that this process could not open is truncated. So no coordinator, task or
//! registry has state in memory from the discarded records. A replica that was fenced later needs a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vltava_metadata::MetadataImage;
use vltava_metadata::recovery::{Condition, IntactEnd};
use vltava_protocol::ids::TopicPartition;
use vltava_storage::ids::ReplicaId;
use vltava_storage::recovery::{DamagedLog, IntactPart, RecoverError};

use super::{Opened, Partitions};
use crate::partition::{Identity, Partition};
use crate::peers::messages::PartitionId;

/// How often a truncation checks whether the flusher has written its row.
const FLUSH_PAUSE: Duration = Duration::from_millis(1);

/// The intact parts of damaged logs. Verifying a large log takes longer than a request may, so the next
/// request must find the result.
pub(super) type IntactParts = Mutex<BTreeMap<ReplicaId, IntactPart>>;

/// What a node knows about its replica of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogReport {
    pub state: Condition,
    pub end: Option<IntactEnd>,
}

impl LogReport {
    /// The report of a replica whose end is unknown.
    pub fn unknown(state: Condition) -> Self {
        Self { state, end: None }
    }

    /// The report of a replica that could not be opened, from the search for its intact part.
    fn of_damaged(replica: ReplicaId, intact: Result<Option<IntactPart>, RecoverError>) -> Self {
        match intact {
            Ok(Some(intact)) => {
                let term = u64::try_from(intact.epoch.0).unwrap_or_default();
                let index = intact.last_index.0;
                let offset = Some(intact.end_offset);
                let high_watermark = Some(intact.high_watermark);
                let end =
                    IntactEnd { term, index, offset, high_watermark, last_stable_offset: None };
                Self { state: Condition::Damaged, end: Some(end) }
            }
            Ok(None) => Self::unknown(Condition::OutOfService),
            Err(RecoverError::Newer(_)) => Self::unknown(Condition::Unreported),
            Err(error) => {
                tracing::warn!(%replica, %error, "cannot find the intact part of the log");
                Self::unknown(Condition::OutOfService)
            }
        }
    }

    /// The report of an open replica, without reading its log.
    pub fn of(partition: &Partition) -> Self {
        let Some(end) = partition.raft_log_end() else {
            let is_out = partition.leadership().is_offline;
            return Self::unknown(if is_out {
                Condition::OutOfService
            } else {
                Condition::Unreported
            });
        };
        let view = partition.view();
        let (offset, high_watermark) = (Some(view.log_end_offset), Some(view.high_watermark));
        let end = IntactEnd {
            term: end.term,
            index: end.index.0,
            offset,
            high_watermark,
            last_stable_offset: Some(view.last_stable_offset),
        };
        Self { state: Condition::InService, end: Some(end) }
    }
}

impl Partitions {
    /// Reports the local replica of a partition. Reads its whole log if it is damaged.
    pub fn report_log(&self, image: &MetadataImage, key: PartitionId) -> LogReport {
        let Some(log) = self.damaged_log(image, key) else {
            if let Some(partition) = self.get_by_id(key.0, key.1) {
                return LogReport::of(&partition);
            }
            // What a newer version has written must not be replaced.
            let is_out =
                |id: &ReplicaId| self.unopened.lock().get(id).is_some_and(|it| !it.is_newer);
            let Some(replica) = self.assigned(image, key).filter(is_out) else {
                return LogReport::unknown(Condition::Unreported);
            };
            let is_deleted = self.log_dir.check_not_deleted(image, replica).is_err();
            let end = is_deleted.then_some(IntactEnd {
                term: 0,
                index: 0,
                offset: None,
                high_watermark: None,
                last_stable_offset: None,
            });
            return LogReport { state: Condition::OutOfService, end };
        };
        LogReport::of_damaged(log.replica, self.intact_part(&log))
    }

    fn intact_part(&self, log: &DamagedLog) -> Result<Option<IntactPart>, RecoverError> {
        // Locked meanwhile, so that a repeated request does not read the log again.
        let mut parts = self.intact_parts.lock();
        if let Some(intact) = parts.get(&log.replica) {
            return Ok(Some(*intact));
        }
        let intact = log.intact_part()?;
        parts.extend(intact.map(|intact| (log.replica, intact)));
        Ok(intact)
    }

    /// Forgets the intact part of a log, because a repair may have extended it. Blocks while a log is being
    /// verified.
    pub fn forget_intact_part(&self, replica: ReplicaId) {
        self.intact_parts.lock().remove(&replica);
    }

    /// This node's replica of a partition.
    fn assigned(&self, image: &MetadataImage, key: PartitionId) -> Option<ReplicaId> {
        image.topic_by_id(key.0)?.partition(key.1)?.replica_on(self.node)
    }

    /// The local log of a partition, if damage kept it from opening, and the disk works.
    fn damaged_log(&self, image: &MetadataImage, key: PartitionId) -> Option<DamagedLog> {
        let topic = image.topic_by_id(key.0)?;
        let replica = self.assigned(image, key)?;
        // A damaged single replica is registered, so that its intact part can be read.
        let is_damaged = self.by_replica(replica).is_some_and(|it| it.leadership().is_offline)
            || self.unopened.lock().get(&replica).is_some_and(|it| it.is_damaged);
        if !is_damaged || self.is_disk_failed() {
            return None;
        }
        let config = self.effective(image, topic).log_config(self.producer_expiration_ms());
        let log = self.log_dir.damaged_log(replica, config)?;
        log.state.partition.is_none_or(|stored| stored == key).then_some(log)
    }

    /// Makes the damaged local replica of a partition its only voter, with the intact part that
    /// [`Partitions::report_log`] has found. Does nothing until `image` excludes the other voters. Must not
    /// run at the same time as [`Partitions::reconcile`].
    pub fn continue_damaged(&self, image: &MetadataImage, key: PartitionId) -> Option<()> {
        let damaged = self.damaged_log(image, key)?;
        let replica = damaged.replica;
        let topic = image.topic_by_id(key.0)?;
        let assigned = topic.partition(key.1)?;
        let (_, members) = damaged.state.memberships.last()?;
        let mut voters = members.voters.iter().chain(&members.outgoing);
        if !voters.all(|id| *id == replica || image.has_left(assigned, *id)) {
            return None;
        }
        // It is removed, so that a failure is not repeated without a new plan.
        let intact = self.intact_parts.try_lock()?.remove(&replica)?;
        let tp = TopicPartition { topic: topic.name.clone(), partition: key.1 };
        let pause = || vltava_base::host::block_for(FLUSH_PAUSE);
        let continued =
            self.log_dir.continue_from(damaged, &tp, intact, assigned.offset_bound(), pause);
        let log = continued
            .inspect_err(|error| {
                tracing::error!(partition = %tp, %replica, %error, "cannot continue from the intact part of the log");
            })
            .ok()?;
        self.unopened.lock().remove(&replica);
        if let Some(read_only) = self.by_replica(replica) {
            read_only.retire();
        }
        let config = Arc::new(topic.config_in_force(self.effective(image, topic)));
        let identity = Identity { tp, topic_id: key.0, replica };
        let partitions = vec![self.with_log(identity, assigned, &config, log)];
        self.adopt(Opened { topic: topic.clone(), config, partitions }, Some(topic));
        Some(())
    }
}
