//! The records of writes that read. The system tests compare their rows with PostgreSQL's.

use vltava_schemas::{MessageId, SchemaType};
use vltava_sql::run::Mode;
use vltava_sql::write::{Encoders, Record, Write};
use vltava_sql::{SqlError, parse};
use vltava_streams::Encoder;
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, START};
use crate::writes::staging;

/// The records of a statement about the table `t`, which has only the record `old`.
fn changed(cluster: &Cluster, old: &TestRecord, text: &str) -> Result<Vec<Record>, SqlError> {
    let statements = parse(text)?;
    let write = Write::new(&statements[0], cluster)?;
    let selection = write.select(&[], START, cluster)?;
    write.check_literals(&selection, &[], &mut staging())?;
    let rows = cluster.run(&selection.plan, Mode::Answer, LIMITS).unwrap().rows;
    if !write.changes_rows() {
        return write.inserted(&selection, &rows, &[], &mut staging());
    }
    let old = Record { key: old.key.clone(), value: old.value.clone(), ..Record::default() };
    let encoder = |key| (key, Encoder::new(cluster.named(key).unwrap(), MessageId::FIRST));
    let encoders: Encoders = old.schema().map(encoder).into_iter().collect();
    let rows: Vec<_> = rows.into_iter().map(|row| (row, old.clone())).collect();
    write.changed(&selection, (rows.as_slice(), &encoders), &[], &mut staging())
}

fn avro(fields: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{{"name":"n","type":"int"}},{fields}]}}"#)
}

#[test]
fn update_keeps_the_schema_of_a_record_unless_it_needs_the_latest() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t");
    let other = r#"{"name":"other","type":"string","default":""}"#;
    cluster.register("t-value", SchemaType::Avro, &avro(other));
    let row = |cluster: &Cluster, json: &str| cluster.encode("t", TestRecord::new("k", json));
    let (old, next) =
        (row(&cluster, r#"{"n":1,"other":"x"}"#), row(&cluster, r#"{"n":2,"other":"x"}"#));
    cluster.send("t", old.clone());
    let added = r#"{"name":"added","type":"int","default":0}"#;
    cluster.register("t-value", SchemaType::Avro, &avro(added));
    assert_eq!(changed(&cluster, &old, "UPDATE t SET n = n + 1").unwrap()[0].value, next.value);
    let error = changed(&cluster, &old, "UPDATE t SET added = 5").unwrap_err();
    assert!(error.message.contains("other"), "the latest schema would drop a field: {error}");
    cluster.register("t-value", SchemaType::Avro, &avro(&format!("{other},{added}")));
    let expected = row(&cluster, r#"{"n":1,"other":"x","added":5}"#).value;
    assert_eq!(changed(&cluster, &old, "UPDATE t SET added = 5").unwrap()[0].value, expected);
}

#[test]
fn update_to_null_removes_a_field_that_a_json_schema_allows_only_to_be_missing() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t");
    let schema = r#"{"type":"object","properties":{"n":{"type":"integer"},"s":{"type":"string"}}}"#;
    cluster.register("t-value", SchemaType::Json, schema);
    let row = |json: &str| cluster.encode("t", TestRecord::new("k", json));
    let (old, expected) = (row(r#"{"n":1,"s":"x"}"#), row(r#"{"s":"x"}"#));
    cluster.send("t", old.clone());
    assert_eq!(changed(&cluster, &old, "UPDATE t SET n = NULL").unwrap()[0].value, expected.value);
}

#[test]
fn update_does_not_change_the_branch_of_a_union() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t");
    cluster.register("t-value", SchemaType::Avro, &avro(r#"{"name":"u","type":["int","long"]}"#));
    // After the prefix: `n` is 1, and `u` is the long 1.
    let old = TestRecord { value: Some(vec![0, 0, 0, 0, 1, 2, 2, 2]), ..TestRecord::new("k", "") };
    cluster.send("t", old.clone());
    assert_eq!(changed(&cluster, &old, "UPDATE t SET n = 2").unwrap_err().state.code(), "0A000");
    assert_eq!(changed(&cluster, &old, "DELETE FROM t WHERE n = 1").unwrap()[0].value, None);
}

#[test]
fn values_and_errors_are_those_of_postgresql() {
    let mut cluster = Cluster::default();
    cluster.declare(
        "CREATE TABLE t (id int PRIMARY KEY, s text, at timestamp, l int[] DEFAULT '{7}')",
    );
    cluster.create("stream");
    let old = TestRecord::new("1", r#"{"x": [1.0], "id":1,"at":"2024-01-31T10:00:00","l":[1,2]}"#);
    cluster.send("t", old.clone());
    let start = r#"{"x":[1.0],"id":1,"at":"2024-01-31T10:00:00""#;
    for (text, expected) in [
        ("UPDATE t SET s = at", format!(r#"{start},"l":[1,2],"s":"2024-01-31 10:00:00"}}"#)),
        ("UPDATE ONLY t u SET s = u.l, l = DEFAULT", format!(r#"{start},"l":[7],"s":"{{1,2}}"}}"#)),
        ("INSERT INTO t SELECT '2', id FROM t", r#"{"id":2,"s":"1","l":[7]}"#.to_owned()),
        (
            "INSERT INTO t (s, id) SELECT *, '3' FROM (SELECT s FROM t) q",
            r#"{"s":null,"id":3,"l":[7]}"#.to_owned(),
        ),
    ] {
        let value = changed(&cluster, &old, text).unwrap().remove(0).value.unwrap();
        assert_eq!(String::from_utf8(value).unwrap(), expected, "{text}");
    }
    let random = "INSERT INTO t (id, s) SELECT id, gen_random_uuid() FROM t";
    assert_eq!(changed(&cluster, &old, random).unwrap()[0].value.as_ref().unwrap().len(), 59);
    for (text, code) in [
        ("UPDATE t SET missing = 1", "42703"),
        ("UPDATE t SET s = 'a', s = 'b'", "42601"),
        ("UPDATE t SET id = 'x' WHERE false", "22P02"),
        ("UPDATE t SET id = s WHERE false", "42804"),
        ("UPDATE t SET id = NULL", "23502"),
        ("UPDATE t SET id = DEFAULT", "23502"),
        ("UPDATE t SET id = max(id)", "42803"),
        ("UPDATE t SET (id, s) = (1, 'a')", "0A000"),
        ("UPDATE t SET s = 'a' FROM stream RETURNING (id)", "0A000"),
        ("UPDATE stream SET a = 1", "0A000"),
        ("DELETE FROM t RETURNING *", "0A000"),
        ("INSERT INTO t SELECT id FROM t ON CONFLICT DO NOTHING", "0A000"),
        ("INSERT INTO t (id, s) SELECT id FROM t", "42601"),
        ("INSERT INTO t SELECT *, 1 FROM t", "42601"),
        ("INSERT INTO stream SELECT id FROM t", "42601"),
    ] {
        assert_eq!(changed(&cluster, &old, text).unwrap_err().state.code(), code, "{text}");
    }
}
