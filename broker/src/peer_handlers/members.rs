//! Handles the requests by which nodes find, join and stay in their cluster.

use vltava_metadata::ClusterVersion;
use vltava_node::peers::identity::is_directory_id;
use vltava_node::peers::membership;
use vltava_node::peers::messages::{Heartbeat, HeartbeatResponse, JoinCluster, NodeDescription};
use vltava_node::peers::request::PeerRejection;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;
use vltava_storage::node::MetadataReplica;

use super::PeerContext;

/// Describes this node and its cluster to nodes that are looking for their cluster.
pub(super) fn describe_node(cx: &PeerContext<'_>) -> NodeDescription {
    let log_dir = cx.service.partitions.log_dir();
    let mut node = log_dir.node();
    // A recovery of the metadata must not wait for the report of a damaged replica.
    let damaged = *log_dir.damaged_controller.lock();
    if let Some(own) = node.controllers.iter_mut().find(|it| Some(it.replica) == damaged) {
        own.replica = MetadataReplica::LOST;
    }
    let is_founding = node.cluster_id.is_empty();
    NodeDescription {
        version: if is_founding {
            ClusterVersion::newest()
        } else {
            log_dir.version.cluster_version()
        },
        cluster_id: node.cluster_id,
        directory_id: node.directory_id,
        founders: cx.service.founders.clone(),
        controllers: node.controllers,
    }
}

/// Admits a node to the cluster, or assigns a new replica of the metadata to one that has lost its own.
pub(super) async fn join_cluster(
    cx: &PeerContext<'_>,
    request: JoinCluster,
) -> Result<NodeDescription, PeerRejection> {
    let JoinCluster { node: joining, directory_id, address, has_lost, newest } = request;
    let rejected = |reason: String| PeerRejection::new(ErrorCode::InvalidRequest, reason);
    if !is_directory_id(&directory_id) {
        return Err(rejected("a node must name its directory id".to_owned()));
    }
    if (joining, &directory_id) != (cx.from.node_id(), &cx.from.directory_id) {
        return Err(rejected("a node may only join on its own behalf".to_owned()));
    }
    let own = cx.service.partitions.log_dir().node();
    if cx.service.address.is_empty() {
        let node = own.node_id;
        return Err(rejected(format!(
            "node {node} does not listen for other nodes: node {joining} could not reach it"
        )));
    }
    let controller = &cx.node()?.controller;
    let joined = controller.admit(cx.from, &address, has_lost, newest).await?;
    Ok(NodeDescription {
        cluster_id: own.cluster_id,
        directory_id: own.directory_id,
        founders: cx.service.founders.clone(),
        controllers: joined,
        version: controller.image().version,
    })
}

/// Receives the state of another node, which sends it every few seconds.
pub(super) fn heartbeat(
    cx: &PeerContext<'_>,
    request: Heartbeat,
) -> Result<HeartbeatResponse, PeerRejection> {
    let Heartbeat { directory_id, directory_epoch, replica, is_full, keys, .. } = request;
    if directory_id != cx.from.directory_id {
        let reason = "a node may only send heartbeats for itself";
        return Err(PeerRejection::new(ErrorCode::InvalidRequest, reason));
    }
    let image = cx.node().ok().map(|node| node.metadata.image());
    let mut members = image.iter().flat_map(|image| &image.controllers.members);
    let member = members.find(|member| member.directory_id == directory_id);
    let partitions = &cx.service.partitions;
    let now = cx.service.peers.now();
    if let Some(member) = member {
        partitions.note_space(NodeId(member.node), is_full);
        cx.service.peers.note_keys(NodeId(member.node), keys);
    }
    Ok(match member {
        _ if !partitions.log_dir().admit_epoch(&directory_id, directory_epoch, now) => {
            HeartbeatResponse::OldCopy
        }
        // Replica ids only increase, so the metadata contains a newer replica of this node.
        Some(member) if member.replica > replica => HeartbeatResponse::Replaced,
        _ => HeartbeatResponse::Ok,
    })
}

/// Discards this node's replica of the metadata, if the sender has continued without it.
pub(super) async fn discard_metadata(cx: &PeerContext<'_>) -> Result<(), PeerRejection> {
    let node = cx.node()?;
    let state = node.partitions.log_dir().node();
    if !membership::has_replaced(&node.peers, &state, cx.from.node_id()).await {
        let reason = "the metadata there still names this node's replica";
        return Err(PeerRejection::new(ErrorCode::InvalidRequest, reason));
    }
    node.controller.lose_metadata();
    Ok(())
}
