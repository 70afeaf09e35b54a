//! Transactional ids: the requests of their producers, and the questions of those who receive their records.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use vltava_coordinator::transaction::TransactionShard;
use vltava_coordinator::transaction::records::{TransactionMetadata, TransactionPartition};
use vltava_coordinator::transaction::request::{Producer, TransactionRequest, TransactionResponse};
use vltava_metadata::decide::ControlError;
use vltava_metadata::image::TRANSACTIONS_TOPIC;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{
    NodeId, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicName,
};
use vltava_replication::replica::TransactionEnd;

use super::{Access, Endpoint};
use crate::coordinator::context::Response;
use crate::peers::request::{PartitionId, PeerApi, PeerError, PeerRequest};

/// How long a verification may wait for the markers of the previous transaction.
pub const VERIFICATION_MAX: Duration = Duration::from_secs(5);

/// Do these partitions belong to the open transaction of a producer? For the node that coordinates its
/// transactional id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VerifyTransaction {
    pub id: String,
    producer_id: i64,
    producer_epoch: i16,
    /// Each partition with the name of its topic.
    partitions: Vec<(String, PartitionId)>,
    /// Whether to add those that are missing.
    may_add: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VerifiedTransaction {
    /// The start of the transaction.
    started: i64,
    /// Whether each partition belongs to it.
    are_members: Vec<bool>,
}

impl PeerRequest for VerifyTransaction {
    const API: PeerApi = PeerApi::VerifyTransaction;
    type Response = VerifiedTransaction;

    fn timeout(&self) -> Duration {
        2 * VERIFICATION_MAX
    }
}

/// A transactional id that the caller may use for the operation that it named. It need not exist.
#[derive(Clone, Copy, Debug)]
pub struct Transaction<'a> {
    access: &'a Access,
    id: &'a str,
}

impl Access {
    /// Errors: `TRANSACTIONAL_ID_AUTHORIZATION_FAILED`.
    pub fn transaction<'a>(
        &'a self,
        operation: Operation,
        id: &'a str,
    ) -> Result<Transaction<'a>, ErrorCode> {
        self.check(operation, Resource::TransactionalId(id))?;
        Ok(Transaction { access: self, id })
    }

    /// Calls `visit` with each transactional id that this node coordinates and the caller may describe.
    /// Errors: `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`.
    pub fn visit_transactions(
        &self,
        mut visit: impl FnMut(&str, &TransactionMetadata),
    ) -> Result<(), ErrorCode> {
        let metadata = self.metadata();
        for context in self.node.transactions.contexts() {
            let visited = context.look(|shard| {
                for (id, state) in shard.iter_committed() {
                    if metadata.may(Operation::Describe, Resource::TransactionalId(id)) {
                        visit(id, state);
                    }
                }
            });
            match visited {
                // Another node coordinates them.
                Ok(()) | Err(ErrorCode::NotCoordinator) => {}
                Err(code) => return Err(code),
            }
        }
        Ok(())
    }
}

impl Access {
    /// Ends whatever transaction a producer has open in a partition that this node leads, without its
    /// coordinator.
    pub async fn end_transaction(
        &self,
        topic: &str,
        index: PartitionIndex,
        end: &TransactionEnd,
    ) -> Result<(), ErrorCode> {
        if !self.metadata().may(Operation::Alter, Resource::Cluster) {
            self.check(Operation::ClusterAction, Resource::Cluster)?;
        }
        let image = self.node.follower.image();
        let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        self.node.markers.end(topic.id, index, end)?.await
    }
}

impl Transaction<'_> {
    /// Takes a block of producer ids that nobody else gets.
    pub async fn allocate_producer_ids(&self) -> Result<Range<i64>, ControlError> {
        self.access.controller().allocate_producer_ids().await
    }

    /// Sends a request to the coordinator on this node. When this returns, the request is decided, or it
    /// waits for the end of the previous transaction. Errors: `NOT_COORDINATOR`,
    /// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`.
    pub fn ask(
        &self,
        request: TransactionRequest,
    ) -> Result<Response<TransactionShard>, ErrorCode> {
        self.access.node.transactions.context_of(self.id)?.ask((self.id.into(), request))
    }

    /// The committed state of the id; `None` if it does not exist. Errors: those of [`ask`](Self::ask).
    pub fn state(&self) -> Result<Option<TransactionMetadata>, ErrorCode> {
        let context = self.access.node.transactions.context_of(self.id)?;
        context.look(|shard| shard.get(self.id).cloned())
    }

    /// The node that coordinates the id, and where clients reach it.
    pub fn coordinator(&self) -> Result<(NodeId, Endpoint), ErrorCode> {
        let index = self.access.node.transactions.partition_of(self.id);
        self.access.coordinator_at(TRANSACTIONS_TOPIC, index)
    }

    /// Asks the coordinator, wherever it is, whether partitions belong to the open transaction of a producer.
    /// With `may_add`, they are added to it. Returns the start of the transaction, and whether each partition
    /// belongs to it.
    pub async fn verify(
        &self,
        producer: Producer,
        partitions: Vec<TransactionPartition>,
        may_add: bool,
    ) -> Result<(Timestamp, Vec<bool>), ErrorCode> {
        let (leader, _) = self.coordinator()?;
        let partition = |it: TransactionPartition| {
            (it.topic.to_string(), PartitionId::from((it.id, it.partition)))
        };
        let request = VerifyTransaction {
            id: self.id.to_owned(),
            producer_id: producer.id.0,
            producer_epoch: producer.epoch.0,
            partitions: partitions.into_iter().map(partition).collect(),
            may_add,
        };
        let verified = if leader == self.access.node.node_id {
            self.verify_here(request).await?
        } else {
            let caller = self.access.caller.clone();
            let verified = self.access.node.peers.ask_as(caller, leader, &request).await;
            verified.map_err(|error| match error {
                PeerError::Refused(refusal) => refusal.code(),
                PeerError::Unanswered(_) => ErrorCode::CoordinatorNotAvailable,
            })?
        };
        Ok((Timestamp(verified.started), verified.are_members))
    }

    /// Answers such a question for a transactional id that this node coordinates.
    pub async fn verify_here(
        &self,
        request: VerifyTransaction,
    ) -> Result<VerifiedTransaction, ErrorCode> {
        let producer = Producer {
            id: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
        };
        let partition = |(topic, partition): (String, PartitionId)| {
            let (id, partition) = partition.into();
            TransactionPartition { topic: TopicName::new(&topic), id, partition }
        };
        let partitions = request.partitions.into_iter().map(partition).collect();
        let may_add = request.may_add;
        let asked = self.ask(TransactionRequest::Verify { producer, partitions, may_add })?;
        let answered = timeout(VERIFICATION_MAX, asked.answer()).await;
        match answered.map_err(|_| ErrorCode::ConcurrentTransactions)?? {
            TransactionResponse::Verified { started, are_members } => {
                Ok(VerifiedTransaction { started: started.0, are_members })
            }
            TransactionResponse::Failed(code) => Err(code),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}
