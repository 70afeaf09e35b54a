//! `INSERT` and `DELETE`, against a model of the rows and against the records of a pipeline.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_schemas::SchemaType;
use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::write::{Record, Staging, Write};
use vltava_sql::{Argument, ColumnType, Declaration, SqlError, parse};
use vltava_streams::Timestamp;
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, values};

fn records(cluster: &Cluster, text: &str, texts: &[&str]) -> Result<Vec<Record>, SqlError> {
    let statements = parse(text)?;
    let write = Write::new(&statements[0], cluster)?;
    let argument = |(ty, text): (ColumnType, &&str)| Argument { ty, text: Some((*text).into()) };
    let arguments: Vec<_> = write.parameters(&[]).into_iter().zip(texts).map(argument).collect();
    write.records(&arguments, &mut staging())
}

pub(crate) fn staging() -> Staging {
    Staging::new(Timestamp(0), [1; 16], 0)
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
    let expected = Record { key, value: Some(values(&answer)[0].into()), ..Record::default() };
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
    let record = write.records(&[], &mut staging()).unwrap().remove(0);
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

/// Checks a `CREATE TABLE`, and returns its stored form.
fn stored(cluster: &Cluster, text: &str) -> Result<String, SqlError> {
    let Statement::CreateTable(create) = parse(text)?.remove(0) else { panic!("{text}") };
    Ok(Declaration::in_dialect(&create, cluster)?.to_string())
}

#[test]
fn omitted_columns_get_their_defaults_and_rows_get_random_keys() {
    let mut cluster = Cluster::default();
    let text = "CREATE TABLE t (a int NOT NULL DEFAULT -1, b text DEFAULT 'it''s' NULL, \
        c date DEFAULT current_date, d timestamptz DEFAULT CURRENT_TIMESTAMP, \
        e numeric[] DEFAULT ARRAY[(-1)::numeric(3, 1)], f int, id uuid DEFAULT gen_random_uuid())";
    let declared = stored(&cluster, text).unwrap();
    assert_eq!(Declaration::parse(&declared).unwrap().to_string(), declared);
    cluster.declare(&declared);
    let mut written = records(&cluster, "INSERT INTO t DEFAULT VALUES", &[]).unwrap();
    let text = "INSERT INTO t (f, b, a) VALUES (DEFAULT, NULL, 2), (3, DEFAULT, DEFAULT)";
    written.extend(records(&cluster, text, &[]).unwrap());
    let rest = r#""c":"1970-01-01","d":"1970-01-01T00:00:00+00:00","e":[-1.0],"id":""#;
    let starts = [r#""a":-1,"b":"it's""#, r#""b":null,"a":2"#, r#""f":3,"a":-1,"b":"it's""#];
    let mut uuids = Vec::new();
    for (record, start) in written.into_iter().zip(starts) {
        let row = String::from_utf8(record.value.unwrap()).unwrap();
        let id = row.strip_prefix(&format!("{{{start},{rest}")).unwrap_or_else(|| panic!("{row}"));
        uuids.extend([id[..36].to_owned(), String::from_utf8(record.key.unwrap()).unwrap()]);
    }
    assert!(uuids.iter().all(|it| it.len() == 36 && &it[13..15] == "-4"), "{uuids:?}");
    // The two statements have one seed.
    assert_eq!(uuids[2..].iter().collect::<BTreeSet<_>>().len(), 4);
    let keyed = records(&cluster, "INSERT INTO t (_key) VALUES ('k')", &[]).unwrap();
    assert_eq!(keyed[0].key, Some(b"k".into()));
}

/// The outcomes are PostgreSQL's.
#[test]
fn values_must_fit_the_declared_types() {
    for (ty, value, expected) in [
        ("char(3)", "abc  ", Ok("abc")),
        ("char(3)", "abcd", Err("22001")),
        ("char", "ab", Err("22001")),
        ("time", "09:30:00.5", Ok("09:30:00.5")),
        ("time", "25:00:00", Err("22007")),
        ("time", "9:30", Ok("09:30:00")),
        ("time", "9:05:00", Ok("09:05:00")),
        ("time", "09:30:00.500+02", Ok("09:30:00.5")),
        ("time", "09:30:60.000", Ok("09:31:00")),
        ("time(0)", "09:30:59.5", Ok("09:31:00")),
        ("timetz", "9:30+02", Ok("09:30:00+02")),
        ("numeric(5, 1)", "9999.95", Err("22003")),
        ("numeric(5, 1)", "many", Err("22P02")),
        ("timetz", "banana", Err("22007")),
        ("timestamp(0)", "2024-12-31 23:59:59.5", Ok("2025-01-01T00:00:00")),
        ("timestamp(0)", "1999-12-31 23:59:59.5", Ok("1999-12-31T23:59:59")),
        ("timestamptz(2)", "2024-01-01 10:00:00.124Z", Ok("2024-01-01T10:00:00.12+00:00")),
    ] {
        let mut cluster = Cluster::default();
        cluster.declare(&format!("CREATE TABLE t (a {ty})"));
        let written = records(&cluster, &format!("INSERT INTO t VALUES ('{value}')"), &[]);
        let row = written.map(|mut it| String::from_utf8(it.remove(0).value.unwrap()).unwrap());
        let expected = expected.map(|it| format!(r#"{{"a":"{it}"}}"#));
        assert_eq!(row.map_err(|it| it.state.code()), expected, "{value} as {ty}");
    }
}

#[test]
fn delete_finds_a_key_that_is_a_time_in_any_form() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a time PRIMARY KEY)");
    let key = |text: &str| records(&cluster, text, &[]).unwrap().remove(0).key;
    assert_eq!(key("DELETE FROM t WHERE a = '9:30'"), key("INSERT INTO t VALUES ('09:30:00.0')"));
}

#[test]
fn invalid_defaults_have_sqlstates() {
    for (column, code) in [
        ("serial", "0A000"),
        ("int GENERATED ALWAYS AS IDENTITY", "0A000"),
        ("int DEFAULT nextval('s')", "0A000"),
        ("int DEFAULT $1", "0A000"),
        ("int DEFAULT 1 DEFAULT 2", "42601"),
        ("int DEFAULT 'x'", "22P02"),
    ] {
        let error = stored(&Cluster::default(), &format!("CREATE TABLE t (a {column})"));
        assert_eq!(error.unwrap_err().state.code(), code, "{column}");
    }
    let table = Declaration::parse("CREATE TABLE t (a int DEFAULT 1)").unwrap();
    assert!(table.has_new_types(), "release 1.1 cannot parse it");
}

#[test]
fn long_insert_has_the_records_and_the_errors_of_short_ones() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a int PRIMARY KEY, b text)");
    let row = |n: usize| format!("({n}, /* ), */ 'é''),({}'::text)", ";".repeat(n % 90));
    let rows: Vec<_> = (0..2_500).map(row).collect();
    let insert = |rows: &[String]| format!("-- seed\nINSERT INTO t VALUES {}", rows.join(", "));
    let short = rows.chunks(500).flat_map(|it| records(&cluster, &insert(it), &[]).unwrap());
    let long = insert(&rows);
    let all = records(&cluster, &format!("{long}, ($1, NULL);"), &["7"]).unwrap();
    assert_eq!(all[..rows.len()], short.collect::<Vec<_>>());
    assert_eq!(all[rows.len()].key, Some(b"7".into()));
    let end = long.lines().last().unwrap().chars().count() as u32;
    for (rest, code, place) in [
        (", ('x', '')", "22P02", (2, end + 4)),
        (",\n (1)", "42601", (3, 3)),
        (", (1, upper('a'))", "54000", (2, end + 7)),
        (" RETURNING a", "0A000", (2, end + 2)),
        ("; SELECT 1", "54000", (2, end + 3)),
    ] {
        let SqlError { span, state, .. } =
            records(&cluster, &format!("{long}{rest}"), &[]).unwrap_err();
        assert_eq!((state.code(), (span.line, span.column)), (code, place), "{rest}");
    }
}

#[test]
fn plan_does_not_depend_on_not_null() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE t (a int PRIMARY KEY, b int DEFAULT 1 NOT NULL)");
    let plan = cluster.plan(&parse("SELECT b FROM t").unwrap()[0]).unwrap().unwrap();
    assert!(!plan.tables()["t"].to_string().contains("NOT NULL"));
    assert!(!plan.tables()["t"].has_new_types());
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
        ("INSERT INTO t VALUES (1, (SELECT 2))", "0A000"),
        ("DELETE FROM s WHERE _key = 'k'", "0A000"),
        ("DELETE FROM t WHERE a = ANY($1) AND b = ANY($1)", "54000"),
    ] {
        assert_eq!(records(&cluster, text, &[&many]).unwrap_err().state.code(), code, "{text}");
    }
}

#[test]
pub(crate) fn delete_by_key_counts_existing_rows_only_in_dialect_3() {
    for has_third_dialect in [false, true] {
        let mut cluster = Cluster { has_third_dialect, ..Cluster::default() };
        cluster.declare("CREATE TABLE t (a int PRIMARY KEY)");
        let statements = parse("DELETE FROM t WHERE a = 1").unwrap();
        let write = Write::new(&statements[0], &cluster).unwrap();
        assert_eq!(write.counts_existing_rows(), has_third_dialect);
    }
}
