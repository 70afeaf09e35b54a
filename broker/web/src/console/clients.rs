//! The page of the clients, by client id. It needs the permission to describe the cluster.

use std::cmp::Ordering;

use axum::extract::Query;
use axum::{Json, Router};
use serde::Serialize;
use vltava_findings::overview::ShownFinding;
use vltava_findings::rules::About;
use vltava_findings::stats::{ClientStats, NodeStats};
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::clients::CLIENTS_MAX;
use vltava_protocol::error_code::ErrorCode;

use super::context::{ConsoleState, RequestContext};
use super::list::{ListParams, Page};
use crate::http::routing::get;

/// `GET /console/api/clients`. The filter applies to ids, users, addresses, software and topics.
#[derive(Debug, Serialize)]
struct Clients {
    #[serde(flatten)]
    page: Page<ClientRow>,
    may_describe: bool,
    /// The most clients that a node reports, if one has reached that.
    limit: Option<usize>,
    /// About clients and users.
    findings: Vec<ShownFinding>,
}

#[derive(Debug, Serialize)]
struct ClientRow {
    client_id: String,
    /// These three are those of its latest connection.
    user: String,
    software: String,
    address: String,
    connections: u64,
    nodes: Vec<i32>,
    bytes_in_per_s: Option<f64>,
    bytes_out_per_s: Option<f64>,
    writes: Vec<String>,
    /// The topics that have rejected its records in the last minutes, each with Kafka's name of the error.
    #[serde(rename = "refusals")]
    rejections: Vec<(String, &'static str)>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/clients", get(clients))
}

async fn clients(cx: RequestContext, Query(params): Query<ListParams>) -> Json<Clients> {
    let (cluster, unresponsive) = cx.cluster().await;
    let matches = params.filter();
    let is_match = |it: &ClientStats| {
        let texts = [&it.client_id, &it.user, &it.address, &it.software];
        texts.into_iter().chain(&it.writes).any(|text| matches(text))
    };
    let clients = cluster.clients().into_iter().filter(is_match);
    let rows =
        clients.map(|it| ClientRow::new(it, &cluster.nodes, unresponsive.is_empty())).collect();
    let ascending = |a: &ClientRow, b: &ClientRow| {
        a.compare(b, &params.sort).then(a.client_id.cmp(&b.client_id))
    };
    let findings = cluster.findings.iter();
    let findings = findings.filter(|it| matches!(it.about, About::Client(_) | About::User(_)));
    Json(Clients {
        page: params.page(rows, [&unresponsive[..], &cluster.down].concat(), &ascending),
        may_describe: cx.access().metadata().may(Operation::Describe, Resource::Cluster),
        limit: cluster
            .nodes
            .iter()
            .any(|it| it.clients.len() >= CLIENTS_MAX)
            .then_some(CLIENTS_MAX),
        findings: findings.cloned().collect(),
    })
}

impl ClientRow {
    /// `is_complete` if all nodes that are up have responded.
    fn new(client: ClientStats, nodes: &[NodeStats], is_complete: bool) -> Self {
        let has_rates = is_complete && nodes.iter().all(|node| node.measured_ms > 0);
        let is_connected =
            |it: &ClientStats| it.client_id == client.client_id && it.connections > 0;
        let nodes = nodes.iter().filter(|node| node.clients.iter().any(is_connected));
        let mut nodes: Vec<_> = nodes.map(|node| node.node).collect();
        nodes.sort_unstable();
        let rejections = client.rejected.into_iter().chain(client.denied).map(|it| {
            (
                it.topic,
                ErrorCode::from_code(it.code).unwrap_or(ErrorCode::UnknownServerError).name(),
            )
        });
        Self {
            client_id: client.client_id,
            user: client.user,
            software: client.software,
            address: client.address,
            connections: client.connections,
            nodes,
            bytes_in_per_s: has_rates.then_some(client.bytes_in_per_s),
            bytes_out_per_s: has_rates.then_some(client.bytes_out_per_s),
            writes: client.writes,
            rejections: rejections.collect(),
        }
    }

    fn compare(&self, other: &Self, column: &str) -> Ordering {
        let by_rate = |of: fn(&Self) -> Option<f64>| of(self).partial_cmp(&of(other));
        match column {
            "user" => self.user.cmp(&other.user),
            "software" => self.software.cmp(&other.software),
            "address" => self.address.cmp(&other.address),
            "connections" => self.connections.cmp(&other.connections),
            "bytes_in_per_s" => by_rate(|it| it.bytes_in_per_s).unwrap_or(Ordering::Equal),
            "bytes_out_per_s" => by_rate(|it| it.bytes_out_per_s).unwrap_or(Ordering::Equal),
            _ => Ordering::Equal,
        }
    }
}
