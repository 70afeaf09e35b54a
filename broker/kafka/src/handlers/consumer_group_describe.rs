//! `ConsumerGroupDescribe` (key 69), versions 0-1: the members of consumer groups, with their current and
//! target assignments (KIP-848). From version 1, each member has the type of its protocol.
//!
//! The client must be authorized to describe all topics of the group. Unlike in Kafka 4.3, a group that is
//! requested twice is returned once.

use vltava_access::Metadata;
use vltava_coordinator::group::assignment;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::response::{ModernMember, Rejection};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use vltava_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};

use super::describe_modern_group::{assigned_topics, describe};
use super::groups::text;
use super::limits::once_each;
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ConsumerGroupDescribe, 0..=1);

/// First version with the type of each member's protocol.
const MEMBER_TYPE_FROM: i16 = 1;

pub async fn handle(
    cx: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> Result<ConsumerGroupDescribeResponse, CloseCause> {
    let mut budget = cx.response_budget();
    let mut groups = Vec::new();
    for group_id in &once_each(request.group_ids) {
        let with_operations = request.include_authorized_operations;
        let group = match describe(cx, group_id, Kind::Consumer, with_operations).await {
            Ok((group, operations)) => {
                let metadata = cx.metadata();
                let members =
                    group.members.iter().map(|it| encode_member(it, &metadata, cx.api_version));
                DescribedGroup::default()
                    .with_group_state(text(group.state))
                    .with_group_epoch(group.epoch)
                    .with_assignment_epoch(group.target_epoch)
                    .with_assignor_name(text(group.assignor))
                    .with_members(members.collect())
                    .with_authorized_operations(operations)
            }
            Err(Rejection { error, message }) => DescribedGroup::default()
                .with_error_code(error.code())
                .with_error_message(Some(text(&message))),
        };
        groups.push(budget.take(group.with_group_id(text(group_id).into()))?);
    }
    Ok(ConsumerGroupDescribeResponse::default().with_groups(groups))
}

fn encode_member(member: &ModernMember, metadata: &Metadata<'_>, version: i16) -> Member {
    let ModernMember { member_id, epoch, subscription, assignment, target } = member;
    let member_type = match subscription.classic {
        _ if version < MEMBER_TYPE_FROM => -1,
        Some(_) => 0,
        None => 1,
    };
    Member::default()
        .with_member_id(text(member_id))
        .with_instance_id(subscription.instance_id.as_deref().map(text))
        .with_rack_id(subscription.rack.as_deref().map(text))
        .with_member_epoch(*epoch)
        .with_client_id(text(&subscription.client.id))
        .with_client_host(text(&subscription.client.host))
        .with_subscribed_topic_names(subscription.topics.iter().map(Into::into).collect())
        .with_subscribed_topic_regex(subscription.pattern.as_deref().map(text))
        .with_assignment(encode_assignment(assignment, metadata))
        .with_target_assignment(encode_assignment(target, metadata))
        .with_member_type(member_type)
}

fn encode_assignment(assignment: &assignment::Assignment, metadata: &Metadata<'_>) -> Assignment {
    let topics = assigned_topics(assignment, metadata).into_iter().map(|topic| {
        TopicPartitions::default()
            .with_topic_id(topic.id.0)
            .with_topic_name((&topic.name).into())
            .with_partitions(topic.partitions)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
