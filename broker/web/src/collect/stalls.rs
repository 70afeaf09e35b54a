//! The partitions of share groups that have records to deliver, but from which no member fetches.

use std::collections::HashMap;

use vltava_coordinator::group::Group;
use vltava_findings::rules::STALLED_MS;
use vltava_findings::stats::StalledPartitions;
use vltava_node::Node;
use vltava_protocol::ids::Timestamp;

use super::progress::GroupProgress;

/// `None` for a group of another kind.
pub(super) fn stats(
    node: &Node,
    group: &GroupProgress,
    now: Timestamp,
) -> Option<StalledPartitions> {
    let since = Timestamp(now.0 - STALLED_MS);
    // New members, and those of a new coordinator, need time for their first fetch.
    if group.members == 0 || group.last_active > since {
        return None;
    }
    // So does a new partition. Nobody can read the records after an open transaction.
    let stable_ends = group.partitions.iter().filter_map(|it| {
        let lag = it.lag.filter(|lag| lag.ms.is_some_and(|ms| ms >= STALLED_MS))?;
        Some(((it.committed.topic_id, it.tp.partition), it.committed.offset + lag.readable))
    });
    let stable_ends: HashMap<_, _> = stable_ends.collect();
    if stable_ends.is_empty() {
        return None;
    }
    let (context, metadata) = (node.groups.context_of(&group.id).ok()?, node.follower.image());
    let stalled = context.read(|shard| {
        let Group::Modern(group) = shard.group(&group.id)? else { return None };
        let mut stalled = StalledPartitions::default();
        for (id, partition) in group.unfetched_partitions(&metadata, since) {
            let Some(stable_end) = stable_ends.get(&id) else { continue };
            let unread = (*stable_end - partition.end()).max(0) as u64;
            let records = unread + partition.summary(now).ready;
            stalled.partitions += u64::from(records > 0);
            stalled.records += records;
        }
        Some(stalled)
    });
    stalled.ok()?.filter(|stalled| stalled.records > 0)
}
