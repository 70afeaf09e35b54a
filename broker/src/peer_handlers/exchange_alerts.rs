//! Merges another node's copy of the alerts, and responds with this node's.

use vltava_node::peers::request::{PeerRefusal, PeerRequest};
use vltava_web::collect::ExchangeAlerts;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: ExchangeAlerts,
) -> Result<<ExchangeAlerts as PeerRequest>::Response, PeerRefusal> {
    Ok(cx.collector()?.on_exchange(request).await)
}
