//! The pages of nodes and clients.

use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use vltava_metadata::security::Operation;

use super::actions::drain_action;
use super::context::{ConsoleState, RequestContext};

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/cluster", get(cluster))
}

async fn cluster(cx: RequestContext) -> Response {
    let (cluster, unresponsive) = cx.cluster().await;
    let metadata = cx.access().metadata();
    let controllers = cx.access().cluster(Operation::Describe).map(|it| it.controllers());
    let members = controllers.iter().flat_map(|it| &it.members).map(|member| {
        let address = metadata.brokers().iter().find(|(node, _)| node.0 == member.node);
        let stats = cluster.nodes.iter().find(|node| node.node == member.node);
        let behind = cluster.nodes.iter().flat_map(|node| &node.behind);
        let behind: u64 = behind.filter(|(node, _)| *node == member.node).map(|(_, n)| n).sum();
        json!({
            "node": member.node,
            "address": address.map(|(_, info)| format!("{}:{}", info.host, info.port)),
            "rack": address.and_then(|(_, info)| info.rack.clone()),
            "is_up": !cluster.down.contains(&member.node),
            "leads": stats.map(|it| it.leads),
            "replicas": stats.map(|it| it.replicas),
            "behind": behind,
            "connections": stats.map(|it| it.connections),
            "bytes_in_per_s": stats.map(|it| it.bytes_in_per_s),
            "disk": stats.map(|it| &it.disk),
            "action": drain_action(&cx, member.node),
        })
    });
    Json(json!({
        "cluster_id": metadata.cluster_id(),
        "here": cx.access().node_id().0,
        "controller": cx.access().controller_id().map(|node| node.0),
        "nodes": members.collect::<Vec<_>>(),
        "moving": cluster.nodes.iter().map(|node| node.moving).sum::<u64>(),
        "unresponsive": unresponsive,
        "findings": cluster.about_cluster(),
        "clients": cluster.clients(),
        "command": cx.commands().plain("cluster explain"),
    }))
    .into_response()
}
