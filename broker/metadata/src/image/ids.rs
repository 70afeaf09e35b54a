//! Allocation of ids in the metadata. No id is reused, not even after a loss of metadata.
//!
//! A log that has lost its end skips offsets ([`next_after_loss`]), and so passes a multiple of
//! [`OFFSETS_SKIPPED`]. Every node that reads it sees the loss at that place, and skips ids of all kinds
//! there. The lost records may have assigned them to replicas, producers and schemas that are still in use.
//!
//! [`next_after_loss`]: vltava_storage::log::next_after_loss

use std::sync::Arc;

use vltava_protocol::ids::{NodeId, Offset};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::OFFSETS_SKIPPED;

use super::{MetadataImage, PartitionImage};

/// The first replica id for partitions of topics. Smaller ids belong to the replicas of group 0, which exist
/// before the first record.
pub const FIRST_REPLICA_ID: u64 = 1000;
/// Where the replica ids of group 0 continue once the smaller ones are used up, or may have been assigned by
/// lost records.
const MORE_CONTROLLER_IDS: u64 = 1 << 52;
/// How many ids of each kind are skipped after a loss: more than lost records can have assigned.
pub const IDS_SKIPPED: u32 = 1_000_000;

/// Whether this is a replica of group 0.
pub fn keeps_metadata(replica: ReplicaId) -> bool {
    !(FIRST_REPLICA_ID..MORE_CONTROLLER_IDS).contains(&replica.0)
}

/// Whether metadata may have been lost between the assignments of two replica ids of group 0. The ids that
/// lost records have assigned shorten the gap, so half of it counts.
pub fn is_loss_between(older: ReplicaId, newer: ReplicaId) -> bool {
    older.0.abs_diff(newer.0) > u64::from(IDS_SKIPPED / 2)
}

/// The highest schema id once `count` more are skipped. Clients read an id as a signed integer.
pub fn skip_schema_ids(highest: u32, count: u64) -> u32 {
    let highest = u64::from(highest).saturating_add(count);
    i32::try_from(highest).unwrap_or(i32::MAX).unsigned_abs()
}

impl MetadataImage {
    /// Moves [`applied`](Self::applied) to `offset`, which must not be lower.
    pub fn reach(&mut self, offset: Offset) {
        assert!(offset >= self.applied, "record {offset} after {}", self.applied);
        let losses = offset.0 / OFFSETS_SKIPPED - self.applied.0 / OFFSETS_SKIPPED;
        self.applied = offset;
        if losses == 0 || planted(Bug::IdsGivenTwice) {
            return;
        }
        let skipped = u64::from(IDS_SKIPPED).saturating_mul(losses.unsigned_abs());
        let known = self.next_replica_id;
        self.next_replica_id = known.saturating_add(skipped);
        Arc::make_mut(&mut self.unknown_ids).push(known..self.next_replica_id);
        self.next_producer_id = self.next_producer_id.saturating_add_unsigned(skipped);
        if !planted(Bug::SchemaIdsGivenTwice) {
            self.highest_schema_id = skip_schema_ids(self.highest_schema_id, skipped);
        }
        let controllers = self.next_controller_id.max(MORE_CONTROLLER_IDS);
        self.next_controller_id = controllers.saturating_add(skipped);
        let losses = u32::try_from(losses).unwrap_or(u32::MAX);
        self.widen_offset_bounds(losses);
        self.raise_floors(losses);
        self.doubt_settings();
    }

    /// Whether a replica that was found on disk was deleted: its id was assigned, and no partition has it any
    /// more. An image that is older than the replica does not know it, so it deletes nothing. Not for
    /// replicas of group 0.
    pub fn has_deleted(&self, replica: ReplicaId) -> bool {
        let was_given = (FIRST_REPLICA_ID..self.next_replica_id).contains(&replica.0);
        let mut partitions = self.topics().flat_map(|topic| &topic.partitions);
        was_given
            && !self.has_forgotten(replica)
            && !partitions.any(|partition| partition.node_of(replica).is_some())
    }

    /// Whether a former member of the group of `partition` has left it for good. An id that is newer than
    /// this image may belong to a live replica.
    pub fn has_left(&self, partition: &PartitionImage, replica: ReplicaId) -> bool {
        replica.0 < self.next_replica_id && partition.node_of(replica).is_none()
    }

    /// Whether a replica may have been created by metadata that was lost.
    pub fn has_forgotten(&self, replica: ReplicaId) -> bool {
        self.unknown_ids.iter().any(|ids| ids.contains(&replica.0))
    }

    /// Whether a replica was created before a loss of metadata, so that lost records may have removed it.
    pub fn predates_loss(&self, replica: ReplicaId) -> bool {
        self.unknown_ids.iter().any(|ids| replica.0 < ids.start)
    }

    /// Whether `other` may have acknowledged records without `own`, although both vote in a group of two as
    /// far as `own` knows. Lost records may have replaced `own`, and its directory may have returned since.
    pub fn may_have_continued_alone(&self, other: ReplicaId, own: ReplicaId) -> bool {
        self.predates_loss(other) && self.predates_loss(own)
    }

    /// Whether the replica on the node `own` has all records of its group of two, and the `other` voter is
    /// gone for good. A replica that only lost metadata knew may be alive.
    pub fn may_drop_voter(
        &self,
        partition: &PartitionImage,
        own: NodeId,
        other: ReplicaId,
    ) -> bool {
        let is_current = |own: ReplicaId| !self.may_have_continued_alone(other, own);
        self.has_left(partition, other)
            && !self.has_forgotten(other)
            && partition.replica_on(own).is_some_and(is_current)
    }

    /// Keeps the next replica id above all that were ever assigned.
    pub(super) fn take_replica_ids(&mut self, partitions: &[PartitionImage]) {
        let ids = partitions.iter().flat_map(|partition| &partition.replicas);
        if let Some(last) = ids.map(|&(replica, _)| replica.0).max() {
            self.next_replica_id = self.next_replica_id.max(last.saturating_add(1));
        }
    }

    /// The same for the replicas of group 0.
    pub(super) fn take_controller_ids(&mut self, newest: ReplicaId) {
        self.next_controller_id = self.next_controller_id.max(newest.0.saturating_add(1));
        if self.next_controller_id == FIRST_REPLICA_ID {
            self.next_controller_id = MORE_CONTROLLER_IDS;
        }
    }
}

#[cfg(test)]
mod tests {
    use vltava_storage::log::next_after_loss;

    use super::*;

    #[test]
    fn ids_are_skipped_after_a_loss_however_the_log_is_split() {
        let mut image = MetadataImage::default();
        image.reach(Offset(300));
        let replica = image.next_replica_id;
        let producer = image.next_producer_id;
        let after = next_after_loss(image.applied);
        let mut by_parts = image.clone();
        image.reach(after + 7);
        for offset in [after, after, after + 7] {
            by_parts.reach(offset);
        }
        assert_eq!(image, by_parts);
        assert_eq!(image.next_replica_id, replica + 1_000_000);
        assert_eq!(image.next_producer_id, producer + 1_000_000);
        assert_eq!(image.highest_schema_id, 1_000_000);
        assert!(keeps_metadata(ReplicaId(image.next_controller_id)));
        assert!(is_loss_between(ReplicaId(3), ReplicaId(image.next_controller_id)));
        let lost = ReplicaId(replica + 5);
        assert!(image.has_forgotten(lost) && !image.has_deleted(lost), "its files stay");
    }

    #[test]
    fn last_of_two_replicas_drops_no_voter_if_both_predate_a_loss() {
        let old = ReplicaId(1000);
        let gone = ReplicaId(1001);
        let node = NodeId(1);
        let with = |own| PartitionImage::new(vec![(own, node)]);
        let mut image = MetadataImage { next_replica_id: 1002, ..MetadataImage::default() };
        assert!(image.may_drop_voter(&with(old), node, gone));
        image.reach(next_after_loss(image.applied));
        assert!(!image.may_drop_voter(&with(old), node, gone));
        let new = ReplicaId(image.next_replica_id);
        image.next_replica_id += 1;
        assert!(image.may_drop_voter(&with(new), node, gone));
        assert!(image.may_drop_voter(&with(old), node, new));
        assert!(!image.may_drop_voter(&with(new), node, ReplicaId(1002)), "it is forgotten");
    }

    #[test]
    fn metadata_and_topic_replica_ids_do_not_collide() {
        let mut image = MetadataImage::default();
        image.take_controller_ids(ReplicaId(998));
        assert_eq!(image.next_controller_id, 999);
        image.take_controller_ids(ReplicaId(999));
        assert!(image.next_controller_id > image.next_replica_id);
        assert!(keeps_metadata(ReplicaId(image.next_controller_id)));
    }
}
