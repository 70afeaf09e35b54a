//! Says which transactions the coordinators on this node know.

use vltava_node::coordinator::hanging::{KnowTransactions, know};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: KnowTransactions,
) -> Result<Vec<bool>, PeerRefusal> {
    Ok(know(&cx.node()?.transactions, &request)?)
}
