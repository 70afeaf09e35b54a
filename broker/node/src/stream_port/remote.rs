//! Reads between the pipelines of one node and the partitions that another one leads.

use std::sync::Arc;

use vltava_replication::leaders::NOBODY;
use vltava_streams::log_access::PartitionAccess;
use vltava_streams::log_access::remote::{ReadError, RemoteRead};

use super::partition_access::ClusterPartition;
use crate::Node;
use crate::peers::reads::Read;

/// Starts a read at the node that has announced itself as the leader.
pub(super) fn begin_read(node: &Node, read: Read) -> Box<dyn RemoteRead> {
    let leader = node.peers.leaders.get(read.topic, read.partition).map(|leader| leader.node);
    match leader.filter(|leader| ![NOBODY, node.node_id].contains(leader)) {
        Some(leader) => node.peers.read(leader, read),
        None => Box::new(ReadError::NoLeader),
    }
}

/// The local replica for a read by a pipeline of another node, if there is one.
pub fn open_for(node: &Arc<Node>, read: &Read) -> Option<Arc<dyn PartitionAccess>> {
    let tp = node.partitions.get_by_id(read.topic, read.partition)?.tp().clone();
    Some(Arc::new(ClusterPartition::new(Arc::downgrade(node), read.topic, tp, None)))
}
