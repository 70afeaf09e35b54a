//! Prepared queries: the types of their columns and parameters, and their executions.

use vltava_schemas::SchemaType;
use vltava_sql::ast::{Query, Statement};
use vltava_sql::run::Mode;
use vltava_sql::{Argument, Plan, Signature, SqlError};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, START, values};

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE users (id integer PRIMARY KEY, name text, born date)");
    cluster.create("empty");
    for (topic, key, value) in [
        ("users", "1", r#"{"id":1,"name":"Ada","born":"1990-01-01"}"#),
        ("users", "2", r#"{"id":2,"name":"Bob"}"#),
        ("orders", "1", r#"{"id":1,"mixed":1,"items":[{"sku":"a"}]}"#),
        ("orders", "2", r#"{"id":2,"mixed":"x","paid":true}"#),
    ] {
        let (key, value) = (Some(key.into()), Some(value.into()));
        cluster.send(topic, TestRecord { key, value, ..TestRecord::default() });
    }
    cluster
}

fn prepare(cluster: &Cluster, text: &str) -> (Query, Signature) {
    let Statement::Select { query, .. } = vltava_sql::parse(text).unwrap().remove(0) else {
        panic!("{text} is not a query")
    };
    let signature = Signature::of_query(&query, false, START, cluster, &[]).expect(text);
    (query, signature)
}

/// The rows, each as a JSON array.
fn execute(
    cluster: &Cluster,
    (query, signature): &(Query, Signature),
    texts: &[&str],
) -> Result<String, SqlError> {
    let arguments = signature.parameters.iter().zip(texts);
    let arguments: Vec<_> =
        arguments.map(|(&ty, &text)| Argument { ty, text: Some(text.to_owned()) }).collect();
    let plan = Plan::of_prepared(query, false, START, cluster, (signature, &arguments[..]))?;
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    assert_eq!(answer.rejected_count, 0, "{:?}", answer.rejected);
    let rows = values(&answer).into_iter().map(|row| {
        let row: serde_json::Value = serde_json::from_str(row).unwrap();
        let columns = signature.columns.iter().map(|column| row[&column.field].clone());
        columns.collect::<serde_json::Value>().to_string()
    });
    Ok(rows.collect())
}

#[test]
fn columns_have_names_and_types_before_the_first_row() {
    let cluster = cluster();
    for (text, expected) in [
        (
            "SELECT 1, 1.5, '1'::bigint, NULL AS a",
            "?column? int4, ?column? numeric, int8 int8, a text",
        ),
        ("SELECT * FROM users", "id int4, name text, born date"),
        ("SELECT * FROM orders", "id numeric, mixed jsonb, items jsonb, paid bool"),
        (
            "SELECT * FROM orders JOIN users USING (id)",
            "id numeric, mixed jsonb, items jsonb, paid bool, name text, born date",
        ),
        ("SELECT * FROM unnest(ARRAY[1], ARRAY['a'])", "unnest int4, unnest text"),
        ("SELECT * FROM empty", "_value jsonb"),
        ("SELECT count(*), sum(id), sum(id / 2) FROM users", "count int8, sum int8, sum int8"),
        (
            "SELECT i.sku, o._time FROM orders o, UNNEST(o.items) AS i",
            "sku text, _time timestamptz",
        ),
        ("WITH w AS (SELECT born + 1 AS d FROM users) SELECT max(d) FROM w", "max date"),
        ("SELECT (SELECT min(u.born) FROM users u) FROM users", "min date"),
        ("SELECT id FROM users UNION ALL SELECT id FROM orders", "id numeric"),
    ] {
        let columns = prepare(&cluster, text).1.columns;
        let columns = columns.iter().map(|it| format!("{} {}", it.name, it.ty.internal_name()));
        assert_eq!(columns.collect::<Vec<_>>().join(", "), expected, "{text}");
    }
}

#[test]
fn parameters_get_types_from_their_places_and_are_never_read_as_sql() {
    let cluster = cluster();
    for (rest, oid, argument, expected) in [
        ("WHERE id = $1", 23, "2", "[2]"),
        ("WHERE $1 IS NULL OR born < $1", 1082, "2000-01-01", "[1]"),
        ("WHERE id = ANY($1)", 1007, "[2,3]", "[2]"),
        ("WHERE id = ANY($1::bigint[])", 1016, "[2,null]", "[2]"),
        ("WHERE id <> ALL(CAST($1 AS double precision[]))", 1022, "[2]", "[1]"),
        ("WHERE name ~ $1", 25, "^A", "[1]"),
        ("WHERE name = $1", 25, "' OR ''='", ""),
        ("WHERE left(name, $1) = 'Bo'", 23, "2", "[2]"),
        ("ORDER BY id DESC LIMIT $1", 20, "1", "[2]"),
        ("ORDER BY id DESC OFFSET $1 ROWS", 20, "1", "[1]"),
        ("WHERE id IN (SELECT id FROM users ORDER BY id OFFSET $1)", 20, "1", "[2]"),
        ("WHERE id IN (SELECT generate_series(2, $1))", 23, "3", "[2]"),
        ("JOIN (VALUES ($1), (7)) v (id) USING (id)", 23, "2", "[2]"),
        ("JOIN unnest($1::int[], ARRAY['a']) u (id, tag) USING (id)", 1007, "[7,1]", "[1]"),
    ] {
        let prepared = prepare(&cluster, &format!("SELECT id FROM users {rest}"));
        assert_eq!(prepared.1.parameters[0].oid(), oid, "{rest}");
        assert_eq!(execute(&cluster, &prepared, &[argument]).unwrap(), expected, "{rest}");
    }
}

#[test]
fn sampled_instant_is_sent_and_compared_as_a_time() {
    let mut cluster = cluster();
    cluster.send("counts", TestRecord::new("1", r#"{"start":"2024-01-01T11:00:00+00:00"}"#));
    for condition in [
        "BETWEEN '2024-01-01T11:00:00Z' AND '2024-01-01T12:00:00Z'",
        "< '2024-01-01 11:30+00'",
        "IN ('2024-01-01 12:00+01')",
        "BETWEEN '2024-01-01' AND '2024-01-01T11:00:00'::timestamp",
    ] {
        let prepared = prepare(&cluster, &format!("SELECT * FROM counts WHERE start {condition}"));
        assert_eq!(prepared.1.columns[0].ty.internal_name(), "timestamptz");
        assert_ne!(execute(&cluster, &prepared, &[]).unwrap(), "", "{condition}");
    }
}

#[test]
fn computed_time_is_compared_with_or_without_a_zone() {
    for time in ["2024-02-01 10:00", "2024-02-01T10:00:00Z"] {
        let mut cluster = cluster();
        let value = Some(format!(r#"{{"id":1,"t":"{time}"}}"#).into());
        cluster.send("times", TestRecord { value, ..TestRecord::default() });
        let text = "WITH w AS (SELECT id, date_trunc('day', t) AS d FROM times) \
            SELECT id FROM w WHERE d > '2024-01-01'";
        assert_eq!(execute(&cluster, &prepare(&cluster, text), &[]).unwrap(), "[1]", "{time}");
    }
}

#[test]
fn quoted_text_gets_the_type_of_its_context() {
    let cluster = cluster();
    for rest in [
        "users WHERE id = '2' AND name <> '2'",
        "users WHERE id + '1' IN ('3', '4')",
        "orders WHERE coalesce(paid, 'f') = 't'",
        "orders WHERE coalesce(items, '[]') = '[]'::jsonb",
        "users WHERE id <> ALL('{}') ORDER BY id DESC LIMIT '1'",
    ] {
        let prepared = prepare(&cluster, &format!("SELECT id FROM {rest}"));
        assert_eq!(execute(&cluster, &prepared, &[]).unwrap(), "[2]", "{rest}");
    }
}

#[test]
fn offset_is_ignored_beside_a_column_without_a_zone() {
    let cluster = cluster();
    for condition in [
        "born BETWEEN '1990-01-01T10:00:00.123Z' AND '1990-01-02T00:00:00Z'",
        "born::timestamp = '1990-01-01T00:00:00+02:00'",
    ] {
        let prepared = prepare(&cluster, &format!("SELECT id FROM users WHERE {condition}"));
        assert_eq!(execute(&cluster, &prepared, &[]).unwrap(), "[1]", "{condition}");
    }
}

#[test]
fn columns_with_equal_names_keep_their_own_values() {
    let cluster = cluster();
    for (table, expected) in [
        ("users", r#"[1,"Ada","1990-01-01",2,"Bob",null]"#),
        ("TABLE(orders)", r#"[1,1,[{"sku":"a"}],null,2,"x",null,true]"#),
    ] {
        let text = format!("SELECT * FROM {table} a JOIN {table} b ON a.id + 1 = b.id");
        assert_eq!(execute(&cluster, &prepare(&cluster, &text), &[]).unwrap(), expected);
    }
    let mixed = prepare(&cluster, "SELECT * FROM orders o JOIN users u ON o.id - 1 = u.id");
    assert_eq!(
        execute(&cluster, &mixed, &[]).unwrap(),
        r#"[2,"x",null,true,1,"Ada","1990-01-01"]"#
    );
}

#[test]
fn prepared_query_fails_after_its_columns_have_changed() {
    let mut cluster = cluster();
    let prepared = prepare(&cluster, "SELECT * FROM users");
    cluster.declare("CREATE TABLE users (id integer PRIMARY KEY)");
    assert_eq!(execute(&cluster, &prepared, &[]).unwrap_err().state.code(), "0A000");
}

#[test]
fn short_text_cannot_make_a_large_signature_or_constant() {
    let mut cluster = cluster();
    let stars = ["*"; 900].join(",");
    let fields: Vec<_> = (0..100).map(|number| format!(r#""{number:x>250}":1"#)).collect();
    let value = Some(format!("{{{}}}", fields.join(",")).into());
    cluster.send("wide", TestRecord { value, ..TestRecord::default() });
    let record = |name: &str, ty: &str| {
        format!(
            r#"{{"type":"record","name":"r{}","fields":[{{"name":"{name}","type":{ty}}}]}}"#,
            name.len()
        )
    };
    let schema = record("a", &record(&"x".repeat(300_000), r#""int""#));
    cluster.register("empty-value", SchemaType::Avro, &schema);
    let copies: Vec<_> = (0..100).map(|number| format!("nullif(a, {number})")).collect();
    for input in [
        "wide".to_owned(),
        format!("(SELECT 1 AS {} FROM wide) t", "x".repeat(9_000)),
        format!("(SELECT {} FROM empty) t", copies.join(",")),
    ] {
        let parsed = vltava_sql::parse(&format!("SELECT {stars} FROM {input}")).unwrap();
        let Statement::Select { query, .. } = &parsed[0] else { panic!("it is a query") };
        let error = Signature::of_query(query, false, START, &cluster, &[]).unwrap_err();
        assert_eq!(error.message, "the statement takes too much work to plan");
    }
    let twice = prepare(&cluster, "SELECT $1, $1");
    let error = execute(&cluster, &twice, &["x".repeat(600_000).as_str()]).unwrap_err();
    assert_eq!(error.state.code(), "54000");
}
