//! `EndTxn` (key 26), versions 0-5: commits or aborts a producer's transaction.
//!
//! The response is sent once the decision is committed. The markers follow, and the producer's next
//! transaction waits for them. From version 5, the response includes a new epoch for that transaction
//! (KIP-890).

use vltava_coordinator::transaction::request::{
    EndRequest, Producer, TransactionRequest, TransactionResponse,
};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{ProducerEpoch, ProducerId};
use vltava_protocol::messages::{EndTxnRequest, EndTxnResponse};
use vltava_protocol::record::TransactionResult;

use super::transactions::{for_version, submit};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::EndTxn, 0..=5);

/// First version with a new epoch for each transaction.
const EPOCHS_FROM: i16 = 5;

pub async fn handle(cx: &RequestContext, request: EndTxnRequest) -> EndTxnResponse {
    let ended = end(cx, &request).await;
    let code = for_version(ended.err().unwrap_or_default(), cx.api_version);
    cx.count(code);
    let response = EndTxnResponse::default().with_error_code(code.code());
    if cx.api_version < EPOCHS_FROM {
        return response;
    }
    let none = Producer { id: ProducerId::NONE, epoch: ProducerEpoch::NONE };
    let Producer { id, epoch } = ended.unwrap_or(none);
    response.with_producer_id(id.into()).with_producer_epoch(epoch.0)
}

async fn end(cx: &RequestContext, request: &EndTxnRequest) -> Result<Producer, ErrorCode> {
    let producer =
        Producer { id: request.producer_id.into(), epoch: ProducerEpoch(request.producer_epoch) };
    let result =
        if request.committed { TransactionResult::Commit } else { TransactionResult::Abort };
    let end = |fresh| {
        TransactionRequest::End(EndRequest {
            producer,
            result,
            starts_epoch: cx.api_version >= EPOCHS_FROM,
            fresh,
            connection: cx.connection,
        })
    };
    match submit(cx, &request.transactional_id, end).await? {
        TransactionResponse::Producer(producer) => Ok(producer),
        _ => Err(ErrorCode::UnknownServerError),
    }
}
