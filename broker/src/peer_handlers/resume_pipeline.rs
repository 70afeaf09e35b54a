//! Restarts the stopped tasks of a pipeline.

use vltava_node::peers::messages::ResumePipeline;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ResumePipeline,
) -> Result<(), PeerRefusal> {
    cx.node()?.pipelines.resume(&request.pipeline);
    Ok(())
}
