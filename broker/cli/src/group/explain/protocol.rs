//! A report on a group from what Kafka's protocol offers.
//!
//! The lag in time is the age of the next record that the group reads. That takes a small Fetch for each
//! partition that is behind. It stays unknown if that would download remote records.

use std::collections::HashMap;

use vltava_base::clock::Clock;
use vltava_client::group::{GroupDescription, GroupMember};
use vltava_client::{Client, ClusterTopic};
use vltava_findings::group_report::{
    CoordinatorReport, GroupReport, MemberReport, OffsetReport, TopicReport,
};
use vltava_protocol::ids::Timestamp;

use crate::group::position::{Position, positions, topics_of};
use crate::{CommandError, output};

/// Partitions whose lag in time is looked up.
const TIME_LAGS_MAX: usize = 1_000;

/// Builds the report, without the history.
pub(super) async fn report(
    client: &mut Client,
    group: &GroupDescription,
) -> Result<GroupReport, CommandError> {
    let positions = positions(client, group).await?;
    let topics = topics_of(client, positions.iter().map(|position| &position.topic)).await?;
    let now = Clock::default().now();
    let mut offsets = Vec::new();
    let mut looked_up = 0;
    for position in &positions {
        let lag_ms = match position.lag() {
            Some(0) => Some(0),
            Some(_) if looked_up < TIME_LAGS_MAX => {
                looked_up += 1;
                age_ms(client, &topics, position, now).await?
            }
            _ => None,
        };
        offsets.extend(offset(group, position, lag_ms));
    }
    Ok(GroupReport {
        group: group.group.clone(),
        state: group.state.clone(),
        protocol_type: group.protocol_type.clone(),
        protocol: group.assignor.clone(),
        generation: group.epoch.unwrap_or_default(),
        coordinator: CoordinatorReport { node: group.coordinator.0, ..Default::default() },
        members: group.members.iter().map(member).collect(),
        lag_records: offsets.iter().filter_map(|offset| offset.lag_records).sum(),
        lag_ms: offsets.iter().filter_map(|offset| offset.lag_ms).max().unwrap_or(0),
        offsets,
        ..GroupReport::default()
    })
}

/// The age of the next record of a partition.
async fn age_ms(
    client: &mut Client,
    topics: &HashMap<String, ClusterTopic>,
    position: &Position,
    now: Timestamp,
) -> Result<Option<i64>, CommandError> {
    let (Some(topic), Some(committed)) = (topics.get(&position.topic), &position.committed) else {
        return Ok(None);
    };
    if committed.offset < client.local_start(topic, position.partition).await? {
        output::warn(&format!(
            "the lag in time omits {}-{}: its next record is deleted, or only in the object store",
            position.topic, position.partition
        ));
        return Ok(None);
    }
    let time = client.timestamp_at(topic, position.partition, committed.offset).await?;
    Ok(time.map(|time| now.0.saturating_sub(time.0).max(0)))
}

fn offset(
    group: &GroupDescription,
    position: &Position,
    lag_ms: Option<i64>,
) -> Option<OffsetReport> {
    let committed = position.committed.as_ref()?;
    Some(OffsetReport {
        topic: position.topic.clone(),
        partition: position.partition.0,
        offset: committed.offset.0,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata.clone(),
        end_offset: position.end.map(|end| end.0),
        lag_records: position.lag(),
        lag_ms,
        member_id: position.owner_of(group).map(|member| member.member_id.clone()),
        ..OffsetReport::default()
    })
}

fn member(member: &GroupMember) -> MemberReport {
    let topic = |(topic, partitions): (&String, &Vec<vltava_protocol::ids::PartitionIndex>)| {
        let partitions = partitions.iter().map(|partition| partition.0).collect();
        TopicReport { topic: topic.clone(), partitions }
    };
    MemberReport {
        member_id: member.member_id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.host.clone(),
        assignment: member.assignment.iter().map(topic).collect(),
        ..MemberReport::default()
    }
}
