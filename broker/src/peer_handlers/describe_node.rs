//! Describes this node and its cluster to nodes that are looking for their cluster.

use vltava_node::peers::messages::{DescribeNode, NodeDescription};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    _: DescribeNode,
) -> Result<NodeDescription, PeerRefusal> {
    let node = cx.service.partitions.log_dir().node();
    Ok(NodeDescription {
        cluster_id: node.cluster_id,
        directory_id: node.directory_id,
        founders: cx.service.founders.clone(),
        controllers: node.controllers,
    })
}
