//! Queries with a lower bound on `_time`.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::{Argument, Plan, Signature};
use vltava_streams::testing::TestRecord;

use crate::run::plan;
use crate::support::{Cluster, LIMITS, START, values};

/// Queries, and the seconds before which they skip `t`. `[…]` is a column that a full scan hides from the
/// planner, and `@25` is the instant 25 seconds after [`START`].
const QUERIES: &[(&str, Option<f64>)] = &[
    ("SELECT n FROM t WHERE [_time] >= @25", Some(25.0)),
    ("SELECT n FROM t WHERE n > 3 AND @25 < [t._time] AND [_time] > @10", Some(25.001)),
    ("SELECT n FROM t WHERE [_time] > @25.0005", Some(25.001)),
    ("SELECT n FROM t WHERE [_time] >= @25.0005", Some(25.001)),
    ("SELECT n FROM t WHERE @25 = [_time]", Some(25.0)),
    ("SELECT n FROM t WHERE [_time] BETWEEN @25 AND @40", Some(25.0)),
    ("SELECT n FROM t WHERE [_time] >= now() - INTERVAL '43175 seconds'", Some(25.0)),
    ("SELECT n FROM t WHERE [_time] >= @40 OR k = 1 AND [_time] >= @25", Some(25.0)),
    ("SELECT n FROM t WHERE [_time] >= @25 OR k = 1", None),
    ("SELECT n FROM t WHERE NOT [_time] >= @25", None),
    ("SELECT n FROM t WHERE [_time] NOT BETWEEN @25 AND @40", None),
    ("SELECT n FROM t WHERE [_time] <= @25", None),
    ("SELECT n FROM t WHERE [_time] >= @25 + k * INTERVAL '-9 seconds'", None),
    ("SELECT n FROM CHANGES(t) WHERE [_time] >= @25", Some(25.0)),
    ("SELECT n, e FROM t, UNNEST(ARRAY(1, 2)) e WHERE [_time] >= @25", Some(25.0)),
    ("SELECT n FROM (SELECT n, _time AS seen FROM t) WHERE [seen] >= @25", Some(25.0)),
    ("SELECT n FROM (SELECT n, at::timestamptz AS _time FROM t) WHERE [_time] >= @25", None),
    ("SELECT n FROM TIMED(t, at) WHERE [_time] >= @25", None),
    ("SELECT n FROM TIMED((SELECT * FROM t WHERE [_time] >= @25), at)", Some(25.0)),
    ("SELECT n FROM TABLE(t) WHERE [_time] >= @25", None),
    ("SELECT n FROM declared WHERE [_time] >= @25", None),
    ("SELECT count(*) AS c, sum(n) AS s FROM t WHERE [_time] >= @25", Some(25.0)),
    ("SELECT k, median(n) AS m FROM t WHERE [_time] >= @25 GROUP BY k", Some(25.0)),
    ("SELECT k, count(*) AS c FROM t GROUP BY k HAVING [_time] >= @25", None),
    ("SELECT k, count(*) AS c FROM t GROUP BY k HAVING [max(_time)] >= @25", None),
    ("SELECT count(*) AS c FROM t GROUP BY _time HAVING [_time] >= @25", Some(25.0)),
    ("SELECT n FROM (SELECT n, _time AS s FROM t ORDER BY n LIMIT 30) WHERE [s] >= @25", None),
    ("SELECT n FROM (SELECT DISTINCT ON (n % 30) n, _time AS s FROM t) WHERE [s] >= @25", None),
    ("SELECT n, lag(n) OVER (ORDER BY _time, n) AS l FROM t QUALIFY [_time] >= @25", None),
    (
        "SELECT n FROM (SELECT n, _time AS s, row_number() OVER (PARTITION BY k ORDER BY n) AS p FROM t) \
         WHERE p <= 9 AND [s] >= @25",
        None,
    ),
    ("SELECT n FROM (SELECT n FROM t UNION ALL SELECT n FROM u) WHERE [_time] >= @25", Some(25.0)),
    (
        "SELECT n FROM (SELECT n, _time AS s FROM u UNION ALL SELECT n, _time FROM t) WHERE [s] >= @25",
        Some(25.0),
    ),
    (
        "SELECT n FROM t WHERE [_time] >= @40 UNION ALL SELECT n FROM t WHERE [_time] >= @25",
        Some(25.0),
    ),
    ("SELECT n FROM t WHERE [_time] >= @25 UNION ALL SELECT n FROM t", None),
    ("SELECT n FROM t WHERE [_time] >= @25 UNION ALL SELECT n FROM TABLE(t)", None),
    (
        "SELECT t.n, u.n AS m FROM t LEFT JOIN TABLE(u) u ON t.k = u.k \
         WHERE u.n > 3 AND [t._time] >= @25",
        Some(25.0),
    ),
    ("SELECT t.n, u.n AS m FROM t LEFT JOIN TABLE(u) u ON t.k = u.k AND [t._time] >= @25", None),
    (
        "SELECT t.n, u.n AS m FROM u JOIN t ON t.k = u.k \
         AND t._time BETWEEN u._time AND u._time + INTERVAL '9 seconds' WHERE [t._time] >= @25",
        Some(25.0),
    ),
    (
        "SELECT t.n, u.n AS m FROM u LEFT JOIN t ON t.k = u.k \
         AND t._time BETWEEN u._time AND u._time + INTERVAL '9 seconds' WHERE [t._time] >= @25",
        None,
    ),
    (
        "SELECT n FROM TABLE(u) u WHERE NOT EXISTS (SELECT 1 FROM t WHERE t.n = u.n AND [t._time] >= @25)",
        Some(25.0),
    ),
    (
        "SELECT n FROM TABLE(u) u WHERE EXISTS (SELECT 1 FROM t WHERE t.k = u.k AND [u._time] >= @25)",
        None,
    ),
    (
        "SELECT count(*) AS c FROM TUMBLE(t, _time, INTERVAL '10 seconds') WHERE [_time] >= @25 \
         GROUP BY window_start",
        Some(25.0),
    ),
    (
        "SELECT window_end, count(*) AS c FROM TUMBLE(t, _time, INTERVAL '10 seconds') \
         GROUP BY window_start HAVING [window_start] >= @20",
        Some(20.0),
    ),
    (
        "SELECT * FROM (SELECT window_end AS e, count(*) AS c \
         FROM HOP(t, _time, INTERVAL '5 seconds', INTERVAL '20 seconds') GROUP BY window_end) \
         WHERE [e] >= @40",
        Some(20.0),
    ),
    (
        "SELECT count(*) AS c FROM TUMBLE(t, at, INTERVAL '10 seconds') \
         GROUP BY window_start HAVING [window_start] >= @20",
        None,
    ),
    (
        "SELECT count(*) AS c FROM SESSION(t, _time, INTERVAL '2 seconds') \
         GROUP BY k, window_start HAVING [window_start] >= @20",
        None,
    ),
    (
        "WITH w AS (SELECT window_start AS s, count(*) AS c FROM TUMBLE(t, _time, INTERVAL '10 seconds') \
         GROUP BY window_start) SELECT c FROM w WHERE [s] >= @40 UNION ALL SELECT c FROM w WHERE [s] >= @20",
        Some(20.0),
    ),
];

/// The text of a query with its bounds, or for a full scan.
fn expand(query: &str, is_full_scan: bool) -> String {
    let (open, close) = if is_full_scan { ("(", " + INTERVAL '0 seconds')") } else { ("", "") };
    let text = query.replace('[', open).replace(']', close).replace("ARRAY(1, 2)", "ARRAY[1, 2]");
    let mut parts = text.split('@');
    let first = parts.next().unwrap().to_owned();
    parts.fold(first, |text, part| {
        let end = part.find([' ', ')']).unwrap_or(part.len());
        format!("{text}'2024-01-01T00:00:{}Z'::timestamptz{}", &part[..end], &part[end..])
    })
}

/// Two topics whose timestamps are up to 15 seconds out of order.
fn history(seed: u64) -> Cluster {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE declared (n integer, at timestamptz)");
    for topic in ["t", "u", "declared"] {
        cluster.create(topic).partitions = 2;
        for n in 0..45 {
            let [k, key, at] = [3, 20, 60].map(|count| random.random_range(0..count));
            let value = format!(r#"{{"n":{n},"k":{k},"at":"2024-01-01T00:00:{at:02}Z"}}"#);
            let time: i64 = (n + random.random_range(0..15)) * 1000 + random.random_range(0..2);
            let record = TestRecord::new(key.to_string(), value).at(Timestamp(START.0 + time));
            cluster.send(topic, record.to_partition(PartitionIndex(key % 2)));
        }
    }
    cluster
}

/// The sorted rows, if each partition is read from its first record that the plan needs.
fn rows(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    let mut cluster = cluster.clone();
    let mut started = BTreeSet::new();
    cluster.records.retain(|(topic, record)| {
        let partition = (topic.clone(), record.partition);
        started.extend((record.timestamp >= plan.since(topic)).then(|| partition.clone()));
        started.contains(&partition)
    });
    let answer = cluster.run(plan, Mode::Answer, LIMITS).unwrap();
    assert_eq!(answer.rejected, []);
    let mut rows: Vec<_> = values(&answer).into_iter().map(str::to_owned).collect();
    rows.sort_unstable();
    rows
}

#[test]
fn query_from_its_bound_equals_a_full_scan() {
    let histories: Vec<_> = (0..10).map(history).collect();
    for (query, expected) in QUERIES {
        let [bounded, full] = [false, true].map(|it| plan(&histories[0], &expand(query, it)));
        let seconds = bounded.since("t").map(|time| (time.0 - START.0) as f64 / 1000.0);
        assert_eq!((seconds, full.since("t")), (*expected, None), "{query}");
        let mut count = 0;
        for (seed, cluster) in histories.iter().enumerate() {
            let found = rows(cluster, &bounded);
            assert_eq!(found, rows(cluster, &full), "{query}, seed {seed}");
            count += found.len();
        }
        assert!(count > 0, "{query}");
    }
}

#[test]
fn only_a_query_that_ends_has_a_bound() {
    let cluster = history(0);
    let query = expand("SELECT n FROM t WHERE _time >= @25", false);
    let explained = plan(&cluster, &query).explain();
    assert!(
        explained.contains("skips the records of t before 2024-01-01 00:00:25+00"),
        "{explained}"
    );
    for text in
        [format!("{query} EMIT CHANGES"), format!("CREATE PIPELINE p AS INSERT INTO v {query}")]
    {
        assert_eq!(plan(&cluster, &text).since("t"), None, "{text}");
    }
}

#[test]
fn each_execution_of_a_prepared_query_has_its_own_bound() {
    let cluster = history(0);
    for (condition, argument, seconds) in [
        ("_time >= $1", "2024-01-01 00:00:25+00", 25),
        ("_time BETWEEN $1 AND now()", "2024-01-01 01:00:40+01", 40),
        ("_time >= now() + $1::interval", "7 seconds", 7),
        ("_time >= '2024-01-01 00:00:09' AND n > $1", "1", 9),
    ] {
        let text = format!("SELECT n FROM t WHERE {condition}");
        let Statement::Select { query, .. } = vltava_sql::parse(&text).unwrap().remove(0) else {
            panic!("{text} is not a query")
        };
        let signature = Signature::of_query(&query, false, Timestamp(1), &cluster, &[]).unwrap();
        let arguments = [Argument { ty: signature.parameters[0], text: Some(argument.to_owned()) }];
        let plan = Plan::of_prepared(&query, false, START, &cluster, (&signature, &arguments));
        assert_eq!(plan.unwrap().since("t"), Some(Timestamp(START.0 + seconds * 1000)), "{text}");
    }
}

#[test]
fn record_before_the_bound_is_not_parsed() {
    let mut cluster = Cluster::default();
    for (seconds, value) in [(30, r#"{"n":1}"#), (20, "old"), (25, "new")] {
        cluster.send("t", TestRecord::keyless(value).at(Timestamp(START.0 + seconds * 1000)));
    }
    let plan = plan(&cluster, &expand("SELECT n FROM t WHERE _time >= @25", false));
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    let rejected: Vec<_> = answer.rejected.iter().map(|it| it.value.as_deref()).collect();
    assert_eq!((values(&answer), rejected), (vec![r#"{"n":1}"#], vec![Some("new")]));
}
