//! `JoinGroup` (key 11), versions 0-9: a member joins, and gets the generation once all members have joined.
//!
//! The response waits for the other members. From version 4, a member without an id is given one and must
//! join again with it (KIP-394). From version 5, it may be static (KIP-345). From version 8, it gives a
//! reason for joining (KIP-800). From version 9, a leader may be instructed to skip the assignment (KIP-814).

use std::sync::Arc;

use vltava_coordinator::group::client::Protocol;
use vltava_coordinator::group::ids::{MemberId, Text};
use vltava_coordinator::group::request::JoinRequest;
use vltava_coordinator::group::response::JoinResponse;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::MetadataImage;
use vltava_metadata::security::Operation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::join_group_response::JoinGroupResponseMember;
use vltava_protocol::messages::{JoinGroupRequest, JoinGroupResponse, StrBytes};

use super::groups::{NO_TIMEOUT, client, copied, failure, if_still_authorized, park, text};
use crate::connection::Stage;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::JoinGroup, 0..=9);

/// First version with a rebalance timeout; earlier ones use the session timeout.
const REBALANCE_TIMEOUT_FROM: i16 = 1;
/// First version in which a member must join again with the id that it is given.
const MEMBER_ID_FROM: i16 = 4;
/// First version whose protocol name may be null.
const NULL_PROTOCOL_FROM: i16 = 7;
/// First version in which a leader can be instructed to skip the assignment.
const SKIP_ASSIGNMENT_FROM: i16 = 9;
/// The estimated size of a member in its group's record, without its metadata.
const MEMBER_BYTES: usize = 512;

pub async fn start(cx: RequestContext, request: JoinGroupRequest) -> Stage {
    let metadata = request.protocols.iter().map(|protocol| protocol.metadata.len());
    cx.wait_for_group_capacity(&request.group_id, MEMBER_BYTES + metadata.sum::<usize>()).await;
    let member_id = MemberId::from(request.member_id.as_str());
    let group = cx.group(Operation::Read, &request.group_id);
    let response = group.and_then(|group| {
        let join = join(&cx, &request, group.metadata());
        group.submit(GroupRequest::Join(join))
    });
    let group_id = request.group_id.to_string();
    park(cx, response, NO_TIMEOUT, move |cx, response| {
        respond(cx, &member_id, if_still_authorized(cx, &group_id, response))
    })
}

fn join(
    cx: &RequestContext,
    request: &JoinGroupRequest,
    metadata: Arc<MetadataImage>,
) -> JoinRequest {
    let version = cx.api_version;
    let protocols = request.protocols.iter().map(|protocol| Protocol {
        name: protocol.name.as_str().into(),
        // A slice would keep the whole frame in memory as long as the member lives.
        metadata: bytes::Bytes::copy_from_slice(&protocol.metadata),
    });
    JoinRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: copied(request.group_instance_id.as_ref()),
        client: client(cx),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: if version >= REBALANCE_TIMEOUT_FROM {
            request.rebalance_timeout_ms
        } else {
            request.session_timeout_ms
        },
        protocol_type: request.protocol_type.as_str().into(),
        protocols: protocols.collect(),
        reason: copied(request.reason.as_ref()),
        requires_member_id: version >= MEMBER_ID_FROM,
        can_skip_assignment: version >= SKIP_ASSIGNMENT_FROM,
        metadata,
    }
}

fn respond(
    cx: &RequestContext,
    member_id: &MemberId,
    response: GroupResponse,
) -> JoinGroupResponse {
    let joined = match response {
        GroupResponse::Join(joined) => joined,
        other => JoinResponse::rejected(member_id.clone(), failure(&other)),
    };
    cx.count(joined.error);
    encode(joined, cx.api_version)
}

fn encode(joined: JoinResponse, version: i16) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(text(&member.member_id))
            .with_group_instance_id(member.instance_id.as_deref().map(text))
            .with_metadata(member.metadata)
    });
    JoinGroupResponse::default()
        .with_error_code(joined.error.code())
        .with_generation_id(joined.generation)
        .with_protocol_type(joined.protocol_type.as_deref().map(text))
        .with_protocol_name(protocol_name(joined.protocol.as_ref(), version))
        .with_leader(text(&joined.leader))
        .with_skip_assignment(joined.skip_assignment && version >= SKIP_ASSIGNMENT_FROM)
        .with_member_id(text(&joined.member_id))
        .with_members(members.collect())
}

/// No protocol is written as null, or as an empty string in versions that do not support null
/// (`JoinGroupResponse`).
fn protocol_name(protocol: Option<&Text>, version: i16) -> Option<StrBytes> {
    let name = protocol.map(|name| text(name)).filter(|name| !name.is_empty());
    if version < NULL_PROTOCOL_FROM { Some(name.unwrap_or_default()) } else { name }
}

#[cfg(test)]
mod tests {
    use vltava_coordinator::group::response::JoinedMember;
    use vltava_protocol::error_code::ErrorCode;
    use vltava_protocol::messages::encode_response;

    use super::*;

    #[test]
    fn every_response_encodes_in_every_version() {
        let member = JoinedMember {
            member_id: "m".into(),
            instance_id: Some("i".into()),
            metadata: bytes::Bytes::from_static(b"x"),
        };
        let joined = JoinResponse {
            error: ErrorCode::None,
            generation: 3,
            protocol_type: Some("consumer".into()),
            protocol: Some("range".into()),
            leader: "m".into(),
            skip_assignment: true,
            member_id: "m".into(),
            members: vec![member],
        };
        let rejected = JoinResponse::rejected("m".into(), ErrorCode::MemberIdRequired);
        for version in API.min..=API.max {
            for result in [&joined, &rejected] {
                let response = encode(result.clone(), version);
                encode_response(1, ApiKey::JoinGroup, version, &response).unwrap();
                assert_eq!(response.skip_assignment, version >= 9 && result.error.is_none());
            }
            let name = encode(rejected.clone(), version).protocol_name;
            assert_eq!(name.is_none(), version >= 7, "{version}");
        }
    }
}
