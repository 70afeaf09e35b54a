//! Common to ConsumerGroupDescribe and ShareGroupDescribe, whose responses are different types with nearly
//! the same fields.

use vltava_access::Metadata;
use vltava_coordinator::group::assignment::{Assignment, by_topic};
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::response::{DescribedModern, ModernMember, Rejection};
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{TopicId, TopicName};
use vltava_protocol::messages::GroupId;

use super::groups::{await_response, rejection};
use crate::context::RequestContext;

/// The value of `authorized_operations` if the client has not requested them.
const OPERATIONS_OMITTED: i32 = i32::MIN;

/// The partitions of one topic in an assignment.
pub(super) struct AssignedTopic {
    pub(super) id: TopicId,
    pub(super) name: TopicName,
    pub(super) partitions: Vec<i32>,
}

/// Describes a group, and returns it with its `authorized_operations`.
///
/// The client must be authorized to describe the group and all topics that its members subscribe to. The
/// assignments of a consumer group may contain other topics, which must be authorized too.
pub(super) async fn describe(
    cx: &RequestContext,
    group_id: &GroupId,
    kind: Kind,
    include_authorized_operations: bool,
) -> Result<(DescribedModern, i32), Rejection> {
    let request = GroupRequest::DescribeModern(kind);
    let response = cx.group(Operation::Describe, group_id).and_then(|group| group.submit(request));
    let response = await_response(response).await;
    cx.admit_listing().await;
    let metadata = cx.metadata();
    let described = match response {
        GroupResponse::DescribeModern(group) => {
            let authorized = group.members.iter().try_for_each(|it| authorize(it, kind, &metadata));
            authorized.map(|()| group).map_err(|code| rejection(GroupResponse::Failed(code)))
        }
        other => Err(rejection(other)),
    };
    let group = described.inspect_err(|rejection| cx.count(rejection.error))?;
    let operations = if include_authorized_operations {
        metadata.operations(Resource::Group(group_id))
    } else {
        OPERATIONS_OMITTED
    };
    Ok((group, operations))
}

/// The topics of an assignment that still exist and that the client may describe.
pub(super) fn assigned_topics(
    assignment: &Assignment,
    metadata: &Metadata<'_>,
) -> Vec<AssignedTopic> {
    let topics = by_topic(assignment).into_iter().filter_map(|(id, partitions)| {
        let name = metadata.topic(Operation::Describe, id).ok()?.name.clone();
        Some(AssignedTopic { id, name, partitions })
    });
    topics.collect()
}

fn authorize(member: &ModernMember, kind: Kind, metadata: &Metadata<'_>) -> Result<(), ErrorCode> {
    for topic in &member.subscription.topics {
        metadata.check(Operation::Describe, Resource::Topic(topic.as_str().into()))?;
    }
    if kind == Kind::Consumer {
        for (id, _) in by_topic(&member.assignment).into_iter().chain(by_topic(&member.target)) {
            match metadata.topic(Operation::Describe, id) {
                // A deleted topic is left out of the response.
                Ok(_) | Err(ErrorCode::UnknownTopicId) => {}
                Err(code) => return Err(code),
            }
        }
    }
    Ok(())
}
