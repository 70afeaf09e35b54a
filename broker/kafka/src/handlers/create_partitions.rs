//! `CreatePartitions` (key 37), versions 0-3: adds partitions to existing topics.
//!
//! Each topic succeeds or fails on its own (`ReplicationControlManager.createPartitions`). The response is
//! sent once the records are committed, and the partitions exist on this node and have leaders.
//! `validate_only` runs all checks without adding partitions. A timeout ends the wait, not the change; if the
//! timeout is not positive, nothing is changed. A name that occurs more than once in the request gets one
//! result, which comes before the others (`ControllerApis.createPartitions`). More than 10,000 partitions in
//! a request are `UNKNOWN_SERVER_ERROR`, as in Kafka.

use std::collections::HashSet;

use vltava_metadata::decide::{ControlError, MorePartitions};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use vltava_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use vltava_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use super::control::{message, within};
use super::mutations::{Mutations, existing_partitions};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::CreatePartitions, 0..=3);

pub async fn handle(
    cx: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let topics: Vec<MorePartitions> = request.topics.iter().map(more_partitions).collect();
    let added = |more: &MorePartitions| {
        let has = existing_partitions(&cx.metadata(), Operation::Alter, more.topic.as_str().into());
        let wanted = usize::try_from(more.count).unwrap_or(0);
        has.filter(|_| !request.validate_only).map_or(0, |has| wanted.saturating_sub(has))
    };
    let (mutations, topics) = Mutations::admit(cx, topics, added);
    let change = cx.access.clone().create_partitions(topics, request.validate_only);
    let late = || vec![Err(ControlError::TimedOut); request.topics.len()];
    let results = mutations.settle(within(request.timeout_ms, change).await.unwrap_or_else(late));
    let mut responses = Vec::with_capacity(results.len());
    let mut others = Vec::with_capacity(results.len());
    let mut seen = HashSet::new();
    for (topic, result) in request.topics.iter().zip(results) {
        if !seen.insert(&topic.name) {
            continue;
        }
        let response = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        match result {
            Ok(()) => others.push(response.with_error_message(None)),
            Err(error) => {
                cx.count(error.code());
                // Kafka returns no message for an unknown topic.
                let text = match &error {
                    ControlError::UnknownName(_) => None,
                    other => message(other),
                };
                let response =
                    response.with_error_code(error.code().code()).with_error_message(text);
                match error {
                    ControlError::Duplicate(_) => responses.push(response),
                    _ => others.push(response),
                }
            }
        }
    }
    responses.append(&mut others);
    CreatePartitionsResponse::default().with_results(responses)
}

/// Converts a topic of the request for the controller. Everything is copied out of the frame.
fn more_partitions(topic: &CreatePartitionsTopic) -> MorePartitions {
    let nodes = |assignment: &CreatePartitionsAssignment| {
        assignment.broker_ids.iter().map(|id| NodeId(id.0)).collect()
    };
    MorePartitions {
        topic: topic.name.to_string(),
        count: topic.count,
        assignments: topic.assignments.as_ref().map(|all| all.iter().map(nodes).collect()),
        is_by_pipeline: false,
    }
}
