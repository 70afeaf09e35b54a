//! `OffsetDelete` (key 47), version 0: deletes a group's offsets of topics that no member reads (KIP-496).
//!
//! A topic or partition that does not exist gets its own error, and the other offsets are still deleted. An
//! error of the group replaces all results (`KafkaApis.handleOffsetDeleteRequest`,
//! `OffsetDeleteResponse.Builder`).

use vltava_access::{Action, Metadata};
use vltava_coordinator::group::request::ByTopic;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use vltava_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

use super::groups::{Outcomes, any_succeeded, await_response, failure, listed, text};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::OffsetDelete, 0..=0);

pub async fn handle(cx: &RequestContext, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let (outcomes, topics) = sort(&cx.metadata(), &request);
    let change = cx.begin(|| {
        let action = Action::new("offsets.delete", "group", request.group_id.as_str());
        action.and("partitions", Action::list(listed(&topics, |()| String::new())))
    });
    let group = change.group(Operation::Delete, &request.group_id);
    let response = group.and_then(|group| group.submit(GroupRequest::OffsetDelete(topics)));
    match await_response(response).await {
        GroupResponse::OffsetDelete(results) => {
            let codes = outcomes.merge(results);
            change.finish(any_succeeded(codes.iter().flatten().copied()));
            encode(cx, &request, codes)
        }
        other => {
            let code = failure(&other);
            change.finish(Err(code));
            cx.count(code);
            OffsetDeleteResponse::default().with_error_code(code.code())
        }
    }
}

/// Separates the partitions that the shard must decide from those that already have an error.
fn sort(metadata: &Metadata<'_>, request: &OffsetDeleteRequest) -> (Outcomes, Vec<ByTopic<()>>) {
    let mut outcomes = Outcomes::new();
    let mut topics = Vec::new();
    for topic in &request.topics {
        let known = match metadata.topic(Operation::Read, topic.name.as_str()) {
            Ok(known) => known,
            Err(code) => {
                outcomes.push(vec![Some(code); topic.partitions.len()]);
                continue;
            }
        };
        let exists = |index: PartitionIndex| known.partition(index).is_some();
        let indexes = topic.partitions.iter().map(|p| PartitionIndex(p.partition_index));
        outcomes.push(
            indexes
                .clone()
                .map(|index| (!exists(index)).then_some(ErrorCode::UnknownTopicOrPartition))
                .collect(),
        );
        let partitions: Vec<_> =
            indexes.filter(|index| exists(*index)).map(|index| (index, ())).collect();
        if !partitions.is_empty() {
            topics.push(ByTopic { name: known.name.clone(), topic_id: known.id, partitions });
        }
    }
    (outcomes, topics)
}

fn encode(
    cx: &RequestContext,
    request: &OffsetDeleteRequest,
    codes: Vec<Vec<ErrorCode>>,
) -> OffsetDeleteResponse {
    let topics = request.topics.iter().zip(codes).map(|(topic, codes)| {
        let partitions = topic.partitions.iter().zip(codes).map(|(partition, code)| {
            cx.count(code);
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code.code())
        });
        OffsetDeleteResponseTopic::default()
            .with_name(text(&topic.name).into())
            .with_partitions(partitions.collect())
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}
