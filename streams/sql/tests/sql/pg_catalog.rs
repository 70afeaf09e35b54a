//! PostgreSQL's catalog and SQLSTATEs. `pg_catalog.txt` has the statements, and describes its format.

use vltava_protocol::ids::TopicId;
use vltava_schemas::SchemaType;
use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::write::Write;
use vltava_sql::{Argument, ColumnType, Plan, Signature, SqlError, View, parse};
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
        for has_third_dialect in [false, true] {
            cluster.has_third_dialect = has_third_dialect;
            let found = outcome(&cluster, text);
            if found.as_deref().unwrap_or_else(|error| error.state.code()) != expected {
                failures.push(format!("{text}\n  {found:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    cluster.has_third_dialect = false;
    assert_eq!(outcome(&cluster, "SELECT public.c.id::int FROM public.clicks c").unwrap(), "[[7]]");
}

#[test]
fn catalog_lists_the_columns_of_many_topics() {
    let mut cluster = Cluster::default();
    for number in 0..150 {
        cluster.create(&format!("s{number}"));
        cluster.declare(&format!("CREATE TABLE t{number} (id integer PRIMARY KEY, note text)"));
    }
    for (text, expected) in [
        ("SELECT count(DISTINCT oid) FROM pg_class", "[[450]]"),
        ("SELECT count(*) FROM information_schema.columns", "[[450]]"),
        ("SELECT count(*) FROM pg_constraint", "[[150]]"),
    ] {
        assert_eq!(outcome(&cluster, text).unwrap(), expected, "{text}");
    }
}

#[test]
fn broken_view_and_odd_field_do_not_hide_other_columns() {
    let mut cluster = Cluster { has_third_dialect: true, ..Cluster::default() };
    cluster.declare("CREATE TABLE t (id integer PRIMARY KEY)");
    let schema = r#"{"type":"object","additionalProperties":false,
        "properties":{"a\u0000b":{"type":"integer"}}}"#;
    cluster.create("odd");
    cluster.register("odd-value", SchemaType::Json, schema);
    let view = View {
        id: TopicId::ZERO,
        text: "SELECT gone FROM t".to_owned(),
        aliases: Vec::new(),
        columns: vec![("gone".to_owned(), "integer".to_owned())],
        inputs: [("t".to_owned(), "t".to_owned())].into(),
    };
    cluster.views.insert("broken".to_owned(), view);
    let text = "SELECT column_name FROM information_schema.columns ORDER BY 1";
    assert_eq!(outcome(&cluster, text).unwrap(), "[[\"a\u{fffd}b\"],[\"id\"]]");
    let plan = cluster.plan(&parse(text).unwrap()[0]).unwrap().unwrap();
    let warnings = cluster.run(&plan, Mode::Answer, LIMITS).unwrap().warnings;
    assert!(warnings.iter().any(|it| it.contains("the columns of broken")), "{warnings:?}");
}

/// A long name counts as many columns, so a statement fails if it describes the other tables too.
#[test]
fn only_the_chosen_tables_are_described() {
    let mut cluster = Cluster::default();
    let name = "x".repeat(900_000);
    let schema =
        format!(r#"{{"type":"record","name":"r","fields":[{{"name":"{name}","type":"int"}}]}}"#);
    for topic in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        cluster.create(topic);
    }
    cluster.register("a-value", SchemaType::Avro, &schema);
    let registered = cluster.schemas[0].1.clone();
    cluster.schemas =
        cluster.topics.keys().map(|topic| (format!("{topic}-value"), registered.clone())).collect();
    cluster.create("wanted");
    let error = outcome(&cluster, "SELECT attnum FROM pg_attribute").unwrap_err();
    assert_eq!(error.state.code(), "54000");
    for text in [
        "SELECT column_name FROM information_schema.columns WHERE table_name LIKE $1 -- w%",
        "SELECT attname FROM pg_attribute WHERE attrelid = 'wanted'::regclass",
        "SELECT attname FROM pg_attribute JOIN pg_class ON attrelid = oid WHERE upper(relname) = 'WANTED'",
        "SELECT attname FROM pg_class LEFT JOIN pg_attribute ON attrelid = oid WHERE relname = 'wanted'",
        "SELECT attname FROM pg_type t, pg_attribute, pg_class c \
         WHERE t.oid = atttypid AND c.oid = attrelid AND relname ~ '^w'",
    ] {
        assert_eq!(outcome(&cluster, text).unwrap(), r#"[["_value"]]"#, "{text}");
    }
}

/// The topic that a statement writes rows to or else reads, or the SQLSTATE of its error.
fn topic_in(cluster: &Cluster, text: &str) -> String {
    let statement = parse(text).unwrap().remove(0);
    let topic = match &statement {
        Statement::Insert(_) | Statement::Delete(_) => {
            Write::new(&statement, cluster).map(|write| write.topic().to_owned())
        }
        other => cluster.plan(other).map(|plan| plan.unwrap().reads.remove(0).topic),
    };
    topic.unwrap_or_else(|error| error.state.code().to_owned())
}

/// It has dialect 2, in which a name with a dot can be a topic or have a schema.
fn cluster_with_misleading_topics() -> Cluster {
    let mut cluster = Cluster::second();
    for topic in [
        "pay",
        "public.pay",
        "own",
        "public.lone",
        "pg_settings",
        "pg_orders",
        "pg_catalog.pg_class",
        "pg_catalog.pay",
        "information_schema.views",
    ] {
        cluster.create(topic).is_table = true;
    }
    cluster.declare("CREATE TABLE same WITH (topic = 'public.same')");
    cluster
}

#[test]
fn topic_captures_neither_a_table_nor_the_catalog() {
    let cluster = cluster_with_misleading_topics();
    // The name, and what it means to a query and to a write.
    for (name, read, written) in [
        (r#""public"."pay""#, "pay", "pay"),
        (r#"public."pay""#, "pay", "pay"),
        (r#""public".pay"#, "pay", "pay"),
        (r#""public"."lone""#, "42P01", "42P01"),
        (r#""public.pay""#, "public.pay", "public.pay"),
        (r#""public"."public.pay""#, "public.pay", "public.pay"),
        (r#""public.own""#, "42P01", "42P01"),
        ("public.pay", "42P09", "42P09"),
        ("public . pay", "42P09", "42P09"),
        ("public.own", "own", "own"),
        ("public.lone", "public.lone", "public.lone"),
        ("public.same", "public.same", "public.same"),
        ("pg_catalog.pay", "0A000", "0A000"),
        ("pg_catalog.pg_locks", "0A000", "0A000"),
        (r#""pg_catalog"."pg_class""#, "__pg_catalog.pg_class", "0A000"),
        (r#""pg_catalog.pay""#, "pg_catalog.pay", "pg_catalog.pay"),
        ("information_schema.views", "__pg_catalog.information_schema.views", "0A000"),
        ("pg_settings", "__pg_catalog.pg_settings", "pg_settings"),
        ("public.pg_settings", "pg_settings", "pg_settings"),
        ("pg_orders", "pg_orders", "pg_orders"),
    ] {
        for (text, expected) in [
            (format!("SELECT 1 FROM {name}"), read),
            (format!("SELECT 1 FROM TABLE({name})"), read),
            (format!("INSERT INTO {name} (_key, a) VALUES ('1', 1)"), written),
            (format!("DELETE FROM {name} WHERE _key = '1'"), written),
        ] {
            assert_eq!(topic_in(&cluster, &text), expected, "{text}");
        }
    }
}

#[test]
fn new_pipeline_rejects_a_schema_and_a_stored_one_keeps_its_topics() {
    let mut new = cluster_with_misleading_topics();
    // A table cannot take failing records.
    new.topics.values_mut().for_each(|topic| topic.is_table = false);
    let stored = Cluster { is_stored: true, ..new.clone() };
    for (name, topic, error) in [
        (r#""public"."pay""#, "public.pay", Some("0A000")),
        ("public.pay", "public.pay", Some("42P09")),
        ("pg_catalog.pay", "pg_catalog.pay", Some("0A000")),
        (r#""public.pay""#, "public.pay", None),
        ("public.lone", "public.lone", None),
        ("pg_settings", "pg_settings", None),
    ] {
        let copy = "SELECT a FROM TABLE(own)";
        for (rest, read) in [
            (format!("AS INSERT INTO r SELECT a FROM TABLE({name})"), topic),
            (format!("AS INSERT INTO {name} {copy}"), "own"),
            (format!("WITH (errors = {name}) AS INSERT INTO r {copy}"), "own"),
        ] {
            let text = format!("CREATE PIPELINE p {rest}");
            assert_eq!(topic_in(&new, &text), error.unwrap_or(read), "{text}");
            assert_eq!(topic_in(&stored, &text), read, "{text}");
        }
    }
    let text = "CREATE PIPELINE p AS INSERT INTO r SELECT a FROM TABLE(public.own)";
    assert_eq!(new.plan(&parse(text).unwrap()[0]).err().unwrap().help, "write own");
}

#[test]
fn index_of_a_topic_with_an_internal_name_does_not_serve_the_catalog() {
    let mut cluster = Cluster::default();
    cluster.indexes.push(("__pg_catalog.pg_database", "datname"));
    let text = "SELECT oid FROM pg_database WHERE datname = 'vltava'";
    let plan = cluster.plan(&parse(text).unwrap()[0]).unwrap().unwrap();
    assert!(plan.lookup_keys("__pg_catalog.pg_database").is_none());
}
