//! `ShareGroupDescribe` (key 77), version 1: the members of share groups and their partitions (KIP-932).
//!
//! It requires the right to describe all topics of a group.

use vltava_coordinator::group::modern::{Kind, assignment};
use vltava_coordinator::group::response::{DescribedModern, ModernMember, Rejection};
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::access::Metadata;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use vltava_protocol::messages::{GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse};

use super::groups::{answer, rejection, text};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ShareGroupDescribe, 1..=1);

pub async fn handle(
    cx: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for group_id in &request.group_ids {
        let group = match describe(cx, group_id).await {
            Ok(mut group) => {
                if request.include_authorized_operations {
                    group.authorized_operations =
                        cx.metadata().operations(Resource::Group(group_id));
                }
                group
            }
            Err(Rejection { error, message }) => {
                cx.count(error);
                DescribedGroup::default()
                    .with_error_code(error.code())
                    .with_error_message(Some(text(&message)))
            }
        };
        groups.push(group.with_group_id(text(group_id).into()));
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

async fn describe(cx: &RequestContext, group_id: &GroupId) -> Result<DescribedGroup, Rejection> {
    let failed = |error: ErrorCode| Rejection { error, message: error.to_string() };
    let group = cx.group(Operation::Describe, group_id).map_err(failed)?;
    match answer(group.submit(GroupRequest::DescribeModern(Kind::Share))).await {
        GroupResponse::DescribeModern(group) => encode(&group, &cx.metadata()).map_err(failed),
        other => Err(rejection(other)),
    }
}

fn encode(group: &DescribedModern, metadata: &Metadata<'_>) -> Result<DescribedGroup, ErrorCode> {
    let members = group.members.iter().map(|member| encode_member(member, metadata));
    Ok(DescribedGroup::default()
        .with_group_state(text(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.target_epoch)
        .with_assignor_name(text(group.assignor))
        .with_members(members.collect::<Result<_, _>>()?))
}

fn encode_member(member: &ModernMember, metadata: &Metadata<'_>) -> Result<Member, ErrorCode> {
    let ModernMember { member_id, epoch, subscription, assignment, .. } = member;
    for topic in &subscription.topics {
        metadata.check(Operation::Describe, Resource::Topic(topic.as_str().into()))?;
    }
    let mut topics = Vec::new();
    for (id, partitions) in assignment::by_topic(assignment) {
        // It may be deleted.
        let Ok(topic) = metadata.topic(Operation::Describe, id) else { continue };
        let topic = TopicPartitions::default()
            .with_topic_id(id.0)
            .with_topic_name((&topic.name).into())
            .with_partitions(partitions);
        topics.push(topic);
    }
    Ok(Member::default()
        .with_member_id(text(member_id))
        .with_rack_id(subscription.rack.as_deref().map(text))
        .with_member_epoch(*epoch)
        .with_client_id(text(&subscription.client.id))
        .with_client_host(text(&subscription.client.host))
        .with_subscribed_topic_names(subscription.topics.iter().map(Into::into).collect())
        .with_assignment(Assignment::default().with_topic_partitions(topics)))
}
