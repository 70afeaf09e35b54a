//! Statistics of the share groups that this node coordinates: their losses, their full partitions, and their
//! blocked dead letters.

use std::sync::Arc;

use vltava_access::dead_letters::CopyDenied;
use vltava_access::{Access, Node};
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::share::partition::SharePartition;
use vltava_findings::stats::{CopyObstacle, QueueStats};
use vltava_metadata::security::{Caller, Operation};
use vltava_protocol::ids::{Timestamp, TopicId};

/// How many full partitions are named.
const FULL_PARTITIONS_MAX: usize = 5;
/// A dead letter may take this long, including the creation of its topic, or an election.
const COPY_MS_MAX: i64 = 20_000;

/// Empty for a group of another kind.
pub(super) fn stats(node: &Arc<Node>, group: &GroupId, now: Timestamp) -> QueueStats {
    let Ok(context) = node.groups.context_of(group) else { return QueueStats::default() };
    let metadata = node.metadata.image();
    let stats = context.read(|shard| {
        let share = shard.group(group)?.share()?;
        let losses = || share.partitions().values().map(SharePartition::losses);
        let full = share.full_partitions().filter_map(|(topic, partition)| {
            Some(format!("{}-{partition}", metadata.topic_by_id(topic)?.name))
        });
        let stats = QueueStats {
            deleted: losses().map(|it| it.deleted.recent_records(now)).sum(),
            dropped: losses().map(|it| it.dropped.recent_records(now)).sum(),
            full_partitions: full.take(FULL_PARTITIONS_MAX).collect(),
            blocked_dead_letters: None,
        };
        let uncopied = share.partitions().iter().filter_map(|((topic, _), partition)| {
            let (records, since) = partition.without_dead_letter()?;
            Some(Uncopied { topic: *topic, records, waited_ms: now.0 - since.0 })
        });
        Some((stats, uncopied.collect::<Vec<_>>()))
    });
    let Ok(Some((stats, uncopied))) = stats else { return QueueStats::default() };
    QueueStats { blocked_dead_letters: blocked_dead_letters(node, group, &uncopied), ..stats }
}

/// The set-aside records of a partition that have no dead letter.
struct Uncopied {
    topic: TopicId,
    records: u64,
    waited_ms: i64,
}

/// How many of these records cannot be copied, and why the first ones cannot.
fn blocked_dead_letters(
    node: &Arc<Node>,
    group: &GroupId,
    uncopied: &[Uncopied],
) -> Option<(u64, CopyObstacle)> {
    let access = Access::new(node.clone(), Caller::system("console"));
    let group = access.group(Operation::Describe, group).ok()?;
    let to = group.share_settings().dead_letter_topic?;
    let blocked = uncopied.iter().filter_map(|it| {
        let obstacle = match group.check_dead_letter(it.topic, &to) {
            Err(CopyDenied::NoOwner) => CopyObstacle::NoOwner,
            Err(CopyDenied::Unauthorized(..)) => CopyObstacle::Unauthorized,
            _ if it.waited_ms < COPY_MS_MAX => return None,
            Err(CopyDenied::Missing) => CopyObstacle::NoTopic,
            Err(CopyDenied::Prefix(_) | CopyDenied::Disabled) => CopyObstacle::NotEnabled,
            _ => CopyObstacle::Other,
        };
        Some((it.records, obstacle))
    });
    blocked.reduce(|(sum, obstacle), (records, _)| (sum + records, obstacle))
}
