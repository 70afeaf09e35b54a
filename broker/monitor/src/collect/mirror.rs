//! Reads the reports that `vltava mirror` commits as metadata of its offsets.

use vltava_access::Node;
use vltava_coordinator::group::ids::GroupId;
use vltava_findings::mirror::{GROUP, MirrorReport};
use vltava_protocol::ids::TopicPartition;

use super::progress::GroupProgress;

/// An older report is not shown.
const EXPIRY_MS: i64 = 86_400_000;

/// The last report on a topic, if this node coordinates the group.
pub(super) fn report(node: &Node, topic: &str) -> Option<MirrorReport> {
    let id = GroupId::from(GROUP);
    let context = node.groups.context_of(&id).ok()?;
    let metadata = node.metadata.image();
    let is_wanted = |tp: &TopicPartition| *tp.topic == *topic;
    let known = context.read(|shard| GroupProgress::of(shard, &id, &metadata, is_wanted));
    let known = known.ok()??;
    let committed = &known.partitions.first()?.committed;
    let age_ms = (node.clock.agreed().0 - committed.commit_timestamp.0).max(0);
    let state = serde_json::from_str(&committed.metadata).ok()?;
    (age_ms < EXPIRY_MS).then_some(MirrorReport { state, age_ms })
}
