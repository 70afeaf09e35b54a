//! The pages of groups.

use std::cmp::Reverse;

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use vltava_findings::group_report::ErrorReport;
use vltava_findings::overview::group_steps;
use vltava_findings::rules::About;
use vltava_protocol::error_code::ErrorCode;

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::list::{ListParams, ROWS_MAX};

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/groups", get(groups)).route("/groups/{name}", get(group))
}

async fn groups(cx: RequestContext, Query(params): Query<ListParams>) -> Response {
    let (cluster, _) = cx.cluster().await;
    let mut groups = cluster.groups();
    let part = params.q.to_lowercase();
    groups.retain(|group| group.stats.name.to_lowercase().contains(&part));
    let total = groups.len();
    groups.truncate(params.limit.unwrap_or(ROWS_MAX).min(ROWS_MAX));
    Json(json!({ "groups": groups, "total": total })).into_response()
}

/// `/groups/NAME` has the format of [`vltava_findings::group_report`], for `vltava group explain`.
pub(super) async fn report(cx: RequestContext, Path(name): Path<String>) -> Response {
    let code = match cx.collector.group_report(&name).await {
        Ok(report) => return Json(report).into_response(),
        Err(code) => code,
    };
    let (status, error) = if code == ErrorCode::GroupIdNotFound {
        (StatusCode::NOT_FOUND, format!("group {name} does not exist"))
    } else {
        let error = format!("the coordinator of group {name} is unavailable");
        (StatusCode::SERVICE_UNAVAILABLE, error)
    };
    (status, Json(ErrorReport { error, code: code.name().to_owned() })).into_response()
}

async fn group(cx: RequestContext, Path(name): Path<String>) -> Result<Response, ApiError> {
    let report = cx.collector.group_report(&name).await;
    let mut report = report.map_err(|code| ApiError::of_group(&name, code))?;
    report.offsets.sort_unstable_by(|a, b| {
        (Reverse(a.lag_ms), &a.topic, a.partition).cmp(&(Reverse(b.lag_ms), &b.topic, b.partition))
    });
    report.offsets.truncate(ROWS_MAX);
    report.members.truncate(ROWS_MAX);
    let (cluster, _) = cx.cluster().await;
    let row = cluster.groups().into_iter().find(|group| group.stats.name == name);
    let steps = group_steps(&cx.commands(), &report);
    let findings = cluster.about(&About::Group(name));
    Ok(Json(json!({ "row": row, "report": report, "findings": findings, "steps": steps }))
        .into_response())
}
