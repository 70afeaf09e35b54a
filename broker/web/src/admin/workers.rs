//! Admin pages of the cluster's workers. Every node serves them.

use std::collections::BTreeSet;

use axum::body::Bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde_json::json;
use vltava_access::Access;
use vltava_findings::text;
use vltava_findings::worker_report::WorkerReport;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::workers::WorkerRejection;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::workers::{CONCURRENCY, TIMEOUT_MS, Worker};
use vltava_monitor::collect::Collector;
use vltava_monitor::collect::visible::is_protected;
use vltava_monitor::collect::worker_deletion::DeleteWorkerError;

use super::guard::missing_permission;
use super::pipelines::failed;
use crate::http::routing::{get, post};

/// The most characters of the reason why a body is invalid, which may repeat parts of it.
const REASON_CHARS_MAX: usize = 300;

/// `GET /workers/<name>` responds with a [`WorkerReport`], and `GET /workers` with `{"workers": [those],
/// "unanswered": [node ids]}`. Their statistics may be a second old.
///
/// `POST /workers/<name>` creates a worker from a [`NewWorker`], and responds with `{"replaced": bool}`.
///
/// `POST /workers/<name>/delete` deletes one, and responds with `{"pipelines": [names]}`: those that wait for
/// it now. If there may be any, it needs `?force=true`.
pub(super) fn routes(collector: &Collector) -> Router {
    Router::new()
        .route("/workers", get(list))
        .route("/workers/{name}", get(describe))
        .route("/workers/{name}", post(create))
        .route("/workers/{name}/delete", post(delete))
        .with_state(collector.clone())
}

/// The fields of a [`Worker`], of which only the URL is required.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewWorker {
    url: String,
    #[serde(default)]
    users: BTreeSet<String>,
    concurrency: Option<u16>,
    timeout_ms: Option<u32>,
    /// Whether it may replace a worker of this name, with all its fields.
    #[serde(default)]
    replace: bool,
}

#[derive(Deserialize)]
struct DeleteQuery {
    #[serde(default)]
    force: bool,
}

/// The reports on one worker or on all that the caller may see, and the nodes that did not respond.
async fn reports(
    collector: &Collector,
    access: &Access,
    only: Option<&str>,
) -> (Vec<WorkerReport>, Vec<i32>) {
    let stats = collector.acting_as(access.caller().clone()).visible_stats().await;
    let mut unanswered = stats.missing();
    let metadata = access.metadata();
    unanswered.sort_unstable();
    let workers = metadata.visible_workers().map(|(name, worker)| (name, &**worker));
    let mut workers = workers.filter(|(name, _)| only.is_none_or(|only| only == *name));
    (WorkerReport::of_all(&mut workers, &stats.parts, &unanswered), unanswered)
}

async fn list(
    State(collector): State<Collector>,
    Extension(access): Extension<Access>,
) -> Response {
    let (workers, unanswered) = reports(&collector, &access, None).await;
    Json(json!({ "workers": workers, "unanswered": unanswered })).into_response()
}

async fn describe(
    State(collector): State<Collector>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
) -> Response {
    let (reports, _) = reports(&collector, &access, Some(&name)).await;
    reports.first().map_or_else(|| no_worker(&access, &name), |it| Json(it).into_response())
}

async fn create(
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    body: Bytes,
) -> Response {
    if !is_protected(&access) {
        return unprotected();
    }
    let new: NewWorker = match serde_json::from_slice(&body) {
        Ok(new) => new,
        Err(error) => {
            let reason: String = error.to_string().chars().take(REASON_CHARS_MAX).collect();
            return failed(StatusCode::BAD_REQUEST, &format!("invalid body: {reason}"));
        }
    };
    let worker = Worker {
        url: new.url,
        users: new.users,
        concurrency: new.concurrency.unwrap_or(CONCURRENCY),
        timeout_ms: new.timeout_ms.unwrap_or(TIMEOUT_MS),
    };
    match access.create_worker(&name, worker, new.replace).await {
        Ok(replaced) => Json(json!({ "replaced": replaced })).into_response(),
        Err(error) => rejected(&error),
    }
}

async fn delete(
    State(collector): State<Collector>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    query: Result<Query<DeleteQuery>, QueryRejection>,
) -> Response {
    if !is_protected(&access) {
        return unprotected();
    }
    let Ok(Query(DeleteQuery { force })) = query else {
        return failed(StatusCode::BAD_REQUEST, "`force` must be true or false");
    };
    match collector.delete_worker(&access, &name, force).await {
        Ok(pipelines) => Json(json!({ "pipelines": pipelines })).into_response(),
        Err(DeleteWorkerError::DescribeDenied) => failed(
            StatusCode::FORBIDDEN,
            &missing_permission(Operation::Describe, Resource::Cluster),
        ),
        Err(DeleteWorkerError::InUse(reason)) => {
            failed(StatusCode::CONFLICT, &format!("{reason}; --force deletes it anyway"))
        }
        Err(DeleteWorkerError::Control(error)) => rejected(&error),
    }
}

/// Whoever changes a worker decides where records are sent.
fn unprotected() -> Response {
    let reason = "changes need a login, or an admin listener on 127.0.0.1 without console.url";
    failed(StatusCode::FORBIDDEN, reason)
}

fn no_worker(access: &Access, name: &str) -> Response {
    let reason = access.metadata().check_worker(&text::excerpt(name)).err();
    failed(StatusCode::NOT_FOUND, reason.as_deref().unwrap_or("the worker does not exist"))
}

fn rejected(error: &ControlError) -> Response {
    match error {
        ControlError::Denied(_) => {
            failed(StatusCode::FORBIDDEN, &missing_permission(Operation::Alter, Resource::Cluster))
        }
        ControlError::Worker(WorkerRejection::Exists(_)) => {
            failed(StatusCode::CONFLICT, &format!("{error}; --replace replaces it"))
        }
        ControlError::Worker(WorkerRejection::Missing(_)) => {
            failed(StatusCode::NOT_FOUND, &error.to_string())
        }
        ControlError::Worker(_) => failed(StatusCode::BAD_REQUEST, &error.to_string()),
        _ => failed(StatusCode::CONFLICT, &error.to_string()),
    }
}
