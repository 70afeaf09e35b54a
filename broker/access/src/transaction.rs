//! Transactional ids: the requests of their producers, and verification for partition leaders.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use vltava_coordinator::group::ids::TEXT_BYTES_MAX;
use vltava_coordinator::transaction::TransactionShard;
use vltava_coordinator::transaction::records::{
    TransactionMetadata, TransactionPartition, TransactionState,
};
use vltava_coordinator::transaction::request::{Producer, TransactionRequest, TransactionResponse};
use vltava_metadata::decide::ControlError;
use vltava_metadata::image::TRANSACTIONS_TOPIC;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::coordinator::context::Response;
use vltava_node::peer_request;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::record::TransactionResult;
use vltava_replication::replica::TransactionEnd;

use super::group_changes::unknown_if_interrupted;
use super::{Access, Action, Change, Endpoint};

/// How long a verification may wait for the markers of the previous transaction.
pub const VERIFICATION_MAX: Duration = Duration::from_secs(5);

/// Checks whether partitions belong to the open transaction of a producer. Sent to the node that coordinates
/// the transactional id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VerifyTransaction {
    pub id: String,
    producer: Producer,
    partitions: Vec<TransactionPartition>,
    /// Whether to add the partitions that are missing.
    may_add: bool,
}

/// The response to [`VerifyTransaction`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VerifiedTransaction {
    /// The start of the transaction.
    pub started: Timestamp,
    /// Whether each partition belongs to it, in the order of the request.
    pub are_members: Vec<bool>,
}

peer_request!(23, VerifyTransaction -> VerifiedTransaction, 2 * VERIFICATION_MAX);

/// Aborts a transaction, and fences its producer. Sent to the node that coordinates the transactional id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AbortTransaction {
    pub id: String,
    /// The start of the transaction. One that has started at another time is not aborted.
    pub started: Timestamp,
}

peer_request!(47, AbortTransaction -> (), 2 * VERIFICATION_MAX);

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
            let visited = context.read(|shard| {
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

    /// Aborts a transaction through its coordinator, on any node, as a new producer with its id would.
    ///
    /// Errors: `TRANSACTIONAL_ID_AUTHORIZATION_FAILED`; `INVALID_TXN_STATE` if that transaction is no longer
    /// undecided; `COORDINATOR_NOT_AVAILABLE`; `REQUEST_TIMED_OUT` if the result is unknown.
    pub async fn abort_transaction(&self, abort: AbortTransaction) -> Result<(), ErrorCode> {
        let id = abort.id.clone();
        let change = self.begin(|| Action::new("transaction.abort", "transactional-id", &id));
        let aborted = async {
            let (leader, _) = change.transaction(Operation::Write, &id)?.coordinator()?;
            let handle = |abort| self.abort_transaction_here(abort);
            let aborted = self.node.peers.handle_or_forward(&self.caller, leader, abort, handle);
            aborted.await.map_err(unknown_if_interrupted)
        };
        let result = aborted.await;
        change.finish(result);
        result
    }

    /// Begins the audit of the abort that a new producer with this id causes, if the id has an open
    /// transaction on this node. That is also how tools abort one.
    pub fn begin_abort_by_producer(&self, id: &str) -> Option<Change> {
        if !self.is_audited() {
            return None;
        }
        let state = Transaction { access: self, id }.state().ok().flatten()?;
        let may_write = self.metadata().may(Operation::Write, Resource::TransactionalId(id));
        if state.state != TransactionState::Ongoing || !may_write {
            return None;
        }
        let change =
            self.begin(|| Action::new("transaction.abort", "transactional-id", id).routine());
        // The check notes the rule for the event.
        change.transaction(Operation::Write, id).ok()?;
        Some(change)
    }

    /// Handles an [`AbortTransaction`]. The node that has sent it audits it.
    pub async fn abort_transaction_here(&self, abort: AbortTransaction) -> Result<(), ErrorCode> {
        let transaction = self.transaction(Operation::Write, &abort.id)?;
        let response = transaction.submit(TransactionRequest::Abort { started: abort.started })?;
        let response = timeout(VERIFICATION_MAX, response.wait()).await;
        match response.map_err(|_| ErrorCode::RequestTimedOut)?? {
            // If the producer id has no further epoch, the next producer gets a new one.
            TransactionResponse::Producer(_) | TransactionResponse::Done => Ok(()),
            TransactionResponse::Failed(code) => Err(code),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Ends whatever transaction a producer has open in a partition that this node leads, without its
    /// coordinator.
    pub async fn end_transaction(
        &self,
        topic: &str,
        index: PartitionIndex,
        end: &TransactionEnd,
    ) -> Result<(), ErrorCode> {
        let is_commit = end.result == TransactionResult::Commit;
        let name = if is_commit { "transaction.commit" } else { "transaction.abort" };
        let change = self.begin(|| {
            let action = Action::new(name, "topic", topic).and("partition", index.0);
            action.and("producer_id", end.producer.0)
        });
        let ended = async {
            let [first, second] =
                [Operation::Alter, Operation::ClusterAction].map(|it| (it, Resource::Cluster));
            change.metadata().check_either(first, second)?;
            let image = self.node.metadata.image();
            let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            let committed = self.node.markers.end(topic.id, index, end)?;
            change.note_accepted();
            committed.await
        };
        let result = ended.await;
        change.finish(result);
        result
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
    pub fn submit(
        &self,
        request: TransactionRequest,
    ) -> Result<Response<TransactionShard>, ErrorCode> {
        if self.access.is_restoring() {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        let context = self.access.node.transactions.context_of(self.id)?;
        context.submit_in(None, self.access.sender(), (self.id.into(), request))
    }

    /// Like [`submit`](Self::submit), and waits for the response. If the coordinator needs a new producer id,
    /// `request` gets one from `allocate`. The wait for the markers of the previous transaction ends after a
    /// few seconds, with `CONCURRENT_TRANSACTIONS`.
    pub async fn request(
        &self,
        request: impl Fn(Option<ProducerId>) -> TransactionRequest,
        allocate: impl Future<Output = Result<i64, ControlError>>,
    ) -> Result<TransactionResponse, ErrorCode> {
        if self.id.is_empty() || self.id.len() > TEXT_BYTES_MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        let response = self.response_to(request(None)).await?;
        if !matches!(response, TransactionResponse::NeedsProducerId) {
            return Ok(response);
        }
        let fresh = allocate.await.map_err(|error| {
            tracing::warn!(%error, "cannot allocate producer ids");
            // Clients retry on this error until a block is available.
            ErrorCode::CoordinatorLoadInProgress
        })?;
        self.response_to(request(Some(ProducerId(fresh)))).await
    }

    async fn response_to(
        &self,
        request: TransactionRequest,
    ) -> Result<TransactionResponse, ErrorCode> {
        let response = self.submit(request)?;
        let response = timeout(VERIFICATION_MAX, response.wait()).await;
        match response.map_err(|_| ErrorCode::ConcurrentTransactions)?? {
            TransactionResponse::Failed(code) => Err(code),
            response => Ok(response),
        }
    }

    /// The committed state of the id; `None` if it does not exist. Errors: those of [`submit`](Self::submit).
    pub fn state(&self) -> Result<Option<TransactionMetadata>, ErrorCode> {
        let context = self.access.node.transactions.context_of(self.id)?;
        context.read(|shard| shard.get(self.id).cloned())
    }

    /// The node that coordinates the id, and where clients reach it.
    pub fn coordinator(&self) -> Result<(NodeId, Endpoint), ErrorCode> {
        let index = self.access.node.transactions.partition_of(self.id);
        self.access.coordinator_at(TRANSACTIONS_TOPIC, index)
    }

    /// Asks the coordinator, on any node, whether partitions belong to the open transaction of a producer.
    /// With `may_add`, missing ones are added to it.
    pub async fn verify(
        &self,
        producer: Producer,
        partitions: Vec<TransactionPartition>,
        may_add: bool,
    ) -> Result<VerifiedTransaction, ErrorCode> {
        let (leader, _) = self.coordinator()?;
        let request = VerifyTransaction { id: self.id.to_owned(), producer, partitions, may_add };
        let handle = |request| self.verify_here(request);
        self.access.node.peers.handle_or_forward(&self.access.caller, leader, request, handle).await
    }

    /// Like [`verify`](Self::verify), for a transactional id that this node coordinates.
    pub async fn verify_here(
        &self,
        VerifyTransaction { producer, partitions, may_add, .. }: VerifyTransaction,
    ) -> Result<VerifiedTransaction, ErrorCode> {
        match self.response_to(TransactionRequest::Verify { producer, partitions, may_add }).await?
        {
            TransactionResponse::Verified { started, are_members } => {
                Ok(VerifiedTransaction { started, are_members })
            }
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}
