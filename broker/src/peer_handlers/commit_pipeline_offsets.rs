//! Commits the offsets of a pipeline whose group this node coordinates.

use vltava_node::peers::request::{CommitPipelineOffsets, PeerRefusal};
use vltava_node::stream_port::offsets;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: CommitPipelineOffsets,
) -> Result<(), PeerRefusal> {
    let CommitPipelineOffsets { pipeline, positions } = request;
    let positions = positions
        .iter()
        .map(|(partition, at)| (offsets::of_the_wire(partition), offsets::position_of(*at)));
    let positions: Vec<_> = positions.collect();
    Ok(offsets::commit_here(&cx.access()?, &pipeline, &positions).await?)
}
