//! Manages groups from outside: their coordinators, members and committed offsets.
//!
//! Each request looks up the group's coordinator first, which is fast enough for commands of a
//! user. [`member`] joins a group.

pub mod assignor;
pub mod member;
mod offsets;
pub mod protocol;
pub mod reset;
pub mod scope;
pub mod share;
mod streams;

use bytes::Bytes;
use serde::Serialize;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::{
    ConsumerGroupDescribeRequest, DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest,
};

use super::connection::Versions;
use super::coordinator::CoordinatorKey;
use super::{Client, ClientError, text};
pub use offsets::{Committed, Offsets};
use protocol::Partitions;
pub use streams::StreamsProcess;

/// The topic whose leaders coordinate groups.
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The state of a group that does not exist, in responses before version 6 of `DescribeGroups`.
const DEAD: &str = "Dead";

/// An entry in a list of groups. Fields that an old broker does not report are empty.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct GroupListing {
    pub group: String,
    /// `consumer` for consumers, empty if the group has only offsets.
    pub protocol_type: String,
    /// `Stable`, `Empty` and so on.
    pub state: String,
    /// `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub kind: String,
    pub coordinator: NodeId,
}

/// A group with its members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct GroupDescription {
    pub group: String,
    /// `Stable`, `Empty` and so on.
    pub state: String,
    /// `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// `consumer` for consumers.
    pub protocol_type: String,
    /// Empty if there are no members.
    pub assignor: String,
    /// The epoch of a `consumer` group. The generation of a classic one is not reported.
    pub epoch: Option<i32>,
    pub coordinator: NodeId,
    #[serde(skip)]
    pub members: Vec<GroupMember>,
    /// Only a streams group has processes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub processes: Vec<StreamsProcess>,
}

impl GroupDescription {
    /// Whether the group has no members. Only then can its offsets be set from outside.
    pub fn is_inactive(&self) -> bool {
        matches!(self.state.as_str(), "Empty" | DEAD)
    }
}

/// One member of a group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct GroupMember {
    #[serde(rename = "member")]
    pub member_id: String,
    /// The id of a static member (KIP-345).
    #[serde(rename = "instance")]
    pub instance_id: Option<String>,
    #[serde(rename = "client")]
    pub client_id: String,
    /// The address from which it connects.
    pub host: String,
    /// Its subscription. Empty if it is not a consumer, or has not subscribed yet.
    pub topics: Vec<String>,
    #[serde(skip)]
    pub assignment: Partitions,
}

impl Client {
    /// Returns all groups of the cluster that have one of these states and one of these kinds, ignoring
    /// case. An empty list accepts all. Waits while a coordinator is unavailable.
    pub async fn list_groups(
        &mut self,
        states: &[String],
        kinds: &[String],
    ) -> Result<Vec<GroupListing>, ClientError> {
        // Old brokers cannot filter, so the client does it.
        let (versions, request) = (Versions::of(0, 5), ListGroupsRequest::default);
        let listed =
            self.list_from_coordinators(OFFSETS_TOPIC, versions, request, |it| it.error_code);
        let mut groups = Vec::new();
        for (coordinator, response) in listed.await? {
            groups.extend(response.groups.iter().map(|listed| GroupListing {
                group: listed.group_id.to_string(),
                protocol_type: listed.protocol_type.to_string(),
                state: listed.group_state.to_string(),
                kind: listed.group_type.to_lowercase(),
                coordinator,
            }));
        }
        let is_wanted = |wanted: &[String], is: &str| {
            wanted.is_empty() || wanted.iter().any(|one| one.eq_ignore_ascii_case(is))
        };
        groups.retain(|one| is_wanted(states, &one.state) && is_wanted(kinds, &one.kind));
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        // A deposed coordinator lists its groups until it notices.
        groups.dedup_by(|a, b| a.group == b.group);
        Ok(groups)
    }

    /// Describes a group. Fails if it does not exist.
    pub async fn describe_group(&mut self, group: &str) -> Result<GroupDescription, ClientError> {
        let build = |_| DescribeGroupsRequest::default().with_groups(vec![text(group).into()]);
        let response = self
            .ask_coordinator(CoordinatorKey::Group(group), Versions::of(0, 6), build, |response| {
                response.groups.first().map_or(0, |group| group.error_code)
            })
            .await?;
        let coordinator = self.coordinator(CoordinatorKey::Group(group)).await?;
        let missing = || ClientError::Missing(format!("group {group} does not exist"));
        let described = response.groups.first().ok_or_else(missing)?;
        let not_found = ErrorCode::GroupIdNotFound.code();
        if described.error_code == not_found || *described.group_state == *DEAD {
            // It may be of another kind, which has its own request (KIP-848, KIP-932, KIP-1071).
            if let Some(consumers) = self.describe_consumer_group(group, coordinator).await? {
                return Ok(consumers);
            }
            if let Some(streams) = self.describe_streams_group(group, coordinator).await? {
                return Ok(streams);
            }
            return self.describe_share_group(group, coordinator).await?.ok_or_else(missing);
        }
        let what = || format!("group {group}");
        ClientError::check(what, described.error_code, described.error_message.as_ref())?;
        let members = described.members.iter().map(|member| GroupMember {
            member_id: member.member_id.to_string(),
            instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            topics: of_consumer(&member.member_metadata, protocol::subscribed_topics),
            assignment: of_consumer(&member.member_assignment, protocol::assigned_partitions),
        });
        Ok(GroupDescription {
            group: group.to_owned(),
            state: described.group_state.to_string(),
            kind: "classic",
            protocol_type: described.protocol_type.to_string(),
            assignor: described.protocol_data.to_string(),
            epoch: None,
            coordinator,
            members: members.collect(),
            processes: Vec::new(),
        })
    }

    /// Describes a `consumer` group. Returns `None` if there is no such group.
    async fn describe_consumer_group(
        &mut self,
        group: &str,
        coordinator: NodeId,
    ) -> Result<Option<GroupDescription>, ClientError> {
        let build =
            |_| ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(group).into()]);
        let response = match self.ask_node(coordinator, Versions::of(0, 1), build).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            response => response?,
        };
        let Some(described) = response.groups.first() else { return Ok(None) };
        if described.error_code == ErrorCode::GroupIdNotFound.code() {
            return Ok(None);
        }
        let what = || format!("group {group}");
        ClientError::check(what, described.error_code, described.error_message.as_ref())?;
        let members = described.members.iter().map(|member| {
            let assigned = member.assignment.topic_partitions.iter().map(|topic| {
                let indexes = topic.partitions.iter().map(|&index| index.into()).collect();
                (topic.topic_name.to_string(), indexes)
            });
            let topics = member.subscribed_topic_names.iter().map(|topic| topic.to_string());
            let pattern = member.subscribed_topic_regex.iter().filter(|regex| !regex.is_empty());
            GroupMember {
                member_id: member.member_id.to_string(),
                instance_id: member.instance_id.as_ref().map(ToString::to_string),
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                topics: topics.chain(pattern.map(|regex| format!("/{regex}/"))).collect(),
                assignment: assigned.collect(),
            }
        });
        Ok(Some(GroupDescription {
            group: group.to_owned(),
            state: described.group_state.to_string(),
            kind: "consumer",
            protocol_type: protocol::CONSUMER.to_owned(),
            assignor: described.assignor_name.to_string(),
            epoch: Some(described.group_epoch),
            coordinator,
            members: members.collect(),
            processes: Vec::new(),
        }))
    }

    /// Deletes a group with its committed offsets.
    pub async fn delete_group(&mut self, group: &str) -> Result<(), ClientError> {
        let build = |_| DeleteGroupsRequest::default().with_groups_names(vec![text(group).into()]);
        let response = self
            .ask_coordinator(CoordinatorKey::Group(group), Versions::of(0, 2), build, |response| {
                response.results.first().map_or(0, |result| result.error_code)
            })
            .await?;
        let silent = || ClientError::Missing(format!("the response omits group {group}"));
        let result = response.results.first().ok_or_else(silent)?;
        ClientError::check(|| format!("group {group}"), result.error_code, None)
    }
}

/// Decodes the subscription or assignment of a member. The result is empty if the bytes are
/// not those of a consumer.
fn of_consumer<T: Default>(bytes: &Bytes, read: impl Fn(&Bytes) -> Option<T>) -> T {
    read(bytes).unwrap_or_default()
}
