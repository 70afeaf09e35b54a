//! Admits a node to the cluster, or assigns a new replica of the metadata to one that has lost its own.

use vltava_node::peers::identity::is_directory_id;
use vltava_node::peers::messages::{JoinCluster, NodeDescription};
use vltava_node::peers::request::PeerRefusal;
use vltava_protocol::ErrorCode;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: JoinCluster,
) -> Result<NodeDescription, PeerRefusal> {
    let JoinCluster { node: joining, directory_id, address, has_lost, newest } = request;
    let refused = |reason: String| PeerRefusal::new(ErrorCode::InvalidRequest, reason);
    if !is_directory_id(&directory_id) {
        return Err(refused("a node must name its directory id".to_owned()));
    }
    if (joining, &directory_id) != (cx.from.node_id(), &cx.from.directory_id) {
        return Err(refused("a node may only join on its own behalf".to_owned()));
    }
    let own = cx.service.partitions.log_dir().node();
    if cx.service.address.is_empty() {
        let node = own.node_id;
        return Err(refused(format!(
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
