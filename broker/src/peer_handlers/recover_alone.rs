//! Makes replicas on this node continue without the others, after an unclean election.

use vltava_node::peers::request::{PeerRefusal, RecoverAlone};

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: RecoverAlone,
) -> Result<Vec<bool>, PeerRefusal> {
    let partitions: Vec<_> = request.partitions.into_iter().map(Into::into).collect();
    Ok(cx.node()?.controller.recover_unclean(&partitions))
}
