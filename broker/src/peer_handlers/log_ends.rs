//! Returns the ends of this node's logs, for an unclean election.

use vltava_node::peers::messages::LogEnds;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: LogEnds,
) -> Result<Vec<Option<(u64, u64)>>, PeerRefusal> {
    Ok(cx.node()?.controller.log_ends(&request.of))
}
