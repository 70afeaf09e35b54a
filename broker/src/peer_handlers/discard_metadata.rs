//! Discards this node's replica of the metadata, if the sender has continued without it.

use vltava_node::peers::membership;
use vltava_node::peers::messages::DiscardMetadata;
use vltava_node::peers::request::PeerRefusal;
use vltava_protocol::ErrorCode;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, _: DiscardMetadata) -> Result<(), PeerRefusal> {
    let node = cx.node()?;
    let state = node.partitions.log_dir().node();
    if !membership::has_replaced(&node.peers, &state, cx.from.node_id()).await {
        let reason = "the metadata there still names this node's replica";
        return Err(PeerRefusal::new(ErrorCode::InvalidRequest, reason));
    }
    node.controller.lose_metadata();
    Ok(())
}
