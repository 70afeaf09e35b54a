//! `AlterReplicaLogDirs` (key 34), versions 1-2: selects the data directory of replicas (KIP-113).
//!
//! A node has one directory, so nothing is ever moved: naming that directory succeeds, and any other is not
//! found. The checks have Kafka's order, and the Alter permission on the cluster is enough for all topics.

use std::collections::BTreeMap;

use vltava_access::Cluster;
use vltava_metadata::security::Operation;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use vltava_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, TopicName,
};

use super::describe_log_dirs::{is_cordoned, log_dir};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AlterReplicaLogDirs, 1..=2);

pub async fn handle(
    cx: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let cluster = cx.cluster(Operation::Alter);
    let own_path = log_dir(cx).display().to_string();
    let is_cordoned = is_cordoned(cx);
    let check = |path: &str, topic: &str, index: i32| match cluster {
        Err(code) => code,
        Ok(_) if path != own_path => ErrorCode::LogDirNotFound,
        Ok(cluster) if cluster.is_disk_failed() => ErrorCode::KafkaStorageError,
        Ok(_) if is_cordoned => ErrorCode::InvalidReplicaAssignment,
        Ok(cluster) => check_replica(cluster, topic, PartitionIndex(index)),
    };
    // If a partition is repeated, its last directory applies.
    let mut codes: BTreeMap<TopicName, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let checked = |&index: &i32| (index, check(&dir.path, &topic.name, index));
            codes
                .entry(topic.name.clone())
                .or_default()
                .extend(topic.partitions.iter().map(checked));
        }
    }
    let partition = |(index, code): (i32, ErrorCode)| {
        cx.count(code);
        AlterReplicaLogDirPartitionResult::default()
            .with_partition_index(index)
            .with_error_code(code.code())
    };
    let topics = codes.into_iter().map(|(name, partitions)| {
        AlterReplicaLogDirTopicResult::default()
            .with_topic_name(name)
            .with_partitions(partitions.into_iter().map(partition).collect())
    });
    AlterReplicaLogDirsResponse::default().with_results(topics.collect())
}

fn check_replica(cluster: Cluster<'_>, topic: &str, index: PartitionIndex) -> ErrorCode {
    match cluster.partition(topic, index) {
        Some(_) => ErrorCode::None,
        // `kafka-reassign-partitions` retries this error until its move has created the replica.
        None if cluster.has_partition(topic, index) => ErrorCode::ReplicaNotAvailable,
        None => ErrorCode::UnknownTopicOrPartition,
    }
}
