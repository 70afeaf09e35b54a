//! Compactions and replicas of this node that wait for disk space.

use vltava_findings::stats::SpaceNeeded;
use vltava_node::partition::PartitionReader;

/// Compactions run one after the other, so the space for the largest one is enough for all.
pub(super) fn blocked_compactions(partitions: &[PartitionReader]) -> Option<SpaceNeeded> {
    blocked(partitions, PartitionReader::compaction_needs, u64::max)
}

pub(super) fn blocked_replicas(partitions: &[PartitionReader]) -> Option<SpaceNeeded> {
    blocked(partitions, |it| it.status().snapshot_needs, u64::saturating_add)
}

fn blocked(
    partitions: &[PartitionReader],
    needs: fn(&PartitionReader) -> Option<u64>,
    combine: fn(u64, u64) -> u64,
) -> Option<SpaceNeeded> {
    let all: Vec<_> = partitions.iter().filter_map(|it| Some((needs(it)?, it.tp()))).collect();
    let (_, largest) = all.iter().max()?;
    Some(SpaceNeeded {
        partitions: all.len() as u64,
        largest: largest.to_string(),
        bytes: all.iter().map(|(bytes, _)| *bytes).fold(0, combine),
    })
}
