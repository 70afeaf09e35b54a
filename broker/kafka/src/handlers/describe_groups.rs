//! `DescribeGroups` (key 15), versions 0-6: the state and members of groups.
//!
//! A group that does not exist is in state `Dead`, or `GROUP_ID_NOT_FOUND` from version 6 (KIP-1043). From
//! version 3, authorized operations are returned on request (KIP-430). Unlike in Kafka 4.3, a group that is
//! requested twice is returned once.

use vltava_coordinator::group::{GroupRequest, GroupResponse, response};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use vltava_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};

use super::groups::{await_response, failure, text};
use super::limits::once_each;
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeGroups, 0..=6);

/// First version with the instance ids of static members.
const INSTANCE_ID_FROM: i16 = 4;
/// First version with an error for a group that does not exist.
const GROUP_ID_NOT_FOUND_FROM: i16 = 6;

pub async fn handle(
    cx: &RequestContext,
    request: DescribeGroupsRequest,
) -> Result<DescribeGroupsResponse, CloseCause> {
    let mut budget = cx.response_budget();
    let mut groups = Vec::new();
    for group_id in &once_each(request.groups) {
        let mut group = describe(cx, group_id).await;
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = cx.metadata().operations(Resource::Group(group_id));
        }
        groups.push(budget.take(group)?);
    }
    Ok(DescribeGroupsResponse::default().with_groups(groups))
}

async fn describe(cx: &RequestContext, group_id: &GroupId) -> DescribedGroup {
    let knows_group_id_not_found = cx.api_version >= GROUP_ID_NOT_FOUND_FROM;
    let request = GroupRequest::Describe { knows_group_id_not_found };
    let group = cx.group(Operation::Describe, group_id);
    match await_response(group.and_then(|group| group.submit(request))).await {
        GroupResponse::Describe(group) => {
            cx.admit_listing().await;
            cx.count(group.error);
            encode(group, cx.api_version)
        }
        other => {
            let code = failure(&other);
            cx.count(code);
            DescribedGroup::default()
                .with_group_id(text(group_id).into())
                .with_error_code(code.code())
        }
    }
}

fn encode(group: response::DescribedGroup, version: i16) -> DescribedGroup {
    let members = group.members.into_iter().map(|member| {
        let instance_id = member.instance_id.filter(|_| version >= INSTANCE_ID_FROM);
        DescribedGroupMember::default()
            .with_member_id(text(&member.member_id))
            .with_group_instance_id(instance_id.as_deref().map(text))
            .with_client_id(text(&member.client.id))
            .with_client_host(text(&member.client.host))
            .with_member_metadata(member.metadata)
            .with_member_assignment(member.assignment)
    });
    let message = group.error_message.filter(|_| version >= GROUP_ID_NOT_FOUND_FROM);
    DescribedGroup::default()
        .with_error_code(group.error.code())
        .with_error_message(message.as_deref().map(text))
        .with_group_id(text(&group.group_id).into())
        .with_group_state(text(group.state))
        .with_protocol_type(text(&group.protocol_type))
        .with_protocol_data(text(&group.protocol))
        .with_members(members.collect())
}
