//! `DeleteGroups` (key 42), versions 0-3: deletes groups without members, and their offsets (KIP-229).
//!
//! The error message of version 3 is always null. Kafka needs it for the plug-in of its streams groups.

use std::collections::HashSet;

use vltava_access::Action;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::delete_groups_response::DeletableGroupResult;
use vltava_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};

use super::groups::{any_succeeded, await_response, failure, text};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DeleteGroups, 0..=3);

/// Each group succeeds or fails on its own. A group that is named twice is deleted once.
pub async fn handle(cx: &RequestContext, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut seen = HashSet::new();
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group_id in request.groups_names.iter().filter(|group_id| seen.insert(*group_id)) {
        let change = cx.begin(|| Action::new("group.delete", "group", group_id.as_str()));
        let group = change.group(Operation::Delete, group_id);
        let response = group.and_then(|group| group.submit(GroupRequest::Delete));
        let code = match await_response(response).await {
            GroupResponse::Delete => ErrorCode::None,
            other => failure(&other),
        };
        change.finish(any_succeeded([code]));
        cx.count(code);
        results.push(
            DeletableGroupResult::default()
                .with_group_id(text(group_id).into())
                .with_error_code(code.code()),
        );
    }
    DeleteGroupsResponse::default().with_results(results)
}
