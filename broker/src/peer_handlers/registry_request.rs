//! Executes a request to the schema registry, which this node leads. The sender has checked the rights.

use vltava_node::peers::request::{PeerRefusal, PeerRequest};
use vltava_node::registry::RegistryRequest;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: RegistryRequest,
) -> Result<<RegistryRequest as PeerRequest>::Response, PeerRefusal> {
    Ok(cx.node()?.registry.execute(&request).await)
}
