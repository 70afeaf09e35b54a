//! Checks whether partitions belong to an open transaction that this node coordinates.

use vltava_metadata::security::Operation;
use vltava_node::access::transaction::{VerifiedTransaction, VerifyTransaction};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: VerifyTransaction,
) -> Result<VerifiedTransaction, PeerRefusal> {
    let (access, id) = (cx.access()?, request.id.clone());
    Ok(access.transaction(Operation::Write, &id)?.verify_here(request).await?)
}
