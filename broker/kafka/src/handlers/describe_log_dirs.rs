//! `DescribeLogDirs` (key 35), versions 1-5: the contents and size of the data directory.
//!
//! There is one directory. A request without topics (null) means all partitions on this node; partitions that
//! are not here are omitted without an error (`ReplicaManager.describeLogDirs`). There are never future
//! replicas, and the offset lag is always 0. From version 4, the response includes the total and usable space
//! of the file system. The usable space is 0 while the disk is so full that only the broker's own writes are
//! allowed.
//!
//! As in Kafka, sizes exclude remote segments, and the permission to describe the cluster is enough for all
//! topics.
//!
//! From version 5, the directory of a drained node is reported as cordoned (KIP-1066).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use vltava_access::Cluster;
use vltava_metadata::security::Operation;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use vltava_protocol::messages::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, StrBytes, TopicName as WireName,
};

use super::blocking;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeLogDirs, 1..=5);

pub async fn handle(
    cx: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let cluster = match cx.cluster(Operation::Describe) {
        Ok(cluster) => cluster,
        Err(code) => {
            cx.count(code);
            return DescribeLogDirsResponse::default().with_error_code(code.code());
        }
    };
    let dir = log_dir(cx);
    let result = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(dir.display().to_string()))
        .with_is_cordoned(is_cordoned(cx));
    if cluster.is_disk_failed() {
        cx.count(ErrorCode::KafkaStorageError);
        let failed = result.with_error_code(ErrorCode::KafkaStorageError.code());
        return DescribeLogDirsResponse::default().with_results(vec![failed]);
    }
    let mut result = result.with_topics(topics(cluster, &request));
    if cx.api_version >= 4 {
        let (total, free) = blocking(move || space(&dir)).await;
        let usable = if cluster.is_disk_full() { 0 } else { free };
        result = result.with_total_bytes(total).with_usable_bytes(usable);
    }
    DescribeLogDirsResponse::default().with_results(vec![result])
}

/// The path by which clients know the data directory.
pub(super) fn log_dir(cx: &RequestContext) -> PathBuf {
    let dir = &cx.config().flags.data_dir;
    std::path::absolute(dir).unwrap_or_else(|_| dir.clone())
}

pub(super) fn is_cordoned(cx: &RequestContext) -> bool {
    cx.live_config().drained_nodes().contains(&cx.node_id())
}

fn topics(cluster: Cluster<'_>, request: &DescribeLogDirsRequest) -> Vec<DescribeLogDirsTopic> {
    let mut sizes: BTreeMap<TopicName, BTreeMap<PartitionIndex, u64>> = BTreeMap::new();
    let mut add = |partition: &vltava_node::partition::Partition| {
        let tp = partition.tp();
        let partitions = sizes.entry(tp.topic.clone()).or_default();
        partitions.insert(tp.partition, partition.view().size_bytes());
    };
    if let Some(asked) = &request.topics {
        for topic in asked {
            let local = |&index: &i32| cluster.partition(&topic.topic, PartitionIndex(index));
            topic.partitions.iter().filter_map(local).for_each(|partition| add(&partition));
        }
    } else {
        cluster.partitions().iter().for_each(|partition| add(partition));
    }
    let partition = |(index, size): (PartitionIndex, u64)| {
        DescribeLogDirsPartition::default()
            .with_partition_index(index.0)
            .with_partition_size(i64::try_from(size).unwrap_or(i64::MAX))
    };
    let topic = |(name, partitions): (TopicName, BTreeMap<_, _>)| {
        DescribeLogDirsTopic::default()
            .with_name(WireName::from(&name))
            .with_partitions(partitions.into_iter().map(partition).collect())
    };
    sizes.into_iter().map(topic).collect()
}

/// The total and usable bytes of the directory's file system; −1 if unknown.
fn space(dir: &Path) -> (i64, i64) {
    let Ok(stat) = rustix::fs::statvfs(dir) else { return (-1, -1) };
    let bytes = |blocks: u64| {
        i64::try_from(u128::from(blocks) * u128::from(stat.f_frsize)).unwrap_or(i64::MAX)
    };
    (bytes(stat.f_blocks), bytes(stat.f_bavail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_bytes_do_not_exceed_total_bytes() {
        let (total, usable) = space(&std::env::temp_dir());
        assert!(0 <= usable && usable <= total && total > 0, "{usable} of {total}");
        assert_eq!(space(Path::new("/no/such/directory")), (-1, -1));
    }
}
