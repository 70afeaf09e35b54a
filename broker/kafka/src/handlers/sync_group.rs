//! `SyncGroup` (key 14), versions 0-5: the leader sends the assignment, and each member receives its part.
//!
//! The response waits for the leader's assignment and its commit. From version 5, a member must name the
//! protocol that it expects (KIP-559).

use bytes::Bytes;
use vltava_coordinator::group::request::SyncRequest;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::{SyncGroupRequest, SyncGroupResponse};

use super::groups::{NO_TIMEOUT, copied, failure, if_still_authorized, park, text};
use crate::connection::Stage;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::SyncGroup, 0..=5);

/// First version in which the protocol's type and name are mandatory.
const PROTOCOL_FROM: i16 = 5;

pub async fn start(cx: RequestContext, request: SyncGroupRequest) -> Stage {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if cx.api_version >= PROTOCOL_FROM && !names_protocol {
        let code = ErrorCode::InconsistentGroupProtocol;
        let response = respond(&cx, GroupResponse::Failed(code));
        return Stage::Done(cx.reply(&response));
    }
    let assigned = request.assignments.iter().map(|assignment| assignment.assignment.len());
    let bytes: usize = assigned.sum();
    if bytes > 0 {
        cx.wait_for_group_capacity(&request.group_id, bytes).await;
    }
    let group = cx.group(Operation::Read, &request.group_id);
    let response = group.and_then(|group| group.submit(GroupRequest::Sync(sync(&request))));
    let group_id = request.group_id.to_string();
    park(cx, response, NO_TIMEOUT, move |cx, response| {
        respond(cx, if_still_authorized(cx, &group_id, response))
    })
}

fn sync(request: &SyncGroupRequest) -> SyncRequest {
    let assignments = request.assignments.iter().map(|assignment| {
        (assignment.member_id.as_str().into(), Bytes::copy_from_slice(&assignment.assignment))
    });
    SyncRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: copied(request.group_instance_id.as_ref()),
        generation: request.generation_id,
        protocol_type: copied(request.protocol_type.as_ref()),
        protocol: copied(request.protocol_name.as_ref()),
        assignments: assignments.collect(),
    }
}

fn respond(cx: &RequestContext, response: GroupResponse) -> SyncGroupResponse {
    match response {
        GroupResponse::Sync(synced) => SyncGroupResponse::default()
            .with_protocol_type(synced.protocol_type.as_deref().map(text))
            .with_protocol_name(synced.protocol.as_deref().map(text))
            .with_assignment(synced.assignment),
        other => {
            let code = failure(&other);
            cx.count(code);
            SyncGroupResponse::default().with_error_code(code.code())
        }
    }
}
