//! `ListPartitionReassignments` (key 46), version 0: the partitions that are moving to other nodes (KIP-455).
//! Topics that do not exist are omitted, as in Kafka (`ReplicationControlManager`).

use std::collections::{HashMap, HashSet};

use vltava_metadata::image::{PartitionImage, TopicImage};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use vltava_protocol::messages::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    TopicName as WireName,
};
use vltava_storage::ids::ReplicaId;

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ListPartitionReassignments, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let metadata = cx.metadata();
    let image = match metadata.image(Operation::Describe, Resource::Cluster) {
        Ok(image) => image,
        Err(code) => {
            cx.count(code);
            return ListPartitionReassignmentsResponse::default().with_error_code(code.code());
        }
    };
    let mut asked: HashMap<&str, HashSet<i32>> = HashMap::new();
    for topic in request.topics.iter().flatten() {
        asked.entry(topic.name.as_str()).or_default().extend(&topic.partition_indexes);
    }
    let is_asked = |topic: &TopicImage, index: i32| {
        let indexes = asked.get(topic.name.as_str());
        request.topics.is_none() || indexes.is_some_and(|indexes| indexes.contains(&index))
    };
    let topics = image.topics().filter_map(|topic| {
        let partitions = (0..).zip(&topic.partitions);
        let moving = partitions.filter(|(index, it)| it.is_moving() && is_asked(topic, *index));
        let moving: Vec<_> = moving.map(|(index, partition)| describe(index, partition)).collect();
        let name = WireName::from(&topic.name);
        let topic = OngoingTopicReassignment::default().with_name(name);
        (!moving.is_empty()).then(|| topic.with_partitions(moving))
    });
    ListPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_topics(topics.collect())
}

fn describe(index: i32, partition: &PartitionImage) -> OngoingPartitionReassignment {
    let nodes = |is_such: &dyn Fn(&ReplicaId) -> bool| {
        let replicas = partition.replicas.iter().filter(|(replica, _)| is_such(replica));
        replicas.map(|(_, node)| BrokerId(node.0)).collect()
    };
    OngoingPartitionReassignment::default()
        .with_partition_index(index)
        .with_replicas(nodes(&|_| true))
        .with_adding_replicas(nodes(&|replica| partition.adding.contains(replica)))
        .with_removing_replicas(nodes(&|replica| !partition.target.contains(replica)))
}
