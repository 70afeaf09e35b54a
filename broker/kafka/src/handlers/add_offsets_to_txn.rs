//! `AddOffsetsToTxn` (key 25), versions 0-4: adds the offsets of a group to a producer's transaction.
//!
//! Clients of the new protocol (KIP-890) do not send it, because TxnOffsetCommit adds the group.

use vltava_coordinator::transaction::request::{Producer, TransactionRequest};
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::ProducerEpoch;
use vltava_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::transactions::{for_version, submit};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AddOffsetsToTxn, 0..=4);

pub async fn handle(
    cx: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let code = add(cx, &request).await.err().unwrap_or_default();
    let code = for_version(code, cx.api_version);
    cx.count(code);
    AddOffsetsToTxnResponse::default().with_error_code(code.code())
}

async fn add(cx: &RequestContext, request: &AddOffsetsToTxnRequest) -> Result<(), ErrorCode> {
    let id = &*request.transactional_id;
    cx.metadata().check(Operation::Write, Resource::TransactionalId(id))?;
    let group = cx.group(Operation::Read, &request.group_id)?;
    if let Err(error) = cx.ensure_coordinators_topic(OFFSETS_TOPIC).await {
        tracing::warn!(%error, "cannot create the offsets topic");
    }
    let partition = group.offsets_partition()?;
    let producer =
        Producer { id: request.producer_id.into(), epoch: ProducerEpoch(request.producer_epoch) };
    let connection = cx.connection;
    let add = |_| TransactionRequest::AddPartitions {
        producer,
        partitions: [partition.clone()].into(),
        connection,
    };
    submit(cx, id, add).await.map(drop)
}
