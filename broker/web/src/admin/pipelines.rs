//! Admin pages and metrics of the pipelines in this process.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use vltava_metadata::config::resource::{PAUSED, ResourceKind};
use vltava_metadata::decide::TopicRef;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_node::Node;
use vltava_node::peers::messages::{DescribePipeline, ResumePipeline};
use vltava_node::peers::request::PeerRequest;
use vltava_node::pipelines::Pipelines;
use vltava_protocol::ids::{
    CHANGELOG_PREFIX, Offset, REPARTITION_PREFIX, Timestamp, TopicPartition,
};
use vltava_streams::{Kept, Pipeline, PipelineStatus, QueryError};

use super::blocking;

/// How long a request waits for a pipeline to pause, resume or restart.
const CHANGE_WAIT: Duration = Duration::from_secs(8);
/// How long a resumed pipeline is watched, in case it stops again at once.
const FIRST_RECORD_WAIT: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// The same on other nodes.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// `GET /pipelines`, `GET /pipelines/<name>`, `POST /pipelines/<name>/pause`, `…/resume` and
/// `…/begin-anew`: each responds with a [`PipelineStatus`] as JSON, the first with a list of them. Changes
/// apply to all nodes.
///
/// `GET /pipelines/<name>/explain` draws the topology as text, with `?as=mermaid` as a Mermaid diagram, and
/// with `?as=json` as JSON.
///
/// `POST /pipelines/<name>/begin-anew` also accepts a pipeline that does not run on any node. The response
/// `{"deleted": […]}` then lists its internal topics. `POST /pipelines/<name>/forget/<store>` deletes a
/// store that only another version of the pipeline uses.
///
/// `GET /pipelines/<name>/stores/<store>/<key>` queries a state store for a key (`?at=` a time, in
/// milliseconds), or without the key for a range (`?from=`, `?to=`): `{"kept": [{"key", "start", "value"}],
/// "positions": […]}`.
pub fn pages(node: &Arc<Node>) -> Router {
    Router::new()
        .route("/pipelines", get(list))
        .route("/pipelines/{name}", get(describe))
        .route("/pipelines/{name}/explain", get(explain))
        .route("/pipelines/{name}/pause", post(pause))
        .route("/pipelines/{name}/resume", post(resume))
        .route("/pipelines/{name}/begin-anew", post(begin_anew))
        .route("/pipelines/{name}/forget/{store}", post(forget))
        .route("/pipelines/{name}/stores/{store}", get(range))
        .route("/pipelines/{name}/stores/{store}/{key}", get(key))
        .with_state(node.clone())
}

type Shared = State<Arc<Node>>;

async fn list(State(node): Shared) -> Response {
    Json(node.pipelines.all().iter().map(Pipeline::status).collect::<Vec<_>>()).into_response()
}

async fn describe(State(node): Shared, Path(name): Path<String>) -> Response {
    let Some(pipeline) = node.pipelines.get(&name) else { return no_pipeline(&name) };
    Json(pipeline.status()).into_response()
}

async fn explain(
    State(node): Shared,
    Path(name): Path<String>,
    Query(drawing): Query<Drawing>,
) -> Response {
    let Some(pipeline) = node.pipelines.get(&name) else { return no_pipeline(&name) };
    let explanation = pipeline.explain();
    match drawing.form {
        Form::Text => explanation.to_string().into_response(),
        Form::Mermaid => explanation.to_mermaid().into_response(),
        Form::Json => explanation.to_json().into_response(),
    }
}

async fn key(
    State(node): Shared,
    Path((name, store, key)): Path<(String, String, String)>,
    Query(asked): Query<StoreQuery>,
) -> Response {
    blocking(move || kept(&node, &name, &store, Some(&key), &asked)).await
}

async fn range(
    State(node): Shared,
    Path((name, store)): Path<(String, String)>,
    Query(asked): Query<StoreQuery>,
) -> Response {
    blocking(move || kept(&node, &name, &store, None, &asked)).await
}

async fn forget(State(node): Shared, Path((name, store)): Path<(String, String)>) -> Response {
    let Some(pipeline) = node.pipelines.get(&name) else { return no_pipeline(&name) };
    blocking(move || match pipeline.forget(&store) {
        Ok(()) => Json(pipeline.status()).into_response(),
        Err(error) => refused(&error),
    })
    .await
}

async fn pause(State(node): Shared, Path(name): Path<String>) -> Response {
    let Some(pipeline) = node.pipelines.get(&name) else { return no_pipeline(&name) };
    changed(&pipeline, wait_for_pause(&node, &pipeline).await)
}

async fn resume(State(node): Shared, Path(name): Path<String>) -> Response {
    let Some(pipeline) = node.pipelines.get(&name) else { return no_pipeline(&name) };
    changed(&pipeline, wait_for_resume(&node, &pipeline).await)
}

async fn begin_anew(State(node): Shared, Path(name): Path<String>) -> Response {
    let Some(pipeline) = node.pipelines.get(&name) else { return remove(&node, &name).await };
    changed(&pipeline, wait_for_reset(&node, &pipeline).await)
}

/// The response to a change.
fn changed(pipeline: &Pipeline, done: Result<(), String>) -> Response {
    match done {
        Ok(()) => Json(pipeline.status()).into_response(),
        Err(error) => conflict(&error),
    }
}

fn conflict(error: &str) -> Response {
    (StatusCode::CONFLICT, Json(json!({ "error": error }))).into_response()
}

/// Pauses a pipeline. Returns when its pending work is delivered and committed, or after [`CHANGE_WAIT`].
async fn wait_for_pause(node: &Node, pipeline: &Pipeline) -> Result<(), String> {
    note(node, pipeline.name(), true).await?;
    let rest = async {
        until(|| !pipeline.is_running()).await;
        while runs_elsewhere(node, pipeline.name()).await {
            tokio::time::sleep(ASK_EVERY).await;
        }
    };
    let _ = timeout(CHANGE_WAIT, rest).await;
    Ok(())
}

/// Resets a pipeline. Returns when its state is deleted and its tasks have restarted.
async fn wait_for_reset(node: &Node, pipeline: &Pipeline) -> Result<(), String> {
    let name = pipeline.name();
    if pipeline.is_running() || runs_elsewhere(node, name).await {
        return Err(format!("{name} is running: pause it first"));
    }
    let emptied = pipeline.clone();
    let emptied = tokio::task::spawn_blocking(move || emptied.begin_anew()).await;
    emptied.map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())?;
    let begun = timeout(CHANGE_WAIT, until(|| pipeline.is_whole())).await;
    begun.map_err(|_| format!("not all tasks of {name} have restarted yet"))
}

/// Resumes a pipeline. Returns when its tasks make progress, or have stopped again.
async fn wait_for_resume(node: &Node, pipeline: &Pipeline) -> Result<(), String> {
    set_paused(node, pipeline.name(), false).await?;
    let _ = timeout(CHANGE_WAIT, until(|| !pipeline.is_resuming())).await;
    let before = pipeline.status();
    let _ = timeout(FIRST_RECORD_WAIT, until(|| has_moved(&before, pipeline))).await;
    Ok(())
}

/// The responses of all other nodes that are up.
async fn ask_others<R: PeerRequest>(node: &Node, request: &R) -> Vec<R::Response> {
    let (brokers, mut answers) = (node.controller.image().brokers.clone(), Vec::new());
    let others = brokers.keys().filter(|other| **other != node.node_id);
    for &other in others.filter(|other| node.peers.is_alive(**other)) {
        let answer = node.peers.ask(other, request).await;
        answers.extend(answer.ok());
    }
    answers
}

/// Stores in the metadata whether the pipeline is paused, so that it applies to all nodes and later starts.
async fn note(node: &Node, name: &str, is_paused: bool) -> Result<(), String> {
    let operation =
        if is_paused { ConfigOperation::Set("true".to_owned()) } else { ConfigOperation::Delete };
    let change = ConfigChange {
        target: ConfigTarget::Resource(ResourceKind::Group, name.to_owned()),
        replaces: false,
        operations: vec![(PAUSED.to_owned(), operation)],
    };
    let noted = node.controller.alter_configs(vec![change], false).await;
    noted.into_iter().collect::<Result<_, _>>().map_err(|error| error.to_string())
}

/// Pauses a pipeline on all nodes, or resumes it. Does not wait until it has paused.
pub(crate) async fn set_paused(node: &Node, name: &str, is_paused: bool) -> Result<(), String> {
    note(node, name, is_paused).await?;
    if !is_paused {
        // Tasks that have stopped must be restarted, too.
        node.pipelines.resume(name);
        ask_others(node, &ResumePipeline { pipeline: name.to_owned() }).await;
    }
    Ok(())
}

async fn runs_elsewhere(node: &Node, name: &str) -> bool {
    let others = ask_others(node, &DescribePipeline { pipeline: name.to_owned() }).await;
    others.iter().any(|other| other.is_running)
}

/// Whether every task has made progress, has nothing to do, or has stopped.
fn has_moved(before: &PipelineStatus, pipeline: &Pipeline) -> bool {
    let now = pipeline.status();
    let tasks = before.tasks.iter().zip(&now.tasks);
    let mut tasks = tasks.map(|(before, now)| {
        // A task that changes between standby and active does not know its lag yet.
        let is_done = now.lag == 0 && now.standby == before.standby;
        is_done || now.stopped.is_some() || now.committable_offset > before.committable_offset
    });
    tasks.all(|has_moved| has_moved)
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// How a pipeline is drawn.
#[derive(Debug, Deserialize)]
struct Drawing {
    #[serde(default, rename = "as")]
    form: Form,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Form {
    #[default]
    Text,
    Mermaid,
    Json,
}

/// The parameters of a query.
#[derive(Debug, Default, Deserialize)]
struct StoreQuery {
    /// If the key has several values, the one at this time.
    at: Option<i64>,
    from: Option<String>,
    to: Option<String>,
}

/// Queries a store for a key or a range, and formats the values.
fn kept(node: &Node, name: &str, store: &str, key: Option<&str>, asked: &StoreQuery) -> Response {
    let Some(pipeline) = node.pipelines.get(name) else { return no_pipeline(name) };
    let found = pipeline.store(store).and_then(|store| {
        let found = match (key, asked.at) {
            (Some(key), Some(at)) => store.get_at(key.as_bytes(), Timestamp(at)),
            (Some(key), None) => store.get(key.as_bytes()),
            (None, _) => {
                let from = asked.from.as_deref().unwrap_or_default();
                store.range(from.as_bytes(), asked.to.as_deref().map(str::as_bytes))
            }
        };
        Ok((found?, store.format()))
    });
    let (found, format) = match found {
        Ok(found) => found,
        Err(error) => return refused(&error),
    };
    let value = |bytes: &[u8]| match (format, std::str::from_utf8(bytes)) {
        ("int64", _) => json!(bytes.try_into().map(i64::from_be_bytes).ok()),
        (_, Ok(text)) => serde_json::from_str(text).unwrap_or_else(|_| json!(text)),
        _ => json!(bytes),
    };
    let row = |kept: &Kept| {
        let mut row =
            json!({ "key": String::from_utf8_lossy(&kept.key), "value": value(&kept.value) });
        if let Some(start) = kept.start {
            row["start"] = json!(start.0);
        }
        row
    };
    let position = |(tp, offset): &(TopicPartition, Offset)| json!({ "topic": tp.topic.as_str(), "partition": tp.partition.0, "offset": offset.0 });
    let kept: Vec<_> = found.kept.iter().map(row).collect();
    let positions: Vec<_> = found.positions.iter().map(position).collect();
    Json(json!({ "kept": kept, "positions": positions })).into_response()
}

fn refused(error: &QueryError) -> Response {
    let code = match error {
        QueryError::NoStore(_) | QueryError::Nothing(_) => StatusCode::NOT_FOUND,
        QueryError::NoRange(_) => StatusCode::BAD_REQUEST,
        QueryError::Refused(_) => StatusCode::CONFLICT,
        QueryError::Unanswered => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, Json(json!({ "error": error.to_string() }))).into_response()
}

/// Deletes the internal topics of a pipeline that does not run on any node, because it was
/// rejected or no longer exists.
async fn remove(node: &Node, name: &str) -> Response {
    let others = ask_others(node, &DescribePipeline { pipeline: name.to_owned() }).await;
    if others.iter().any(|other| other.is_known) {
        return conflict(&format!(
            "{name} runs on another node: use the admin listener of that node"
        ));
    }
    let image = node.follower.image();
    let own = [CHANGELOG_PREFIX, REPARTITION_PREFIX].map(|prefix| format!("{prefix}{name}."));
    let is_own = |topic: &&str| own.iter().any(|prefix| topic.starts_with(prefix));
    let topics: Vec<_> =
        image.topics().map(|topic| &*topic.name).filter(is_own).map(ToOwned::to_owned).collect();
    if topics.is_empty() {
        return no_pipeline(name);
    }
    let deleted = topics.iter().cloned().map(TopicRef::Name).collect();
    let deleted = node.controller.delete_topics(deleted).await;
    match deleted.into_iter().find_map(Result::err) {
        Some(error) => conflict(&error.to_string()),
        None => Json(json!({ "deleted": topics })).into_response(),
    }
}

fn no_pipeline(name: &str) -> Response {
    let error = json!({ "error": format!("pipeline {name} does not exist") });
    (StatusCode::NOT_FOUND, Json(error)).into_response()
}

/// Registers the metrics of pipelines.
pub fn gather(node: &Node) {
    node.metrics.gather(PipelineMetrics(node.pipelines.clone()));
}

#[derive(Debug)]
struct PipelineMetrics(Arc<Pipelines>);

/// Name, help and value of a count of a node.
type NodeMetric = (&'static str, &'static str, fn(&vltava_streams::NodeStatus) -> u64);

const NODE_METRICS: &[NodeMetric] = &[
    ("pipeline_node_records", "Records that an operator received", |node| node.records),
    ("pipeline_node_bytes", "Key and value bytes that an operator received", |node| node.bytes),
    ("pipeline_node_rejects", "Records that an operator rejected", |node| node.rejects),
    ("pipeline_node_faults", "Records that failed in an operator", |node| node.faults),
];

/// Name, help and value of a figure of a pipeline.
type PipelineMetric = (&'static str, &'static str, fn(&PipelineStatus) -> f64);

const PIPELINE_METRICS: &[PipelineMetric] = &[
    ("pipeline_lag_records", "Records whose outputs are not committed yet", |p| {
        p.tasks.iter().map(|task| task.lag as f64).sum()
    }),
    ("pipeline_lag_seconds", "Age of the oldest record whose outputs are not committed yet", |p| {
        p.tasks.iter().map(|task| task.lag_ms).max().unwrap_or(0) as f64 / 1e3
    }),
    ("pipeline_tasks_stopped", "Tasks that have stopped", |p| {
        p.tasks.iter().filter(|task| task.stopped.is_some()).count() as f64
    }),
    (
        "pipeline_latency_p50_seconds",
        "Median latency from the record's timestamp to its readable output",
        |p| p.latency_us.p50 as f64 / 1e6,
    ),
    (
        "pipeline_latency_p99_seconds",
        "99th percentile of the latency from the record's timestamp to its readable output",
        |p| p.latency_us.p99 as f64 / 1e6,
    ),
    ("pipeline_turnaround_p50_seconds", "Median time that a record takes in the pipeline", |p| {
        p.turnaround_us.p50 as f64 / 1e6
    }),
    (
        "pipeline_turnaround_p99_seconds",
        "99th percentile of the time that a record takes in the pipeline",
        |p| p.turnaround_us.p99 as f64 / 1e6,
    ),
    ("pipeline_busy_seconds", "Time spent in operators", |p| p.busy_seconds),
];

impl Collector for PipelineMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let pipelines: Vec<_> = self.0.all().iter().map(Pipeline::status).collect();
        for (name, help, value) in NODE_METRICS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for pipeline in &pipelines {
                for node in &pipeline.nodes {
                    let labels =
                        [("pipeline", pipeline.name.as_str()), ("node", node.name.as_str())];
                    let metric = family.encode_family(&labels)?;
                    ConstCounter::new(value(node)).encode(metric)?;
                }
            }
        }
        for (name, help, value) in PIPELINE_METRICS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for pipeline in &pipelines {
                let labels = [("pipeline", pipeline.name.as_str())];
                let metric = family.encode_family(&labels)?;
                ConstGauge::new(value(pipeline)).encode(metric)?;
            }
        }
        Ok(())
    }
}
