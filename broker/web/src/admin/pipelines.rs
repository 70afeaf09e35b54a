//! Admin pages of the pipelines in the cluster. Every node serves them, whether it has the pipeline or not.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use tokio::task::JoinError;
use tokio::time::{Instant, timeout, timeout_at};
use vltava_metadata::decide::{ControlError, TopicRef};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{base_name, namespace_of};
use vltava_monitor::collect::Collector;
use vltava_monitor::collect::visible::{hide_in_status, sees_pipeline_topic, sources};
use vltava_node::Node;
use vltava_node::access::Access;
use vltava_node::peers::messages::{DescribePipeline, PipelineState};
use vltava_node::tasks::spawn_blocking;
use vltava_protocol::ids::{NodeId, Offset, Timestamp, TopicPartition};
use vltava_streams::{FinishError, Kept, Pipeline, PipelineStatus, QueryError, RunError};

use self::forward::anywhere;
use super::blocking;
use super::guard::missing_right;
use crate::http::routing::{get, post};

pub(super) mod forward;

/// How long a request waits for a pipeline to pause, resume or restart.
const CHANGE_WAIT: Duration = Duration::from_secs(8);
/// How long a resumed pipeline is watched, in case it stops again at once.
const FIRST_RECORD_WAIT: Duration = Duration::from_secs(1);
/// How often a request that waits checks the state of the pipeline.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same for the state on other nodes.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `GET /pipelines/<name>` responds with a [`PipelineReport`](vltava_streams::PipelineReport) of all nodes as
/// JSON, and `GET /pipelines` with `{"pipelines": [those], "unanswered": [node ids]}`.
///
/// `POST /pipelines/<name>/pause`, `…/resume` and `…/reset` apply to all nodes, and respond with the
/// [`PipelineStatus`] of one.
///
/// `GET /pipelines/<name>/explain` draws the topology as text, with `?as=mermaid` as a Mermaid diagram, and
/// with `?as=json` as JSON.
///
/// `POST /pipelines/<name>/reset` also accepts a pipeline that does not run on any node. The response
/// `{"deleted": […]}` then lists its internal topics. `POST /pipelines/<name>/forget/<store>` deletes a
/// store that only another version of the pipeline uses.
///
/// `POST /pipelines/<name>/reset?start=` names the time, in milliseconds, before which the new offsets skip
/// records: the results of windows that began earlier are marked as partial. By default, it is the time after
/// the newest skipped record.
///
/// `POST /pipelines/<name>/finish` ends a backfill: see [`Pipeline::finish`]. `?until=` is a time in
/// milliseconds. The status is 202 if tasks are still working; repeat the request then.
///
/// `POST /pipelines/<name>/skip/<id>` fails an event that waits for a worker: see [`Pipeline::skip`].
///
/// `GET /pipelines/<name>/stores/<store>/<key>` queries a state store for a key (`?at=` a time, in
/// milliseconds), or without the key for a range (`?from=`, `?to=`): `{"kept": [{"key", "start", "value"}],
/// "positions": […]}`. A page that leaves out rows also has `"is_cut": true`.
pub(super) fn routes(node: &Arc<Node>, collector: &Collector) -> Router {
    Router::new()
        .route("/pipelines", get(list))
        .route("/pipelines/{name}", get(describe))
        .route("/pipelines/{name}/explain", get(explain))
        .route("/pipelines/{name}/pause", post(pause))
        .route("/pipelines/{name}/resume", post(resume))
        .route("/pipelines/{name}/reset", post(reset))
        .route("/pipelines/{name}/finish", post(finish))
        .route("/pipelines/{name}/forget/{store}", post(forget))
        .route("/pipelines/{name}/skip/{id}", post(skip))
        .route("/pipelines/{name}/stores/{store}", get(range))
        .route("/pipelines/{name}/stores/{store}/{key}", get(key))
        .with_state(Context { node: node.clone(), collector: collector.clone() })
}

#[derive(Clone)]
struct Context {
    node: Arc<Node>,
    collector: Collector,
}

/// What needs the program of a pipeline.
#[derive(Debug, Serialize, Deserialize)]
enum Action {
    Explain(Format),
    Query { store: String, key: Option<String>, query: StoreQuery },
    Forget(String),
    Skip(String),
    Pause,
    Resume,
    Reset { start: Option<Timestamp> },
    Finish { until: Option<Timestamp> },
}

/// Why a pipeline was not paused, resumed or reset.
#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error("{0} is running: pause it first")]
    Running(String),
    #[error("not all tasks of {0} have restarted yet")]
    Restarting(String),
    #[error(transparent)]
    Metadata(#[from] ControlError),
    #[error(transparent)]
    Reset(#[from] RunError),
    #[error(transparent)]
    Start(#[from] QueryError),
    #[error("an internal task has failed")]
    Task(#[from] JoinError),
}

async fn list(State(cx): State<Context>, Extension(access): Extension<Access>) -> Response {
    let collector = cx.collector.acting_as(access.caller().clone());
    let (pipelines, unanswered) = collector.pipeline_reports(None).await;
    Json(json!({ "pipelines": pipelines, "unanswered": unanswered })).into_response()
}

async fn describe(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Response {
    let collector = cx.collector.acting_as(access.caller().clone());
    let (reports, unanswered) = collector.pipeline_reports(Some(name.clone())).await;
    reports.first().map_or_else(|| no_pipeline(&name, &unanswered), |it| Json(it).into_response())
}

async fn explain(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<ExplainQuery>, QueryRejection>,
) -> Response {
    // The rejection would repeat the value as plain text, with its control characters.
    let Ok(Query(query)) = query else {
        return failed(StatusCode::BAD_REQUEST, "`as` must be text, mermaid or json");
    };
    anywhere(&cx.node, access, name, Action::Explain(query.format)).await
}

async fn key(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path((name, store, key)): Path<(String, String, String)>,
    Query(query): Query<StoreQuery>,
) -> Response {
    anywhere(&cx.node, access, name, Action::Query { store, key: Some(key), query }).await
}

async fn range(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path((name, store)): Path<(String, String)>,
    Query(query): Query<StoreQuery>,
) -> Response {
    anywhere(&cx.node, access, name, Action::Query { store, key: None, query }).await
}

async fn forget(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path((name, store)): Path<(String, String)>,
) -> Response {
    anywhere(&cx.node, access, name, Action::Forget(store)).await
}

async fn skip(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path((name, id)): Path<(String, String)>,
) -> Response {
    let response = anywhere(&cx.node, access.clone(), name.clone(), Action::Skip(id)).await;
    if response.status().is_success() {
        // The task may also have stopped at this event on the nodes that ran it before.
        let (reports, _) = cx.collector.pipeline_reports(Some(name.clone())).await;
        if reports.iter().any(|report| report.status.state == "stopped")
            && let Err(error) = access.restart_pipeline(&name).await
        {
            return failed(StatusCode::CONFLICT, &error.to_string());
        }
    }
    response
}

async fn pause(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Response {
    anywhere(&cx.node, access, name, Action::Pause).await
}

async fn resume(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Response {
    anywhere(&cx.node, access, name, Action::Resume).await
}

async fn reset(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<TimeQuery>, QueryRejection>,
) -> Response {
    let Ok(Query(TimeQuery { start, .. })) = query else { return not_a_time() };
    anywhere(&cx.node, access, name, Action::Reset { start }).await
}

async fn finish(
    State(cx): State<Context>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<TimeQuery>, QueryRejection>,
) -> Response {
    let Ok(Query(TimeQuery { until, .. })) = query else { return not_a_time() };
    anywhere(&cx.node, access, name, Action::Finish { until }).await
}

/// The parameters of `reset` and `finish`.
#[derive(Debug, Deserialize)]
struct TimeQuery {
    start: Option<Timestamp>,
    until: Option<Timestamp>,
}

fn not_a_time() -> Response {
    failed(StatusCode::BAD_REQUEST, "a time must be a number of milliseconds since 1970")
}

/// Executes an action for a pipeline of this node. The caller has the right to its group.
async fn execute(node: &Node, access: Access, pipeline: Pipeline, action: Action) -> Response {
    match action {
        Action::Explain(format) => draw(&pipeline, &access, format),
        Action::Query { store, key, query } => {
            blocking(move || query_store(&pipeline, &access, &store, key.as_deref(), &query)).await
        }
        Action::Forget(store) => {
            blocking(move || match pipeline.forget(&store) {
                Ok(()) => changed(&pipeline, &access, Ok(())),
                Err(error) => query_failed(&error),
            })
            .await
        }
        Action::Skip(id) => {
            blocking(move || match pipeline.skip(&id) {
                Ok(()) => changed(&pipeline, &access, Ok(())),
                Err(error) => query_failed(&error),
            })
            .await
        }
        Action::Pause => {
            changed(&pipeline, &access, wait_for_pause(node, &access, &pipeline).await)
        }
        Action::Resume => changed(&pipeline, &access, wait_for_resume(&access, &pipeline).await),
        Action::Reset { start } => {
            changed(&pipeline, &access, wait_for_reset(node, &pipeline, start).await)
        }
        Action::Finish { until } => {
            blocking(move || {
                let code = match pipeline.finish(until, CHANGE_WAIT) {
                    Ok(()) => StatusCode::OK,
                    Err(FinishError::TimedOut) => StatusCode::ACCEPTED,
                    Err(error) => return failed(StatusCode::CONFLICT, &error.to_string()),
                };
                (code, changed(&pipeline, &access, Ok(()))).into_response()
            })
            .await
        }
    }
}

/// Executes an action for a SQL pipeline that has no tasks on any node.
async fn execute_without_tasks(
    node: &Node,
    access: Access,
    name: &str,
    action: Action,
) -> Response {
    let status = || {
        let mut status = node.pipelines.statuses(Some(name)).pop()?;
        hide_in_status(&mut status, &access);
        Some(status)
    };
    let done = match action {
        Action::Pause => access.pause_pipeline(name).await,
        Action::Resume => access.resume_pipeline(name).await,
        _ => {
            let Some(PipelineStatus { state, reason, .. }) = status() else {
                return no_pipeline(name, &[]);
            };
            let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            return failed(StatusCode::CONFLICT, &format!("{name} is {state}{reason}"));
        }
    };
    if let Err(error) = done {
        return failed(StatusCode::CONFLICT, &error.to_string());
    }
    await_start(node, name).await;
    status().map_or_else(|| no_pipeline(name, &[]), |status| Json(status).into_response())
}

/// Waits while this node is starting a SQL pipeline, at most for [`CHANGE_WAIT`].
async fn await_start(node: &Node, name: &str) {
    let fence = node.follower.image().statements.get(name).map(|it| it.fence(name));
    if let Some(fence) = fence {
        let _ = timeout(CHANGE_WAIT, until(|| node.pipelines.has_settled(&fence))).await;
    }
}

fn draw(pipeline: &Pipeline, access: &Access, format: Format) -> Response {
    let mut topics = pipeline.status().nodes.into_iter().filter_map(|node| node.topic);
    if !topics.all(|topic| sees_pipeline_topic(&topic, &access.metadata())) {
        let error = "this page needs permission to describe the pipeline's topics";
        return failed(StatusCode::FORBIDDEN, error);
    }
    let explanation = pipeline.explain();
    match format {
        Format::Text => explanation.to_string().into_response(),
        Format::Mermaid => explanation.to_mermaid().into_response(),
        Format::Json => explanation.to_json().into_response(),
    }
}

/// The right that the caller lacks to see a pipeline's state, which is made from its input records.
fn missing_input(pipeline: &Pipeline, access: &Access) -> Option<String> {
    let (status, metadata) = (pipeline.status(), access.metadata());
    if let Some(right) = metadata.missing_secret_of(pipeline.name()) {
        return Some(format!("not authorized: this needs the permission {right}"));
    }
    let is_denied =
        |topic: &&str| metadata.check(Operation::Read, Resource::Topic((*topic).into())).is_err();
    let topic = sources(&status).find(is_denied)?;
    Some(if sees_pipeline_topic(topic, &metadata) {
        missing_right(Operation::Read, Resource::Topic(topic.into()))
    } else {
        "not authorized: this needs the permission `read` on an input topic of the pipeline that \
         you may not describe; the log of the node names it"
            .to_owned()
    })
}

/// The response to a change: the status on this node, as far as the caller may see it.
fn changed(pipeline: &Pipeline, access: &Access, done: Result<(), ChangeError>) -> Response {
    if let Err(error) = done {
        return failed(StatusCode::CONFLICT, &error.to_string());
    }
    let mut status = pipeline.status();
    hide_in_status(&mut status, access);
    Json(status).into_response()
}

pub(super) fn failed(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

/// Pauses a pipeline. Returns when its pending work is delivered and committed, or after [`CHANGE_WAIT`].
async fn wait_for_pause(
    node: &Node,
    access: &Access,
    pipeline: &Pipeline,
) -> Result<(), ChangeError> {
    access.pause_pipeline(pipeline.name()).await?;
    let paused = async {
        // A task that starts later commits its offsets once, and would replace those of an operator.
        until_started(node, pipeline).await;
        until(|| !pipeline.is_running()).await;
        while runs_elsewhere(node, pipeline.name()).await {
            tokio::time::sleep(REMOTE_POLL_INTERVAL).await;
        }
    };
    let _ = timeout(CHANGE_WAIT, paused).await;
    Ok(())
}

/// Resets a pipeline. Returns when its state is deleted and its tasks have restarted.
async fn wait_for_reset(
    node: &Node,
    pipeline: &Pipeline,
    start: Option<Timestamp>,
) -> Result<(), ChangeError> {
    let name = pipeline.name();
    if pipeline.is_running() || runs_elsewhere(node, name).await {
        return Err(ChangeError::Running(name.to_owned()));
    }
    let handle = pipeline.clone();
    spawn_blocking(move || handle.reset()).await??;
    let deadline = Instant::now() + CHANGE_WAIT;
    let restarted = timeout_at(deadline, until(|| pipeline.is_whole())).await;
    restarted.map_err(|_| ChangeError::Restarting(name.to_owned()))?;
    // A task without a leader applies its offsets later.
    let _ = timeout_at(deadline, until_started(node, pipeline)).await;
    let handle = pipeline.clone();
    Ok(spawn_blocking(move || handle.mark_start(start)).await??)
}

/// Resumes a pipeline. Returns when its tasks make progress, or have stopped again.
async fn wait_for_resume(access: &Access, pipeline: &Pipeline) -> Result<(), ChangeError> {
    access.resume_pipeline(pipeline.name()).await?;
    let _ = timeout(CHANGE_WAIT, until(|| !pipeline.is_resuming())).await;
    let before = pipeline.status();
    let _ = timeout(FIRST_RECORD_WAIT, until(|| has_moved(&before, pipeline))).await;
    Ok(())
}

/// The state of a pipeline on each other node; `None` if the node is down or does not answer.
async fn describe_elsewhere(node: &Node, name: &str) -> Vec<(NodeId, Option<PipelineState>)> {
    let request = DescribePipeline { pipeline: name.to_owned() };
    let (image, mut responses) = (node.controller.image(), Vec::new());
    for &other in image.brokers.keys().filter(|other| **other != node.node_id) {
        let is_up = node.peers.is_alive(other);
        responses
            .push((other, if is_up { node.peers.ask(other, &request).await.ok() } else { None }));
    }
    responses
}

/// Waits until each task that can start has done so, on whichever node.
async fn until_started(node: &Node, pipeline: &Pipeline) {
    loop {
        let others = describe_elsewhere(node, pipeline.name()).await;
        let elsewhere = others.into_iter().filter_map(|(_, state)| Some(state?.active_inputs));
        if elsewhere.sum::<usize>() + pipeline.active_inputs() >= pipeline.expected_inputs() {
            return;
        }
        tokio::time::sleep(REMOTE_POLL_INTERVAL).await;
    }
}

async fn runs_elsewhere(node: &Node, name: &str) -> bool {
    let others = describe_elsewhere(node, name).await;
    others.into_iter().filter_map(|(_, state)| state).any(|state| state.is_running)
}

/// Whether every task has made progress, has nothing to do, or has stopped.
fn has_moved(before: &PipelineStatus, pipeline: &Pipeline) -> bool {
    let now = pipeline.status();
    let tasks = before.tasks.iter().zip(&now.tasks);
    let mut tasks = tasks.map(|(before, now)| {
        // A task that changes between standby and active does not know its lag yet.
        let is_done = now.lag == 0 && !now.is_lag_unknown && now.standby == before.standby;
        is_done || now.stopped.is_some() || now.committable_offset > before.committable_offset
    });
    tasks.all(|has_moved| has_moved)
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// How a pipeline is drawn.
#[derive(Debug, Deserialize)]
struct ExplainQuery {
    #[serde(default, rename = "as")]
    format: Format,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    #[default]
    Text,
    Mermaid,
    Json,
}

/// The parameters of a query.
#[derive(Debug, Default, Serialize, Deserialize)]
struct StoreQuery {
    /// If the key has several values, the one at this time.
    at: Option<i64>,
    from: Option<String>,
    to: Option<String>,
}

/// Queries a store for a key or a range, and formats the values.
fn query_store(
    pipeline: &Pipeline,
    access: &Access,
    store: &str,
    key: Option<&str>,
    query: &StoreQuery,
) -> Response {
    let refusal =
        || missing_input(pipeline, access).map(|right| failed(StatusCode::FORBIDDEN, &right));
    if let Some(refusal) = refusal() {
        return refusal;
    }
    let found = pipeline.store(store).and_then(|store| {
        let store = store.paged();
        let found = match (key, query.at) {
            (Some(key), Some(at)) => store.get_at(key.as_bytes(), Timestamp(at)),
            (Some(key), None) => store.get(key.as_bytes()),
            (None, _) => {
                let from = query.from.as_deref().unwrap_or_default();
                store.range(from.as_bytes(), query.to.as_deref().map(str::as_bytes))
            }
        };
        Ok((found?, store.format()))
    });
    // The query has waited for its task, and the right may have been revoked meanwhile.
    if let Some(refusal) = refusal() {
        return refusal;
    }
    let (found, format) = match found {
        Ok(found) => found,
        Err(error) => return query_failed(&error),
    };
    let position = |(tp, offset): &(TopicPartition, Offset)| json!({ "topic": tp.topic.as_str(), "partition": tp.partition.0, "offset": offset.0 });
    let kept = found.kept.iter().map(|kept| StoreRow::new(kept, format)).collect();
    let positions = found.positions.iter().map(position).collect();
    Json(StorePage { kept, positions, is_cut: found.is_cut }).into_response()
}

#[derive(Serialize)]
struct StorePage<'a> {
    kept: Vec<StoreRow<'a>>,
    positions: Vec<serde_json::Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_cut: bool,
}

#[derive(Serialize)]
struct StoreRow<'a> {
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<i64>,
    value: StoreValue<'a>,
}

/// Borrows the stored bytes, because a tree of JSON values can be many times larger.
#[derive(Serialize)]
#[serde(untagged)]
enum StoreValue<'a> {
    Number(Option<i64>),
    Json(&'a RawValue),
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl<'a> StoreRow<'a> {
    fn new(kept: &'a Kept, format: &str) -> Self {
        let bytes = kept.value.as_slice();
        let value = match (format, std::str::from_utf8(bytes)) {
            ("int64", _) => StoreValue::Number(bytes.try_into().map(i64::from_be_bytes).ok()),
            (_, Ok(text)) => {
                serde_json::from_str(text).map_or(StoreValue::Text(text), StoreValue::Json)
            }
            _ => StoreValue::Bytes(bytes),
        };
        Self { key: String::from_utf8_lossy(&kept.key), start: kept.start.map(|it| it.0), value }
    }
}

fn query_failed(error: &QueryError) -> Response {
    let code = match error {
        QueryError::NoStore(_) | QueryError::Nothing(_) => StatusCode::NOT_FOUND,
        QueryError::NoRange(_) => StatusCode::BAD_REQUEST,
        QueryError::Refused(_) => StatusCode::CONFLICT,
        QueryError::Unanswered => StatusCode::SERVICE_UNAVAILABLE,
    };
    failed(code, &error.to_string())
}

/// Deletes the internal topics of a pipeline that does not run on any node, because it was
/// rejected or no longer exists.
async fn remove(node: &Node, name: &str, unanswered: &[i32]) -> Response {
    let image = node.follower.image();
    // The topics of a rebuild have outlived its name: its pipeline has taken them over.
    let is_own = |topic: &&str| namespace_of(topic) == Some(name) && base_name(name) == name;
    let topics: Vec<_> =
        image.topics().map(|topic| &*topic.name).filter(is_own).map(ToOwned::to_owned).collect();
    if topics.is_empty() {
        return no_pipeline(name, unanswered);
    }
    let deleted = topics.iter().cloned().map(TopicRef::Name).collect();
    let deleted = node.controller.delete_topics(deleted).await;
    match deleted.into_iter().find_map(Result::err) {
        Some(error) => failed(StatusCode::CONFLICT, &error.to_string()),
        None => Json(json!({ "deleted": topics })).into_response(),
    }
}

fn no_pipeline(name: &str, unanswered: &[i32]) -> Response {
    let nodes: Vec<_> = unanswered.iter().map(|node| format!("node {node}")).collect();
    let unless = match &nodes[..] {
        [] => String::new(),
        nodes => format!(" on the nodes that responded; {} did not", nodes.join(" and ")),
    };
    failed(StatusCode::NOT_FOUND, &format!("pipeline {name} does not exist{unless}"))
}
