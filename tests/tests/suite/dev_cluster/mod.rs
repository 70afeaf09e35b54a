//! `vltava dev-cluster --control`: what each operation does to a client.

mod lifecycle;
mod nodes;
mod requests;

use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{DevCluster, RawBatch, RawClient, Suite, Tested, now_ms, reader};

use crate::suite::BINARY;

const TOPIC: &str = "orders";
const DELIVERY_DEADLINE: Duration = Duration::from_mins(2);

pub(super) fn add(suite: &mut Suite) {
    nodes::add(suite);
    requests::add(suite);
    lifecycle::add(suite);
}

/// A cluster with [`TOPIC`].
fn start(nodes: usize) -> Tested<DevCluster> {
    let mut cluster = DevCluster::start(BINARY, nodes)?;
    cluster.send(json!({"op": "topic", "name": TOPIC}))?;
    Ok(cluster)
}

/// Names the leader of [`TOPIC`] in an operation.
fn leader() -> Value {
    json!({"leader": [TOPIC, 0]})
}

/// The error of an operation that must fail.
fn rejection(cluster: &mut DevCluster, operation: &Value) -> Tested<String> {
    let reply = cluster.send_line(operation.to_string().as_bytes())?;
    Ok(reply.err().ok_or_else(|| format!("{operation} has succeeded"))?)
}

/// A producer of librdkafka that retries until it succeeds.
fn producer(cluster: &DevCluster, client_id: &str, is_idempotent: bool) -> Tested<BaseProducer> {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", cluster.bootstrap())
        .set("client.id", client_id)
        .set("enable.idempotence", is_idempotent.to_string())
        .set("reconnect.backoff.max.ms", "200");
    Ok(config.create()?)
}

fn deliver(producer: &BaseProducer, value: &str) -> Tested {
    producer.send(BaseRecord::<str, str>::to(TOPIC).payload(value)).map_err(|(error, _)| error)?;
    Ok(producer.flush(DELIVERY_DEADLINE)?)
}

/// The values in [`TOPIC`], as a consumer of librdkafka reads them.
fn values(cluster: &DevCluster) -> Tested<Vec<String>> {
    let records = reader::read_topic(cluster.bootstrap(), TOPIC, 1)?.into_iter().flatten();
    records.map(|record| Ok(String::from_utf8(record.value.unwrap_or_default())?)).collect()
}

/// Produces one record to [`TOPIC`] without retries, and returns the error of the response.
fn produce(client: &mut RawClient, value: &str) -> Tested<ErrorCode> {
    let batch = RawBatch::of_value(value, now_ms()).encode();
    let response = vltava_tests::harness::requests::produce(client, TOPIC, batch)?;
    Ok(ErrorCode::from_code(response.error_code).ok_or("an unknown error code")?)
}
