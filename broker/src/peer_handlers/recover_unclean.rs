//! Makes replicas on this node continue without the others, after an unclean election.

use vltava_node::peers::messages::RecoverUnclean;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: RecoverUnclean,
) -> Result<Vec<bool>, PeerRefusal> {
    Ok(cx.node()?.controller.recover_unclean(&request.partitions).await)
}
