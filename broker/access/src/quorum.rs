//! The state of the metadata quorum. Only the leader of group 0 knows it, so other nodes forward the request.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_metadata::ClusterVersion;
use vltava_metadata::security::Operation;
use vltava_node::peers::keys::{KeyIds, MemberKeys};
use vltava_node::{Kernel, peer_request};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset};
use vltava_storage::node::MetadataReplica;

use super::Access;

peer_request!(62, DescribeQuorum -> QuorumState, Duration::from_secs(3));

/// Requests the [`QuorumState`] from the leader of group 0.
#[derive(Debug, Serialize, Deserialize)]
pub struct DescribeQuorum;

/// Group 0, as its leader sees it.
#[derive(Debug, Serialize, Deserialize)]
pub struct QuorumState {
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    pub members: Vec<QuorumMember>,
    /// The leader's [`MemberKeys`] as JSON, unless it has no keys.
    pub keys: Option<Vec<u8>>,
}

/// A replica of group 0.
#[derive(Debug, Serialize, Deserialize)]
pub struct QuorumMember {
    pub node: NodeId,
    pub is_voter: bool,
    pub is_alive: bool,
    pub log_end_offset: Option<Offset>,
}

impl Access {
    /// Errors: `NOT_LEADER_OR_FOLLOWER` if no leader responds, and on followers before cluster version 6.
    pub async fn describe_quorum(&self) -> Result<QuorumState, ErrorCode> {
        let may_forward = self.node.metadata.image().version >= ClusterVersion::V6;
        match (self.describe_quorum_here(), self.controller_id()) {
            (Err(ErrorCode::NotLeaderOrFollower), Some(leader)) if may_forward => {
                let response = self.node.peers.ask_as(self.caller.clone(), leader, &DescribeQuorum);
                response.await.map_err(|error| {
                    tracing::debug!(%leader, %error, "cannot describe the metadata quorum");
                    ErrorCode::NotLeaderOrFollower
                })
            }
            (result, _) => result,
        }
    }

    /// Handles a [`DescribeQuorum`] on the leader of group 0.
    pub fn describe_quorum_here(&self) -> Result<QuorumState, ErrorCode> {
        let cluster = self.cluster(Operation::Describe)?;
        let group = cluster.group_zero();
        let leadership = group.leadership();
        if !leadership.is_leader {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        // A stuck leader sends no heartbeats, so another node is about to take over.
        let ends = group.replica_ends().ok_or(ErrorCode::NotLeaderOrFollower)?;
        let view = group.view();
        let leader = self.node.node_id;
        let controllers = cluster.controllers();
        let describe = |member: &MetadataReplica| {
            let node = NodeId(member.node);
            let known = ends.iter().find(|it| it.replica == member.replica);
            let end = known.and_then(|it| it.offset);
            QuorumMember {
                node,
                is_voter: known.is_some_and(|it| it.is_voter),
                is_alive: self.is_alive(node),
                log_end_offset: if node == leader { Some(view.log_end_offset) } else { end },
            }
        };
        Ok(QuorumState {
            leader,
            leader_epoch: leadership.epoch,
            high_watermark: view.high_watermark,
            members: controllers.members.iter().map(describe).collect(),
            keys: member_keys(&self.node.kernel),
        })
    }
}

/// The secrets and CAs of all members, as [`MemberKeys`] in JSON. `None` if this node has none.
fn member_keys(kernel: &Kernel) -> Option<Vec<u8>> {
    let Kernel { peers, issued, node_id, metadata: loader, .. } = kernel;
    let own = peers.own_keys(issued.as_deref());
    let of = |node| if node == node_id.0 { Some(own.clone()) } else { peers.keys_of(NodeId(node)) };
    let image = loader.image();
    let keys: MemberKeys =
        image.controllers.members.iter().map(|it| (it.node, of(it.node))).collect();
    (own != KeyIds::default()).then(|| serde_json::to_vec(&keys).expect("its keys are strings"))
}
