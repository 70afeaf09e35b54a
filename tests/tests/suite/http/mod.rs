//! Writes and reads records over HTTP, with curl and raw sockets, and compares them with what Kafka clients
//! see.

mod schemas;

use std::io::Write;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Headers, Message};
use rdkafka::producer::{BaseRecord, Producer, ThreadedProducer};
use serde_json::{Value, json};
use vltava_metadata::security::AUTHORIZER;
use vltava_tests::harness::http::{Response, Stream, request};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, Need, RawClient, Shared, Suite, Tested, eventually, process,
    requests,
};

use crate::suite::BINARY;

const PARTITIONS: i32 = 4;
const DEADLINE: Duration = Duration::from_mins(1);
const JSON: (&str, &str) = ("content-type", "application/json");
const BINARY_V2: (&str, &str) = ("content-type", "application/vnd.kafka.binary.v2+json");

/// The listener, on a free port.
fn listening(options: BrokerOptions) -> BrokerOptions {
    options.argument("--http").argument("127.0.0.1:0")
}

pub(super) fn add(suite: &mut Suite) {
    let broker = Shared::new(4, || Broker::start(listening(BrokerOptions::new(BINARY))));
    suite.add_with(&broker, kafka_clients_see_the_same_records);
    suite.add_with(&broker, topics_are_described);
    suite.add_with(&broker, each_record_gets_a_result);
    suite.add_with(&broker, status_is_422_if_nothing_was_written);
    suite.add_with(&broker, stream_gets_responses_while_it_is_sent);
    suite.add_with(&broker, readers_wait_for_records);
    suite.add_with(&broker, same_request_writes_once);
    suite.add_with(&broker, foreign_hosts_and_origins_are_rejected);
    suite.add_with(&broker, malformed_requests_are_rejected);
    suite.add(records_of_other_nodes_are_read).takes(3, 50);
    suite.add(same_request_writes_once_after_sigkill).takes(3, 50);
    suite.add(same_request_writes_once_on_any_node).takes(3, 50);
    suite.add(status_is_429_before_the_body_if_memory_is_full).takes(3, 50);
    suite.add(schemas::registry_returns_the_expected_responses);
    suite.add(schemas::registry_returns_the_responses_of_confluents).needs(&[Need::Python]);
    suite.add(schemas::records_are_encoded_and_decoded_with_schemas);
    suite.add_with(&broker, curl_writes_and_reads).needs(&[Need::Program("curl", "curl")]);
}

fn topic(bootstrap: &str, partitions: i32) -> Tested<String> {
    requests::create_topic(&mut RawClient::connect(bootstrap)?, "http", partitions, &[])
}

fn post(broker: &Broker, path: &str, headers: &[(&str, &str)], body: &Value) -> Tested<Response> {
    request(broker.http()?, &format!("POST {path}"), headers, body.to_string())
}

fn get(broker: &Broker, path: &str) -> Tested<Response> {
    request(broker.http()?, &format!("GET {path}"), &[], "")
}

/// The offsets in a response without errors.
fn offsets(response: &Response) -> Tested<Vec<(i64, i64)>> {
    let response = response.json()?;
    let rows = response["offsets"].as_array().ok_or_else(|| format!("no offsets: {response}"))?;
    let row = |row: &Value| Some((row["partition"].as_i64()?, row["offset"].as_i64()?));
    let rows: Option<Vec<_>> = rows.iter().map(row).collect();
    Ok(rows.ok_or_else(|| format!("not all are written: {response}"))?)
}

fn end_offset(broker: &Broker, topic: &str, partition: i32) -> Tested<i64> {
    let page =
        get(broker, &format!("/topics/{topic}/partitions/{partition}/records?offset=latest"))?;
    Ok(page.json()?["high_watermark"].as_i64().ok_or("no high watermark")?)
}

/// Records go to the same partitions as with Kafka clients, and both sides can read each other's records
/// unchanged.
fn kafka_clients_see_the_same_records(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), PARTITIONS)?;
    let keys: Vec<String> = (0..20).map(|number| format!("key-{number}")).collect();
    let base64 = |text: &str| STANDARD.encode(text);
    let records: Vec<_> =
        keys.iter().map(|key| json!({ "key": base64(key), "value": base64("by HTTP") })).collect();
    let response =
        post(broker, &format!("/topics/{topic}"), &[BINARY_V2], &json!({ "records": records }))?;
    assert_eq!(response.header("content-type"), Some("application/vnd.kafka.v2+json"));
    let by_http: Vec<i64> =
        offsets(&response)?.into_iter().map(|(partition, _)| partition).collect();

    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap()).set("partitioner", "murmur2_random");
    let producer: ThreadedProducer<_> = config.create()?;
    for key in &keys {
        let record = BaseRecord::to(&topic).key(key).payload(r#"{"by":"Kafka"}"#);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    producer.flush(DEADLINE)?;

    let mut found = 0;
    for partition in 0..PARTITIONS {
        let page =
            get(broker, &format!("/topics/{topic}/partitions/{partition}/records"))?.json()?;
        for record in page["records"].as_array().ok_or("no records")? {
            assert_eq!(record["key"]["type"], "STRING");
            let key = record["key"]["data"].as_str().ok_or("no key")?;
            let place = keys.iter().position(|known| known == key).ok_or("another key")?;
            assert_eq!(by_http[place], i64::from(partition), "{key}");
            let value = &record["value"];
            let expected = [
                json!({ "type": "STRING", "data": "by HTTP" }),
                json!({ "type": "JSON", "data": { "by": "Kafka" } }),
            ];
            assert!(expected.contains(value), "{value}");
            found += 1;
        }
    }
    assert_eq!(found, 2 * keys.len());

    let line = format!("POST /v3/clusters/{}/topics/{topic}/records", cluster(broker)?);
    let record = json!({
        "partition_id": 3, "timestamp": "2026-01-02T03:04:05.678Z",
        "headers": [{ "name": "trace", "value": base64("7f") }, { "name": "none" }],
        "key": { "type": "STRING", "data": "k" }, "value": { "type": "JSON", "data": [1, 2.50] },
    });
    let response = request(broker.http()?, &line, &[JSON], record.to_string())?.json()?;
    assert_eq!(response["error_code"], 200, "{response}");
    let consumer: BaseConsumer =
        config.set("group.id", &topic).set("enable.auto.commit", "false").create()?;
    let mut from = rdkafka::TopicPartitionList::new();
    let offset = rdkafka::Offset::Offset(response["offset"].as_i64().ok_or("no offset")?);
    from.add_partition_offset(&topic, 3, offset)?;
    consumer.assign(&from)?;
    let record = consumer.poll(DEADLINE).ok_or("no record")??;
    assert_eq!((record.key(), record.payload()), (Some(&b"k"[..]), Some(&b"[1,2.5]"[..])));
    assert_eq!(record.timestamp().to_millis(), Some(1_767_323_045_678));
    let headers = record.headers().ok_or("no headers")?;
    let headers: Vec<_> = headers.iter().map(|header| (header.key, header.value)).collect();
    assert_eq!(headers, [("trace", Some(&b"7f"[..])), ("none", None)]);
    Ok(())
}

fn cluster(broker: &Broker) -> Tested<String> {
    let clusters = get(broker, "/v3/clusters")?.json()?;
    Ok(clusters["data"][0]["cluster_id"].as_str().ok_or("no cluster")?.to_owned())
}

/// The commands from the guide, unchanged.
fn curl_writes_and_reads(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 1)?;
    let url = format!("http://{}/topics/{topic}", broker.http()?);
    let run = |arguments: &[&str], input: &str| -> Tested<Value> {
        let mut command = process::isolated("curl");
        let command = command.arg("-sS").args(arguments);
        let output = process::succeed(command, input.as_bytes(), DEADLINE)?;
        Ok(serde_json::from_str(&output.stdout)?)
    };
    let record = r#"{"records":[{"key":"prague","value":{"bridges":18}}]}"#;
    let written = run(&[&url, "-H", "content-type: application/json", "-d", record], "")?;
    assert_eq!(written["offsets"][0]["offset"], 0, "{written}");
    let read = run(&[&format!("{url}/partitions/0/records?offset=0")], "")?;
    assert_eq!(read["records"][0]["value"]["data"]["bridges"], 18, "{read}");
    // Long enough for curl to send `Expect: 100-continue` before the body.
    let long = json!({ "records": vec![json!({ "value": "x".repeat(500_000) }); 4] }).to_string();
    let arguments = [&url, "-H", "content-type: application/json", "--data-binary", "@-"];
    let written = run(&arguments, &long)?;
    assert_eq!(written["offsets"][3]["offset"], 4);
    Ok(())
}

fn topics_are_described(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 2)?;
    let topics = get(broker, "/topics")?.json()?;
    assert!(topics.as_array().is_some_and(|topics| topics.contains(&json!(topic))), "{topics}");
    assert!(!topics.to_string().contains("__"), "{topics}");
    let described = get(broker, &format!("/topics/{topic}"))?.json()?;
    assert_eq!(described["configs"]["cleanup.policy"], "delete");
    let replicas = json!([{ "broker": 1, "leader": true, "in_sync": true }]);
    let partition = json!({ "partition": 1, "leader": 1, "replicas": replicas });
    assert_eq!(described["partitions"][1], partition);
    // Each documented path exists, with exactly the documented methods. The registry has its own tests.
    let openapi = get(broker, "/openapi.json")?.json()?;
    let paths = openapi["paths"].as_object().ok_or("no paths")?;
    for (path, methods) in paths.iter().filter(|it| !it.1.to_string().contains(r#"["registry"]"#)) {
        let real = path.replace("{topic}", &topic).replace("{partition}", "0");
        let real = real.replace("{cluster}", &cluster(broker)?);
        for method in ["get", "post", "put", "delete"] {
            let line = format!("{} {real}", method.to_uppercase());
            let status = request(broker.http()?, &line, &[JSON], "")?.status;
            assert_eq!(status != 405, methods[method].is_object(), "{line}: {status}");
            assert_ne!(status, 404, "{line}");
        }
    }
    Ok(())
}

fn each_record_gets_a_result(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 2)?;
    let too_long = "x".repeat(1_100_000);
    let records = json!({ "records": [
        { "value": 1, "partition": 0 },
        { "value": 2, "partition": 7 },
        { "value": too_long, "partition": 0 },
        { "value": 3, "partition": 0 },
    ] });
    let response = post(broker, &format!("/topics/{topic}"), &[JSON], &records)?.json()?;
    let codes: Vec<_> =
        (0..4).map(|place| response["offsets"][place]["error_code"].clone()).collect();
    assert_eq!(codes, [json!(null), json!(40_402), json!(50_002), json!(null)], "{response}");
    assert_eq!(response["offsets"][3]["offset"], 1, "{response}");
    Ok(())
}

/// A client that retries until it gets status 200 must not get it before something is written.
fn status_is_422_if_nothing_was_written(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "http", 1, &[("cleanup.policy", "compact")])?;
    let key = ("idempotency-key", "order-17");
    let cluster = cluster(broker)?;
    let records = r#"{"records":[{"value":"MQ=="},{"value":"Mg=="}]}"#;
    let v2 = format!("/topics/{topic}");
    let v3 = format!("/v3/clusters/{cluster}{v2}/records");
    for (path, headers, body) in [
        (&v2, &[JSON][..], records),
        (&v2, &[JSON, key], records),
        (&v2, &[BINARY_V2], records),
        (&v3, &[JSON], "{}{}"),
        (&v3, &[JSON, key], "{}"),
    ] {
        let response = request(broker.http()?, &format!("POST {path}"), headers, body)?;
        assert_eq!(response.status, 422, "{path} {headers:?}: {}", response.body);
        assert_eq!(response.header("retry-after"), None, "{path} {headers:?}");
        assert!(response.body.contains(r#""error_code":5000"#), "{}", response.body);
    }
    Ok(())
}

/// The client reads the response to one object before it sends the next one.
fn stream_gets_responses_while_it_is_sent(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 1)?;
    let line = format!("POST /v3/clusters/{}/topics/{topic}/records", cluster(broker)?);
    let mut stream =
        Stream::open(broker.http()?, &line, &[JSON, ("transfer-encoding", "chunked")])?;
    assert_eq!(stream.head()?.0, 200, "before anything was sent");
    for number in 0..5 {
        let object = json!({ "value": { "type": "JSON", "data": number } }).to_string();
        // The object may be split anywhere.
        let (first, second) = object.split_at(3 * number);
        if !first.is_empty() {
            stream.send(first)?;
        }
        stream.send(second)?;
        let response: Value = serde_json::from_str(&stream.piece()?)?;
        assert_eq!((&response["error_code"], &response["offset"]), (&json!(200), &json!(number)));
    }
    // Several objects at once, one of them invalid: none of the later ones is lost.
    stream.send(r#"{"value":{"type":"JSON","data":5}}{"valeu":1}{"partition_id":9} {}"#)?;
    let mut codes = Vec::new();
    while codes.len() < 4 {
        for line in stream.piece()?.lines() {
            codes.push(serde_json::from_str::<Value>(line)?["error_code"].clone());
        }
    }
    assert_eq!(codes, [200, 400, 40_402, 200]);
    stream.send("garbage")?;
    assert!(stream.piece()?.contains("expected an object"));
    assert_eq!(stream.piece()?, "", "nothing can be found behind it");
    assert_eq!(end_offset(broker, &topic, 0)?, 7);
    Ok(())
}

fn readers_wait_for_records(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 1)?;
    let path = format!("/topics/{topic}/partitions/0/records");
    assert_eq!(get(broker, &format!("{path}?offset=0"))?.json()?["next_offset"], 0);
    let waiting = Stream::open(broker.http()?, &format!("GET {path}?offset=0&wait_ms=60000"), &[])?;
    let records = json!({ "records": [{ "value": 0.10 }, { "value": null }, { "value": "c" }] });
    post(broker, &format!("/topics/{topic}"), &[JSON], &records)?;
    let page = waiting.response()?.json()?;
    assert_eq!(page["next_offset"], 3, "{page}");
    assert_eq!(page["records"][1]["value"], json!(null));
    let page = get(broker, &format!("{path}?offset=1&limit=1"))?.json()?;
    assert_eq!((&page["next_offset"], &page["high_watermark"]), (&json!(2), &json!(3)));
    let mut client = RawClient::connect(broker.bootstrap())?;
    delete_records(&mut client, &topic, 2)?;
    assert_eq!(get(broker, &format!("{path}?offset=1"))?.status, 410);
    assert_eq!(get(broker, &format!("{path}?offset=4"))?.status, 416);
    assert_eq!(get(broker, &path)?.json()?["records"][0]["offset"], 2);
    Ok(())
}

/// Every node can read a partition whose only replica is on another node, and wait for records there. That
/// node also checks the client's permission.
fn records_of_other_nodes_are_read() -> Tested {
    const NODES: usize = 3;
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, _| listening(options))?;
    let topic = requests::unique("http");
    let mut request = requests::create_topic_request(&topic, 1, &[]);
    request.topics[0].replication_factor = 1;
    RawClient::connect(&cluster.bootstrap())?.call(7, &request)?;
    requests::leaders(&cluster.bootstrap(), &topic, 1)?;
    let path = format!("/topics/{topic}/partitions/0/records");
    let wait = format!("GET {path}?offset=0&wait_ms=60000");
    let waiting = (1..=NODES).map(|node| Stream::open(cluster.node(node).http()?, &wait, &[]));
    let waiting = waiting.collect::<Tested<Vec<_>>>()?;
    let records = json!({ "records": [{ "key": "a", "value": 1 }, { "value": 2 }] });
    post(cluster.node(1), &format!("/topics/{topic}"), &[JSON], &records)?;
    for waiting in waiting {
        let page = waiting.response()?.json()?;
        assert_eq!(page["records"][0]["value"]["data"], 1, "{page}");
    }
    for node in 1..=NODES {
        let node = cluster.node(node);
        let page = get(node, &format!("{path}?offset=1"))?.json()?;
        assert_eq!((&page["next_offset"], &page["high_watermark"]), (&json!(2), &json!(2)));
        assert_eq!(get(node, &format!("{path}?offset=latest"))?.json()?["next_offset"], 2);
        assert_eq!(get(node, &format!("{path}?offset=3"))?.status, 416);
    }
    // Only the leader gets an authorizer, so no other node can deny the read.
    let leader = cluster.leader(&topic, 0)?;
    cluster.node(leader).next_options(|options| {
        options.set("authorizer.class.name", AUTHORIZER).set("audit.enable", "false")
    });
    cluster.node(leader).restart()?;
    let other = cluster.node(leader % NODES + 1);
    let denied = get(other, &format!("{path}?offset=0&wait_ms=30000"))?;
    let unknown = get(other, "/topics/unknown/partitions/0/records")?;
    assert_eq!((denied.status, denied.body), (404, unknown.body));
    Ok(())
}

fn delete_records(client: &mut RawClient, topic: &str, before: i64) -> Tested {
    use kafka_protocol::messages::delete_records_request::{
        DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
    };
    let partition = DeleteRecordsPartition::default().with_partition_index(0).with_offset(before);
    let topic = DeleteRecordsTopic::default()
        .with_name(requests::topic_name(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let response = client.call(2, &request)?;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    Ok(())
}

fn orders(value: i32) -> Value {
    let record = |number: i32| json!({ "key": number, "value": { "cents": value } });
    json!({ "records": (0..8).map(record).collect::<Vec<_>>() })
}

fn same_request_writes_once(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), PARTITIONS)?;
    let path = format!("/topics/{topic}");
    let key = ("idempotency-key", "order-17");
    let first = offsets(&post(broker, &path, &[JSON, key], &orders(100))?)?;
    assert_eq!(offsets(&post(broker, &path, &[JSON, key], &orders(100))?)?, first);
    let rejected = post(broker, &path, &[JSON, key], &orders(200))?;
    assert_eq!(rejected.status, 422, "{}", rejected.body);
    let other = offsets(&post(broker, &path, &[JSON, ("idempotency-key", "18")], &orders(100))?)?;
    assert_ne!(other, first);
    let written: i64 =
        (0..PARTITIONS).map(|index| end_offset(broker, &topic, index)).sum::<Tested<i64>>()?;
    assert_eq!(written, 16);
    // Records without a key go to the same partition, and a stream numbers its objects.
    let line = format!("POST /v3/clusters/{}/topics/{topic}/records", cluster(broker)?);
    let objects = r#"{"value":{"type":"JSON","data":1}}{"value":{"type":"JSON","data":1}}"#;
    let write = || request(broker.http()?, &line, &[JSON, key], objects);
    let (first, again) = (write()?.body, write()?.body);
    assert_eq!(first, again);
    assert_eq!(first.matches(r#""error_code":200"#).count(), 2, "{first}");
    Ok(())
}

fn same_request_writes_once_after_sigkill() -> Tested {
    let mut broker = Broker::start(listening(BrokerOptions::new(BINARY)))?;
    let topic = topic(broker.bootstrap(), PARTITIONS)?;
    let path = format!("/topics/{topic}");
    let key = ("idempotency-key", "order-17");
    let first = offsets(&post(&broker, &path, &[JSON, key], &orders(100))?)?;
    broker.kill9()?;
    broker.restart()?;
    assert_eq!(offsets(&post(&broker, &path, &[JSON, key], &orders(100))?)?, first);
    assert_eq!(post(&broker, &path, &[JSON, key], &orders(1))?.status, 422);
    Ok(())
}

fn same_request_writes_once_on_any_node() -> Tested {
    let mut cluster = Cluster::start_with(BINARY, 3, |options, _| listening(options))?;
    let topic = topic(&cluster.bootstrap(), PARTITIONS)?;
    let path = format!("/topics/{topic}");
    let key = ("idempotency-key", "order-17");
    let first = offsets(&post(cluster.node(1), &path, &[JSON, key], &orders(100))?)?;
    for node in [2, 3] {
        assert_eq!(offsets(&post(cluster.node(node), &path, &[JSON, key], &orders(100))?)?, first);
        assert_eq!(post(cluster.node(node), &path, &[JSON, key], &orders(1))?.status, 422);
    }
    // The next leader knows it, too, and clients find that leader.
    let leader = cluster.leader(&topic, 0)?;
    cluster.node(leader).kill9()?;
    let other = leader % 3 + 1;
    assert_eq!(offsets(&post(cluster.node(other), &path, &[JSON, key], &orders(100))?)?, first);
    let page = format!("{path}/partitions/{}/records?wait_ms=30000", first[0].0);
    let read = get(cluster.node(other), &page)?.json()?;
    assert_eq!(read["records"][0]["value"]["data"]["cents"], 100, "{read}");
    assert_eq!(
        get(cluster.node(other), &format!("{path}/partitions/0/records?offset=99"))?.status,
        416
    );
    // A single remaining replica returns what it has, and does not claim that there is nothing more.
    let third = 6 - leader - other;
    cluster.node(third).kill9()?;
    eventually("the last replica has no leader", || {
        let end = format!("{path}/partitions/{}/records?offset=latest", first[0].0);
        Ok(get(cluster.node(other), &end)?.json()?["error_code"] == 40_404)
    })?;
    let read = get(cluster.node(other), &page)?.json()?;
    assert_eq!(read["records"][0]["value"]["data"]["cents"], 100, "{read}");
    Ok(())
}

fn foreign_hosts_and_origins_are_rejected(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 1)?;
    let line = format!("POST /topics/{topic}");
    let body = orders(1).to_string();
    let own = format!("http://{}", broker.http()?);
    for (headers, status) in [
        (&[JSON, ("origin", "http://evil.example")][..], 403),
        (&[JSON, ("origin", "null")], 403),
        (&[JSON, ("host", "evil.example")], 403),
        (&[("content-type", "text/plain")], 415),
        (&[("content-type", "application/x-www-form-urlencoded")], 415),
        (&[("content-type", "application/vnd.kafka.xml.v2+json")], 415),
        (&[], 415),
        (&[JSON, ("origin", &own)], 200),
        (&[("content-type", "application/json; charset=utf-8")], 200),
    ] {
        let response = request(broker.http()?, &line, headers, &body)?;
        assert_eq!(response.status, status, "{headers:?}: {}", response.body);
        assert_eq!(response.header("access-control-allow-origin"), None);
    }
    let headers = [("origin", "http://evil.example"), ("access-control-request-method", "POST")];
    let preflight = request(broker.http()?, &format!("OPTIONS /topics/{topic}"), &headers, "")?;
    assert_eq!(preflight.status, 403);
    assert_eq!(end_offset(broker, &topic, 0)?, 16);
    Ok(())
}

fn malformed_requests_are_rejected(broker: &Broker) -> Tested {
    let topic = topic(broker.bootstrap(), 1)?;
    let path = format!("/topics/{topic}");
    let http = broker.http()?;
    let deep = format!(r#"{{"records":[{{"value":{}"#, "[".repeat(1_000_000));
    let many = format!(r#"{{"records":[{}{{}}]}}"#, "{},".repeat(200_000));
    for (path, body, status, code) in [
        (path.as_str(), "", 400, 400),
        (&path, "{\"records\":[{\"value\":", 400, 400),
        (&path, "{\"records\":[{\"value\":\"\u{0}\"}]}", 400, 400),
        (&path, &deep, 400, 400),
        (&path, &many, 422, 422),
        (&path, r#"{"records":[]}"#, 422, 422),
        (&path, r#"{"records":{"value":1}}"#, 422, 422),
        (&path, r#"{"records":[{"value":1}],"value_schema":"{}"}"#, 422, 42_205),
        ("/topics/no-such-topic", r#"{"records":[{"value":1}]}"#, 404, 40_401),
        ("/topics/__consumer_offsets", r#"{"records":[{"value":1}]}"#, 404, 40_401),
        ("/topics/%2e%2e%2fetc", r#"{"records":[{"value":1}]}"#, 404, 40_401),
        (&format!("{path}/partitions/5"), r#"{"records":[{"value":1}]}"#, 404, 40_402),
        (&format!("{path}/partitions/-1"), r#"{"records":[{"value":1}]}"#, 404, 40_402),
        ("/v3/clusters/another/topics/x/records", "{}", 404, 404),
        ("/nowhere", "{}", 404, 404),
    ] {
        let response = request(http, &format!("POST {path}"), &[JSON], body)?;
        let shown = body.chars().take(50).collect::<String>();
        assert_eq!(response.status, status, "{path} {shown}: {}", response.body);
        assert_eq!(response.json()?["error_code"], code, "{path} {shown}: {}", response.body);
    }
    let announced = [JSON, ("content-length", "99999999999")];
    assert_eq!(Stream::open(http, &format!("POST {path}"), &announced)?.response()?.status, 413);
    let long = "x".repeat(300_000);
    assert_eq!(Stream::open(http, "GET /topics", &[("x", &long)])?.response()?.status, 431);
    for bytes in [&b"\0\0\0\x1f\0\x12\0\x04"[..], b"GET / HTTP/9.9\r\n\r\n", b"\xff\xfe\r\n\r\n"] {
        let mut socket = std::net::TcpStream::connect(http)?;
        socket.write_all(bytes)?;
        socket.shutdown(std::net::Shutdown::Write)?;
        let mut response = Vec::new();
        // It is rejected, or the connection is closed.
        let _ = std::io::Read::read_to_end(&mut socket, &mut response);
        assert!(!response.starts_with(b"HTTP/1.1 2"), "{}", String::from_utf8_lossy(&response));
    }
    assert_eq!(end_offset(broker, &topic, 0)?, 0);
    Ok(())
}

/// Endless bodies use all memory for requests: new clients get an error before they send theirs.
fn status_is_429_before_the_body_if_memory_is_full() -> Tested {
    const BODY_BYTES: usize = 16_000_000;
    // The bodies get 128 MiB of this.
    let options = BrokerOptions::new(BINARY).set("memory.bytes", "2147483648");
    let broker = Broker::start(listening(options))?;
    let topic = topic(broker.bootstrap(), 1)?;
    let line = format!("POST /topics/{topic}");
    let length = (BODY_BYTES + 1).to_string();
    let mut greedy = Vec::new();
    for _ in 0..8 {
        let headers = [JSON, ("content-length", length.as_str())];
        let mut stream = Stream::open(broker.http()?, &line, &headers)?;
        stream.writer.write_all(&vec![b' '; BODY_BYTES])?;
        greedy.push(stream);
    }
    // The last data may still be in transit. The server times out if a body does not arrive.
    let headers = [JSON, ("content-length", "12000000")];
    eventually("a new client is rejected", || {
        let mut stream = Stream::open(broker.http()?, &line, &headers)?;
        stream.writer.shutdown(std::net::Shutdown::Write)?;
        let Ok((status, headers)) = stream.head() else { return Ok(false) };
        let is_reported = headers.contains(&("retry-after".to_owned(), "1".to_owned()));
        Ok(status == 429 && is_reported)
    })?;
    drop(greedy);
    let path = format!("/topics/{topic}");
    eventually("a new client is served", || {
        let records = json!({ "records": [{ "value": "x".repeat(1_000_000) }] });
        Ok(post(&broker, &path, &[JSON], &records)?.status == 200)
    })
}
