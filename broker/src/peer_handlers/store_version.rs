//! Stores a cluster version in this node's data directory, before an operator's request finalizes it.

use vltava_node::peers::messages::StoreVersion;
use vltava_node::peers::request::PeerRefusal;
use vltava_protocol::ErrorCode;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, request: StoreVersion) -> Result<(), PeerRefusal> {
    let executed = request.execute(cx.service.partitions.log_dir().version.clone()).await;
    executed.map_err(|reason| PeerRefusal::new(ErrorCode::FeatureUpdateFailed, reason))
}
