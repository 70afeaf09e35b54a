//! Executes a request about a pipeline on a node that has it, because only that node has its program.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;
use vltava_protocol::ids::NodeId;

use super::waits::CHANGE_WAIT;
use super::{Command, ErrorKind, PipelineError, PipelineResult, Reply, authorize, execute};
use crate::Access;

/// How long the other node may take. `finish` waits for eight seconds, and then five for one more task.
const TIMEOUT: Duration = Duration::from_secs(20);
const _: () = assert!(CHANGE_WAIT.as_secs() + 5 < TIMEOUT.as_secs());
/// The most bytes of a response from another node.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The statuses of success. Every other status is the number of an [`ErrorKind`].
const DONE: u16 = 200;
const UNFINISHED: u16 = 202;

/// A request about a pipeline. It is forwarded at most once.
#[derive(Debug, Serialize, Deserialize)]
pub struct PipelineRequest {
    name: String,
    action: Command,
}

/// An encoded [`PipelineResult`]. A node of release 1.0 passes it to its HTTP client unchanged.
#[derive(Debug, Serialize, Deserialize)]
pub struct PipelineResponse {
    status: u16,
    is_json: bool,
    body: String,
}

impl PeerRequest for PipelineRequest {
    const API: u8 = 34;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = PipelineResponse;

    fn timeout(&self) -> Duration {
        TIMEOUT
    }
}

impl PipelineRequest {
    /// Executes the request of another node, with the permissions of its caller.
    pub async fn respond(self, access: Access) -> PipelineResponse {
        let response = PipelineResponse::encode(self.execute_here(&access).await);
        if response.body.len() <= BODY_BYTES_MAX {
            return response;
        }
        let message =
            "the response is too large to be forwarded: ask a node that runs the pipeline";
        PipelineResponse::encode(Err(ErrorKind::Conflict.because(message)))
    }

    async fn execute_here(self, access: &Access) -> PipelineResult {
        authorize(access, &self.name, &self.action)?;
        let pipeline = access.node.pipelines.get(&self.name);
        let pipeline = pipeline.ok_or_else(|| PipelineError::missing(&self.name, &[]))?;
        execute(access, &pipeline, self.action).await
    }
}

/// Executes a command on the node `to`.
pub(super) async fn send(
    access: &Access,
    to: NodeId,
    name: &str,
    command: Command,
) -> PipelineResult {
    let request = PipelineRequest { name: name.to_owned(), action: command };
    match access.node.peers.ask_as(access.caller().clone(), to, &request).await {
        Ok(response) => response.decode(&request.action),
        Err(error) => {
            let message = format!("node {to}, which runs the pipeline, did not respond: {error}");
            Err(ErrorKind::Unavailable.because(message))
        }
    }
}

impl PipelineResponse {
    fn encode(result: PipelineResult) -> Self {
        let is_json = !matches!(result, Ok(Reply::Explanation(_)));
        let (status, body) = match result {
            Ok(Reply::Changed(status)) => (DONE, serde_json::to_string(&status)),
            Ok(Reply::Unfinished(status)) => (UNFINISHED, serde_json::to_string(&status)),
            Ok(Reply::Explanation(text) | Reply::Rows(text)) => (DONE, Ok(text)),
            Ok(Reply::Deleted(_)) => unreachable!("this node has the pipeline"),
            Err(error) => (error.kind as u16, Ok(json!({ "error": error.message }).to_string())),
        };
        Self { status, is_json, body: body.expect("a status is valid JSON") }
    }

    fn decode(self, command: &Command) -> PipelineResult {
        let reply = match (self.status, command) {
            (DONE, Command::Explain(_)) => Ok(Reply::Explanation(self.body)),
            (DONE, Command::Query { .. }) => Ok(Reply::Rows(self.body)),
            (DONE, _) => serde_json::from_str(&self.body).map(Reply::Changed),
            (UNFINISHED, _) => serde_json::from_str(&self.body).map(Reply::Unfinished),
            (number, _) => {
                // After a panic, release 1.0 sends an empty body.
                let body: Value = serde_json::from_str(&self.body).unwrap_or_default();
                let message = body["error"].as_str().unwrap_or("an internal task has failed");
                return Err(ErrorKind::from_number(number).because(message));
            }
        };
        reply.map_err(|error| {
            ErrorKind::Internal.because(format!("cannot read another node's response: {error}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Format, StoreQuery};
    use super::*;

    #[test]
    fn results_keep_the_statuses_of_release_1_0_and_are_decoded_unchanged() {
        let query =
            Command::Query { store: "s".to_owned(), key: None, query: StoreQuery::default() };
        for (command, result, status, is_json) in [
            (Command::Pause, Ok(Reply::Changed(Box::default())), 200, true),
            (Command::Finish { until: None }, Ok(Reply::Unfinished(Box::default())), 202, true),
            (Command::Explain(Format::Text), Ok(Reply::Explanation("a".to_owned())), 200, false),
            (query, Ok(Reply::Rows("{}".to_owned())), 200, true),
            (Command::Explain(Format::Text), Err(ErrorKind::Denied.because("a")), 403, true),
            (Command::Resume, Err(ErrorKind::Unavailable.because("a")), 503, true),
        ] {
            let sent = format!("{result:?}");
            let response = PipelineResponse::encode(result);
            assert_eq!((response.status, response.is_json), (status, is_json), "{sent}");
            assert_eq!(format!("{:?}", response.decode(&command)), sent);
        }
    }
}
