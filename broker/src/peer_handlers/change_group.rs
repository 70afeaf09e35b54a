//! Resets, redrives or deletes a group that this node coordinates.

use vltava_node::access::group_changes::ChangeGroup;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, request: ChangeGroup) -> Result<u64, PeerRefusal> {
    Ok(cx.access()?.change_group_here(request).await?)
}
