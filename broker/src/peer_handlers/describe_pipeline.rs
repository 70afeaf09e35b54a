//! Reports whether a pipeline runs on this node.

use vltava_node::peers::messages::{DescribePipeline, PipelineState};
use vltava_node::peers::request::PeerRefusal;
use vltava_streams::Pipeline;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: DescribePipeline,
) -> Result<PipelineState, PeerRefusal> {
    let pipeline = cx.node()?.pipelines.get(&request.pipeline);
    Ok(PipelineState {
        is_running: pipeline.as_ref().is_some_and(Pipeline::is_running),
        is_known: pipeline.is_some(),
        can_lead: pipeline.as_ref().is_some_and(Pipeline::can_lead),
        active_inputs: pipeline.as_ref().map_or(0, Pipeline::active_inputs),
        restoring: pipeline.as_ref().map(Pipeline::restoring).unwrap_or_default(),
    })
}
