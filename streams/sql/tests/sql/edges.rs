//! Where records become weighted rows, and where those become records again.

use std::collections::BTreeMap;
use std::time::Duration;

use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_sql::run::Mode;
use vltava_sql::{Plan, parse};
use vltava_streams::in_memory::Stepper;
use vltava_streams::testing::TestRecord;
use vltava_streams::weighted::plant;

use crate::lost::{fields, result};
use crate::support::{Cluster, LIMITS, START, batch, values};
use crate::workers::respond;

fn plan(options: &str, select: &str) -> Plan {
    let mut cluster = Cluster::default();
    cluster.create("t").partitions = 2;
    cluster.create("s");
    if select.ends_with("FROM events") {
        cluster.declare("CREATE TABLE events WITH (topic = 't', envelope = 'debezium')");
    }
    let text = format!("CREATE PIPELINE p {options} AS INSERT INTO out {select}");
    let plan = parse(&text).and_then(|statements| cluster.plan(&statements[0]));
    plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap()
}

/// A pipeline over a topic with two partitions, which fails over after each record.
struct Pipeline {
    stepper: Stepper,
    offset: i64,
}

impl Pipeline {
    fn new(select: &str) -> Self {
        let program = plan("", select).topology("p", None).build().unwrap();
        let mut stepper = Stepper::new(program, &BTreeMap::from([("t".to_owned(), 2)]), 2).unwrap();
        stepper.set_clock(START);
        stepper.set_page_rows(2);
        Self { stepper, offset: 0 }
    }

    /// Sends `key=n`, or a tombstone for `key`, to a partition and at a time.
    fn send_to(&mut self, partition: i32, time: i64, change: &str) -> String {
        let batch = batch(self.offset, Codec::None, &[record(time, change)]);
        self.stepper.feed(&TopicName::new("t"), PartitionIndex(partition), batch);
        self.offset += 1;
        self.outputs()
    }

    fn send(&mut self, change: &str) -> String {
        self.send_to(0, self.offset, change)
    }

    /// The new records in the same form, and a `!` for each failing row.
    fn outputs(&mut self) -> String {
        let mut all = Vec::new();
        let mut written = |topic: &str, _, record: TestRecord| {
            if topic == "out" {
                let value = record.value_text().unwrap_or_default().replace(r#"{"n":"#, "=");
                all.push(format!(
                    "{}{}",
                    record.key_text().unwrap(),
                    value.replace(['}', '"'], "")
                ));
            }
        };
        while self.stepper.step(&mut written).unwrap() {
            if let Some((worker, call)) = self.stepper.next_call() {
                self.stepper.answer(&respond(&worker, &call.body)).unwrap();
            }
        }
        self.stepper.fail_over();
        all.sort();
        all.join(" ") + &"!".repeat(self.stepper.failing_rows() as usize)
    }
}

fn record(time: i64, change: &str) -> TestRecord {
    let value = change.get(2..).map(|n| format!(r#"{{"n":{n}}}"#).into_bytes());
    TestRecord { value, ..TestRecord::new(&change[..1], "").at(Timestamp(START.0 + time)) }
}

/// Checks the outputs of a history, and that a planted bug changes them.
fn check(bug: Option<&'static str>, expected: &str, history: impl Fn() -> Vec<String>) {
    assert_eq!(history().join(","), expected);
    if bug.is_some() {
        plant(bug);
        assert_ne!(history().join(","), expected, "{bug:?}");
        plant(None);
    }
}

fn outputs(select: &str, changes: &str) -> Vec<String> {
    let mut pipeline = Pipeline::new(select);
    changes.split(',').map(|change| pipeline.send(change)).collect()
}

#[test]
fn truncation_stays_a_failing_row() {
    let mut pipeline = Pipeline::new("SELECT n FROM events");
    let insert = |key| TestRecord::new(key, r#"{"op":"c","after":{"n":1}}"#);
    let truncate = TestRecord::keyless(r#"{"op":"t"}"#);
    let events = [(0, insert("a"), "a=1"), (1, truncate, "!"), (2, insert("b"), "b=1!")];
    for (offset, event, expected) in events {
        let batch = batch(offset, Codec::None, &[event.at(START)]);
        pipeline.stepper.feed(&TopicName::new("t"), PartitionIndex(0), batch);
        assert_eq!(pipeline.outputs(), expected);
    }
}

#[test]
fn failing_row_is_absent_and_counted_until_it_is_repaired() {
    let bug = Some("failing row keeps its old version");
    for select in [
        "SELECT 7 % n AS n FROM TABLE(t)",
        "SELECT 7 % sum(n) AS n FROM TABLE(t) GROUP BY _key",
        "SELECT 7 % WORKER.echo(n) AS n FROM TABLE(t)",
        "SELECT WORKER.echo(7 % n) AS n FROM TABLE(t)",
    ] {
        check(bug, "a=3,a!,a=2,a!,!,", || outputs(select, "a=4,a=0,a=5,a=broken,a=0,a"));
    }
    let select = "SELECT WORKER.risk(n) AS n FROM TABLE(t)";
    check(bug, "a=low,a!,a=high", || outputs(select, "a=1,a=true,a=2000"));
    let select = "SELECT 7 % sum(n) AS n, upper(_key) AS _key FROM t GROUP BY t._key";
    check(None, "A=3,A!,A=2", || outputs(select, "a=4,a=-4,a=5"));
}

#[test]
fn least_row_of_a_key_is_written_and_the_others_fail() {
    let select = "SELECT n, n % 2 AS _key FROM TABLE(t)";
    check(Some("output deletes at a retraction"), "1=5,1=3!,!!,!,0=4 1=5,1 [null]=null", || {
        outputs(select, "a=5,b=3,c=3,b,c=4,a=null")
    });
}

#[test]
fn row_with_a_time_in_the_future_fails_until_it_changes() {
    let select = "SELECT n, _time + n * INTERVAL '1 day' AS _time FROM TABLE(t)";
    check(None, "a=0,a!,!,a=0", || outputs(select, "a=0,a=900,a=901,a=0"));
}

#[test]
fn newest_record_of_all_partitions_counts() {
    check(Some("deletion is forgotten early"), ",,a=2,,a=4,a", || {
        let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t)");
        // The deletion arrives first.
        let first = batch(0, Codec::None, &[record(20, "a")]);
        pipeline.stepper.feed(&TopicName::new("t"), PartitionIndex(1), first);
        pipeline.stepper.step(&mut |_, _, _| {}).unwrap();
        pipeline.offset = 1;
        let changes = [
            (0, 10, "a=1"),
            (0, 11, "a=9"),
            (1, 30, "a=2"),
            (0, 25, "a=3"),
            (0, 40, "a=4"),
            (1, 50, "a"),
        ];
        changes.map(|(partition, time, change)| pipeline.send_to(partition, time, change)).into()
    });
}

#[test]
fn filter_does_not_decide_between_equal_timestamps() {
    let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t) WHERE n > 0");
    assert_eq!(pipeline.send_to(0, 10, "a=1"), "a=1");
    assert_eq!(pipeline.send_to(1, 10, "a"), "");
    assert_eq!(pipeline.send_to(1, 10, "a=2"), "a=2");
    assert_eq!(pipeline.send_to(1, 10, "a=0"), "a");
}

#[test]
fn deletion_hides_older_records_for_as_long_as_the_topic_has_it() {
    check(Some("deletion is forgotten early"), ",b=1,", || {
        let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t) WHERE n > 0");
        for change in ["a", "b", "c=0"] {
            pipeline.send_to(1, 20, change);
        }
        let mut all = Vec::new();
        for (day, change) in [(1, "a=1"), (2, "b=1"), (3, "c=1")] {
            pipeline.stepper.set_clock(Timestamp(START.0 + day * 86_400_000));
            assert_eq!(pipeline.outputs(), "");
            all.push(pipeline.send_to(0, 10, change));
            pipeline.stepper.drop_tombstones();
            assert_eq!(pipeline.outputs(), "");
        }
        all
    });
}

#[test]
fn large_query_keeps_a_deletion_that_is_ahead_of_other_partitions() {
    check(Some("deletion is forgotten early"), ",,,", || {
        let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t)");
        pipeline.stepper.keep_only_final_results(0);
        let ahead = batch(0, Codec::None, &[record(1, "y"), record(20, "a")]);
        pipeline.stepper.feed(&TopicName::new("t"), PartitionIndex(1), ahead);
        let mut all =
            vec![pipeline.outputs(), pipeline.send_to(0, 2, "z"), pipeline.send_to(0, 10, "a=1")];
        pipeline.stepper.end_input();
        all.push(pipeline.outputs());
        all
    });
}

#[test]
fn generation_removes_only_the_rows_that_are_gone() {
    check(Some("generation is ended early"), "b c d", || {
        let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t)");
        // It fills a step, so the log is read in several.
        let large = format!(r#"e="{}""#, "x".repeat(300_000));
        let changes =
            ["b=1", "c=1", "d=1", "a=1", &large, &large, &large, &large, &large, &large, "a=2"];
        for change in changes {
            pipeline.send(change);
        }
        let log = (0..).zip(changes).map(|(at, it)| batch(at, Codec::None, &[record(at, it)]));
        pipeline.stepper.reread(&TopicName::new("t"), PartitionIndex(0), log.skip(3).collect());
        vec![pipeline.outputs()]
    });
}

#[test]
fn rows_expire_by_their_timestamps_and_leave_no_state() {
    let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t, keep => INTERVAL '10 seconds')");
    let changes = [(-10_000, "z=1"), (0, "a=1"), (0, "b=1"), (0, "c"), (5000, "b=1")];
    assert_eq!(changes.map(|(time, it)| pipeline.send_to(0, time, it)), ["", "a=1", "b=1", "", ""]);
    for expected in ["", "a", "b"] {
        pipeline.stepper.advance(Duration::from_secs(5));
        assert_eq!(pipeline.outputs(), expected);
    }
    assert_eq!(pipeline.stepper.state_bytes(), 0);
}

#[test]
fn row_expires_although_steady_input_keeps_up_a_backlog() {
    let mut pipeline = Pipeline::new("SELECT n FROM TABLE(t, keep => INTERVAL '10 seconds')");
    assert_eq!(pipeline.send("a=1"), "a=1");
    let records: Vec<_> = ('b'..='z').map(|key| record(100_000, &format!("{key}=1"))).collect();
    let Pipeline { mut stepper, mut offset } = pipeline;
    let has_expired = [(0, 6), (15_000, 10), (60_000, 300)].map(|(time, steps)| {
        stepper.set_clock(Timestamp(START.0 + time));
        (0..steps).any(|_| {
            let batch = batch(offset, Codec::None, &records);
            let mut is_deleted = false;
            stepper.feed(&TopicName::new("t"), PartitionIndex(0), batch);
            offset += records.len() as i64;
            stepper.step(&mut |_, _, record| is_deleted |= record.value.is_none()).unwrap();
            is_deleted
        })
    });
    assert_eq!(has_expired, [false, false, true]);
}

#[test]
fn query_of_one_partition_does_not_keep_the_keys_that_it_filters_out() {
    let mut cluster = Cluster::default();
    cluster.create("t").partitions = 1;
    for n in 0..3000 {
        cluster.send("t", TestRecord::new(format!("{n:2000}"), format!(r#"{{"n":{n}}}"#)));
    }
    let plan =
        cluster.plan(&parse("SELECT n FROM TABLE(t) WHERE n = 7").unwrap()[0]).unwrap().unwrap();
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    assert_eq!(values(&answer), [r#"{"n":7}"#]);
    assert!(answer.state_bytes < 4 << 20, "{} bytes", answer.state_bytes);
}

#[test]
fn copied_column_keeps_its_branch_through_weighted_operators() {
    let union = r#"["string","bytes"]"#;
    let bytes = b"\x02\x06abc";
    for query in [
        "SELECT * FROM TABLE(a)",
        "SELECT w, 1 AS _key FROM TABLE(a)",
        "SELECT a.w FROM TABLE(a) JOIN TABLE(s) ON a._key <= s._key",
        "SELECT * FROM TABLE(a) ORDER BY _key LIMIT 1",
        "SELECT w FROM TABLE(a) WHERE WORKER.echo(true)",
        "SELECT * FROM TABLE(a) UNION ALL SELECT * FROM TABLE(a) WHERE _key = ''",
    ] {
        assert_eq!(result(&fields(union, bytes, union), query), Ok(bytes.to_vec()), "{query}");
    }
}

#[test]
fn only_the_same_query_continues_with_weighted_rows() {
    let from = "FROM TABLE(t) a JOIN TABLE(t) b ON a.n = b.n";
    let old = plan("", &format!("SELECT a.x - b.x AS d {from}"));
    let same = plan("WITH (errors = other)", &format!("select a.x-b.x as d -- comment\n{from}"));
    assert_eq!(same.check_state_of(&old), Ok(()));
    for columns in ["b.x - a.x AS d", "a.x - b.x AS e"] {
        assert!(plan("", &format!("SELECT {columns} {from}")).check_state_of(&old).is_err());
    }
}

#[test]
fn lookup_continues_unless_its_table_changes() {
    let text = "SELECT s.x AS x, u.v FROM s JOIN (SELECT * FROM TABLE(t) WHERE t.o.a.b > 0) u \
        ON s.n = u.n + 1";
    for (from, to, continues) in [
        ("s.x AS x", "s.x * 2 AS y", true),
        ("u.v", "upper(u.v) AS v", true),
        ("+ 1", "+ 1 WHERE s.x > 0", true),
        ("+ 1", "+ 2", false),
        ("u.v", "u.w", false),
        ("a.b", r#""a.b""#, false),
    ] {
        let checked = plan("", &text.replace(from, to)).check_state_of(&plan("", text));
        assert_eq!(checked.is_ok(), continues, "{to}: {checked:?}");
    }
}

#[test]
fn second_row_of_a_key_is_reported_once_and_not_by_the_timer_of_an_earlier_conflict() {
    let select = "SELECT a.n AS _key, b.n FROM TABLE(t) a JOIN TABLE(t) b ON a._key = b._key";
    let mut pipeline = Pipeline::new(select);
    // The retraction of `b` starts the wait again, and the third row `d` does not.
    let letters = ["a=1,b=1", "b,c=1", "d=1", "y=3", "z=4"].map(|changes| {
        for change in changes.split(',') {
            pipeline.send(change);
        }
        pipeline.stepper.advance(Duration::from_secs(6));
        let mut letters = 0;
        let mut written = |_: &str, _, record: TestRecord| {
            letters += usize::from(record.header_text("vltava.reason").is_some());
        };
        while pipeline.stepper.step(&mut written).unwrap() {}
        letters
    });
    assert_eq!(letters, [0, 0, 1, 0, 0]);
}

#[test]
fn record_with_many_header_names_fails_except_in_a_pipeline_of_the_first_dialect() {
    let mut cluster = Cluster::default();
    cluster.create("t");
    let headers = (0..=100_000).map(|name: u32| (name.to_string(), None)).collect();
    let batch = batch(0, Codec::None, &[TestRecord { headers, ..record(0, "a=1") }]);
    let create = "CREATE PIPELINE p AS INSERT INTO out ";
    let cases = [("", false, Some(true)), (create, false, Some(true)), (create, true, None)];
    for (start, has_first_dialect, expected) in cases {
        cluster.has_first_dialect = has_first_dialect;
        let text = format!("{start}SELECT _headers['1'] AS n FROM t");
        let plan = cluster.plan(&parse(&text).unwrap()[0]).unwrap().unwrap();
        let program = plan.topology("p", None).build().unwrap();
        let mut stepper = Stepper::new(program, &BTreeMap::from([("t".to_owned(), 1)]), 1).unwrap();
        stepper.feed(&TopicName::new("t"), PartitionIndex(0), batch.clone());
        let mut written: Vec<TestRecord> = Vec::new();
        while stepper.step(&mut |_, _, record| written.push(record)).unwrap() {}
        let reason = written[0].header_text("vltava.reason");
        assert_eq!(reason.map(|it| it.contains("100000 different names")), expected, "{text}");
        assert!(written[0].headers.len() <= 10_000);
    }
}

#[test]
pub(crate) fn long_key_fails_except_in_a_pipeline_of_the_first_dialect() {
    let mut cluster = Cluster::default();
    cluster.create("t");
    let window = "count(*) AS n FROM TUMBLE(t, _time, INTERVAL '1 s') GROUP BY window_start, _key";
    let table = "n FROM TABLE(t)";
    let limit = 512 << 10;
    for (select, change, bytes, has_first_dialect, expected) in [
        (window, "a=1", limit + 1, false, 1),
        (window, "a=1", limit + 1, true, 0),
        (table, "a=1", limit, false, 0),
        (table, "a=1", limit + 1, false, 1),
        (table, "a", limit + 1, false, 1),
    ] {
        cluster.has_first_dialect = has_first_dialect;
        let text = format!("CREATE PIPELINE p AS INSERT INTO out SELECT {select}");
        let plan = cluster.plan(&parse(&text).unwrap()[0]).unwrap().unwrap();
        let program = plan.topology("p", None).build().unwrap();
        let mut stepper = Stepper::new(program, &BTreeMap::from([("t".to_owned(), 1)]), 1).unwrap();
        stepper.set_clock(START);
        let long = TestRecord { key: Some(vec![b'k'; bytes]), ..record(0, change) };
        stepper.feed(&TopicName::new("t"), PartitionIndex(0), batch(0, Codec::None, &[long]));
        let mut written: Vec<TestRecord> = Vec::new();
        while stepper.step(&mut |_, _, record| written.push(record)).unwrap() {}
        let reasons = written.iter().filter_map(|it| it.header_text("vltava.reason"));
        let letters = reasons.filter(|it| it.contains("the limit is 524288")).count();
        assert_eq!(letters, expected, "{select}: {change} with {bytes} bytes");
    }
}

#[test]
fn row_with_a_long_group_fails_until_it_is_retracted() {
    let mut pipeline =
        Pipeline::new("SELECT count(*) AS n FROM TABLE(t) GROUP BY repeat('x', t.n)");
    let changes = ["a=1", "a=600000", "a=2", "a=600000", "a"];
    assert_eq!(changes.map(|it| pipeline.send(it)), ["x=1", "x!", "xx=1", "xx!", ""]);
}
