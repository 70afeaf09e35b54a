//! What plans store and repartition, and how their state lasts through failures and replacements.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_sql::{Plan, parse};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{OperatorKind, Program, REASON_HEADER, Timestamp};

use crate::support::Cluster;

/// A pipeline over topics with three partitions, but `wide`, which has five.
pub(crate) fn plan(options: &str, query: &str) -> Plan {
    plan_in(2, options, query)
}

pub(crate) fn plan_in(dialect: u8, options: &str, query: &str) -> Plan {
    let mut cluster = Cluster { has_first_dialect: dialect == 1, ..Cluster::second() };
    for (topic, partitions) in [("a", 3), ("b", 3), ("wide", 5)] {
        cluster.create(topic).partitions = partitions;
    }
    let text = format!("CREATE PIPELINE p {options} AS INSERT INTO o {query}");
    cluster.plan(&parse(&text).unwrap()[0]).unwrap().unwrap()
}

fn program(query: &str) -> Program {
    program_in(2, query)
}

fn program_in(dialect: u8, query: &str) -> Program {
    plan_in(dialect, "", query).topology("p", None).build().unwrap()
}

/// The final rows of the result.
fn table(driver: &mut TestDriver, rows: &mut BTreeMap<String, String>) {
    for record in driver.read("o") {
        let key = record.key_text().unwrap().to_owned();
        match record.value_text() {
            Some(value) => _ = rows.insert(key, value.to_owned()),
            None => assert!(rows.remove(&key).is_some(), "{key} is deleted, and was not there"),
        }
    }
}

#[test]
fn filter_with_projection_is_one_operator() {
    let program =
        program("SELECT y * 2 AS z FROM (SELECT x + 1 AS y FROM a WHERE x > 0) WHERE y < 9");
    let operators: Vec<_> = program.nodes().iter().map(|node| node.operator.name()).collect();
    assert_eq!(operators, ["stream", "flat_map", "to", "dead_letters"]);
}

#[test]
fn rows_are_repartitioned_only_if_they_must_and_with_the_needed_columns() {
    let near = "AND b._time BETWEEN a._time AND a._time + INTERVAL '1 s'";
    let lookup = "SELECT a.x, b.y FROM a JOIN TABLE(b) b ON a._key = b._key";
    for (options, query, expected) in [
        ("", "SELECT count(*) FROM a GROUP BY _key, x", &[][..]),
        ("", lookup, &[]),
        ("", &format!("SELECT a.x FROM a JOIN b ON a._key = b._key {near}"), &[]),
        ("", "SELECT count(*) FROM (SELECT DISTINCT x, y FROM a) GROUP BY x", &["a.x", ""]),
        (
            "",
            "SELECT sum(a.x) FROM a JOIN TABLE(b) b ON a.k = b._key WHERE a.z GROUP BY a.k, b.y",
            &["a.k, a.x"],
        ),
        ("", "SELECT a.x FROM a JOIN TABLE(wide) b ON a._key = b._key", &["a._key, a.x"]),
        (
            "",
            &format!("SELECT b.y FROM a JOIN wide b ON a._key = b._key {near}"),
            &["a._key", "wide.y"],
        ),
        ("WITH (repartition = true)", lookup, &["a._key, a.x", "b.y"]),
    ] {
        let stores = plan(options, query).stores;
        let shapes = stores.iter().filter_map(|store| store.shape.strip_prefix("repartition"));
        let columns: Vec<_> = shapes.map(|shape| shape.trim_start_matches(" with ")).collect();
        assert_eq!(columns, expected, "{query}");
    }
}

#[test]
fn shapes_of_stores_change_only_if_their_state_would_be_wrong() {
    let shapes = |query: &str| -> Vec<_> {
        plan("", query).stores.into_iter().map(|store| (store.name, store.shape)).collect()
    };
    let sums = "SELECT k, sum(x) FROM a GROUP BY k";
    let window =
        |time, size| format!("SELECT sum(x) FROM TUMBLE(a, {time}, '{size}') GROUP BY window_end");
    let lookup = |columns| format!("SELECT {columns} FROM a JOIN TABLE(b) b ON a.k = b._key");
    let over_table = |columns| format!("SELECT {columns} FROM TABLE(a) GROUP BY k");
    for (old, new, continues) in [
        (sums, "SELECT max(t.y), SUM(t.x) * 2 AS s, t.k FROM a t WHERE t.x > 0 GROUP BY 3", true),
        (sums, "WITH w AS (SELECT k AS key, x FROM a) SELECT sum(x) FROM w GROUP BY key", true),
        (sums, "SELECT sum(x) FROM a GROUP BY lower(k)", false),
        (sums, "SELECT sum(x) FROM CHANGES(a) GROUP BY k", false),
        (sums, "SELECT sum(x) FROM a, UNNEST(l) e GROUP BY k", false),
        (&window("_time", "1 minute"), &window("_time", "60 seconds"), true),
        (&window("_time", "1 minute"), &window("_time", "2 minutes"), false),
        (&window("at", "1 minute"), &window("paid", "1 minute"), false),
        (&lookup("a.x, a.y"), &lookup("a.y + a.x, b.z"), true),
        (&lookup("a.x"), &lookup("a.y"), false),
        (&over_table("sum(x)"), &over_table("sum(x), count(y)"), false),
    ] {
        assert_eq!(shapes(old) == shapes(new), continues, "{new}");
    }
}

/// Each statement is replaced by the one with the second text in place of `?`.
#[test]
fn what_dialect_1_stores_of_a_table_depends_on_its_conditions_and_expressions() {
    let groups = |topic| format!("(SELECT k, count(*) AS n FROM {topic} GROUP BY k)");
    let both = format!("FROM {} l JOIN {} r ON l.k = r.k", groups("a"), groups("b"));
    let joined = "TABLE(a) a JOIN TABLE(b) b ON a.k = b._key";
    let numbers = ["0", "1"];
    for (query, [old, new], continues) in [
        ("SELECT sum(x) ? FROM TABLE(a) GROUP BY k", ["", ", count(*)"], false),
        ("SELECT sum(x + ?) FROM TABLE(a) GROUP BY k", numbers, false),
        ("SELECT count(*) FILTER (WHERE x > ?) FROM TABLE(a) GROUP BY k", numbers, false),
        ("SELECT count(*) FROM TABLE(a) WHERE x > ? GROUP BY k", numbers, false),
        ("SELECT y FROM TABLE(a) WHERE x > ? ORDER BY y LIMIT 3", numbers, false),
        ("SELECT count(*) FROM (SELECT k FROM a GROUP BY k HAVING sum(x) > ?)", numbers, false),
        (&format!("SELECT b.y FROM {joined} WHERE a.x > ?"), numbers, false),
        (&format!("SELECT b.y FROM {joined} AND b.y > ?"), numbers, false),
        (&format!("SELECT count(*) FROM {joined} AND a.x > b.y + ?"), numbers, false),
        (
            "SELECT b.y FROM a JOIN (SELECT * FROM TABLE(b) WHERE y > ?) b ON a.k = b._key",
            numbers,
            false,
        ),
        (
            "SELECT sum(?) FROM TABLE(a) l JOIN TABLE(a) r ON l.k = r._key",
            ["l.x - r.x", "r.x - l.x"],
            false,
        ),
        (&format!("SELECT sum(?) {both}"), ["l.n - r.n", "r.n - l.n"], false),
        ("SELECT sum(x) + ? FROM TABLE(a) GROUP BY k", numbers, true),
        ("SELECT sum(x) FROM TABLE(a) GROUP BY k HAVING sum(x) > ?", numbers, true),
        ("SELECT sum(n) FROM (SELECT count(*) AS n FROM a WHERE x > ? GROUP BY k)", numbers, true),
        ("SELECT b.y FROM a JOIN TABLE(b) b ON a.k = b._key WHERE b.y > ?", numbers, true),
    ] {
        let [old, new] = [old, new].map(|text| plan_in(1, "", &query.replace('?', text)));
        let shapes = |plan: &Plan| -> Vec<_> {
            plan.stores.iter().map(|store| (store.name.clone(), store.shape.clone())).collect()
        };
        assert_eq!(shapes(&old) == shapes(&new), continues, "{query}");
        // The preview of a replacement finds each change of a table in one of these.
        let is_noticed =
            (old.stores, old.expressions, old.origin) != (new.stores, new.expressions, new.origin);
        assert!(is_noticed || !new.writes.is_table, "{query}");
    }
}

#[test]
fn keys_are_checked_where_a_pipeline_relies_on_their_partitions() {
    let near = "a._key = b._key AND b._time BETWEEN a._time AND a._time + INTERVAL '1 s'";
    for (options, query, expected) in [
        ("", "SELECT count(*) FROM a GROUP BY _key, x", 1),
        ("", "SELECT count(*) FROM TUMBLE(a, at, '1 s') WHERE x GROUP BY _key, window_end", 1),
        ("", &format!("SELECT a.x FROM a JOIN b ON {near}"), 2),
        ("", "SELECT count(*) FROM a GROUP BY x", 0),
        ("WITH (repartition = true)", "SELECT count(*) FROM a GROUP BY _key", 0),
        ("WITH (repartition = true)", "SELECT count(*) FROM TABLE(a)", 1),
    ] {
        // Dialect 2 does not rely on the partitions of a table.
        let dialect = if query.contains("TABLE(") { 1 } else { 2 };
        let program = plan_in(dialect, options, query).topology("p", None).build().unwrap();
        let checks = program.nodes().iter().filter(|node| node.operator == OperatorKind::CheckKeys);
        assert_eq!(checks.count(), expected, "{query}");
    }
}

/// The counts of a join's matches are stored under its name.
#[test]
pub(crate) fn lookup_keeps_its_name_in_a_replacement() {
    for start in ["a", "a LEFT", "a CROSS JOIN UNNEST(a.list) AS e LEFT"] {
        let program = program(&format!("SELECT b.n FROM {start} JOIN TABLE(b) b ON a.x = b._key"));
        let lookup = program.nodes().iter().find(|node| node.operator.is_join()).unwrap();
        assert_eq!(lookup.name, "lookup-in-table-b._key", "{start}");
    }
}

/// In dialect 1, the first row has the key until it is deleted, and each change of the other is rejected.
#[test]
fn rows_with_one_key_in_the_topic_never_replace_each_other() {
    let ranked = "SELECT g, row_number() OVER (PARTITION BY g ORDER BY n) AS r FROM TABLE(a)";
    let groups = "(SELECT g FROM TABLE(a) GROUP BY g)";
    for query in [
        format!("SELECT g FROM ({ranked}) WHERE r = 1"),
        format!("SELECT l.g FROM {groups} l LEFT JOIN TABLE(b) b ON l.g = b._key"),
    ] {
        let mut random = ChaCha8Rng::seed_from_u64(0);
        let mut driver = TestDriver::new(program_in(1, &query)).partitions("a", 3).crashing();
        let mut exists = [false; 6];
        let mut owners = [None; 3];
        let mut result = BTreeMap::new();
        for _ in 0..100 {
            let at = random.random_range(0..6);
            let row = |at: usize| match at % 2 {
                0 => format!(r#"{{"g":{}}}"#, at / 2),
                _ => format!(r#"{{"g":"{}"}}"#, at / 2),
            };
            exists[at] = !exists[at];
            let value = exists[at].then(|| row(at).into());
            driver.send("a", TestRecord { value, ..TestRecord::new(at.to_string(), "") });
            let owner = &mut owners[at / 2];
            owner.take_if(|owner| *owner == at);
            let is_rejected = exists[at] && *owner.get_or_insert(at) != at;
            let rejected = driver.read("p.errors");
            let rejected: Vec<_> = rejected.iter().filter_map(TestRecord::value_text).collect();
            assert_eq!(rejected, Vec::from_iter(is_rejected.then(|| row(at))), "{query}");
            table(&mut driver, &mut result);
            let expected = owners.iter().flatten().map(|at| ((at / 2).to_string(), row(*at)));
            assert_eq!(result, expected.collect(), "{query}");
        }
    }
}

#[test]
fn aggregates_continue_when_others_are_added_or_removed() {
    let mut driver =
        TestDriver::new(program("SELECT sum(x) AS x, count(*) AS n FROM a GROUP BY k"));
    let record = || TestRecord::keyless(r#"{"k":"k","x":900,"y":1}"#);
    driver.send("a", record());
    driver
        .upgrade(program("SELECT avg(y) > 0 AS a, sum(y) AS y, sum(x) AS x FROM a GROUP BY k"))
        .unwrap();
    driver.send("a", record());
    assert_eq!(driver.read("o")[1].value_text(), Some(r#"{"a":true,"y":1,"x":1800}"#));
}

#[test]
fn record_that_fails_or_is_late_after_a_repartition_is_readable() {
    let query = "SELECT a.x / b.y FROM a JOIN TABLE(b) b ON a.k = b._key";
    let mut driver = TestDriver::new(program(query));
    driver.send("b", TestRecord::new("7", r#"{"y":0}"#));
    driver.send("a", TestRecord::new("k", r#"{"k":7,"x":1.50}"#));
    let failed = driver.read("p.errors").remove(0);
    assert_eq!(failed.value_text(), Some(r#"{"a._key":"k","a.x":1.50}"#));
    assert_eq!(failed.header_text(REASON_HEADER), Some("a.x / b.y: division by zero"));

    let query = "SELECT sum(x) FROM TUMBLE(a, _time, '1 s') GROUP BY k, l, window_start";
    let mut driver = TestDriver::new(program(query));
    for time in [5000, 0] {
        driver.send("a", TestRecord::keyless(r#"{"k":7,"x":2}"#).at(Timestamp(time)));
    }
    let late = driver.read("p.errors").remove(0);
    assert_eq!((late.key_text(), late.value_text()), (Some("[7,null]"), Some(r#"{"sum(a.x)":2}"#)));
}

#[test]
fn distinct_values_of_a_stream_have_no_limit() {
    let mut driver = TestDriver::new(program("SELECT count(DISTINCT x) AS n FROM a"));
    for x in (0..10_001).chain([5]) {
        driver.send("a", TestRecord::keyless(format!(r#"{{"x":{x}}}"#)));
    }
    assert_eq!(driver.read("o").last().unwrap().value_text(), Some(r#"{"n":10001}"#));
}

/// The rows of a table: a group and a number by their key.
type Rows = BTreeMap<String, (u8, u8)>;
/// Computes the result of a query from them.
type Expected = fn(&Rows) -> BTreeMap<String, String>;

fn groups(rows: &Rows) -> BTreeMap<String, String> {
    let of = |group: u8| {
        let mut numbers: Vec<_> =
            rows.values().filter(|row| row.0 == group).map(|row| row.1).collect();
        let sum: u8 = numbers.iter().sum();
        numbers.sort_unstable();
        numbers.dedup();
        (sum > 5).then(|| (group.to_string(), format!(r#"{{"s":{sum},"d":{}}}"#, numbers.len())))
    };
    (0..3).filter_map(of).collect()
}

fn ranking(rows: &Rows) -> BTreeMap<String, String> {
    let of = |group: u8| {
        let mut rows: Vec<_> = rows.iter().filter(|(_, row)| row.0 == group).collect();
        rows.sort_by_key(|(_, row)| std::cmp::Reverse(row.1));
        let first = rows.into_iter().zip(1..=2);
        first.map(move |((key, _), place)| {
            (format!("[{group},{place}]"), format!(r#"{{"k":"{key}"}}"#))
        })
    };
    (0..3).flat_map(of).collect()
}

fn references(rows: &Rows) -> BTreeMap<String, String> {
    let joined = rows.iter().filter_map(|(key, (group, number))| {
        let (_, other) = rows.get(&group.to_string()).filter(|(_, other)| other >= number)?;
        Some((key.clone(), format!(r#"{{"n":{other}}}"#)))
    });
    joined.collect()
}

#[test]
fn results_over_a_changing_table_equal_plain_loops_after_each_record() {
    let ranked =
        "SELECT _key AS k, row_number() OVER (PARTITION BY g ORDER BY n DESC) AS r FROM TABLE(a)";
    let cases: [(&str, Expected); 3] = [
        (
            "SELECT sum(n) AS s, count(DISTINCT n) AS d FROM TABLE(a) GROUP BY g HAVING sum(n) > 5",
            groups,
        ),
        (&format!("SELECT k FROM ({ranked}) WHERE r < 3"), ranking),
        ("SELECT r.n FROM TABLE(a) l JOIN TABLE(a) r ON l.g = r._key AND r.n >= l.n", references),
    ];
    for (dialect, (seed, (query, expected))) in (0..).zip(cases).flat_map(|it| [(1, it), (2, it)]) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut driver =
            TestDriver::new(program_in(dialect, query)).partitions("a", 3).crashing().on_disk();
        let mut rows = Rows::new();
        let mut result = BTreeMap::new();
        for _ in 0..300 {
            let key = random.random_range(0..12).to_string();
            let mut record = TestRecord { value: None, ..TestRecord::new(&key, "") };
            rows.remove(&key);
            if random.random_ratio(3, 4) {
                let (group, number) = (random.random_range(0..3), random.random_range(0..6));
                record.value = Some(format!(r#"{{"g":{group},"n":{number}}}"#).into());
                rows.insert(key, (group, number));
            }
            driver.send("a", record);
            table(&mut driver, &mut result);
            assert_eq!(result, expected(&rows), "{query}");
        }
        assert_eq!(driver.read("p.errors"), []);
    }
}

/// Queries of `WITH` nest without brackets, so only their number limits the depth.
#[test]
fn longest_chain_of_named_queries_fits_the_stack() {
    let link = |at: usize| format!("w{} AS (SELECT DISTINCT x + 1 AS x FROM w{at})", at + 1);
    let links: Vec<_> = (0..30).map(link).collect();
    let query = format!("WITH w0 AS (SELECT x FROM a), {} SELECT x FROM w30", links.join(", "));
    let mut driver = TestDriver::new(program(&query));
    driver.send("a", TestRecord::keyless(r#"{"x":0}"#));
    assert_eq!(driver.read("o")[0].value_text(), Some(r#"{"x":30}"#));
}

#[test]
pub(crate) fn right_side_of_an_inner_join_is_tested_before_and_after_it_is_stored() {
    // With an interval below a second, each stored record has its own row.
    let join = |kind: &str, least: u8| {
        program(&format!(
            "SELECT b.y FROM a {kind} JOIN b ON a._key = b._key \
             AND b._time BETWEEN a._time AND a._time + INTERVAL '500 ms' WHERE b.y >= {least}"
        ))
    };
    for (kind, stored) in [("INNER", 2), ("LEFT", 3)] {
        let mut driver = TestDriver::new(join(kind, 2));
        for value in [r#"{"y":1}"#, r#"{"y":2}"#, r#"{"y":3}"#] {
            driver.send("b", TestRecord::new("k", value).at(Timestamp(5)));
        }
        assert_eq!(driver.changelog_rows().iter().filter(|(key, _)| key[0] == 1).count(), stored);
        driver.upgrade(join(kind, 3)).unwrap();
        driver.send("a", TestRecord::new("k", "{}").at(Timestamp(5)));
        let results = driver.read("o");
        assert!(results.iter().map(TestRecord::value_text).eq([Some(r#"{"y":3}"#)]), "{kind}");
    }
}

#[test]
fn condition_on_the_right_side_of_a_join_fails_no_row_without_a_match() {
    let mut driver = TestDriver::new(program(
        "SELECT y.v FROM a AS x JOIN a AS y ON x.k = y.pays \
         AND y._time BETWEEN x._time AND x._time + INTERVAL '1 s' WHERE x.kind = 'order' AND y.v > 5",
    ));
    for value in [r#"{"k":1,"kind":"order","v":"book"}"#, r#"{"pays":1,"kind":"pay","v":7}"#] {
        driver.send("a", TestRecord::keyless(value).at(Timestamp(5)));
    }
    let results = driver.read("o");
    assert!(results.iter().map(TestRecord::value_text).eq([Some(r#"{"v":7}"#)]));
}

#[test]
pub(crate) fn row_without_a_place_changes_its_ranking_only_in_dialect_1() {
    let query = "SELECT n FROM (SELECT n, row_number() OVER (PARTITION BY _key ORDER BY n) AS place \
        FROM a) WHERE place <= 2";
    for dialect in [1, 2] {
        let mut driver = TestDriver::new(program_in(dialect, query));
        let [_, full, later] = [1, 2, 3].map(|n| {
            driver.send("a", TestRecord::new("k", format!(r#"{{"n":{n}}}"#)).at(Timestamp(5)));
            driver.changelog_rows().into_iter().filter(|(key, _)| key[0] == 1).collect::<Vec<_>>()
        });
        assert_eq!(later != full, dialect == 1);
    }
}
