//! Sends a query to a third node, for a node whose link to that one is down.

use serde_json::value::RawValue;
use vltava_node::peers::request::PeerRefusal;
use vltava_node::peers::request::relay::Relay;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: Relay,
) -> Result<Box<RawValue>, PeerRefusal> {
    cx.service.peers.relay(cx.by, request).await
}
