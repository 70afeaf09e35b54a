//! `StreamsGroupDescribe` (key 89), versions 0-1: the topologies of streams groups, and their members with
//! their tasks (KIP-1071).
//!
//! The client needs the Describe permission for the group and for all topics of its topology. As in Kafka
//! without a plug-in, no description of the processors is stored (KIP-1331). Unlike in Kafka, a group that is
//! requested twice is returned once.

use vltava_access::Group;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::response::Rejection;
use vltava_coordinator::group::streams_group::describe_topology;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::streams::{
    DescribedGroup, DescribedSubtopology, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, TopologyDescription,
};

use super::blocking;
use super::groups::{await_response, rejection, short_message};
use super::limits::once_each;
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::StreamsGroupDescribe, 0..=1);

pub async fn handle(
    cx: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> Result<StreamsGroupDescribeResponse, CloseCause> {
    // This comes first, because the coordinator already copies the members.
    cx.admit_listing().await;
    let mut budget = cx.response_budget();
    let mut groups = Vec::new();
    for group_id in once_each(request.group_ids) {
        let group = match describe(cx, &group_id).await {
            Ok(mut group) => {
                if request.include_authorized_operations {
                    group.authorized_operations =
                        cx.metadata().operations(Resource::Group(&group_id));
                }
                if request.include_topology_description {
                    group.topology_description_status = TopologyDescription::NOT_STORED;
                }
                group
            }
            Err(Rejection { error, message }) => {
                cx.count(error);
                let (error_code, error_message) = (error.code(), Some(short_message(&message)));
                DescribedGroup { error_code, error_message, group_id, ..DescribedGroup::default() }
            }
        };
        groups.push(budget.take(group)?);
    }
    Ok(StreamsGroupDescribeResponse { throttle_time_ms: 0, groups })
}

async fn describe(cx: &RequestContext, group_id: &str) -> Result<DescribedGroup, Rejection> {
    let request = GroupRequest::DescribeModern(Kind::Streams);
    let group = cx.group(Operation::Describe, group_id);
    let metadata = group.as_ref().map_or_default(Group::metadata);
    let submitted = group.and_then(|group| group.submit(request));
    let (mut group, topology) = match await_response(submitted).await {
        GroupResponse::DescribeStreams(group, topology) => (*group, topology),
        other => return Err(rejection(other)),
    };
    // A topology may have thousands of topics, however short the request is.
    let cx = cx.clone();
    blocking(move || {
        group.topology = Some(describe_topology(topology.as_deref(), &metadata));
        check_topics(&cx, &group).map(|()| group)
    })
    .await
}

fn check_topics(cx: &RequestContext, group: &DescribedGroup) -> Result<(), Rejection> {
    let subtopologies = group.topology.iter().flat_map(|it| &it.subtopologies).flatten();
    for topic in subtopologies.flat_map(topics) {
        cx.topic(Operation::Describe, topic.as_str()).map_err(|error| {
            let message =
                "The described group uses topics that the client is not authorized to describe.";
            Rejection { error, message: message.to_owned() }
        })?;
    }
    Ok(())
}

fn topics(part: &DescribedSubtopology) -> impl Iterator<Item = &String> {
    let internal = part.repartition_source_topics.iter().chain(&part.state_changelog_topics);
    let others = part.source_topics.iter().chain(&part.repartition_sink_topics);
    others.chain(internal.map(|topic| &topic.name))
}
