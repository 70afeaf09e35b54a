//! Writes the markers of decided transactions, on whichever nodes lead their partitions.
//!
//! ```text
//! shard ── MarkersToWrite ──▶ MarkerWriter ──▶ leaders of the partitions, one request per node
//!   ▲                              │ retried until all have it
//!   └────────── Complete ──────────┘
//! ```
//!
//! A partition of `__consumer_offsets` gets no marker in its log. Its coordinator commits or drops the
//! offsets of the transaction instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use vltava_base::clock::Clock;
use vltava_base::tasks;
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::request::EndedTransaction;
use vltava_coordinator::group::{GroupRequest, GroupResponse, GroupShard};
use vltava_coordinator::transaction::TransactionShard;
use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::{MarkersToWrite, Producer, TransactionRequest};
use vltava_metadata::image::TopicKind;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::TransactionResult;
use vltava_replication::replica::TransactionEnd;

use crate::controller::Controller;
use crate::coordinator::context::{CoordinatorContext, Worker};
use crate::coordinator::runtime::CoordinatorRuntime;
use crate::partitions::Partitions;
use crate::peer_request;
use crate::peers::Peers;
use crate::peers::messages::PartitionId;
use crate::peers::request::THIS_NODE;
use crate::router::Router;

/// The delay before markers are sent again; it doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long another node may take. Its partitions may wait for other replicas.
const WRITE_MAX: Duration = Duration::from_secs(10);

/// Writes the markers of one transaction to partitions that the receiver leads. The response says for each
/// partition whether its marker is committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteMarkers {
    partitions: Vec<PartitionId>,
    producer: Producer,
    /// The start of the transaction.
    started: Timestamp,
    result: TransactionResult,
    /// The leader epoch of the transaction's coordinator.
    coordinator_epoch: LeaderEpoch,
}

peer_request!(24, WriteMarkers -> Vec<bool>, WRITE_MAX);

/// Sends the markers of decided transactions to the partition leaders, and writes those for this node.
#[derive(Debug)]
pub struct MarkerWriter {
    pub partitions: Arc<Partitions>,
    pub peers: Arc<Peers>,
    pub router: Router,
    pub controller: Arc<Controller>,
    pub groups: Arc<CoordinatorRuntime<GroupShard>>,
    pub clock: Arc<Clock>,
}

impl MarkerWriter {
    /// The worker for the coordinators of transactions. To be called on a tokio runtime.
    pub fn worker(self: &Arc<Self>) -> Worker<TransactionShard> {
        let writer = self.clone();
        let runtime = Handle::current();
        Arc::new(move |context, markers| {
            let (writer, watchdog) =
                (writer.clone(), writer.peers.watchdog("write transaction markers"));
            drop(tasks::spawn_on(&runtime, async move {
                // The shard asks only once, and a repeated marker has no effect.
                let write = || writer.clone().write(context.clone(), markers.clone());
                while watchdog.catch(write()).await.is_none() {
                    watchdog.pause().await;
                }
            }));
        })
    }

    /// Writes the markers of one transaction. Ends early if another node has become its coordinator.
    async fn write(
        self: Arc<Self>,
        context: Arc<CoordinatorContext<TransactionShard>>,
        work: MarkersToWrite,
    ) {
        let mut remaining = work.partitions.clone();
        let mut backoff = BACKOFF_MIN;
        loop {
            let Ok(epoch) = context.epoch() else { return };
            remaining = self.write_once(&work, epoch, remaining).await;
            if remaining.is_empty() {
                break;
            }
            tracing::debug!(id = %work.id, partitions = remaining.len(), "retrying transaction markers");
            tokio::time::sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
            remaining = self.without_deleted(remaining).await;
        }
        let complete = TransactionRequest::Complete { started: work.started };
        if let Ok(response) = context.submit((work.id, complete)) {
            // If the log rejects the record, the shard asks for the markers again.
            let _ = response.wait().await;
        }
    }

    /// Sends the markers to the current leaders. Returns the partitions that do not have them yet.
    async fn write_once(
        self: &Arc<Self>,
        work: &MarkersToWrite,
        epoch: LeaderEpoch,
        partitions: Vec<TransactionPartition>,
    ) -> Vec<TransactionPartition> {
        let mut by_leader: BTreeMap<Option<NodeId>, Vec<TransactionPartition>> = BTreeMap::new();
        for partition in partitions {
            let leader = self.router.leader(partition.id, partition.partition);
            by_leader.entry(leader).or_default().push(partition);
        }
        let mut remaining = by_leader.remove(&None).unwrap_or_default();
        let mut writing = JoinSet::new();
        for (leader, partitions) in by_leader {
            let request = WriteMarkers {
                partitions: partitions.iter().map(|it| (it.id, it.partition)).collect(),
                producer: work.producer,
                started: work.started,
                result: work.result,
                coordinator_epoch: epoch,
            };
            let writer = self.clone();
            let leader = leader.expect("partitions without a leader were removed");
            writing.spawn(async move {
                let written = writer.write_on(leader, request).await;
                let partitions = partitions.into_iter().zip(written);
                partitions.filter(|(_, is_written)| !is_written).map(|(it, _)| it).collect()
            });
        }
        remaining
            .extend(writing.join_all().await.into_iter().flat_map(|remaining: Vec<_>| remaining));
        remaining
    }

    /// Returns whether each marker is committed.
    async fn write_on(&self, leader: NodeId, request: WriteMarkers) -> Vec<bool> {
        let count = request.partitions.len();
        let handle = |request| async { Ok(self.write_here(request).await) };
        let written = self.peers.handle_or_forward(&THIS_NODE, leader, request, handle).await;
        // A marker that the response omits must not count as written.
        let is_complete = |written: Vec<bool>| {
            (written.len() == count).then_some(written).ok_or(ErrorCode::UnknownServerError)
        };
        written.and_then(is_complete).unwrap_or_else(|code| {
            tracing::debug!(%leader, %code, "cannot write transaction markers on another node");
            vec![false; count]
        })
    }

    /// Writes markers to partitions that this node leads. Returns whether each of them is committed.
    pub async fn write_here(&self, request: WriteMarkers) -> Vec<bool> {
        let end = TransactionEnd {
            producer: request.producer.id,
            epoch: request.producer.epoch,
            result: request.result,
            started: Some(request.started),
            coordinator_epoch: request.coordinator_epoch.0,
            first_offset: None,
        };
        // All are appended before any commit is awaited, so that they share a flush round.
        let partitions = request.partitions.into_iter();
        let begun: Vec<_> = partitions.map(|(topic, index)| self.end(topic, index, &end)).collect();
        let mut written = Vec::with_capacity(begun.len());
        for marker in begun {
            let result = match marker {
                Ok(marker) => marker.await,
                Err(code) => Err(code),
            };
            if let Err(code) = result {
                tracing::debug!(code = code.name(), "cannot write transaction marker");
            }
            written.push(result.is_ok());
        }
        written
    }

    /// Ends a producer's transaction in a partition that this node leads. The future resolves when that is
    /// committed.
    pub fn end(
        &self,
        topic: TopicId,
        index: PartitionIndex,
        end: &TransactionEnd,
    ) -> Result<impl Future<Output = Result<(), ErrorCode>> + use<>, ErrorCode> {
        let partition = self.partitions.get_by_id(topic, index);
        let partition = partition.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let (mut in_log, mut of_groups) = (None, None);
        if TopicKind::of(&partition.tp().topic) == TopicKind::Offsets {
            let TransactionEnd { producer, started, result, .. } = *end;
            let ended = EndedTransaction { producer, started, result };
            let context = self.groups.context_at(index)?;
            let request = (GroupId::default(), GroupRequest::EndTransaction(ended));
            of_groups = Some(context.submit(request)?);
        } else {
            in_log = Some(partition.end_transaction(end, self.clock.steady())?);
        }
        Ok(async move {
            if let Some(response) = of_groups {
                return match response.wait().await? {
                    GroupResponse::Failed(code) => Err(code),
                    _ => Ok(()),
                };
            }
            match in_log {
                Some(ack) => ack.await,
                None => Ok(()),
            }
        })
    }

    /// Removes partitions of deleted topics, which need no marker.
    async fn without_deleted(
        &self,
        mut partitions: Vec<TransactionPartition>,
    ) -> Vec<TransactionPartition> {
        let image = self.controller.image();
        let exists = |partition: &TransactionPartition| {
            let topic = image.topic_by_id(partition.id);
            topic.is_some_and(|topic| topic.partition(partition.partition).is_some())
        };
        if partitions.iter().all(exists) {
            return partitions;
        }
        // This node may not have applied the creation of the topic yet.
        let Ok(image) = self.controller.newest_image().await else { return partitions };
        partitions.retain(|partition| image.topic_by_id(partition.id).is_some());
        partitions
    }
}
