//! Finds the coordinator of a group or a transactional id, and sends it requests.

use std::collections::BTreeSet;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::{FindCoordinatorRequest, Request};

use super::connection::{Connection, Versions};
use super::waiting::Wait;
use super::{Client, ClientError, text};

/// What a coordinator is responsible for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CoordinatorKey<'a> {
    Group(&'a str),
    TransactionalId(&'a str),
}

impl<'a> CoordinatorKey<'a> {
    fn name(self) -> &'a str {
        match self {
            Self::Group(name) | Self::TransactionalId(name) => name,
        }
    }

    /// `key_type` of FindCoordinator.
    fn kind(self) -> i8 {
        match self {
            Self::Group(_) => 0,
            Self::TransactionalId(_) => 1,
        }
    }
}

impl std::fmt::Display for CoordinatorKey<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Group(name) => write!(f, "group {name}"),
            Self::TransactionalId(name) => write!(f, "transactional id {name}"),
        }
    }
}

impl Client {
    /// Returns the coordinator. Waits while the cluster is choosing one.
    pub async fn coordinator(&mut self, key: CoordinatorKey<'_>) -> Result<NodeId, ClientError> {
        let mut wait = Wait::begin();
        loop {
            match self.find_coordinator(key).await {
                Err(error) if error.is_transient() && wait.retry(self.timeout(), &error).await => {}
                found => return found,
            }
        }
    }

    /// Sends a request to each coordinator of the internal `topic`. Waits until every partition of it has a
    /// leader, and starts again if one has changed meanwhile: a node silently omits what it does not lead.
    pub(super) async fn list_from_coordinators<R: Request + 'static>(
        &mut self,
        topic: &str,
        versions: Versions,
        request: impl Fn() -> R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<Vec<(NodeId, R::Response)>, ClientError> {
        let mut wait = Wait::begin();
        loop {
            let listed = async {
                let before = self.coordinators(topic).await?;
                let mut responses = Vec::new();
                for node in before.iter().map(|(node, _)| *node).collect::<BTreeSet<_>>() {
                    let response = self.ask_node(node, versions, |_| request()).await?;
                    ClientError::check(
                        || format!("the list of node {node}"),
                        code(&response),
                        None,
                    )?;
                    responses.push((node, response));
                }
                if self.coordinators(topic).await? != before {
                    return Err(unavailable(topic, "a coordinator has moved".to_owned()));
                }
                Ok(responses)
            };
            match listed.await {
                Err(error) if error.is_transient() && wait.retry(self.timeout(), &error).await => {}
                listed => return listed,
            }
        }
    }

    /// The leader of each partition of an internal topic, with its epoch. All nodes if the topic does not
    /// exist yet, or the user may not describe it.
    async fn coordinators(&mut self, topic: &str) -> Result<Vec<(NodeId, i32)>, ClientError> {
        let view = self.cluster(Some(&[topic]), false).await?;
        let Some(known) = view.topics.first().filter(|known| known.error == 0) else {
            if view.controller.is_none() {
                return Err(unavailable(topic, "the cluster has no controller".to_owned()));
            }
            return Ok(view.nodes.iter().map(|node| (node.id, 0)).collect());
        };
        let leaders = known.partitions.iter().filter_map(|it| Some((it.leader?, it.leader_epoch)));
        let leaders: Vec<_> = leaders.collect();
        let all = known.partitions.len();
        match all - leaders.len() {
            0 => Ok(leaders),
            missing => {
                Err(unavailable(topic, format!("no leader for {missing} of {all} partitions")))
            }
        }
    }

    async fn find_coordinator(&mut self, key: CoordinatorKey<'_>) -> Result<NodeId, ClientError> {
        // Version 0 finds coordinators of groups only.
        let oldest = i16::from(key.kind());
        let build = |version| {
            let request = FindCoordinatorRequest::default().with_key_type(key.kind());
            // From version 4 on, a request may ask for several.
            if version < 4 {
                request.with_key(text(key.name()))
            } else {
                request.with_coordinator_keys(vec![text(key.name())])
            }
        };
        let response = self.ask(Versions::of(oldest, 6), build).await?;
        let (code, message, node, host, port) = match response.coordinators.first() {
            Some(one) => (one.error_code, &one.error_message, one.node_id, &one.host, one.port),
            None => (
                response.error_code,
                &response.error_message,
                response.node_id,
                &response.host,
                response.port,
            ),
        };
        ClientError::check(|| format!("coordinator of {key}"), code, message.as_ref())?;
        let node = NodeId(node.0);
        self.learn_address(node, (host.to_string(), u16::try_from(port).unwrap_or(0)));
        Ok(node)
    }

    /// Sends a request to a coordinator. `code` returns the error code of a response; while that says
    /// that the coordinator has moved or is not ready, the request is repeated.
    pub(super) async fn ask_coordinator<R: Request + 'static>(
        &mut self,
        key: CoordinatorKey<'_>,
        versions: Versions,
        build: impl Fn(i16) -> R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let mut wait = Wait::begin();
        loop {
            let node = self.coordinator(key).await?;
            let response = self.ask_node(node, versions, &build).await?;
            let code = code(&response);
            let reason = || ClientError::Rejected { what: key.to_string(), code, message: None };
            if !is_unsettled(code) || !wait.retry(self.timeout(), &reason()).await {
                return Ok(response);
            }
        }
    }

    /// Opens a separate connection to a coordinator.
    pub(super) async fn coordinator_connection(
        &mut self,
        key: CoordinatorKey<'_>,
    ) -> Result<Connection, ClientError> {
        let node = self.find_coordinator(key).await?;
        let (host, port) = &self.addresses[&node];
        Connection::open(&format!("{host}:{port}"), self.timeout, &self.security).await
    }
}

fn unavailable(topic: &str, reason: String) -> ClientError {
    let code = ErrorCode::CoordinatorNotAvailable.code();
    ClientError::Rejected {
        what: format!("the coordinators in {topic}"),
        code,
        message: Some(reason),
    }
}

/// Whether a request may succeed soon: the coordinator has moved or is not ready, or a transaction is
/// being ended.
fn is_unsettled(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator
                | ErrorCode::UnstableOffsetCommit
                | ErrorCode::ConcurrentTransactions
        )
    )
}
