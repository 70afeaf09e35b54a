//! Appends the audit events of another node. This node must lead the audit topic.

use vltava_node::audit::topic::AppendAudit;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(cx: PeerContext<'_>, request: AppendAudit) -> Result<(), PeerRefusal> {
    let node = cx.node()?;
    Ok(node.audit.appender.append(&node.partitions, request.events, node.clock.now()).await?)
}
