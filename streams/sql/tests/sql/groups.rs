//! Compares groups with those of release 1.0, byte for byte, over seeded random records. A stored statement
//! continues after an upgrade and after a rollback only if both releases write the same bytes.
//!
//! The digests are those of this crate in release 1.0, except that of the groups over a table, which was
//! recorded later. A digest may change only with a deliberate change of results.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use sha2::{Digest, Sha256};
use vltava_protocol::ids::Timestamp;
use vltava_samples::Samples;
use vltava_sql::{Plan, parse};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{NODE_HEADER, OperatorKind, Program, REASON_HEADER};

use crate::support::{Cluster, START};

const AGGREGATES: &str = "count(*) AS c, count(v) AS cv, sum(n) AS s, avg(n) AS a, sum(big) AS sb, \
    sum(cents) AS sc, sum(edge) AS se, bool_or(n > 1) AS b, var_pop(n) AS vp, array_agg(DISTINCT n) AS l, \
    sum(CASE WHEN n = 7 THEN n * INTERVAL '1 day' WHEN n = 2 THEN n END) AS mixed, \
    count(DISTINCT v) AS dv, count(DISTINCT id) FILTER (WHERE n > 0) AS di, sum(DISTINCT cents) AS ds, \
    count(DISTINCT t::timestamptz) AS dt, count(DISTINCT t::timestamp) AS dl, count(DISTINCT t::date) AS dd, \
    count(DISTINCT n * INTERVAL '1 hour') AS dh";

/// The options of a statement, the rest of its query after the aggregates, and its digest.
const STATEMENTS: [(&str, &str, &str); 10] = [
    ("", ", min(n) AS lo, max(t) AS hi FROM a GROUP BY k", "7162d547a3355f11"),
    ("", "FROM a", "7af00f443430a5dd"),
    ("", "FROM a GROUP BY _key", "f1c13e29443267b9"),
    ("", ", 1 / (count(*) % 3) AS fails FROM a GROUP BY k, n > 0", "d604b74ea1130b94"),
    ("WITH (keep = '5 seconds')", "FROM a GROUP BY k", "d61b6b55dcf516f2"),
    ("", "FROM TABLE(a) GROUP BY k", "6d56639946d92659"),
    (
        "WITH (grace = '2 seconds')",
        "FROM TUMBLE(a, _time, INTERVAL '30 seconds') GROUP BY k, window_start",
        "d92e4cdb40f3049e",
    ),
    (
        "WITH (grace = '2 seconds')",
        "FROM TUMBLE(a, t, INTERVAL '30 seconds') GROUP BY k, window_start",
        "67c8d8b8b7a4b82c",
    ),
    (
        "",
        "FROM HOP(a, t, INTERVAL '20 seconds', INTERVAL '40 seconds') GROUP BY k, window_start",
        "ee1e9c5543ff3984",
    ),
    (
        "",
        "FROM SESSION(a, _time, INTERVAL '5 seconds') GROUP BY k, window_start",
        "c6abf91785f760c7",
    ),
];

/// The fields of a record, and their values. The sums of `edge` exceed 64 bits, and those of `big` overflow.
const FIELDS: [(&str, &str); 7] = [
    ("k", r#""x" "x" "x" "x" "" "" 1 null"#),
    ("id", "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 300 70000"),
    ("n", r#"null null 0 0 1 1 1 1.0 -1 -3 2 7 64 0.125 -8192 "one""#),
    ("cents", "null 0.00 0.01 -0.01 19.99 -250.00"),
    (
        "edge",
        "null 1 -1 9223372036854775807 -9223372036854775808 9223372036854775808 -9223372036854775809",
    ),
    ("big", "null null null 1 9e37 -9e37"),
    ("v", r#"null true false 1 1.00 "1" "" "žluť" [1] [1.0] {"a":1,"b":2} {"b":2,"a":1} [1e999]"#),
];

fn program(options: &str, query: &str) -> Program {
    plan(options, query, true).topology("p", None).build().unwrap()
}

fn plan(options: &str, query: &str, has_first_dialect: bool) -> Plan {
    let mut cluster = Cluster { has_first_dialect, ..Cluster::second() };
    cluster.create("a");
    let text = format!("CREATE PIPELINE p {options} AS INSERT INTO out {query}");
    let plan = parse(&text).and_then(|statements| cluster.plan(&statements[0]));
    plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap()
}

/// Unlike the sampling methods of `rand`, this gives the same result with every version of that crate.
fn pick<T: Copy>(items: &[T], random: &mut ChaCha8Rng) -> T {
    items[random.random::<u32>() as usize % items.len()]
}

/// About one record per second. Some are late, and some have no valid time.
fn records(seed: u64) -> impl Iterator<Item = TestRecord> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    (40..160).map(move |second| {
        let delay = pick(&[0, 0, 0, 0, 0, 1, 3, 40], &mut random);
        let millis = START.0 + 1000 * (second - delay);
        let mut value = match second % 29 {
            0 => r#"{"t":null"#.to_owned(),
            1 => r#"{"t":"never""#.to_owned(),
            _ => format!(r#"{{"t":"{}""#, jiff::Timestamp::from_millisecond(millis).unwrap()),
        };
        for (name, values) in FIELDS {
            let values: Vec<_> = values.split(' ').collect();
            write!(value, r#","{name}":{}"#, pick(&values, &mut random)).unwrap();
        }
        let key = pick(&["p", "q", "r", "s", "t"], &mut random);
        let mut record = TestRecord::new(key, value + "}").at(Timestamp(millis));
        record.value.take_if(|_| second % 23 == 0);
        record
    })
}

/// Everything that a statement has stored and written.
#[derive(Default)]
struct History {
    hash: Sha256,
    results: usize,
    reasons: BTreeSet<String>,
}

impl History {
    fn add(&mut self, bytes: Option<&[u8]>) {
        self.hash.update(bytes.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
        self.hash.update(bytes.unwrap_or_default());
    }

    /// Adds the shapes, rows and timers of all stores, and the records of all topics, also the internal ones.
    fn run(&mut self, program: Program, input: &str, records: impl Iterator<Item = TestRecord>) {
        let topics: BTreeSet<_> =
            program.nodes().iter().filter_map(|node| node.topic.clone()).collect();
        // Metrics and dead letters show the names of the operators after those for DISTINCT.
        for node in
            program.nodes().iter().rev().take_while(|node| node.operator != OperatorKind::Process)
        {
            self.add(Some(node.name.as_bytes()));
        }
        let mut driver = TestDriver::new(program);
        for (at, record) in records.enumerate() {
            driver.send(input, record);
            if at % 20 == 19 {
                for (key, value) in driver.changelog_rows() {
                    self.add(Some(&key));
                    self.add(Some(&value));
                }
                driver.fail_over();
            }
        }
        for topic in topics {
            self.add(Some(topic.as_bytes()));
            for record in driver.read(&topic) {
                self.results += usize::from(topic == "out");
                self.reasons.extend(record.header_text(REASON_HEADER).map(str::to_owned));
                self.add(record.key.as_deref());
                self.add(record.value.as_deref());
                self.add(Some(&record.timestamp.unwrap().0.to_be_bytes()));
                // A reason may be reworded, and the operators for DISTINCT have been combined.
                let is_stable = |name: &str| ![NODE_HEADER, REASON_HEADER].contains(&name);
                for (name, value) in record.headers.iter().filter(|it| is_stable(&it.0)) {
                    self.add(Some(name.as_bytes()));
                    self.add(value.as_deref());
                }
            }
        }
    }

    fn digest(self) -> String {
        assert!(
            self.results > 10,
            "{} results, and these failures: {:?}",
            self.results,
            self.reasons
        );
        format!("{:016x}", u64::from_be_bytes(*self.hash.finalize().first_chunk().unwrap()))
    }
}

#[test]
fn state_and_outputs_of_groups_equal_those_of_release_1_0() {
    let digests = STATEMENTS.map(|(options, rest, _)| {
        let mut history = History::default();
        for seed in 0..4 {
            history.run(
                program(options, &format!("SELECT {AGGREGATES} {rest}")),
                "a",
                records(seed),
            );
        }
        history.digest()
    });
    assert_eq!(digests, STATEMENTS.map(|(.., digest)| digest));
}

#[test]
fn repartitioned_rows_of_a_replaced_statement_are_read_as_in_release_1_0() {
    let former = "SELECT avg(id) AS gone, count(DISTINCT v) AS dv, sum(DISTINCT cents) AS ds, sum(big) AS sb \
        FROM a GROUP BY k";
    let former = program("", former);
    let topic = former.topics().into_iter().find(|topic| topic.as_str() != "a").unwrap();
    let mut driver = TestDriver::new(former);
    records(0).for_each(|record| driver.send("a", record));
    let mut history = History::default();
    let current = program("", &format!("SELECT {AGGREGATES} FROM a GROUP BY k"));
    history.run(current, topic.as_str(), driver.read(topic.as_str()).into_iter());
    assert_eq!(history.digest(), "25f5f245e1fb45d8");
}

#[test]
fn distinct_values_of_a_failed_record_are_counted_when_they_come_again() {
    let query = "SELECT count(DISTINCT x) AS x, count(DISTINCT y) AS y, sum(n) > 0 AS s FROM a";
    let mut driver = TestDriver::new(program("", query));
    for value in [r#"{"x":1,"y":1,"n":9e37}"#, r#"{"x":2,"y":2,"n":9e37}"#, r#"{"x":2,"y":2}"#] {
        driver.send("a", TestRecord::keyless(value));
    }
    let results = driver.read("out");
    let results: Vec<_> = results.iter().filter_map(TestRecord::value_text).collect();
    assert_eq!(results, [r#"{"x":1,"y":1,"s":true}"#, r#"{"x":2,"y":2,"s":true}"#]);
}

#[test]
fn each_distinct_aggregate_has_its_own_limit_of_work() {
    let counts =
        [0, 1, 2, 3].map(|at| format!("count(DISTINCT j) FILTER (WHERE n > {at}) AS c{at}"));
    let query = format!("SELECT {} FROM a GROUP BY _key", counts.join(", "));
    let mut driver = TestDriver::new(program("", &query));
    driver.send("a", TestRecord::new("k", format!(r#"{{"n":9,"j":[{}0]}}"#, "0,".repeat(200_000))));
    let results = driver.read("out");
    let results: Vec<_> = results.iter().filter_map(TestRecord::value_text).collect();
    assert_eq!(results, [r#"{"c0":1,"c1":1,"c2":1,"c3":1}"#]);
}

#[test]
fn shared_marks_give_the_results_of_separate_ones() {
    // With those in `AGGREGATES`, more than eight aggregates have the argument `v`.
    let counts = [1, 2, 3, 4, 5, 6, 7, 8, 9]
        .map(|at| format!("count(DISTINCT v) FILTER (WHERE id % {at} = 1) AS c{at}"));
    let more = counts.join(", ") + ", count(DISTINCT n) AS cn, avg(DISTINCT n) AS an";
    // Groups over a table have no marks, and other operators in dialect 2.
    let streams = (0..).zip(STATEMENTS).filter(|(_, it)| !it.1.contains("TABLE"));
    for (seed, (options, rest, _)) in streams {
        // Dialect 1 rejects a record whose only key is NULL.
        let filtered = |from| format!("{from}WHERE k IS NOT NULL GROUP BY k");
        let rest = rest.strip_suffix("GROUP BY k").map_or_else(|| rest.to_owned(), filtered);
        let query = format!("SELECT {more}, {AGGREGATES} {rest}");
        let plans = [true, false].map(|is_first| plan(options, &query, is_first));
        let has_marks = plans[1].stores.iter().any(|it| it.name.starts_with("distinct-"));
        assert_ne!(has_marks, plans[0].has_stores_of(&plans[1]), "{rest}");
        let [old, new] = plans.map(|plan| {
            let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
            for (at, record) in records(seed).enumerate() {
                driver.send("a", record);
                if at % 20 == 19 {
                    driver.fail_over();
                }
            }
            let mut changes = driver.read("out");
            // Only dialect 2 deletes a result that fails.
            changes.retain(|it| it.value.is_some() || !rest.contains("AS fails"));
            changes.into_iter().map(|it| (it.key, it.value)).collect::<Vec<_>>()
        });
        assert!(!old.is_empty() && old == new, "{rest}");
    }
}

#[test]
fn containers_count_integers_as_sets_do() {
    let query = "SELECT count(DISTINCT n) AS a, count(DISTINCT n) FILTER (WHERE b) AS b \
        FROM a GROUP BY _key";
    let mut driver = TestDriver::new(plan("", query, false).topology("p", None).build().unwrap());
    let mut random = ChaCha8Rng::seed_from_u64(0);
    // Each range crosses a boundary of the containers, or of the integers that they can hold.
    let middles = [0, 1 << 14, 1 << 16, 1 << 22, i64::MIN, i64::MAX].map(i128::from);
    let mut groups = [(); 2].map(|()| (BTreeSet::new(), BTreeSet::new()));
    for at in 1..=8000 {
        let n = middles[random.random_range(..middles.len())] + random.random_range(-150..150);
        let group = random.random_range(..groups.len());
        let b = random.random_bool(0.3);
        let fraction = if random.random() { ".00" } else { "" };
        let value = format!(r#"{{"n":{n}{fraction},"b":{b}}}"#);
        driver.send("a", TestRecord::new(group.to_string(), value));
        let (all, some) = &mut groups[group];
        all.insert(n);
        some.extend(b.then_some(n));
        let expected = format!(r#"{{"a":{},"b":{}}}"#, all.len(), some.len());
        assert_eq!(driver.read("out")[0].value_text(), Some(&expected[..]), "{n}");
        if at % 1000 == 0 {
            driver.fail_over();
        }
    }
}

#[test]
fn dense_integers_share_their_rows() {
    let plan = plan("", "SELECT count(DISTINCT n) AS c FROM a GROUP BY _key", false);
    let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
    let mut rows_after = |numbers: std::ops::Range<i32>| {
        numbers.for_each(|n| driver.send("a", TestRecord::new("k", format!(r#"{{"n":{n}}}"#))));
        driver.changelog_rows().len()
    };
    let first = rows_after(0..1);
    assert_eq!(rows_after(0..640), first + 9);
}

#[test]
fn shared_marks_continue_after_a_replacement_with_the_same_distinct_aggregates() {
    let all = "count(DISTINCT n) AS c";
    let some = "sum(DISTINCT n) FILTER (WHERE id > 1) AS s";
    let version = |columns: &[&str]| {
        let query = format!("SELECT {} {}", columns.join(", "), STATEMENTS[6].1);
        let plan = plan(STATEMENTS[6].0, &query, false);
        plan.topology("p", None).build().unwrap()
    };
    let mut driver = TestDriver::new(version(&[all, some]));
    driver.send("a", TestRecord::keyless(r#"{"k":"k","id":1,"n":7}"#));
    // The new aggregate is sorted before the others, so it moves their inputs.
    driver.upgrade(version(&[some, "count(*) AS added", all])).unwrap();
    driver.send("a", TestRecord::keyless(r#"{"k":"k","id":2,"n":7}"#));
    driver.advance(Duration::from_secs(50));
    let results = driver.read("out");
    let results: Vec<_> = results.iter().filter_map(TestRecord::value_text).collect();
    assert_eq!(results, [r#"{"s":7,"added":1,"c":1}"#]);
}

/// A replacement needs the same stores, so it can never give a bit to another aggregate.
#[test]
fn store_of_shared_marks_is_named_after_all_its_aggregates() {
    let names = ["count(n)", "avg(DISTINCT n)", "sum(DISTINCT n)"].map(|other| {
        let query = format!("SELECT count(DISTINCT n) AS c, {other} AS o FROM a");
        let mut names = plan("", &query, false).stores.into_iter().map(|store| store.name);
        names.find(|name| name.starts_with("distinct-")).unwrap()
    });
    assert_eq!(BTreeSet::from(names).len(), 3);
}

#[test]
fn replacement_can_only_lower_the_grace_period_of_event_time() {
    for (rest, expected) in [
        (STATEMENTS[6].1, [false, true, false]),
        (STATEMENTS[9].1, [false, true, false]),
        (STATEMENTS[7].1, [true, true, false]),
    ] {
        let query = format!("SELECT count(*) AS c {rest}");
        let plans =
            [1, 2, 3].map(|it| plan(&format!("WITH (grace = '{it} seconds')"), &query, true));
        let continues = plans.each_ref().map(|new| new.check_state_of(&plans[1]).is_ok());
        assert_eq!(continues, expected, "{rest}");
    }
}

#[test]
fn replacement_is_rejected_if_only_their_order_distinguishes_aggregates() {
    let joined = "a x JOIN a y ON x.k = y.k AND x._time = y._time";
    for (from, field, continues) in [
        (joined, "v", true),
        (joined, "_time", false),
        ("a, UNNEST(a.l) x, UNNEST(a.l) y", "v", false),
    ] {
        let [first, second] = ["x", "y"].map(|it| format!("max({it}.{field}) AS of_{it}"));
        let [both, swapped, single] =
            [format!("{first}, {second}"), format!("{second}, {first}"), second.clone()]
                .map(|columns| plan("", &format!("SELECT {columns} FROM {from}"), true));
        let same =
            plan("WITH (late = 'late')", &format!("SELECT {second}, {first} FROM {from}"), true);
        assert_eq!(same.check_state_of(&swapped), Ok(()));
        for (old, new) in [(&both, &swapped), (&both, &single), (&single, &both)] {
            assert_eq!(new.check_state_of(old).is_ok(), continues, "{field} of {from}");
        }
    }
}

#[test]
fn replacement_is_rejected_if_another_aggregate_has_the_same_text() {
    let fields = [r#"o."a.b""#, "o.a.b"];
    for (rest, arguments) in [
        (
            "max($) AS m FROM a x JOIN a y ON x.k = y.k AND x._time = y._time",
            ["x._time", "y._time"],
        ),
        ("sum($) AS s FROM a", fields),
        ("sum(v) AS s FROM (SELECT $ AS v FROM a)", fields),
    ] {
        let [own, other] = arguments.map(|it| rest.replace('$', it));
        let old = plan("", &format!("SELECT {own}"), true);
        for is_first in [true, false] {
            let new =
                [&own, &other].map(|it| plan("", &format!("SELECT count(*) AS c, {it}"), is_first));
            assert_eq!(new.map(|it| it.check_state_of(&old).is_ok()), [true, false], "{rest}");
        }
    }
}

#[test]
pub(crate) fn different_arguments_with_the_same_text_share_no_state() {
    let nested = r#"SELECT sum(o."a.b") AS c, sum(o.a.b) AS s FROM a"#;
    for (query, has_first_dialect, expected) in [
        (nested, true, r#"{"c":2,"s":2}"#),
        (nested, false, r#"{"c":2,"s":5}"#),
        (
            r#"SELECT count(DISTINCT o."a.b") AS c, sum(DISTINCT o.a.b) AS s FROM a"#,
            false,
            r#"{"c":1,"s":5}"#,
        ),
        (
            "SELECT count(DISTINCT x.v) AS c, sum(DISTINCT y.v) AS s FROM a x JOIN a y ON x.k = y.j AND \
             y._time BETWEEN x._time AND x._time + INTERVAL '1 minute'",
            false,
            r#"{"c":1,"s":5}"#,
        ),
    ] {
        let plan = plan("", query, has_first_dialect);
        let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
        for n in [2, 3] {
            let value = format!(r#"{{"k":{n},"j":2,"v":{n},"o":{{"a.b":1,"a":{{"b":{n}}}}}}}"#);
            driver.send("a", TestRecord::keyless(value));
        }
        let results = driver.read("out");
        assert_eq!(results.last().and_then(TestRecord::value_text), Some(expected), "{query}");
    }
}

#[test]
pub(crate) fn shared_marks_match_their_samples() {
    let mut samples = Samples::new("sql-marks");
    let counts =
        "count(DISTINCT n) AS a, sum(DISTINCT n) FILTER (WHERE n < 0) AS b, count(DISTINCT k) AS c";
    for (name, at) in [("groups", 2), ("windows", 6)] {
        let plan = plan("", &format!("SELECT {counts} {}", STATEMENTS[at].1), false);
        let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
        for value in [r#"{"k":"k","n":1000}"#, r#"{"k":"k","n":-1.5}"#] {
            driver.send("a", TestRecord::new("key", value).at(START));
        }
        for (key, value) in driver.changelog_rows() {
            samples.record(name, &key, Some(&value));
        }
    }
    samples.check();
}

#[test]
fn comparison_of_a_column_with_a_number_equals_that_of_an_expression() {
    for operator in ["<", "<=", "=", "<>", ">=", ">"] {
        let [direct, general] = ["n", "coalesce(n, n)"].map(|left| {
            let query = format!("SELECT {left} {operator} 1 AS holds FROM a");
            let mut driver = TestDriver::new(program("", &query));
            records(0).for_each(|record| driver.send("a", record));
            driver.read("out").into_iter().map(|it| it.value).collect::<Vec<_>>()
        });
        assert!(!direct.is_empty() && direct == general, "{operator}");
    }
}
