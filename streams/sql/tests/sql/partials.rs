//! Compares queries that add up their rows before a shuffle with the same queries when they cannot.
//!
//! One aggregate that has no partial state is enough to send all rows of a group as they are.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_sql::run::Mode;
use vltava_streams::OperatorKind;
use vltava_streams::testing::TestRecord;
use vltava_streams::weighted::plant;

use crate::run::plan;
use crate::support::{Cluster, LIMITS, START};

/// The fields of a record and their values. `n` and `big` have some that a sum rejects.
const FIELDS: [(&str, &str); 7] = [
    ("k", r#""x" "x" "x" "" 1 null"#),
    ("id", "1 2 3 4 5 6 7 300 70000 null"),
    ("n", r#"null 0 1 1 -3 7 0.125 -19.99 0.1234567890123456 1e-22 "one" [1]"#),
    ("big", "null 1 9223372036854775807 -9223372036854775808 9223372036854775808 1e27 true"),
    ("huge", "1 1 1 5 -3 99999999999999999999999999999999999990 -9e37"),
    ("name", r#"null "" "a" "b" "a-longer-name" "žluť""#),
    ("mixed", r#"null 1 2 2.5 "a" "b" true {"a":1}"#),
];

/// Whether the last ones reject a record depends on the earlier records of its group.
const AGGREGATES: [&str; 18] = [
    "count(*)",
    "count(n)",
    "count(*) FILTER (WHERE id > 3)",
    "sum(n)",
    "avg(n)",
    "sum(big)",
    "sum(100 / (id - 2))",
    "sum(id * INTERVAL '1 day')",
    "min(id)",
    "max(name)",
    "max(_time)",
    "count(DISTINCT id)",
    "count(DISTINCT mixed) FILTER (WHERE id < 5)",
    "sum(huge)",
    "sum(CASE WHEN id = 7 THEN INTERVAL '1 day' ELSE id END)",
    "100 / (count(n) % 7)",
    "min(mixed)",
    "max(mixed)",
];

/// The topic `t`.
fn cluster(random: &mut ChaCha8Rng, partitions: i32, has_deletions: bool) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.create("t").partitions = partitions;
    for second in 0..150 {
        let mut value = format!(r#"{{"second":{second}"#);
        for (name, values) in FIELDS {
            let values: Vec<_> = values.split(' ').collect();
            let chosen = values.choose(random).unwrap();
            value = format!(r#"{value},"{name}":{chosen}"#);
        }
        let mut record = TestRecord::new(random.random_range(0..20).to_string(), value + "}");
        record.value.take_if(|_| has_deletions && random.random_bool(0.2));
        let delay = random.random_range(0..5000);
        cluster.send("t", record.at(Timestamp(START.0 + 1000 * second - delay)));
    }
    cluster
}

/// The final rows of a query, the number of rejected records, and whether it combines rows.
fn outcome(cluster: &Cluster, text: &str) -> (Vec<String>, u64, bool) {
    let plan = plan(cluster, text);
    let program = plan.topology("query", None).build().unwrap();
    let combines = program.nodes().iter().any(|it| it.operator == OperatorKind::Combine);
    let mode = if text.ends_with("EMIT CHANGES") { Mode::Changes } else { Mode::Answer };
    let answer = cluster.run(&plan, mode, LIMITS).unwrap();
    let rows = answer.rows.into_iter().enumerate().map(|(at, row)| {
        let key = if mode == Mode::Changes { row.key } else { Some(at.to_string()) };
        (key, row.value.map(|it| it.get().to_owned()))
    });
    let mut rows: Vec<_> = rows.collect::<BTreeMap<_, _>>().into_values().flatten().collect();
    rows.sort();
    (rows, if mode == Mode::Changes { 0 } else { answer.rejected_count }, combines)
}

/// Whether a query has the same outcome with and without partial states. `other` prevents them, and its
/// result is never NULL.
fn is_unchanged(
    cluster: &Cluster,
    (select, rest): (&str, &str),
    other: &str,
) -> Result<(), String> {
    let text = |condition: &str| format!("SELECT {select}, {condition} AS other FROM {rest}");
    let combined = outcome(cluster, &text("true"));
    let plain = outcome(cluster, &text(&format!("coalesce({other} IS NOT NULL, true) OR true")));
    assert_eq!((combined.2, plain.2), (true, false), "{}", text("true"));
    // Without partial states, more intermediate results can fail.
    if combined.0 == plain.0 && (combined.1 == plain.1 || select.contains("100 / (count")) {
        return Ok(());
    }
    Err(format!("{}\n{combined:?}\n{plain:?}", text("true")))
}

fn select(aggregates: &[&str], random: &mut ChaCha8Rng) -> String {
    let count = random.random_range(1..5);
    let columns = (0..count).map(|at| format!("{} AS c{at}", aggregates.choose(random).unwrap()));
    columns.collect::<Vec<_>>().join(", ")
}

#[test]
fn groups_of_a_stream_have_the_same_rows_and_skip_the_same_records() {
    for seed in 0..100 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let partitions = *[1, 3].choose(random).unwrap();
        let cluster = cluster(random, partitions, false);
        let select = select(&AGGREGATES, random);
        let inputs = [
            "t",
            "t GROUP BY k",
            "t GROUP BY _key, k",
            "TUMBLE(t, _time, INTERVAL '1 minute') GROUP BY k, window_start",
            "HOP(t, _time, INTERVAL '1 minute', INTERVAL '2 minutes') GROUP BY window_start",
        ];
        let count = inputs.len() - usize::from(select.contains("DISTINCT"));
        let rest = inputs[..count].choose(random).unwrap();
        is_unchanged(&cluster, (&select, rest), "bool_or(true)")
            .unwrap_or_else(|it| panic!("{it}"));
    }
}

#[test]
fn groups_of_a_changing_table_have_the_same_rows() {
    for seed in 0..30 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let cluster = cluster(random, 3, true);
        let select = select(&AGGREGATES[..8], random);
        let by = ["", "GROUP BY k", "GROUP BY id, k"].choose(random).unwrap();
        let rest = format!("TABLE(t) {by} {}", ["", "EMIT CHANGES"].choose(random).unwrap());
        is_unchanged(&cluster, (&select, rest.trim()), "max(1)")
            .unwrap_or_else(|it| panic!("{it}"));
    }
}

#[test]
fn weighted_groups_of_a_stream_equal_those_of_its_table() {
    for seed in 0..10 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut cluster = cluster(random, 3, false);
        for (number, (_, record)) in cluster.records.iter_mut().enumerate() {
            record.key = Some(number.to_string().into());
        }
        let select = select(&AGGREGATES, random) + ", median(id) AS m";
        let [stream, table] = ["t", "TABLE(t)"]
            .map(|from| outcome(&cluster, &format!("SELECT {select} FROM {from} GROUP BY k")));
        assert_eq!((stream.0, stream.2, table.2), (table.0, true, false), "{select}");
    }
}

#[test]
fn least_value_after_an_outer_join_can_be_retracted() {
    let mut cluster = Cluster::default();
    for (topic, value) in [("a", 1), ("a", 2), ("b", 2), ("b", 1)] {
        cluster.send(topic, TestRecord::keyless(format!(r#"{{"id":{value}}}"#)));
    }
    cluster.send("t", TestRecord::new("only", "{}"));
    let least = |kind: &str| {
        let join = format!("a {kind} JOIN b ON a.id = b.id");
        let select = format!("SELECT min(coalesce(b.id, -a.id)) FROM {join}");
        let text = format!("SELECT ({select}) AS n FROM TABLE(t) EMIT CHANGES");
        let plan = plan(&cluster, &text);
        let program = plan.topology("query", None).build().unwrap();
        let combines = program.nodes().iter().any(|it| it.operator == OperatorKind::Combine);
        let last = cluster.run(&plan, Mode::Changes, LIMITS).ok().and_then(|mut it| it.rows.pop());
        (last.and_then(|row| row.value).is_some_and(|it| it.get() == r#"{"n":1}"#), combines)
    };
    assert_eq!([least("INNER"), least("LEFT")], [(true, true), (true, false)]);
    plant(Some("rows only grow after an outer join"));
    assert_eq!(least("LEFT"), (false, true));
    plant(None);
}

#[test]
fn intermediate_result_that_only_partial_states_have_does_not_fail() {
    let mut cluster = Cluster::default();
    cluster.create("t").partitions = 2;
    for (partition, n) in [(0, 1), (1, 0), (0, 1)] {
        let record = TestRecord::keyless(format!(r#"{{"n":{n}}}"#));
        cluster.send("t", record.to_partition(PartitionIndex(partition)));
    }
    let (rows, rejected, _) =
        outcome(&cluster, "SELECT n * 0 AS k, 6 / sum(n) AS q FROM t GROUP BY k");
    assert_eq!((rows.len(), rejected), (1, 0));
}

#[test]
fn query_that_sends_rows_before_its_windows_close_has_no_partial_states() {
    let cluster = cluster(&mut ChaCha8Rng::seed_from_u64(0), 3, false);
    let windows =
        "SELECT min(mixed) AS n FROM TUMBLE(t, _time, INTERVAL '1 minute') GROUP BY window_start";
    let texts = [windows.to_owned(), format!("{windows} UNION ALL SELECT id FROM t")];
    assert_eq!(texts.map(|text| outcome(&cluster, &text).2), [true, false]);
}
