//! Describes this node and its cluster to nodes that are looking for their cluster.

use vltava_metadata::ClusterVersion;
use vltava_node::peers::messages::{DescribeNode, NodeDescription};
use vltava_node::peers::request::PeerRefusal;
use vltava_storage::node::MetadataReplica;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    _: DescribeNode,
) -> Result<NodeDescription, PeerRefusal> {
    let log_dir = cx.service.partitions.log_dir();
    let mut node = log_dir.node();
    // A recovery of the metadata must not wait for the report of a damaged replica.
    let damaged = *log_dir.damaged_controller.lock();
    if let Some(own) = node.controllers.iter_mut().find(|it| Some(it.replica) == damaged) {
        own.replica = MetadataReplica::LOST;
    }
    let is_founding = node.cluster_id.is_empty();
    Ok(NodeDescription {
        version: if is_founding {
            ClusterVersion::newest()
        } else {
            log_dir.version.cluster_version()
        },
        cluster_id: node.cluster_id,
        directory_id: node.directory_id,
        founders: cx.service.founders.clone(),
        controllers: node.controllers,
    })
}
