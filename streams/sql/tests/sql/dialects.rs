//! Dialect 2 shares sources and combines rows. Its results must be those of dialect 1.

use std::collections::BTreeMap;

use rand::prelude::*;
use rand_chacha::ChaCha8Rng;
use serde_json::Value;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_samples::Samples;
use vltava_sql::{Plan, parse};
use vltava_streams::testing::{Stepper, TestDriver, TestRecord};
use vltava_streams::{EffectKind, Outcome};

use crate::support::{Cluster, START, batch};

const WINDOWS: [&str; 4] = [
    "TUMBLE(a, t, INTERVAL '10 seconds')",
    "HOP(a, t, INTERVAL '2 seconds', INTERVAL '10 seconds')",
    "HOP(a, t, INTERVAL '4 seconds', INTERVAL '7 seconds')",
    "SESSION(a, t, INTERVAL '2 seconds')",
];
const AGGREGATES: [&str; 8] = [
    "count(*)",
    "count(n)",
    "sum(n)",
    "avg(n) FILTER (WHERE d > 3)",
    "min(n)",
    "max(mixed)",
    "count(DISTINCT n)",
    "sum(100 / d)",
];
/// Queries over the groups `g`, each with whether it shares a source.
const QUERIES: [(&str, bool, &str); 9] = [
    ("groups", false, "SELECT * FROM g"),
    ("union", true, "SELECT k, x FROM g WHERE c > 1 UNION ALL SELECT k, y FROM g"),
    ("pairs", true, "SELECT g.x, h.y FROM g JOIN g h ON g.k = h.k AND g._time = h._time"),
    (
        "most",
        true,
        "SELECT g.k, g.x FROM g JOIN (SELECT max(c) AS c, window_end AS e FROM TUMBLE((SELECT c FROM g), \
         _time, INTERVAL '2 seconds') GROUP BY window_end) m ON g.e = m.e AND g.c = m.c",
    ),
    // A division by zero rolls a record back after the groups have deferred it.
    ("rollback", true, "SELECT c, x FROM g UNION ALL SELECT 10 / d, _offset FROM TIMED(a, t)"),
    (
        "rows",
        true,
        "SELECT r.d, g.x FROM TIMED(a, t) r JOIN g ON r.k = g.k AND r._time BETWEEN g._time - \
         INTERVAL '1 second' AND g._time",
    ),
    // The rows of `r` are kept in chunks.
    (
        "highest",
        true,
        "SELECT r.k, r.n FROM TIMED(a, t) r JOIN (SELECT max(d) AS d, window_end FROM TUMBLE(a, t, INTERVAL \
         '4 seconds') GROUP BY window_end) m ON r.d = m.d AND r._time BETWEEN m._time - INTERVAL \
         '4 seconds' AND m._time",
    ),
    (
        "follows",
        true,
        "SELECT q.n, r.d FROM TIMED(a, t) q JOIN TIMED(a, t) r ON q.k = r.k AND r._time BETWEEN q._time AND \
         q._time + INTERVAL '2 seconds'",
    ),
    // The rows of `h` would return to the task of the groups.
    ("cycle", false, "SELECT g.x, h.y FROM g JOIN g h ON g.k = h.c AND g._time = h._time"),
];

fn statement(window: &str, [x, y]: [&str; 2], query: &str) -> String {
    format!(
        "CREATE PIPELINE p WITH (grace = '3 seconds', late = 'late') AS INSERT INTO out WITH g AS (SELECT k, \
         count(*) AS c, {x} AS x, {y} AS y, window_start, window_end AS e FROM {window} GROUP BY k, \
         window_start, window_end) {query}"
    )
}

fn plan(text: &str, partitions: i32, has_first_dialect: bool) -> Plan {
    let mut cluster = Cluster { has_first_dialect, ..Cluster::second() };
    cluster.create("a").partitions = partitions;
    let plan = parse(text).and_then(|statements| cluster.plan(&statements[0]));
    plan.unwrap_or_else(|error| panic!("{}", error.render(text))).unwrap()
}

/// Each source that is computed has a store for its time.
fn reads_once(plan: &Plan) -> bool {
    plan.stores.iter().filter(|it| it.name.starts_with("time-of-")).count() == 1
}

/// Records of which some are late. With `mixes_types`, the field `mixed` has numbers and texts.
fn records(random: &mut ChaCha8Rng, mixes_types: bool) -> Vec<TestRecord> {
    let record = |at: i64| {
        let time = START.0 + at * 400 - random.random_range(0..8) * 500;
        let (key, divisor) = (random.random_range(1..4), random.random_range(0..12));
        let numbers = ["null", "1", "2", "-7", "2.5", "0.125", "100000000000000000000"];
        let number = numbers.choose(random).unwrap();
        let mixed =
            ["null", "3", "4", "\"x\""][random.random_range(0..3 + usize::from(mixes_types))];
        let value =
            format!(r#"{{"t":{time},"k":{key},"d":{divisor},"n":{number},"mixed":{mixed}}}"#);
        TestRecord::new("key", value).at(Timestamp(time))
    };
    (0..80).map(record).collect()
}

/// Runs steps of the sizes that `size` returns, with failovers. Returns the records of each topic.
fn run(
    plan: &Plan,
    inputs: &[Vec<TestRecord>],
    mut size: impl FnMut() -> usize,
) -> BTreeMap<String, Vec<TestRecord>> {
    let partitions = BTreeMap::from([("a".to_owned(), inputs.len() as i32)]);
    let program = plan.topology("p", None).build().unwrap();
    assert!(!program.has_cycle());
    let mut stepper = Stepper::new(program, &partitions, 2).unwrap();
    let mut written = BTreeMap::<_, Vec<_>>::new();
    let mut collect = |topic: &str, is_internal: bool, record| {
        let topic = if is_internal { "internal" } else { topic };
        written.entry(topic.to_owned()).or_default().push(record);
    };
    for (partition, records) in (0..).map(PartitionIndex).zip(inputs) {
        let mut start = 0;
        while start < records.len() {
            let end = records.len().min(start + size());
            let batch = batch(start as i64, Codec::None, &records[start..end]);
            stepper.feed(&TopicName::new("a"), partition, batch);
            while stepper.step(&mut collect).unwrap() {}
            if end.is_multiple_of(3) {
                stepper.fail_over();
            }
            start = end;
        }
    }
    stepper.finish(Timestamp(i64::MAX / 2));
    while stepper.step(&mut collect).unwrap() {}
    written
}

#[test]
fn both_dialects_give_the_same_results() {
    let mut sent = [0, 0];
    let mut failed_partials = 0;
    for seed in 0..200 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let (name, shares, query) =
            if seed % 2 == 0 { QUERIES[0] } else { *QUERIES.choose(random).unwrap() };
        let aggregates = [(); 2].map(|()| *AGGREGATES.choose(random).unwrap());
        let text = statement(WINDOWS.choose(random).unwrap(), aggregates, query);
        let partitions = random.random_range(1..3);
        // A row that fails in shared groups is missing in all their uses, so only other groups mix types.
        let inputs: Vec<_> = (0..partitions).map(|_| records(random, !shares)).collect();
        let [old, new] = [0, 1].map(|at| {
            let plan = plan(&text, partitions, at == 0);
            assert_eq!(reads_once(&plan), name == "groups" || shares && at == 1, "{text}");
            let mut written = run(&plan, &inputs, || random.random_range(1..60));
            sent[at] += if name == "groups" { written["internal"].len() } else { 0 };
            let mut take = |topic: &str| written.remove(topic).unwrap_or_default().into_iter();
            let row =
                |it: TestRecord| (it.timestamp, String::from_utf8(it.value.unwrap()).unwrap());
            let mut rows: Vec<_> = take("out").map(row).collect();
            rows.sort();
            let failed = take("p.errors").map(|letter| {
                let value: Value = serde_json::from_slice(&letter.value.unwrap()).unwrap();
                value["combined_rows"].as_u64().inspect(|_| failed_partials += 1).unwrap_or(1)
            });
            (rows, failed.sum::<u64>())
        });
        assert_eq!(old, new, "seed {seed}: {text}");
    }
    assert!(sent[1] < sent[0] * 9 / 10 && failed_partials > 0, "{sent:?}, {failed_partials}");
}

#[test]
fn latest_results_give_the_same_table_with_fewer_records() {
    let ranked = "SELECT k, d, place FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY d DESC, t) \
                  AS place FROM a) WHERE place <=";
    for query in [
        "SELECT k, count(DISTINCT n), max(mixed) FROM a GROUP BY k",
        "SELECT k, sum(n) FROM a GROUP BY k HAVING count(*) % 2 = 0",
        "SELECT k, 6 / (count(*) % 3) AS x FROM a GROUP BY k",
        &format!("{ranked} 1"),
        &format!("{ranked} 3"),
    ] {
        let mut counts = [0, 0];
        for seed in 0..10 {
            let random = &mut ChaCha8Rng::seed_from_u64(seed);
            let inputs = [records(random, true)];
            let [all, latest] = [(0, "final"), (1, "latest")].map(|(at, emit)| {
                let text =
                    format!("CREATE PIPELINE p WITH (emit = '{emit}') AS INSERT INTO out {query}");
                let mut written =
                    run(&plan(&text, 1, false), &inputs, || random.random_range(1..60));
                let changes = written.remove("out").unwrap_or_default();
                counts[at] += changes.len();
                let mut table: BTreeMap<_, _> =
                    changes.into_iter().map(|it| (it.key, it.value)).collect();
                table.retain(|_, row| row.is_some());
                table
            });
            assert_eq!(all, latest, "seed {seed}: {query}");
        }
        assert!(counts[1] < counts[0] * 3 / 4, "{counts:?}: {query}");
    }
}

#[test]
fn shared_windows_can_group_by_the_start_of_earlier_windows() {
    let query = ", h AS (SELECT sum(c) AS total FROM TUMBLE((SELECT c, window_start AS s FROM g), _time, \
                 INTERVAL '1 minute') GROUP BY s, window_end) SELECT total FROM h UNION ALL SELECT total \
                 FROM h";
    let inputs = [vec![TestRecord::new("key", r#"{"t":0,"k":1,"n":1}"#); 3]];
    for window in [WINDOWS[0], WINDOWS[3]] {
        let plan = plan(&statement(window, ["sum(n)", "count(n)"], query), 1, false);
        assert!(reads_once(&plan));
        let rows = run(&plan, &inputs, || 3).remove("out").unwrap().into_iter();
        let rows: Vec<_> = rows.map(|it| String::from_utf8(it.value.unwrap()).unwrap()).collect();
        assert_eq!(rows, [r#"{"total":3}"#; 2], "{window}");
    }
}

#[test]
fn rows_are_combined_only_if_they_cannot_be_late_at_their_window() {
    let text = statement(WINDOWS[0], ["sum(n)", "max(n)"], "SELECT * FROM g");
    for (text, is_combined) in [
        (text.replace("late = 'late'", "idle = '1 minute'"), false),
        (text.replace("(a, t,", "(a, _time,"), false),
        (text, true),
    ] {
        let mut driver =
            TestDriver::new(plan(&text, 1, false).topology("p", None).build().unwrap());
        driver.send("a", TestRecord::new("key", r#"{"t":0}"#));
        let Outcome::Processed(effects) = driver.why("a", 0, 0) else { panic!("{text}") };
        assert_eq!(effects.iter().any(|it| it.kind == EffectKind::Combined), is_combined, "{text}");
    }
}

/// A statement is stored as text, so each later release must derive the same plan from it.
#[test]
pub(crate) fn plans_of_each_dialect_match_their_samples() {
    let mut samples = Samples::new("sql-plans");
    for dialect in [1, 2] {
        for (name, _, query) in QUERIES {
            let plan = plan(&statement(WINDOWS[1], ["sum(n)", "max(n)"], query), 1, dialect == 1);
            let name = format!("{dialect}.{name}");
            let program = plan.topology("p", None).build().unwrap();
            let operators: Vec<_> =
                program.nodes().iter().map(|node| node.operator.name()).collect();
            samples.text(format!("{name}.operators"), operators.join(" "));
            let stores: Vec<_> = plan.stores.iter().map(|it| &it.name[..]).collect();
            samples.text(format!("{name}.stores"), stores.join(" "));
            let records = vec![TestRecord::new("key", r#"{"t":0,"k":1,"d":1,"n":1.5}"#); 2];
            let sent = &run(&plan, &[records], || 2)["internal"][0];
            samples.record(
                format!("{name}.sent"),
                sent.key.as_ref().unwrap(),
                sent.value.as_deref(),
            );
        }
    }
    samples.check();
}

/// The rows of a join depend on whether it has chunks, so each later release must make the same choice.
#[test]
pub(crate) fn only_dialect_2_keeps_a_rarely_read_side_in_chunks() {
    for (name, _, query) in QUERIES {
        for is_first in [true, false] {
            let plan = plan(&statement(WINDOWS[0], ["sum(n)", "max(n)"], query), 1, is_first);
            let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
            driver.send("a", TestRecord::new("key", r#"{"t":0,"k":1,"d":1}"#));
            let has_chunk = driver.changelog_rows().iter().any(|(key, _)| {
                key[0] == 1 && key[2..].starts_with(b"join") && key[2 + usize::from(key[1])] == 4
            });
            assert_eq!(has_chunk, !is_first && ["highest", "follows"].contains(&name), "{name}");
        }
    }
}

#[test]
fn replacement_that_cannot_read_the_chunks_has_other_stores() {
    for (name, from, to, continues) in [
        ("highest", "grace = '3", "grace = '2", true),
        // This call is never made, so it has no store.
        ("highest", "max(d) AS d,", "max(d) AS d, WORKER.w(max(d)) AS unused,", false),
        ("follows", "'2 seconds'", "'3 seconds'", false),
    ] {
        let (_, _, query) = QUERIES.into_iter().find(|it| it.0 == name).unwrap();
        let text = statement(WINDOWS[0], ["sum(n)", "max(n)"], query);
        let new = plan(&text.replace(from, to), 1, false);
        assert_eq!(new.has_stores_of(&plan(&text, 1, false)), continues, "{to}");
    }
}
