//! `ShareAcknowledge` (key 79), versions 1-2: a member of a share group acknowledges records (KIP-932).

use std::collections::HashMap;

use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId};
use vltava_protocol::messages::share::AnyShareAcknowledge;
use vltava_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, PartitionData, ShareAcknowledgeTopicResponse,
};
use vltava_protocol::messages::{
    ResponseFrame, ShareAcknowledgeRequest, ShareAcknowledgeResponse, encode_response,
};

use super::groups::text;
use super::share_fetch::member::{Acknowledgements, Intent, ShareMember, Target};
use crate::connection::Reply;
use crate::context::RequestContext;
use crate::sessions::share::{EPOCH_FINAL, EPOCH_INITIAL};

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ShareAcknowledge, 1..=2);

pub async fn handle(
    cx: &RequestContext,
    AnyShareAcknowledge(request): AnyShareAcknowledge,
) -> Reply {
    let response = acknowledge(cx, &request).await.unwrap_or_else(|code| {
        cx.count(code);
        ShareAcknowledgeResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(code.name())))
    });
    let frame = encode_response(cx.correlation_id, cx.api, cx.api_version, &response);
    cx.reply_encoded(frame.map(ResponseFrame::into_frame_of))
}

async fn acknowledge(
    cx: &RequestContext,
    request: &ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, ErrorCode> {
    let member = ShareMember::new(cx, request.group_id.as_ref(), request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    if epoch == EPOCH_INITIAL {
        return Err(ErrorCode::InvalidShareSessionEpoch);
    }
    let mut session = member.take_session(epoch)?;
    let mut acknowledgements = Acknowledgements::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            let id = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            acknowledgements.insert(id, member.parse_acknowledgements(batches));
        }
    }
    let mut targets = member.targets(&session, acknowledgements);
    let intent = if epoch == EPOCH_FINAL { Intent::Close } else { Intent::AcknowledgeOnly };
    let response = member.send(&mut session, &mut targets, intent).await?;
    if epoch != EPOCH_FINAL {
        member.keep_session(session);
    }
    let results = targets.iter().zip(&response.partitions);
    let results: HashMap<_, _> = results.map(|result| (result.0.id, result)).collect();
    let error_of = |id| match results.get(&id) {
        Some((Target { acknowledge_error: Some(code), .. }, _)) => *code,
        Some((_, result)) if result.is_acknowledged => ErrorCode::None,
        _ => ErrorCode::InvalidRecordState,
    };
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let code = error_of((TopicId(topic.topic_id), PartitionIndex(index)));
            cx.count(code);
            let leader = LeaderIdAndEpoch::default().with_leader_id(-1).with_leader_epoch(-1);
            PartitionData::default()
                .with_partition_index(index)
                .with_error_code(code.code())
                .with_current_leader(leader)
        });
        ShareAcknowledgeTopicResponse::default()
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    });
    Ok(ShareAcknowledgeResponse::default()
        .with_acquisition_lock_timeout_ms(response.lock_ms)
        .with_responses(topics.collect()))
}
