//! StreamsGroupDescribe, and the endpoints for interactive queries.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use vltava_metadata::MetadataImage;
use vltava_protocol::messages::streams::{
    DescribedGroup, DescribedMember, DescribedSubtopology, DescribedTopology, Endpoint,
    EndpointToPartitions, TaskIds, TaskOffset, TopicInfo, TopicPartitions,
};

use super::{ASSIGNOR, StreamsGroup};
use crate::group::accounts::ITEM_BYTES;
use crate::group::ids::MemberId;
use crate::group::streams::member::StreamsMember;
use crate::group::streams::task::{TaskOffsets, Tasks, to_lists};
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
        for (endpoint, tasks) in tasks {
            let lists = to_lists(&tasks);
            let entry = EndpointToPartitions {
                user_endpoint: endpoint.clone(),
                active_partitions: self.inputs_of(&lists.active_tasks, metadata),
                standby_partitions: self.inputs_of(&lists.standby_tasks, metadata),
            };
            put_structure(&mut encoded, &entry);
            items += 1 + entry.active_partitions.len() + entry.standby_partitions.len();
            table.push(entry);
        }
        let epoch = (crc32fast::hash(&encoded) >> 1).max(1) as i32;
        Endpoints { table: Arc::new(table), epoch, weight: encoded.len() + 2 * ITEM_BYTES * items }
    }

    /// The existing partitions that sorted tasks read. A small input has none for the last tasks.
    pub fn inputs_of(&self, tasks: &[TaskIds], metadata: &MetadataImage) -> Vec<TopicPartitions> {
        let mut inputs = Vec::new();
        let Some(topology) = &self.topology else { return inputs };
        for TaskIds { subtopology_id, partitions } in tasks {
            for name in topology.inputs_of(subtopology_id) {
                let count = metadata.topic(name).map_or(0, |topic| topic.partitions.len() as i32);
                let partitions =
                    partitions[..partitions.partition_point(|it| *it < count)].to_vec();
                if !partitions.is_empty() {
                    inputs.push(TopicPartitions { topic: name.to_owned(), partitions });
                }
            }
        }
        inputs
    }

    /// StreamsGroupDescribe, without the fields that depend on the request.
    pub(crate) fn describe(&self, metadata: &MetadataImage) -> DescribedGroup {
        let members = self.roster.members().iter();
        DescribedGroup {
            group_id: self.roster.id.to_string(),
            group_state: self.state().name().to_owned(),
            group_epoch: self.roster.epoch,
            assignment_epoch: self.roster.target_epoch,
            topology: Some(self.describe_topology(metadata)),
            members: members.map(|(id, member)| self.describe_member(id, member)).collect(),
            assignor_name: Some(ASSIGNOR.to_owned()),
            ..DescribedGroup::default()
        }
    }

    fn describe_topology(&self, metadata: &MetadataImage) -> DescribedTopology {
        let counts = self.layout_in(metadata).partitions;
        let counted = |topic: &TopicInfo| TopicInfo {
            partitions: counts.get(topic.name.as_str()).copied().unwrap_or(topic.partitions),
            ..topic.clone()
        };
        let all = self.topology.iter().flat_map(|topology| &topology.sorted().subtopologies);
        let described = all.map(|part| DescribedSubtopology {
            subtopology_id: part.subtopology_id.clone(),
            source_topics: part.source_topics.clone(),
            repartition_sink_topics: part.repartition_sink_topics.clone(),
            state_changelog_topics: part.state_changelog_topics.iter().map(counted).collect(),
            repartition_source_topics: part.repartition_source_topics.iter().map(counted).collect(),
        });
        let epoch = self.topology.as_ref().map_or(0, |topology| topology.epoch());
        DescribedTopology { epoch, subtopologies: Some(described.collect()) }
    }

    fn describe_member(&self, member_id: &MemberId, member: &StreamsMember) -> DescribedMember {
        let (current, target) = (self.roster.current(member_id), self.roster.target(member_id));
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

fn list_offsets(offsets: &TaskOffsets) -> Vec<TaskOffset> {
    let listed = offsets.iter().map(|(task, offset)| TaskOffset {
        subtopology_id: task.subtopology.to_string(),
        partition: task.partition.0,
        offset: *offset,
    });
    listed.collect()
}
