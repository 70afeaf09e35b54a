//! `schema`, and records with schemas in `produce`, `consume`, `find` and the console.

mod migration;
mod readers;

use kafka_protocol::messages::DescribeClusterRequest;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_protocol::messages::extensions::REGISTRY_TAG;
use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Suite, Tested, http};

use super::commands::on;
use super::run;
use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite) {
    suite.add(subject_is_registered_changed_and_deleted).takes(2, 30);
    suite.add(records_are_encoded_and_decoded).takes(2, 30);
    suite.add(migration::import_copies_all_or_nothing).takes(2, 30);
    suite.add(migration::registry_migrates_in_with_the_mirror_and_back).takes(5, 40);
    suite.add(random_values_survive_produce_and_consume).takes(5, 40);
    suite.add(readers::sql_shows_what_consume_http_and_the_console_show).takes(4, 50);
}

/// The same fields in each format.
const FORMATS: [(&str, &str); 3] = [
    (
        "avro",
        r#"{"type":"record","name":"Order","fields":[{"name":"zip","type":"string"},
           {"name":"cents","type":"int"},{"name":"paid","type":"boolean"}]}"#,
    ),
    (
        "protobuf",
        r#"syntax = "proto3"; message Order { string zip = 1; int32 cents = 2; bool paid = 3; }"#,
    ),
    (
        "json",
        r#"{"type":"object","additionalProperties":false,"required":["zip"],"properties":
           {"zip":{"type":"string"},"cents":{"type":"integer"},"paid":{"type":"boolean"}}}"#,
    ),
];

/// Runs a command whose arguments have no spaces. It must succeed.
fn ok(broker: &Broker, arguments: &str, input: &str) -> Tested<String> {
    on(broker, &arguments.split(' ').collect::<Vec<_>>(), input)
}

/// Runs a command that must fail, with `expected` on standard error.
fn fails(broker: &Broker, arguments: &str, input: &str, expected: &str) -> Tested {
    let all: Vec<_> = arguments.split(' ').chain(["--bootstrap", broker.bootstrap()]).collect();
    let output = run(&all, input)?;
    assert_eq!(output.status.code(), Some(1), "{arguments}: {}{}", output.stdout, output.stderr);
    assert!(output.stderr.contains(expected), "{arguments}: {}", output.stderr);
    Ok(())
}

fn json_of(broker: &Broker, arguments: &str) -> Tested<Value> {
    Ok(serde_json::from_str(&ok(broker, &format!("{arguments} --json"), "")?)?)
}

/// An Avro record with one field, in the canonical form.
fn record(field: &str, kind: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{{"name":"{field}","type":"{kind}"}}]}}"#)
}

fn subject_is_registered_changed_and_deleted() -> Tested {
    let broker = &Broker::start(BrokerOptions::new(BINARY))?;
    let register = "schema register t-value - --type avro";
    let check = "schema check t-value - --type avro";
    let (first, incompatible) = (record("a", "int"), record("price", "int"));
    assert!(ok(broker, check, &first)?.contains("t-value has no version"));
    assert_eq!(ok(broker, register, &first)?, "t-value v1 has the schema, with id 1\n");
    ok(broker, check, &record("a", "long"))?;
    fails(broker, check, &incompatible, "price")?;
    fails(broker, register, &incompatible, "not compatible with t-value (1 problem)")?;
    ok(broker, "schema compatibility t-value --set none", "")?;
    ok(broker, register, &incompatible)?;
    let level = ok(broker, "schema compatibility t-value --unset", "")?;
    assert_eq!(level, "compatibility of t-value: BACKWARD (inherited)\n");
    ok(broker, "schema mode --set readonly", "")?;
    fails(broker, "schema delete t-value", "", "read-only")?;
    ok(broker, "schema mode --unset", "")?;
    malformed_calls_are_rejected(broker)?;
    assert_eq!(json_of(broker, "schema show --id 1")?["schema"], first);

    ok(broker, "produce t --schema-version 1", r#"{"a":7}"#)?;
    ok(broker, "schema delete t-value --version 1", "")?;
    assert_eq!(ok(broker, "consume t --from-beginning --max 1", "")?, "{\"a\":7}\n");
    let warning = "schema ids 1, 2 could never be read again. Such records may be in t, and";
    fails(broker, "schema delete t-value --permanent", "", warning)?;
    assert_eq!(json_of(broker, "schema list")?[0]["version"], 2);
    ok(broker, "schema delete t-value --permanent --yes", "")?;
    assert_eq!(json_of(broker, "schema list --deleted")?, json!([]));
    let consume =
        ["consume", "t", "--from-beginning", "--max=1", "--bootstrap", broker.bootstrap()];
    let unreadable = run(&consume, "")?;
    assert_eq!(unreadable.stdout, "\0\0\0\0\x01\x0e\n");
    assert!(unreadable.stderr.contains("t-0:0 names the schema 1"), "{}", unreadable.stderr);
    Ok(())
}

fn malformed_calls_are_rejected(broker: &Broker) -> Tested {
    let deep = format!(r#"{{"SetConfig":{{"config":{{"a":{}"#, "[".repeat(100_000));
    let mut client = RawClient::connect(broker.bootstrap())?;
    for call in
        ["", "null", r#"{"Drop":{}}"#, r#"{"Schema":{"key":{"Id":-1},"subject":""}}"#, &deep]
    {
        let request = DescribeClusterRequest::default()
            .with_unknown_tagged_field(REGISTRY_TAG, call.to_owned().into());
        assert_eq!(client.call(0, &request)?.error_code, 42, "{call:.50}");
    }
    Ok(())
}

fn records_are_encoded_and_decoded() -> Tested {
    let options = BrokerOptions::new(BINARY).set("group.initial.rebalance.delay.ms", "0");
    let broker = &Broker::start(options)?;
    let order = json!({ "zip": "11000", "cents": 4711, "paid": true });
    for (format, schema) in FORMATS {
        ok(broker, &format!("schema register {format}-value - --type {format}"), schema)?;
    }
    ok(broker, "schema register avro-key - --type avro", r#""string""#)?;
    for (id, (topic, _)) in (1..).zip(FORMATS) {
        let produce = format!("produce {topic} --format csv --key-field zip");
        let bad_row = format!("line 3: the value does not match {topic}-value v1: field cents");
        fails(broker, &produce, "zip,cents,paid\n11000,4711,true\n1,many,true\n", &bad_row)?;
        let read = json_of(broker, &format!("consume {topic} --from-beginning --max 1"))?;
        let used = json!({ "subject": format!("{topic}-value"), "version": 1, "id": id });
        assert_eq!(
            (&read["key"], &read["value"], &read["value_schema"]),
            (&json!("11000"), &order, &used)
        );
    }
    fails(broker, "produce protobuf --message Ordr", "", "no message Ordr: choose one of Order")?;
    let raw = json_of(broker, "consume avro --from-beginning --max 1 --raw")?;
    assert_eq!(raw["key"], "\0\0\0\0\x04\n11000");
    assert_eq!(raw["value"], json!({ "base16": "00000000010a3131303030ce4901" }));

    // Only in JSON is the number a text in the log.
    let found = run(&["find", "4711", "--key", "11000", "--admin", broker.admin()], "")?;
    let is_decoded = |line: &&str| line.ends_with(r#"{"zip":"11000","cents":4711,"paid":true}"#);
    assert_eq!(
        found.stdout.lines().filter(is_decoded).count(),
        3,
        "{}{}",
        found.stdout,
        found.stderr
    );
    let page = |path: &str| {
        http::request(broker.admin(), &format!("GET /console/api/{path}"), &[], "")?.json()
    };
    let shown = &page("record?topic=protobuf&partition=0&offset=0")?["record"];
    assert_eq!(serde_json::from_str::<Value>(shown["value"].as_str().ok_or("no value")?)?, order);
    assert_eq!(shown["value_schema"]["subject"], "protobuf-value");
    assert_eq!(page("topics/avro")?["schemas"][1]["text"], r#""string""#);

    // The schema is not of this topic, unless the command says so.
    ok(broker, "produce copy --subject avro-value", &order.to_string())?;
    let read = "consume copy --from-beginning --max 1";
    assert_eq!(json_of(broker, read)?["value"], raw["value"]);
    assert_eq!(json_of(broker, &format!("{read} --subject avro-value --group g"))?["value"], order);
    let shown = &page("record?topic=copy&partition=0&offset=0")?["record"];
    assert!(shown["not_decoded"].to_string().contains("in no subject of this topic"), "{shown}");
    Ok(())
}

/// What `consume` prints is what `produce` has read, and `find` agrees with a loop over that.
fn random_values_survive_produce_and_consume() -> Tested {
    const RECORDS: usize = 2_000;
    let broker = &Broker::start(BrokerOptions::new(BINARY))?;
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    for (topic, schema) in FORMATS {
        ok(broker, &format!("schema register {topic}-value - --type {topic}"), schema)?;
        let mut order = || {
            let zip: String = (0..rng.random_range(0..6)).map(|_| rng.random::<char>()).collect();
            json!({ "zip": zip + "\"\\\n", "cents": rng.random::<i32>(), "paid": rng.random::<bool>() })
        };
        let orders: Vec<Value> = (0..RECORDS).map(|_| order()).collect();
        let lines: Vec<_> = orders.iter().map(Value::to_string).collect();
        ok(broker, &format!("produce {topic} --compression zstd"), &lines.join("\n"))?;
        let printed = ok(broker, &format!("consume {topic} --from-beginning --max {RECORDS}"), "")?;
        let read: Vec<Value> =
            printed.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        assert!(read == orders, "{topic}");
        let find = ["find", "777", "--topic", topic, "--limit=500", "--admin", broker.admin()];
        let expected = orders.iter().filter(|it| it["cents"].to_string().contains("777")).count();
        assert_eq!(run(&find, "")?.stdout.lines().count(), expected, "{topic}");
    }
    Ok(())
}
