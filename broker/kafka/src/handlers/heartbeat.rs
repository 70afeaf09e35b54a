//! `Heartbeat` (key 12), versions 0-4: keeps a member's session alive and notifies it of rebalances.
//!
//! While the coordinator is loading, the response is a success, because new sessions start when it is done
//! (`GroupCoordinatorService.heartbeat`).

use vltava_coordinator::group::{GroupRequest, GroupResponse, request};
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use super::groups::{await_response, copied, failure};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::Heartbeat, 0..=4);

pub async fn handle(cx: &RequestContext, request: HeartbeatRequest) -> HeartbeatResponse {
    let heartbeat = request::HeartbeatRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: copied(request.group_instance_id.as_ref()),
        generation: request.generation_id,
    };
    let group = cx.group(Operation::Read, &request.group_id);
    let response = group.and_then(|group| group.submit(GroupRequest::Heartbeat(heartbeat)));
    let code = match await_response(response).await {
        GroupResponse::Heartbeat | GroupResponse::Failed(ErrorCode::CoordinatorLoadInProgress) => {
            ErrorCode::None
        }
        other => failure(&other),
    };
    cx.count(code);
    HeartbeatResponse::default().with_error_code(code.code())
}
