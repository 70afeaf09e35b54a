//! Returns the committed offsets of a pipeline whose group this node coordinates.

use vltava_node::peers::messages::PipelineOffsets;
use vltava_node::peers::request::PeerRefusal;
use vltava_node::stream_port::offsets;
use vltava_streams::log_access::Position;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: PipelineOffsets,
) -> Result<Vec<Option<Position>>, PeerRefusal> {
    Ok(offsets::committed_here(&cx.access()?, request).await?)
}
