//! `AddPartitionsToTxn` (key 24), versions 0-3: adds partitions to a producer's transaction, and starts it if
//! none is open.
//!
//! Clients of the new protocol (KIP-890) do not send it, because Produce adds the partitions. Kafka's brokers
//! use versions 4 and 5 among themselves. If a topic is unknown or not authorized, nothing is added, and the
//! error of all other partitions is `OPERATION_NOT_ATTEMPTED`
//! (`KafkaApis.handleAddPartitionsToTxnRequest`).

use std::collections::BTreeSet;

use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::{Producer, TransactionRequest};
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, ProducerEpoch};
use vltava_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use vltava_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use vltava_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};

use super::transactions::{for_version, partition_of, submit};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AddPartitionsToTxn, 0..=3);

pub async fn handle(
    cx: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let topics = &request.v3_and_below_topics;
    let codes = match add(cx, &request).await {
        Ok(()) => vec![ErrorCode::None; topics.iter().map(|topic| topic.partitions.len()).sum()],
        Err(codes) => codes,
    };
    let mut codes = codes.into_iter();
    let results = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            let code = codes.next().expect("a result for each partition");
            let code = for_version(code, cx.api_version);
            cx.count(code);
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code.code())
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    });
    let results = results.collect();
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results)
}

/// Errors: the code for each partition of the request.
async fn add(
    cx: &RequestContext,
    request: &AddPartitionsToTxnRequest,
) -> Result<(), Vec<ErrorCode>> {
    let topics = &request.v3_and_below_topics;
    let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    let id = &*request.v3_and_below_transactional_id;
    if let Err(code) = cx.metadata().check(Operation::Write, Resource::TransactionalId(id)) {
        return Err(vec![code; count]);
    }
    let found: Vec<_> = topics.iter().flat_map(|topic| find(cx, topic)).collect();
    if found.iter().any(Result::is_err) {
        let code = |found: &Result<_, _>| match found {
            Ok(_) => ErrorCode::OperationNotAttempted,
            Err(code) => *code,
        };
        return Err(found.iter().map(code).collect());
    }
    let partitions: BTreeSet<TransactionPartition> = found.into_iter().flatten().collect();
    let producer = Producer {
        id: request.v3_and_below_producer_id.into(),
        epoch: ProducerEpoch(request.v3_and_below_producer_epoch),
    };
    let connection = cx.connection;
    let add = |_| TransactionRequest::AddPartitions {
        producer,
        partitions: partitions.clone(),
        connection,
    };
    submit(cx, id, add).await.map(drop).map_err(|code| vec![code; count])
}

fn find(
    cx: &RequestContext,
    topic: &AddPartitionsToTxnTopic,
) -> Vec<Result<TransactionPartition, ErrorCode>> {
    let metadata = cx.metadata();
    let known = match TopicKind::of(&topic.name) {
        TopicKind::Data => metadata.topic(Operation::Write, topic.name.as_str()),
        // Even for an admin client, which may write there otherwise.
        _ => Err(ErrorCode::TopicAuthorizationFailed),
    };
    let partition = |index: &i32| {
        let known = known?;
        let index = PartitionIndex(*index);
        known.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        Ok(partition_of(known, index))
    };
    topic.partitions.iter().map(partition).collect()
}
