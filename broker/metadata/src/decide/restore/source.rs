//! The metadata of a restore point. It comes from the store, so it is not trusted.

use std::collections::BTreeMap;

use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::unusable;
use crate::decide::ControlError;
use crate::image::{IDS_SKIPPED, MetadataImage, floor_at, losses_before, skip_schema_ids};
use crate::records::MetadataRecord;
use crate::restore::SKIPS_PER_RESTORE;

/// The highest offset and epoch of each partition.
type Ends = BTreeMap<(TopicId, PartitionIndex), (Offset, LeaderEpoch)>;

/// The image of a restore point, with its counters moved past everything that the source may have assigned.
#[derive(Debug)]
pub struct Source {
    pub(super) image: MetadataImage,
}

impl Source {
    /// Reads the [snapshot](MetadataImage::snapshot) of a point. The other arguments are the highest values
    /// in any point, also in newer ones.
    pub fn new(
        records: &[MetadataRecord],
        highest_producer_id: i64,
        highest_schema_id: u32,
        ends: &Ends,
    ) -> Result<Self, ControlError> {
        let mut image = MetadataImage::default();
        for mut record in records.iter().cloned() {
            record.check_supported().map_err(unusable)?;
            match &mut record {
                // It is not imported, and applying it could overflow a wrong counter of replica ids.
                MetadataRecord::Controllers { .. } => continue,
                // If the restored partition is ever lost, its new log must start with a higher epoch.
                MetadataRecord::TopicState { id, partitions, .. } => {
                    for (index, partition) in (0..).map(PartitionIndex).zip(partitions) {
                        let losses =
                            ends.get(&(*id, index)).map_or(0, |(_, epoch)| losses_before(*epoch));
                        partition.losses = partition.losses.max(losses);
                    }
                }
                _ => {}
            }
            image.apply(image.applied, record).map_err(unusable)?;
        }
        if image.cluster_id.is_empty() {
            return Err(unusable("it has no cluster id"));
        }
        let skipped = u64::from(IDS_SKIPPED) * u64::from(SKIPS_PER_RESTORE);
        let producer = image.next_producer_id.max(highest_producer_id).max(0);
        let producer = producer.checked_add_unsigned(skipped);
        image.next_producer_id = producer.ok_or_else(|| unusable("no producer ids are left"))?;
        let schema = image.highest_schema_id.max(highest_schema_id);
        image.highest_schema_id = skip_schema_ids(schema, skipped);
        raise_floors(&mut image, ends)?;
        Ok(Self { image })
    }

    /// The metadata that is imported.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }
}

/// Raises the floor of each topic above the partitions that were added after the point. That includes those
/// which no point has.
fn raise_floors(image: &mut MetadataImage, ends: &Ends) -> Result<(), ControlError> {
    let topics: Vec<_> = image.topics().map(|topic| (topic.id, topic.partitions.len())).collect();
    for (id, count) in topics {
        let added = ends.range((id, PartitionIndex(count as i32))..=(id, PartitionIndex(i32::MAX)));
        let floors = added.map(|(_, &(offset, epoch))| floor_at(offset, epoch));
        let floor = floors.fold(image.floor(id), u16::max).saturating_add(SKIPS_PER_RESTORE);
        image.raise_floor(id, floor).map_err(unusable)?;
    }
    Ok(())
}
