//! Validation of schemas at the broker, on every way into a topic, and the findings about schemas.

use std::io::Write;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};
use vltava_schemas::wire::{self, Guid};
use vltava_tests::harness::batch::codec;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Suite, Tested, eventually, http, load,
    now_ms, reader, requests, until,
};

use crate::suite::BINARY;

const VALUES: &str = "confluent.value.schema.validation";
const STRATEGY: &str = "confluent.value.subject.name.strategy";
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const NOT_ENOUGH_REPLICAS: i16 = 19;
const INVALID_RECORD: i16 = 87;
const TIMEOUT: Duration = Duration::from_mins(1);

/// Schemas of a record `shop.Order` with a text `id`, each with a valid payload and an invalid one.
const FORMATS: [(&str, &str, &[u8], &[u8]); 3] = [
    (
        "AVRO",
        r#"{"type":"record","name":"shop.Order","fields":[{"name":"id","type":"string"}]}"#,
        b"\x02a",
        b"\x04a",
    ),
    (
        "JSON",
        r#"{"title":"shop.Order","type":"object","properties":{"id":{"type":"string"}}}"#,
        br#"{"id":"a"}"#,
        br#"{"id":7}"#,
    ),
    (
        "PROTOBUF",
        r#"syntax = "proto3"; package shop; message Order { string id = 1; }"#,
        b"\0\x0a\x01a",
        b"\0\x0a\x02a",
    ),
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(records_are_checked_and_rejections_reported);
    suite.add(every_write_path_is_checked_on_any_node).takes(12, 50);
}

fn with_registry(options: BrokerOptions) -> BrokerOptions {
    options.argument("--http").argument("127.0.0.1:0")
}

/// Sends a request to the registry until it is available.
fn ask(broker: &Broker, line: &str, body: &Value) -> Tested<Value> {
    let headers = [("confluent-accept-unknown-properties", "true")];
    let response = until(line, || {
        let response = http::request(broker.http()?, line, &headers, body.to_string())?;
        Ok(Some(response).filter(|it| it.status < 500))
    })?;
    assert_eq!(response.status, 200, "{line}: {}", response.body);
    response.json()
}

fn register(broker: &Broker, subject: &str, format: &str, schema: &str) -> Tested<(u32, Guid)> {
    let body = json!({ "schemaType": format, "schema": schema });
    let response = ask(broker, &format!("POST /subjects/{subject}/versions"), &body)?;
    let id = response["id"].as_u64().ok_or("no id")?;
    Ok((id.try_into()?, response["guid"].as_str().ok_or("no GUID")?.parse()?))
}

/// Registers the Avro schema of an order with this `doc`, and returns its id.
fn register_avro(broker: &Broker, subject: &str, doc: &str) -> Tested<u32> {
    let schema = FORMATS[0].1.replacen('{', &format!(r#"{{"doc":"{doc}","#), 1);
    Ok(register(broker, subject, "AVRO", &schema)?.0)
}

fn framed(id: u32, payload: &[u8]) -> Vec<u8> {
    [&wire::prefix(id), payload].concat()
}

/// A batch with a null value, and then this one.
fn batch(value: &[u8]) -> RawBatch {
    let mut batch = RawBatch::of(2, now_ms());
    (batch.records[0].value, batch.records[1].value) = (None, Some(value.to_vec()));
    batch
}

fn compressed(batch: RawBatch) -> Tested<RawBatch> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&batch.encoded_records())?;
    Ok(RawBatch { attributes: codec::GZIP, payload: Some(encoder.finish()?), ..batch })
}

/// A topic with one partition, and a connection to its leader.
struct Topic {
    name: String,
    bootstrap: String,
    leader: RawClient,
}

impl Topic {
    fn create(broker: &Broker, configs: &[(&str, &str)]) -> Tested<Self> {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let name = requests::create_topic(&mut client, "orders", 1, configs)?;
        Self::connect(broker.bootstrap().to_owned(), name)
    }

    fn connect(bootstrap: String, name: String) -> Tested<Self> {
        Ok(Self { leader: requests::leader(&bootstrap, &name, 0)?, name, bootstrap })
    }

    fn subject(&self) -> String {
        format!("{}-value", self.name)
    }

    /// Retries as a producer does: on a slow machine, the registry may respond late, or a leader change.
    fn produce(&mut self, batch: &RawBatch) -> Tested<PartitionProduceResponse> {
        until("a final response", || {
            let response = requests::produce(&mut self.leader, &self.name, batch.encode())?;
            if response.error_code == NOT_LEADER_OR_FOLLOWER {
                self.leader = requests::leader(&self.bootstrap, &self.name, 0)?;
                return Ok(None);
            }
            Ok(Some(response).filter(|it| it.error_code != NOT_ENOUGH_REPLICAS))
        })
    }

    fn accepts(&mut self, batch: &RawBatch) -> Tested {
        let response = self.produce(batch)?;
        assert_eq!((response.error_code, response.error_message), (0, None));
        Ok(())
    }

    /// Checks that the last record is rejected, with a sentence that contains `expected`.
    fn rejects(&mut self, batch: &RawBatch, expected: &str) -> Tested {
        let response = self.produce(batch)?;
        let message = response.error_message.as_deref().unwrap_or_default();
        assert!(
            response.error_code == INVALID_RECORD && message.contains(expected),
            "{response:?}"
        );
        let indexes: Vec<_> = response.record_errors.iter().map(|it| it.batch_index).collect();
        assert_eq!(indexes, [1]);
        Ok(())
    }
}

fn records_are_checked_and_rejections_reported() -> Tested {
    let broker = Broker::start(with_registry(BrokerOptions::new(BINARY)))?;
    let mut topic = Topic::create(&broker, &[(VALUES, "true")])?;
    topic.rejects(&batch(&framed(1, b"")), "has the schema 1, which is not registered")?;
    payloads_of_all_formats(&broker)?;
    keys_and_strategies(&broker)?;
    let id = register_avro(&broker, &topic.subject(), "")?;
    topic.accepts(&batch(&framed(id, b"only the id counts")))?;
    ask(&broker, &format!("DELETE /subjects/{}", topic.subject()), &Value::Null)?;
    topic.accepts(&batch(&framed(id, b"")))?;
    let sentence = format!(
        "record 1 of a batch for {}: the value begins with 0x7b, not with a schema id; does the producer \
         write JSON without a schema registry?",
        topic.name
    );
    topic.rejects(&batch(b"{}"), &sentence)?;
    let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    let rejections = format!("vltava_topic_schema_refusals_total{{topic=\"{}\"}} 2\n", topic.name);
    assert!(metrics.contains(&rejections), "{metrics}");
    findings(&broker, &sentence)
}

fn payloads_of_all_formats(broker: &Broker) -> Tested {
    for (format, schema, valid, invalid) in FORMATS {
        let mut topic = Topic::create(broker, &[(VALUES, "full")])?;
        let (id, guid) = register(broker, &topic.subject(), format, schema)?;
        // In Protobuf, the header also has the message indexes.
        let indexes = usize::from(format == "PROTOBUF");
        let with_header = |payload: &[u8]| {
            let mut batch = batch(&payload[indexes..]);
            let header = [&[1], &guid.as_bytes()[..], &payload[..indexes]].concat();
            batch.records[1].headers.push((wire::VALUE_HEADER.to_owned(), Some(header)));
            batch
        };
        topic.accepts(&batch(&framed(id, valid)))?;
        topic.accepts(&compressed(with_header(valid))?)?;
        topic.rejects(&with_header(invalid), &format!("does not match its schema {guid}"))?;
        let mismatch = format!("the value does not match its schema {id}: field ");
        topic.rejects(&compressed(batch(&framed(id, invalid)))?, &mismatch)?;
    }
    Ok(())
}

fn keys_and_strategies(broker: &Broker) -> Tested {
    let by_record = (STRATEGY, "io.confluent.kafka.serializers.subject.RecordNameStrategy");
    let mut topic = Topic::create(broker, &[(VALUES, "true"), by_record])?;
    let id = register_avro(broker, &topic.subject(), "by record")?;
    topic.rejects(&batch(&framed(id, b"")), "under the subject shop.Order")?;
    register_avro(broker, "shop.Order", "by record")?;
    topic.accepts(&batch(&framed(id, b"")))?;

    let configs = [
        ("confluent.key.schema.validation", "true"),
        ("confluent.key.subject.name.strategy", "TopicRecordNameStrategy"),
    ];
    let mut topic = Topic::create(broker, &configs)?;
    let mut keyed = batch(b"any value");
    (keyed.records[0].key, keyed.records[1].key) = (None, Some(framed(id, b"")));
    let subject = format!("{}-shop.Order", topic.name);
    topic.rejects(&keyed, &format!("the key has the schema {id}, which is not registered"))?;
    register_avro(broker, &subject, "by record")?;
    topic.accepts(&keyed)
}

/// `rejection` is the sentence about the client's last batch.
fn findings(broker: &Broker, rejection: &str) -> Tested {
    let deleted = register_avro(broker, "gone", "deleted")?;
    for query in ["", "?permanent=true"] {
        ask(broker, &format!("DELETE /subjects/gone{query}"), &Value::Null)?;
    }
    let mut orphaned = Topic::create(broker, &[])?;
    orphaned.accepts(&batch(&framed(deleted, b"\x02a")))?;
    for version in 0..10 {
        register_avro(broker, "busy", &version.to_string())?;
    }
    for unit in ["millis", "micros"] {
        let schema = format!(r#"{{"type":"long","logicalType":"timestamp-{unit}"}}"#);
        register(broker, "times", "AVRO", &schema)?;
    }
    let mut missing = vec![
        ("RecordsRefused", rejection.to_owned()),
        ("RecordsWithoutSchema", format!("The schema `{deleted}` was deleted")),
        ("SubjectChurning", "`busy` got 10 new versions".to_owned()),
        ("SchemaMeaningChanged", "Version 2 of subject `times`".to_owned()),
    ];
    let reported = eventually("the findings", || {
        let page =
            http::request(broker.admin(), "GET /console/api/overview?all=true", &[], "")?.json()?;
        for found in page["findings"].as_array().ok_or("no findings")? {
            missing
                .retain(|(rule, text)| found["rule"] != *rule || !found.to_string().contains(text));
        }
        Ok(missing.is_empty())
    });
    reported.map_err(|_| format!("not reported: {missing:?}").into())
}

fn every_write_path_is_checked_on_any_node() -> Tested {
    let mut cluster = Cluster::start_with(BINARY, 3, |options, _| with_registry(options))?;
    let mut topic = Topic::create(cluster.node(1), &[(VALUES, "full")])?;
    let mut id = 0;
    for node in 1..=3 {
        // The next id is rejected first, so that a cached rejection would show.
        topic.rejects(&batch(&framed(id + 1, b"\x02a")), "which is not registered")?;
        id = register_avro(cluster.node(node), &topic.subject(), &node.to_string())?;
        topic.accepts(&batch(&framed(id, b"\x02a")))?;
        over_http(cluster.node(node), &topic.name)?;
    }
    in_transactions(&cluster, &topic.name, id)?;
    from_a_pipeline(&mut cluster)?;
    without_registry(&mut cluster)
}

/// The sentence reaches the client, whichever node leads the partition.
fn over_http(broker: &Broker, topic: &str) -> Tested {
    let headers = [("content-type", "application/vnd.kafka.binary.v2+json")];
    let line = format!("POST /topics/{topic}");
    let body = r#"{"records":[{"value":"e30="}]}"#;
    let response = until("the node knows the leader", || {
        let response = http::request(broker.http()?, &line, &headers, body)?;
        Ok(Some(response).filter(|it| ![404, 503].contains(&it.status)))
    })?;
    assert!(response.body.contains("the value begins with 0x7b"), "{response:?}");
    Ok(())
}

/// A rejected record fails its transaction, and the next one succeeds.
fn in_transactions(cluster: &Cluster, topic: &str, id: u32) -> Tested {
    let mut config = load::producer_config(&cluster.bootstrap());
    config.set("transactional.id", "validated").set("message.timeout.ms", "60000");
    let transact = |payload: &[u8]| -> Tested<Option<RDKafkaErrorCode>> {
        // After a rejected batch, librdkafka continues with a gap in its sequence.
        let producer: BaseProducer = config.create()?;
        producer.init_transactions(TIMEOUT)?;
        producer.begin_transaction()?;
        let value = framed(id, payload);
        producer
            .send(BaseRecord::<(), _>::to(topic).payload(&value))
            .map_err(|(error, _)| error)?;
        let failure = producer.commit_transaction(TIMEOUT).err();
        if failure.is_some() {
            producer.abort_transaction(TIMEOUT)?;
        }
        Ok(failure.and_then(|error| error.rdkafka_error_code()))
    };
    assert!(transact(b"\x04b")?.is_some());
    assert_eq!(transact(b"\x02b")?, None);
    // The commit returns before its marker is written.
    let values = until("the committed record", || {
        let records = reader::read_topic(&cluster.bootstrap(), topic, 1)?.concat();
        let values = records.into_iter().filter_map(|record| record.value);
        let values: Vec<_> = values.filter(|value| value.ends_with(b"b")).collect();
        Ok(Some(values).filter(|values| !values.is_empty()))
    })?;
    assert_eq!(values, [framed(id, b"\x02b")]);
    Ok(())
}

/// An output with a schema is accepted. One without stops its pipeline, which says why.
fn from_a_pipeline(cluster: &mut Cluster) -> Tested {
    let mut input = Topic::create(cluster.node(1), &[])?;
    input.accepts(&RawBatch::of_value(r#"{"id":"a"}"#, now_ms()))?;
    let typed = Topic::create(cluster.node(1), &[(VALUES, "full")])?;
    let untyped = Topic::create(cluster.node(1), &[(VALUES, "true")])?;
    let id = register_avro(cluster.node(1), &typed.subject(), "output")?;
    let sql = Sql::at(cluster.node(1).admin());
    let input = &input.name;
    for (pipeline, Topic { name, .. }) in [("typed", &typed), ("untyped", &untyped)] {
        sql.run(&format!(
            r#"CREATE PIPELINE {pipeline} AS INSERT INTO "{name}" SELECT id FROM "{input}""#
        ))?;
    }
    let output = until("the output", || {
        Ok(reader::read_topic(&cluster.bootstrap(), &typed.name, 1)?.concat().pop())
    })?;
    assert_eq!(output.value, Some(framed(id, b"\x02a")));
    eventually("the pipeline stops with the reason", || {
        Ok(sql.report("untyped")?.to_string().contains("the value begins with 0x7b"))
    })
}

/// While the registry has no leader, known schemas are accepted, and no other one is rejected for good.
fn without_registry(cluster: &mut Cluster) -> Tested {
    cluster.await_in_sync("_schemas", 3)?;
    let mut request = requests::create_topic_request("alone", 1, &[(VALUES, "true")]);
    request.topics[0].replication_factor = 1;
    RawClient::connect(&cluster.bootstrap())?.call(7, &request)?;
    let mut topic = Topic::connect(cluster.bootstrap(), "alone".to_owned())?;
    let survivor = cluster.leader("alone", 0)?;
    let known = register_avro(cluster.node(survivor), "alone-value", "known")?;
    topic.accepts(&batch(&framed(known, b"")))?;
    let others: Vec<_> = (1..=3).filter(|node| *node != survivor).collect();
    others.iter().try_for_each(|node| cluster.node(*node).kill9())?;
    let unknown = batch(&framed(known + 1, b""));
    // A leader notices only after a moment that it has lost its followers.
    let deferred = until("the registry has no leader", || {
        let response = requests::produce(&mut topic.leader, "alone", unknown.encode())?;
        Ok(Some(response).filter(|it| it.error_code != INVALID_RECORD))
    })?;
    let message = deferred.error_message.as_deref().unwrap_or_default();
    assert!(
        deferred.error_code == NOT_ENOUGH_REPLICAS && message.contains("registry"),
        "{deferred:?}"
    );
    topic.accepts(&batch(&framed(known, b"")))?;
    cluster.restart(&others)?;
    topic.rejects(&unknown, "which is not registered")
}
