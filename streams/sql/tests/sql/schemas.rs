//! Statements give the same results over records with schemas as over the same records in JSON.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_schemas::SchemaType;
use vltava_schemas::wire::{self, VALUE_HEADER};
use vltava_sql::run::{Describer, Mode};
use vltava_sql::{Catalog, Plan, parse};
use vltava_streams::testing::{Stepper, TestDriver, TestRecord};

use crate::support::{Cluster, FORBIDDEN_SCHEMA, LIMITS, START, batch, values};

/// The schema of both topics. An older version lacks what is between the `«»`.
const SCHEMAS: [(SchemaType, &str); 3] = [
    (
        SchemaType::Avro,
        r#"{"type":"record","name":"Order","fields":[
        «{"name":"note","type":["null","string"],"default":null},»
        {"name":"id","type":"long"},{"name":"who","type":"string"},{"name":"price","type":"double"},
        {"name":"paid","type":"boolean"},{"name":"tags","type":{"type":"array","items":"string"}},
        {"name":"place","type":
        {"type":"record","name":"Place","fields":[{"name":"city","type":"string"}]}}]}"#,
    ),
    (
        SchemaType::Protobuf,
        r#"syntax = "proto3"; message Order { «optional string note = 7;» int64 id = 1; string who = 2;
        double price = 3; bool paid = 4; repeated string tags = 5; Place place = 6; }
        message Place { string city = 1; }"#,
    ),
    (
        SchemaType::Json,
        r#"{"type":"object","properties":{«"note":{"type":["string","null"]},»"id":{"type":"integer"},
        "who":{"type":"string"},"price":{"type":"number"},"paid":{"type":"boolean"},
        "tags":{"type":"array","items":{"type":"string"}},
        "place":{"type":"object","properties":{"city":{"type":"string"}}}}}"#,
    ),
];

const QUERIES: [&str; 12] = [
    "SELECT * FROM a",
    "SELECT * FROM a WHERE price > 2 AND note IS NOT NULL",
    "SELECT *, id + 1 AS next FROM a WHERE paid",
    "SELECT _key AS k, id, upper(who) AS who, place.city, note, tags FROM a WHERE id % 3 <> 0",
    "SELECT (_value ->> 'who')::text AS who, id FROM a",
    "SELECT id, tag FROM a, UNNEST(tags) AS tag WHERE NOT paid",
    "SELECT who, count(*) AS n, sum(price) AS total, max(note) AS note FROM a GROUP BY who",
    "SELECT count(*) AS n FROM TABLE(a) GROUP BY paid",
    "SELECT a.id, b.place.city, b.note FROM a LEFT JOIN TABLE(b) b ON a.who = b._key",
    "SELECT id, note FROM (SELECT * FROM a UNION ALL SELECT * FROM b) WHERE id > 0",
    "SELECT count(*) AS n, sum(id) AS ids FROM TUMBLE(a, _time, INTERVAL '10 milliseconds') \
     GROUP BY window_end",
    "SELECT * FROM a MATCH_RECOGNIZE (MEASURES x.id AS low, y.id AS high PATTERN (x y) \
     DEFINE y AS id > x.id)",
];

/// The same random records in JSON, and with schemas: of two versions, some named by a header.
fn clusters(seed: u64, (schema_type, text): (SchemaType, &str)) -> [Cluster; 2] {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let mut plain = Cluster::default();
    let mut encoded = Cluster::default();
    let old = [&text[..text.find('«').unwrap()], text.split('»').nth(1).unwrap()].concat();
    for version in [old, text.replace(['«', '»'], "")] {
        for topic in ["a", "b"] {
            encoded.register(&format!("{topic}-value"), schema_type, &version);
            if seed % 2 == 1 {
                encoded.register(&format!("{topic}-key"), SchemaType::Avro, r#""string""#);
            }
        }
        for topic in ["b", "a", "a"].repeat(5) {
            let mut word = || *["", "ada", "bo", "\"ž\"\n"].choose(random).unwrap();
            let key = word();
            let who = word();
            let note = word();
            let tags = [word(), word()];
            let mut value = json!({
                "id": random.random_range(-3..9_i64) << random.random_range(0..40), "who": who,
                "price": f64::from(random.random_range(0..5)) + 0.25, "paid": random.random::<bool>(),
                "tags": tags[..random.random_range(0..3)], "place": { "city": key },
            });
            if version.contains("note") && random.random() {
                value["note"] = note.into();
            }
            let value = random.random_ratio(9, 10).then(|| value.to_string().into_bytes());
            let record = TestRecord { value, ..TestRecord::new(key, "") };
            let mut own = encoded.encode(topic, record.clone());
            if let Some(value) = own.value.as_mut().filter(|_| random.random_ratio(1, 4)) {
                let length = wire::PREFIX_LEN + usize::from(schema_type == SchemaType::Protobuf);
                own.headers.push((VALUE_HEADER.to_owned(), Some(value.drain(..length).collect())));
            }
            plain.send(topic, record);
            encoded.send(topic, own);
        }
    }
    [plain, encoded]
}

fn plan(cluster: &Cluster, text: &str) -> Plan {
    let plan = cluster.plan(&parse(text).unwrap()[0]);
    plan.unwrap_or_else(|error| panic!("{}", error.render(text))).unwrap()
}

/// A row without the differences between the formats: a null is a missing field, and 1.0 is 1.
fn normalized(row: &str) -> Value {
    let mut row: Value = serde_json::from_str(row).unwrap();
    if let Some(fields) = row.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
        for value in fields.values_mut().filter(|value| value.is_number()) {
            *value = value.as_f64().into();
        }
    }
    row
}

#[test]
fn queries_equal_those_over_json() {
    for (seed, schema) in (0..).zip([SCHEMAS; 2].concat()) {
        let clusters = clusters(seed, schema);
        for query in QUERIES {
            let [plain, encoded] = clusters.each_ref().map(|cluster| {
                let answer = cluster.run(&plan(cluster, query), Mode::Answer, LIMITS).unwrap();
                assert_eq!(answer.rejected, [], "{query}");
                values(&answer).into_iter().map(normalized).collect::<Vec<_>>()
            });
            assert!(!plain.is_empty(), "{query}");
            assert_eq!(plain, encoded, "seed {seed}: {query}");
        }
    }
}

/// Runs a pipeline whose tasks fail over after each record. Returns the keys and the rows that it writes.
fn written(cluster: &Cluster, format: &str, query: &str) -> Vec<(Option<Vec<u8>>, Option<Value>)> {
    let text = format!("CREATE PIPELINE p WITH (format = '{format}') AS INSERT INTO out {query}");
    let mut cluster = cluster.clone();
    if let Some((subject, schema)) = plan(&cluster, &text).new_schema {
        cluster.register(&subject, schema.schema_type(), schema.text());
    }
    cluster.is_stored = true;
    let program = plan(&cluster, &text).topology("p", None).build().unwrap();
    let mut driver = TestDriver::new(program).crashing();
    for (subject, it) in &cluster.schemas {
        assert_eq!(driver.register(subject, it.schema.schema_type(), it.schema.text()), it.id);
    }
    for (topic, record) in cluster.records {
        driver.send(&topic, record);
    }
    driver.finish(Timestamp(START.0 + 1000));
    assert_eq!(driver.read("p.errors"), [], "{text}");
    let records = driver.read("out");
    let row = |record: &TestRecord| {
        assert!(record.headers.iter().all(|(name, _)| name != VALUE_HEADER));
        let value = record.value.as_ref()?;
        Some(normalized(&if format == "json" {
            record.value_text()?.to_owned()
        } else {
            driver.decode(value)
        }))
    };
    records.iter().map(|record| (record.key.clone(), row(record))).collect()
}

#[test]
fn pipelines_equal_those_over_json() {
    for (seed, schema) in (0..).zip(SCHEMAS) {
        let [plain, encoded] = clusters(seed, schema);
        for (query, format) in QUERIES
            .iter()
            .zip(["avro", "protobuf", "json_schema"].iter().cycle().skip(seed as usize))
        {
            assert_eq!(
                written(&plain, "json", query),
                written(&encoded, format, query),
                "{format}: {query}"
            );
        }
    }
}

#[test]
fn keys_of_a_table_get_the_schema_of_their_topic() {
    let [_, mut cluster] = clusters(1, SCHEMAS[0]);
    let fields = r#"[{"name":"who","type":"string"},{"name":"paid","type":"boolean"}]"#;
    cluster.register(
        "out-key",
        SchemaType::Avro,
        &format!(r#"{{"type":"record","name":"K","fields":{fields}}}"#),
    );
    let rows = written(&cluster, "avro", "SELECT who, paid FROM TABLE(a) GROUP BY who, paid");
    assert!(rows.iter().any(|(_, row)| row.is_none()), "a deletion");
    let schema = cluster.schema("out-key").unwrap().unwrap().schema;
    for (key, row) in rows {
        let mut json = Vec::new();
        schema.to_json(&key.unwrap()[wire::PREFIX_LEN..], &mut json).unwrap();
        assert!(row.is_none_or(|row| row == normalized(str::from_utf8(&json).unwrap())));
    }
}

#[test]
fn record_of_a_missing_schema_fails_only_if_its_value_is_read() {
    let mut cluster = Cluster::default();
    cluster.send("t", TestRecord::keyless(wire::prefix(9)).header("why", "unknown"));
    let run = |query| cluster.run(&plan(&cluster, query), Mode::Answer, LIMITS).unwrap();
    assert_eq!(values(&run("SELECT _headers['why'] AS why FROM t")), [r#"{"why":"unknown"}"#]);
    let rejected = run("SELECT * FROM t").rejected;
    assert_eq!(rejected[0].reason, "its value names the schema 9, which does not exist");
}

#[test]
fn record_of_a_forbidden_schema_fails_with_that_reason() {
    let mut cluster = Cluster::default();
    cluster.send("t", TestRecord::keyless(wire::prefix(FORBIDDEN_SCHEMA)));
    let answer = cluster.run(&plan(&cluster, "SELECT * FROM t"), Mode::Answer, LIMITS).unwrap();
    assert_eq!(answer.rejected[0].reason, "cannot get the schema 403 of its value: not authorized");
}

#[test]
fn description_has_the_declared_types() {
    let [_, cluster] = clusters(0, SCHEMAS[0]);
    let records: Vec<_> = cluster.records.iter().map(|(_, record)| record.clone()).collect();
    let batch = batch(0, Codec::Lz4, &records);
    let mut describer = Describer::default();
    for key in describer.wanted_schemas(Offset::ZERO, &batch).unwrap() {
        describer.provide_schema(key, cluster.named(key).ok().map(|it| it.schema));
    }
    describer.push(Offset::ZERO, &batch).unwrap();
    let mut found = describer.finish();
    found.declare(&cluster.schema("a-value").unwrap().unwrap().schema);
    let fields: Vec<_> =
        found.fields.iter().map(|it| format!("{} {}", it.name, it.types_text())).collect();
    assert_eq!(
        fields.join(", "),
        "note text, id bigint, who text, price double precision, paid boolean, tags array, tags[] text, \
         place object, place.city text"
    );
    assert!(found.not_objects == 0 && found.fields[1].example.is_some());
}

#[test]
fn filter_over_avro_allocates_nothing_for_a_record() {
    let [_, cluster] = clusters(0, SCHEMAS[0]);
    let text =
        "CREATE PIPELINE p AS INSERT INTO out SELECT * FROM a WHERE price > 100 OR who = 'nobody'";
    let plan = plan(&cluster, text);
    let record = cluster.records.iter().find(|it| it.1.value.is_some()).unwrap();
    let allocations = |count: usize| {
        let partitions = [("a".to_owned(), 1)].into();
        let mut stepper =
            Stepper::new(plan.topology("p", None).build().unwrap(), &partitions, 1).unwrap();
        stepper.feed(
            &TopicName::new("a"),
            PartitionIndex(0),
            batch(0, Codec::None, &vec![record.1.clone(); count]),
        );
        let measured = allocation_counter::measure(|| {
            while stepper.step(&mut |_, _, record| panic!("{record:?}")).unwrap() {
                if let Some(key) = stepper.wanted_schema() {
                    stepper.provide_schema(key, &cluster.named(key));
                }
            }
        });
        measured.count_total
    };
    assert!(allocations(1000) < allocations(1) + 50);
}
