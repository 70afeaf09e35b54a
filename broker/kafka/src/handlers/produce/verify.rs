//! Verifies the transaction of records before they are appended (KIP-890).
//!
//! The first records of a transaction in a partition must be verified by the transaction coordinator.
//! Otherwise records that arrive after the end of their transaction would open another one, which nobody
//! ends. One verification covers all partitions of a request.

use std::collections::HashSet;

use vltava_access::transaction::VerifiedTransaction;
use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::Producer;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::partition::Partition;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId};
use vltava_protocol::messages::ProduceRequest;
use vltava_protocol::messages::produce_request::TopicProduceData;
use vltava_protocol::record::BatchHeader;
use vltava_protocol::record::plain::MIRROR;

use super::topic_key;
use crate::context::RequestContext;

/// First version with `TRANSACTION_ABORTABLE`.
const ABORTABLE_FROM: i16 = 11;
/// First version that adds partitions to the transaction.
const ADDS_FROM: i16 = 12;

/// The result of verifying the transactional records of a request.
pub(super) enum TransactionCheck {
    /// The request names no transactional id, so it must not contain transactional records.
    NoTransactionalId,
    /// The client is not authorized to write with the transactional id.
    Unauthorized,
    /// All partitions already have records of the transaction.
    Unneeded,
    /// The request comes from a mirror and is not transactional. An error if the client may not mirror.
    Mirror(Result<(), ErrorCode>),
    /// The coordinator was asked.
    Requested {
        producer: Producer,
        /// The start of the transaction.
        started: Result<Timestamp, ErrorCode>,
        /// The partitions that do not belong to it.
        outside: HashSet<(TopicId, PartitionIndex)>,
        /// The error for them.
        code: ErrorCode,
    },
}

impl TransactionCheck {
    /// Asks the coordinator, if necessary.
    pub(super) async fn of(cx: &RequestContext, request: &ProduceRequest) -> Self {
        let Some(id) = request.transactional_id.as_ref() else { return Self::NoTransactionalId };
        if **id == *MIRROR {
            return Self::Mirror(cx.metadata().check(Operation::Alter, Resource::Cluster));
        }
        if cx.metadata().check(Operation::Write, Resource::TransactionalId(id)).is_err() {
            return Self::Unauthorized;
        }
        let mut first: Option<Producer> = None;
        let mut partitions = Vec::new();
        for topic in &request.topic_data {
            for (producer, partition) in unverified(cx, topic) {
                if producer == *first.get_or_insert(producer) {
                    partitions.push(partition);
                }
            }
        }
        let Some(producer) = first else { return Self::Unneeded };
        let keys: Vec<_> = partitions.iter().map(|it| (it.id, it.partition)).collect();
        let may_add = cx.api_version >= ADDS_FROM;
        let verified = match cx.transaction(Operation::Write, id) {
            Ok(transaction) => transaction.verify(producer, partitions, may_add).await,
            Err(code) => Err(code),
        };
        let code = if cx.api_version >= ABORTABLE_FROM {
            ErrorCode::TransactionAbortable
        } else {
            ErrorCode::InvalidTxnState
        };
        let (started, outside) = match verified {
            Ok(VerifiedTransaction { started, are_members }) => {
                let outside = keys.into_iter().zip(are_members).filter(|(_, is_member)| !is_member);
                (Ok(started), outside.map(|(key, _)| key).collect())
            }
            Err(code) => (Err(for_produce(code)), HashSet::new()),
        };
        Self::Requested { producer, started, outside, code }
    }

    /// The start of the transaction that a batch may begin in a partition, or `None` if it has begun there.
    pub(super) fn check(
        &self,
        partition: &Partition,
        header: &BatchHeader,
    ) -> Result<Option<Timestamp>, ErrorCode> {
        if !header.attributes.is_transactional() {
            return Ok(None);
        }
        match self {
            // Kafka uses one error code for all of these.
            Self::NoTransactionalId | Self::Unauthorized | Self::Mirror(_) => {
                Err(ErrorCode::TransactionalIdAuthorizationFailed)
            }
            Self::Unneeded => Ok(None),
            Self::Requested { producer, .. } if *producer != producer_of(header) => Ok(None),
            Self::Requested { .. } if partition.is_in_transaction(header) => Ok(None),
            Self::Requested { outside, code, .. }
                if outside.contains(&(partition.topic_id(), partition.tp().partition)) =>
            {
                Err(*code)
            }
            Self::Requested { started, .. } => started.map(Some),
        }
    }
}

fn producer_of(header: &BatchHeader) -> Producer {
    Producer { id: header.producer_id, epoch: header.producer_epoch }
}

/// The partitions of a topic that have no records of the transaction yet.
fn unverified(
    cx: &RequestContext,
    topic: &TopicProduceData,
) -> Vec<(Producer, TransactionPartition)> {
    let mut unverified = Vec::new();
    for data in &topic.partition_data {
        let header = data.records.as_ref().and_then(|records| BatchHeader::parse(records).ok());
        let Some(header) = header.filter(|it| it.attributes.is_transactional()) else { continue };
        let found = cx.topic(Operation::Write, topic_key(topic, cx.api_version));
        let Ok(partition) = found.and_then(|it| it.partition(PartitionIndex(data.index))) else {
            continue;
        };
        if !partition.is_in_transaction(&header) {
            let id = partition.topic_id();
            let tp = partition.tp().clone();
            let partition = TransactionPartition { topic: tp.topic, id, partition: tp.partition };
            unverified.push((producer_of(&header), partition));
        }
    }
    unverified
}

/// The error of a coordinator in a Produce response. Clients retry after `NOT_ENOUGH_REPLICAS`, without
/// looking for another leader (`ReplicaManager.maybeSendPartitionsToTransactionCoordinator`).
fn for_produce(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::ConcurrentTransactions
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}
