//! Appends metadata records that another node has decided on. This node must lead the metadata log.

use vltava_node::peers::request::{AppendMetadata, MetadataAppend, PeerRefusal};
use vltava_protocol::ids::Offset;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: AppendMetadata,
) -> Result<MetadataAppend, PeerRefusal> {
    let AppendMetadata { at, records } = request;
    Ok(cx.node()?.controller.append_at(Offset(at), &records).await?)
}
