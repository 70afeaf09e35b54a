//! Aborts a transaction that this node coordinates.

use vltava_node::access::transaction::AbortTransaction;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: AbortTransaction,
) -> Result<(), PeerRefusal> {
    Ok(cx.access()?.abort_transaction_here(request).await?)
}
