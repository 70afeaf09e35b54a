//! Share groups: who belongs to one, how far it is, and records that it has set aside.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex};
use vltava_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use vltava_protocol::messages::delete_share_group_offsets_request::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use vltava_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use vltava_protocol::messages::extensions::{REDRIVE_TAG, RESTART_MEMBERS_TAG};
use vltava_protocol::messages::share::lag_of;
use vltava_protocol::messages::{
    AlterShareGroupOffsetsResponse, Request, ShareGroupDescribeRequest, StrBytes,
};

use super::protocol::Partitions;
use super::{Committed, GroupDescription, GroupMember, Offsets};
use crate::connection::Versions;
use crate::coordinator::CoordinatorKey;
use crate::{Client, ClientError, text};

/// The kind of such groups.
pub const SHARE: &str = "share";

/// How far a share group is in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShareOffset {
    /// The first offset that is not done.
    pub start: Offset,
    /// How many records from there on are not done, if the broker says so.
    pub lag: Option<i64>,
}

impl ShareOffset {
    /// The start, as the committed offset of a consumer group.
    pub fn committed(self) -> Committed {
        Committed { offset: self.start, leader_epoch: -1, metadata: String::new() }
    }
}

impl Client {
    /// Describes a share group. Returns `None` if there is no such group.
    pub(super) async fn describe_share_group(
        &mut self,
        group: &str,
        coordinator: NodeId,
    ) -> Result<Option<GroupDescription>, ClientError> {
        let build =
            |_| ShareGroupDescribeRequest::default().with_group_ids(vec![text(group).into()]);
        let response = match self.ask_node(coordinator, Versions::of(1, 1), build).await {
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
            GroupMember {
                member_id: member.member_id.to_string(),
                instance_id: None,
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                topics: member.subscribed_topic_names.iter().map(|it| it.to_string()).collect(),
                assignment: assigned.collect(),
            }
        });
        Ok(Some(GroupDescription {
            group: group.to_owned(),
            state: described.group_state.to_string(),
            kind: SHARE,
            protocol_type: SHARE.to_owned(),
            assignor: described.assignor_name.to_string(),
            epoch: Some(described.group_epoch),
            coordinator,
            members: members.collect(),
            processes: Vec::new(),
        }))
    }

    /// How far a share group is in each partition that it has read.
    pub async fn share_offsets(
        &mut self,
        group: &str,
    ) -> Result<BTreeMap<(String, PartitionIndex), ShareOffset>, ClientError> {
        let of_group = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(text(group).into())
            .with_topics(None);
        let build =
            |_| DescribeShareGroupOffsetsRequest::default().with_groups(vec![of_group.clone()]);
        let response = self
            .ask_coordinator(CoordinatorKey::Group(group), Versions::of(0, 0), build, |response| {
                response.groups.first().map_or(0, |group| group.error_code)
            })
            .await?;
        let mut offsets = BTreeMap::new();
        for described in &response.groups {
            let what = || format!("offsets of group {group}");
            ClientError::check(what, described.error_code, described.error_message.as_ref())?;
            for topic in &described.topics {
                for partition in topic.partitions.iter().filter(|it| it.start_offset >= 0) {
                    let place = (topic.topic_name.to_string(), partition.partition_index.into());
                    let start = Offset(partition.start_offset);
                    offsets.insert(place, ShareOffset { start, lag: lag_of(partition) });
                }
            }
        }
        Ok(offsets)
    }

    /// Delivers records again that a share group has set aside: those at these offsets, all of a partition
    /// for -1, or all of the group if there are none. Returns how many. Only Vltava can do this.
    pub async fn redrive(
        &mut self,
        group: &str,
        offsets: &[(String, PartitionIndex, i64)],
    ) -> Result<u64, ClientError> {
        let offsets =
            offsets.iter().map(|(topic, index, offset)| (topic.as_str(), *index, *offset));
        let response = self.alter_share_offsets(group, offsets, REDRIVE_TAG).await?;
        let count = response.unknown_tagged_fields.get(&REDRIVE_TAG);
        let count = count.and_then(|count| Some(u64::from_be_bytes(*count.first_chunk()?)));
        count.ok_or_else(|| {
            ClientError::Missing(format!("group {group}: the broker cannot redrive"))
        })
    }

    /// Makes a share group continue from these offsets. Other brokers reject it if the group has members.
    pub async fn restart_share_group(
        &mut self,
        group: &str,
        offsets: &Offsets,
    ) -> Result<(), ClientError> {
        let offsets = offsets.iter().map(|((topic, index), at)| (topic.as_str(), *index, at.0));
        self.alter_share_offsets(group, offsets, RESTART_MEMBERS_TAG).await.map(drop)
    }

    /// Deletes the state of a share group without members in whole topics. Returns the error code of each of
    /// the given partitions.
    pub async fn delete_share_offsets(
        &mut self,
        group: &str,
        topics: &Partitions,
    ) -> Result<Vec<(String, PartitionIndex, i16)>, ClientError> {
        let topic = |name: &String| {
            DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(text(name).into())
        };
        let request = DeleteShareGroupOffsetsRequest::default()
            .with_group_id(text(group).into())
            .with_topics(topics.keys().map(topic).collect());
        let response = self
            .change_share_group(group, &request, |it| (it.error_code, it.error_message.as_ref()))
            .await?;
        let entries = response.responses.iter().flat_map(|entry| {
            let name = entry.topic_name.to_string();
            let partitions = topics.get(&name).into_iter().flatten();
            partitions.map(move |index| (name.clone(), *index, entry.error_code))
        });
        Ok(entries.collect())
    }

    async fn alter_share_offsets(
        &mut self,
        group: &str,
        offsets: impl Iterator<Item = (&str, PartitionIndex, i64)>,
        tag: i32,
    ) -> Result<AlterShareGroupOffsetsResponse, ClientError> {
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (topic, partition, offset) in offsets {
            topics.entry(topic).or_default().push(
                AlterShareGroupOffsetsRequestPartition::default()
                    .with_partition_index(partition.0)
                    .with_start_offset(offset),
            );
        }
        let topic = |(name, partitions): (&str, Vec<_>)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(text(name).into())
                .with_partitions(partitions)
        };
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(text(group).into())
            .with_topics(topics.into_iter().map(topic).collect())
            .with_unknown_tagged_field(tag, Bytes::new());
        let response = self
            .change_share_group(group, &request, |it| (it.error_code, it.error_message.as_ref()))
            .await?;
        for topic in &response.responses {
            for partition in &topic.partitions {
                let what = || format!("{}-{}", *topic.topic_name, partition.partition_index);
                ClientError::check(what, partition.error_code, partition.error_message.as_ref())?;
            }
        }
        Ok(response)
    }

    /// Sends a request to the coordinator of a share group. Fails with the code and the message that `error`
    /// finds in the response.
    async fn change_share_group<R: Request + Clone + 'static>(
        &mut self,
        group: &str,
        request: &R,
        error: fn(&R::Response) -> (i16, Option<&StrBytes>),
    ) -> Result<R::Response, ClientError> {
        let key = CoordinatorKey::Group(group);
        let build = |_| request.clone();
        let response =
            self.ask_coordinator(key, Versions::of(0, 0), build, |it| error(it).0).await?;
        let (code, message) = error(&response);
        ClientError::check(|| format!("share group {group}"), code, message)?;
        Ok(response)
    }
}
