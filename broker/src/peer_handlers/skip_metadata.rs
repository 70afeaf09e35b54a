//! Makes all nodes skip a metadata record that they cannot apply.

use vltava_node::peers::messages::SkipMetadata;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, request: SkipMetadata) -> Result<(), PeerRefusal> {
    Ok(cx.node()?.controller.skip_record(request.offset).await?)
}
