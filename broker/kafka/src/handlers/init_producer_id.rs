//! `InitProducerId` (key 22), versions 0-5: a producer id for an idempotent or a transactional producer.
//!
//! Without a transactional id, each request gets a new id with epoch 0, as in Kafka. With one, the producer
//! keeps its id and gets the next epoch, which fences all earlier producers with the same transactional id. A
//! transaction that they have left open is aborted first, and the response waits for that. (Kafka responds
//! with `CONCURRENT_TRANSACTIONS`, and the client retries.) An empty transactional id is `INVALID_REQUEST`.

use tracing::warn;
use vltava_coordinator::transaction::request::{
    InitRequest, Producer, TransactionRequest, TransactionResponse,
};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{ProducerEpoch, ProducerId};
use vltava_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};

use super::transactions::submit;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::InitProducerId, 0..=5);

/// First version with `PRODUCER_FENCED`.
const FENCED_FROM: i16 = 4;

pub async fn handle(cx: &RequestContext, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    match init(cx, &request).await {
        Ok(Producer { id, epoch }) => {
            response.with_producer_id(id.into()).with_producer_epoch(epoch.0)
        }
        Err(code) => {
            let code = match code {
                ErrorCode::ProducerFenced if cx.api_version < FENCED_FROM => {
                    ErrorCode::InvalidProducerEpoch
                }
                code => code,
            };
            cx.count(code);
            response
                .with_error_code(code.code())
                .with_producer_id(ProducerId::NONE.into())
                .with_producer_epoch(ProducerEpoch::NONE.0)
        }
    }
}

async fn init(cx: &RequestContext, request: &InitProducerIdRequest) -> Result<Producer, ErrorCode> {
    let expected =
        Producer { id: request.producer_id.into(), epoch: ProducerEpoch(request.producer_epoch) };
    let expected = match (expected.id, expected.epoch) {
        (ProducerId::NONE, ProducerEpoch::NONE) => None,
        (ProducerId::NONE, _) | (_, ProducerEpoch::NONE) => return Err(ErrorCode::InvalidRequest),
        _ => Some(expected),
    };
    match &request.transactional_id {
        Some(id) if id.is_empty() => Err(ErrorCode::InvalidRequest),
        Some(id) => {
            let timeout_ms = request.transaction_timeout_ms;
            if !(1..=cx.config().transaction_max_timeout_ms).contains(&timeout_ms) {
                return Err(ErrorCode::InvalidTransactionTimeout);
            }
            let init =
                |fresh| TransactionRequest::Init(InitRequest { timeout_ms, expected, fresh });
            let abort = if expected.is_none() { cx.begin_abort_by_producer(id) } else { None };
            // After an error, the abort may still complete: its result is audited as unknown.
            let response = submit(cx, id, init).await?;
            if let Some(abort) = abort {
                abort.finish(Ok(()));
            }
            match response {
                TransactionResponse::Producer(producer) => Ok(producer),
                _ => Err(ErrorCode::UnknownServerError),
            }
        }
        None => {
            cx.check_idempotent_write()?;
            let id = cx.shared.producer_ids.next(async || cx.allocate_producer_ids().await);
            let id = id.await.map_err(|error| {
                warn!(%error, "cannot allocate producer ids");
                // Clients retry on this error until a block is available.
                ErrorCode::CoordinatorLoadInProgress
            })?;
            Ok(Producer { id: ProducerId(id), epoch: ProducerEpoch(0) })
        }
    }
}
