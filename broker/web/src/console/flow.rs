//! The map of the data flow.

use std::collections::HashSet;

use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde_json::json;
use vltava_findings::workers::WorkerCalls;

use super::context::{ConsoleState, RequestContext};
use super::topics::{TopicRow, by_traffic};
use crate::http::routing::get;

/// Topics on the map.
const MAP_TOPICS_MAX: usize = 40;

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/flow", get(flow))
}

/// The data flow map: the busiest topics, with their producers and readers.
async fn flow(cx: RequestContext) -> Response {
    let (mut topics, (cluster, unresponsive)) = tokio::join!(by_traffic(&cx), cx.cluster());
    let mut groups = cluster.groups();
    let mut clients = cluster.clients();
    let pipelines = cluster.pipelines();
    let metadata = cx.access().metadata();
    let is_view = |name: &str| metadata.view_owning(name) == Some(name);
    // Each materialized view has a topic for errors, which is usually empty.
    topics.retain(|it| {
        metadata.view_owning(&it.name).is_none() || is_view(&it.name) || it.records != Some(0)
    });
    let total = topics.len();
    let mut used: HashSet<&String> = HashSet::new();
    used.extend(groups.iter().flat_map(|group| &group.stats.topics));
    used.extend(clients.iter().flat_map(|client| &client.writes));
    used.extend(pipelines.iter().flat_map(|it| it.reads.iter().chain(&it.writes)));
    let is_used = |topic: &TopicRow| topic.records_per_s > Some(0.0) || used.contains(&topic.name);
    // With many topics, those that nobody uses would hide the others.
    if topics.iter().any(is_used) {
        topics.retain(is_used);
    }
    topics.truncate(MAP_TOPICS_MAX);
    let is_shown = |names: &[String]| topics.iter().any(|topic| names.contains(&topic.name));
    groups.retain(|group| is_shown(&group.stats.topics));
    groups.truncate(MAP_TOPICS_MAX);
    clients.retain(|client| is_shown(&client.writes));
    let views: Vec<_> = topics.iter().map(|it| &it.name).filter(|name| is_view(name)).collect();
    Json(json!({
        "topics": topics,
        "views": views,
        "total": total,
        "pipelines": pipelines,
        "workers": WorkerCalls::of_all(&cluster.nodes),
        "groups": groups,
        "clients": clients,
        "unanswered": ([&unresponsive[..], &cluster.down].concat()),
    }))
    .into_response()
}
