//! Common to the handlers of transactions: requests to the coordinator on this node.

use std::sync::Arc;

use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::{TransactionRequest, TransactionResponse};
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, ProducerId};

use crate::context::RequestContext;

/// First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn with `PRODUCER_FENCED`.
const FENCED_FROM: i16 = 2;

/// Sends a request to the coordinator, and waits for the response. `request` gets a new producer id if the
/// coordinator needs one.
pub(super) async fn submit(
    cx: &RequestContext,
    id: &str,
    request: impl Fn(Option<ProducerId>) -> TransactionRequest,
) -> Result<TransactionResponse, ErrorCode> {
    let transaction = cx.transaction(Operation::Write, id)?;
    let allocate = async || transaction.allocate_producer_ids().await;
    transaction.request(request, cx.shared.producer_ids.next(allocate)).await
}

/// Replaces an error that clients of old versions do not know.
pub(super) fn for_version(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced if version < FENCED_FROM => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}

/// A partition of a topic, as the coordinator stores it.
pub(super) fn partition_of(topic: &Arc<TopicImage>, index: PartitionIndex) -> TransactionPartition {
    TransactionPartition { topic: topic.name.clone(), id: topic.id, partition: index }
}
