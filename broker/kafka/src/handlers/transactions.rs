//! Common to the handlers of transactions: requests to the coordinator on this node.

use std::sync::Arc;

use tokio::time::timeout;
use vltava_coordinator::group::ids::TEXT_BYTES_MAX;
use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::{TransactionRequest, TransactionResponse};
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::Operation;
use vltava_node::access::transaction::VERIFICATION_MAX;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, ProducerId};

use crate::context::RequestContext;

/// First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn with `PRODUCER_FENCED`.
const FENCED_FROM: i16 = 2;

/// Sends a request to the coordinator, and waits for the response. `request` gets a new producer id if the
/// coordinator needs one. While the markers of the previous transaction are written, the request waits, but
/// for a few seconds at most; then the error is `CONCURRENT_TRANSACTIONS`.
pub(super) async fn submit(
    cx: &RequestContext,
    id: &str,
    request: impl Fn(Option<ProducerId>) -> TransactionRequest,
) -> Result<TransactionResponse, ErrorCode> {
    let transaction = cx.transaction(Operation::Write, id)?;
    if id.is_empty() || id.len() > TEXT_BYTES_MAX {
        return Err(ErrorCode::InvalidRequest);
    }
    let mut fresh = None;
    loop {
        let asked = transaction.submit(request(fresh))?;
        let answered = timeout(VERIFICATION_MAX, asked.wait()).await;
        match answered.map_err(|_| ErrorCode::ConcurrentTransactions)?? {
            TransactionResponse::Failed(code) => return Err(code),
            TransactionResponse::NeedsProducerId if fresh.is_none() => {
                let allocate = async || transaction.allocate_producer_ids().await;
                let id = cx.shared.producer_ids.next(allocate).await.map_err(|error| {
                    tracing::warn!(%error, "cannot allocate producer ids");
                    // Clients retry on this error until a block is available.
                    ErrorCode::CoordinatorLoadInProgress
                })?;
                fresh = Some(ProducerId(id));
            }
            response => return Ok(response),
        }
    }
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
