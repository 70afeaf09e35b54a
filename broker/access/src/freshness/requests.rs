//! The requests of a wait, with one for each node. They exist from cluster version 7 on.
//!
//! The receiver holds a request until it can give the awaited response, or for a limited time. It checks no
//! permission, because a node sends these on its own behalf, and filters what it tells a reader.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};
use vltava_base::resources::Pool;
use vltava_metadata::security::Operation;
use vltava_metadata::statements::Fence;
use vltava_node::partition::Waiter;
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::messages::PartitionId;
use vltava_node::peers::request::{PeerRequest, THIS_NODE};
use vltava_node::router::Attempts;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId};
use vltava_streams::{Reaching, Unreachable};

use super::graph::Graph;
use super::round::TaskState;
use crate::find_offset::FoundOffset;
use crate::{Access, Node};

/// How long a leader holds a request for its last stable offsets.
const STABLE_HOLD: Duration = Duration::from_secs(1);
/// The longest time for which a node holds a request to its tasks.
pub(super) const TASK_HOLD_MAX: Duration = Duration::from_secs(16);
/// How much longer the sender waits for a response.
const RESPONSE_MAX: Duration = Duration::from_secs(3);
/// A leader that was deposed can report an old end for this long. A log that still ends before a commit
/// afterwards has lost it.
const DEPOSED_MAX: Duration = Duration::from_secs(3);

/// An offset of a partition, before which everything is awaited.
pub(super) type End = (PartitionId, Offset);

/// Requests the ends of partitions that the receiver leads, once no transaction is open before these offsets.
#[derive(Debug, Serialize, Deserialize)]
pub struct AwaitStable {
    ends: Vec<End>,
}

impl PeerRequest for AwaitStable {
    const API: u8 = 68;
    const PURPOSE: Purpose = Purpose::Reads;
    /// `None` for a partition that the receiver does not lead.
    type Response = Vec<Option<FoundOffset>>;

    fn timeout(&self) -> Duration {
        STABLE_HOLD + RESPONSE_MAX
    }
}

impl AwaitStable {
    /// Handles the request. Cancel-safe.
    pub async fn respond(self, node: &Arc<Node>) -> Vec<Option<FoundOffset>> {
        let access = Access::new(node.clone(), THIS_NODE);
        let deadline = Instant::now() + STABLE_HOLD;
        let mut waiter: Option<Arc<Waiter>> = None;
        loop {
            let mut all = Vec::with_capacity(self.ends.len());
            let mut is_held = false;
            for ((topic, index), end) in &self.ends {
                let found = match access.topic(Operation::Describe, *topic) {
                    Ok(topic) => topic.find_offset_here(*index, None).await.ok(),
                    Err(_) => None,
                };
                is_held |= found.is_some_and(|it| it.offset < it.high_watermark.min(*end));
                all.push(found);
            }
            match &waiter {
                _ if !is_held || Instant::now() >= deadline => return all,
                Some(waiter) => drop(timeout_at(deadline, waiter.notified()).await),
                None => {
                    let waiter = waiter.insert(Waiter::new());
                    let local =
                        |((topic, index), _): &End| node.partitions.get_by_id(*topic, *index);
                    self.ends.iter().filter_map(local).for_each(|it| it.watch(waiter));
                }
            }
        }
    }
}

/// Asks tasks that run on the receiver to reach offsets of their inputs.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReachOffsets {
    pub(super) tasks: Vec<TaskTarget>,
    /// The response comes after this time at the latest, and as soon as a task has halted or moved.
    pub(super) hold_ms: u32,
}

/// One task of a [`ReachOffsets`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TaskTarget {
    pub(super) statement: Fence,
    pub(super) partition: PartitionIndex,
    pub(super) ends: Vec<(TopicId, Offset)>,
}

impl PeerRequest for ReachOffsets {
    const API: u8 = 69;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = Vec<TaskState>;

    fn timeout(&self) -> Duration {
        self.hold() + RESPONSE_MAX
    }
}

impl ReachOffsets {
    fn hold(&self) -> Duration {
        Duration::from_millis(self.hold_ms.into()).min(TASK_HOLD_MAX)
    }

    /// Handles the request. Cancel-safe.
    pub async fn respond(self, node: &Node) -> Vec<TaskState> {
        let mut tasks: Vec<_> = self.tasks.iter().map(|task| task.begin(node)).collect();
        let replies = poll_fn(|cx| {
            for task in &mut tasks {
                if let Ok(reaching) = task
                    && let Poll::Ready(reply) = reaching.poll(cx.waker())
                {
                    let reached = |failing_rows| TaskState::Reached { failing_rows };
                    *task = Err(reply.map_or(TaskState::Unavailable, reached));
                }
            }
            let has_failed =
                |it: &_| matches!(it, Err(TaskState::Unavailable | TaskState::Stopped(_)));
            let is_over = tasks.iter().all(Result::is_err) || tasks.iter().any(has_failed);
            if is_over { Poll::Ready(()) } else { Poll::Pending }
        });
        // The tasks that have not replied by then are behind.
        drop(timeout(self.hold(), replies).await);
        let behind = |it: Reaching| TaskState::Behind {
            records: it.lag(),
            cause: it.cause().map(|it| it.to_string()),
        };
        tasks.into_iter().map(|task| task.map_or_else(|state| state, behind)).collect()
    }
}

impl TaskTarget {
    /// Passes the request to the task, or returns its state at once.
    fn begin(&self, node: &Node) -> Result<Reaching, TaskState> {
        let pipeline = node.pipelines.of_statement(&self.statement).map_err(TaskState::Stopped)?;
        let reaching = pipeline.ok_or(TaskState::Unavailable)?.reach(self.partition, &self.ends);
        reaching.map_err(|cause| match cause {
            Unreachable::NotNow => TaskState::Unavailable,
            Unreachable::Stopped(reason) => TaskState::Stopped(reason),
        })
    }
}

/// The attempts of a request that has no time limit of its own.
pub(super) fn attempts(node: &Node) -> Attempts {
    node.router.read_attempts(Instant::now() + Duration::from_hours(24 * 365 * 10))
}

/// Sends one [`AwaitStable`] to each leader. Returns the partitions that have a response.
pub(super) async fn find_stable(
    node: &Arc<Node>,
    ends: &[End],
) -> BTreeMap<PartitionId, FoundOffset> {
    let mut by_leader: BTreeMap<NodeId, Vec<End>> = BTreeMap::new();
    for end @ ((topic, index), _) in ends {
        if let Some(leader) = node.router.leader(*topic, *index) {
            by_leader.entry(leader).or_default().push(*end);
        }
    }
    let requests = by_leader.into_iter().map(|(leader, ends)| async move {
        let request = AwaitStable { ends: ends.clone() };
        let handle = |it: AwaitStable| async move { Ok(it.respond(node).await) };
        let found = node.router.handle_at(&THIS_NODE, leader, request, handle).await;
        (ends, found.unwrap_or_default())
    });
    let responses = join_all(requests).await;
    let pairs = responses.into_iter().flat_map(|(ends, found)| ends.into_iter().zip(found));
    pairs.filter_map(|((partition, _), found)| Some((partition, found?))).collect()
}

/// Waits until the last stable offsets have reached `ends`, which were committed by `committed_at`, or their
/// topics are deleted. Cancel-safe.
///
/// Only a request that a leader may hold needs a permit. Without one, this polls: otherwise the user's stuck
/// waits would block the reads of all tables to which that user has written.
pub(super) async fn await_stable(
    node: &Arc<Node>,
    permits: &Pool,
    mut ends: Vec<End>,
    committed_at: Instant,
) {
    let mut attempts = attempts(node);
    loop {
        let permit = permits.try_reserve(1).ok();
        let awaited = |(partition, end): &End| {
            (*partition, if permit.is_some() { *end } else { Offset::ZERO })
        };
        let awaited: Vec<_> = ends.iter().map(awaited).collect();
        let may_be_lost = committed_at.elapsed() > DEPOSED_MAX;
        let found = find_stable(node, &awaited).await;
        drop(permit);
        ends.retain(|(partition, end)| {
            let has_passed = found.get(partition).is_some_and(|it| {
                it.offset >= *end || may_be_lost && it.offset == it.high_watermark
            });
            !has_passed && exists(node, partition.0)
        });
        if ends.is_empty() {
            return;
        }
        attempts.retry_read().await;
    }
}

/// Waits until the transactions that are now open in the topics of a graph have ended. Cancel-safe.
pub(super) async fn await_transactions(node: &Arc<Node>, permits: &Pool, graph: &Graph) {
    let mut attempts = attempts(node);
    let mut unknown: Vec<End> = Vec::new();
    for (topic, count) in &graph.topics {
        unknown.extend((0..*count).map(|index| ((*topic, PartitionIndex(index)), Offset::ZERO)));
    }
    let mut held = Vec::new();
    loop {
        let found = find_stable(node, &unknown).await;
        let open = found.iter().filter(|(_, it)| it.offset < it.high_watermark);
        held.extend(open.map(|(partition, it)| (*partition, it.high_watermark)));
        unknown
            .retain(|(partition, _)| !found.contains_key(partition) && exists(node, partition.0));
        if unknown.is_empty() {
            return await_stable(node, permits, held, Instant::now()).await;
        }
        attempts.retry_read().await;
    }
}

pub(super) fn exists(node: &Node, topic: TopicId) -> bool {
    node.metadata.image().topic_by_id(topic).is_some()
}
