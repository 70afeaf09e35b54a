//! Queries of a pipeline's state on another node.

use std::sync::Arc;

use serde_json::value::RawValue;
use vltava_access::Node;
use vltava_node::peers::messages::QueryPipeline;
use vltava_node::router::Location;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicPartition;

use super::PIPELINES;

/// Asks the pipeline of this name on the node that leads `log`.
pub(super) async fn ask(
    node: Arc<Node>,
    pipeline: String,
    log: TopicPartition,
    query: String,
) -> Result<String, ErrorCode> {
    let image = node.metadata.image();
    let topic = image.topic(log.topic.as_str()).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let Location::At(leader) = node.router.locate(topic.id, log.partition) else {
        return Err(ErrorCode::LeaderNotAvailable);
    };
    let query = RawValue::from_string(query).map_err(|_| ErrorCode::InvalidRequest)?;
    match node.peers.ask_as(PIPELINES, leader, &QueryPipeline { pipeline, query }).await {
        Ok(response) => Ok(response.ok_or(ErrorCode::NotLeaderOrFollower)?.get().to_owned()),
        Err(error) => {
            tracing::debug!(%leader, %error, "cannot query the pipeline on another node");
            Err(ErrorCode::BrokerNotAvailable)
        }
    }
}
