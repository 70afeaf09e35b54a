//! Receives from a follower's node how far its replicas have compacted their logs.

use vltava_node::peers::messages::ReportCompaction;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ReportCompaction,
) -> Result<Vec<bool>, PeerRefusal> {
    let partitions = &cx.node()?.partitions;
    let recorded = request.of.into_iter().map(|((topic, index), replica, end)| {
        partitions.get_by_id(topic, index).is_some_and(|it| it.note_compacted(replica, end))
    });
    Ok(recorded.collect())
}
