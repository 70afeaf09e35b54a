//! `StreamsGroupHeartbeat` (key 88), versions 0-1: a thread of a Kafka Streams application joins its group,
//! reports, gets its tasks and leaves (KIP-1071).
//!
//! A join requires the Describe permission for all topics of its topology. Missing internal topics are
//! created in the background, with the caller's permissions, quotas and limits. A failure appears in the
//! status of later heartbeats, and the coordinator decides when the next attempt is due.

use std::time::Duration;

use vltava_base::resources::Reservation;
use vltava_base::tasks;
use vltava_coordinator::group::response::Rejection;
use vltava_coordinator::group::streams::member::StreamsHeartbeat;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::streams::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TopicInfo,
};

use super::control::within;
use super::create_topics::partitions;
use super::groups::{await_response, client, rejection, short_message};
use super::mutations::{Mutations, may_create};
use crate::context::{ENTRY_BYTES, RequestContext};

/// Key and versions.
pub const API: Api = Api::new(ApiKey::StreamsGroupHeartbeat, 0..=1);

/// How long an attempt waits for the quota of audit events, and then for the controller. Both waits end
/// before the next attempt of its group.
const CREATION_WAIT_MS: u16 = 4_000;
/// The estimated memory of a topic that is being created, with its audit event but without its settings.
const TOPIC_BYTES: usize = 4 << 10;

pub async fn handle(
    cx: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    heartbeat(cx, request).await.unwrap_or_else(|Rejection { error, message }| {
        cx.count(error);
        StreamsGroupHeartbeatResponse {
            error_code: error.code(),
            error_message: Some(short_message(&message)),
            ..StreamsGroupHeartbeatResponse::default()
        }
    })
}

async fn heartbeat(
    cx: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> Result<StreamsGroupHeartbeatResponse, Rejection> {
    let failed = |error: ErrorCode| Rejection { error, message: error.to_string() };
    let group_id = request.group_id.clone();
    let endpoints_epoch = request.endpoint_information_epoch;
    let group = cx.group(Operation::Read, &group_id).map_err(failed)?;
    let heartbeat = StreamsHeartbeat::new(request, client(cx), group.metadata())?;
    for topic in heartbeat.topology.iter().flat_map(|topology| topology.topics()) {
        cx.topic(Operation::Describe, topic).map_err(|error| Rejection {
            error,
            message: format!("the user lacks the Describe permission for topic {topic}"),
        })?;
    }
    let submitted = group.submit(GroupRequest::StreamsHeartbeat(Box::new(heartbeat)));
    let (mut response, missing) = match await_response(submitted).await {
        GroupResponse::StreamsHeartbeat(response, missing) => (*response, missing),
        other => return Err(rejection(other)),
    };
    if !missing.is_empty() {
        start_creation(cx, group_id, missing);
    }
    // A full backlog does not delay heartbeats, but this table can be large. A later response will have it.
    if response.partitions_by_user_endpoint.is_some()
        && let Some(backlog) = cx.shared.backlogs.of(&cx.access)
        && backlog.is_full()
    {
        backlog.count_delay();
        response.partitions_by_user_endpoint = None;
        response.endpoint_information_epoch = endpoints_epoch;
    }
    Ok(response)
}

/// Starts an attempt to create internal topics. Like any change of the metadata, it outlives its connection.
fn start_creation(cx: &RequestContext, group_id: String, topics: Vec<TopicInfo>) {
    let settings = topics.iter().flat_map(|topic| &topic.topic_configs);
    let bytes = settings.map(|it| ENTRY_BYTES + it.key.len() + it.value.len()).sum::<usize>()
        + topics.len() * TOPIC_BYTES;
    let Ok(memory) = cx.portion(&cx.shared.topic_creations).try_reserve(bytes) else {
        report_failure(cx, &group_id, "too many internal topics are being created".to_owned());
        return;
    };
    let cx = cx.clone();
    let topics = topics.into_iter().map(new_topic).collect();
    tasks::spawn(async move {
        if let Err(reason) = create(&cx, topics, memory).await {
            report_failure(&cx, &group_id, reason);
        }
    });
}

/// Creates as many topics as possible. The error describes the first one that is still missing.
async fn create(
    cx: &RequestContext,
    topics: Vec<NewTopic>,
    memory: Reservation,
) -> Result<(), String> {
    let mut access = cx.access.clone();
    let wait = Duration::from_millis(CREATION_WAIT_MS.into());
    if tokio::time::timeout(wait, access.admit_changes()).await.is_err() {
        return Err("the user has reached a limit of the audit log".to_owned());
    }
    let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
    let (mutations, topics) = Mutations::admit(cx, topics, |topic| partitions(cx, topic));
    let creation = async move {
        // The creation continues after a timeout.
        let _memory = memory;
        access.create_topics(topics, false).await
    };
    let results = within(CREATION_WAIT_MS.into(), creation).await;
    let results = results.unwrap_or_else(|| vec![Err(ControlError::TimedOut); names.len()]);
    for (name, result) in names.iter().zip(mutations.without_wait().settle(results)) {
        match result {
            Ok(_) | Err(ControlError::Exists(_)) => {}
            Err(_) if !may_create(&cx.metadata(), name) => {
                return Err(format!("the user lacks the Create permission for topic {name}"));
            }
            Err(error) => return Err(format!("{name} ({error})")),
        }
    }
    Ok(())
}

fn report_failure(cx: &RequestContext, group_id: &str, reason: String) {
    let request = GroupRequest::StreamsTopicsFailed(reason);
    // If this fails, the next heartbeat gets the same error, and a new coordinator makes its own attempt.
    drop(cx.group(Operation::Read, group_id).and_then(|group| group.submit(request)));
}

fn new_topic(topic: TopicInfo) -> NewTopic {
    NewTopic {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor: match topic.replication_factor {
            0 => -1,
            factor => factor.into(),
        },
        assignments: Vec::new(),
        configs: topic.topic_configs.into_iter().map(|it| (it.key, Some(it.value))).collect(),
    }
}
