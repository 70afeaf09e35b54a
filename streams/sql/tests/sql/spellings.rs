//! A group shows the values of one of its current rows, although its key has normalized ones.

use std::collections::{BTreeMap, BTreeSet};

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::Timestamp;
use vltava_sql::run::Mode;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::run::plan;
use crate::support::{Cluster, LIMITS, START, values};

/// Each list has the spellings of one value.
type Values = &'static [&'static [&'static str]];

const NUMBERS: Values = &[&["1", "1.0", "1.00"], &["19.9", "19.90"], &["0.50", "0.500"]];
const OTHERS: Values =
    &[&["[1]", "[1.0]"], &[r#"{"x":1,"y":2}"#, r#"{"y":2,"x":1.0}"#], &[r#""text""#], &["null"]];
const TERMS: Values = &[&["1 year", "360 days", "11 mons 30 days"], &["1 day", "24:00:00"]];

/// Each has a row for each distinct `a`, or for each distinct pair if it selects `term`. `$` is the input.
const GROUPS: [&str; 5] = [
    "SELECT a FROM $ GROUP BY a#",
    "SELECT a, term::interval AS term FROM $ GROUP BY 1, 2#",
    "SELECT a, term::interval AS term FROM $ GROUP BY 1, 2# HAVING sum(b) > 0 AND max(b) > 0",
    "SELECT a, term::interval AS term FROM $ GROUP BY 1, 2# HAVING count(DISTINCT b) > 0",
    "SELECT a, term::interval AS term FROM $ GROUP BY 1, 2# HAVING median(b) > 0",
];
const SETS: [&str; 4] = [
    "SELECT DISTINCT a, term::interval AS term FROM $",
    "SELECT a, term::interval AS term FROM $ WHERE b = 1 UNION SELECT a, term::interval FROM $",
    "SELECT a, term::interval AS term FROM $ INTERSECT SELECT a, term::interval FROM $",
    "SELECT a, term::interval AS term FROM $ EXCEPT SELECT b + 100, term::interval FROM $",
];
/// The same, for inputs in which `a` is a number.
const AGGREGATES: [&str; 3] = [
    "SELECT sum(DISTINCT a) AS a FROM $ GROUP BY a#",
    "SELECT (array_agg(DISTINCT a))[1] AS a FROM $ GROUP BY a#",
    "SELECT (array_agg(DISTINCT a ORDER BY a))[1] AS a FROM $ GROUP BY a#",
];

/// The text of a row, and the first spellings of its values.
type Row = (String, [&'static str; 2]);

fn row(random: &mut ChaCha8Rng, has_others: bool) -> Row {
    let is_number = !has_others || random.random_bool(0.5);
    let lists =
        [if is_number { NUMBERS } else { OTHERS }, TERMS].map(|it| *it.choose(random).unwrap());
    let [a, term] = lists.map(|it| it.choose(random).unwrap());
    let text = format!(r#"{{"a":{a},"term":"{term}","b":{}}}"#, random.random_range(1..4));
    (text, lists.map(|it| it[0]))
}

fn statements() -> impl Iterator<Item = (u64, (&'static str, bool))> {
    let all = GROUPS.into_iter().chain(SETS).map(|it| (it, true));
    (0..).zip(all.chain(AGGREGATES.map(|it| (it, false))))
}

/// Checks that the results are the starts of rows, one for each distinct value.
fn check<'r>(text: &str, results: &[&str], rows: &(impl Iterator<Item = &'r Row> + Clone)) {
    let columns = if text.contains("AS term") { 2 } else { 1 };
    let shown = results.iter().map(|result| {
        let start = format!("{},", result.strip_suffix('}').unwrap());
        let found = rows.clone().find(|row| row.0.starts_with(&start));
        &found.unwrap_or_else(|| panic!("{text}: no row has {result}")).1[..columns]
    });
    let expected: BTreeSet<_> = rows.clone().map(|row| &row.1[..columns]).collect();
    assert_eq!(shown.collect::<BTreeSet<_>>(), expected, "{text}");
    assert_eq!(results.len(), expected.len(), "{text}");
}

fn pipeline(has_third_dialect: bool, options: &str, query: &str) -> TestDriver {
    let mut cluster = Cluster { has_third_dialect, ..Cluster::default() };
    cluster.create("t");
    let plan = plan(&cluster, &format!("CREATE PIPELINE p {options} AS INSERT INTO out {query}"));
    TestDriver::new(plan.topology("p", None).build().unwrap())
}

fn apply(results: &mut BTreeMap<Vec<u8>, String>, driver: &mut TestDriver) {
    for record in driver.read("out") {
        match record.value_text() {
            Some(row) => results.insert(record.key.clone().unwrap(), row.to_owned()),
            None => results.remove(record.key.as_ref().unwrap()),
        };
    }
}

#[test]
fn groups_of_a_table_show_a_row_that_still_exists() {
    for (seed, (text, has_others)) in statements() {
        let text = text.replace('$', "TABLE(t)").replace('#', "");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut driver = pipeline(true, "", &text);
        let mut cluster = Cluster::second();
        cluster.create("t").partitions = 2;
        let (mut rows, mut results) = (BTreeMap::new(), BTreeMap::new());
        for step in 1..=120 {
            let key = random.random_range(0..10).to_string();
            let new = row(&mut random, has_others);
            let mut record = TestRecord::new(key.clone(), new.0.clone());
            rows.insert(key.clone(), new);
            if random.random_bool(0.3) {
                record.value = None;
                rows.remove(&key);
            }
            cluster.send("t", record.clone());
            driver.send("t", record);
            apply(&mut results, &mut driver);
            let mut shown: Vec<_> = results.values().map(String::as_str).collect();
            check(&text, &shown, &rows.values());
            if step % 40 == 0 {
                // The query has dialect 2, and combines its rows. The choice depends only on the rows.
                let answer = cluster.run(&plan(&cluster, &text), Mode::Answer, LIMITS).unwrap();
                let mut queried = values(&answer);
                queried.sort_unstable();
                shown.sort_unstable();
                assert_eq!(queried, shown, "{text}");
                driver.fail_over();
            }
        }
    }
}

#[test]
fn groups_of_a_stream_show_one_of_their_records() {
    let windows = ", window_end";
    for (seed, (text, has_others)) in statements().filter(|it| it.1.0.contains('#')) {
        for (options, input, window) in [
            ("", "t", ""),
            ("WITH (keep = '1 day')", "t", ""),
            ("", "TUMBLE(t, _time + INTERVAL '1 second', INTERVAL '1 hour')", windows),
            ("", "HOP(t, _time, INTERVAL '1 hour', INTERVAL '1 hour')", windows),
            ("", "SESSION(t, _time, INTERVAL '1 hour')", windows),
        ] {
            let text = text.replace('$', input).replace('#', window);
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let rows: Vec<_> = (0..25).map(|_| row(&mut random, has_others)).collect();
            let mut driver = pipeline(true, options, &text);
            // The sets that dialect 2 has for these windows keep only the keys of distinct values.
            let has_sets =
                !has_others && (input.starts_with("HOP") || input.starts_with("SESSION"));
            let mut cluster = Cluster { has_third_dialect: has_sets, ..Cluster::default() };
            for (at, row) in (0..).zip(&rows) {
                let record = TestRecord::keyless(row.0.clone()).at(Timestamp(START.0 + at));
                cluster.send("t", record.clone());
                driver.send("t", record);
            }
            let answer = cluster.run(&plan(&cluster, &text), Mode::Answer, LIMITS).unwrap();
            check(&text, &values(&answer), &rows.iter());
            if !window.is_empty() {
                driver.finish(Timestamp(START.0 + 36_000_000));
            }
            let mut results = BTreeMap::new();
            for (at, record) in driver.read("out").into_iter().enumerate() {
                let key =
                    if window.is_empty() { record.key.clone().unwrap() } else { vec![at as u8] };
                results.insert(key, record.value_text().unwrap().to_owned());
            }
            check(&text, &results.values().map(String::as_str).collect::<Vec<_>>(), &rows.iter());
        }
    }
}

#[test]
fn distinct_list_is_sorted_and_has_one_of_equal_values() {
    let mut cluster = Cluster::default();
    let rows = [
        r#"{"term":"360 days","n":10,"o":{"x":1,"y":2},"s":"b"}"#,
        r#"{"term":"1 year","n":9,"o":{"y":2,"x":1},"s":"a"}"#,
        r#"{"term":"2 days","n":9,"o":{"x":1,"y":2},"s":"b"}"#,
        r#"{"o":{"x":1,"y":2}}"#,
    ];
    for (key, row) in rows.into_iter().enumerate() {
        cluster.send("t", TestRecord::new(key.to_string(), row));
    }
    for (aggregate, expected) in [
        ("array_agg(DISTINCT term::interval)", r#"["2 days","1 year",null]"#),
        (
            "array_agg(DISTINCT term::interval ORDER BY term::interval DESC)",
            r#"[null,"1 year","2 days"]"#,
        ),
        ("array_agg(DISTINCT n) FILTER (WHERE n > 0)", "[9,10]"),
        ("jsonb_array_length(jsonb_agg(DISTINCT o))", "1"),
        ("string_agg(DISTINCT s, '+')", r#""a+b""#),
    ] {
        for input in ["t", "TABLE(t)", "SESSION(t, _time, INTERVAL '1 hour') GROUP BY window_start"]
        {
            let text = format!("SELECT {aggregate} AS a FROM {input}");
            let answer = cluster.run(&plan(&cluster, &text), Mode::Answer, LIMITS).unwrap();
            assert_eq!(values(&answer), [format!(r#"{{"a":{expected}}}"#)], "{text}");
        }
    }
}

#[test]
pub(crate) fn only_spelled_keys_add_state_and_only_in_dialect_3() {
    for input in ["t", "TABLE(t)"] {
        let run = |has_third_dialect, a: &str| {
            let mut driver =
                pipeline(has_third_dialect, "", &format!("SELECT a FROM {input} GROUP BY a"));
            driver.send("t", TestRecord::new("k", format!(r#"{{"a":{a}}}"#)));
            let state =
                driver.changelog_rows().iter().map(|it| it.0.len() + it.1.len()).sum::<usize>();
            (driver.read("out").pop().unwrap().value_text().unwrap().to_owned(), state)
        };
        let [plain, spelled, old] = [run(true, "1.5"), run(true, "1.50"), run(false, "1.50")];
        assert_eq!([plain.0, spelled.0, old.0], [r#"{"a":1.5}"#, r#"{"a":1.50}"#, r#"{"a":1.5}"#]);
        assert!(plain.1 + 5 < spelled.1, "{input}");
    }
}
