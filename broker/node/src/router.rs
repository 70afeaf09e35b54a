//! Finds the leader of a partition, and decides whether a failed request to a leader is repeated.
//!
//! ```text
//! locate ─> attempt, here or at the peer ─> classify its error ─> Attempts::retry ─> report the error
//!   ^                                                                  │
//!   └───────────────────── after a change of leaders ──────────────────┘
//! ```
//!
//! **Invariant:** after an attempt that may have taken effect, no error says that the request was rejected,
//! and only an idempotent request is repeated.

use std::sync::Arc;

use tokio::time::Instant;
use vltava_metadata::security::Caller;
use vltava_port::bugs::planted;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};

use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::peers::Peers;
use crate::peers::events::LeaderWatch;
use crate::peers::request::PeerRequest;

#[cfg(test)]
pub(crate) mod tests;

/// Takes requests to the leaders of partitions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Router {
    partitions: Arc<Partitions>,
    peers: Arc<Peers>,
}

/// Where a partition is led.
#[derive(Debug)]
pub enum Location {
    /// The local replica leads it.
    Here(Arc<Partition>),
    /// Another node has announced itself as the leader, and is alive.
    At(NodeId),
    /// There is no leader, or this node cannot reach it.
    Nowhere,
}

/// Which attempts of a write may be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// Only those that have had no effect.
    IfRejected,
    /// Also those with an unknown outcome, because the write takes effect only once.
    Idempotent,
}

/// The error of one attempt of a write, and what it means.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedAttempt<E> {
    pub error: E,
    /// The attempt may have taken effect, or may still do so. If in doubt, this must be true.
    pub is_unknown: bool,
    /// Another attempt may succeed, for example at the next leader.
    pub is_temporary: bool,
}

/// The attempts of one request. `E` is the error of a write. A read has no outcome to remember.
#[derive(Debug)]
pub struct Attempts<E = ()> {
    leaders: LeaderWatch,
    retry: Retry,
    deadline: Instant,
    /// The error of the last attempt with an unknown outcome.
    unknown: Option<E>,
}

impl Router {
    pub fn new(partitions: Arc<Partitions>, peers: Arc<Peers>) -> Self {
        Self { partitions, peers }
    }

    /// Where this node sends a request for the leader of a partition.
    pub fn locate(&self, topic: TopicId, index: PartitionIndex) -> Location {
        let local = self.partitions.get_by_id(topic, index);
        if let Some(local) = local.filter(|local| local.leadership().is_leader) {
            return Location::Here(local);
        }
        match self.peers.leaders.get(topic, index).map(|leader| leader.node) {
            Some(node) if node != self.peers.own_id() && self.peers.is_alive(node) => {
                Location::At(node)
            }
            _ => Location::Nowhere,
        }
    }

    /// The node of the [location](Self::locate), which may be this one.
    pub fn leader(&self, topic: TopicId, index: PartitionIndex) -> Option<NodeId> {
        match self.locate(topic, index) {
            Location::Here(_) => Some(self.peers.own_id()),
            Location::At(node) => Some(node),
            Location::Nowhere => None,
        }
    }

    /// Sends a request that changes nothing to a leader on another node, on behalf of `by`.
    ///
    /// Errors: those of the handler, and `LEADER_NOT_AVAILABLE` if the node does not respond.
    pub async fn read_at<R: PeerRequest>(
        &self,
        by: &Caller,
        leader: NodeId,
        request: &R,
    ) -> Result<R::Response, ErrorCode> {
        let response = self.peers.ask_as(by.clone(), leader, request).await;
        response.map_err(|error| error.code_or(ErrorCode::LeaderNotAvailable, R::API, leader))
    }

    /// Calls `handle` if this node is the `leader`, and otherwise sends the request to it, on behalf of `by`.
    ///
    /// Errors: as for [`Self::read_at`]. A request that has got no response may have taken effect.
    pub async fn handle_at<R: PeerRequest, F: Future<Output = Result<R::Response, ErrorCode>>>(
        &self,
        by: &Caller,
        leader: NodeId,
        request: R,
        handle: impl FnOnce(R) -> F,
    ) -> Result<R::Response, ErrorCode> {
        let response = self.peers.handle_or_forward(by, leader, request, handle).await;
        response.map_err(|code| match code {
            ErrorCode::CoordinatorNotAvailable => ErrorCode::LeaderNotAvailable,
            other => other,
        })
    }

    /// Starts the attempts of a write. Call this before the first one, so that a change of leaders during
    /// it is not missed. No retry starts after `deadline`, but each attempt must limit its own time.
    pub fn write_attempts<E>(&self, retry: Retry, deadline: Instant) -> Attempts<E> {
        Attempts::new(self.peers.watch_leaders(), retry, deadline)
    }

    /// Like [`Self::write_attempts`], for a request that changes nothing.
    pub fn read_attempts(&self, deadline: Instant) -> Attempts {
        self.write_attempts(Retry::Idempotent, deadline)
    }
}

impl<E> Attempts<E> {
    /// See [`Router::write_attempts`].
    pub fn new(leaders: LeaderWatch, retry: Retry, deadline: Instant) -> Self {
        Self { leaders, retry, deadline, unknown: None }
    }
}

impl<E: Clone> Attempts<E> {
    /// Waits until the write should be repeated. If it must not be, or the deadline has passed, this returns
    /// the error of the whole request.
    pub async fn retry_write(&mut self, failed: FailedAttempt<E>) -> Result<(), E> {
        let FailedAttempt { error, is_unknown, is_temporary } = failed;
        if is_unknown {
            self.unknown = Some(error.clone());
        } else if planted("an unknown outcome is forgotten") {
            self.unknown = None;
        }
        let is_safe = !is_unknown || self.retry == Retry::Idempotent;
        if is_temporary && is_safe && self.leaders.changed(self.deadline).await {
            return Ok(());
        }
        Err(self.unknown_or(error))
    }

    /// Whether an attempt may have taken effect.
    pub fn is_unknown(&self) -> bool {
        self.unknown.is_some()
    }

    /// The error to report for a rejection. A rejection does not undo an earlier attempt, which may even be
    /// its cause.
    pub fn unknown_or(&self, rejection: E) -> E {
        self.unknown.clone().unwrap_or(rejection)
    }
}

impl Attempts {
    /// Waits until the read should be repeated. Returns false if the deadline has passed. Cancel-safe.
    pub async fn retry_read(&mut self) -> bool {
        self.leaders.changed(self.deadline).await
    }
}
