//! Finished answers, dry runs and `DESCRIBE`.

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::compression::Codec;
use vltava_sql::run::{Answer, Describer, Field, Limits, Mode, Run, RunError, Step};
use vltava_sql::{Fallback, Plan, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, START, batch, values};

pub(crate) fn plan(cluster: &Cluster, text: &str) -> Plan {
    let plan = parse(text).and_then(|statements| cluster.plan(&statements[0]));
    plan.unwrap_or_else(|error| panic!("{}", error.render(text))).unwrap()
}

fn answer(cluster: &Cluster, text: &str, mode: Mode, rows_max: usize) -> Answer {
    cluster.run(&plan(cluster, text), mode, Limits { rows_max, ..LIMITS }).unwrap()
}

/// The topic `t`, whose three partitions have the numbers below `count`, a second apart.
fn numbers(count: i32) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.create("t").partitions = 3;
    for n in 0..count {
        let record = TestRecord::keyless(format!("{{\"n\":{n}}}"));
        let time = Timestamp(START.0 + i64::from(n) * 1000);
        cluster.send("t", record.at(time).to_partition(PartitionIndex(n % 3)));
    }
    cluster
}

fn summary(field: &Field) -> String {
    format!("{} {:?} {}", field.name, field.types, field.nulls).replace('"', "")
}

#[test]
fn answer_with_too_many_rows_keeps_the_right_ones_and_counts_the_others() {
    let cluster = numbers(100);
    for (text, kept, omitted) in [
        ("SELECT n FROM t", [98, 99], 98),
        ("SELECT n FROM t LIMIT 5", [0, 1], 3),
        ("SELECT n FROM t ORDER BY n % 10 DESC, n LIMIT 500", [9, 19], 98),
        ("SELECT max(n) AS n FROM t GROUP BY n % 10 ORDER BY 1 DESC LIMIT 2", [99, 98], 0),
    ] {
        let answer = answer(&cluster, text, Mode::Answer, 2);
        assert_eq!(values(&answer), kept.map(|n| format!("{{\"n\":{n}}}")), "{text}");
        assert_eq!(answer.rows_omitted, omitted, "{text}");
    }
}

#[test]
fn repeated_subexpression_stays_behind_its_condition() {
    let text = "SELECT count(*) FILTER (WHERE n > 0 AND 6 / n > 2) AS a, sum(n * 2 + n * 2) AS b, \
        sum(n) FILTER (WHERE n > 0 AND 6 / n > 2) AS c, sum(n * 2.0) AS d, count(*) AS e FROM t";
    let answer = answer(&numbers(4), text, Mode::Answer, 1);
    assert_eq!(values(&answer), [r#"{"a":2,"b":24,"c":3,"d":12.0,"e":4}"#]);
}

#[test]
fn limit_ends_the_reading() {
    for mode in [Mode::Answer, Mode::Changes] {
        assert_eq!(
            answer(&numbers(100), "SELECT n FROM t WHERE n > 4 LIMIT 2", mode, 9).records_read,
            7
        );
    }
}

#[test]
fn state_beyond_the_limit_is_an_error() {
    let cluster = numbers(1000);
    let limits = Limits { rows_max: 10, bytes_max: 20_000 };
    let run = |text| cluster.run(&plan(&cluster, text), Mode::Answer, limits);
    assert!(matches!(run("SELECT n, count(*) FROM t GROUP BY n"), Err(RunError::Memory { .. })));
    assert_eq!(values(&run("SELECT count(*) AS n FROM t").unwrap()), [r#"{"n":1000}"#]);
    assert_eq!(run("SELECT * FROM t").unwrap().rows_omitted, 990);
}

#[test]
fn batch_is_not_decompressed_beyond_the_limit() {
    let cluster = numbers(1);
    let limits = Limits { rows_max: 10, bytes_max: 20_000 };
    let plan = plan(&cluster, "SELECT n FROM t");
    let mut run = Run::new(&plan, &cluster, Mode::Answer, limits).unwrap();
    let record = TestRecord::keyless("x".repeat(limits.bytes_max)).at(START);
    let large = batch(0, Codec::Lz4, &[record]);
    run.push(0, 0, Offset::ZERO, &large).unwrap();
    let end = std::iter::repeat_with(|| run.step()).find(|step| *step != Ok(Step::Busy));
    assert!(matches!(end, Some(Err(RunError::Repeat(Fallback::Serial)))), "{end:?}");
    let mut run =
        Run::new(&plan.fall_back(Fallback::Serial), &cluster, Mode::Answer, limits).unwrap();
    run.push(0, 0, Offset::ZERO, &large).unwrap();
    assert!(matches!(run.step(), Err(RunError::Memory { records: 0, .. })));
}

#[test]
fn batches_of_whole_partitions_are_merged_by_time_and_keep_their_offsets() {
    let cluster = numbers(900);
    let text = "CREATE PIPELINE p AS INSERT INTO u SELECT min(_offset) AS first, count(*) AS n \
        FROM TUMBLE(t, _time, INTERVAL '5 minutes') GROUP BY window_start";
    let mut run = Run::new(&plan(&cluster, text), &cluster, Mode::Try, LIMITS).unwrap();
    for partition in 0..3 {
        let records =
            cluster.records.iter().skip(partition as usize).step_by(3).map(|it| it.1.clone());
        let batch = batch(1000, Codec::Lz4, &records.collect::<Vec<_>>());
        run.push(0, partition, Offset(1010), &Bytes::from([&batch[..], &batch[..]].concat()))
            .unwrap();
        run.end(0, partition);
    }
    while run.step().unwrap() == Step::Busy {}
    let answer = run.finish().unwrap();
    let windows =
        [r#"{"first":1010,"n":270}"#, r#"{"first":1100,"n":300}"#, r#"{"first":1200,"n":300}"#];
    assert_eq!((values(&answer), answer.rejected_count), (windows.to_vec(), 0));
}

#[test]
fn followed_window_closes_although_the_later_records_are_filtered_out() {
    let cluster = numbers(100);
    let text = "SELECT count(*) AS n FROM TUMBLE(t, _time, INTERVAL '1 minute') WHERE n < 2 \
        GROUP BY window_start EMIT CHANGES";
    let mut run = Run::new(&plan(&cluster, text), &cluster, Mode::Changes, LIMITS).unwrap();
    let records: Vec<_> = cluster.records.iter().map(|it| it.1.clone()).collect();
    run.push(0, 0, Offset::ZERO, &batch(0, Codec::None, &records)).unwrap();
    (0..3).for_each(|partition| run.end(0, partition));
    while run.step().unwrap() == Step::Busy {}
    assert_eq!(values(&Answer { rows: run.take_rows(), ..Answer::default() }), [r#"{"n":2}"#]);
}

#[test]
fn dry_run_reports_types_rejects_and_state() {
    let mut cluster = Cluster::default();
    for value in [r#"{"c":"a","n":1}"#, r#"{"c":"b"}"#, r#"{"c":"a","n":"2"}"#] {
        cluster.send("t", TestRecord::keyless(value));
    }
    let text = "CREATE PIPELINE p AS INSERT INTO u SELECT c, sum(n + 1) AS n FROM t GROUP BY c";
    let answer = answer(&cluster, text, Mode::Try, 1);
    let columns: Vec<_> = answer.columns.iter().map(summary).collect();
    assert_eq!(columns, ["c [(text, 2)] 0", "n [(number, 1)] 1"]);
    let [rejected] = &answer.rejected[..] else { panic!("{answer:?}") };
    assert!(
        rejected.reason.contains("text") && rejected.origin.as_deref() == Some("t/0/2"),
        "{rejected:?}"
    );
    assert!(answer.state_bytes > 0 && answer.rows[0].topic.as_deref() == Some("u"));
}

#[test]
fn dry_run_keeps_rows_that_would_expire_later() {
    let mut cluster = Cluster::default();
    cluster.send("t", TestRecord::new("k", r#"{"n":1}"#));
    let text =
        "CREATE PIPELINE p AS INSERT INTO u SELECT n FROM TABLE(t, keep => INTERVAL '1 day')";
    assert_eq!(values(&answer(&cluster, text, Mode::Try, 9)), [r#"{"n":1}"#]);
}

#[test]
fn answer_warns_of_what_an_operator_has_dropped() {
    let cluster = numbers(260);
    let overlapping = |rows: i32| {
        format!(
            "(SELECT n FROM t WHERE n < {rows}) MATCH_RECOGNIZE \
             (MEASURES count(*) AS n AFTER MATCH SKIP TO NEXT ROW PATTERN (a+ b) DEFINE b AS n < 0)"
        )
    };
    let crowded =
        "RATE_LIMIT((SELECT e FROM t, UNNEST(ARRAY[1, 2, 3]) AS e WHERE n = 0), 1, wait => 1)";
    for (from, expected) in [
        (overlapping(10), None),
        (overlapping(260), Some("partial matches dropped")),
        (crowded.to_owned(), Some("too many were waiting: 1")),
    ] {
        let warnings = answer(&cluster, &format!("SELECT * FROM {from}"), Mode::Answer, 9).warnings;
        assert_eq!(warnings.len(), expected.iter().len(), "{from}: {warnings:?}");
        assert!(warnings.iter().zip(expected).all(|(it, part)| it.contains(part)), "{warnings:?}");
    }
}

#[test]
fn join_of_numbers_with_text_gets_a_warning() {
    let mut cluster = Cluster::default();
    cluster.send("a", TestRecord::keyless(r#"{"id":1}"#));
    cluster.send("b", TestRecord::keyless(r#"{"id":"1"}"#));
    let join = |on| {
        let within = "b._time BETWEEN a._time AND a._time + INTERVAL '1 minute'";
        answer(&cluster, &format!("SELECT a.id FROM a JOIN b ON {on} AND {within}"), Mode::Try, 9)
    };
    assert!(join("a.id = b.id").warnings[0].contains("number on the left and text on the right"));
    let cast = join("a.id::text = b.id::text");
    assert_eq!((cast.rows.len(), cast.warnings), (1, vec![]));
}

#[test]
fn description_counts_the_types_of_nested_fields() {
    let records = [
        TestRecord::new("k", r#"{"id":1,"to":{"city":"Brno"},"items":[{"sku":"a"},{},null]}"#),
        TestRecord::keyless(r#"{"id":"2","to":{}}"#),
        TestRecord::keyless(r#"{"id":3,"to":null}"#),
        TestRecord::keyless("[1]"),
        TestRecord::default(),
    ];
    let mut describer = Describer::default();
    describer.push(Offset::ZERO, &batch(0, Codec::None, &records)).unwrap();
    describer.push(Offset(5), &batch(0, Codec::None, &records)).unwrap();
    let it = describer.finish();
    assert_eq!(
        (it.records, it.tombstones, it.not_objects, it.keyless, it.is_cut_off),
        (5, 1, 1, 4, false)
    );
    assert_eq!(
        it.fields.iter().map(summary).collect::<Vec<_>>(),
        [
            "id [(number, 2), (text, 1)] 0",
            "to [(object, 2)] 1",
            "to.city [(text, 1)] 1",
            "items [(array, 1)] 2",
            "items[] [(object, 2)] 1",
            "items[].sku [(text, 1)] 1",
        ]
    );
}

#[test]
fn steps_are_bounded_by_work_while_reading_and_while_closing_windows() {
    let cluster = numbers(40);
    let heavy = format!("length(repeat('{}', 900 + n % 2))", "a".repeat(1000));
    let windows = "(SELECT n, count(*) AS c FROM TUMBLE(t, _time, INTERVAL '1 hour') \
        GROUP BY n, window_start) x";
    for from in ["t", windows] {
        let plan = plan(&cluster, &format!("SELECT {heavy} AS size FROM {from}"));
        let mut run = Run::new(&plan, &cluster, Mode::Changes, LIMITS).unwrap();
        let records: Vec<_> = cluster.records.iter().map(|it| it.1.clone()).collect();
        run.push(0, 0, Offset::ZERO, &batch(0, Codec::None, &records)).unwrap();
        (0..3).for_each(|partition| run.end(0, partition));
        let mut counts = Vec::new();
        while run.step().unwrap() == Step::Busy {
            counts.push(run.take_rows().len());
        }
        while run.close().unwrap() {
            counts.push(run.take_rows().len());
        }
        assert_eq!(counts.iter().sum::<usize>(), 40, "{from}");
        assert!(counts.iter().all(|count| *count <= 10), "{from}: {counts:?}");
    }
}

#[test]
fn rows_that_repeat_a_large_key_fail_their_record() {
    let mut cluster = Cluster::default();
    let value = format!(r#"{{"ms":{},"a":{:?}}}"#, START.0, [0; 100]);
    cluster.send("t", TestRecord::new("k".repeat(1 << 20), value));
    let text = "SELECT count(*) AS n FROM TUMBLE((SELECT t.ms FROM t, UNNEST(t.a) e), ms, \
        INTERVAL '1 hour') GROUP BY window_start";
    let answer = answer(&cluster, text, Mode::Answer, 1);
    assert!(answer.rejected[0].reason.contains("too much work"), "{:?}", answer.rejected[0].reason);
}

#[test]
fn subquery_that_aggregates_no_records_has_a_row() {
    let text = "SELECT count(*) AS k, sum(c) AS c, sum(m) AS m \
        FROM (SELECT count(*) AS c, max(n) AS m FROM t WHERE n >= 2)";
    let rows = |records| values(&answer(&numbers(records), text, Mode::Answer, 9)).concat();
    assert_eq!(rows(2), r#"{"k":1,"c":0,"m":null}"#);
    assert_eq!(rows(4), r#"{"k":1,"c":2,"m":3}"#);
}

#[test]
fn query_rejects_only_the_rows_that_fail_in_the_end() {
    let mut cluster = Cluster::default();
    // The rows are so large that the group gets them before the input has ended.
    for key in 0..8 {
        cluster.send(
            "t",
            TestRecord::new(key.to_string(), format!(r#"{{"s":"{}"}}"#, "x".repeat(600_000))),
        );
    }
    for (divisor, expected) in [("(count(*) = 8)::int", (1, 0)), ("(count(*) * 0)", (0, 1))] {
        let text = format!("SELECT length(max(_key || s)) / {divisor} AS n FROM TABLE(t)");
        let answer = answer(&cluster, &text, Mode::Answer, 9);
        assert_eq!((answer.rows.len(), answer.rejected_count), expected, "{divisor}");
    }
}

#[test]
fn small_rows_count_with_their_memory() {
    let mut cluster = Cluster::default();
    let numbers: Vec<i32> = (0..250).collect();
    cluster.send("t", TestRecord::new("k", format!(r#"{{"l":{numbers:?},"m":{:?}}}"#, [0; 7])));
    let hop = "_time, INTERVAL '1 second', INTERVAL '1000 seconds'";
    let windows = format!(
        "SELECT count(*) AS n FROM HOP(t, {hop}), UNNEST(l) AS u WHERE u < 10 GROUP BY window_start, u"
    );
    // A query repartitions its input. `DISTINCT ON` does that before the expansion, so that one
    // record creates the state of 120,000 windows, each about 180 bytes without overhead.
    let state = format!(
        "WITH d AS (SELECT DISTINCT ON (_key) _key AS k, l FROM t) \
        SELECT count(*) AS n FROM HOP(d, {hop}), UNNEST(l) AS u WHERE u < 120 \
        GROUP BY window_start, u, k"
    );
    // Without the overhead of their rows, each of these stays within its limit.
    let rows = "SELECT u FROM t, UNNEST(m) AS u, UNNEST(l) AS v, UNNEST(l) AS w".to_owned();
    for (text, reason) in [(rows, "too much work"), (state, "exceed 32 MiB")] {
        let rejected = answer(&cluster, &text, Mode::Answer, 1).rejected;
        assert!(rejected.iter().any(|it| it.reason.contains(reason)), "{text}: {rejected:?}");
    }
    let limits = Limits { rows_max: 1, bytes_max: 2 << 20 };
    let repartitioned = cluster.run(&plan(&cluster, &windows), Mode::Answer, limits);
    assert!(matches!(repartitioned, Err(RunError::Memory { .. })));
}

#[test]
fn repeated_expressions_exceed_the_work_of_planning_unless_the_statement_is_stored() {
    let mut cluster = numbers(1);
    let large = format!("coalesce({}n)", "n, ".repeat(1000));
    let long = "a".repeat(40_000);
    let aliases = "x, ".repeat(1100);
    let texts = [
        format!("SELECT {large} + count(*) AS n FROM t GROUP BY {}n", "n, ".repeat(1100)),
        format!("SELECT n || '{long}' AS x FROM t GROUP BY {aliases}x"),
        format!(
            "SELECT {large} AS x FROM TABLE(t) QUALIFY rank() OVER (ORDER BY n) = length(concat({aliases}x))"
        ),
        format!("SELECT coalesce({}true) AS x FROM t", "regexp_like(s, '.{99}x'), ".repeat(200)),
    ];
    for text in &texts {
        let error = cluster.plan(&parse(text).unwrap()[0]).map(drop).unwrap_err();
        assert_eq!(error.message, "the statement takes too much work to plan");
    }
    cluster.is_stored = true;
    plan(&cluster, &texts[0]);
}

#[test]
fn wide_statement_stays_within_the_work_of_planning() {
    let columns: Vec<_> = (0..900).map(|number| format!("c{number}")).collect();
    let columns = columns.join(", ");
    plan(
        &numbers(1),
        &format!("SELECT {columns}, c0 IN ({columns}) AS n FROM t GROUP BY {columns}"),
    );
}
