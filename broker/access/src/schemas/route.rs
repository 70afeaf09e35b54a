//! Takes a request to the leader of `_schemas`, and waits for one during an election.
//!
//! Without a leader, this node's copy responds to queries: at once for what never changes, otherwise after
//! the wait. Only a leader says that something does not exist.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::Instant;
use vltava_coordinator::registry::{RegistryError, Response};
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_node::router::{FailedAttempt, Retry};
use vltava_protocol::ids::PartitionIndex;

use super::{Result, Schemas};
use crate::registry::{Failure, RegistryRequest};
use crate::restoring;

/// How long a request waits for a leader.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(5);

type Sending<'a> = Pin<Box<dyn Future<Output = Result<Response>> + Send + 'a>>;

impl Schemas {
    pub(super) fn send(&self, request: RegistryRequest) -> Sending<'_> {
        self.send_within(LEADER_WAIT, false, request)
    }

    /// With `is_in_subject`, the copy does not report that a schema is in other subjects only.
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
            let retry = if request.is_idempotent() { Retry::Idempotent } else { Retry::IfRejected };
            let mut attempts = self.access.write_attempts(retry, Instant::now() + wait);
            let error = loop {
                let failed = match self.attempt(&request).await {
                    Ok(response) => return Ok(response),
                    Err(failure) => classify(failure, &request),
                };
                if failed.is_temporary
                    && request.reads_constant()
                    && let Some(response) = self.ask_copy(&request, is_in_subject).await
                {
                    return Ok(response);
                }
                if let Err(error) = attempts.retry_write(failed).await {
                    break error;
                }
            };
            if !error.is_retriable() {
                return Err(error);
            }
            self.ask_copy(&request, is_in_subject).await.ok_or(error)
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
        let topic = node.metadata.image().topic(SCHEMAS_TOPIC).cloned();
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
            if error.is_response_lost() {
                Err(RegistryError::Unavailable(reason).into())
            } else {
                Err(Failure::NotDone(reason))
            }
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

    async fn ask_copy(&self, request: &RegistryRequest, is_in_subject: bool) -> Option<Response> {
        let RegistryRequest::Query(query) = request else { return None };
        let copy = &self.access.node.registry.copy;
        copy.catch_up(&copy.partition()?).await.ok()?;
        // A replica that is being filled has no state yet, which is not the same as an empty one.
        let response = copy.read(|it, applied| it.respond(query).ok().filter(|_| applied.0 > 0));
        response.filter(|it| !(is_in_subject && request.is_denied_by(Ok(it))))
    }
}

fn classify(failure: Failure, request: &RegistryRequest) -> FailedAttempt<RegistryError> {
    let (is_unknown, error) = match failure {
        Failure::NotDone(reason) => (false, RegistryError::Unavailable(reason)),
        Failure::Rejected(error) => (error.is_retriable() && request.may_write(), error),
    };
    FailedAttempt { is_unknown, is_temporary: error.is_retriable(), error }
}

#[cfg(test)]
mod tests {
    use vltava_coordinator::registry::{Change, Query};

    use super::*;
    use crate::append::tests::error_after;

    #[tokio::test(start_paused = true)]
    async fn retry_of_a_change_that_may_be_stored_is_not_rejected() {
        let unset = RegistryRequest::Change(Change::UnsetLevel(None));
        let query = RegistryRequest::Query(Query::Fetch(Vec::new()));
        let lost = Failure::Rejected(RegistryError::Unavailable("no response".to_owned()));
        let not_done = Failure::NotDone("no leader".to_owned());
        for (request, first, code) in
            [(&unset, &lost, 50_004), (&unset, &not_done, 40_408), (&query, &lost, 40_408)]
        {
            let missing = Failure::Rejected(RegistryError::NoConfig("orders".to_owned()));
            let failures = [first.clone(), missing].map(|it| classify(it, request));
            let error = error_after(Retry::Idempotent, failures).await;
            assert_eq!(error.map(|it| it.code()), Some(code), "{request:?}, {first:?}");
        }
    }
}
