//! `OffsetFetch` (key 9), versions 1-10: the committed offsets of groups.
//!
//! A request names one group up to version 7, and many from version 8. From version 2, it may ask for all
//! offsets of a group, and the response has an error code for the group; version 1 repeats that code for
//! every partition. Topic ids replace names from version 10. A partition without an offset, or of a topic
//! that does not exist, has offset -1 and no error (`KafkaApis.fetchOffsetsForGroup`).
//!
//! An offset of a deleted topic stays if its coordinator was unavailable at the deletion. It is never
//! returned for a new topic with the same name, because the group would skip records.
//!
//! Unlike in Kafka 4.3, a group, a topic or a partition that is requested twice is returned once.

use std::mem::take;

use vltava_coordinator::group::request::{ByTopic, OffsetFetchRequest};
use vltava_coordinator::group::response::FetchedOffset;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId, TopicName};
use vltava_protocol::messages::OffsetFetchResponse;
use vltava_protocol::messages::by_topic_id::{AnyOffsetFetch, TOPIC_IDS_FROM};
use vltava_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use vltava_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};

use super::groups::{await_response, failure, text};
use super::limits::{add_topics, merged, once_each};
use crate::connection::CloseCause;
use crate::context::RequestContext;
use crate::context::response_budget::ResponseBudget;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::OffsetFetch, 1..=10);

/// First version with an error code for the group, and with requests for all offsets.
const GROUP_ERROR_FROM: i16 = 2;
/// First version with several groups in a request.
const BATCHED_FROM: i16 = 8;

pub async fn handle(
    cx: &RequestContext,
    request: AnyOffsetFetch,
) -> Result<OffsetFetchResponse, CloseCause> {
    let AnyOffsetFetch(request) = request;
    let stable = request.require_stable;
    let mut budget = cx.response_budget().in_version(cx.api_version.max(BATCHED_FROM));
    if cx.api_version < BATCHED_FROM {
        let topic = |topic: OffsetFetchRequestTopic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name)
                .with_partition_indexes(topic.partition_indexes)
        };
        let topics = request.topics.map(|topics| topics.into_iter().map(topic).collect());
        let group =
            OffsetFetchRequestGroup::default().with_group_id(request.group_id).with_topics(topics);
        let group = fetch(cx, &distinct(group), stable, &mut budget).await?;
        return Ok(single(group, cx.api_version));
    }
    let asked = merged(
        request.groups,
        |group| group.group_id.clone(),
        |first, next| add_topics(&mut first.topics, next.topics),
    );
    let mut groups = Vec::with_capacity(asked.len());
    for group in asked {
        groups.push(fetch(cx, &distinct(group), stable, &mut budget).await?);
    }
    Ok(OffsetFetchResponse::default().with_groups(groups))
}

/// Removes repeated topics and partitions.
fn distinct(mut group: OffsetFetchRequestGroup) -> OffsetFetchRequestGroup {
    if let Some(topics) = &mut group.topics {
        *topics = merged(
            take(topics),
            |topic| (topic.name.clone(), topic.topic_id),
            |first, next| first.partition_indexes.extend(next.partition_indexes),
        );
        for topic in topics {
            topic.partition_indexes = once_each(take(&mut topic.partition_indexes));
        }
    }
    group
}

/// One group's offsets, in the format of the newest versions.
async fn fetch(
    cx: &RequestContext,
    group: &OffsetFetchRequestGroup,
    require_stable: bool,
    budget: &mut ResponseBudget,
) -> Result<OffsetFetchResponseGroup, CloseCause> {
    let by_id = cx.api_version >= TOPIC_IDS_FROM;
    let metadata = cx.metadata();
    // The offsets of a deleted topic can still be found by its name, but not by its id.
    let resolve = |topic: &OffsetFetchRequestTopics| {
        if by_id {
            let known = metadata.topic(Operation::Describe, TopicId(topic.topic_id))?;
            Ok((known.name.clone(), known.id))
        } else {
            cx.topic(Operation::Describe, topic.name.as_str())?;
            let known = metadata.topic(Operation::Describe, topic.name.as_str());
            Ok((TopicName::from(&topic.name), known.map_or(TopicId::ZERO, |known| known.id)))
        }
    };
    let known = group.topics.as_ref().map(|topics| {
        let topics = topics.iter().filter_map(|topic| {
            let partitions = topic.partition_indexes.iter();
            let (name, topic_id) = resolve(topic).ok()?;
            Some(ByTopic {
                name,
                topic_id,
                partitions: partitions.map(|&index| (PartitionIndex(index), ())).collect(),
            })
        });
        topics.collect()
    });
    let member = group.member_id.as_ref().map(|id| (id.as_str().into(), group.member_epoch));
    let fetch = OffsetFetchRequest { topics: known, require_stable, member };
    let response = cx.group(Operation::Describe, &group.group_id);
    let response = response.and_then(|group| group.submit(GroupRequest::OffsetFetch(fetch)));
    let fetched = match await_response(response).await {
        GroupResponse::OffsetFetch(fetched) => fetched,
        other => return Ok(reject(cx, group, failure(&other))),
    };
    cx.admit_listing().await;
    let mut topics = Vec::with_capacity(fetched.len());
    match &group.topics {
        Some(asked) => {
            let mut fetched = fetched.into_iter();
            for topic in asked {
                let found = resolve(topic)
                    .and_then(|_| fetched.next().ok_or(ErrorCode::UnknownServerError));
                topics.push(budget.take(match found {
                    Ok(found) => encode(&found, topic.topic_id),
                    Err(code) => unknown(cx, topic, code),
                })?);
            }
        }
        None => {
            for found in &fetched {
                let id = match metadata.topic(Operation::Describe, found.name.as_str()) {
                    Ok(topic) if ![TopicId::ZERO, topic.id].contains(&found.topic_id) => continue,
                    Ok(topic) if by_id => topic.id.0,
                    Ok(_) | Err(ErrorCode::UnknownTopicOrPartition) if !by_id => uuid::Uuid::nil(),
                    _ => continue,
                };
                topics.push(budget.take(encode(found, id))?);
            }
        }
    }
    Ok(OffsetFetchResponseGroup::default()
        .with_group_id(text(&group.group_id).into())
        .with_topics(topics))
}

/// An error for a group. It includes the partitions only in version 1, which has no error code for the group.
fn reject(
    cx: &RequestContext,
    group: &OffsetFetchRequestGroup,
    code: ErrorCode,
) -> OffsetFetchResponseGroup {
    cx.count(code);
    let response = OffsetFetchResponseGroup::default()
        .with_group_id(text(&group.group_id).into())
        .with_error_code(code.code());
    if cx.api_version >= GROUP_ERROR_FROM {
        return response;
    }
    let topics = group.topics.iter().flatten().map(|topic| unknown(cx, topic, code));
    response.with_topics(topics.collect())
}

fn unknown(
    cx: &RequestContext,
    topic: &OffsetFetchRequestTopics,
    code: ErrorCode,
) -> OffsetFetchResponseTopics {
    cx.count(code);
    let partitions = topic
        .partition_indexes
        .iter()
        .map(|&index| partition(index, &FetchedOffset::none()).with_error_code(code.code()));
    OffsetFetchResponseTopics::default()
        .with_name(text(&topic.name).into())
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
}

fn encode(found: &ByTopic<FetchedOffset>, id: uuid::Uuid) -> OffsetFetchResponseTopics {
    let partitions = found.partitions.iter();
    OffsetFetchResponseTopics::default()
        .with_name((&found.name).into())
        .with_topic_id(id)
        .with_partitions(partitions.map(|(index, offset)| partition(index.0, offset)).collect())
}

fn partition(index: i32, offset: &FetchedOffset) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions::default()
        .with_partition_index(index)
        .with_committed_offset(offset.offset.0)
        .with_committed_leader_epoch(offset.leader_epoch.0)
        .with_metadata(Some(text(&offset.metadata)))
        .with_error_code(offset.error.code())
}

/// Converts to the format of the versions with one group.
fn single(group: OffsetFetchResponseGroup, version: i16) -> OffsetFetchResponse {
    let topics = group.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_committed_leader_epoch(partition.committed_leader_epoch)
                .with_metadata(partition.metadata)
                .with_error_code(partition.error_code)
        });
        OffsetFetchResponseTopic::default()
            .with_name(topic.name)
            .with_partitions(partitions.collect())
    });
    let response = OffsetFetchResponse::default().with_topics(topics.collect());
    if version >= GROUP_ERROR_FROM { response.with_error_code(group.error_code) } else { response }
}
