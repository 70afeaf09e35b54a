//! `DescribeShareGroupOffsets` (key 90), versions 0-1: the progress of share groups. The start offset of a
//! partition is the first that is not done, or -1 if the group has not read the partition yet. Its lag is the
//! number of offsets from there on that are not done (KIP-1226).
//!
//! Unlike in Kafka 4.3, a group that is requested twice is returned once.

use std::collections::BTreeMap;

use vltava_access::lag::without_skipped;
use vltava_coordinator::group::ids::TopicIdPartition;
use vltava_coordinator::group::share::administer::ShareOffset;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId, TopicPartition};
use vltava_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use vltava_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use vltava_protocol::messages::share::with_lag;
use vltava_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
};

use super::blocking;
use super::groups::{await_response, failure, text};
use super::limits::{add_topics, merged};
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeShareGroupOffsets, 0..=1);

pub async fn handle(
    cx: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> Result<DescribeShareGroupOffsetsResponse, CloseCause> {
    let asked = merged(
        request.groups,
        |group| group.group_id.clone(),
        |first, next| add_topics(&mut first.topics, next.topics),
    );
    let mut budget = cx.response_budget();
    let mut groups = Vec::new();
    for group in &asked {
        let described = describe(cx, group).await.unwrap_or_else(|code| {
            cx.count(code);
            DescribeShareGroupOffsetsResponseGroup::default()
                .with_error_code(code.code())
                .with_error_message(Some(text(&code.to_string())))
        });
        groups.push(budget.take(described.with_group_id(text(&group.group_id).into()))?);
    }
    Ok(DescribeShareGroupOffsetsResponse::default().with_groups(groups))
}

async fn describe(
    cx: &RequestContext,
    group: &DescribeShareGroupOffsetsRequestGroup,
) -> Result<DescribeShareGroupOffsetsResponseGroup, ErrorCode> {
    let coordinated = cx.group(Operation::Describe, &group.group_id)?;
    let offsets = match await_response(coordinated.submit(GroupRequest::DescribeShareOffsets)).await
    {
        GroupResponse::ShareOffsets(offsets) => offsets,
        // The group has read nothing yet.
        GroupResponse::Failed(ErrorCode::GroupIdNotFound) => Vec::new(),
        other => return Err(failure(&other)),
    };
    let progress = measure(cx, offsets).await;
    let metadata = cx.metadata();
    let partition = |id: TopicIdPartition| {
        let (start, lag) = progress.get(&id).copied().unwrap_or((-1, -1));
        let partition = DescribeShareGroupOffsetsResponsePartition::default()
            .with_partition_index(id.1.0)
            .with_start_offset(start);
        with_lag(partition, cx.api_version, lag)
    };
    let topic = |name: &str, id: TopicId, partitions| {
        DescribeShareGroupOffsetsResponseTopic::default()
            .with_topic_name(text(name).into())
            .with_topic_id(id.0)
            .with_partitions(partitions)
    };
    let mut topics: Vec<DescribeShareGroupOffsetsResponseTopic> = Vec::new();
    match &group.topics {
        Some(requested) => {
            for it in requested {
                let known = metadata.topic(Operation::Describe, it.topic_name.as_str());
                let (id, code) = match known {
                    Ok(known) => (known.id, ErrorCode::None),
                    Err(code) => (TopicId::ZERO, code),
                };
                let partitions = it.partitions.iter().map(|index| {
                    partition((id, PartitionIndex(*index))).with_error_code(code.code())
                });
                topics.push(topic(&it.topic_name, id, partitions.collect()));
            }
        }
        None => {
            for &(id, index) in progress.keys() {
                let Ok(known) = metadata.topic(Operation::Describe, id) else { continue };
                match topics.last_mut().filter(|last| last.topic_id == id.0) {
                    Some(last) => last.partitions.push(partition((id, index))),
                    None => topics.push(topic(&known.name, id, vec![partition((id, index))])),
                }
            }
        }
    }
    Ok(DescribeShareGroupOffsetsResponseGroup::default().with_topics(topics))
}

/// The start offset and the lag of each partition that the client may see. An unknown lag is -1.
async fn measure(
    cx: &RequestContext,
    offsets: Vec<ShareOffset>,
) -> BTreeMap<TopicIdPartition, (i64, i64)> {
    let position = |offset: ShareOffset| {
        let (topic, partition) = offset.partition;
        let topic = cx.metadata().topic(Operation::Describe, topic).ok()?.name.clone();
        Some((offset, (TopicPartition { topic, partition }, offset.start)))
    };
    let (offsets, positions): (Vec<_>, Vec<_>) = offsets.into_iter().filter_map(position).unzip();
    let access = cx.access.clone();
    let behind = blocking(move || access.lag_meter().records_after(&positions)).await;
    let progress = offsets.into_iter().zip(behind).map(|(offset, behind)| {
        let lag = behind
            .map_or(-1, |records| (records - without_skipped(offset.done_ahead, records)).max(0));
        // As in Kafka, polling an empty partition gives the group no offset.
        let has_offset = offset.has_moved || (offset.start.0, lag) != (0, 0);
        (offset.partition, if has_offset { (offset.start.0, lag) } else { (-1, -1) })
    });
    progress.collect()
}
