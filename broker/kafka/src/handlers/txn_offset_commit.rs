//! `TxnOffsetCommit` (key 28), versions 0-6: commits a group's offsets together with a producer's
//! transaction.
//!
//! The coordinator of the group first asks the transaction coordinator whether the group is part of it. From
//! version 5, that adds the group (KIP-890). From version 6, topic ids replace names, and
//! `STALE_MEMBER_EPOCH` and `GROUP_ID_NOT_FOUND` are not reported as `ILLEGAL_GENERATION` (KIP-1319).

use vltava_access::transaction::VerifiedTransaction;
use vltava_coordinator::group::request::{ByTopic, OffsetToCommit, TransactionalCommit};
use vltava_coordinator::group::{GroupRequest, GroupResponse, request};
use vltava_coordinator::transaction::request::Producer;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{ProducerEpoch, ProducerId};
use vltava_protocol::messages::by_topic_id::{
    AnyTxnOffsetCommit, TXN_TOPIC_IDS_FROM, offset_commit_version,
};
use vltava_protocol::messages::{OffsetCommitResponse, TxnOffsetCommitRequest};

use super::groups::{Outcomes, await_response, copied, failure};
use super::offset_commit::{RequestedTopic, encode, sort};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::TxnOffsetCommit, 0..=6);

/// First version with `TRANSACTION_ABORTABLE`.
const ABORTABLE_FROM: i16 = 4;
/// First version that adds the group to the transaction.
const ADDS_FROM: i16 = 5;

/// Responds with the type of OffsetCommit, whose bytes are the same, and which has topic ids.
pub async fn handle(
    cx: &RequestContext,
    AnyTxnOffsetCommit { request, topics: asked }: AnyTxnOffsetCommit,
) -> OffsetCommitResponse {
    let id = &*request.transactional_id;
    let count = asked.iter().map(|topic| topic.partitions.len());
    let may = cx.metadata().check(Operation::Write, Resource::TransactionalId(id));
    let may = may.and_then(|()| cx.group(Operation::Read, &request.group_id).map(drop));
    let (outcomes, topics) = match may {
        Ok(()) => sort(cx, &asked, offset_commit_version(cx.api_version)),
        Err(code) => (Outcomes::rejected(count, code), Vec::new()),
    };
    let codes = if topics.is_empty() {
        outcomes.merge(Vec::new())
    } else {
        match commit(cx, &request, topics).await {
            Ok(results) => outcomes.merge(results),
            Err(code) => outcomes.fail(code),
        }
    };
    encode(cx, asked.iter().map(RequestedTopic::new).collect(), codes)
}

async fn commit(
    cx: &RequestContext,
    request: &TxnOffsetCommitRequest,
    topics: Vec<ByTopic<OffsetToCommit>>,
) -> Result<Vec<ByTopic<ErrorCode>>, ErrorCode> {
    let group = cx.group(Operation::Read, &request.group_id)?;
    // The transaction must not end unnoticed between the verification and the commit.
    let epoch = group.epoch()?;
    let producer = ProducerId::from(request.producer_id);
    let transaction = cx.transaction(Operation::Write, &request.transactional_id)?;
    let verified = transaction.verify(
        Producer { id: producer, epoch: ProducerEpoch(request.producer_epoch) },
        vec![group.offsets_partition()?],
        cx.api_version >= ADDS_FROM,
    );
    let VerifiedTransaction { started, are_members } =
        verified.await.map_err(|code| match code {
            ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
            code => code,
        })?;
    if are_members != [true] {
        let is_known = cx.api_version >= ABORTABLE_FROM;
        let code =
            if is_known { ErrorCode::TransactionAbortable } else { ErrorCode::InvalidTxnState };
        return Err(code);
    }
    let commit = request::OffsetCommitRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: copied(request.group_instance_id.as_ref()),
        generation: request.generation_id_or_member_epoch,
        retention_ms: None,
        knows_group_id_not_found: cx.api_version >= TXN_TOPIC_IDS_FROM,
        restarts_members: false,
        topics,
    };
    let commit = TransactionalCommit { producer, started, commit };
    let response = group.submit_in(Some(epoch), GroupRequest::CommitInTransaction(commit));
    match await_response(response).await {
        GroupResponse::OffsetCommit(results) => Ok(results),
        other => Err(failure(&other)),
    }
}
