//! Where a partition begins that is added to a topic after a restore or a loss of metadata.
//!
//! The lost metadata may have had that partition already, under the same topic id. Consumers, sinks and
//! workers remember its offsets and epochs. So such a topic has a *floor*: its added partitions begin as if
//! they had [lost all data](super::PartitionImage::losses) that many times.

use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use vltava_storage::log::OFFSETS_SKIPPED;

use super::losses::{BILLIONS_PER_METADATA_LOSS, billions, losses_before};
use super::{Contradiction, MetadataImage, PartitionImage, epoch_after};
use crate::ClusterVersion;

impl MetadataImage {
    /// The floor of a topic, which is 0 unless it was restored or has outlasted a loss of metadata.
    pub fn floor(&self, id: TopicId) -> u16 {
        self.floors.get(&id).copied().unwrap_or(0)
    }

    /// For each topic with a floor, the next partition to add, with its first offset and epoch.
    pub fn next_partitions(
        &self,
    ) -> impl Iterator<Item = (TopicId, PartitionIndex, (Offset, LeaderEpoch))> {
        self.floors.iter().filter_map(|(&id, &floor)| {
            let index = PartitionIndex(self.topic_by_id(id)?.partitions.len() as i32);
            Some((id, index, (billions(floor.into()), epoch_after(floor))))
        })
    }

    pub(crate) fn raise_floor(&mut self, id: TopicId, floor: u16) -> Result<(), Contradiction> {
        self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        if floor > self.floor(id) {
            Arc::make_mut(&mut self.floors).insert(id, floor);
        }
        Ok(())
    }

    /// Raises all floors after `losses` of metadata, to the offset bound that a partition would have now if
    /// the lost records had added it. Snapshots of earlier cluster versions cannot store that.
    pub(super) fn raise_floors(&mut self, losses: u32) {
        if self.version < ClusterVersion::V7 {
            return;
        }
        let step = (1 + BILLIONS_PER_METADATA_LOSS).saturating_mul(losses);
        let step = u16::try_from(step).unwrap_or(u16::MAX);
        let raised = self.topics().map(|it| (it.id, self.floor(it.id).saturating_add(step)));
        self.floors = Arc::new(raised.collect());
    }
}

impl PartitionImage {
    /// An offset and an epoch that the log may have reached, as far as the metadata alone can tell.
    pub fn reached(&self) -> (Offset, LeaderEpoch) {
        (Offset(self.offset_bound().0 - OFFSETS_SKIPPED), epoch_after(self.losses))
    }
}

/// The floor of a partition that had begun near this offset and this epoch.
pub(crate) fn floor_at(offset: Offset, epoch: LeaderEpoch) -> u16 {
    let billions = u16::try_from(offset.0.max(0) / OFFSETS_SKIPPED).unwrap_or(u16::MAX);
    billions.max(losses_before(epoch))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use vltava_storage::log::next_after_loss;

    use super::*;
    use crate::records::MetadataRecord;

    const ID: TopicId = TopicId(uuid::Uuid::from_u128(1));

    fn apply(image: &mut MetadataImage, record: MetadataRecord) {
        image.apply(image.applied, record).unwrap();
    }

    fn with_topic(version: ClusterVersion) -> MetadataImage {
        let mut image = MetadataImage::default();
        apply(&mut image, MetadataRecord::Version { version });
        let (partitions, config) = (vec![vec![(1000, 1)]], BTreeMap::new());
        apply(&mut image, MetadataRecord::Topic { name: "t".into(), id: ID, partitions, config });
        image
    }

    /// The first offset and epoch of a partition that is added in records which are then lost.
    fn start_of_added(image: &MetadataImage) -> (i64, u64) {
        let (mut image, next) = (image.clone(), image.next_replica_id);
        let added = vec![vec![(next, 1), (next + 1, 2)]];
        apply(&mut image, MetadataRecord::Partitions { id: ID, added });
        let added = &image.topic("t").unwrap().partitions[1];
        let founder = added.founders[1];
        (added.first_offset(founder).0, added.first_state(founder).vote.term)
    }

    #[test]
    fn added_partition_begins_after_one_that_lost_metadata_has_added() {
        let mut image = with_topic(ClusterVersion::V7);
        for expected in [(0, 1), (5 * OFFSETS_SKIPPED, 500_001), (10 * OFFSETS_SKIPPED, 1_000_001)]
        {
            assert_eq!(start_of_added(&image), expected);
            let mut again = MetadataImage::default();
            for (offset, record) in (image.applied.0..).zip(image.snapshot()) {
                again.apply(Offset(offset), record).unwrap();
            }
            assert_eq!(start_of_added(&again), expected, "after a snapshot");
            image.reach(next_after_loss(image.applied));
        }
        apply(&mut image, MetadataRecord::TopicDeleted { id: ID });
        assert_eq!(image.floor(ID), 0);
    }

    #[test]
    fn older_nodes_agree_on_an_added_partition_before_finalizing() {
        let mut image = with_topic(ClusterVersion::V6);
        image.reach(next_after_loss(image.applied));
        assert_eq!(start_of_added(&image), (0, 1));
        assert!(image.snapshot().all(|record| record.since() <= ClusterVersion::V6));
    }
}
