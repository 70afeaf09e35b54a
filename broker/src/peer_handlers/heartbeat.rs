//! Receives the state of another node, which sends it every few seconds.

use vltava_node::peers::messages::{Heartbeat, HeartbeatResponse};
use vltava_node::peers::request::PeerRefusal;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: Heartbeat,
) -> Result<HeartbeatResponse, PeerRefusal> {
    let Heartbeat { directory_id, directory_epoch, replica, is_full, keys, .. } = request;
    if directory_id != cx.from.directory_id {
        let reason = "a node may only send heartbeats for itself";
        return Err(PeerRefusal::new(ErrorCode::InvalidRequest, reason));
    }
    let image = cx.node().ok().map(|node| node.follower.image());
    let mut members = image.iter().flat_map(|image| &image.controllers.members);
    let member = members.find(|member| member.directory_id == directory_id);
    let (partitions, now) = (&cx.service.partitions, cx.service.peers.now());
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
