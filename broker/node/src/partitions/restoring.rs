//! Leaves the founders of restored partitions alone until their logs are loaded.
//!
//! **Invariant:** such a founder never gets an empty log with which it could lead. Its log has no members
//! until the last step of loading, and is opened like any other from then on.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_metadata::image::PartitionImage;
use vltava_metadata::restore::Phase;
use vltava_protocol::ids::{PartitionIndex, TopicPartition};
use vltava_remote::pack::PartitionKey;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{Durability, LogConfig, PartitionLog};

use super::{Opened, Partitions};
use crate::log_dir::{LogDir, OpenError};
use crate::partition::Identity;

/// A local founder whose log is not loaded yet.
#[derive(Clone, Debug)]
pub struct Unloaded {
    pub key: PartitionKey,
    pub tp: TopicPartition,
    replica: ReplicaId,
    config: LogConfig,
}

impl Unloaded {
    /// Opens what a crash has left of the log, or creates it without members. Blocks on the disk.
    pub fn open(&self, log_dir: &LogDir) -> Result<PartitionLog, OpenError> {
        let key = (self.key.topic, self.key.partition);
        let no_founders = PartitionImage::new(Vec::new());
        let config = LogConfig { durability: Durability::Fsync, ..self.config };
        Ok(log_dir.open_log(self.replica, key, &no_founders, config)?.0)
    }
}

impl Partitions {
    /// Whether a replica that is not open must wait for the restore. While a node replays the import, even
    /// loaded ones wait, because a coordinator could treat the missing topics as deleted.
    pub(super) fn awaits_restore(&self, image: &MetadataImage, replica: ReplicaId) -> bool {
        image.is_restoring_before(Phase::Loading)
            || image.is_restoring_before(Phase::Recovering) && !self.log_dir.has_members(replica)
    }

    /// Fails if a founder lacks the log that it has loaded, as in an older copy of the directory.
    pub(super) fn check_loaded(
        &self,
        image: &MetadataImage,
        partition: &PartitionImage,
        replica: ReplicaId,
    ) -> Result<(), OpenError> {
        if image.is_restoring_before(Phase::Ready)
            && partition.founders.contains(&replica)
            && !self.log_dir.has_members(replica)
        {
            return Err(OpenError::NotLoaded);
        }
        Ok(())
    }

    /// The founders to load. Must not run at the same time as [`Partitions::reconcile`].
    pub fn unloaded(&self, image: &MetadataImage) -> Vec<Unloaded> {
        let mut unloaded = Vec::new();
        for topic in image.topics() {
            let config = topic.config_in_force(self.effective(image, topic));
            let config = config.log_config(self.producer_expiration_ms());
            for (partition, assigned) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                let Some(replica) = assigned.replica_on(self.node) else { continue };
                if self.by_replica(replica).is_none() && self.awaits_restore(image, replica) {
                    let key = PartitionKey { topic: topic.id, partition };
                    let tp = TopicPartition { topic: topic.name.clone(), partition };
                    unloaded.push(Unloaded { key, tp, replica, config });
                }
            }
        }
        unloaded
    }

    /// Starts the replicas of loaded logs. Must not run at the same time as [`Partitions::reconcile`].
    pub fn start_loaded(
        &self,
        image: &MetadataImage,
        mut logs: BTreeMap<PartitionKey, PartitionLog>,
    ) {
        for topic in image.topics() {
            let config = Arc::new(topic.config_in_force(self.effective(image, topic)));
            let mut partitions = Vec::new();
            for (partition, assigned) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                let Some(log) = logs.remove(&PartitionKey { topic: topic.id, partition }) else {
                    continue;
                };
                let tp = TopicPartition { topic: topic.name.clone(), partition };
                let identity = Identity { tp, topic_id: topic.id, replica: log.replica() };
                partitions.push(self.with_log(identity, assigned, &config, log));
            }
            self.adopt(Opened { topic: topic.clone(), config, partitions }, Some(topic));
        }
    }
}
