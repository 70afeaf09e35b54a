//! Writes the markers of a transaction to partitions that this node leads.

use vltava_node::coordinator::markers::WriteMarkers;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: WriteMarkers,
) -> Result<Vec<bool>, PeerRefusal> {
    Ok(cx.node()?.markers.write_here(request).await)
}
