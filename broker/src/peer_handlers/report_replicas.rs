//! Reports this node's replicas, and whether it is stopping, to a node that starts or wants to stop.

use vltava_node::background::rollout::{self, ReplicaReport, ReportReplicas};
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    _: ReportReplicas,
) -> Result<ReplicaReport, PeerRefusal> {
    Ok(rollout::report(cx.node()?, cx.from.node_id()).await)
}
