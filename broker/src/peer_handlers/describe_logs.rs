//! Reports the state and the intact end of this node's logs, for the plan of an unclean recovery.

use vltava_node::controller::unclean::DescribeLogs;
use vltava_node::partitions::intact::LogReport;
use vltava_node::peers::request::PeerRefusal;

use super::PeerContext;

pub(super) async fn handle(
    cx: PeerContext<'_>,
    request: DescribeLogs,
) -> Result<Vec<LogReport>, PeerRefusal> {
    Ok(cx.node()?.controller.describe_logs(request.of).await)
}
