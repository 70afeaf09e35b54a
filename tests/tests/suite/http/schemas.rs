//! The API of the schema registry, and records with schemas.

use std::process::Command;

use serde_json::{Value, json};
use vltava_tests::harness::http::request;
use vltava_tests::harness::{Broker, BrokerOptions, Tested, paths, process, toolchain};

use super::{DEADLINE, JSON, cluster, get, listening, offsets, post, topic};
use crate::suite::BINARY;

const REGISTRY_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// The text of an Avro record with these fields.
fn record(fields: &Value) -> String {
    json!({ "name": "R", "type": "record", "fields": fields }).to_string()
}

/// Sends the requests of `registry.txt` to the listener that has only the registry. The expected responses
/// are written by hand; they were not recorded from Confluent's registry.
pub(super) fn registry_returns_the_expected_responses() -> Tested {
    let options = BrokerOptions::new(BINARY).argument("--registry").argument("127.0.0.1:0");
    let broker = Broker::start(options)?;
    let address = broker.listener("registry")?;
    let schema = |fields| json!({ "schema": record(&fields) }).to_string();
    let mut lines =
        include_str!("registry.txt").lines().filter(|it| it.starts_with(char::is_alphanumeric));
    while let Some((sent, expected)) = lines.next().zip(lines.next()) {
        let sent = sent
            .replace("$FIRST", &schema(json!([])))
            .replace("$SECOND", &schema(json!([{ "name": "n", "type": "int", "default": 0 }])))
            .replace("$REQUIRED", &schema(json!([{ "name": "m", "type": "int" }])));
        let (line, body) = sent.split_at(sent.find('{').unwrap_or(sent.len()));
        let response = request(address, line.trim(), &[("content-type", REGISTRY_TYPE)], body)?;
        let got = format!("{} {}", response.status, response.body);
        let is_prefix = expected.strip_suffix('…').is_some_and(|prefix| got.starts_with(prefix));
        assert!(is_prefix || got == expected, "{sent}\nexpected {expected}\n     got {got}");
        assert_eq!(response.header("content-type"), Some(REGISTRY_TYPE), "{sent}");
    }
    let lenient = [("confluent-accept-unknown-properties", "true")];
    let first = schema(json!([]));
    let registered = request(address, "POST /subjects/e/versions", &lenient, &first)?.json()?;
    let guid = registered["guid"].as_str().ok_or("no GUID")?;
    assert!(registered["version"] == 1 && registered["ts"].is_i64(), "{registered}");
    let found = request(address, &format!("GET /schemas/guids/{guid}"), &[], "")?.json()?;
    assert_eq!(found["schema"], registered["schema"]);
    let ids = request(address, &format!("GET /schemas/guids/{guid}/ids"), &[], "")?.json()?;
    assert_eq!(ids, json!([{ "context": ".", "id": 1 }]));
    let required = schema(json!([{ "name": "m", "type": "int" }]));
    let rejected = request(address, "POST /subjects/e/versions", &[], &required)?.json()?;
    let details = r#"; {oldSchemaVersion: 1}; {oldSchema: '{"type":"record","name":"R","fields":[]}'}; {validateFields: 'false', compatibility: 'BACKWARD'}]"#;
    assert!(rejected["message"].as_str().is_some_and(|it| it.ends_with(details)), "{rejected}");
    let large = json!({ "schema": " ".repeat(1 << 20) + "\"int\"" }).to_string();
    for (line, header, body, code) in [
        ("POST /subjects/e/versions", ("content-type", "text/plain"), first.as_str(), 415),
        ("POST /subjects/e/versions", JSON, &large, 42_209),
        ("GET /subjects", ("accept", "text/html"), "", 406),
        ("GET /subjects", ("authorization", "none"), "", 401),
        ("GET /topics", JSON, "", 404),
    ] {
        assert_eq!(request(address, line, &[header], body)?.json()?["error_code"], code, "{line}");
    }
    Ok(())
}

/// Repeats random requests whose responses were recorded from Confluent's Schema Registry 8.3.1.
pub(super) fn registry_returns_the_responses_of_confluents() -> Tested {
    let options = BrokerOptions::new(BINARY).argument("--registry").argument("127.0.0.1:0");
    let broker = Broker::start(options)?;
    let url = format!("http://{}", broker.listener("registry")?);
    let mut command = Command::new(toolchain::python()?);
    command.current_dir(paths::tests_crate());
    command.args(["clients/registry", "compare", &url, "clients/registry/confluent-8.3.1.jsonl"]);
    process::succeed(&mut command, b"", DEADLINE)?;
    Ok(())
}

pub(super) fn records_are_encoded_and_decoded_with_schemas() -> Tested {
    let broker = Broker::start(listening(BrokerOptions::new(BINARY)))?;
    let topic = topic(broker.bootstrap(), 1)?;
    let path = format!("/topics/{topic}");
    let subject = format!("{topic}-value");
    let avro = ("content-type", "application/vnd.kafka.avro.v2+json");
    let text = record(&json!([{ "name": "n", "type": ["null", "int"] }]));
    let one = |value: Value| json!({ "records": [{ "value": value }] });

    // Before the topic has a schema.
    assert_eq!(post(&broker, &path, &[avro], &one(json!(0)))?.json()?["error_code"], 42_202);
    offsets(&post(&broker, &path, &[JSON], &one(json!({ "n": 0 })))?)?;

    let records = json!([{ "value": { "n": { "int": 1 } } }, { "value": { "m": 1 } }, {}]);
    let body = json!({ "value_schema": text, "records": records });
    let written = post(&broker, &path, &[avro], &body)?.json()?;
    assert_eq!((&written["key_schema_id"], &written["value_schema_id"]), (&json!(null), &json!(1)));
    let codes = [0, 1, 2].map(|index| written["offsets"][index]["error_code"].as_i64());
    assert_eq!(codes, [None, Some(42_203), None], "{written}");
    offsets(&post(&broker, &path, &[JSON], &one(json!({ "n": 3 })))?)?;
    for (content_type, body, code) in [
        ("avro", json!({ "value_schema_id": "9", "records": [{ "value": 1 }] }), 42_205),
        ("avro", json!({ "value_schema": "\"int\"", "records": [{ "value": 1 }] }), 42_205),
        ("avro", json!({ "records": [{ "key": 1 }] }), 42_201),
        ("protobuf", json!({ "value_schema_id": 1, "records": [{ "value": {} }] }), 42_205),
        ("binary", json!({ "value_schema_id": 1, "records": [{ "value": "" }] }), 42_205),
    ] {
        let content_type = format!("application/vnd.kafka.{content_type}.v2+json");
        let rejected = post(&broker, &path, &[("content-type", &content_type)], &body)?.json()?;
        assert_eq!(rejected["error_code"], code, "{body}: {rejected}");
    }

    let proto = "syntax = \"proto3\"; message A {} message B { string s = 1; }";
    let objects = [
        json!({ "value": { "data": { "n": 4 } } }),
        json!({ "value": { "schema_version": 2, "data": { "n": 0 } } }),
        json!({
            "key": { "type": "JSONSCHEMA", "schema": r#"{"type":"string"}"#, "data": "k" },
            "value": {
                "type": "PROTOBUF", "schema": proto, "schema_message": "B",
                "subject_name_strategy": "TOPIC_RECORD_NAME", "data": { "s": "five" },
            },
        }),
        // An id without a schema.
        json!({ "value": { "type": "BINARY", "data": "AAAAAAn/" } }),
    ];
    let line = format!("POST /v3/clusters/{}{path}/records", cluster(&broker)?);
    let lines = request(broker.http()?, &line, &[JSON], objects.map(|it| it.to_string()).concat())?;
    let lines: Vec<Value> = lines.body.lines().map(str::parse).collect::<Result<_, _>>()?;
    let codes: Vec<_> = lines.iter().map(|line| line["error_code"].as_i64()).collect();
    assert_eq!(codes, [200, 42_205, 200, 200].map(Some), "{lines:?}");
    let decoded = |format, subject: &str, id, (name, value): (&str, Value)| {
        json!({
            "type": format, "subject": subject, "schema_version": 1, "schema_id": id, name: value,
        })
    };
    assert_eq!(lines[0]["value"], decoded("AVRO", &subject, 1, ("size", json!(7))));

    let page = get(&broker, &format!("{path}/partitions/0/records"))?.json()?;
    let with = |n: i32| {
        let mut value = decoded("AVRO", &subject, 1, ("data", json!({ "n": n })));
        value["schema_branches"] = json!({ "/n": "int" });
        value
    };
    let unknown = "names the schema 9, which the registry does not have or does not show to you";
    let mut second_message =
        decoded("PROTOBUF", &format!("{topic}-B"), 3, ("data", json!({ "s": "five" })));
    second_message["schema_message"] = json!("B");
    let expected = [
        json!({ "type": "JSON", "data": { "n": 0 } }),
        with(1),
        json!(null),
        with(3),
        with(4),
        second_message,
        json!({ "type": "BINARY", "data": "AAAAAAn/", "schema_error": unknown }),
    ];
    let records = page["records"].as_array().ok_or("no records")?;
    assert_eq!(records.iter().map(|it| it["value"].clone()).collect::<Vec<_>>(), expected);
    let key = decoded("JSONSCHEMA", &format!("{topic}-key"), 2, ("data", json!("k")));
    assert_eq!(records[5]["key"], key);
    let raw = get(&broker, &format!("{path}/partitions/0/records?offset=1&raw=true"))?.json()?;
    assert_eq!(raw["records"][0]["value"]["data"], "\0\0\0\0\u{1}\u{2}\u{2}");
    Ok(())
}
