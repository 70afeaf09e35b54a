//! Reports which transactions the coordinators on this node know.

use vltava_node::coordinator::hanging::{CheckTransactions, check_here};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: CheckTransactions,
) -> Result<Vec<bool>, PeerRefusal> {
    Ok(check_here(&cx.node()?.transactions, &request)?)
}
