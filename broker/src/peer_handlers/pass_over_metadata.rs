//! Makes all nodes skip a metadata record that they cannot apply.

use vltava_node::peers::request::{PassOverMetadata, PeerRefusal};
use vltava_protocol::ids::Offset;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: PassOverMetadata,
) -> Result<(), PeerRefusal> {
    Ok(cx.node()?.controller.pass_over(Offset(request.offset)).await?)
}
