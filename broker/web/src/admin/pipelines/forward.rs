//! Executes a request about a pipeline on a node that has it, because only that node has its program.

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::json;
use vltava_metadata::audit::Outcome;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::Node;
use vltava_node::access::{self, Access};
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;

use super::{
    Action, await_start, describe_elsewhere, execute, execute_without_tasks, failed, no_pipeline,
    remove,
};
use crate::admin::guard::missing_right;

/// How long the other node may take. `finish` waits for eight seconds, and then five for one more task.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The most bytes of a response from another node.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// A request about a pipeline. It is forwarded at most once.
#[derive(Debug, Serialize, Deserialize)]
pub struct PipelineRequest {
    name: String,
    action: Action,
}

/// An HTTP response on its way between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Page {
    status: u16,
    is_json: bool,
    body: String,
}

impl PeerRequest for PipelineRequest {
    const API: u8 = 34;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = Page;

    fn timeout(&self) -> Duration {
        TIMEOUT
    }
}

impl PipelineRequest {
    /// Executes the request of another node, with the rights of its caller.
    pub async fn respond(self, node: &Arc<Node>, access: Access) -> Page {
        let operation = match self.action {
            Action::Explain(_) => Operation::Describe,
            Action::Query { .. } => Operation::Read,
            Action::Pause | Action::Resume => Operation::AlterConfigs,
            Action::Reset { .. } | Action::Finish { .. } | Action::Forget(_) | Action::Skip(_) => {
                Operation::Delete
            }
        };
        let group = Resource::Group(&self.name);
        let is_allowed = access.metadata().check(operation, group).is_ok();
        let response = match node.pipelines.get(&self.name) {
            _ if !is_allowed => failed(StatusCode::FORBIDDEN, &missing_right(operation, group)),
            Some(pipeline) => execute(node, access, pipeline, self.action).await,
            None => no_pipeline(&self.name, &[]),
        };
        let (head, body) = response.into_parts();
        let is_json = head.headers.get(header::CONTENT_TYPE).is_some_and(|it| it == JSON);
        let Ok(body) = to_bytes(body, PAGE_BYTES_MAX).await else {
            let error =
                "the response is too large to be forwarded: ask a node that runs the pipeline";
            let body = json!({ "error": error }).to_string();
            return Page { status: StatusCode::CONFLICT.as_u16(), is_json: true, body };
        };
        Page {
            status: head.status.as_u16(),
            is_json,
            body: String::from_utf8_lossy(&body).into_owned(),
        }
    }
}

const JSON: &str = "application/json";

/// Executes an action here, or on the first other node that has the pipeline. Audits those that delete state;
/// a pause is a change of settings, and audited as that.
pub(super) async fn anywhere(
    node: &Arc<Node>,
    access: Access,
    name: String,
    action: Action,
) -> Response {
    let (audited, details) = match &action {
        Action::Forget(store) => ("pipeline.forget", json!({ "store": store })),
        Action::Skip(id) => ("pipeline.skip", json!({ "event": id })),
        Action::Reset { start } => ("pipeline.reset", json!({ "start": start })),
        Action::Finish { until } => ("pipeline.finish", json!({ "until": until })),
        Action::Explain(_) | Action::Query { .. } | Action::Pause | Action::Resume => {
            return route(node, access, name, action).await;
        }
    };
    let change = access.begin(|| access::Action::new(audited, "pipeline", &name).with(details));
    let (operation, group) = (Operation::Delete, Resource::Group(&name));
    let checked = change.metadata().check(operation, group);
    let response = match checked {
        Ok(()) => route(node, access, name, action).await,
        Err(_) => failed(StatusCode::FORBIDDEN, &missing_right(operation, group)),
    };
    let status = response.status();
    let outcome = match status {
        _ if status.is_success() => Outcome::Ok,
        StatusCode::FORBIDDEN => Outcome::Denied,
        StatusCode::SERVICE_UNAVAILABLE => Outcome::Unknown,
        _ => Outcome::Failed,
    };
    change.finish_as(outcome, (outcome != Outcome::Ok).then(|| status.as_str()));
    response
}

async fn route(node: &Arc<Node>, access: Access, name: String, action: Action) -> Response {
    await_start(node, &name).await;
    if let Some(pipeline) = node.pipelines.get(&name) {
        return execute(node, access, pipeline, action).await;
    }
    let others = describe_elsewhere(node, &name).await;
    let has_it = others.iter().find(|(_, state)| state.as_ref().is_some_and(|it| it.is_known));
    let Some(&(other, _)) = has_it else {
        if node.follower.image().statements.contains_key(&name) {
            return execute_without_tasks(node, access, &name, action).await;
        }
        let silent = others.iter().filter(|(_, state)| state.is_none());
        let unanswered: Vec<_> = silent.map(|(other, _)| other.0).collect();
        return match action {
            Action::Reset { .. } => remove(node, &name, &unanswered).await,
            _ => no_pipeline(&name, &unanswered),
        };
    };
    let request = PipelineRequest { name, action };
    match node.peers.ask_as(access.caller().clone(), other, &request).await {
        Ok(Page { status, is_json, body }) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
            let content_type = if is_json { JSON } else { "text/plain; charset=utf-8" };
            (status, [(header::CONTENT_TYPE, content_type)], body).into_response()
        }
        Err(error) => {
            let error = format!("node {other}, which runs the pipeline, did not respond: {error}");
            failed(StatusCode::SERVICE_UNAVAILABLE, &error)
        }
    }
}
