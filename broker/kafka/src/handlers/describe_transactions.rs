//! `DescribeTransactions` (key 65), version 0: the state of transactional ids (KIP-664).
//!
//! Only the coordinator of an id responds. Partitions of topics that the client may not describe are left
//! out. Unlike in Kafka 4.3, an id that is requested twice is returned once.

use std::collections::BTreeMap;

use vltava_coordinator::transaction::records;
use vltava_coordinator::transaction::records::TransactionMetadata;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use vltava_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, StrBytes, TransactionalId,
};

use super::limits::once_each;
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeTransactions, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: DescribeTransactionsRequest,
) -> Result<DescribeTransactionsResponse, CloseCause> {
    let describe = |id: &TransactionalId| {
        let state = TransactionState::default().with_transactional_id(id.clone());
        match find(cx, id) {
            Ok(metadata) => on_the_wire(cx, state, &metadata),
            Err(code) => {
                cx.count(code);
                state.with_error_code(code.code())
            }
        }
    };
    let mut budget = cx.response_budget();
    let ids = once_each(request.transactional_ids);
    let states = ids.iter().map(|id| budget.take(describe(id))).collect::<Result<_, _>>()?;
    Ok(DescribeTransactionsResponse::default().with_transaction_states(states))
}

fn find(cx: &RequestContext, id: &str) -> Result<TransactionMetadata, ErrorCode> {
    let transaction = cx.transaction(Operation::Describe, id)?;
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    transaction.state()?.ok_or(ErrorCode::TransactionalIdNotFound)
}

fn on_the_wire(
    cx: &RequestContext,
    state: TransactionState,
    metadata: &TransactionMetadata,
) -> TransactionState {
    let permissions = cx.metadata();
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for partition in &metadata.partitions {
        let name = partition.topic.as_str();
        if permissions.may(Operation::Describe, Resource::Topic(name.into())) {
            topics.entry(name).or_default().push(partition.partition.0);
        }
    }
    let topic = |(name, partitions): (&str, Vec<i32>)| {
        let name = StrBytes::from_string(name.to_owned()).into();
        TopicData::default().with_topic(name).with_partitions(partitions)
    };
    let is_new = metadata.state == records::TransactionState::Empty;
    let started = if is_new { Timestamp::NONE } else { metadata.started };
    state
        .with_transaction_state(StrBytes::from_static_str(metadata.state.name()))
        .with_transaction_timeout_ms(metadata.timeout_ms)
        .with_transaction_start_time_ms(started.0)
        .with_producer_id(metadata.producer_id.into())
        .with_producer_epoch(metadata.producer_epoch.0)
        .with_topics(topics.into_iter().map(topic).collect())
}
