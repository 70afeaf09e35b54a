//! Checks the identifiers that a restored cluster takes from its metadata. They must be far above those in
//! any readable point, because the source may have been recovered after its last one.

use vltava_metadata::MetadataImage;
use vltava_metadata::image::IDS_SKIPPED;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::PartitionIndex;
use vltava_remote::pack::PartitionKey;

use super::bucket::Bucket;
use super::checker::KnownPoint;
use super::selection::Selected;
use crate::checker::{Violation, violated};

/// A restore must pass what recoveries may have skipped after the last point: five skips after a loss of
/// metadata, and then what was assigned.
const SKIPS_AHEAD: i64 = 6;
/// How many offsets and epochs a restored log must skip, beyond those in any point.
pub(super) const OFFSETS_AHEAD: i64 = SKIPS_AHEAD * 1_000_000_000;
pub(super) const EPOCHS_AHEAD: u64 = SKIPS_AHEAD as u64 * 1_000;
const IDS_AHEAD: i64 = SKIPS_AHEAD * IDS_SKIPPED as i64;

pub(super) fn check(bucket: &Bucket, selected: &Selected) -> Result<(), Violation> {
    // Each topic has one partition. Its numbers also stand for those of one that only newer points have.
    let mut highest = selected.highest.clone();
    for (key, numbers) in &selected.highest.partitions {
        highest.partitions.insert(PartitionKey { partition: PartitionIndex(1), ..*key }, *numbers);
    }
    let mut image = highest.source(&selected.point.metadata)?.image().clone();
    for id in image.topics().map(|topic| topic.id).collect::<Vec<_>>() {
        let added = vec![vec![(image.next_replica_id, 0)]];
        image.apply(image.applied, MetadataRecord::Partitions { id, added })?;
    }
    bucket.with(|state| {
        let mut readable =
            state.checker.listed().filter(|it| state.checker.has_intact(&it.id.object()));
        readable.try_for_each(|point| check_above(&image, point))
    })
}

fn check_above(image: &MetadataImage, point: &KnownPoint) -> Result<(), Violation> {
    let source = &point.step.image;
    let name = point.id.object();
    if image.next_producer_id < source.next_producer_id + IDS_AHEAD {
        violated!("producer id {} is too close to those of {name}", image.next_producer_id);
    }
    if i64::from(image.highest_schema_id) < i64::from(source.highest_schema_id) + IDS_AHEAD {
        violated!("schema id {} is too close to those of {name}", image.highest_schema_id);
    }
    for (key, (used, _)) in &point.logs {
        let Some(topic) = image.topic_by_id(key.topic) else { continue };
        let added = &topic.partitions[1];
        let founder = added.founders[0];
        let offset = added.first_offset(founder);
        let term = added.first_state(founder).vote.term;
        if offset < used.end_offset + OFFSETS_AHEAD || term < used.epoch.0 as u64 + EPOCHS_AHEAD {
            violated!(
                "an added partition begins at {offset} in epoch {term}, too close to {used:?}"
            );
        }
    }
    Ok(())
}
