//! Reports whether a local replica is intact. If the sender has a replica of that partition, it is damaged.

use vltava_node::controller::repair::VerifyReplica;
use vltava_node::partition::damage::Verdict;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: VerifyReplica,
) -> Result<Verdict, PeerRefusal> {
    let Some(partition) = cx.node()?.partitions.by_replica(request.replica) else {
        return Ok(Verdict::Unknown);
    };
    partition.note_damage_on(cx.from.node_id());
    Ok(partition.verdict())
}
