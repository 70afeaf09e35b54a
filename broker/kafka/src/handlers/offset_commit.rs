//! `OffsetCommit` (key 8), versions 2-10: commits a group's offsets.
//!
//! The order of commits is fixed when the coordinator handles the request. The response waits until the batch
//! with all the offsets is committed, for at most `offsets.commit.timeout.ms`; the next requests may start
//! meanwhile. Topic ids replace names from version 10. A topic or partition that does not exist gets its own
//! error, and the other offsets are still committed (`KafkaApis.handleOffsetCommitRequest`).

use std::time::Duration;

use vltava_access::{Action, Change};
use vltava_coordinator::group::ids::Text;
use vltava_coordinator::group::request::{ByTopic, OffsetToCommit};
use vltava_coordinator::group::{GroupRequest, GroupResponse, request};
use vltava_metadata::security::{Operation, TopicKey};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use vltava_protocol::messages::by_topic_id::{AnyOffsetCommit, TOPIC_IDS_FROM};
use vltava_protocol::messages::extensions::RESTART_MEMBERS_TAG;
use vltava_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use vltava_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use vltava_protocol::messages::{OffsetCommitResponse, TopicName};

use super::groups::{Outcomes, any_succeeded, copied, failure, listed, park, text};
use crate::connection::Stage;
use crate::context::{ENTRY_BYTES, RequestContext};

/// Key and versions.
pub const API: Api = Api::new(ApiKey::OffsetCommit, 2..=10);

/// Last version with a retention time (KIP-211).
const RETENTION_UNTIL: i16 = 4;
/// First version in which `GROUP_ID_NOT_FOUND` may be returned.
const GROUP_ID_NOT_FOUND_FROM: i16 = 9;
/// The estimated size of an offset in the log, without its metadata.
const OFFSET_BYTES: usize = 128;

/// The fields of a requested topic that the response repeats.
pub(super) struct RequestedTopic {
    name: TopicName,
    id: uuid::Uuid,
    partitions: Vec<i32>,
}

pub async fn start(cx: RequestContext, request: AnyOffsetCommit) -> Stage {
    let AnyOffsetCommit(request) = request;
    let partitions: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    cx.wait_for_group_capacity(&request.group_id, partitions * OFFSET_BYTES).await;
    let asked: Vec<RequestedTopic> = request.topics.iter().map(RequestedTopic::new).collect();
    // A commit from outside the group is how tools reset its offsets.
    let describe = || Action::new("offsets.set", "group", request.group_id.as_str()).routine();
    let is_reset = request.generation_id_or_member_epoch < 0 && cx.is_audited();
    let mut change = is_reset.then(|| cx.begin(describe));
    let access = change.as_deref().unwrap_or(&cx.access);
    let group = access.group(Operation::Read, &request.group_id);
    let (outcomes, topics) = match &group {
        Ok(_) => sort(&cx, &request.topics, cx.api_version),
        Err(code) => {
            (Outcomes::rejected(asked.iter().map(|it| it.partitions.len()), *code), vec![])
        }
    };
    if topics.is_empty() {
        let codes = outcomes.merge(Vec::new());
        finish(change, &codes);
        let response = encode(&cx, asked, codes);
        return Stage::Done(cx.reply(&response));
    }
    let offsets =
        change.is_some().then(|| Action::list(listed(&topics, |it| format!("={}", it.offset))));
    let retention = (cx.api_version <= RETENTION_UNTIL).then_some(request.retention_time_ms);
    let commit = request::OffsetCommitRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: copied(request.group_instance_id.as_ref()),
        generation: request.generation_id_or_member_epoch,
        // -1 stands for the broker's retention.
        retention_ms: retention.filter(|&ms| ms != -1),
        knows_group_id_not_found: cx.api_version >= GROUP_ID_NOT_FOUND_FROM,
        restarts_members: request.unknown_tagged_fields.contains_key(&RESTART_MEMBERS_TAG),
        topics,
    };
    let response = group.and_then(|group| group.submit(GroupRequest::OffsetCommit(commit)));
    if let Some(change) = &mut change {
        change.add("offsets", || offsets);
    }
    let timeout = u64::try_from(cx.config().offsets_commit_timeout_ms).unwrap_or(0);
    let timeout = Duration::from_millis(timeout);
    let names: usize = asked.iter().map(|it| 1 + it.name.len() / ENTRY_BYTES).sum();
    let charged = cx.charge_entries(names + partitions);
    park(cx, response, timeout, move |cx, response| {
        drop(charged);
        let codes = match response {
            GroupResponse::OffsetCommit(results) => outcomes.merge(results),
            other => outcomes.fail(failure(&other)),
        };
        finish(change, &codes);
        encode(cx, asked, codes)
    })
}

fn finish(change: Option<Change>, codes: &[Vec<ErrorCode>]) {
    if let Some(change) = change {
        change.finish(any_succeeded(codes.iter().flatten().copied()));
    }
}

/// Separates the partitions that the shard must decide from those that already have an error.
pub(super) fn sort(
    cx: &RequestContext,
    asked: &[OffsetCommitRequestTopic],
    version: i16,
) -> (Outcomes, Vec<ByTopic<OffsetToCommit>>) {
    let metadata = cx.metadata();
    let mut outcomes = Outcomes::new();
    let mut topics = Vec::new();
    for topic in asked {
        let key = if version >= TOPIC_IDS_FROM {
            TopicKey::Id(TopicId(topic.topic_id))
        } else {
            TopicKey::Name(&topic.name)
        };
        match metadata.topic(Operation::Read, key) {
            Ok(known) => {
                let mut partitions = Vec::with_capacity(topic.partitions.len());
                let mut codes = Vec::with_capacity(topic.partitions.len());
                for partition in &topic.partitions {
                    let index = PartitionIndex(partition.partition_index);
                    if known.partition(index).is_none() {
                        codes.push(Some(ErrorCode::UnknownTopicOrPartition));
                        continue;
                    }
                    codes.push(None);
                    let metadata = partition.committed_metadata.as_deref().unwrap_or("");
                    let offset = OffsetToCommit {
                        offset: Offset(partition.committed_offset),
                        leader_epoch: LeaderEpoch(partition.committed_leader_epoch),
                        metadata: Text::from(metadata),
                        log_start_offset: cx.log_start_offset(known, index),
                    };
                    partitions.push((index, offset));
                }
                outcomes.push(codes);
                if !partitions.is_empty() {
                    let name = known.name.clone();
                    let topic_id = known.id;
                    topics.push(ByTopic { name, topic_id, partitions });
                }
            }
            Err(code) => outcomes.push(vec![Some(code); topic.partitions.len()]),
        }
    }
    (outcomes, topics)
}

pub(super) fn encode(
    cx: &RequestContext,
    asked: Vec<RequestedTopic>,
    codes: Vec<Vec<ErrorCode>>,
) -> OffsetCommitResponse {
    let topics = asked.into_iter().zip(codes).map(|(topic, codes)| {
        let partitions = topic.partitions.into_iter().zip(codes).map(|(index, code)| {
            cx.count(code);
            OffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code.code())
        });
        OffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
            .with_topic_id(topic.id)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

impl RequestedTopic {
    /// Copies the strings, so that the frame is not kept in memory while the response waits.
    pub(super) fn new(topic: &OffsetCommitRequestTopic) -> Self {
        Self {
            name: text(&topic.name).into(),
            id: topic.topic_id,
            partitions: topic.partitions.iter().map(|p| p.partition_index).collect(),
        }
    }
}
