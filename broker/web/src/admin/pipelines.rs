//! Admin pages of the pipelines in the cluster. Every node serves them, whether it has the pipeline or not.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde_json::json;
use vltava_access::Access;
use vltava_access::pipeline_control::{
    Command, Format, PipelineError, PipelineResult, Reply, StoreQuery,
};
use vltava_monitor::collect::Collector;
use vltava_protocol::ids::Timestamp;

use crate::http::routing::{get, post};

/// `GET /pipelines/<name>` responds with a [`PipelineReport`](vltava_streams::PipelineReport) of all nodes as
/// JSON, and `GET /pipelines` with `{"pipelines": [those], "unanswered": [node ids]}`.
///
/// `POST /pipelines/<name>/pause`, `…/resume` and `…/reset` apply to all nodes, and respond with the
/// [`PipelineStatus`](vltava_streams::PipelineStatus) of one.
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
/// `POST /pipelines/<name>/finish` ends a backfill: see [`Command::Finish`]. `?until=` is a time in
/// milliseconds. The status is 202 if tasks are still working; repeat the request then.
///
/// `POST /pipelines/<name>/skip/<id>` fails an event that waits for a worker: see [`Command::Skip`].
///
/// `GET /pipelines/<name>/stores/<store>/<key>` queries a state store for a key (`?at=` a time, in
/// milliseconds), or without the key for a range (`?from=`, `?to=`): `{"kept": [{"key", "start", "value"}],
/// "positions": […]}`. A page that leaves out rows also has `"is_cut": true`.
pub(super) fn routes(collector: &Collector) -> Router {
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
        .with_state(collector.clone())
}

async fn list(
    State(collector): State<Collector>,
    Extension(access): Extension<Access>,
) -> Response {
    let collector = collector.acting_as(access.caller().clone());
    let (pipelines, unanswered) = collector.pipeline_reports(None).await;
    Json(json!({ "pipelines": pipelines, "unanswered": unanswered })).into_response()
}

async fn describe(
    State(collector): State<Collector>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Response {
    let collector = collector.acting_as(access.caller().clone());
    let (reports, unanswered) = collector.pipeline_reports(Some(name.clone())).await;
    match reports.first() {
        Some(report) => Json(report).into_response(),
        None => respond(Err(PipelineError::missing(&name, &unanswered))),
    }
}

async fn explain(
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<ExplainQuery>, QueryRejection>,
) -> Response {
    // The rejection would repeat the value as plain text, with its control characters.
    let Ok(Query(query)) = query else {
        return failed(StatusCode::BAD_REQUEST, "`as` must be text, mermaid or json");
    };
    respond(access.control_pipeline(&name, Command::Explain(query.format)).await)
}

async fn key(
    Extension(access): Extension<Access>,
    Path((name, store, key)): Path<(String, String, String)>,
    Query(query): Query<StoreQuery>,
) -> Response {
    respond(access.control_pipeline(&name, Command::Query { store, key: Some(key), query }).await)
}

async fn range(
    Extension(access): Extension<Access>,
    Path((name, store)): Path<(String, String)>,
    Query(query): Query<StoreQuery>,
) -> Response {
    respond(access.control_pipeline(&name, Command::Query { store, key: None, query }).await)
}

async fn forget(
    Extension(access): Extension<Access>,
    Path((name, store)): Path<(String, String)>,
) -> Response {
    respond(access.control_pipeline(&name, Command::Forget(store)).await)
}

async fn skip(
    State(collector): State<Collector>,
    Extension(access): Extension<Access>,
    Path((name, id)): Path<(String, String)>,
) -> Response {
    respond(collector.skip_event(&access, &name, id).await)
}

async fn pause(Extension(access): Extension<Access>, Path(name): Path<String>) -> Response {
    respond(access.control_pipeline(&name, Command::Pause).await)
}

async fn resume(Extension(access): Extension<Access>, Path(name): Path<String>) -> Response {
    respond(access.control_pipeline(&name, Command::Resume).await)
}

async fn reset(
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<TimeQuery>, QueryRejection>,
) -> Response {
    let Ok(Query(TimeQuery { start, .. })) = query else { return not_a_time() };
    respond(access.control_pipeline(&name, Command::Reset { start }).await)
}

async fn finish(
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<TimeQuery>, QueryRejection>,
) -> Response {
    let Ok(Query(TimeQuery { until, .. })) = query else { return not_a_time() };
    respond(access.control_pipeline(&name, Command::Finish { until }).await)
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

fn respond(result: PipelineResult) -> Response {
    match result {
        Ok(Reply::Changed(status)) => Json(status).into_response(),
        Ok(Reply::Unfinished(status)) => (StatusCode::ACCEPTED, Json(status)).into_response(),
        Ok(Reply::Explanation(text)) => text.into_response(),
        Ok(Reply::Rows(page)) => {
            ([(header::CONTENT_TYPE, "application/json")], page).into_response()
        }
        Ok(Reply::Deleted(topics)) => Json(json!({ "deleted": topics })).into_response(),
        Err(error) => {
            let status = StatusCode::from_u16(error.kind as u16).expect("each kind is a status");
            failed(status, &error.message)
        }
    }
}

pub(super) fn failed(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

/// How a pipeline is drawn.
#[derive(Debug, Deserialize)]
struct ExplainQuery {
    #[serde(default, rename = "as")]
    format: Format,
}
