//! StreamsGroupDescribe, and the endpoints for interactive queries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::BytesMut;
use vltava_metadata::MetadataImage;
use vltava_protocol::messages::streams::{
    DescribedGroup, DescribedMember, DescribedSubtopology, DescribedTopology, Endpoint,
    EndpointToPartitions, TaskIds, TaskOffset, TopicInfo, TopicPartitions,
};

use super::{ASSIGNOR, StreamsGroup, layout_of};
use crate::group::ids::MemberId;
use crate::group::streams::member::StreamsMember;
use crate::group::streams::task::{TaskOffsets, Tasks, to_lists};
use crate::group::streams::topology::Topology;
use crate::group::usage::ITEM_BYTES;
use crate::wire::put_structure;

/// The partitions at each endpoint. The threads of a process have one entry, because older clients keep only
/// the last one (KAFKA-20782).
#[derive(Clone, Debug)]
pub(super) struct Endpoints {
    pub(super) table: Arc<Vec<EndpointToPartitions>>,
    /// A positive hash of the table. Unlike a counter, it means the same to the next coordinator.
    pub(super) epoch: i32,
    pub(super) weight: usize,
}

/// The partitions that tasks read. Each input is looked up once, and not once for each member.
#[derive(Debug)]
pub struct TaskInputs<'a> {
    topology: Option<&'a Topology>,
    metadata: &'a MetadataImage,
    /// By subtopology: the partition count, the position and the name of each input, the largest first.
    known: HashMap<String, Vec<(i32, usize, &'a str)>>,
}

impl TaskInputs<'_> {
    /// The existing partitions that sorted tasks read. A small input has none for the last tasks.
    pub fn of(&mut self, tasks: &[TaskIds]) -> Vec<TopicPartitions> {
        let mut found = Vec::new();
        let (Some(topology), metadata) = (self.topology, self.metadata) else { return found };
        for TaskIds { subtopology_id, partitions } in tasks {
            let inputs = self.known.entry(subtopology_id.clone()).or_insert_with(|| {
                let count =
                    |name: &str| metadata.topic(name).map_or(0, |it| it.partitions.len() as i32);
                let names = topology.inputs_of(subtopology_id).enumerate();
                let mut inputs: Vec<_> = names.map(|(at, name)| (count(name), at, name)).collect();
                inputs.sort_unstable_by_key(|(count, ..)| Reverse(*count));
                inputs
            });
            let first = partitions.first().copied().unwrap_or(i32::MAX);
            let mut read: Vec<_> = inputs.iter().take_while(|(count, ..)| first < *count).collect();
            read.sort_unstable_by_key(|(_, at, _)| *at);
            found.extend(read.into_iter().map(|(count, _, name)| TopicPartitions {
                topic: (*name).to_owned(),
                partitions: partitions[..partitions.partition_point(|it| it < count)].to_vec(),
            }));
        }
        found
    }
}

impl StreamsGroup {
    pub(super) fn endpoints(&mut self, metadata: &MetadataImage) -> &Endpoints {
        let cached = self.local.endpoints.take();
        let endpoints = cached.unwrap_or_else(|| self.list_endpoints(metadata));
        self.local.endpoints.insert(endpoints)
    }

    fn list_endpoints(&self, metadata: &MetadataImage) -> Endpoints {
        let mut tasks: BTreeMap<&Endpoint, Tasks> = BTreeMap::new();
        for (member_id, member) in self.roster.members() {
            let Some(endpoint) = &member.endpoint else { continue };
            let current = self.roster.current(member_id);
            tasks.entry(endpoint).or_default().extend(current.assigned.keys().cloned());
        }
        let (mut table, mut encoded, mut items) = (Vec::new(), BytesMut::new(), 0);
        let mut inputs = self.inputs(metadata);
        for (endpoint, tasks) in tasks {
            let lists = to_lists(&tasks);
            let entry = EndpointToPartitions {
                user_endpoint: endpoint.clone(),
                active_partitions: inputs.of(&lists.active_tasks),
                standby_partitions: inputs.of(&lists.standby_tasks),
            };
            put_structure(&mut encoded, &entry);
            items += 1 + entry.active_partitions.len() + entry.standby_partitions.len();
            table.push(entry);
        }
        let epoch = (crc32fast::hash(&encoded) >> 1).max(1) as i32;
        Endpoints { table: Arc::new(table), epoch, weight: encoded.len() + 2 * ITEM_BYTES * items }
    }

    /// Finds the partitions that tasks read.
    pub fn inputs<'a>(&'a self, metadata: &'a MetadataImage) -> TaskInputs<'a> {
        TaskInputs { topology: self.topology.as_deref(), metadata, known: HashMap::new() }
    }

    /// StreamsGroupDescribe, without the topology and the fields that depend on the request.
    pub(crate) fn describe(&self) -> DescribedGroup {
        let members = self.roster.members().iter();
        DescribedGroup {
            group_id: self.roster.id.to_string(),
            group_state: self.state().name().to_owned(),
            group_epoch: self.roster.epoch,
            assignment_epoch: self.roster.target_epoch,
            members: members.map(|(id, member)| self.describe_member(id, member)).collect(),
            assignor_name: Some(ASSIGNOR.to_owned()),
            ..DescribedGroup::default()
        }
    }

    fn describe_member(&self, member_id: &MemberId, member: &StreamsMember) -> DescribedMember {
        let current = self.roster.current(member_id);
        let target = self.roster.target(member_id);
        let report = self.local.reports.get(member_id).map(|it| it.each_ref().map(list_offsets));
        let [task_offsets, task_end_offsets] = report.unwrap_or_default();
        DescribedMember {
            member_id: member_id.to_string(),
            member_epoch: current.epoch,
            instance_id: member.instance_id.as_deref().map(str::to_owned),
            rack_id: member.rack.as_deref().map(str::to_owned),
            client_id: member.client.id.to_string(),
            client_host: member.client.host.to_string(),
            topology_epoch: member.topology_epoch,
            process_id: member.process_id.to_string(),
            user_endpoint: member.endpoint.clone(),
            client_tags: member.tags.to_vec(),
            task_offsets,
            task_end_offsets,
            assignment: to_lists(current.assigned.keys()),
            target_assignment: to_lists(target.iter()),
            is_classic: false,
        }
    }
}

/// Describes the topology of a group, with the derived partition counts. A large one takes long, so this runs
/// outside the coordinator's lock.
pub fn describe_topology(
    topology: Option<&Topology>,
    metadata: &MetadataImage,
) -> DescribedTopology {
    let counts = topology.map_or_default(|it| layout_of(it, metadata).partitions);
    let counted = |topic: &TopicInfo| TopicInfo {
        partitions: counts.get(topic.name.as_str()).copied().unwrap_or(topic.partitions),
        ..topic.clone()
    };
    let all = topology.iter().flat_map(|topology| &topology.sorted().subtopologies);
    let described = all.map(|part| DescribedSubtopology {
        subtopology_id: part.subtopology_id.clone(),
        source_topics: part.source_topics.clone(),
        repartition_sink_topics: part.repartition_sink_topics.clone(),
        state_changelog_topics: part.state_changelog_topics.iter().map(counted).collect(),
        repartition_source_topics: part.repartition_source_topics.iter().map(counted).collect(),
    });
    let epoch = topology.map_or(0, Topology::epoch);
    DescribedTopology { epoch, subtopologies: Some(described.collect()) }
}

fn list_offsets(offsets: &TaskOffsets) -> Vec<TaskOffset> {
    let listed = offsets.iter().map(|(task, offset)| TaskOffset {
        subtopology_id: task.subtopology.to_string(),
        partition: task.partition.0,
        offset: *offset,
    });
    listed.collect()
}
