//! `TxnOffsetCommit` (key 28), versions 0-5: commits a group's offsets together with a producer's
//! transaction.
//!
//! The coordinator of the group first asks the transaction coordinator whether the group is part of it. From
//! version 5, that adds the group (KIP-890).

use vltava_coordinator::group::request::{ByTopic, OffsetToCommit, TransactionalCommit};
use vltava_coordinator::group::{GroupRequest, GroupResponse, request};
use vltava_coordinator::transaction::request::Producer;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::access::transaction::VerifiedTransaction;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{ProducerEpoch, ProducerId};
use vltava_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use vltava_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use vltava_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use vltava_protocol::messages::{
    OffsetCommitRequest, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use super::groups::{Outcomes, await_response, copied, failure};
use super::offset_commit::sort;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::TxnOffsetCommit, 0..=5);

/// First version with `TRANSACTION_ABORTABLE`.
const ABORTABLE_FROM: i16 = 4;
/// First version that adds the group to the transaction.
const ADDS_FROM: i16 = 5;
/// The version of OffsetCommit with the same topics.
const OFFSET_COMMIT_VERSION: i16 = 8;

pub async fn handle(
    cx: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let id = &*request.transactional_id;
    let count = request.topics.iter().map(|topic| topic.partitions.len());
    let may = cx.metadata().check(Operation::Write, Resource::TransactionalId(id));
    let may = may.and_then(|()| cx.group(Operation::Read, &request.group_id).map(drop));
    let (outcomes, topics) = match may {
        Ok(()) => {
            let topics = request.topics.iter().map(as_offset_commit).collect();
            let commit = OffsetCommitRequest::default().with_topics(topics);
            sort(cx, &commit, OFFSET_COMMIT_VERSION)
        }
        Err(code) => (Outcomes::refused(count, code), Vec::new()),
    };
    let codes = if topics.is_empty() {
        outcomes.merge(Vec::new())
    } else {
        match commit(cx, &request, topics).await {
            Ok(answered) => outcomes.merge(answered),
            Err(code) => outcomes.fail(code),
        }
    };
    let topics = request.topics.into_iter().zip(codes).map(|(topic, codes)| {
        let partitions = topic.partitions.iter().zip(codes).map(|(partition, code)| {
            cx.count(code);
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code.code())
        });
        let partitions = partitions.collect();
        TxnOffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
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
        generation: request.generation_id,
        retention_ms: None,
        knows_group_id_not_found: false,
        restarts_members: false,
        topics,
    };
    let commit = TransactionalCommit { producer, started, commit };
    let response = group.submit_in(Some(epoch), GroupRequest::CommitInTransaction(commit));
    match await_response(response).await {
        GroupResponse::OffsetCommit(answered) => Ok(answered),
        other => Err(failure(&other)),
    }
}

fn as_offset_commit(topic: &TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(partition.committed_leader_epoch)
            .with_committed_metadata(partition.committed_metadata.clone())
    });
    let partitions = partitions.collect();
    OffsetCommitRequestTopic::default().with_name(topic.name.clone()).with_partitions(partitions)
}
