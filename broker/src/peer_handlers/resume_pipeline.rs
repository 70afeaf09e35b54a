//! Restarts the stopped tasks of a pipeline.

use vltava_node::peers::request::{PeerRefusal, ResumePipeline};

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ResumePipeline,
) -> Result<(), PeerRefusal> {
    cx.node()?.pipelines.resume(&request.pipeline);
    Ok(())
}
