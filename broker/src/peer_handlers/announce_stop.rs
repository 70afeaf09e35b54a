//! Notes that another node stops in order, or has started again.

use vltava_node::peers::request::PeerRefusal;
use vltava_protocol::ids::NodeId;
use vltava_web::collect::AnnounceStop;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, request: AnnounceStop) -> Result<(), PeerRefusal> {
    cx.collector()?.on_announcement(NodeId(cx.from.node), request);
    Ok(())
}
