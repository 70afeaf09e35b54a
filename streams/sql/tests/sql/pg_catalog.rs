//! PostgreSQL's catalog and SQLSTATEs. `pg_catalog.txt` has the statements, and describes its format.

use vltava_schemas::SchemaType;
use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::{Argument, ColumnType, Plan, Signature, SqlError, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, START, values};

/// The rows of a statement, or the SQLSTATE of its first failing row.
fn outcome(cluster: &Cluster, text: &str) -> Result<String, SqlError> {
    let statement = parse(text)?.remove(0);
    let Statement::Select { query, .. } = &statement else {
        return cluster.plan(&statement).map(|_| "accepted".to_owned());
    };
    let signature = Signature::of_query(query, false, START, cluster, &[])?;
    let texts = text.split(" -- ").skip(1).map(|it| Some(it.to_owned()));
    let arguments: Vec<_> =
        signature.parameters.iter().zip(texts).map(|(&ty, text)| Argument { ty, text }).collect();
    let plan = Plan::of_prepared(query, false, START, cluster, (&signature, &arguments))?;
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    if let Some(rejected) = answer.rejected.first() {
        return Ok(rejected.state().code().to_owned());
    }
    assert!(signature.columns.iter().all(|it| it.ty != ColumnType::Jsonb), "{text}");
    let rows = values(&answer).into_iter().map(|row| {
        let row: serde_json::Value = serde_json::from_str(row).unwrap();
        signature.columns.iter().map(|it| row[&it.field].clone()).collect::<Vec<_>>()
    });
    Ok(serde_json::to_string(&rows.collect::<Vec<_>>()).unwrap())
}

#[test]
fn statements_of_clients_give_their_rows_or_sqlstates() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE orders (id bigint PRIMARY KEY, name text) WITH (topic = 'shop')");
    cluster.send("shop", TestRecord::new("1", r#"{"id":1,"name":"a"}"#));
    cluster.send("public.clicks", TestRecord::new("1", r#"{"public":{"c":{"id":7}}}"#));
    let cases = include_str!("pg_catalog.txt").lines().filter_map(|line| line.split_once(" → "));
    let mut failures = Vec::new();
    for (text, expected) in cases {
        let found = outcome(&cluster, text);
        if found.as_deref().unwrap_or_else(|error| error.state.code()) != expected {
            failures.push(format!("{text}\n  {found:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn catalog_lists_many_topics_but_the_columns_of_only_a_few() {
    let mut cluster = Cluster::default();
    for number in 0..600 {
        cluster.create(&format!("t{number}"));
    }
    assert_eq!(outcome(&cluster, "SELECT count(DISTINCT oid) FROM pg_class").unwrap(), "[[600]]");
    let all = "SELECT column_name FROM information_schema.columns";
    assert_eq!(outcome(&cluster, all).unwrap_err().state.code(), "54000");
    let oid = outcome(&cluster, "SELECT oid FROM pg_class WHERE relname = 't7'").unwrap();
    let oid = oid.trim_matches(['[', ']']);
    for text in [
        format!("{all} WHERE table_schema = 'public' AND table_name = $1 -- t7"),
        format!("SELECT attname FROM pg_attribute WHERE attrelid IN (1, {oid})"),
    ] {
        assert_eq!(outcome(&cluster, &text).unwrap(), r#"[["_value"]]"#, "{text}");
    }
}

#[test]
fn long_names_count_as_many_columns() {
    let (mut cluster, name) = (Cluster::default(), "x".repeat(900_000));
    let schema =
        format!(r#"{{"type":"record","name":"r","fields":[{{"name":"{name}","type":"int"}}]}}"#);
    for topic in ["a", "b", "c"] {
        cluster.create(topic);
        cluster.register(&format!("{topic}-value"), SchemaType::Avro, &schema);
    }
    let error = outcome(&cluster, "SELECT attnum FROM pg_attribute").unwrap_err();
    assert_eq!(error.state.code(), "54000");
}
