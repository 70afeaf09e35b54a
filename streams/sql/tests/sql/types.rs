//! Typed values in dialect 3, as far as `scenarios/types.md` cannot show them.

use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::write::Write;
use vltava_sql::{Argument, ColumnType, Declaration, Plan, Signature, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, START, values};
use crate::writes::staging;

fn cluster() -> Cluster {
    let mut cluster = Cluster { has_third_dialect: true, ..Cluster::default() };
    let Statement::CreateTable(create) = statement(
        "CREATE TABLE t (Id uuid, n int, at timestamptz, prices numeric(5, 2)[], PRIMARY KEY (ID))",
    ) else {
        panic!("it is no declaration")
    };
    cluster.declare(&Declaration::in_dialect(&create, &cluster).unwrap().to_string());
    let value = Some(r#"{"a":1,"at":"2024-01-01T00:00:00+00:00"}"#.into());
    cluster.send("s", TestRecord { value, ..TestRecord::default() });
    cluster
}

fn statement(text: &str) -> Statement {
    parse(text).unwrap().remove(0)
}

fn pipeline(cluster: &Cluster, query: &str) -> Plan {
    let text = format!("CREATE PIPELINE p AS INSERT INTO u\n{query}");
    cluster.plan(&statement(&text)).expect(query).unwrap()
}

#[test]
fn column_has_a_type_only_if_no_record_can_give_another() {
    let cluster = cluster();
    for (column, expected) in [
        ("a", None),
        ("a * 2", Some("numeric")),
        ("a::int / 2", Some("integer")),
        ("a - b", None),
        ("a - 1", None),
        ("(a - b) * 2", None),
        ("at + INTERVAL '1 day'", None),
        ("date_trunc('day', at)", None),
        ("date_trunc('day', at::date)", Some("timestamp with time zone")),
        ("coalesce(at, _time)", None),
        ("coalesce(a, 0)", None),
        ("a -> 'b'", None),
        ("a ->> 'b'", Some("text")),
        ("ARRAY[a]", None),
        ("ARRAY[a::int, '2']", Some("integer[]")),
    ] {
        let plan = pipeline(&cluster, &format!("SELECT {column} AS x FROM s"));
        assert_eq!(plan.column_types()[0].map(ColumnType::name), expected, "{column}");
    }
    let second = Cluster { has_third_dialect: false, ..cluster };
    assert_eq!(pipeline(&second, "SELECT n FROM t").column_types(), [None]);
}

#[test]
fn samples_describe_only_what_is_not_certain() {
    let Statement::Select { query, .. } = statement(
        "SELECT a, at, a / 2, a::int / $1, ARRAY[a], ARRAY[$2::uuid], a::real, a::numeric FROM s",
    ) else {
        panic!("it is no query")
    };
    let signature = Signature::of_query(&query, false, START, &cluster(), &[]).unwrap();
    let types: Vec<_> = signature.columns.iter().map(|it| it.ty.name()).collect();
    let expected =
        "numeric, timestamp with time zone, numeric, integer, jsonb, uuid[], real, numeric";
    assert_eq!(types.join(", "), expected);
    assert_eq!(signature.parameters, [ColumnType::Integer, ColumnType::Uuid]);
}

#[test]
fn texts_of_a_client_take_the_type_of_uuids_and_of_json() {
    let mut cluster = cluster();
    let id = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    cluster.send("t", TestRecord::new(id, format!(r#"{{"Id":"{id}","n":1}}"#)));
    let ids = format!(r#"["{}"]"#, id.to_uppercase());
    for (condition, ty, text) in [
        ("id = ANY($1)", ColumnType::Text.array(), ids.as_str()),
        ("ARRAY[id] = $1", ColumnType::Text.array(), ids.as_str()),
        ("jsonb_build_object('a', n) @> $1", ColumnType::Text, r#"{"a":1}"#),
    ] {
        let Statement::Select { query, .. } =
            statement(&format!("SELECT n FROM t WHERE {condition}"))
        else {
            panic!("it is no query")
        };
        let signature = Signature::of_query(&query, false, START, &cluster, &[Some(ty)]).unwrap();
        let arguments = [Argument { ty, text: Some(text.to_owned()) }];
        let plan = Plan::of_prepared(&query, false, START, &cluster, (&signature, &arguments));
        let answer = cluster.run(&plan.unwrap(), Mode::Answer, LIMITS).unwrap();
        assert_eq!(values(&answer), [r#"{"n":1}"#], "{condition}");
    }
}

#[test]
fn writes_normalize_their_keys_and_convert_their_values() {
    let cluster = cluster();
    let records = |text: &str| Write::new(&statement(text), &cluster)?.records(&[], &mut staging());
    let id = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let upper = id.to_uppercase();
    let inserted = records(&format!(
        "INSERT INTO vltava.public.T (id, N, at, prices) VALUES ('{upper}', 7 / 2, '2024-03-01', '{{1,NULL}}')"
    ));
    let row =
        format!(r#"{{"Id":"{id}","n":3,"at":"2024-03-01T00:00:00+00:00","prices":[1.00,null]}}"#);
    let inserted = inserted.unwrap().remove(0);
    assert_eq!((inserted.key, inserted.value), (Some(id.into()), Some(row.into())));
    let deleted =
        records(&format!("DELETE FROM public.t WHERE T.id = ANY('{{{upper}}}')")).unwrap();
    assert_eq!(deleted[0].key, Some(id.into()));
    let invalid = records("INSERT INTO t (id) VALUES ('not a uuid')").unwrap_err();
    assert_eq!(invalid.state.code(), "22P02");
}

#[test]
fn insert_accepts_the_parameters_that_postgresql_accepts() {
    let mut cluster = cluster();
    cluster.declare("CREATE TABLE w (id uuid, ids uuid[], n int) WITH (uuids = 'checked')");
    // The port passes a parameter of the type `uuid` as a text.
    let id = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    for (column, value, text, state) in [
        ("id", "coalesce(nullif($1, $1), CASE WHEN true THEN $1 END)", id, None),
        ("ids", "ARRAY[$1]", id, None),
        ("ids", "ARRAY['a']", id, Some("42804")),
        ("n", "abs($1)", "-5", None),
        ("n", "upper($1)", "5", Some("42804")),
        ("n", "$1::nothing", "5", Some("42704")),
    ] {
        let insert = statement(&format!("INSERT INTO w (_key, {column}) VALUES ('k', {value})"));
        let arguments = [Argument { ty: ColumnType::Text, text: Some(text.to_owned()) }];
        let records = Write::new(&insert, &cluster).unwrap().records(&arguments, &mut staging());
        assert_eq!(records.err().map(|it| it.state.code()), state, "{value}");
    }
}

#[test]
fn first_column_of_uuids_extends_a_table() {
    let table = |rest: &str| Declaration::parse(&format!("CREATE TABLE t (a {rest}")).unwrap();
    assert!(table("int, b uuid) WITH (uuids = 'checked')").extends(&table("int)")));
    assert!(!table("uuid, b uuid) WITH (uuids = 'checked')").extends(&table("uuid)")));
}

#[test]
fn stored_statement_keeps_the_meaning_of_a_compacted_topic() {
    for is_compacted in [false, true] {
        let mut cluster = cluster();
        cluster.compacted.extend(is_compacted.then(|| "s".to_owned()));
        let created = pipeline(&cluster, "SELECT a FROM s");
        assert_eq!(created.reads[0].is_table, is_compacted);
        let stored = Cluster {
            is_stored: true,
            tables: created.tables().values().cloned().collect(),
            compacted: (!is_compacted).then(|| "s".to_owned()).into_iter().collect(),
            ..cluster
        };
        assert_eq!(pipeline(&stored, "SELECT a FROM s").explain(), created.explain());
    }
}

#[test]
fn plan_lists_what_means_something_else_in_dialect_2() {
    let mut cluster = cluster();
    cluster.compacted.push("s".to_owned());
    let plan = pipeline(
        &cluster,
        "SELECT n / 2 AS x, n + 1 AS y, a / 2 AS z FROM public.t, s WHERE t.at > '2024-03-01'",
    );
    let changes: Vec<_> = plan.changes_of_meaning().collect();
    assert_eq!(
        changes,
        [
            "line 2, column 10: `n / 2` truncates the quotient",
            "line 2, column 22: `n + 1` fails if it is out of range for integer",
            "line 2, column 48: `public.t` means t, and not a topic with this prefix",
            "line 2, column 58: `s` means the rows of the compacted topic, and not its records",
            "line 2, column 73: `'2024-03-01'` is cast to timestamptz",
        ]
    );
}
