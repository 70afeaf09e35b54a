//! `AlterShareGroupOffsets` (key 91), version 0: resets the offsets of a share group without members.
//!
//! With tagged fields of our own, it also resets a group that has members, or redrives records that were
//! set aside.

use vltava_access::{Access, Action};
use vltava_coordinator::group::share::administer::ShareChange;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use vltava_protocol::messages::extensions::{REDRIVE_TAG, RESTART_MEMBERS_TAG};
use vltava_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};

use super::groups::{any_succeeded, await_response, failure, text};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AlterShareGroupOffsets, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let change = cx.begin(|| action(&request));
    let result = alter(&change, &request).await;
    let topics = result.iter().flat_map(|response| &response.responses);
    let codes = topics.flat_map(|topic| &topic.partitions).map(|it| it.error_code);
    let codes = codes.filter_map(ErrorCode::from_code).chain(result.as_ref().err().copied());
    change.finish(any_succeeded(codes));
    result.unwrap_or_else(|code| {
        cx.count(code);
        AlterShareGroupOffsetsResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(&code.to_string())))
    })
}

fn action(request: &AlterShareGroupOffsetsRequest) -> Action {
    let offsets = request.topics.iter().flat_map(|topic| {
        let name = topic.topic_name.as_str();
        let partitions = topic.partitions.iter();
        partitions.map(move |it| format!("{name:.255}-{}={}", it.partition_index, it.start_offset))
    });
    let is_redrive = request.unknown_tagged_fields.contains_key(&REDRIVE_TAG);
    let name = if is_redrive { "records.redrive" } else { "offsets.set" };
    Action::new(name, "group", request.group_id.as_str()).and("offsets", Action::list(offsets))
}

async fn alter(
    access: &Access,
    request: &AlterShareGroupOffsetsRequest,
) -> Result<AlterShareGroupOffsetsResponse, ErrorCode> {
    let group = access.group(Operation::Read, &request.group_id)?;
    if request.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let mut offsets = Vec::new();
    let mut topics = Vec::new();
    {
        let metadata = access.metadata();
        for topic in &request.topics {
            let known = metadata.topic(Operation::Read, topic.topic_name.as_str());
            let partitions = topic.partitions.iter().map(|partition| {
                let index = PartitionIndex(partition.partition_index);
                let code = match &known {
                    Ok(known) if known.partition(index).is_none() => {
                        ErrorCode::UnknownTopicOrPartition
                    }
                    Ok(known) => {
                        offsets.push(((known.id, index), Offset(partition.start_offset)));
                        ErrorCode::None
                    }
                    Err(code) => *code,
                };
                AlterShareGroupOffsetsResponsePartition::default()
                    .with_partition_index(index.0)
                    .with_error_code(code.code())
            });
            let partitions = partitions.collect();
            topics.push(
                AlterShareGroupOffsetsResponseTopic::default()
                    .with_topic_name(text(&topic.topic_name).into())
                    .with_topic_id(known.as_ref().map_or(uuid::Uuid::nil(), |known| known.id.0))
                    .with_partitions(partitions),
            );
        }
    }
    if offsets.is_empty() && !topics.is_empty() {
        // Nothing is left to change.
        return Ok(AlterShareGroupOffsetsResponse::default().with_responses(topics));
    }
    let is_redrive = request.unknown_tagged_fields.contains_key(&REDRIVE_TAG);
    let change = if is_redrive {
        // The offset -1 selects the whole partition.
        let selection =
            offsets.into_iter().map(|(id, at)| (id, (at != Offset::NONE).then_some(at)));
        ShareChange::Redrive(selection.collect())
    } else if request.unknown_tagged_fields.contains_key(&RESTART_MEMBERS_TAG) {
        ShareChange::Restart(offsets)
    } else {
        ShareChange::Reset(offsets)
    };
    match await_response(group.submit(GroupRequest::AlterShareGroup(change))).await {
        GroupResponse::ShareGroupAltered(count) => {
            let mut response = AlterShareGroupOffsetsResponse::default().with_responses(topics);
            if is_redrive {
                let count = bytes::Bytes::copy_from_slice(&count.to_be_bytes());
                response.unknown_tagged_fields.insert(REDRIVE_TAG, count);
            }
            Ok(response)
        }
        other => Err(failure(&other)),
    }
}
