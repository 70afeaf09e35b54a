//! The first page, and the suggestions of the search field.

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vltava_findings::overview::Overview;
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::Operation;

use super::context::{ConsoleState, RequestContext};
use super::list::{ListParams, ROWS_MAX};
use crate::http::routing::get;

/// Names that are suggested.
const NAMES_MAX: usize = 7;

/// `GET /overview`.
#[derive(Serialize)]
struct OverviewPage {
    #[serde(flatten)]
    overview: Overview,
    unanswered: Vec<i32>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/overview", get(overview)).route("/names", get(names))
}

/// `overview?all=true` also lists remarks and muted findings.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OverviewParams {
    all: bool,
}

async fn overview(cx: RequestContext, Query(params): Query<OverviewParams>) -> Response {
    let (cluster, unresponsive) = cx.cluster().await;
    let unanswered = [&unresponsive[..], &cluster.down].concat();
    let overview = cx.collector.overview(cluster, unresponsive, params.all);
    Json(OverviewPage { overview, unanswered }).into_response()
}

/// Suggestions for the search field: `[[kind, name]]`.
async fn names(cx: RequestContext, Query(params): Query<ListParams>) -> Response {
    let part = params.q.to_lowercase();
    let limit = params.limit.unwrap_or(NAMES_MAX).min(ROWS_MAX);
    let metadata = cx.access().metadata();
    let topics =
        metadata.topics(Operation::Describe).filter(|topic| topic.kind() == TopicKind::Data);
    let mut named: Vec<(&str, String)> =
        topics.map(|topic| ("topic", topic.name.to_string())).collect();
    let (cluster, _) = cx.cluster().await;
    named.extend(cluster.groups().into_iter().map(|group| ("group", group.stats.name)));
    named.extend(cluster.pipelines().into_iter().map(|pipeline| ("pipeline", pipeline.name)));
    named.retain(|(_, name)| name.to_lowercase().contains(&part));
    // Names that start with the text first.
    let rank = |(kind, name): (_, String)| (!name.to_lowercase().starts_with(&part), name, kind);
    let mut ranked: Vec<_> = named.into_iter().map(rank).collect();
    ranked.sort_unstable();
    let names = ranked.into_iter().take(limit).map(|(_, name, kind)| json!([kind, name]));
    Json(names.collect::<Value>()).into_response()
}
