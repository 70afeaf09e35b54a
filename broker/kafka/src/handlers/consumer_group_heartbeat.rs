//! `ConsumerGroupHeartbeat` (key 68), versions 0-1: a member of a consumer group joins, reports, gets its
//! partitions and leaves (KIP-848).
//!
//! From version 1, clients choose their member id (KIP-1082). Every topic that the client names requires the
//! permission to describe it; its regular expression matches only such topics.

use std::collections::BTreeSet;

use vltava_access::Group;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::request::ModernHeartbeat;
use vltava_coordinator::group::response::{HeartbeatResponse, Rejection};
use vltava_coordinator::group::{GroupRequest, GroupResponse, assignment};
use vltava_coordinator::patterns::PatternError;
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId, TopicName};
use vltava_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use vltava_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::groups::{await_response, client, copied, rejection, text};
use super::patterns;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ConsumerGroupHeartbeat, 0..=1);

/// First version in which the client chooses its member id.
const OWN_ID_FROM: i16 = 1;
/// How often topics may change while patterns are matched.
const ATTEMPTS: usize = 5;

pub async fn handle(
    cx: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    match heartbeat(cx, &request).await {
        Ok(response) => encode(&response),
        Err(Rejection { error, message }) => {
            cx.count(error);
            ConsumerGroupHeartbeatResponse::default()
                .with_error_code(error.code())
                .with_error_message(Some(text(&message)))
        }
    }
}

async fn heartbeat(
    cx: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<HeartbeatResponse, Rejection> {
    let reject = |error: ErrorCode, message: String| Rejection { error, message };
    let failed = |error: ErrorCode| reject(error, error.to_string());
    if cx.api_version >= OWN_ID_FROM && request.member_id.is_empty() {
        return Err(reject(ErrorCode::InvalidRequest, "MemberId can't be empty.".into()));
    }
    let group = cx.group(Operation::Read, &request.group_id).map_err(failed)?;
    for topic in request.subscribed_topic_names.iter().flatten() {
        cx.topic(Operation::Describe, topic.as_str()).map_err(failed)?;
    }
    let own = request.subscribed_topic_regex.as_deref().filter(|it| !it.is_empty());
    if let Some(regex) = own {
        patterns::compile(cx, regex).await.map_err(|error| invalid(regex, &error))?;
    }
    let mut heartbeat = decode(cx, request, &group);
    for _ in 0..ATTEMPTS {
        let submitted = group.submit(GroupRequest::ModernHeartbeat(Box::new(heartbeat.clone())));
        match await_response(submitted).await {
            GroupResponse::ModernHeartbeat(response) => return Ok(response),
            GroupResponse::ResolvePatterns(unresolved) => {
                heartbeat.metadata = group.metadata();
                heartbeat.resolved.clear();
                for pattern in unresolved {
                    let topics = match matching(cx, &pattern).await {
                        Ok(topics) => topics,
                        Err(error) if own == Some(&*pattern) => {
                            return Err(invalid(&pattern, &error));
                        }
                        // It was accepted with other topics, or by another version of the broker.
                        Err(error) => {
                            let group = request.group_id.as_str();
                            tracing::warn!(group, %pattern, %error, "cannot match the pattern of a member");
                            BTreeSet::new()
                        }
                    };
                    heartbeat.resolved.push((pattern, topics));
                }
            }
            other => return Err(rejection(other)),
        }
    }
    Err(failed(ErrorCode::CoordinatorNotAvailable))
}

fn invalid(regex: &str, error: &PatternError) -> Rejection {
    let regex = if matches!(error, PatternError::TooLong(_)) { "…" } else { regex };
    let message =
        format!("SubscribedTopicRegex `{regex}` is not a valid regular expression: {error}.");
    Rejection { error: ErrorCode::InvalidRegularExpression, message }
}

/// The topics that a pattern matches and the client may describe.
async fn matching(cx: &RequestContext, pattern: &str) -> Result<BTreeSet<TopicName>, PatternError> {
    let pattern = patterns::compile(cx, pattern).await?;
    let metadata = cx.metadata();
    let topics = metadata.topics(Operation::Describe).filter(|topic| !topic.kind().is_internal());
    let names = topics.map(|topic| (topic.name.clone(), ())).collect();
    Ok(patterns::matching(cx, pattern, names).await?.into_iter().map(|(name, ())| name).collect())
}

fn decode(
    cx: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
    group: &Group<'_>,
) -> ModernHeartbeat {
    let topics = request.subscribed_topic_names.as_ref();
    let owned = request.topic_partitions.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            let id = TopicId(topic.topic_id);
            topic.partitions.iter().map(move |index| (id, PartitionIndex(*index)))
        });
        partitions.collect()
    });
    ModernHeartbeat {
        kind: Kind::Consumer,
        member_id: request.member_id.as_str().into(),
        epoch: request.member_epoch,
        instance_id: copied(request.instance_id.as_ref()),
        rack: copied(request.rack_id.as_ref()),
        client: client(cx),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|&ms| ms != -1),
        topics: topics.map(|topics| topics.iter().map(TopicName::from).collect()),
        pattern: copied(request.subscribed_topic_regex.as_ref()),
        assignor: copied(request.server_assignor.as_ref()),
        owned,
        resolved: Vec::new(),
        metadata: group.metadata(),
    }
}

fn encode(response: &HeartbeatResponse) -> ConsumerGroupHeartbeatResponse {
    let assignment = response.assignment.as_ref().map(|partitions| {
        let topics = assignment::by_topic(partitions).into_iter().map(|(topic, partitions)| {
            TopicPartitions::default().with_topic_id(topic.0).with_partitions(partitions)
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(text(&response.member_id)))
        .with_member_epoch(response.epoch)
        .with_heartbeat_interval_ms(response.interval_ms)
        .with_assignment(assignment)
}
