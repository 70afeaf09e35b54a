//! The metadata of a restore point. It comes from the store, so it is not trusted.

use vltava_protocol::ids::{LeaderEpoch, PartitionIndex, TopicId};

use super::unusable;
use crate::decide::ControlError;
use crate::image::{IDS_SKIPPED, MetadataImage, losses_before};
use crate::records::MetadataRecord;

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
        highest_epoch: impl Fn(TopicId, PartitionIndex) -> Option<LeaderEpoch>,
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
                        let losses = highest_epoch(*id, index).map_or(0, losses_before);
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
        let producer = image.next_producer_id.max(highest_producer_id).max(0);
        let producer = producer.checked_add(IDS_SKIPPED.into());
        image.next_producer_id = producer.ok_or_else(|| unusable("no producer ids are left"))?;
        let schema = image.highest_schema_id.max(highest_schema_id).saturating_add(IDS_SKIPPED);
        // Clients read a schema id as a signed integer.
        image.highest_schema_id = schema.min(i32::MAX.unsigned_abs());
        Ok(Self { image })
    }
}
