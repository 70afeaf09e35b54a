//! Finds the end of a partition that this node leads, or the offset of a time.

use vltava_node::peers::request::PeerRefusal;
use vltava_node::stream_port::find_offset::{FindOffset, find_here};
use vltava_protocol::ids::Offset;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: FindOffset,
) -> Result<Offset, PeerRefusal> {
    Ok(find_here(&cx.access()?, request).await?)
}
