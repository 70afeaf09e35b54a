//! Commits the offsets of a pipeline whose group this node coordinates.

use vltava_node::peers::messages::CommitPipelineOffsets;
use vltava_node::peers::request::PeerRefusal;
use vltava_node::stream_port::offsets;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: CommitPipelineOffsets,
) -> Result<(), PeerRefusal> {
    Ok(offsets::commit_here(&cx.access()?, request).await?)
}
