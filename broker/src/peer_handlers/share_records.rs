//! Acknowledges and acquires records of a share group that this node coordinates.

use vltava_coordinator::group::share::request::ShareResponse;
use vltava_metadata::security::Operation;
use vltava_node::access::share::ShareRecords;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ShareRecords,
) -> Result<ShareResponse, PeerRefusal> {
    let access = cx.access()?;
    Ok(access.group(Operation::Read, &request.group)?.share_here(request.request).await?)
}
