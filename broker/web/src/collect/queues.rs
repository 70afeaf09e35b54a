//! Statistics of the share groups that this node coordinates: their losses, and their full partitions.

use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::share::partition::SharePartition;
use vltava_findings::stats::QueueStats;
use vltava_node::Node;
use vltava_protocol::ids::Timestamp;

/// How many full partitions are named.
const FULL_PARTITIONS_MAX: usize = 5;

/// Empty for a group of another kind.
pub(super) fn stats(node: &Node, group: &GroupId, now: Timestamp) -> QueueStats {
    let Ok(context) = node.groups.context_of(group) else { return QueueStats::default() };
    let metadata = node.follower.image();
    let stats = context.read(|shard| {
        let share = shard.group(group)?.share()?;
        let losses = || share.partitions().values().map(SharePartition::losses);
        let full = share.full_partitions().filter_map(|(topic, partition)| {
            Some(format!("{}-{partition}", metadata.topic_by_id(topic)?.name))
        });
        Some(QueueStats {
            deleted: losses().map(|it| it.deleted.recent_records(now)).sum(),
            dropped: losses().map(|it| it.dropped.recent_records(now)).sum(),
            full_partitions: full.take(FULL_PARTITIONS_MAX).collect(),
        })
    });
    stats.ok().flatten().unwrap_or_default()
}
