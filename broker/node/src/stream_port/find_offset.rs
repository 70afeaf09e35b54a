//! Asks the leader of a partition for its end, or for the offset of a time. A follower may be behind.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_metadata::security::Operation;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition,
};

use super::{PIPELINES, access};
use crate::access::Access;
use crate::tasks::spawn_blocking;
use crate::{Node, peer_request};

/// Finds the first committed record at or after a time, in a partition that the receiver leads. The response
/// is its offset, or the last stable offset if there is no such record or no time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindOffset {
    topic: TopicId,
    partition: PartitionIndex,
    time: Option<Timestamp>,
}

peer_request!(FindOffset -> Offset, Duration::from_secs(5));

/// Sends a [`FindOffset`] to the leader of a partition.
pub(crate) async fn find(
    node: Arc<Node>,
    tp: TopicPartition,
    time: Option<Timestamp>,
) -> Result<Offset, ErrorCode> {
    let topic = node.follower.image().topic(tp.topic.as_str()).map(|topic| topic.id);
    let (topic, partition) = (topic.ok_or(ErrorCode::UnknownTopicOrPartition)?, tp.partition);
    let local = node.partitions.get_by_id(topic, partition);
    let leader = if local.is_some_and(|local| local.leadership().is_leader) {
        node.node_id
    } else {
        node.peers.leaders.get(topic, partition).ok_or(ErrorCode::LeaderNotAvailable)?.node
    };
    let access = access(node.clone());
    let request = FindOffset { topic, partition, time };
    let handle = |request| find_here(&access, request);
    node.peers.handle_or_forward(&PIPELINES, leader, request, handle).await
}

/// Handles a [`FindOffset`].
pub async fn find_here(access: &Access, request: FindOffset) -> Result<Offset, ErrorCode> {
    let partition =
        access.topic(Operation::Describe, request.topic)?.partition(request.partition)?;
    let leadership = partition.leadership();
    leadership.check(LeaderEpoch::NONE)?;
    if !leadership.confirmed {
        return Err(ErrorCode::OffsetNotAvailable);
    }
    let view = partition.view();
    let end = view.last_stable_offset;
    let Some(time) = request.time else { return Ok(end) };
    let found = spawn_blocking(move || view.offset_for_timestamp(time)).await;
    let found = found.ok().and_then(Result::ok).ok_or(ErrorCode::KafkaStorageError)?;
    Ok(found.map_or(end, |(offset, ..)| offset.min(end)))
}
