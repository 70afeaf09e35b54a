//! `DISTINCT` aggregates with `HOP`, `SESSION` and `keep`, whose operators store the values.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_protocol::ids::Timestamp;
use vltava_sql::run::Mode;
use vltava_sql::{Plan, parse};
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::fuzz;
use crate::support::{Cluster, LIMITS, START, values};

/// Each element of the field `vs` is a row.
const ELEMENTS: &str = "WITH e AS (SELECT a.k, v FROM a, UNNEST(a.vs) AS v)";
const HOP: &str =
    "HOP(e, _time, INTERVAL '2 seconds', INTERVAL '7 seconds') GROUP BY k, window_start";
const SESSION: &str = "SESSION(e, _time, INTERVAL '1 second') GROUP BY k, window_start";
const GROUP: &str = "e GROUP BY k";
const DAY: Duration = Duration::from_hours(24);

fn plan(cluster: &mut Cluster, text: &str) -> Plan {
    cluster.create("a");
    let plan = parse(text).and_then(|statements| cluster.plan(&statements[0]));
    plan.unwrap_or_else(|error| panic!("{}", error.render(text))).unwrap()
}

fn driver(has_third_dialect: bool, options: &str, aggregates: &str, from: &str) -> TestDriver {
    let text = format!(
        "CREATE PIPELINE p WITH ({options}) AS INSERT INTO out {ELEMENTS} SELECT {aggregates} FROM {from}"
    );
    let plan = plan(&mut Cluster { has_third_dialect, ..Cluster::default() }, &text);
    TestDriver::new(plan.topology("p", None).build().unwrap())
}

fn record(key: u32, millis: i64, values: &Value) -> TestRecord {
    let value = json!({ "k": key, "vs": values }).to_string();
    TestRecord::new("", value).at(Timestamp(START.0 + millis))
}

fn results(driver: &mut TestDriver) -> Vec<Value> {
    let values = driver.read("out").into_iter().filter_map(|record| record.value);
    values.map(|value| serde_json::from_slice(&value).unwrap()).collect()
}

/// The reasons of the records that have failed, and were not just late.
fn failures(driver: &mut TestDriver) -> Vec<String> {
    let letters = driver.read("p.errors");
    let reasons = letters.iter().filter_map(|letter| letter.header_text(REASON_HEADER));
    reasons.filter(|reason| !reason.contains("late")).map(str::to_owned).collect()
}

/// The sizes of the rows and timers of the store with the values.
fn stored(driver: &mut TestDriver) -> Vec<usize> {
    // The rows of the task itself start with a zero, and have the shapes of the stores.
    let rows = driver.changelog_rows().into_iter().filter(|(key, _)| key[0] != 0);
    let own = rows.filter(|(key, _)| key.windows(9).any(|part| part == b"distinct-"));
    own.map(|(key, value)| key.len() + value.len()).collect()
}

/// Each result also lists all values of its group, from which the model computes the other columns.
#[test]
fn distinct_aggregates_equal_those_of_the_listed_values() {
    let aggregates = "array_agg(v) AS listed, count(DISTINCT v) AS n, sum(DISTINCT v) AS total, \
        count(DISTINCT 'x' || v) FILTER (WHERE v % 2 = 0) AS even, \
        array_agg(DISTINCT v % 5 ORDER BY v % 5) FILTER (WHERE v >= 0) AS rests";
    let statements = [
        ("grace = '3 seconds'", HOP),
        ("grace = '3 seconds', emit = 'updates'", HOP),
        ("grace = '8 seconds'", SESSION),
        ("grace = '8 seconds', emit = 'updates'", SESSION),
        ("keep = '2 seconds'", GROUP),
    ];
    for (seed, (options, from)) in (0..fuzz::cases(15)).zip(statements.into_iter().cycle()) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut driver = driver(true, options, aggregates, from);
        if seed % 3 == 1 {
            driver = driver.on_disk();
        }
        for step in 0..80 {
            let delay = if random.random() { 0 } else { random.random_range(0..12_000) };
            let mut value = || Some(random.random_range(-1..12)).filter(|it| *it >= 0);
            let values = json!([value(), value()]);
            driver.send("a", record(random.random_range(0..2), step * 600 - delay, &values));
            if random.random_ratio(1, 10) {
                driver.fail_over();
            }
        }
        driver.advance(DAY);
        let rows = results(&mut driver);
        assert!(rows.len() > 10, "seed {seed}: {} results", rows.len());
        for row in rows {
            let listed = row["listed"].as_array().unwrap();
            let values: BTreeSet<_> = listed.iter().filter_map(Value::as_i64).collect();
            let rests: BTreeSet<_> = values.iter().map(|value| value % 5).collect();
            let expected = json!({
                "listed": listed,
                "n": values.len(),
                "total": values.iter().copied().reduce(|sum, value| sum + value),
                "even": values.iter().filter(|value| *value % 2 == 0).count(),
                "rests": (!rests.is_empty()).then_some(rests),
            });
            assert_eq!(row, expected, "seed {seed}");
        }
        assert_eq!((failures(&mut driver), stored(&mut driver)), (vec![], vec![]), "seed {seed}");
    }
}

/// 30,000 values, and 3,000 repeated ones. Every second record starts a session at one end of the others, and
/// the next one connects the two.
fn many_values(step_ms: i64) -> impl Iterator<Item = TestRecord> {
    (0..300_i64).map(move |number| {
        let distance = 2 * (number / 4 + 1) - number % 2;
        let side = if number % 4 < 2 { 1 } else { -1 };
        let values: Vec<_> = ((100 * number - 10).max(0)..100 * (number + 1)).collect();
        record(0, 500 + side * distance * step_ms, &json!(values))
    })
}

#[test]
fn work_for_a_value_does_not_depend_on_their_number() {
    let cases = [("grace = '1 hour'", HOP, 1), ("grace = '1 hour'", SESSION, 900)];
    for (options, from, step_ms) in cases.into_iter().chain([("keep = '1 hour'", GROUP, 1)]) {
        let mut driver = driver(true, options, "count(DISTINCT v) AS n", from);
        // This connects the two ends.
        driver.send("a", record(0, 500, &json!([0])));
        many_values(step_ms).for_each(|record| driver.send("a", record));
        let rows = stored(&mut driver);
        assert!(rows.len() >= 30_000 && rows.iter().all(|bytes| *bytes < 100), "{from}");
        driver.advance(DAY);
        assert_eq!(results(&mut driver).last(), Some(&json!({ "n": 30_000 })), "{from}");
        assert_eq!((failures(&mut driver), stored(&mut driver)), (vec![], vec![]), "{from}");
        assert!(driver.searches() < 30 * 30_000, "{from}: {}", driver.searches());
    }
}

/// Both sessions have more rows than a page, and than a set of dialect 2.
#[test]
fn query_merges_large_sessions() {
    let mut cluster = Cluster::default();
    for (millis, values) in [(0, 0..6_000), (1_800, 5_000..10_500), (900, 10_400..10_600)] {
        cluster.send("a", record(0, millis, &json!(values.collect::<Vec<_>>())));
    }
    let text =
        format!("{ELEMENTS} SELECT count(DISTINCT v) AS n, sum(DISTINCT v) AS s FROM {SESSION}");
    let plan = plan(&mut cluster, &text);
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    assert_eq!(values(&answer), [r#"{"n":10600,"s":56174700}"#]);
}

#[test]
pub(crate) fn second_dialect_keeps_its_sets() {
    let mut driver = driver(false, "keep = '1 hour'", "count(DISTINCT v) AS n", GROUP);
    driver.send("a", record(0, 0, &json!([1, 2, 1])));
    assert_eq!(results(&mut driver).last(), Some(&json!({ "n": 2 })));
    assert_eq!(stored(&mut driver), [0; 0]);
    let text = format!("{ELEMENTS} SELECT count(DISTINCT v) AS n FROM {SESSION}");
    let query = plan(&mut Cluster::second(), &text);
    assert!(query.stores.iter().all(|store| !store.name.starts_with("distinct-")));
}
