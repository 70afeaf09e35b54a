//! Sends a verified batch of a local replica to a node whose own copy of it is damaged.

use vltava_node::controller::repair::batches::{BatchCopy, CopyBatch};
use vltava_node::peers::request::PeerRefusal;
use vltava_node::tasks;
use vltava_protocol::ErrorCode;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: CopyBatch,
) -> Result<BatchCopy, PeerRefusal> {
    let partitions = cx.node()?.partitions.clone();
    let read = tasks::spawn_blocking(move || request.read(&partitions)).await;
    let failed = |reason: String| PeerRefusal::new(ErrorCode::KafkaStorageError, reason);
    read.map_err(|panic| failed(panic.to_string()))?.map_err(|error| failed(error.to_string()))
}
