//! Sets the offset of a group that this node coordinates.

use vltava_node::access::set_offset::SetOffset;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, request: SetOffset) -> Result<(), PeerRefusal> {
    Ok(cx.access()?.set_offset_here(request).await?)
}
