//! `DescribeProducers` (key 61), version 0: the active idempotent producers of partitions (KIP-664).
//!
//! Every replica responds from its own log, so a follower may lag behind the leader.
//!
//! The epoch, the last sequence number and the time of the last batch are those that the replica uses
//! to validate sequence numbers. A producer is listed until it expires. The coordinator epoch is that of the
//! last transaction, and the start offset that of the open one, or −1. An invalid topic name or an unknown
//! topic is an error for all its partitions, and the name is checked first
//! (`KafkaApis.handleDescribeProducersRequest`).
//!
//! Unlike in Kafka 4.3, a partition that is requested twice is returned once. Its number takes four bytes in
//! the request, but a line per producer in the response.

use std::collections::HashSet;

use vltava_metadata::decide::ControlError;
use vltava_metadata::security::Operation;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicName};
use vltava_protocol::messages::describe_producers_request::TopicRequest;
use vltava_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use vltava_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, StrBytes};
use vltava_storage::producers;

use crate::connection::CloseCause;
use crate::context::RequestContext;
use crate::context::response_budget::ResponseBudget;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeProducers, 0..=0);

/// The producer has not ended a transaction.
const NO_COORDINATOR: i32 = -1;

pub async fn handle(
    cx: &RequestContext,
    request: DescribeProducersRequest,
) -> Result<DescribeProducersResponse, CloseCause> {
    let mut budget = cx.response_budget();
    let mut seen = HashSet::new();
    let topics = request.topics.iter().map(|topic| {
        let fresh = |index: &&i32| seen.insert((&*topic.name, **index));
        let partitions = topic.partition_indexes.iter().filter(fresh).copied().collect();
        topic_response(cx, topic, partitions, &mut budget)
    });
    let topics = topics.collect::<Result<_, _>>()?;
    Ok(DescribeProducersResponse::default().with_topics(topics))
}

fn topic_response(
    cx: &RequestContext,
    asked: &TopicRequest,
    partitions: Vec<i32>,
    budget: &mut ResponseBudget,
) -> Result<TopicResponse, CloseCause> {
    let name = asked.name.as_str();
    let rejection = match (cx.metadata().topic(Operation::Read, name), TopicName::validate(name)) {
        (Ok(_), _) => None,
        (Err(ErrorCode::UnknownTopicOrPartition), Err(error)) => {
            Some(ControlError::name(name, error))
        }
        (Err(ErrorCode::UnknownTopicOrPartition), Ok(())) => {
            Some(ControlError::UnknownName(name.to_owned()))
        }
        (Err(code), _) => Some(ControlError::Denied(code)),
    };
    let response_to = |index: i32| {
        let response =
            PartitionResponse::default().with_partition_index(index).with_error_message(None);
        if let Some(rejection) = &rejection {
            cx.count(rejection.code());
            return response
                .with_error_code(rejection.code().code())
                .with_error_message(Some(StrBytes::from_string(rejection.to_string())));
        }
        match producers(cx, name, PartitionIndex(index)) {
            Ok(producers) => {
                response.with_active_producers(producers.iter().map(on_the_wire).collect())
            }
            Err(code) => {
                cx.count(code);
                response.with_error_code(code.code())
            }
        }
    };
    let partitions = partitions.into_iter().map(|index| budget.take(response_to(index)));
    let partitions = partitions.collect::<Result<_, _>>()?;
    Ok(TopicResponse::default().with_name(asked.name.clone()).with_partitions(partitions))
}

fn producers(
    cx: &RequestContext,
    topic: &str,
    partition: PartitionIndex,
) -> Result<Vec<producers::ProducerState>, ErrorCode> {
    let partition = cx.topic(Operation::Read, topic)?.partition(partition)?;
    match partition.leadership().check(LeaderEpoch::NONE) {
        Ok(()) | Err(ErrorCode::NotLeaderOrFollower) => Ok(partition.producers()),
        Err(code) => Err(code),
    }
}

fn on_the_wire(state: &producers::ProducerState) -> ProducerState {
    ProducerState::default()
        .with_producer_id(state.producer.into())
        .with_producer_epoch(state.epoch.0.into())
        .with_last_sequence(state.last_sequence.0)
        .with_last_timestamp(state.last_timestamp.0)
        .with_coordinator_epoch(state.ended.map_or(NO_COORDINATOR, |it| it.coordinator_epoch))
        .with_current_txn_start_offset(state.transaction.unwrap_or(Offset::NONE).0)
}
