//! Takes a request to the leader of `_schemas`, and waits for one during an election.
//!
//! Without a leader, this node's copy answers queries: at once for what never changes, otherwise after the
//! wait. Only a leader says that something does not exist.

use std::io::ErrorKind;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::Instant;
use vltava_coordinator::registry::{RegistryError, Response};
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_protocol::ids::PartitionIndex;

use super::{Result, Schemas};
use crate::access::restoring;
use crate::peers::request::PeerError;
use crate::registry::{Failure, RegistryRequest};

/// How long a request waits for a leader.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(5);

type Sending<'a> = Pin<Box<dyn Future<Output = Result<Response>> + Send + 'a>>;

impl Schemas {
    pub(super) fn send(&self, request: RegistryRequest) -> Sending<'_> {
        self.send_within(LEADER_WAIT, false, request)
    }

    /// With `is_in_subject`, the copy does not answer that a schema is in other subjects only.
    ///
    /// Returns a boxed future, because an `async fn` would be compiled into every crate that awaits it.
    pub(super) fn send_within(
        &self,
        wait: Duration,
        is_in_subject: bool,
        request: RegistryRequest,
    ) -> Sending<'_> {
        Box::pin(async move {
            if restoring::is_incomplete(&self.access.node) {
                return Err(RegistryError::Unavailable("the cluster is being restored".to_owned()));
            }
            let deadline = Instant::now() + wait;
            let mut leaders = self.access.watch_leaders();
            loop {
                let error = match self.attempt(&request).await {
                    Ok(response) => return Ok(response),
                    Err(Failure::NotDone(reason)) => RegistryError::Unavailable(reason),
                    Err(Failure::Refused(it)) if it.is_retriable() && request.is_idempotent() => it,
                    Err(Failure::Refused(error)) => return Err(error),
                };
                let is_last = Instant::now() >= deadline;
                if (is_last || request.reads_constant())
                    && let Some(response) = self.ask_copy(&request).await
                    && !(is_in_subject && request.is_denied_by(Ok(&response)))
                {
                    return Ok(response);
                }
                if is_last {
                    return Err(error);
                }
                leaders.changed(deadline).await;
            }
        })
    }

    async fn attempt(&self, request: &RegistryRequest) -> std::result::Result<Response, Failure> {
        let node = &self.access.node;
        let not_done = |what: &str, error: &dyn std::fmt::Display| {
            Failure::NotDone(format!("cannot {what}: {error}"))
        };
        // Another node may have just created the topic.
        if !self.exists() {
            let image = node.controller.newest_image().await;
            image.map_err(|error| not_done("read the metadata", &error))?;
        }
        if !self.exists() {
            if let Some(response) = node.registry.execute_without_topic(request).await? {
                return Ok(response);
            }
            let created = self.access.ensure_coordinators_topic(SCHEMAS_TOPIC).await;
            created.map_err(|error| not_done("create its topic", &error))?;
        }
        let topic = node.follower.image().topic(SCHEMAS_TOPIC).cloned();
        let leader = topic.and_then(|it| self.access.leadership(&it, PartitionIndex(0)).leader);
        let Some(leader) = leader else {
            return Err(Failure::NotDone(format!("the topic {SCHEMAS_TOPIC} has no leader")));
        };
        if leader == node.node_id {
            return self.execute_here(request).await;
        }
        let caller = self.access.caller.clone();
        node.peers.ask_as(caller, leader, request).await.unwrap_or_else(|error| {
            let reason = format!("cannot reach node {leader}, which leads it: {error}");
            Err(match error {
                PeerError::Unanswered(error) if error.kind() != ErrorKind::ConnectionRefused => {
                    RegistryError::Unavailable(reason).into()
                }
                _ => Failure::NotDone(reason),
            })
        })
    }

    /// Executes a request if this node leads, within the caller's limits. The node that has received the
    /// request must have checked the permissions.
    pub async fn execute_here(
        &self,
        request: &RegistryRequest,
    ) -> std::result::Result<Response, Failure> {
        self.access.node.registry.execute(self.access.limited(), request).await
    }

    async fn ask_copy(&self, request: &RegistryRequest) -> Option<Response> {
        let RegistryRequest::Query(query) = request else { return None };
        let copy = &self.access.node.registry.copy;
        copy.catch_up(&copy.partition()?).await.ok()?;
        // A replica that is being filled has no state yet, which is not the same as an empty one.
        copy.read(|registry, applied| registry.answer(query).ok().filter(|_| applied.0 > 0))
    }
}
