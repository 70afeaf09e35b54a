//! Window functions and aggregates: tables against streams, and the work and the state that they need.

use std::collections::BTreeMap;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_sql::parse;
use vltava_streams::in_memory::Stepper;
use vltava_streams::testing::TestRecord;
use vltava_streams::weighted::plant;

use crate::support::{Cluster, START, batch};

const AGGREGATES: [&str; 12] = [
    "count(DISTINCT n)",
    "sum(n)",
    "avg(n) FILTER (WHERE n < 7)",
    "stddev(n)",
    "sum(n * INTERVAL '1 hour')",
    "min(n)",
    "arg_max(id, n)",
    "median(n)",
    "median(DISTINCT n)",
    "percentile_disc(0.3) WITHIN GROUP (ORDER BY n DESC)",
    "approx_percentile(n, 0.9)",
    "array_agg(n ORDER BY id DESC)",
];
const POSITIONS: [&str; 6] =
    ["row_number()", "rank()", "dense_rank()", "lag(n, 2, id)", "first_value(n)", "last_value(n)"];
const FRAMES: [&str; 8] = [
    "",
    "ROWS 2 PRECEDING",
    "ROWS BETWEEN 3 PRECEDING AND 2 PRECEDING",
    "ROWS BETWEEN UNBOUNDED PRECEDING AND 2 PRECEDING",
    "RANGE CURRENT ROW",
    "RANGE INTERVAL '2 minutes' PRECEDING",
    "RANGE BETWEEN INTERVAL '3 minutes' PRECEDING AND INTERVAL '1 minute' PRECEDING",
    "RANGE BETWEEN UNBOUNDED PRECEDING AND INTERVAL '2 minutes' PRECEDING",
];

struct Pipeline {
    stepper: Stepper,
    offset: i64,
    rows: BTreeMap<String, String>,
}

impl Pipeline {
    fn new(select: &str, page_rows: usize) -> Self {
        let mut cluster = Cluster::default();
        cluster.create("t");
        let text = format!("CREATE PIPELINE p AS INSERT INTO out {select}");
        let plan = parse(&text).and_then(|statements| cluster.plan(&statements[0]));
        let plan = plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap();
        let program = plan.topology("p", None).build().unwrap();
        let mut stepper = Stepper::new(program, &BTreeMap::new(), 1).unwrap();
        stepper.set_page_rows(page_rows);
        Self { stepper, offset: 0, rows: BTreeMap::new() }
    }

    fn send(&mut self, records: &[TestRecord]) {
        self.stepper.feed(
            &TopicName::new("t"),
            PartitionIndex(0),
            batch(self.offset, Codec::None, records),
        );
        self.offset += records.len() as i64;
        self.run();
    }

    fn run(&mut self) {
        let mut written = |topic: &str, _, record: TestRecord| {
            assert_ne!(topic, "p.errors", "{:?}", record.header_text("vltava.reason"));
            if topic == "out" {
                let key = record.key_text().unwrap().to_owned();
                self.rows.remove(&key);
                self.rows.extend(record.value_text().map(|value| (key, value.to_owned())));
            }
        };
        while self.stepper.step(&mut written).unwrap() {}
    }
}

/// The final rows, with pages of two rows and with failovers.
fn results(select: &str, records: &[TestRecord]) -> Vec<String> {
    let mut pipeline = Pipeline::new(select, 2);
    for some in records.chunks(5) {
        pipeline.send(some);
        pipeline.stepper.fail_over();
    }
    pipeline.stepper.finish(Timestamp(START.0 + 86_400_000));
    pipeline.run();
    let mut rows: Vec<_> = pipeline.rows.into_values().collect();
    rows.sort();
    rows
}

fn row(id: i64, minute: i64, n: &str) -> TestRecord {
    let at = Timestamp(START.0 + minute * 60_000);
    TestRecord::new(format!("{id:04}"), format!(r#"{{"id":{id},"at":{},"n":{n}}}"#, at.0)).at(at)
}

/// A stream, and the history of a table that ends with the same rows.
fn inputs(random: &mut ChaCha8Rng) -> [Vec<TestRecord>; 2] {
    let mut stream = Vec::new();
    let mut history = Vec::new();
    let mut minute = 0;
    for id in 0..14 {
        minute += [0, 0, 1, 1, 4].choose(random).unwrap();
        stream.push(row(
            id,
            minute,
            ["null", "1", "2.5", "-3", "7", "1234"].choose(random).unwrap(),
        ));
        history.push(row(
            id,
            random.random_range(0..20),
            ["0.001", "1", "null"].choose(random).unwrap(),
        ));
    }
    history.extend(stream.clone());
    history[stream.len()..].shuffle(random);
    [stream, history]
}

#[test]
fn window_functions_of_a_stream_equal_those_of_a_changed_table() {
    let mut random = ChaCha8Rng::seed_from_u64(0);
    let functions = [&AGGREGATES[..], &POSITIONS].concat();
    for frame in FRAMES {
        for function in &functions {
            let mut columns = vec![format!("{function} OVER (ORDER BY _time {frame}) AS a")];
            if random.random_bool(0.3) {
                let [function, frame] =
                    [&functions[..], &FRAMES].map(|it| it.choose(&mut random).unwrap());
                columns.push(format!("{function} OVER (ORDER BY _time {frame}) AS b"));
            }
            let select = format!("SELECT id, {} FROM", columns.join(", "));
            let [stream, history] = inputs(&mut random);
            let expected = results(&format!("{select} TABLE(t)"), &history);
            assert_eq!(expected.len(), stream.len(), "{select}");
            assert_eq!(results(&format!("{select} t"), &stream), expected, "{select}");
        }
    }
}

#[test]
fn aggregates_of_a_changed_table_equal_those_of_a_window() {
    let mut random = ChaCha8Rng::seed_from_u64(0);
    let select = format!("SELECT {} FROM", AGGREGATES.join(", "));
    for kind in ["TUMBLE", "SESSION"].repeat(4) {
        let [stream, history] = inputs(&mut random);
        let expected = results(
            &format!("{select} {kind}(t, at, INTERVAL '2 hours') GROUP BY window_start"),
            &stream,
        );
        for bug in [Some("sum keeps an old scale"), None] {
            plant(bug);
            let actual = results(&format!("{select} TABLE(t)"), &history);
            assert_eq!(actual == expected, bug.is_none(), "{actual:?} {expected:?}");
        }
    }
}

#[test]
fn limits_of_a_range_are_not_rounded() {
    let rows = [(0, "-1e-40"), (1, "1e-300"), (2, "1"), (3, "-1")].map(|(id, n)| row(id, 0, n));
    for order in ["n", "n DESC"] {
        let window = format!("ORDER BY {order} RANGE BETWEEN 1 PRECEDING AND 1 FOLLOWING");
        let select = format!("SELECT count(*) OVER ({window}) AS c FROM TABLE(t)");
        assert_eq!(results(&select, &rows), [2, 2, 3, 3].map(|it| format!(r#"{{"c":{it}}}"#)));
    }
}

#[test]
fn work_of_a_change_does_not_depend_on_the_number_of_rows() {
    for select in [
        "SELECT min(n), median(n), count(DISTINCT n) FROM TABLE(t)",
        "SELECT id FROM TABLE(t) ORDER BY n LIMIT 3",
        "SELECT id, sum(n) OVER (ORDER BY n) FROM TABLE(t) QUALIFY rank() OVER (ORDER BY n) <= 3",
        "SELECT * FROM (SELECT id, dense_rank() OVER (ORDER BY n) AS r FROM TABLE(t)) WHERE r < 3",
        "SELECT n, row_number() OVER (ORDER BY id), first_value(n) OVER (ORDER BY id) FROM TABLE(t)",
        "SELECT lead(id) OVER (ORDER BY n), avg(n) OVER (ORDER BY n RANGE 3 PRECEDING) FROM TABLE(t)",
        "SELECT max(n) OVER () FROM TABLE(t)",
    ] {
        let [few, many] = [40, 400].map(|count| {
            let mut pipeline = Pipeline::new(select, 1000);
            pipeline.send(&(0..count).map(|id| row(id, 0, &id.to_string())).collect::<Vec<_>>());
            let before = pipeline.stepper.searches();
            pipeline.send(&[row(1, 0, "30.5")]);
            pipeline.stepper.searches() - before
        });
        assert!(few > 0 && many < few + 20, "{select}: {few} and {many}");
    }
}

#[test]
fn stream_keeps_only_the_rows_of_its_frames() {
    for columns in [
        "lag(n) OVER w, rank() OVER w, max(n) OVER w, sum(n) OVER w, first_value(n) OVER w",
        "median(n) OVER (PARTITION BY id ORDER BY _time RANGE INTERVAL '5 minutes' PRECEDING)",
    ] {
        let mut pipeline = Pipeline::new(
            &format!("SELECT {columns} FROM TIMED(t, at) WINDOW w AS (ORDER BY at)"),
            1000,
        );
        let [early, late] = [100..130, 130..400].map(|ids| {
            pipeline.send(&ids.map(|id| row(id, id, &id.to_string())).collect::<Vec<_>>());
            pipeline.stepper.state_bytes()
        });
        assert!(pipeline.rows.len() > 290 && late < early + 100, "{columns}: {early} and {late}");
    }
}
