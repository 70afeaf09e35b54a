//! The committed offsets of pipelines, which belong to the consumer group with the pipeline's name. If
//! another node coordinates that group, requests are sent there.

use std::sync::Arc;
use std::time::Duration;

use vltava_access::{Access, Node};
use vltava_coordinator::group::ids::Text;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::records::OF_PIPELINE;
use vltava_coordinator::group::request::{
    ByTopic, OffsetCommitRequest, OffsetFetchRequest, OffsetToCommit,
};
use vltava_coordinator::group::response::FetchedOffset;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_metadata::security::Operation;
use vltava_metadata::statements::Fence;
use vltava_node::peers::messages::{CommitPipelineOffsets, PipelineOffsets};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset};
use vltava_streams::log_access::{Position, TopicIdPartition};
use vltava_streams::weighted::is_weighted;

use super::{PIPELINES, access};

/// How long a request about a statement waits for metadata that its sender has.
const METADATA_WAIT: Duration = Duration::from_secs(3);

/// Returns the committed offsets of a pipeline, in the order of `partitions`. With `by_others`, omits those
/// that the pipeline has committed itself, and those of consumers.
pub(crate) async fn committed(
    node: Arc<Node>,
    pipeline: String,
    partitions: Vec<TopicIdPartition>,
    by_others: bool,
) -> Result<Vec<Option<Position>>, ErrorCode> {
    let access = access(node.clone());
    let coordinator = coordinator_of(&access, &pipeline).await?;
    let request = PipelineOffsets { pipeline, partitions, by_others };
    let handle = |request| committed_here(&access, request);
    node.peers.handle_or_forward(&PIPELINES, coordinator, request, handle).await
}

/// Commits offsets of a pipeline. Those of a statement that has changed are ignored.
pub(crate) async fn commit(
    node: Arc<Node>,
    pipeline: String,
    positions: Vec<(TopicIdPartition, Position)>,
    statement: Option<Fence>,
) -> Result<(), ErrorCode> {
    let access = access(node.clone());
    let coordinator = coordinator_of(&access, &pipeline).await?;
    let request = CommitPipelineOffsets { pipeline, positions, statement };
    let handle = |request| commit_here(&access, request);
    node.peers.handle_or_forward(&PIPELINES, coordinator, request, handle).await
}

/// Returns the coordinator of a pipeline's group. Creates the offsets topic if it does not exist yet.
pub(crate) async fn coordinator_of(access: &Access, pipeline: &str) -> Result<NodeId, ErrorCode> {
    access.ensure_coordinators_topic(OFFSETS_TOPIC).await.map_err(|error| error.code())?;
    let (coordinator, _) = access.group(Operation::Describe, pipeline)?.coordinator()?;
    Ok(coordinator)
}

/// Returns the committed offsets of a pipeline whose group this node coordinates.
pub async fn committed_here(
    access: &Access,
    PipelineOffsets { pipeline, partitions, by_others }: PipelineOffsets,
) -> Result<Vec<Option<Position>>, ErrorCode> {
    let topics = partitions.iter().map(|partition| by_topic(partition, ())).collect();
    let request = OffsetFetchRequest { topics: Some(topics), member: None, require_stable: true };
    let group = access.group(Operation::Describe, &pipeline)?;
    // Members of the group commit their own progress, which is not a reset.
    if by_others && has_members(access, &pipeline).await? {
        return Ok(vec![None; partitions.len()]);
    }
    let response = group.submit(GroupRequest::OffsetFetch(request))?;
    match response.wait().await? {
        GroupResponse::OffsetFetch(topics) => {
            let fetched = topics.into_iter().flat_map(|topic| topic.partitions);
            let position = |fetched: FetchedOffset, topic: &str| {
                let FetchedOffset { offset, leader_epoch, metadata, .. } = fetched;
                let position = Position { offset, leader_epoch };
                (is_reported(topic, &metadata, by_others) && offset >= Offset::ZERO)
                    .then_some(position)
            };
            let topics = partitions.iter().map(|partition| partition.tp.topic.as_str());
            Ok(fetched.zip(topics).map(|((_, fetched), topic)| position(fetched, topic)).collect())
        }
        other => Err(failure(&other)),
    }
}

/// Whether [`committed`] returns an offset that was committed with this metadata.
fn is_reported(topic: &str, metadata: &str, by_others: bool) -> bool {
    let is_own = metadata == OF_PIPELINE;
    // A task skips no weighted rows, so those before an operator's offset must not be purged.
    if by_others { !is_own } else { is_own || !is_weighted(topic) }
}

/// Whether consumers of any protocol are members of a pipeline's group.
pub(crate) async fn has_members(access: &Access, pipeline: &str) -> Result<bool, ErrorCode> {
    let classic = GroupRequest::Describe { knows_group_id_not_found: true };
    let [consumer, streams] = [Kind::Consumer, Kind::Streams].map(GroupRequest::DescribeModern);
    for request in [classic, consumer, streams] {
        let response = access.group(Operation::Describe, pipeline)?.submit(request)?;
        match response.wait().await? {
            GroupResponse::Describe(group) if !group.members.is_empty() => return Ok(true),
            GroupResponse::DescribeStreams(group, _) if !group.members.is_empty() => {
                return Ok(true);
            }
            GroupResponse::DescribeModern(group) if !group.members.is_empty() => return Ok(true),
            GroupResponse::Failed(code) => return Err(code),
            // It is empty, of another protocol, or does not exist.
            _ => {}
        }
    }
    Ok(false)
}

/// Commits offsets of a pipeline whose group this node coordinates.
pub async fn commit_here(
    access: &Access,
    CommitPipelineOffsets { pipeline, positions, statement }: CommitPipelineOffsets,
) -> Result<(), ErrorCode> {
    if let Some(fence) = statement
        && !is_current(access, &fence).await?
    {
        // Not an error: the pipeline is stopping, and would wait for this commit.
        return Ok(());
    }
    let topics = positions.iter().map(|(partition, Position { offset, leader_epoch })| {
        let offset = *offset;
        let leader_epoch = *leader_epoch;
        let metadata = Text::from(OF_PIPELINE);
        // A pipeline counts the records that it misses itself.
        let log_start_offset = Offset::ZERO;
        by_topic(partition, OffsetToCommit { offset, leader_epoch, metadata, log_start_offset })
    });
    // Like a client that commits without being a member of the group.
    let request = OffsetCommitRequest {
        member_id: "".into(),
        instance_id: None,
        generation: -1,
        retention_ms: None,
        knows_group_id_not_found: true,
        restarts_members: false,
        topics: topics.collect(),
    };
    let group = access.group(Operation::Read, &pipeline)?;
    let response = group.submit(GroupRequest::OffsetCommit(request))?;
    match response.wait().await? {
        GroupResponse::OffsetCommit(topics) => {
            let codes = topics.into_iter().flat_map(|topic| topic.partitions);
            let rejected = codes.map(|(_, code)| code).find(|code| *code != ErrorCode::None);
            rejected.map_or(Ok(()), Err)
        }
        other => Err(failure(&other)),
    }
}

/// Whether a statement is still in this state. Waits until this node has followed the metadata that far.
pub(crate) async fn is_current(access: &Access, fence: &Fence) -> Result<bool, ErrorCode> {
    let loader = &access.unchecked_node().metadata;
    let reached = tokio::time::timeout(METADATA_WAIT, loader.reached(fence.revision.next())).await;
    reached.ok().and_then(Result::ok).ok_or(ErrorCode::RequestTimedOut)?;
    Ok(fence.statement(&loader.image().statements).is_some())
}

fn by_topic<T>(partition: &TopicIdPartition, value: T) -> ByTopic<T> {
    let TopicIdPartition { topic_id, tp } = partition;
    let partitions = vec![(tp.partition, value)];
    ByTopic { name: tp.topic.clone(), topic_id: *topic_id, partitions }
}

pub(crate) fn failure(response: &GroupResponse) -> ErrorCode {
    match response {
        GroupResponse::Failed(code) => *code,
        _ => ErrorCode::UnknownServerError,
    }
}

#[cfg(test)]
mod tests {
    use super::{OF_PIPELINE, is_reported};

    #[test]
    fn reset_offset_of_weighted_rows_is_hidden_from_the_purger() {
        let weighted = "__repartition.p.by-id.__rows";
        let plain = "__repartition.p.by-id";
        assert!(!is_reported(weighted, "", false));
        assert!(is_reported(weighted, OF_PIPELINE, false));
        assert!(is_reported(plain, "", false));
    }
}
