//! Runs a query for the console or the alerts of another node.

use vltava_node::peers::request::PeerRefusal;
use vltava_web::collect::ClusterQuery;

use super::PeerContext;

pub(super) async fn handle<Q: ClusterQuery>(
    cx: PeerContext<'_>,
    query: Q,
) -> Result<Q::Response, PeerRefusal> {
    Ok(cx.collector()?.acting_as(cx.by.clone()).query_local(query).await?)
}
