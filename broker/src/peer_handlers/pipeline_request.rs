//! Executes a request about a pipeline that another node has received, and that runs on this one.

use vltava_node::peers::request::PeerRefusal;
use vltava_web::admin::{Page, PipelineRequest};

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: PipelineRequest,
) -> Result<Page, PeerRefusal> {
    Ok(request.respond(cx.node()?, cx.access()?).await)
}
