//! Finds the end of a partition that this node leads, or the offset of a time.

use vltava_metadata::security::Operation;
use vltava_node::access::find_offset::{FindOffset, FoundOffset};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: FindOffset,
) -> Result<FoundOffset, PeerRefusal> {
    let access = cx.access()?;
    let topic = access.topic(Operation::Describe, request.topic)?;
    Ok(topic.find_offset_here(request.partition, request.time).await?)
}
