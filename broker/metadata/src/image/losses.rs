//! The loss of a node's disk or of metadata, and the offsets that a partition skips after a loss.
//!
//! A log that is lost cannot tell where it ended. So the metadata has an upper bound of the offsets of each
//! partition. Its leader raises the bound long before it is reached, which takes one record per billion
//! offsets.

use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::OFFSETS_SKIPPED;

use super::{
    Contradiction, EPOCHS_AHEAD, IDS_SKIPPED, MetadataImage, PartitionImage, TopicImage, TopicKind,
};
use crate::ClusterVersion;
use crate::config::TopicConfig;
use crate::records::MetadataRecord;

/// How far a loss of metadata raises the bound of every partition. The lost records may have raised it, or
/// restarted the partition. Each billion costs an empty batch when the partition is recovered.
pub(super) const BILLIONS_PER_METADATA_LOSS: u32 = 4;

impl PartitionImage {
    /// No record of the partition has this offset or a higher one, if its leaders have
    /// [raised the bound](MetadataImage::raise_offset_bound) in time.
    pub fn offset_bound(&self) -> Offset {
        billions(i64::from(self.losses) + i64::from(self.extra_billions) + 1)
    }

    /// The offset up to which a new log of `replica` skips, because lost logs may have used those before it.
    pub fn first_offset(&self, replica: ReplicaId) -> Offset {
        let losses = i64::from(self.losses);
        if self.founders == [replica] {
            billions(losses + i64::from(self.extra_billions))
        } else if self.founders.contains(&replica) {
            // The logs of several founders must be the same. That applies to a partition that is added above
            // a floor, and to one that version 1.0 has restarted.
            billions(losses)
        } else {
            Offset::ZERO
        }
    }

    /// How many restarts lost metadata may have forgotten before `replica` became the only founder. Its log
    /// skips their epochs.
    ///
    /// The margin is part of `extra_billions`. But those also grow with the records, and would soon exhaust
    /// the epochs of a task's producer. So the founder's id, which skips at each loss of metadata, limits it.
    pub(super) fn forgotten_losses(&self, replica: ReplicaId) -> u16 {
        if self.founders != [replica] {
            return 0;
        }
        let margin = replica.0 / u64::from(IDS_SKIPPED / BILLIONS_PER_METADATA_LOSS);
        u16::try_from(margin.min(u64::from(self.extra_billions))).unwrap_or(u16::MAX)
    }
}

impl TopicImage {
    /// The settings for its replicas: the `effective` ones, with limits that remove no record while it is
    /// unconfirmed. The cleanup policy stays, because it also decides which requests are valid.
    pub fn config_in_force(&self, mut effective: TopicConfig) -> TopicConfig {
        // A tiered topic can still inherit compaction from a later `log.cleanup.policy`.
        effective.cleanup_policy.compact &= !self.was_tiered;
        // An image from before tiering was enabled must not look as if it had been disabled.
        effective.remote_log_delete_on_disable &= self.was_tiered;
        if !self.is_unconfirmed {
            return effective;
        }
        TopicConfig {
            retention_ms: -1,
            retention_bytes: -1,
            min_compaction_lag_ms: i64::MAX,
            max_compaction_lag_ms: i64::MAX,
            delete_retention_ms: i64::MAX,
            remote_log_delete_on_disable: false,
            ..effective
        }
    }
}

impl MetadataImage {
    /// The record that keeps the [bound](PartitionImage::offset_bound) of a partition half a billion ahead of
    /// the `end` of its log, if one is needed and the cluster version allows it.
    pub fn raise_offset_bound(
        &self,
        id: TopicId,
        index: PartitionIndex,
        end: Offset,
    ) -> Option<MetadataRecord> {
        let partition = self.topic_by_id(id)?.partition(index)?;
        let used = end.0.saturating_add(OFFSETS_SKIPPED / 2) / OFFSETS_SKIPPED;
        let extra_billions = u32::try_from(used - i64::from(partition.losses)).ok()?;
        let record = MetadataRecord::OffsetsUsed { id, partition: index.0, extra_billions };
        let is_needed =
            extra_billions > partition.extra_billions && !planted(Bug::OffsetBoundNotRaised);
        (is_needed && record.since() <= self.version).then_some(record)
    }

    pub(super) fn raise_extra_billions(
        &mut self,
        id: TopicId,
        index: i32,
        extra_billions: u32,
    ) -> Result<(), Contradiction> {
        let topic = self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        let partition = topic.partition(PartitionIndex(index));
        if partition.ok_or(Contradiction::NoPartition(id, index))?.extra_billions < extra_billions {
            let mut topic = TopicImage::clone(topic);
            topic.partitions[index as usize].extra_billions = extra_billions;
            self.topics.insert(topic.name.clone(), Arc::new(topic));
        }
        Ok(())
    }

    /// Raises the bounds of all partitions after `losses` of metadata. Snapshots of earlier cluster versions
    /// cannot store that.
    pub(super) fn widen_offset_bounds(&mut self, losses: u32) {
        if self.version < ClusterVersion::V6 {
            return;
        }
        let margin = BILLIONS_PER_METADATA_LOSS.saturating_mul(losses);
        let topics: Vec<_> = self.topics().map(|topic| TopicImage::clone(topic)).collect();
        for mut topic in topics {
            for partition in &mut topic.partitions {
                partition.extra_billions = partition.extra_billions.saturating_add(margin);
            }
            self.topics.insert(topic.name.clone(), Arc::new(topic));
        }
    }

    /// Marks the topics of clients as [unconfirmed](TopicImage::is_unconfirmed) after a loss of metadata.
    /// Snapshots of earlier cluster versions cannot store that.
    pub(super) fn doubt_settings(&mut self) {
        if self.version < ClusterVersion::V6 {
            return;
        }
        let of_clients = self.topics().filter(|topic| topic.kind() == TopicKind::Data);
        let ids: Vec<_> = of_clients.map(|topic| topic.id).collect();
        for id in ids {
            self.set_unconfirmed(id).expect("the topic exists");
        }
    }

    pub(super) fn set_unconfirmed(&mut self, id: TopicId) -> Result<(), Contradiction> {
        let topic = self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        if !topic.is_unconfirmed {
            let topic = TopicImage { is_unconfirmed: true, ..TopicImage::clone(topic) };
            self.topics.insert(topic.name.clone(), Arc::new(topic));
        }
        Ok(())
    }

    /// Replaces all replicas of a node that has lost its disk. If there was no other replica, the data is
    /// lost, and the new replica restarts the group.
    pub(super) fn replace_replicas(&mut self, node: NodeId) {
        let has_replica = |topic: &&Arc<TopicImage>| {
            topic.partitions.iter().any(|partition| partition.replica_on(node).is_some())
        };
        let topics: Vec<_> = self.topics().filter(has_replica).cloned().collect();
        for topic in topics {
            let mut topic = TopicImage::clone(&topic);
            for (index, partition) in (0..).zip(&mut topic.partitions) {
                let Some(lost) = partition.replica_on(node) else { continue };
                let new = ReplicaId(self.next_replica_id);
                self.next_replica_id += 1;
                for (replica, _) in &mut partition.replicas {
                    *replica = if *replica == lost { new } else { *replica };
                }
                for replica in &mut partition.target {
                    *replica = if *replica == lost { new } else { *replica };
                }
                if partition.replicas.len() == 1 {
                    partition.founders = vec![new];
                    partition.losses = partition.losses.saturating_add(1);
                    self.note_restart(topic.id, index, partition);
                }
            }
            self.topics.insert(topic.name.clone(), Arc::new(topic));
        }
    }
}

/// The [`losses`](PartitionImage::losses) with which the next restart of a group is well ahead of `epoch`.
pub(crate) fn losses_before(epoch: LeaderEpoch) -> u16 {
    (epoch.0.max(0).saturating_add(EPOCHS_AHEAD / 2) / EPOCHS_AHEAD) as u16
}

pub(super) fn billions(count: i64) -> Offset {
    Offset(count * OFFSETS_SKIPPED)
}
