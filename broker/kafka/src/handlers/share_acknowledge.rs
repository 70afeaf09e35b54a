//! `ShareAcknowledge` (key 79), versions 1-2: a member of a share group says what became of its records
//! (KIP-932).

use std::collections::HashMap;

use vltava_coordinator::group::share::request::Acknowledgement;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId};
use vltava_protocol::messages::share::{AnyShareAcknowledge, encode_share_acknowledge};
use vltava_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, PartitionData, ShareAcknowledgeTopicResponse,
};
use vltava_protocol::messages::{ResponseFrame, ShareAcknowledgeRequest, ShareAcknowledgeResponse};

use super::groups::text;
use super::share_fetch::share::{Asked, Share};
use crate::connection::Reply;
use crate::context::RequestContext;
use crate::sessions::share::{EPOCH_FINAL, EPOCH_INITIAL};

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ShareAcknowledge, 1..=2);

pub async fn handle(
    cx: &RequestContext,
    AnyShareAcknowledge(request): AnyShareAcknowledge,
) -> Reply {
    let (response, lock_ms) = acknowledge(cx, &request).await.unwrap_or_else(|code| {
        cx.count(code);
        let refused = ShareAcknowledgeResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(code.name())));
        (refused, 0)
    });
    let frame = encode_share_acknowledge(cx.correlation_id, cx.api_version, &response, lock_ms);
    cx.reply_encoded(frame.map(ResponseFrame::into_frame_of))
}

async fn acknowledge(
    cx: &RequestContext,
    request: &ShareAcknowledgeRequest,
) -> Result<(ShareAcknowledgeResponse, i32), ErrorCode> {
    let share = Share::open(cx, request.group_id.as_ref(), request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    if epoch == EPOCH_INITIAL {
        return Err(ErrorCode::InvalidShareSessionEpoch);
    }
    let mut session = share.take_session(epoch)?;
    let mut acknowledgements = HashMap::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let words = partition.acknowledgement_batches.iter().map(|batch| Acknowledgement {
                first: batch.first_offset,
                last: batch.last_offset,
                types: batch.acknowledge_types.clone(),
            });
            let key = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            acknowledgements.insert(key, words.collect());
        }
    }
    let served = share.targets(&session, &mut acknowledgements);
    let asked = Asked {
        records_max: 0,
        gives_back: epoch == EPOCH_FINAL,
        acknowledgements,
        unsent: HashMap::new(),
    };
    let answer = share.ask(&mut session, &served, asked).await?;
    if epoch != EPOCH_FINAL {
        share.keep_session(session);
    }
    let result = |topic: uuid::Uuid, index: i32| {
        let mut answered = served.iter().zip(&answer.partitions);
        let found = answered.find(|(it, _)| it.is(topic, index));
        match found {
            Some((served, _)) if served.refused.is_some() => served.refused,
            Some((_, answer)) if answer.is_acknowledged => None,
            _ => Some(ErrorCode::InvalidRecordState),
        }
    };
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let code = result(topic.topic_id, index).unwrap_or(ErrorCode::None);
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
    Ok((ShareAcknowledgeResponse::default().with_responses(topics.collect()), answer.lock_ms))
}
