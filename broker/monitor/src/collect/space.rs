//! Compactions, replicas and checkpoints of this node that wait for disk space.

use vltava_access::Node;
use vltava_findings::health::{CHECKPOINT_LINE_START, HealthProblem, ProblemKind};
use vltava_findings::stats::SpaceNeeded;
use vltava_findings::text::{name, plural};
use vltava_metadata::ClusterVersion;
use vltava_node::partition::PartitionReader;

/// Compactions run one after the other, so the space for the largest one is enough for all.
pub(super) fn blocked_compactions(partitions: &[PartitionReader]) -> Option<SpaceNeeded> {
    blocked(partitions, PartitionReader::compaction_needs, u64::max)
}

pub(super) fn blocked_replicas(partitions: &[PartitionReader]) -> Option<SpaceNeeded> {
    blocked(partitions, |it| it.status().snapshot_needs, u64::saturating_add)
}

/// Checkpoints that lack space or keep failing.
pub(super) fn blocked_checkpoints(node: &Node) -> Option<HealthProblem> {
    // Problems are sent to other nodes, and release 1.0 shows a kind that it does not know as critical.
    if node.metadata.image().version < ClusterVersion::V6 {
        return None;
    }
    let pipelines = node.pipelines.all();
    let mut blocked = pipelines.iter().filter_map(|it| Some((it.name(), it.blocked_checkpoint()?)));
    let (first, error) = blocked.next()?;
    let more = match blocked.count() {
        0 => String::new(),
        count => format!(" (and {})", plural(count, "more pipeline")),
    };
    let line = format!("{CHECKPOINT_LINE_START}: pipeline {}{more} {error}", name(first));
    Some(HealthProblem { kind: ProblemKind::WorkFailing, line })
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
