//! Runs a query for the console of another node.

use vltava_node::peers::request::PeerRefusal;
use vltava_web::console::queries::ConsoleQuery;

use super::PeerContext;

pub(super) async fn handle<Q: ConsoleQuery>(
    cx: PeerContext<'_>,
    query: Q,
) -> Result<Q::Response, PeerRefusal> {
    Ok(cx.console()?.acting_as(cx.by.clone()).look_up(query).await?)
}
