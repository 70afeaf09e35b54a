//! `DeleteShareGroupOffsets` (key 92), version 0: a share group without members deletes its offsets of
//! topics.

use vltava_access::{Access, Action};
use vltava_coordinator::group::share::administer::ShareChange;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use vltava_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};

use super::groups::{any_succeeded, await_response, failure, text};
use super::limits::once_each;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DeleteShareGroupOffsets, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let change = cx.begin(|| {
        let topics: Vec<_> = request.topics.iter().map(|it| it.topic_name.as_str()).collect();
        Action::new("offsets.delete", "group", request.group_id.as_str()).and("topics", topics)
    });
    let result = delete(&change, &request).await;
    let codes = result.iter().flat_map(|response| &response.responses).map(|it| it.error_code);
    let codes = codes.filter_map(ErrorCode::from_code).chain(result.as_ref().err().copied());
    change.finish(any_succeeded(codes));
    result.unwrap_or_else(|code| {
        cx.count(code);
        let message = match code {
            ErrorCode::GroupIdNotFound => format!("Group {} not found.", *request.group_id),
            code => code.to_string(),
        };
        DeleteShareGroupOffsetsResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(&message)))
    })
}

async fn delete(
    access: &Access,
    request: &DeleteShareGroupOffsetsRequest,
) -> Result<DeleteShareGroupOffsetsResponse, ErrorCode> {
    let group = access.group(Operation::Delete, &request.group_id)?;
    let mut ids = Vec::new();
    let topics = request.topics.iter().map(|topic| {
        let known = access.metadata().topic(Operation::Read, topic.topic_name.as_str()).cloned();
        ids.extend(known.iter().map(|known| known.id));
        let code = known.as_ref().err().copied().unwrap_or(ErrorCode::None);
        DeleteShareGroupOffsetsResponseTopic::default()
            .with_topic_name(text(&topic.topic_name).into())
            .with_topic_id(known.as_ref().map_or(uuid::Uuid::nil(), |known| known.id.0))
            .with_error_code(code.code())
    });
    let topics: Vec<_> = topics.collect();
    if ids.is_empty() && !topics.is_empty() {
        // Nothing is left to delete.
        return Ok(DeleteShareGroupOffsetsResponse::default().with_responses(topics));
    }
    let change = ShareChange::Delete(once_each(ids));
    match await_response(group.submit(GroupRequest::AlterShareGroup(change))).await {
        GroupResponse::ShareGroupAltered(_) => {
            Ok(DeleteShareGroupOffsetsResponse::default().with_responses(topics))
        }
        other => Err(failure(&other)),
    }
}
