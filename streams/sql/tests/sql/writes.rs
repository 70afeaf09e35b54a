//! `INSERT` and `DELETE`, against a model of the rows and against the records of a pipeline.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_schemas::SchemaType;
use vltava_sql::run::Mode;
use vltava_sql::write::{Record, Write};
use vltava_sql::{Argument, ColumnType, Declaration, SqlError, parse};
use vltava_streams::Timestamp;
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, values};

fn records(cluster: &Cluster, text: &str, texts: &[&str]) -> Result<Vec<Record>, SqlError> {
    let statements = parse(text)?;
    let write = Write::new(&statements[0], cluster)?;
    let argument = |(ty, text): (ColumnType, &&str)| Argument { ty, text: Some((*text).into()) };
    let arguments: Vec<_> = write.parameters(&[]).into_iter().zip(texts).map(argument).collect();
    write.records(&arguments, Timestamp(0), 0)
}

#[test]
fn table_has_the_rows_of_a_random_history() {
    let avro = |fields| format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#);
    let key = r#"{"name":"id","type":"long"}"#;
    let row = r#"{"name":"id","type":"long"},{"name":"n","type":"int"}"#;
    for (options, has_schemas) in [("", false), ("WITH (key_format = 'int32')", false), ("", true)]
    {
        let mut cluster = Cluster::default();
        let mut model = BTreeMap::new();
        cluster.declare(&format!("CREATE TABLE t (id bigint PRIMARY KEY, n int) {options}"));
        if has_schemas {
            cluster.register("t-key", SchemaType::Avro, &avro(key));
            cluster.register("t-value", SchemaType::Avro, &avro(row));
        }
        let mut random = ChaCha8Rng::seed_from_u64(1);
        for n in 0..150 {
            let id: i32 = random.random_range(-20..20);
            let spellings = [format!("{id}.0"), format!("' {id}'"), "$1".to_owned()];
            let given = &spellings[random.random_range(0..3_usize)];
            let text = if random.random_range(0..3) == 0 {
                model.remove(&id);
                format!("DELETE FROM t WHERE id IN ({given}, NULL) OR {id}.6 = t.id")
            } else {
                model.insert(id, format!(r#"{{"id":{id},"n":{n}}}"#));
                format!("INSERT INTO t VALUES ({given}, 0), ({given}, '{n}')")
            };
            for Record { key, value, .. } in records(&cluster, &text, &[&id.to_string()]).unwrap() {
                cluster.send("t", TestRecord { key, value, ..TestRecord::default() });
            }
        }
        let plan =
            cluster.plan(&parse("SELECT * FROM t ORDER BY id").unwrap()[0]).unwrap().unwrap();
        let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
        assert_eq!(values(&answer), model.values().map(String::as_str).collect::<Vec<_>>());
    }
}

#[test]
fn records_equal_those_of_a_pipeline() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a numeric, b date, n bigint, PRIMARY KEY (a, b))");
    cluster.send("s", TestRecord::new("k", r#"{"x":1.5,"y":"2024-01-31"}"#));
    let text = "CREATE PIPELINE p AS INSERT INTO t SELECT x AS a, y::date AS b, count(*) AS n \
        FROM s GROUP BY x, y::date";
    let plan = cluster.plan(&parse(text).unwrap()[0]).unwrap().unwrap();
    let answer = cluster.run(&plan, Mode::Try, LIMITS).unwrap();
    let key = answer.rows[0].key.clone().map(String::into_bytes);
    let expected =
        Record { key, value: Some(values(&answer)[0].into()), time: None, partitions: Vec::new() };
    let inserted = records(&cluster, "INSERT INTO t VALUES (1.5, '2024-01-31', 1)", &[]);
    assert_eq!(inserted, Ok(vec![expected.clone()]));
    let text = "DELETE FROM t WHERE b = '2024-01-31' AND a = ANY($1)";
    assert_eq!(
        records(&cluster, text, &["[1.50,1.5]"]),
        Ok(vec![Record { value: None, ..expected }])
    );
}

#[test]
fn only_rows_with_other_keys_are_missed() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a numeric(4, 2), b timestamptz, PRIMARY KEY (a, b))");
    let statements = parse("INSERT INTO t VALUES (1.5, '2024-01-31T10:00:00+02:00')").unwrap();
    let write = Write::new(&statements[0], &cluster).unwrap();
    let record = write.records(&[], Timestamp(0), 0).unwrap().remove(0);
    let (key, row) = (record.key.unwrap(), record.value.unwrap());
    assert!(!write.misses(&key, &row));
    assert!(!write.misses(&key, br#"{"a":"1.5","b":"2024-01-31T08:00:00Z"}"#));
    assert!(write.misses(b"other", &row));
    assert!(!write.misses(b"other", br#"{"a":1.5}"#));
}

#[test]
fn row_must_have_the_key_of_the_index() {
    let mut cluster = Cluster { indexes: vec![("t", "b")], ..Cluster::default() };
    cluster.declare("CREATE TABLE t (a int PRIMARY KEY, b int)");
    records(&cluster, "INSERT INTO t VALUES (1, 1), (2, NULL)", &[]).unwrap();
    records(&cluster, "INSERT INTO t VALUES (1, 2)", &[]).unwrap_err();
}

#[test]
fn time_of_a_schema_has_one_key() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (PRIMARY KEY (k))");
    let row = r#"{"type":"record","name":"R","fields":[
        {"name":"k","type":{"type":"long","logicalType":"timestamp-millis"}}]}"#;
    cluster.register("t-value", SchemaType::Avro, row);
    for text in [
        "INSERT INTO t VALUES ('2024-01-01T02:00:00+02:00')",
        "DELETE FROM t WHERE k = '2024-01-01T00:00:00Z'",
    ] {
        let key = records(&cluster, text, &[]).unwrap().remove(0).key.unwrap();
        assert_eq!(key, b"2024-01-01T00:00:00+00:00");
    }
}

#[test]
fn plan_does_not_depend_on_not_null() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a int PRIMARY KEY, b int NOT NULL)");
    let plan = cluster.plan(&parse("SELECT b FROM t").unwrap()[0]).unwrap().unwrap();
    assert!(!plan.tables()["t"].to_string().contains("NOT NULL"));
}

#[test]
fn invalid_writes_have_sqlstates() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a int, b int, c jsonb, PRIMARY KEY (a, b))");
    let declared = Declaration::parse("CREATE TABLE n (a int PRIMARY KEY, b int NOT NULL, c int)");
    cluster.declare(&declared.unwrap().to_string());
    records(&cluster, "INSERT INTO n VALUES (1, 2)", &[]).unwrap();
    cluster.create("s");
    let many = format!("[{}1]", "1,".repeat(400));
    for (text, code) in [
        ("INSERT INTO missing (a) VALUES (1)", "42P01"),
        ("INSERT INTO t (d) VALUES (1)", "42703"),
        ("INSERT INTO t VALUES (1, 2), (3)", "42601"),
        ("INSERT INTO t VALUES (1)", "23502"),
        ("INSERT INTO n VALUES (1)", "23502"),
        ("INSERT INTO n VALUES (1, NULL)", "23502"),
        ("INSERT INTO t VALUES (1, 'x')", "22P02"),
        ("INSERT INTO t VALUES (1, 2, '\"3\"')", "22000"),
        ("INSERT INTO t VALUES (1, 2) ON CONFLICT DO NOTHING", "0A000"),
        ("DELETE FROM t", "0A000"),
        ("DELETE FROM t WHERE a = 1", "0A000"),
        ("DELETE FROM t WHERE a = 1 AND b = 2 AND c IS NULL", "0A000"),
        ("DELETE FROM s WHERE _key = 'k'", "0A000"),
        ("DELETE FROM t WHERE a = ANY($1) AND b = ANY($1)", "54000"),
    ] {
        assert_eq!(records(&cluster, text, &[&many]).unwrap_err().state.code(), code, "{text}");
    }
}
