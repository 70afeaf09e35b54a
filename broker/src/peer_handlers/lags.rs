//! Returns the lag of committed offsets, for partitions with a replica on this node.

use vltava_node::access::lag;
use vltava_node::peers::messages::{Lag, Lags};
use vltava_node::peers::request::PeerRefusal;
use vltava_node::tasks;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: Lags,
) -> Result<Vec<Option<Lag>>, PeerRefusal> {
    let node = cx.node()?.clone();
    // This may read files.
    let lags = tasks::spawn_blocking(move || lag::lags_here(&node, &request));
    Ok(lags.await.unwrap_or_default())
}
