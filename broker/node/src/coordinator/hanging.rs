//! Aborts hanging transactions: those that are open in a partition, but that no coordinator knows (KIP-664).
//!
//! An operator who accepts the loss of records may lose the end of a transaction, or the coordinator's
//! record of it. Without this, readers of committed records would then wait forever. So leaders ask all
//! coordinators about transactions that stay open. A transaction that nobody knows twice in a row is
//! aborted. That is safe: a coordinator forgets a partition only after the transaction has ended there, and
//! the marker only ends the transaction that was asked about.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval};
use vltava_base::supervisor::Watchdog;
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::request::EndedTransaction;
use vltava_coordinator::group::{GroupRequest, GroupResponse, GroupShard};
use vltava_coordinator::transaction::TransactionShard;
use vltava_coordinator::transaction::records::{TransactionMetadata, TransactionState};
use vltava_metadata::image::TRANSACTIONS_TOPIC;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{
    NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
};
use vltava_protocol::record::TransactionResult;
use vltava_replication::replica::TransactionEnd;

use super::markers::MarkerWriter;
use crate::coordinator::runtime::CoordinatorRuntime;
use crate::peer_request;
use crate::peers::messages::PartitionId;
use crate::peers::request::THIS_NODE;

/// How many times in a row a transaction must be unknown before it is aborted.
const UNKNOWN_MIN: u32 = 2;
/// The maximum number of transactions in one request.
const TRANSACTIONS_MAX: usize = 1_000;

/// Checks whether these transactions are open or about to end, according to the coordinators on the
/// receiver. Rejected with `NOT_COORDINATOR` if it does not run all of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckTransactions {
    /// Partitions of `__transaction_state`.
    coordinators: Vec<PartitionIndex>,
    /// The producer of each transaction, and one of its partitions.
    transactions: Vec<(ProducerId, PartitionId)>,
}

peer_request!(25, CheckTransactions -> Vec<bool>, Duration::from_secs(3));

/// A producer's transaction that is open in a partition led by this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct OpenTransaction {
    topic: TopicId,
    partition: PartitionIndex,
    producer: ProducerId,
    content: Content,
}

/// What the transaction has in the partition. Together with the producer, it identifies the transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Content {
    Records {
        first_offset: Offset,
        epoch: ProducerEpoch,
        /// The newest coordinator that has ended a transaction of the producer here.
        coordinator_epoch: i32,
    },
    /// Offsets of groups.
    Offsets { started: Timestamp },
}

/// The background task that finds and aborts hanging transactions in the partitions that this node leads.
#[derive(Debug)]
pub struct HangingTransactions {
    transactions: Arc<CoordinatorRuntime<TransactionShard>>,
    markers: Arc<MarkerWriter>,
    /// The transactions that were open at the last check, and how many times in a row they were unknown.
    seen: BTreeMap<OpenTransaction, u32>,
}

impl HangingTransactions {
    pub fn new(
        transactions: Arc<CoordinatorRuntime<TransactionShard>>,
        markers: Arc<MarkerWriter>,
    ) -> Self {
        Self { transactions, markers, seen: BTreeMap::new() }
    }

    /// Checks for hanging transactions until the future is dropped. Coordinators are only asked about those
    /// that were open at the previous check.
    pub async fn run(mut self, every: Duration, watchdog: Watchdog) {
        let mut checks = interval(every);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            let _pass = watchdog.pass();
            self.check().await;
        }
    }

    async fn check(&mut self) {
        let mut open = self.open_here();
        for (transaction, unknown) in &mut open {
            *unknown = self.seen.get(transaction).copied().unwrap_or_default();
        }
        let old = open.keys().filter(|transaction| self.seen.contains_key(transaction));
        let old: Vec<_> = old.copied().collect();
        self.seen = open;
        for some in old.chunks(TRANSACTIONS_MAX) {
            let Some(are_known) = self.ask_coordinators(some).await else { return };
            self.abort_unknown(some, are_known).await;
        }
    }

    async fn abort_unknown(&mut self, old: &[OpenTransaction], are_known: Vec<bool>) {
        for (transaction, is_known) in old.iter().zip(are_known) {
            let unknown = self.seen.get_mut(transaction).expect("it is open");
            *unknown = if is_known { 0 } else { *unknown + 1 };
            if *unknown >= UNKNOWN_MIN {
                self.abort(transaction).await;
            }
        }
    }

    /// The open transactions in all partitions that this node leads.
    fn open_here(&self) -> BTreeMap<OpenTransaction, u32> {
        let mut open = BTreeMap::new();
        for partition in self.markers.partitions.all() {
            let view = partition.view();
            if view.last_stable_offset == view.high_watermark || !partition.leadership().confirmed {
                continue;
            }
            for state in partition.producers() {
                let Some(first_offset) = state.transaction else { continue };
                let coordinator_epoch = state.ended.map_or(0, |ended| ended.coordinator_epoch);
                let content =
                    Content::Records { first_offset, epoch: state.epoch, coordinator_epoch };
                let (topic, partition) = (partition.topic_id(), partition.tp().partition);
                let producer = state.producer;
                open.insert(OpenTransaction { topic, partition, producer, content }, 0);
            }
        }
        for context in self.markers.groups.contexts() {
            // Fails if another node coordinates these groups.
            let producers = context.read(GroupShard::open_transactions).unwrap_or_default();
            let (topic, partition) =
                (context.partition().topic_id(), context.partition().tp().partition);
            for (producer, started) in producers {
                let content = Content::Offsets { started };
                open.insert(OpenTransaction { topic, partition, producer, content }, 0);
            }
        }
        open
    }

    /// Asks all coordinators whether they know these transactions. `None` if one of them does not respond.
    async fn ask_coordinators(&self, transactions: &[OpenTransaction]) -> Option<Vec<bool>> {
        // This node may not have applied the creation of the coordinators' topic yet.
        let image = self.markers.controller.newest_image().await.ok()?;
        let mut by_node: BTreeMap<NodeId, Vec<PartitionIndex>> = BTreeMap::new();
        if let Some(topic) = image.topic(TRANSACTIONS_TOPIC) {
            for index in (0..).map(PartitionIndex).take(topic.partitions.len()) {
                let leader = self.markers.router.leader(topic.id, index)?;
                by_node.entry(leader).or_default().push(index);
            }
        }
        let of = |it: &OpenTransaction| (it.producer, (it.topic, it.partition));
        let transactions: Vec<_> = transactions.iter().map(of).collect();
        let mut are_known = vec![false; transactions.len()];
        for (node, coordinators) in by_node {
            let request = CheckTransactions { coordinators, transactions: transactions.clone() };
            let handle = |request| async move { check_here(&self.transactions, &request) };
            let peers = &self.markers.peers;
            let known_there =
                peers.handle_or_forward(&THIS_NODE, node, request, handle).await.ok()?;
            // A transaction that the response omits must not count as unknown.
            if known_there.len() != are_known.len() {
                return None;
            }
            are_known.iter_mut().zip(known_there).for_each(|(known, here)| *known |= here);
        }
        Some(are_known)
    }

    async fn abort(&self, transaction: &OpenTransaction) {
        let OpenTransaction { topic, partition, producer, content } = *transaction;
        let name = self.markers.controller.image().topic_by_id(topic).map(|it| it.name.clone());
        let Some(topic_name) = name else { return };
        let tp = TopicPartition { topic: topic_name, partition };
        let aborted = match content {
            Content::Records { first_offset, epoch, coordinator_epoch } => {
                let end = TransactionEnd {
                    producer,
                    epoch,
                    result: TransactionResult::Abort,
                    started: None,
                    coordinator_epoch,
                    first_offset: Some(first_offset),
                };
                match self.markers.end(topic, partition, &end) {
                    Ok(ended) => ended.await,
                    Err(code) => Err(code),
                }
            }
            Content::Offsets { started } => self.abort_offsets(partition, producer, started).await,
        };
        match aborted {
            Ok(()) => tracing::warn!(
                partition = %tp, %producer, ?content,
                "aborted a hanging transaction that no coordinator knows"
            ),
            // The next check retries.
            Err(code) => {
                tracing::debug!(partition = %tp, %producer, code = code.name(), "cannot abort hanging transaction");
            }
        }
    }

    async fn abort_offsets(
        &self,
        partition: PartitionIndex,
        producer: ProducerId,
        started: Timestamp,
    ) -> Result<(), ErrorCode> {
        let ended =
            EndedTransaction { producer, started: Some(started), result: TransactionResult::Abort };
        let context = self.markers.groups.context_at(partition)?;
        let request = (GroupId::default(), GroupRequest::EndTransaction(ended));
        match context.submit(request)?.wait().await? {
            GroupResponse::Failed(code) => Err(code),
            _ => Ok(()),
        }
    }
}

/// Handles [`CheckTransactions`] on this node.
pub fn check_here(
    transactions: &CoordinatorRuntime<TransactionShard>,
    request: &CheckTransactions,
) -> Result<Vec<bool>, ErrorCode> {
    let mut by_producer: BTreeMap<ProducerId, Vec<usize>> = BTreeMap::new();
    for (at, (producer, _)) in request.transactions.iter().enumerate() {
        by_producer.entry(*producer).or_default().push(at);
    }
    let mut are_known = vec![false; request.transactions.len()];
    for index in &request.coordinators {
        let context = transactions.context_at(*index)?;
        context.read(|shard| {
            for (_, metadata) in shard.iter_committed().filter(|(_, metadata)| is_open(metadata)) {
                for at in by_producer.get(&metadata.producer_id).into_iter().flatten() {
                    let partition = request.transactions[*at].1;
                    let mut partitions = metadata.partitions.iter();
                    are_known[*at] |= partitions.any(|it| (it.id, it.partition) == partition);
                }
            }
        })?;
    }
    Ok(are_known)
}

fn is_open(metadata: &TransactionMetadata) -> bool {
    metadata.state == TransactionState::Ongoing || metadata.state.is_prepared()
}
