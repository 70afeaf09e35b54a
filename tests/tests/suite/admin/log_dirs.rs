//! `AlterReplicaLogDirs`, on nodes with one data directory.

use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{Broker, Cluster, RawClient, Tested, eventually, requests};

use crate::suite::BINARY;

/// The node's directory, if the client has the permission to describe it.
pub(crate) fn own_path(client: &mut RawClient) -> Tested<Option<String>> {
    let response = client.call(4, &DescribeLogDirsRequest::default())?;
    Ok(response.results.first().map(|dir| dir.log_dir.to_string()))
}

/// Names one partition under each of the paths, and returns all error codes.
pub(crate) fn alter(
    client: &mut RawClient,
    version: i16,
    paths: &[&str],
    topic: &str,
    index: i32,
) -> Tested<Vec<i16>> {
    let topic = AlterReplicaLogDirTopic::default()
        .with_name(requests::topic_name(topic))
        .with_partitions(vec![index]);
    let dirs = paths.iter().map(|&path| {
        AlterReplicaLogDir::default()
            .with_path(path.to_owned().into())
            .with_topics(vec![topic.clone()])
    });
    let request = AlterReplicaLogDirsRequest::default().with_dirs(dirs.collect());
    let response = client.call(version, &request)?;
    let partitions = response.results.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

pub(super) fn only_the_own_directory_is_accepted(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "dirs", 1, &[])?;
    let own = own_path(&mut client)?.ok_or("no directory")?;
    let topic = topic.as_str();
    let own = own.as_str();
    for (paths, topic, index, expected) in [
        (vec![own], topic, 0, ErrorCode::None),
        (vec![own], topic, 1, ErrorCode::UnknownTopicOrPartition),
        (vec![own], "missing", 0, ErrorCode::UnknownTopicOrPartition),
        (vec!["/other"], topic, 0, ErrorCode::LogDirNotFound),
        (vec!["/other"], "missing", 0, ErrorCode::LogDirNotFound),
        (vec!["/other", own], topic, 0, ErrorCode::None),
    ] {
        for version in 1..=2 {
            let codes = alter(&mut client, version, &paths, topic, index)?;
            assert_eq!(codes, [expected.code()], "{paths:?} {topic} {index}");
        }
    }
    Ok(())
}

pub(super) fn replica_on_another_node_is_not_available() -> Tested {
    let mut cluster = Cluster::start(BINARY, 3)?;
    let mut client = RawClient::connect(cluster.node(1).bootstrap())?;
    let topic = requests::create_topic(&mut client, "moved", 1, &[])?;
    let own = own_path(&mut client)?.ok_or("no directory")?;
    cluster.await_in_sync(&topic, 3)?;
    for (node, expected) in [(2, ErrorCode::ReplicaNotAvailable), (1, ErrorCode::None)] {
        cluster.reassign(&topic, &[node])?;
        eventually(&format!("node 1 responds with {expected}"), || {
            Ok(alter(&mut client, 2, &[&own], &topic, 0)? == [expected.code()])
        })?;
    }
    Ok(())
}
