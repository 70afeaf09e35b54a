//! Reads between the pipelines of one node and the partitions that another one leads.

use std::sync::Arc;

use vltava_access::{Access, Node, restoring};
use vltava_metadata::security::{Caller, Operation};
use vltava_node::peers::reads::{Opened, Read};
use vltava_node::router::Location;
use vltava_protocol::ErrorCode;
use vltava_streams::log_access::remote::{ReadError, RemoteRead};

use super::partition_access::ClusterPartition;

/// Starts a read at the node that has announced itself as the leader.
pub(super) fn begin_read(node: &Node, read: Read) -> Box<dyn RemoteRead> {
    match node.router.locate(read.topic, read.partition) {
        Location::At(leader) => node.peers.read(leader, read, None),
        Location::Here(_) | Location::Nowhere => Box::new(ReadError::NoLeader),
    }
}

/// The local replica for a read by another node: for one of its pipelines, or for the client `by`.
pub fn open_for(node: &Arc<Node>, read: &Read, by: Option<Caller>) -> Opened {
    if restoring::is_incomplete(node) {
        return Err(ReadError::NoLeader);
    }
    let local = node.partitions.get_by_id(read.topic, read.partition).ok_or(ReadError::NoLeader)?;
    let mut partition =
        ClusterPartition::new(Arc::downgrade(node), read.topic, local.tp().clone(), None);
    if let Some(by) = by {
        partition.user = by.principal.clone();
        let access = Access::new(node.clone(), by);
        access.topic(Operation::Read, read.topic).map_err(|code| match code {
            // The topic is being created or deleted.
            ErrorCode::UnknownTopicId => ReadError::NoLeader,
            _ => ReadError::Denied,
        })?;
        partition.is_for_client = true;
    }
    Ok(Arc::new(partition))
}
