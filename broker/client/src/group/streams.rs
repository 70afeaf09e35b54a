//! Describes streams groups (KIP-1071). A member has the partitions that its active tasks read.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex};
use vltava_protocol::messages::streams::{
    DescribedMember, DescribedSubtopology, StreamsGroupDescribeRequest, TaskIds,
};

use super::protocol::Partitions;
use super::{GroupDescription, GroupMember};
use crate::connection::Versions;
use crate::{Client, ClientError, text};

/// The type and the protocol type of a streams group.
const STREAMS: &str = "streams";

/// An instance of a Kafka Streams application. Each of its threads is a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct StreamsProcess {
    #[serde(rename = "process")]
    pub process_id: String,
    pub host: String,
    pub threads: usize,
    /// Tasks have the names that Kafka Streams uses, such as `0_3`.
    pub active_tasks: Vec<String>,
    pub standby_tasks: Vec<String>,
}

impl Client {
    /// Describes a streams group. Returns `None` if there is no such group.
    pub(super) async fn describe_streams_group(
        &mut self,
        group: &str,
        coordinator: NodeId,
    ) -> Result<Option<GroupDescription>, ClientError> {
        let group_ids = vec![group.to_owned()];
        let build = |_| StreamsGroupDescribeRequest { group_ids, ..Default::default() };
        let mut response = match self.ask_node(coordinator, Versions::of(0, 1), build).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            response => response?,
        };
        let Some(described) = response.groups.pop() else { return Ok(None) };
        // A broker advertises the API even while the feature is disabled.
        let absent = [ErrorCode::GroupIdNotFound, ErrorCode::UnsupportedVersion];
        if absent.map(ErrorCode::code).contains(&described.error_code) {
            return Ok(None);
        }
        let message = described.error_message.as_deref().map(text);
        ClientError::check(|| format!("group {group}"), described.error_code, message.as_ref())?;
        let topology = described.topology.and_then(|it| it.subtopologies).unwrap_or_default();
        let inputs: Vec<&str> = topology.iter().flat_map(inputs_of).collect();
        let topics = self.cluster(Some(&inputs), false).await?.topics;
        let counts =
            topics.iter().map(|it| (it.name.as_str(), it.partitions.len() as i32)).collect();
        let members = described.members.iter().map(|member| GroupMember {
            member_id: member.member_id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            host: member.client_host.clone(),
            topics: inputs.iter().copied().map(str::to_owned).collect(),
            assignment: partitions_of(&member.assignment.active_tasks, &topology, &counts),
        });
        Ok(Some(GroupDescription {
            group: group.to_owned(),
            state: described.group_state,
            kind: STREAMS,
            protocol_type: STREAMS.to_owned(),
            assignor: described.assignor_name.unwrap_or_default(),
            epoch: Some(described.group_epoch),
            coordinator,
            members: members.collect(),
            processes: processes(&described.members),
        }))
    }
}

fn inputs_of(subtopology: &DescribedSubtopology) -> impl Iterator<Item = &str> {
    let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartitioned).map(String::as_str)
}

/// The existing partitions that tasks read. A small input has none for the last tasks.
fn partitions_of(
    tasks: &[TaskIds],
    topology: &[DescribedSubtopology],
    counts: &BTreeMap<&str, i32>,
) -> Partitions {
    let mut partitions = Partitions::new();
    for ids in tasks {
        let subtopology = topology.iter().find(|it| it.subtopology_id == ids.subtopology_id);
        for topic in subtopology.into_iter().flat_map(inputs_of) {
            let count = counts.get(topic).copied().unwrap_or(0);
            for index in ids.partitions.iter().filter(|index| **index < count) {
                partitions.entry(topic.to_owned()).or_default().push(PartitionIndex(*index));
            }
        }
    }
    partitions
}

fn processes(members: &[DescribedMember]) -> Vec<StreamsProcess> {
    let mut by_id: BTreeMap<&str, Vec<&DescribedMember>> = BTreeMap::new();
    for member in members {
        by_id.entry(&member.process_id).or_default().push(member);
    }
    let processes = by_id.into_iter().map(|(process_id, threads)| StreamsProcess {
        process_id: process_id.to_owned(),
        host: threads[0].client_host.clone(),
        threads: threads.len(),
        active_tasks: names(threads.iter().flat_map(|it| &it.assignment.active_tasks)),
        standby_tasks: names(threads.iter().flat_map(|it| &it.assignment.standby_tasks)),
    });
    processes.collect()
}

fn names<'a>(lists: impl Iterator<Item = &'a TaskIds>) -> Vec<String> {
    let mut tasks = BTreeSet::new();
    for ids in lists {
        tasks.extend(ids.partitions.iter().map(|index| (ids.subtopology_id.as_str(), *index)));
    }
    tasks.into_iter().map(|(subtopology, index)| format!("{subtopology}_{index}")).collect()
}
