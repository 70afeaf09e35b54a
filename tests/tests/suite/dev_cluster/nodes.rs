//! Faults of whole nodes: their processes, links, disks and clocks.

use std::io::ErrorKind;
use std::net::TcpStream;

use kafka_protocol::messages::{ApiVersionsRequest, DescribeTransactionsRequest};
use kafka_protocol::protocol::StrBytes;
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, Producer};
use serde_json::json;
use tokio::net::TcpSocket;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{
    DevCluster, RawBatch, Suite, Tested, eventually, http, now_ms, requests, until,
};

use super::{
    DELIVERY_DEADLINE, TOPIC, deliver, leader, produce, producer, rejection, start, values,
};
use crate::suite::BINARY;

const DAY_MS: i64 = 86_400_000;

pub(super) fn add(suite: &mut Suite) {
    suite.add(killed_and_stopped_nodes_return_at_their_addresses).takes(5, 20);
    suite.add(paused_node_responds_only_after_resume).takes(5, 20);
    suite.add(cut_leader_acknowledges_nothing_and_is_replaced).takes(5, 20);
    suite.add(cut_of_one_direction_leaves_other_links).takes(5, 20);
    suite.add(topic_is_created_just_after_a_pause_of_the_metadata_leader).takes(5, 20);
    suite.add(full_disk_rejects_records_also_after_a_restart).takes(5, 20);
    suite.add(failed_disk_moves_the_leader_and_needs_a_restart).takes(5, 20);
    suite.add(clock_expires_records_and_transactions).takes(5, 20);
    suite.add(clock_expires_records_of_a_partition_without_a_leader).takes(5, 20);
    suite.add(node_behind_a_cut_link_is_ready_only_after_heal).takes(5, 20);
}

fn killed_and_stopped_nodes_return_at_their_addresses() -> Tested {
    let mut cluster = start(3)?;
    let producer = producer(&cluster, "shop", true)?;
    deliver(&producer, "first")?;
    let killed = cluster.node_of(json!({"op": "kill", "node": leader()}))?;
    let address = cluster.field(killed, "kafka");
    assert_eq!(
        TcpStream::connect(address).err().map(|it| it.kind()),
        Some(ErrorKind::ConnectionRefused)
    );
    assert!(TcpSocket::new_v4()?.bind(address.parse()?).is_err(), "the port is reserved");
    deliver(&producer, "second")?;
    cluster.send(json!({"op": "wait"}))?;

    let stopped = cluster.node_of(json!({"op": "stop", "node": leader()}))?;
    for (node, is_clean) in [(killed, false), (stopped, true)] {
        let log = std::fs::read_to_string(cluster.field(node, "log"))?;
        assert_eq!(log.contains("closing the logs"), is_clean, "{log}");
    }
    let error =
        rejection(&mut cluster, &json!({"op": "wait", "node": leader(), "timeout_ms": 200}))?;
    assert!(
        error.starts_with("timed out after 200 ms waiting for the leader of orders-0"),
        "{error}"
    );

    // The first node to return has no majority to wait for.
    let last = 6 - killed - stopped;
    cluster.send(json!({"op": "kill", "node": last}))?;
    for node in [killed, stopped, last] {
        cluster.send(json!({"op": "start", "node": node}))?;
    }
    requests::advertised(&mut cluster.connect(last)?)?;
    cluster.send(json!({"op": "wait"}))?;
    deliver(&producer, "third")?;
    assert_eq!(values(&cluster)?, ["first", "second", "third"]);
    cluster.close()
}

fn paused_node_responds_only_after_resume() -> Tested {
    let mut cluster = start(3)?;
    let paused = cluster.node_of(json!({"op": "pause", "node": leader()}))?;
    let mut waiting = cluster.connect(paused)?;
    let asked = waiting.send(0, &ApiVersionsRequest::default())?;
    cluster.send(json!({"op": "wait"}))?;
    assert_ne!(produce_at_leader(&mut cluster, "first")?, paused);
    waiting.stream().set_nonblocking(true)?;
    assert!(waiting.stream().peek(&mut [0]).is_err(), "the paused node has responded");
    waiting.stream().set_nonblocking(false)?;

    cluster
        .send(json!({"op": "fault", "api": "Metadata", "do": "lose_response", "node": paused}))?;
    cluster.send(json!({"op": "resume", "node": paused}))?;
    waiting.receive::<ApiVersionsRequest>(0, asked)?;
    waiting.send(12, &requests::metadata_request(&[TOPIC]))?;
    waiting.expect_closed()?;
    cluster.send(json!({"op": "wait"}))?;
    cluster.close()
}

/// Returns the node that has acknowledged the record. On a busy machine, the leader may change meanwhile.
fn produce_at_leader(cluster: &mut DevCluster, value: &str) -> Tested<usize> {
    until("a leader acknowledges the record", || {
        let leader = cluster.leader(TOPIC)?;
        Ok(produce(&mut cluster.connect(leader)?, value)?.is_none().then_some(leader))
    })
}

fn cut_leader_acknowledges_nothing_and_is_replaced() -> Tested {
    let mut cluster = start(3)?;
    let cut = cluster.node_of(json!({"op": "cut", "node": leader()}))?;
    assert_ne!(produce(&mut cluster.connect(cut)?, "lost")?, ErrorCode::None);
    assert_ne!(produce_at_leader(&mut cluster, "kept")?, cut);
    cluster.send(json!({"op": "heal"}))?;
    cluster.send(json!({"op": "wait"}))?;
    let mut values = values(&cluster)?;
    values.dedup();
    assert_eq!(values, ["kept"]);
    cluster.close()
}

/// `wait` returns when exactly the linked nodes consider each other alive.
fn cut_of_one_direction_leaves_other_links() -> Tested {
    let mut cluster = start(3)?;
    let first = cluster.leader(TOPIC)?;
    let to = first % 3 + 1;
    let reply = cluster.send(json!({"op": "cut", "node": leader(), "to": to}))?;
    assert_eq!(reply, json!({"ok": true, "node": first, "to": to}));
    cluster.send(json!({"op": "wait"}))?;
    // Not an idempotent producer: a node that is cut from the metadata's leader cannot give it an id.
    produce_at_leader(&mut cluster, "first")?;
    cluster.send(json!({"op": "heal"}))?;
    cluster.send(json!({"op": "wait"}))?;
    let mut values = values(&cluster)?;
    values.dedup();
    assert_eq!(values, ["first"]);
    cluster.close()
}

fn topic_is_created_just_after_a_pause_of_the_metadata_leader() -> Tested {
    let mut cluster = start(3)?;
    // The lowest founder is the first leader.
    cluster.send(json!({"op": "pause", "node": 1}))?;
    cluster.send(json!({"op": "topic", "name": "later"}))?;
    cluster.send(json!({"op": "resume", "node": 1}))?;
    cluster.close()
}

fn full_disk_rejects_records_also_after_a_restart() -> Tested {
    let mut cluster = start(1)?;
    assert_eq!(produce(&mut cluster.connect(1)?, "first")?, ErrorCode::None);
    cluster.send(json!({"op": "disk", "node": 1, "state": "full"}))?;
    assert_eq!(produce(&mut cluster.connect(1)?, "rejected")?, ErrorCode::KafkaStorageError);
    assert_eq!(health(&cluster)?, 503);
    restart(&mut cluster, 1)?;
    assert_eq!(produce(&mut cluster.connect(1)?, "rejected")?, ErrorCode::KafkaStorageError);
    cluster.send(json!({"op": "disk", "node": 1, "state": "ok"}))?;
    assert_eq!(produce(&mut cluster.connect(1)?, "second")?, ErrorCode::None);
    assert_eq!(values(&cluster)?, ["first", "second"]);
    cluster.close()
}

fn health(cluster: &DevCluster) -> Tested<u16> {
    Ok(http::request(cluster.field(1, "admin"), "GET /health", &[], "")?.status)
}

fn restart(cluster: &mut DevCluster, node: usize) -> Tested {
    cluster.send(json!({"op": "kill", "node": node}))?;
    cluster.send(json!({"op": "start", "node": node}))?;
    cluster.send(json!({"op": "wait"})).map(drop)
}

fn failed_disk_moves_the_leader_and_needs_a_restart() -> Tested {
    let mut cluster = start(3)?;
    let producer = producer(&cluster, "shop", true)?;
    deliver(&producer, "first")?;
    let failed = cluster.node_of(json!({"op": "disk", "node": leader(), "state": "failed"}))?;
    assert_ne!(produce(&mut cluster.connect(failed)?, "rejected")?, ErrorCode::None);
    assert_ne!(cluster.leader(TOPIC)?, failed);
    // The producer asks only that node for metadata.
    requests::await_elected(&mut cluster.connect(failed)?, TOPIC)?;
    deliver(&producer, "second")?;

    cluster.send(json!({"op": "kill", "node": failed}))?;
    let error = rejection(&mut cluster, &json!({"op": "start", "node": failed}))?;
    assert!(error.ends_with("set its state to ok first"), "{error}");
    cluster.send(json!({"op": "disk", "node": failed, "state": "ok"}))?;
    cluster.send(json!({"op": "start", "node": failed}))?;
    cluster.send(json!({"op": "wait"}))?;
    assert_eq!(values(&cluster)?, ["first", "second"]);
    cluster.close()
}

fn clock_expires_records_and_transactions() -> Tested {
    // A busy machine must not move the leaders.
    let patient = ["--set", "cluster.node.timeout.ms=10000"];
    let mut cluster = DevCluster::start_with(BINARY, 3, |command| command.args(patient))?;
    cluster.send(json!({"op": "topic", "name": TOPIC}))?;
    let settings =
        json!({"retention.ms": DAY_MS.to_string(), "message.timestamp.type": "LogAppendTime"});
    cluster.send(json!({"op": "topic", "name": "timed", "replicas": 3, "settings": settings}))?;
    let append = |cluster: &DevCluster, topic: &str| -> Tested<i64> {
        let client = &mut requests::leader(cluster.bootstrap(), topic, 0)?;
        let written = requests::produce(client, topic, RawBatch::of(1, now_ms()).encode())?;
        assert_eq!(written.error_code, 0);
        Ok(written.log_append_time_ms)
    };
    let log_start = |cluster: &DevCluster| -> Tested<i64> {
        let client = &mut requests::leader(cluster.bootstrap(), "timed", 0)?;
        Ok(requests::list_offsets(client, 7, "timed", -2)?.offset)
    };
    append(&cluster, "timed")?;
    cluster.send(json!({"op": "wait", "node": {"transaction_coordinator": "till"}}))?;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap()).set("transactional.id", "till");
    let producer: BaseProducer = config.set("transaction.timeout.ms", "900000").create()?;
    producer.init_transactions(DELIVERY_DEADLINE)?;
    producer.begin_transaction()?;
    deliver(&producer, "open")?;

    cluster.send(json!({"op": "clock", "advance_ms": DAY_MS / 2}))?;
    assert_eq!(log_start(&cluster)?, 0);
    let id = StrBytes::from_static_str("till");
    let describe = DescribeTransactionsRequest::default().with_transactional_ids(vec![id.into()]);
    eventually("the transaction is aborted", || {
        let response =
            requests::transaction_coordinator(cluster.bootstrap(), "till")?.call(0, &describe)?;
        Ok(response.transaction_states[0].transaction_state.as_str() == "CompleteAbort")
    })?;
    assert!(producer.commit_transaction(DELIVERY_DEADLINE).is_err());
    let reply = cluster.send(json!({"op": "clock", "advance_ms": DAY_MS}))?;
    assert_eq!((reply["ahead_ms"].as_i64(), log_start(&cluster)?), (Some(3 * DAY_MS / 2), 1));

    cluster.send(json!({"op": "topic", "name": "single", "replicas": 1, "settings": settings}))?;
    let only = cluster.leader("single")?;
    restart(&mut cluster, only)?;
    assert!(append(&cluster, "single")? > now_ms() + DAY_MS, "the time outlasts a restart");
    cluster.close()
}

fn clock_expires_records_of_a_partition_without_a_leader() -> Tested {
    let mut cluster = DevCluster::start(BINARY, 3)?;
    let settings = json!({"retention.ms": DAY_MS.to_string()});
    cluster.send(json!({"op": "topic", "name": TOPIC, "settings": settings}))?;
    produce_at_leader(&mut cluster, "old")?;
    let killed = cluster.node_of(json!({"op": "kill", "node": leader()}))?;
    cluster.send(json!({"op": "cut", "node": killed % 3 + 1}))?;
    cluster.send(json!({"op": "clock", "advance_ms": 2 * DAY_MS}))?;
    cluster.send(json!({"op": "heal"}))?;
    cluster.send(json!({"op": "wait"}))?;
    assert_eq!(values(&cluster)?, [""; 0]);
    cluster.close()
}

fn node_behind_a_cut_link_is_ready_only_after_heal() -> Tested {
    // A busy machine must not move the leaders.
    let patient = ["--set", "cluster.node.timeout.ms=10000"];
    let mut cluster = DevCluster::start_with(BINARY, 3, |command| command.args(patient))?;
    // Each node leads one partition, and node 1 the metadata.
    cluster.send(json!({"op": "topic", "name": TOPIC, "partitions": 3}))?;
    cluster.send(json!({"op": "kill", "node": 3}))?;
    cluster.send(json!({"op": "cut", "node": 2, "to": 3}))?;
    cluster.send(json!({"op": "start", "node": 3}))?;
    let admin = cluster.field(3, "admin").to_owned();
    let ready = || http::request(&admin, "GET /ready", &[], "");
    let checked = until("the node has checked its replicas", || {
        let response = ready()?;
        Ok((response.status == 200 || response.body.contains("catching up")).then_some(response))
    })?;
    assert_eq!(checked.status, 503);
    cluster.send(json!({"op": "heal"}))?;
    eventually("the node is ready", || Ok(ready()?.status == 200))?;
    cluster.close()
}
