//! Cuts statements at their subqueries into chains. The rows, the types and the key must not depend on that.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_schemas::SchemaType;
use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::write::Write;
use vltava_sql::{Declaration, Plan, parse};
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::fuzz::cases;
use crate::run::plan;
use crate::support::{Cluster, LIMITS, values};
use crate::writes::staging;

/// Each column but `id` with its type, its values, and expressions and an aggregate that give such a column.
/// The results of the expressions are wrong if their operands are read as texts, or with another scale.
#[rustfmt::skip]
const COLUMNS: [[&str; 5]; 14] = [
    ["g", "integer", "1|2|3|7", "g / 2|d - date '2024-01-01'|(term > '9 days')::int", "count(*)"],
    ["n", "numeric", "1|1.0|19.90|19.9|-0.000000000000000000010", "n + price|id / 2.0", "sum(n)"],
    ["price", "numeric(9, 2)", "1|19.9|-0.05", "-price|coalesce(price, 0)", "max(price)"],
    ["f", "double precision", "0.1|1e20|-2.50", "f * 2|f + g", "min(f)"],
    ["s", "text", r#""1"|"01"|"[null]"|"a\"ž"|"""#, "concat(s, n)|term::text|ts::text", "max(s)"],
    ["b", "boolean", "true|false", "ts < d|tz >= '2024-01-31'", "bool_or(b)"],
    ["d", "date", r#""2024-01-31"|"2024-02-29"|"0100-01-01""#, "d + 7|ts::date", "max(d)"],
    ["ts", "timestamp", r#""2024-01-31 00:00"|"2024-01-31T10:00:00.000001""#, "d + term|date_trunc('day', ts)", "min(ts)"],
    ["tz", "timestamptz", r#""2024-01-31T01:00:00+01:00"|"2024-01-31T00:00:00Z""#, "tz - term|ts::timestamptz", "max(tz)"],
    ["term", "interval", r#""1 year"|"360 days"|"9 days"|"10 days"|"240:00:00"|"-1 mons +2 days -00:00:00.5""#, "ts - d|-term|age(ts, d)", "max(term)"],
    ["j", "jsonb", r#"{"a":"1"}|{"a": [1.50]}|[]|2.0"#, "j -> 'a'|to_jsonb(s)", "to_jsonb(min(s))"],
    ["u", "uuid", r#""A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"|"a0eebc999c0b4ef8bb6d6bb9bd380a11""#, "md5(s)::uuid", "max(u::text)::uuid"],
    ["days", "date[]", r#"["2024-01-31",null]|[]"#, "ARRAY[d, days[1] + 1]", "array_agg(d ORDER BY d)"],
    ["raw", "any", r#"1.50|"1.50"|"2024-01-31"|{"b":1}|true"#, "coalesce(raw, s)", "max(raw::text)"],
];

type Table = BTreeMap<Vec<u8>, String>;

fn one_of<'t>(all: &'t str, random: &mut ChaCha8Rng) -> &'t str {
    all.split('|').collect::<Vec<_>>().choose(random).unwrap()
}

/// A query over the relation `$`. Both have `id` and the [`COLUMNS`].
fn stage(random: &mut ChaCha8Rng) -> String {
    let mut select = |of: &mut dyn FnMut([&'static str; 5], &mut ChaCha8Rng) -> &'static str| {
        COLUMNS.map(|column| format!("{} AS {}", of(column, random), column[0])).join(", ")
    };
    let computed = select(&mut |it, random| {
        if random.random_bool(0.4) { one_of(it[3], random) } else { it[0] }
    });
    let totals = select(&mut |it, _| it[4]);
    let mut keys = Vec::new();
    let groups = select(&mut |it, random| {
        let is_key = random.random_bool(0.15);
        keys.extend(is_key.then(|| format!("x.{}", it[0])));
        if is_key { it[0] } else { it[4] }
    });
    keys.extend(keys.is_empty().then(|| "x.g".to_owned()));
    let keys = keys.join(", ");
    match random.random_range(0..10) {
        0 => {
            "SELECT * FROM $ x WHERE term >= '10 days' OR d BETWEEN '2024-01-01' AND ts".to_owned()
        }
        1 => format!("SELECT id, {computed} FROM $ x"),
        2 => format!("SELECT id % 2 AS id, {computed} FROM $ x"),
        3 | 4 => format!("SELECT min(id) AS id, {groups} FROM $ x GROUP BY {keys}"),
        5 => format!("SELECT max(id) AS id, {totals} FROM $ x"),
        6 => format!("SELECT DISTINCT id / 3 AS id, {computed} FROM $ x"),
        7 => "SELECT * FROM $ x UNION ALL SELECT * FROM t".to_owned(),
        8 => "SELECT t.* FROM t LEFT JOIN $ x ON x.id = t.g".to_owned(),
        _ => "SELECT x.* FROM $ x JOIN t ON x.g = t.id AND x.term >= t.term".to_owned(),
    }
}

/// Updates and deletions of the table `t`.
fn history(random: &mut ChaCha8Rng) -> Vec<TestRecord> {
    let change = |_| {
        let id = random.random_range(1..8);
        let fields = COLUMNS.map(|[name, _, values, ..]| {
            format!(
                r#""{name}":{}"#,
                if random.random_bool(0.15) { "null" } else { one_of(values, random) }
            )
        });
        let mut record =
            TestRecord::new(id.to_string(), format!(r#"{{"id":{id},{}}}"#, fields.join(",")));
        record.value.take_if(|_| random.random_bool(0.15));
        record
    };
    (0..14).map(change).collect()
}

fn pipeline(cluster: &Cluster, name: &str, query: &str) -> Plan {
    plan(cluster, &format!("CREATE PIPELINE {name} AS INSERT INTO {name} {query}"))
}

/// Runs a statement over all records, and adds its table with the stored text of its declaration. Its name
/// says whether it is a view.
fn create(cluster: &mut Cluster, name: &str, query: &str) -> (String, Table) {
    let is_view = name.starts_with("view");
    let view = format!("CREATE MATERIALIZED VIEW {name} AS {query}");
    let plan = if is_view { plan(cluster, &view) } else { pipeline(cluster, name, query) };
    let mut driver = TestDriver::new(plan.topology(name, None).build().unwrap());
    for (topic, record) in
        cluster.records.iter().filter(|it| plan.reads.iter().any(|read| read.topic == it.0))
    {
        driver.send(topic, record.clone());
    }
    driver.finish(driver.now());
    assert_eq!(
        driver.read(&plan.writes.errors).first().map(|it| it.header_text(REASON_HEADER)),
        None,
        "{query}"
    );
    let declaration = plan.declaration().unwrap().to_string();
    cluster.declare(&declaration);
    let mut table = Table::new();
    for record in driver.read(name) {
        let key = record.key.clone().unwrap();
        match record.value_text() {
            Some(row) => table.insert(key, row.to_owned()),
            None => table.remove(&key),
        };
        cluster.send(
            name,
            TestRecord { key: record.key, value: record.value, ..TestRecord::default() },
        );
    }
    (declaration, table)
}

fn sorted<'r>(rows: impl IntoIterator<Item = &'r str>) -> Vec<&'r str> {
    let mut rows: Vec<_> = rows.into_iter().collect();
    rows.sort_unstable();
    rows
}

fn cluster() -> Cluster {
    let mut cluster = Cluster { has_third_dialect: true, ..Cluster::default() };
    let columns = COLUMNS.map(|[name, ty, ..]| format!("{name} {ty}")).join(", ");
    cluster.declare(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, {columns}) WITH (uuids = 'checked')"
    ));
    cluster.create("json");
    cluster
}

#[test]
fn rows_types_and_key_do_not_depend_on_the_cuts() {
    let mut with_keys = 0;
    for seed in 0..cases(40) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut cut = cluster();
        for record in history(&mut random) {
            cut.send("t", record);
        }
        let mut whole = cut.clone();
        let stages: Vec<_> = (0..random.random_range(2..4)).map(|_| stage(&mut random)).collect();
        let query = stages[1..]
            .iter()
            .fold(stages[0].replace('$', "t"), |inner, it| it.replace('$', &format!("({inner})")));
        let (declaration, expected) = create(&mut whole, "result", &query);
        let (last, first) = stages.split_last().unwrap();
        let mut input = "t".to_owned();
        for (at, stage) in first.iter().enumerate() {
            let name = format!("{}{at}", ["view", "pipeline"].choose(&mut random).unwrap());
            create(&mut cut, &name, &stage.replace('$', &input));
            input = name;
        }
        let (chained, found) = create(&mut cut, "result", &last.replace('$', &input));
        assert_eq!(chained, declaration, "seed {seed}: {query}");
        let rows = sorted(expected.values().map(String::as_str));
        assert_eq!(sorted(found.values().map(String::as_str)), rows, "seed {seed}: {query}");
        let key = Declaration::parse(&declaration).unwrap().primary_key;
        if !key.is_empty() {
            assert_eq!(found, expected, "seed {seed}: {query}");
            // A query then rejects each row that a lookup by these columns would not find.
            cut.indexes.push(("result", key.join(",").leak()));
            with_keys += 1;
        }
        let answer = cut.run(&plan(&cut, "SELECT * FROM result"), Mode::Answer, LIMITS).unwrap();
        assert_eq!(
            (sorted(values(&answer)), answer.rejected_count),
            (rows, 0),
            "seed {seed}: {query}"
        );
    }
    assert!((cases(10)..cases(35)).contains(&with_keys), "{with_keys}");
}

#[test]
fn groups_whose_keys_have_one_text_are_all_in_a_view() {
    const VALUES: &str =
        r#"1|"1"|{"base64":"MQ=="}|{"base64":"Mf90ZXh0"}|null|"[null]"|[null]|true|"true""#;
    let counts = "SELECT raw, count(*) AS n FROM t GROUP BY raw";
    let mut marked = 0;
    for seed in 0..cases(10) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let (mut changed, mut fresh) = (cluster(), cluster());
        let mut current = BTreeMap::new();
        for _ in 0..40 {
            let id = random.random_range(0..8);
            let row = format!(r#"{{"id":{id},"raw":{}}}"#, one_of(VALUES, &mut random));
            let record = TestRecord::new(id.to_string(), row);
            changed.send("t", record.clone());
            current.insert(id, record);
        }
        for record in current.into_values() {
            fresh.send("t", record);
        }
        let rows = |cluster: &Cluster, query: &str| {
            let answer = cluster.run(&plan(cluster, query), Mode::Answer, LIMITS).unwrap();
            assert_eq!(answer.rejected_count, 0, "seed {seed}: {query}");
            sorted(values(&answer)).join(" ")
        };
        let (_, table) = create(&mut changed, "view", counts);
        assert_eq!(table, create(&mut fresh, "view", counts).1, "seed {seed}");
        assert_eq!(table, create(&mut changed, "view_copy", "SELECT * FROM view").1, "seed {seed}");
        changed.indexes.push(("view", "raw"));
        assert_eq!(rows(&changed, "SELECT * FROM view"), rows(&changed, counts), "seed {seed}");
        marked += table.keys().filter(|key| key.ends_with(b"\xfftext")).count();
        for (ty, value) in [("string", "'1'"), ("number", "1"), ("string", "'[null]'")] {
            let query =
                format!("SELECT * FROM view WHERE jsonb_typeof(raw) = '{ty}' AND raw = {value}");
            let keys = plan(&changed, &query).lookup_keys("view").unwrap().unwrap().exact;
            let mut found = changed.clone();
            found
                .records
                .retain(|(_, it)| keys.iter().any(|key| it.key.as_deref() == Some(&key[..])));
            assert_eq!(rows(&found, &query), rows(&changed, &query), "seed {seed}: {query}");
        }
    }
    assert!(marked > 5, "{marked}");
}

#[test]
fn declaration_has_what_the_planner_knows() {
    let mut cluster = cluster();
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"},
        {"name":"day","type":{"type":"int","logicalType":"date"}}]}"#;
    cluster.register("avro-value", SchemaType::Avro, schema);
    cluster.create("avro");
    for (query, columns, options) in [
        (
            "SELECT id, price, ts - d AS took FROM t",
            "(id integer, price numeric(9, 2), took interval, PRIMARY KEY (id)) ",
            "",
        ),
        ("SELECT tz, s AS _key, s FROM t", "(tz timestamptz, s text, PRIMARY KEY (s)) ", ""),
        ("SELECT u, days, j FROM t", "(u uuid, days date[], j jsonb) ", ", uuids = 'checked'"),
        ("SELECT count(*) FROM json GROUP BY a", "(count bigint) ", ""),
        (
            "SELECT b, a, sum(c) FROM json GROUP BY a, b",
            "(b any, a any, sum numeric, PRIMARY KEY (a, b)) ",
            "",
        ),
        ("SELECT max(a - b) FROM json", "(max any) ", ", rows = 'one'"),
        ("SELECT * FROM TABLE(json)", "", ""),
        (
            "SELECT *, a AS _key, d::date AS d FROM TABLE(json)",
            "(d date, PRIMARY KEY (a)) ",
            ", other_columns = 'any'",
        ),
        ("SELECT *, a AS _key, 1 AS a FROM TABLE(json)", "(a integer) ", ", other_columns = 'any'"),
        ("SELECT * FROM TABLE(avro)", "(id bigint, day date) ", ""),
    ] {
        let found = pipeline(&cluster, "p", query).declaration().unwrap().to_string();
        let expected = format!(
            "CREATE TABLE p {columns}WITH (topic = 'p', declared_by = 'statement'{options})"
        );
        assert_eq!(found.replace('"', ""), expected);
        assert_eq!(Declaration::parse(&found).unwrap().to_string(), found);
    }
    let text = "CREATE PIPELINE p WITH (format = 'avro') AS INSERT INTO p SELECT id, d FROM t";
    assert!(
        plan(&cluster, text)
            .declaration()
            .unwrap()
            .to_string()
            .contains(r#""p" (PRIMARY KEY ("id"))"#)
    );
    assert!(pipeline(&cluster, "p", "SELECT a FROM json").declaration().is_none());
    cluster.has_third_dialect = false;
    assert!(pipeline(&cluster, "p", "SELECT id FROM t").declaration().is_none());
}

#[test]
fn open_table_keeps_its_types_and_its_other_fields() {
    let mut cluster = cluster();
    cluster.send("json", TestRecord::new("k", r#"{"d":"2024-01-31","other":1.50}"#));
    create(&mut cluster, "first", "SELECT *, d::date AS d FROM TABLE(json)");
    create(&mut cluster, "second", "SELECT * FROM first");
    let (_, table) = create(&mut cluster, "third", "SELECT d + 1 AS next, other FROM second");
    assert_eq!(table, [(b"k".to_vec(), r#"{"next":"2024-02-01","other":1.50}"#.to_owned())].into());
}

#[test]
fn time_without_a_certain_type_is_never_written_as_a_text() {
    let mut cluster = cluster();
    cluster.send(
        "json",
        TestRecord::new("k", r#"{"a":"2024-01-31T00:00:00Z","b":"2024-01-22T00:00:00Z"}"#),
    );
    let text =
        "CREATE PIPELINE p AS INSERT INTO p SELECT date_trunc('day', a) AS day FROM TABLE(json)";
    let error = cluster.plan(&parse(text).unwrap()[0]).unwrap_err();
    assert!(error.message.contains("day is a time"), "{error}");
    // Only its values show that this is not a number.
    let plan = pipeline(&cluster, "p", "SELECT a - b AS took FROM TABLE(json)");
    let answer = cluster.run(&plan, Mode::Try, LIMITS).unwrap();
    assert!(answer.rows.is_empty() && answer.rejected[0].reason.contains("took is an interval"));
    let cast = "SELECT date_trunc('day', a::timestamptz) AS day, (a - b)::interval AS took FROM TABLE(json)";
    assert_eq!(create(&mut cluster, "p", cast).1.len(), 1);
}

#[test]
fn derived_declaration_fails_a_row_instead_of_changing_its_value() {
    for (ty, written, read) in [
        ("integer", "7.00", Some("7")),
        ("integer", "7.5", None),
        ("integer", r#""07""#, None),
        ("integer", "true", None),
        ("boolean", "2", None),
        ("numeric(9, 2)", "1", Some("1.00")),
        ("numeric(9, 2)", "1.005", None),
        ("date", r#""2024-01-31T00:00:00""#, Some(r#""2024-01-31""#)),
        ("date", r#""2024-01-31T10:00:00""#, None),
        ("timestamp", r#""2024-01-31T10:00:00+01:00""#, None),
        ("integer[]", "[1,null,2.5]", None),
    ] {
        let mut cluster = cluster();
        cluster.declare(&format!("CREATE TABLE up (x {ty}) WITH (declared_by = 'statement')"));
        cluster.send("up", TestRecord::new("k", format!(r#"{{"x":{written}}}"#)));
        let reader = pipeline(&cluster, "down", "SELECT x FROM up");
        let answer = cluster.run(&reader, Mode::Try, LIMITS).unwrap();
        let row = read.map(|it| format!(r#"{{"x":{it}}}"#));
        assert_eq!(values(&answer).first().copied(), row.as_deref(), "{written} as {ty}");
        let has_failed = answer.rejected.iter().any(|it| it.reason.contains("another type"));
        assert_eq!(has_failed, read.is_none(), "{written} as {ty}");
    }
}

#[test]
fn second_dialect_ignores_a_derived_declaration() {
    let mut cluster = cluster();
    cluster.send("t", TestRecord::new("1", r#"{"id":1,"term":"9 days"}"#));
    cluster.send("t", TestRecord::new("2", r#"{"id":2,"term":"10 days"}"#));
    create(&mut cluster, "up", "SELECT id, term FROM t");
    cluster.create("up").is_table = true;
    let insert = parse("INSERT INTO up (_key, other) VALUES ('3', 1)").unwrap().remove(0);
    for (has_third_dialect, longest) in [(false, "9 days"), (true, "10 days")] {
        cluster.has_third_dialect = has_third_dialect;
        let query = plan(&cluster, "SELECT max(term) FROM up");
        let answer = cluster.run(&query, Mode::Answer, LIMITS).unwrap();
        assert_eq!(values(&answer), [format!(r#"{{"max":"{longest}"}}"#)]);
        let written = Write::new(&insert, &cluster).and_then(|it| it.records(&[], &mut staging()));
        assert_eq!(written.is_err(), has_third_dialect);
    }
}

#[test]
fn table_that_a_user_has_declared_needs_no_certain_types() {
    let mut cluster = cluster();
    let times = r#"{"a":"2024-01-31T10:00:00Z","b":"2024-01-22T10:00:00Z"}"#;
    cluster.send("json", TestRecord::new("k", times));
    let query = "SELECT date_trunc('day', a) AS day, a - b AS took FROM TABLE(json)";
    let mut declared = cluster.clone();
    declared.declare("CREATE TABLE p (day timestamptz, took interval)");
    let created = pipeline(&declared, "p", query);
    let tables = created.tables().values().cloned().collect();
    let stored = pipeline(&Cluster { is_stored: true, tables, ..cluster.clone() }, "p", query);
    for plan in [created, stored] {
        assert!(plan.declaration().is_none());
        let answer = cluster.run(&plan, Mode::Try, LIMITS).unwrap();
        assert_eq!(values(&answer), [r#"{"day":"2024-01-31T00:00:00+00:00","took":"9 days"}"#]);
    }
}

#[test]
fn user_cannot_write_the_options_of_a_result() {
    for option in ["ROWS = 'one'", "other_columns = 'any'", "declared_by = 'statement'"] {
        let text = format!("CREATE TABLE u (a int) WITH ({option})");
        let Statement::CreateTable(create) = parse(&text).unwrap().remove(0) else {
            panic!("{text}")
        };
        let error = Declaration::in_dialect(&create, &cluster()).unwrap_err();
        assert!(error.message.starts_with("only the result of a statement"), "{error}");
    }
}

#[test]
fn keys_of_earlier_statements_decide_the_order_of_joins() {
    for names in [["cus", "sup", "ord"], ["stg_cus", "stg_sup", "stg_ord"]] {
        let mut cluster = cluster();
        for name in ["cus", "sup", "ord"] {
            cluster.declare(&format!(
                "CREATE TABLE {name} (id int PRIMARY KEY, country text, cus int, sup int)"
            ));
            create(&mut cluster, &format!("stg_{name}"), &format!("SELECT * FROM {name}"));
        }
        let [cus, sup, ord] = names;
        let query = format!(
            "SELECT count(*) FROM {cus} c, {sup} s, {ord} o WHERE c.country = s.country AND o.cus = c.id AND o.sup = s.id"
        );
        let stores = pipeline(&cluster, "p", &query).stores;
        let first = stores.iter().find(|it| it.name.starts_with("join")).unwrap();
        assert!(!first.name.contains("country"), "{}", first.name);
    }
}
