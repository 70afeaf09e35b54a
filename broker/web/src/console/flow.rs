//! The map of the data flow.

use std::collections::HashSet;

use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use vltava_findings::workers::WorkerCalls;
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::Operation;

use super::context::{ConsoleState, RequestContext};
use super::topics::{TopicRow, busiest};

/// Topics on the map.
const MAP_TOPICS_MAX: usize = 40;

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/flow", get(flow))
}

/// The data flow map: the busiest topics, with their producers and readers.
async fn flow(cx: RequestContext) -> Response {
    let mut topics = busiest(&cx, MAP_TOPICS_MAX).await;
    let (cluster, unresponsive) = cx.cluster().await;
    let mut used: HashSet<String> = HashSet::new();
    used.extend(cluster.groups().into_iter().flat_map(|group| group.stats.topics));
    used.extend(cluster.clients().into_iter().flat_map(|client| client.writes));
    used.extend(
        cluster.pipelines().into_iter().flat_map(|it| it.reads.into_iter().chain(it.writes)),
    );
    let is_used = |topic: &TopicRow| topic.records_per_s > Some(0.0) || used.contains(&topic.name);
    // With many topics, those that nobody uses would hide the others.
    if topics.iter().any(is_used) {
        topics.retain(is_used);
    }
    let is_shown = |names: &[String]| topics.iter().any(|topic| names.contains(&topic.name));
    let mut groups = cluster.groups();
    groups.retain(|group| is_shown(&group.stats.topics));
    groups.truncate(MAP_TOPICS_MAX);
    let mut clients = cluster.clients();
    clients.retain(|client| is_shown(&client.writes));
    let metadata = cx.access().metadata();
    let data = metadata.topics(Operation::Describe).filter(|it| it.kind() == TopicKind::Data);
    let total = data.count();
    Json(json!({
        "topics": topics,
        "total": total,
        "pipelines": cluster.pipelines(),
        "workers": WorkerCalls::of_all(&cluster.nodes),
        "groups": groups,
        "clients": clients,
        "unanswered": ([&unresponsive[..], &cluster.down].concat()),
    }))
    .into_response()
}
