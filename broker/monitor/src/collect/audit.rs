//! What has gone wrong with the audit log of this node.

use vltava_access::Node;
use vltava_findings::audit::AuditStats;

pub(super) fn stats(node: &Node) -> AuditStats {
    let status = node.audit.status();
    let now = node.clock.steady().0;
    let (dropped, dropped_ago_ms) =
        status.dropped.map_or((0, 0), |(count, at)| (count, now - at.0));
    let (stalled_ms, reason) = status.stalled.map_or_default(|(at, why)| (now - at.0, why));
    AuditStats { dropped, dropped_ago_ms, stalled_ms, reason }
}
