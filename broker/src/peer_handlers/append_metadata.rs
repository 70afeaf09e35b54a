//! Appends metadata records that another node has decided on. This node must lead the metadata log.

use vltava_node::peers::messages::{AppendMetadata, MetadataAppend};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: AppendMetadata,
) -> Result<MetadataAppend, PeerRefusal> {
    let AppendMetadata { at, records } = request;
    Ok(cx.node()?.controller.append_at(at, &records).await?)
}
