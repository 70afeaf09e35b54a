//! Lookups by key, compared with scans over random histories.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_protocol::record::record::Headers;
use vltava_sql::ast::Statement;
use vltava_sql::run::{Answer, Lookup, Mode};
use vltava_sql::{Argument, LookupKeys, Plan, Signature};
use vltava_streams::testing::TestRecord;
use vltava_streams::{RawRecord, Schemas};

use crate::run::plan;
use crate::support::{Cluster, LIMITS, START, values};

/// Each query with its arguments, and whether it can be bound once for all executions.
const QUERIES: [(&str, &[&str], bool); 17] = [
    ("SELECT * FROM plain WHERE d = $1", &["2024-01-01"], true),
    ("SELECT * FROM TABLE(plain) WHERE d = $1 AND n = $2", &["2024-01-01", "7"], true),
    ("SELECT * FROM one WHERE a = $1", &["1.0"], true),
    ("SELECT n + $2 FROM one WHERE $1 = a AND n > $2", &["10", "20"], true),
    ("SELECT n FROM one WHERE a IN (1, 1.00, NULL, $1)", &["2"], true),
    ("SELECT n FROM one WHERE a = ANY($1) ORDER BY n DESC LIMIT $2", &["[1,2,10]", "2"], true),
    ("SELECT n FROM one WHERE a IN (1, 2, 10) ORDER BY n LIMIT $1 OFFSET $2", &["1", "1"], true),
    ("SELECT n FROM two WHERE (a, d) IN ((1, $1), (10, $1))", &["2024-01-02"], true),
    ("SELECT n, _time FROM one WHERE _key IN ('1', $1)", &["10"], true),
    ("SELECT * FROM (SELECT a AS b, n FROM one) s WHERE b = 2", &[], true),
    ("SELECT * FROM two WHERE a = $1", &["1"], true),
    ("SELECT n FROM two WHERE d = $1 AND a IN (1, 2)", &["2024-01-02"], true),
    ("SELECT n FROM two WHERE a = 1 AND d = '2024-01-01 00:00:00'", &[], true),
    ("SELECT n FROM two WHERE a = 1 AND d = TIMESTAMP '2024-01-02 00:00:00'", &[], true),
    ("SELECT now() FROM one WHERE a = 1", &[], false),
    ("SELECT count(*), sum(n) FROM two WHERE a = $1", &["10"], false),
    ("SELECT one.n + two.n FROM one JOIN two ON one.a = two.a WHERE one.a = 2", &[], false),
];

/// Updates, deletions, and records whose key is not their primary key.
fn random_tables(seed: u64) -> Cluster {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let indexes = vec![("one", "a"), ("two", "a,d"), ("plain", "d,n")];
    let mut cluster = Cluster { indexes, ..Cluster::default() };
    cluster.create("plain").is_table = true;
    cluster.declare("CREATE TABLE one (a numeric PRIMARY KEY, n integer)");
    cluster.declare("CREATE TABLE two (a integer, d date, n integer, PRIMARY KEY (a, d))");
    for n in 0..30 {
        let number = [1, 2, 10][random.random_range(0..3_usize)];
        let day = format!("\"2024-01-0{}\"", random.random_range(1..3));
        let spellings = [format!("{number}.0"), format!("\"{number}\""), "2".to_owned()];
        let spelling = spellings.get(random.random_range(0..4_usize));
        let value = spelling.map(|a| format!(r#"{{"a":{a},"d":{day},"n":{n}}}"#).into_bytes());
        let keys = [number.to_string(), format!("[{number},{day}]"), format!("[{day},{n}]")];
        for (topic, key) in ["one", "two", "plain"].into_iter().zip(keys) {
            cluster.send(topic, TestRecord { value: value.clone(), ..TestRecord::new(key, "") });
        }
    }
    cluster
}

/// The current records of some keys.
fn look_up(cluster: &Cluster, topic: &str, keys: &LookupKeys) -> Vec<TestRecord> {
    let mut found = BTreeMap::new();
    for (_, record) in cluster.records.iter().filter(|it| it.0 == topic) {
        let key = record.key.as_deref().unwrap();
        if keys.exact.iter().any(|it| it[..] == *key)
            || keys.prefixes.iter().any(|it| key.starts_with(it))
        {
            found.insert(key, record.clone());
        }
    }
    found.into_values().filter(|record| record.value.is_some()).collect()
}

fn execute(cluster: &Cluster, lookup: &Lookup, arguments: &[Argument]) -> Option<Answer> {
    let found = look_up(cluster, &lookup.topic, &lookup.keys(arguments).unwrap());
    let source = &TopicPartition::new(TopicName::new(&lookup.topic), PartitionIndex(0));
    let records = found.iter().map(|record| RawRecord {
        source,
        offset: Offset::ZERO,
        timestamp: record.timestamp.unwrap(),
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: Headers::default(),
    });
    let rows = lookup.rows(arguments, &records.collect::<Vec<_>>(), &Schemas::default())?;
    Some(Answer { rows, ..Answer::default() })
}

#[test]
fn lookup_has_the_rows_of_a_scan() {
    for (text, texts, is_reusable) in QUERIES {
        let Statement::Select { query, .. } = vltava_sql::parse(text).unwrap().remove(0) else {
            panic!("{text} is not a query")
        };
        for cluster in (0..20).map(random_tables) {
            let signature = Signature::of_query(&query, false, START, &cluster, &[]).expect(text);
            let arguments = signature.parameters.iter().zip(texts);
            let arguments: Vec<_> = arguments
                .map(|(&ty, &text)| Argument { ty, text: Some(text.to_owned()) })
                .collect();
            let plan =
                Plan::of_prepared(&query, false, START, &cluster, (&signature, &arguments[..]))
                    .expect(text);
            let scanned = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();

            let topic = &plan.reads[0].topic;
            let mut reduced = cluster.clone();
            reduced.records.retain(|it| it.0 != *topic);
            for record in look_up(&cluster, topic, &plan.lookup_keys(topic).expect(text).unwrap()) {
                reduced.send(topic, record);
            }
            let fed = reduced.run(&plan, Mode::Answer, LIMITS).unwrap();
            assert_eq!(values(&fed), values(&scanned), "{text}");

            let lookup =
                Lookup::of(&plan).and_then(|_| Lookup::of_prepared(&query, &cluster, &signature));
            assert_eq!(lookup.is_some(), is_reusable, "{text}");
            if let Some(lookup) = lookup {
                let expected = (fed.rejected_count == 0).then(|| values(&scanned));
                assert_eq!(
                    execute(&cluster, &lookup, &arguments).as_ref().map(values),
                    expected,
                    "{text}"
                );
            }
        }
    }
}

#[test]
fn query_scans_if_other_keys_could_match() {
    let mut cluster = random_tables(0);
    cluster.indexes.extend([("events", "a"), ("days", "d")]);
    cluster.declare("CREATE TABLE events (PRIMARY KEY (a)) WITH (envelope = 'debezium')");
    cluster.declare("CREATE TABLE days (PRIMARY KEY (d))");
    for rest in [
        "one WHERE a = 1 OR n = 2",
        "one WHERE a NOT IN (1, 2)",
        "one WHERE a = n",
        "one WHERE a::integer = 1",
        "one WHERE a = 1 AND n < (SELECT max(n) FROM one)",
        "(SELECT a FROM one ORDER BY n LIMIT 1) s WHERE a = 1",
        "two WHERE d = '2024-01-01'",
        "events WHERE a = 1",
        "days WHERE d = DATE '2024-01-01'",
    ] {
        let explained = plan(&cluster, &format!("SELECT 1 FROM {rest}")).explain();
        assert!(explained.contains("despite its index"), "{rest}: {explained}");
    }
}

#[test]
fn key_of_the_wrong_type_finds_the_row_that_fails() {
    for (topic, condition, key) in [
        ("plain", "d = 'x' AND n = '7'", r#"["x",7]"#),
        ("plain", "d = '2024-01-01' AND n = 't'", r#"["2024-01-01T00:00:00+00:00",true]"#),
        ("two", "a = 1 AND d = '2024-01-01T00:00:00Z'", r#"[1,"2024-01-01"]"#),
        ("one", "a = '1.50'", "1.5"),
    ] {
        let query = plan(&random_tables(0), &format!("SELECT a FROM {topic} WHERE {condition}"));
        let keys = query.lookup_keys(topic).unwrap().unwrap();
        assert!(keys.exact.iter().any(|it| it == key), "{keys:?}");
    }
}

#[test]
fn pipeline_must_write_the_key_of_the_index() {
    let cluster = random_tables(0);
    for (key, is_accepted) in [("d, n", true), ("n, d", false), ("d, n, a", false)] {
        let text =
            format!("CREATE PIPELINE p AS INSERT INTO plain SELECT d, n FROM two GROUP BY {key}");
        let planned = cluster.plan(&vltava_sql::parse(&text).unwrap()[0]);
        assert_eq!(planned.is_ok(), is_accepted, "{text}");
    }
}
