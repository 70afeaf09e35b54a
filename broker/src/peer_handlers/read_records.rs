//! Reads committed records of a partition that this node leads.

use vltava_metadata::security::Operation;
use vltava_node::access::read::{ReadRecords, RecordsRead};
use vltava_node::peers::request::PeerRefusal;
use vltava_protocol::ErrorCode;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ReadRecords,
) -> Result<RecordsRead, PeerRefusal> {
    let access = cx.access()?;
    let topic = access.topic(Operation::Read, request.topic)?;
    let read = topic.read_here(request.partition, request.start(), request.wait()).await?;
    read.ok_or_else(|| ErrorCode::NotLeaderOrFollower.into())
}
