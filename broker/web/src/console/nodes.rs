//! The pages of the nodes. They need the permission to describe the cluster.

use axum::{Json, Router};
use serde::Serialize;
use vltava_findings::action::Action;
use vltava_findings::overview::{Cluster, ShownFinding};
use vltava_findings::rules::About;
use vltava_findings::stats::NodeStats;
use vltava_metadata::config::broker::host_and_port;
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::process::{Process, ProcessQuery};
use vltava_protocol::ids::NodeId;

use super::actions::drain_action;
use super::context::{ConsoleState, RequestContext};
use crate::http::routing::get;

/// `GET /console/api/cluster`. Commands read the id to verify that they have reached the right cluster.
#[derive(Debug, Default, Serialize)]
struct ClusterPage {
    cluster_id: String,
    /// Without this permission, the rest is empty.
    may_describe: bool,
    /// The version that all nodes support.
    cluster_version: Option<u16>,
    controller: Option<i32>,
    nodes: Vec<NodeRow>,
    /// Partitions that are moving between nodes.
    moving: Option<u64>,
    /// About the cluster and its nodes.
    findings: Vec<ShownFinding>,
    command: String,
    unanswered: Vec<i32>,
}

#[derive(Debug, Serialize)]
struct NodeRow {
    node: i32,
    /// Where clients, and where other nodes reach it.
    address: Option<String>,
    peer_address: String,
    rack: Option<String>,
    is_up: bool,
    /// It has a vote in the group of the metadata.
    is_voter: bool,
    is_drained: bool,
    /// Its replicas that are out of sync.
    behind: Option<u64>,
    /// These two are missing if it has not responded.
    process: Option<Process>,
    load: Option<Load>,
    /// Drains it or ends that, if the visitor may.
    action: Option<Action>,
}

#[derive(Debug, Serialize)]
struct Load {
    leads: u64,
    replicas: u64,
    connections: i64,
    bytes_in_per_s: Option<f64>,
    bytes_out_per_s: Option<f64>,
    data_dir: String,
    log_bytes: u64,
    free_bytes: Option<u64>,
    total_bytes: Option<u64>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/cluster", get(nodes))
}

async fn nodes(cx: RequestContext) -> Json<ClusterPage> {
    let ((cluster, unresponsive), processes) =
        tokio::join!(cx.cluster(), cx.collector.query_all(ProcessQuery));
    let access = cx.access();
    let metadata = cx.access().metadata();
    let cluster_id = metadata.cluster_id().to_owned();
    // A page that refreshes would fill the audit log with rejections.
    let may_describe = metadata.may(Operation::Describe, Resource::Cluster);
    let allowed = if may_describe { access.cluster(Operation::Describe).ok() } else { None };
    let Some(controllers) = allowed.map(|it| it.controllers()) else {
        return Json(ClusterPage { cluster_id, ..ClusterPage::default() });
    };
    // Leaders count these.
    let is_complete = cx.is_complete(&cluster, &unresponsive);
    let sum = |of: &dyn Fn(&NodeStats) -> u64| {
        is_complete.then(|| cluster.nodes.iter().map(of).sum::<u64>())
    };
    let drained = access.live_config().drained_nodes();
    let rows = controllers.members.iter().map(|member| {
        let node = member.node;
        let info = metadata.brokers().get(&NodeId(member.node));
        NodeRow {
            node,
            address: info.map(|info| host_and_port(&info.host, info.port)),
            peer_address: member.address.clone(),
            rack: info.and_then(|info| info.rack.clone()),
            is_up: !cluster.down.contains(&node),
            is_voter: controllers.voters.contains(&member.replica),
            is_drained: drained.contains(&NodeId(node)),
            behind: sum(&|it| it.behind.iter().filter(|it| it.0 == node).map(|it| it.1).sum()),
            process: processes.parts.iter().find(|it| it.node == node).cloned(),
            load: cluster.nodes.iter().find(|it| it.node == node).map(Load::of),
            action: drain_action(&cx, node).filter(|_| controllers.members.len() > 1),
        }
    });
    Json(ClusterPage {
        cluster_id,
        may_describe: true,
        cluster_version: metadata.version().map(|(version, _)| version.0),
        controller: access.controller_id().map(|node| node.0),
        nodes: rows.collect(),
        moving: sum(&|it| it.moving),
        findings: findings(&cluster),
        command: cx.commands().plain("cluster explain"),
        unanswered: [&unresponsive[..], &cluster.down].concat(),
    })
}

fn findings(cluster: &Cluster) -> Vec<ShownFinding> {
    let all = cluster.findings.iter();
    all.filter(|it| matches!(it.about, About::Cluster | About::Node(_))).cloned().collect()
}

impl Load {
    fn of(stats: &NodeStats) -> Self {
        let has_rates = stats.measured_ms > 0;
        let has_space = stats.disk.total_bytes > 0;
        Self {
            leads: stats.leads,
            replicas: stats.replicas,
            connections: stats.connections,
            bytes_in_per_s: has_rates.then_some(stats.bytes_in_per_s),
            bytes_out_per_s: has_rates.then_some(stats.bytes_out_per_s),
            data_dir: stats.disk.path.clone(),
            log_bytes: stats.disk.topic_bytes,
            free_bytes: has_space.then_some(stats.disk.free_bytes),
            total_bytes: has_space.then_some(stats.disk.total_bytes),
        }
    }
}
