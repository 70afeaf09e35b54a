//! Receives from a follower's node how far its replicas have compacted their logs.

use vltava_node::peers::request::{PeerRefusal, ReportCompaction};
use vltava_protocol::ids::Offset;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ReportCompaction,
) -> Result<Vec<bool>, PeerRefusal> {
    let partitions = &cx.node()?.partitions;
    let mut taken = Vec::with_capacity(request.of.len());
    let replicas = request.replicas.into_iter().map(Some).chain(std::iter::repeat(None));
    for ((partition, end), replica) in request.of.into_iter().zip(replicas) {
        let (topic, index) = partition.into();
        let partition = partitions.get_by_id(topic, index);
        let note = |replica| Some(partition?.note_compacted(replica, Offset(end)));
        taken.push(replica.and_then(note).unwrap_or_default());
    }
    Ok(taken)
}
