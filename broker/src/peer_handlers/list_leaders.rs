//! Returns what this node leads, for a node whose link to it is down.

use vltava_node::peers::indirect::{Announcement, ListLeaders};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    _: ListLeaders,
) -> Result<Vec<Announcement>, PeerRefusal> {
    let node = cx.node()?;
    Ok(node.peers.leaders.announced_by(node.node_id).into_iter().map(Announcement::from).collect())
}
