//! Returns the committed offsets of a pipeline whose group this node coordinates.

use vltava_node::peers::request::{PeerRefusal, PipelineOffsets, ReadUpTo};
use vltava_node::stream_port::offsets;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: PipelineOffsets,
) -> Result<Vec<Option<ReadUpTo>>, PeerRefusal> {
    let PipelineOffsets { pipeline, partitions, by_others } = request;
    let partitions: Vec<_> = partitions.iter().map(offsets::of_the_wire).collect();
    let positions =
        offsets::committed_here(&cx.access()?, &pipeline, &partitions, by_others).await?;
    Ok(positions.into_iter().map(|position| position.map(offsets::read_up_to)).collect())
}
