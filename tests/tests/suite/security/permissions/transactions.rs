//! A valid request of every API of transactions. Topic, group and transactional id have the same name.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, DescribeTransactionsRequest, EndTxnRequest,
    FindCoordinatorRequest, GroupId, InitProducerIdRequest, ListTransactionsRequest,
    TransactionalId, TxnOffsetCommitRequest, WriteTxnMarkersRequest,
};
use vltava_tests::harness::{RawClient, Tested, requests};

use super::super::text;

fn id(name: &str) -> TransactionalId {
    TransactionalId(text(name))
}

pub(super) fn find_coordinator(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request =
        FindCoordinatorRequest::default().with_key_type(1).with_coordinator_keys(vec![text(name)]);
    let response = client.call(4, &request)?;
    Ok(response.coordinators.iter().map(|found| found.error_code).collect())
}

pub(super) fn init(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id(name)))
        .with_transaction_timeout_ms(60_000)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    Ok(vec![client.call(4, &request)?.error_code])
}

pub(super) fn add_partitions(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(requests::topic_name(name))
        .with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id(name))
        .with_v3_and_below_topics(vec![topic]);
    let response = client.call(3, &request)?;
    let topics = &response.results_by_topic_v3_and_below;
    let partitions = topics.iter().flat_map(|topic| &topic.results_by_partition);
    Ok(partitions.map(|partition| partition.partition_error_code).collect())
}

pub(super) fn add_offsets(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id(name))
        .with_group_id(GroupId(text(name)));
    Ok(vec![client.call(3, &request)?.error_code])
}

pub(super) fn end(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = EndTxnRequest::default().with_transactional_id(id(name));
    Ok(vec![client.call(3, &request)?.error_code])
}

/// Of a producer that does not exist.
pub(super) fn write_markers(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(requests::topic_name(name))
        .with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default().with_producer_id(999.into()).with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = client.call(1, &request)?;
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let partitions = topics.flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

pub(super) fn commit_offsets(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(name))
        .with_partitions(vec![TxnOffsetCommitRequestPartition::default()]);
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(id(name))
        .with_group_id(GroupId(text(name)))
        .with_topics(vec![topic]);
    let response = client.call(3, &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

pub(super) fn describe(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id(name)]);
    let response = client.call(0, &request)?;
    Ok(response.transaction_states.iter().map(|state| state.error_code).collect())
}

/// An id that one may not see is left out, which counts as its rejection here.
pub(super) fn list(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let response = client.call(0, &ListTransactionsRequest::default())?;
    let mut states = response.transaction_states.iter();
    let is_listed = states.any(|state| *state.transactional_id.0 == *name);
    Ok(vec![response.error_code, if is_listed { 0 } else { 53 }])
}
