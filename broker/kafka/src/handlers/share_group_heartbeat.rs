//! `ShareGroupHeartbeat` (key 76), version 1: a member of a share group joins, gets its partitions and leaves
//! (KIP-932).

use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::request::ModernHeartbeat;
use vltava_coordinator::group::response::{HeartbeatResponse, Rejection};
use vltava_coordinator::group::{GroupRequest, GroupResponse, assignment};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::TopicName;
use vltava_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use vltava_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::groups::{await_response, client, copied, rejection, text};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ShareGroupHeartbeat, 1..=1);

pub async fn handle(
    cx: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    match heartbeat(cx, &request).await {
        Ok(response) => encode(&response),
        Err(Rejection { error, message }) => {
            cx.count(error);
            ShareGroupHeartbeatResponse::default()
                .with_error_code(error.code())
                .with_error_message(Some(text(&message)))
        }
    }
}

async fn heartbeat(
    cx: &RequestContext,
    request: &ShareGroupHeartbeatRequest,
) -> Result<HeartbeatResponse, Rejection> {
    let failed = |error: ErrorCode| Rejection { error, message: error.to_string() };
    let group = cx.group(Operation::Read, &request.group_id).map_err(failed)?;
    for topic in request.subscribed_topic_names.iter().flatten() {
        cx.topic(Operation::Describe, topic.as_str()).map_err(failed)?;
    }
    let topics = request.subscribed_topic_names.as_ref();
    let heartbeat = ModernHeartbeat {
        kind: Kind::Share,
        member_id: request.member_id.as_str().into(),
        epoch: request.member_epoch,
        instance_id: None,
        rack: copied(request.rack_id.as_ref()),
        client: client(cx),
        rebalance_timeout_ms: None,
        topics: topics.map(|topics| topics.iter().map(TopicName::from).collect()),
        pattern: None,
        assignor: None,
        owned: None,
        resolved: Vec::new(),
        metadata: group.metadata(),
    };
    match await_response(group.submit(GroupRequest::ModernHeartbeat(Box::new(heartbeat)))).await {
        GroupResponse::ModernHeartbeat(response) => Ok(response),
        other => Err(rejection(other)),
    }
}

fn encode(response: &HeartbeatResponse) -> ShareGroupHeartbeatResponse {
    let assignment = response.assignment.as_ref().map(|partitions| {
        let topics = assignment::by_topic(partitions).into_iter().map(|(topic, partitions)| {
            TopicPartitions::default().with_topic_id(topic.0).with_partitions(partitions)
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(text(&response.member_id)))
        .with_member_epoch(response.epoch)
        .with_heartbeat_interval_ms(response.interval_ms)
        .with_assignment(assignment)
}
