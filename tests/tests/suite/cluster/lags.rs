//! The time lag of a group, which every node reports, wherever the partitions are.

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::Value;
use vltava_tests::harness::{Cluster, RawBatch, RawClient, Tested, now_ms, requests};

use crate::suite::BINARY;

/// More nodes than replicas and than metadata voters.
const NODES: usize = 4;
const PARTITIONS: i32 = 8;
const RECORDS: i64 = 10;

/// The body of a response with status 200.
fn get_json(cluster: &Cluster, node: usize, path: &str) -> Tested<Option<Value>> {
    let answer = cluster.get_admin(node, path)?;
    let Some((head, body)) = answer.split_once("\r\n\r\n") else { return Ok(None) };
    Ok(if head.starts_with("HTTP/1.1 200") { Some(serde_json::from_str(body)?) } else { None })
}

pub(super) fn all_partitions() -> Tested {
    let cluster = Cluster::start(BINARY, NODES)?;
    let bootstrap = cluster.bootstrap();
    let mut client = RawClient::connect(&bootstrap)?;
    let mut request = requests::create_topic_request("spread", PARTITIONS, &[]);
    request.topics[0].replication_factor = 1;
    let answer = client.call(7, &request)?;
    assert_eq!(answer.topics[0].error_code, 0, "{answer:?}");
    let mut leaders = requests::leaders(&bootstrap, "spread", PARTITIONS)?;
    let group = requests::unique("late");
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("group.id", &group)
        .create()?;
    let mut offsets = TopicPartitionList::new();
    for (partition, leader) in (0..PARTITIONS).zip(&mut leaders) {
        let batch = RawBatch::of(RECORDS as i32, now_ms()).encode();
        let answer = leader.call(9, &requests::produce_request("spread", partition, -1, batch))?;
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0, "{answer:?}");
        offsets.add_partition_offset("spread", partition, Offset::Offset(0))?;
    }
    consumer.commit(&offsets, CommitMode::Sync)?;
    let behind = i64::from(PARTITIONS) * RECORDS;
    for node in 1..=NODES {
        cluster.await_that(|cluster| {
            let report = get_json(cluster, node, &format!("/groups/{group}"))?;
            Ok(report.filter(|report| report["lag_records"] == behind))
        })?;
        let overview = cluster.await_that(|cluster| {
            let overview = get_json(cluster, node, "/console/api/overview?all=true")?;
            let is_reported = |it: &Value| it["name"] == *group && it["lag_records"] == behind;
            let groups =
                |it: &Value| it["groups"].as_array().is_some_and(|it| it.iter().any(is_reported));
            Ok(overview.filter(groups))
        })?;
        let findings = overview["findings"].to_string();
        assert!(!findings.contains("catching up"), "all nodes are well: {findings}");
    }
    let line = format!("vltava_group_lag_records{{group=\"{group}\"}} {behind}\n");
    cluster.await_that(|cluster| {
        let scraped: Vec<_> =
            (1..=NODES).map(|node| cluster.metrics(node)).collect::<Tested<_>>()?;
        Ok(scraped.iter().any(|metrics| metrics.contains(&line)).then_some(()))
    })
}
