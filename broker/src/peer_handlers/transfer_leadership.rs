//! Transfers the leadership of a partition, which this node leads, to another replica.

use vltava_node::peers::messages::TransferLeadership;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: TransferLeadership,
) -> Result<bool, PeerRefusal> {
    let (topic, index) = request.partition;
    let partition = cx.node()?.partitions.get_by_id(topic, index);
    Ok(partition.is_some_and(|it| it.transfer_leadership_to(request.to)))
}
