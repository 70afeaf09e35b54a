//! `WriteTxnMarkers` (key 27), version 1: ends transactions on behalf of an operator.
//!
//! Kafka's brokers use it among themselves, ours do not. Operators use it to abort a transaction that no
//! coordinator knows any more (`kafka-transactions.sh abort`, KIP-664). Such a marker names no transaction,
//! so it ends whatever the producer has open, after Kafka's checks: `INVALID_PRODUCER_EPOCH` for an older
//! epoch, and `TRANSACTION_COORDINATOR_FENCED` for an older coordinator. Version 2 adds a field that only
//! Kafka's coordinators set (KIP-1228), and is not served.

use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, ProducerEpoch};
use vltava_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use vltava_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use vltava_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use vltava_protocol::record::TransactionResult;
use vltava_replication::replica::TransactionEnd;

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::WriteTxnMarkers, 1..=1);

pub async fn handle(
    cx: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut markers = Vec::with_capacity(request.markers.len());
    for marker in &request.markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            topics.push(write(cx, marker, topic).await);
        }
        let result = WritableTxnMarkerResult::default().with_producer_id(marker.producer_id);
        markers.push(result.with_topics(topics));
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}

async fn write(
    cx: &RequestContext,
    marker: &WritableTxnMarker,
    topic: &WritableTxnMarkerTopic,
) -> WritableTxnMarkerTopicResult {
    let is_commit = marker.transaction_result;
    let end = TransactionEnd {
        producer: marker.producer_id.into(),
        epoch: ProducerEpoch(marker.producer_epoch),
        result: if is_commit { TransactionResult::Commit } else { TransactionResult::Abort },
        started: None,
        coordinator_epoch: marker.coordinator_epoch,
        first_offset: None,
    };
    let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
    for index in &topic.partition_indexes {
        let ended = cx.end_transaction(&topic.name, PartitionIndex(*index), &end).await;
        let code = ended.err().unwrap_or(ErrorCode::None);
        cx.count(code);
        let result = WritableTxnMarkerPartitionResult::default().with_partition_index(*index);
        partitions.push(result.with_error_code(code.code()));
    }
    WritableTxnMarkerTopicResult::default()
        .with_name(topic.name.clone())
        .with_partitions(partitions)
}
