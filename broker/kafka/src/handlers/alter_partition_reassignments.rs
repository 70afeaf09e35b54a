//! `AlterPartitionReassignments` (key 45), versions 0-1: moves partitions to other nodes (KIP-455).
//!
//! The response is sent once the move has started; `ListPartitionReassignments` shows when it is complete. A
//! null replica list cancels a move. The number of replicas may only change if the client allows it (version
//! 1, KIP-860).

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::{ControlError, Reassignment};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{NodeId, PartitionIndex};
use vltava_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use vltava_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use vltava_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, StrBytes,
};

use super::control::within;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AlterPartitionReassignments, 0..=1);

pub async fn handle(
    cx: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let metadata = cx.metadata();
    let image = match metadata.image(Operation::Alter, Resource::Cluster) {
        Ok(image) => image,
        Err(code) => {
            cx.count(code);
            return AlterPartitionReassignmentsResponse::default().with_error_code(code.code());
        }
    };
    let mut wanted = Vec::new();
    let mut rejected = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let has_other_number = !request.allow_replication_factor_change
                && changes_number(image, &topic.name, partition);
            rejected.push(has_other_number);
            if !has_other_number {
                wanted.push(reassignment(&topic.name, partition));
            }
        }
    }
    let count = wanted.len();
    let moving = within(request.timeout_ms, cx.access.clone().reassign(wanted)).await;
    let mut results =
        moving.unwrap_or_else(|| vec![Err(ControlError::TimedOut); count]).into_iter();
    let mut rejected = rejected.into_iter();
    let mut response_to = |partition: &ReassignablePartition| {
        let (code, text) = if rejected.next().unwrap_or_default() {
            let text = "The replication factor is changed and the request does not allow it.";
            (ErrorCode::InvalidReplicationFactor, Some(text.to_owned()))
        } else {
            match results.next().expect("each move has a result") {
                Ok(()) => (ErrorCode::None, None),
                Err(error) => (error.code(), error.message()),
            }
        };
        cx.count(code);
        ReassignablePartitionResponse::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(code.code())
            .with_error_message(text.map(StrBytes::from_string))
    };
    let topics = request.topics.iter().map(|topic| {
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(topic.partitions.iter().map(&mut response_to).collect())
    });
    AlterPartitionReassignmentsResponse::default()
        .with_responses(topics.collect())
        .with_error_message(None)
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
}

fn reassignment(topic: &str, partition: &ReassignablePartition) -> Reassignment {
    let nodes = partition.replicas.as_ref();
    Reassignment {
        topic: topic.to_owned(),
        partition: PartitionIndex(partition.partition_index),
        nodes: nodes.map(|nodes| nodes.iter().map(|node| NodeId(node.0)).collect()),
        is_manual: true,
    }
}

fn changes_number(image: &MetadataImage, topic: &str, partition: &ReassignablePartition) -> bool {
    let known = image.topic(topic);
    let known = known.and_then(|it| it.partition(PartitionIndex(partition.partition_index)));
    match (known, &partition.replicas) {
        (Some(known), Some(wanted)) => {
            ![known.target.len(), known.replication_factor].contains(&wanted.len())
        }
        _ => false,
    }
}
