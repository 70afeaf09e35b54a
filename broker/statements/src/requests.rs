//! What nodes ask each other about a statement.

use std::sync::Arc;

use vltava_access::Node;
use vltava_coordinator::group::request::OffsetFetchRequest;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_node::background::leader_balance::LocalPipelines;
use vltava_node::peers::messages::StatementRequest;
use vltava_node::peers::request::THIS_NODE;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;

use super::system;
use crate::stream_port::offsets::{coordinator_of, failure, has_members, is_current};

/// Sends a request to a node, which may be this one.
pub(super) async fn ask(
    node: &Arc<Node>,
    to: NodeId,
    request: StatementRequest,
) -> Result<bool, ErrorCode> {
    node.peers.handle_or_forward(&THIS_NODE, to, request, |request| respond(node, request)).await
}

/// Sends a request to the coordinator of a pipeline's group.
pub(super) async fn ask_coordinator(
    node: &Arc<Node>,
    pipeline: &str,
    request: StatementRequest,
) -> Result<bool, ErrorCode> {
    ask(node, coordinator_of(&system(node), pipeline).await?, request).await
}

/// Handles a [`StatementRequest`].
pub async fn respond(node: &Arc<Node>, request: StatementRequest) -> Result<bool, ErrorCode> {
    let access = system(node);
    match request {
        StatementRequest::HasPipeline(name) => Ok(node.pipelines.is_of_program(&name)),
        StatementRequest::HasSettled(fence) => {
            Ok(!is_current(&access, &fence).await? || node.pipelines.has_settled(&fence))
        }
        StatementRequest::IsWriting(fence) => {
            is_current(&access, &fence).await?;
            Ok(node.pipelines.is_writing(&fence.name))
        }
        StatementRequest::IsGroupUsed(name) => {
            let all = OffsetFetchRequest { topics: None, member: None, require_stable: false };
            let group = access.group(Operation::Describe, &name)?;
            match group.submit(GroupRequest::OffsetFetch(all))?.wait().await? {
                GroupResponse::OffsetFetch(topics) if topics.is_empty() => {
                    has_members(&access, &name).await
                }
                GroupResponse::OffsetFetch(_) => Ok(true),
                other => Err(failure(&other)),
            }
        }
        StatementRequest::DeleteGroup(fence) => {
            if !is_current(&access, &fence).await? {
                return Ok(false);
            }
            let group = access.group(Operation::Delete, &fence.name)?;
            match group.submit(GroupRequest::Delete)?.wait().await? {
                GroupResponse::Delete => Ok(true),
                // A group with members belongs to them now.
                GroupResponse::Failed(ErrorCode::GroupIdNotFound | ErrorCode::NonEmptyGroup) => {
                    Ok(false)
                }
                other => Err(failure(&other)),
            }
        }
    }
}
