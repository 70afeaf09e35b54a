//! Nodes in three racks, and consumers that name theirs.

use std::time::{Duration, Instant};

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::protocol::StrBytes;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Message};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawBatch, RawClient, Tested, now_ms, requests,
};

use super::{NODES, TIMEOUT};
use crate::suite::BINARY;

fn in_rack(options: BrokerOptions, node: usize) -> BrokerOptions {
    options.set("broker.rack", &format!("rack-{node}"))
}

/// A consumer with a rack reads from the replica in its rack; the leader only refers it there.
pub(super) fn consumers_read_from_their_own_rack() -> Tested {
    let mut cluster = Cluster::start_with(BINARY, NODES, in_rack)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "near", 1, &[])?;
    let mut leader = requests::leaders(&cluster.bootstrap(), &topic, 1)?.remove(0);
    for _ in 0..10 {
        let batch = RawBatch::of_size(10_000, now_ms()).encode();
        assert_eq!(requests::produce(&mut leader, &topic, batch)?.error_code, 0);
    }
    let near = cluster.leader(&topic, 0)? % NODES + 1;
    let mut request = requests::fetch_request(&topic, 0);
    request.rack_id = StrBytes::from_string(format!("rack-{near}"));
    let response = requests::fetch_with(&mut leader, &request)?;
    assert_eq!((response.error_code, response.preferred_read_replica.0 as usize), (0, near));
    assert!(response.records.unwrap_or_default().is_empty());
    ahead_of_a_follower(&mut cluster, near, &topic, &mut leader)?;

    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("group.id", requests::unique("near"))
        .set("auto.offset.reset", "earliest")
        .set("client.rack", format!("rack-{near}"))
        .create()?;
    consumer.subscribe(&[&topic])?;
    let end = Instant::now() + TIMEOUT;
    let mut offsets = Vec::new();
    while offsets.len() < 12 && Instant::now() < end {
        // A poll also returns nothing while the group assigns partitions.
        if let Some(record) = consumer.poll(Duration::from_secs(1)) {
            offsets.push(record?.offset());
        }
    }
    assert!(offsets.iter().copied().eq(0..12), "{offsets:?}");
    let sent = |node| {
        let metrics = cluster.metrics(node)?;
        let line = metrics.lines().find(|line| line.contains("bytes_out") && line.contains(&topic));
        let bytes = line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0");
        Tested::Ok(bytes.parse::<u64>()?)
    };
    for node in 1..=NODES {
        assert_eq!(sent(node)? > 0, node == near, "node {node}");
    }
    Ok(())
}

/// A follower does not report a record that it has not received yet as missing: it waits for the record, or
/// refers the client to the leader.
fn ahead_of_a_follower(
    cluster: &mut Cluster,
    follower: usize,
    topic: &str,
    leader: &mut RawClient,
) -> Tested {
    let address = cluster.node(follower).bootstrap().to_owned();
    let request = requests::fetch_request(topic, 11);
    // During an election, it is not a follower.
    let mut near = cluster.await_that(|_| {
        let mut near = RawClient::connect(&address)?;
        match ErrorCode::from_code(requests::fetch_with(&mut near, &request)?.error_code) {
            Some(ErrorCode::OffsetNotAvailable) => Ok(Some(near)),
            Some(ErrorCode::NotLeaderOrFollower) => Ok(None),
            code => Err(format!("{code:?}").into()),
        }
    })?;
    let request = request.with_max_wait_ms(60_000).with_min_bytes(1);
    let asked = near.send(12, &request)?;
    for _ in 0..2 {
        let batch = RawBatch::of_size(10_000, now_ms()).encode();
        assert_eq!(requests::produce(leader, topic, batch)?.error_code, 0);
    }
    let response = near.receive::<FetchRequest>(12, asked)?;
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    assert!(partition.records.as_ref().is_some_and(|records| !records.is_empty()));
    Ok(())
}

/// The coordinator gives each member of a group the partitions that are in its rack.
pub(super) fn members_get_the_partitions_of_their_own_rack() -> Tested {
    let cluster = Cluster::start_with(BINARY, NODES, in_rack)?;
    let mut request = requests::create_topic_request("spread", -1, &[]);
    // Without racks, a member would get every third partition.
    let node_of = |partition: i32| partition / 3 + 1;
    let assignment = |partition| {
        CreatableReplicaAssignment::default()
            .with_partition_index(partition)
            .with_broker_ids(vec![node_of(partition).into()])
    };
    request.topics[0].assignments = (0..9).map(assignment).collect();
    let response = RawClient::connect(&cluster.bootstrap())?.call(7, &request)?;
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    let mut members = Vec::new();
    for node in (1..).take(NODES) {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", cluster.bootstrap())
            .set("group.id", "near")
            .set("group.protocol", "consumer")
            .set("client.rack", format!("rack-{node}"))
            .create()?;
        consumer.subscribe(&["spread"])?;
        members.push((node, consumer));
    }
    cluster.await_that(|_| {
        let mut near = 0;
        for (node, consumer) in &members {
            consumer.poll(Duration::ZERO).transpose()?;
            let assignment = consumer.assignment()?;
            near +=
                assignment.elements().iter().filter(|it| node_of(it.partition()) == *node).count();
        }
        Ok((near == 9).then_some(()))
    })
}
