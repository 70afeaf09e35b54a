//! Returns the ends of this node's logs, for an unclean election.

use vltava_node::peers::request::{LogEnds, PeerRefusal};

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: LogEnds,
) -> Result<Vec<Option<(u64, u64)>>, PeerRefusal> {
    let of: Vec<_> = request.of.into_iter().map(Into::into).collect();
    Ok(cx.node()?.controller.log_ends(&of))
}
