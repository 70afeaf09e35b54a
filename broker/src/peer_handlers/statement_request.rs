//! Answers a question about a SQL statement, or deletes its offsets.

use vltava_node::peers::messages::StatementRequest;
use vltava_node::peers::request::PeerRefusal;
use vltava_node::statements;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: StatementRequest,
) -> Result<bool, PeerRefusal> {
    Ok(statements::respond(cx.node()?, request).await?)
}
