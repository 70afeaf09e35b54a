//! Checks which nodes belong to the cluster, from this node's directory and from the
//! responses of other nodes.

use std::sync::Arc;

use tokio::task::JoinSet;
use vltava_protocol::ids::NodeId;
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::{MetadataReplica, NodeState};

use super::identity::NodeIdentity;
use super::messages::DescribeNode;
use super::{Expected, Peers};

/// The replicas of the metadata, as known to the node `other`. `None` if it responds at none of its
/// addresses, or belongs to another cluster.
pub async fn members_known_to(
    peers: &Peers,
    node: &NodeState,
    other: &MetadataReplica,
) -> Option<Vec<MetadataReplica>> {
    let id = NodeId(other.node);
    // The address in use comes first, because an outdated one may cost a timeout.
    let first = peers.address_of(id).unwrap_or_else(|_| other.address.clone());
    let rest = peers.candidate_addresses(id).into_iter().filter(|it| *it != first);
    let mut addresses = std::iter::once(first.clone()).chain(rest);
    let described = loop {
        let address = addresses.next()?;
        if let Ok(it) = peers.ask_expected(&address, Expected::Node(id), &DescribeNode).await {
            break it;
        }
    };
    let is_one = described.cluster_id == node.cluster_id && !described.controllers.is_empty();
    is_one.then_some(described.controllers)
}

/// Calls [`members_known_to`] for all other nodes at once. Each result has the id of the node that responded.
pub fn ask_for_members(
    peers: &Arc<Peers>,
    node: &NodeState,
) -> JoinSet<Option<(NodeId, Vec<MetadataReplica>)>> {
    let node = Arc::new(node.clone());
    let mut asking = JoinSet::new();
    for other in node.controllers.iter().filter(|it| it.node != node.node_id) {
        let peers = peers.clone();
        let node = node.clone();
        let other = other.clone();
        asking.spawn(async move {
            Some((NodeId(other.node), members_known_to(&peers, &node, &other).await?))
        });
    }
    asking
}

/// This node's own replica of the metadata among `members`.
pub fn own_replica(node: &NodeState, members: &[MetadataReplica]) -> Option<ReplicaId> {
    let own = members.iter().find(|it| it.directory_id == node.directory_id);
    own.map(|own| own.replica)
}

/// Whether a node belongs to this cluster, with the same directory as when it got its id. Other nodes are
/// asked, too, because it may have joined after this node's last update of the metadata.
pub async fn is_member(peers: &Arc<Peers>, node: NodeState, asked: &NodeIdentity) -> bool {
    if node.cluster_id.is_empty() || asked.cluster_id != node.cluster_id {
        return false;
    }
    let is_it = |it: &MetadataReplica| {
        (it.node, it.directory_id.as_str()) == (asked.node, asked.directory_id.as_str())
            && asked.has_key(&it.key)
    };
    if node.controllers.iter().any(is_it) {
        return true;
    }
    let mut asking = ask_for_members(peers, &node);
    while let Some(response) = asking.join_next().await {
        if response.ok().flatten().is_some_and(|(_, members)| members.iter().any(is_it)) {
            return true;
        }
    }
    false
}

/// Whether the cluster has replaced this node's replica of the metadata, according to the node `by`.
pub async fn has_replaced(peers: &Peers, node: &NodeState, by: NodeId) -> bool {
    let Some(other) = node.controllers.iter().find(|it| it.node == by.0) else { return false };
    let members = members_known_to(peers, node, other).await;
    members.is_some_and(|it| own_replica(node, &it) > own_replica(node, &node.controllers))
}
