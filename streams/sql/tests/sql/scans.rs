//! Queries whose first stage runs in jobs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::compression::Codec;
use vltava_sql::Fallback;
use vltava_sql::run::{
    Answer, Interleaving, Job, Limits, Mode, Polled, Run, RunError, Step, Threads,
};
use vltava_streams::in_memory::QueryDisk;
use vltava_streams::testing::TestRecord;

use crate::run::plan;
use crate::support::{Cluster, LIMITS, START, batch, values};

const FILTER: &str = "SELECT n, 10 / d AS q FROM s";
const LOOKUP: &str = "SELECT s.n, u.n AS m FROM s JOIN TABLE(u) ON s.g::text = u._key";
const MINUTES: &str = "SELECT g, count(*) AS c, sum(d) AS d FROM TUMBLE(s, _time, INTERVAL '1 minute') \
    GROUP BY window_start, g";
const WINDOWS: &str = "SELECT g, array_agg(n) AS l FROM TUMBLE(s, _time, INTERVAL '1 second') \
    GROUP BY window_start, g";
const SESSIONS: &str = "SELECT g, count(*) AS c, sum(10 / d) AS q \
    FROM SESSION(s, _time, INTERVAL '20 milliseconds') GROUP BY window_start, g";
const PATTERN: &str = "SELECT * FROM s MATCH_RECOGNIZE (PARTITION BY g MEASURES a.n AS a, b.n AS b \
    PATTERN (a b) DEFINE a AS d < 10, b AS d > 20)";
const JOIN: &str = "SELECT s.n, u.n AS m FROM s JOIN u ON s.n % 300 = u.n \
    AND u._time BETWEEN s._time - INTERVAL '1 second' AND s._time";

/// The batches of each partition of the topics `s` and `u`.
struct Log {
    cluster: Cluster,
    topics: [Vec<VecDeque<Bytes>>; 2],
}

/// What a run has returned, and what it took.
struct Outcome {
    answer: Answer,
    /// The sizes of the parts that were taken before the end.
    parts: Vec<usize>,
    steps: u64,
    jobs_max: usize,
}

/// Runs each job at once.
struct Immediate;

impl Threads for Immediate {
    fn count(&self) -> usize {
        1
    }

    fn spawn(&mut self, job: Job) {
        job();
    }
}

impl Log {
    /// The partitions interleave, and their timestamps are often equal or out of order. A key is in several.
    fn new(partitions: usize, records: usize, batch_max: usize) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(7);
        let mut cluster = Cluster::default();
        let topics = [("s", records), ("u", 300)].map(|(topic, count)| {
            cluster.create(topic).partitions = partitions as i32;
            let mut all = vec![Vec::new(); partitions];
            for n in 0..count {
                let (g, d) = (random.random_range(0..9), random.random_range(0..40));
                let record =
                    TestRecord::new(g.to_string(), format!(r#"{{"n":{n},"g":{g},"d":{d}}}"#));
                let time = START.0 + n as i64 / 2 * 2 - if d == 1 { 50 } else { 0 };
                all[random.random_range(0..partitions)].push(record.at(Timestamp(time)));
            }
            let mut batches_of = |records: &[TestRecord]| {
                let mut batches = VecDeque::new();
                let mut start = 0;
                while start < records.len() {
                    let end = records.len().min(start + random.random_range(1..=batch_max));
                    let codec = if end % 3 == 0 { Codec::Lz4 } else { Codec::None };
                    batches.push_back(batch(start as i64, codec, &records[start..end]));
                    start = end;
                }
                batches
            };
            all.iter().map(|records| batches_of(records)).collect()
        });
        Self { cluster, topics }
    }

    /// Each partition of `s` has one batch of records with a `pad` of this length. Their times interleave.
    fn padded(partitions: usize, records: i64, pad: usize, codec: Codec) -> Self {
        let mut log = Self::new(partitions, 0, 300);
        let record = TestRecord::keyless(format!(r#"{{"pad":"{}"}}"#, "x".repeat(pad)));
        let records: Vec<_> = (0..records).map(|n| record.clone().at(Timestamp(n))).collect();
        log.topics[0].fill([batch(0, codec, &records)].into());
        log
    }

    fn start(&self, text: &str, mode: Mode, limits: Limits) -> Run {
        Run::new(&plan(&self.cluster, text), &self.cluster, mode, limits).unwrap()
    }

    fn run(&self, text: &str, mode: Mode, limits: Limits, seed: u64) -> Result<Outcome, RunError> {
        match self.complete(self.start(text, mode, limits), seed) {
            Err(RunError::Repeat(fallback @ Fallback::InOrder)) => {
                let plan = plan(&self.cluster, text).fall_back(fallback);
                self.complete(Run::new(&plan, &self.cluster, mode, limits)?, seed)
            }
            outcome => outcome,
        }
    }

    fn complete(&self, mut run: Run, seed: u64) -> Result<Outcome, RunError> {
        let mut topics = self.topics.clone();
        let mut threads = Interleaving::new(seed);
        let mut parts = Vec::new();
        loop {
            parts.extend(Some(run.take_rows().len()).filter(|rows| *rows > 0));
            match threads.step(&mut run)? {
                Step::Read { source, partition } => {
                    let topic = usize::from(run.sources()[source].topic == "u");
                    match topics[topic][partition as usize].pop_front() {
                        Some(batch) => run.push(source, partition, Offset::ZERO, &batch)?,
                        None => run.end(source, partition),
                    }
                }
                Step::Busy => {}
                _ => break,
            }
        }
        let (steps, _) = run.effort();
        Ok(Outcome { answer: run.finish()?, parts, steps, jobs_max: threads.jobs_max })
    }
}

/// A dry run of a query is serial.
#[test]
fn answer_equals_that_of_a_serial_run_with_any_threads() {
    let limits = Limits { rows_max: 700, bytes_max: 16 << 20 };
    for (partitions, batch_max) in [(1, 60), (3, 400)] {
        let log = Log::new(partitions, 1500, batch_max);
        for (text, has_serial_order) in [
            (FILTER, true),
            ("SELECT n FROM s ORDER BY g LIMIT 200", true),
            ("SELECT n FROM s UNION ALL SELECT n FROM u", true),
            (
                "SELECT g, count(*) AS c, count(DISTINCT d) AS d, sum(10 / d) AS q FROM s GROUP BY g",
                true,
            ),
            (
                "SELECT g, max(CASE WHEN d < 20 THEN n ELSE 'a' || n END) AS m FROM s GROUP BY g",
                true,
            ),
            (MINUTES, true),
            ("SELECT DISTINCT ON (d) n FROM s", true),
            ("SELECT g, sum(n) AS n FROM TABLE(s) GROUP BY g", true),
            (WINDOWS, true),
            (SESSIONS, true),
            (PATTERN, true),
            (JOIN, true),
            (LOOKUP, false),
        ] {
            // Without the order of single records, rows with equal timestamps can change places.
            let limits =
                if has_serial_order { limits } else { Limits { rows_max: 1500, ..limits } };
            let serial = log.run(text, Mode::Try, limits, 0).unwrap().answer;
            let runs = [1, 2, 3].map(|seed| log.run(text, Mode::Answer, limits, seed).unwrap());
            let first = &runs[0].answer;
            let [mut found, mut expected] = [values(first), values(&serial)];
            if !has_serial_order {
                found.sort_unstable();
                expected.sort_unstable();
            }
            assert!(found == expected && !found.is_empty(), "{text}: {found:?} and {expected:?}");
            assert!(
                partitions == 1 && text != FILTER || runs.iter().any(|it| it.jobs_max > 1),
                "{text}"
            );
            for Outcome { answer, .. } in &runs {
                assert_eq!(values(answer), values(first), "{text}");
                assert!(
                    answer.rows.iter().zip(&first.rows).all(|(a, b)| a.time == b.time),
                    "{text}"
                );
                assert_eq!(answer.rejected.first(), first.rejected.first(), "{text}");
                let counts = |it: &Answer| (it.records_read, it.rejected_count, it.rows_omitted);
                assert_eq!(counts(answer), counts(&serial), "{text}");
            }
        }
    }
}

#[test]
fn interleaved_partitions_take_few_steps_for_a_thousand_records() {
    let log = Log::new(4, 4000, 1000);
    for text in [FILTER, LOOKUP, MINUTES, WINDOWS, SESSIONS, PATTERN] {
        let steps = log.run(text, Mode::Answer, LIMITS, 1).unwrap().steps / 4;
        assert!(steps <= 10, "{text}: {steps}");
    }
}

#[test]
fn counts_and_sums_reach_the_later_stages_once_for_each_task() {
    let log = Log::new(4, 4000, 1000);
    let distinct = "SELECT count(DISTINCT d) AS d FROM s";
    for text in [
        "SELECT count(*) AS n FROM s",
        "SELECT g, sum(d) AS d FROM s GROUP BY g",
        distinct,
        MINUTES,
    ] {
        let mut run =
            Run::new(&plan(&log.cluster, text), &log.cluster, Mode::Answer, LIMITS).unwrap();
        for (partition, batches) in (0..).zip(&log.topics[0]) {
            for batch in batches {
                run.push(0, partition, Offset::ZERO, batch).unwrap();
            }
            run.end(0, partition);
        }
        while run.step().unwrap() == Step::Busy {}
        // The first rows of distinct values do not wait for the end of the step.
        let most = if text == distinct { 12 } else { 4 };
        assert!((4..=most).contains(&run.effort().1), "{text}: {:?}", run.effort());
    }
}

#[test]
fn parts_of_a_large_answer_do_not_depend_on_the_threads() {
    let log = Log::new(3, 14_000, 400);
    let limits = Limits { rows_max: usize::MAX, bytes_max: 4 << 20 };
    let [first, others @ ..] =
        [1, 2, 3].map(|seed| log.run("SELECT n FROM s", Mode::Answer, limits, seed).unwrap());
    assert!(first.parts.len() > 1, "{:?}", first.parts);
    assert!(others.iter().all(|it| it.parts == first.parts));
}

#[test]
fn partitions_do_not_run_ahead_beyond_the_memory() {
    // All outputs of the later partitions must wait for the first, and are several times the memory.
    let mut log = Log::new(4, 0, 300);
    for (time, partition) in (0..).zip(&mut log.topics[0]) {
        let records = vec![TestRecord::keyless(r#"{"n":1}"#).at(Timestamp(time)); 10];
        partition.extend(
            (0..if time == 0 { 200 } else { 50 }).map(|at| batch(at * 10, Codec::None, &records)),
        );
    }
    let limits = Limits { rows_max: 1, bytes_max: 400_000 };
    for seed in 0..4 {
        let outcome =
            log.run("SELECT repeat('x', 1000 * n) AS x FROM s", Mode::Answer, limits, seed);
        assert_eq!(outcome.unwrap().answer.rows_omitted, 3499);
    }
}

#[test]
fn scan_needs_at_most_half_more_memory_than_a_serial_run() {
    let mut random = ChaCha8Rng::seed_from_u64(3);
    for seed in 0..12 {
        let partitions = random.random_range(60..250);
        let (records, pad) = (random.random_range(5..30), random.random_range(50..400));
        let codec = [Codec::None, Codec::Lz4, Codec::Zstd][random.random_range(0..3)];
        let text = [
            "SELECT * FROM s",
            "SELECT repeat(pad, 8) AS x FROM s",
            "SELECT pad FROM s UNION ALL SELECT pad || pad FROM s",
            "SELECT DISTINCT ON (length(pad)) pad FROM s",
        ][seed as usize % 4];
        let log = Log::padded(partitions, records, pad, codec);
        let mut limits = Limits { rows_max: 1, bytes_max: partitions * records as usize * pad };
        let serial = loop {
            match log.run(text, Mode::Try, limits, 0) {
                Err(RunError::Memory { .. }) => limits.bytes_max += limits.bytes_max / 8,
                other => break other.unwrap().answer,
            }
        };
        limits.bytes_max += limits.bytes_max / 2;
        let found = log.run(text, Mode::Answer, limits, seed).map(|it| it.answer.rows_omitted);
        assert_eq!(found, Ok(serial.rows_omitted), "{seed}: {text}");
    }
}

#[test]
fn scan_fails_as_soon_as_its_batches_exceed_the_memory() {
    let log = Log::padded(2000, 10, 10_000, Codec::Zstd);
    let mut run =
        log.start("SELECT * FROM s", Mode::Answer, Limits { rows_max: 1, bytes_max: 1 << 20 });
    let mut reads = 0;
    let error = loop {
        let pushed = run.step().and_then(|step| {
            let Step::Read { source, partition } = step else { return Ok(()) };
            reads += 1;
            assert!(reads <= 12, "each batch takes a tenth of the memory");
            run.push(source, partition, Offset::ZERO, &log.topics[0][0][0])
        });
        if let Err(error) = pushed {
            break error;
        }
    };
    assert_eq!(error, RunError::Repeat(Fallback::Serial));
}

#[test]
fn scan_borrows_the_memory_for_a_large_compressed_batch() {
    let log = Log::padded(2, 30, 10_000, Codec::Zstd);
    for is_lent in [true, false] {
        let limits = Limits { rows_max: 1, bytes_max: 200_000 };
        let mut run = log.start("SELECT count(*) AS n FROM s", Mode::Answer, limits);
        run.set_lender(move || is_lent.then_some(50_000));
        match log.complete(run, 1) {
            Ok(it) => assert!(is_lent && values(&it.answer) == [r#"{"n":60}"#]),
            Err(error) => {
                assert!(!is_lent && error == RunError::Repeat(Fallback::Serial), "{error}");
            }
        }
    }
}

#[test]
fn caller_that_spills_first_keeps_writes_out_of_the_jobs() {
    let log = Log::new(1, 3000, 100);
    let limits = Limits { rows_max: 1, bytes_max: 200_000 };
    let mut run = log.start("SELECT n, count(*) FROM s GROUP BY n", Mode::Answer, limits);
    let directory = tempfile::tempdir().unwrap();
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = writes.clone();
    // Each write first asks whether the disk is full.
    let is_full = Box::new(move || counted.fetch_add(1, Relaxed) == usize::MAX);
    run.set_spill(QueryDisk::new(directory.path().to_owned(), 1 << 30).open(is_full));
    let mut batches = log.topics[0][0].clone();
    let mut spills = 0;
    loop {
        let polled = run.poll(&mut Immediate).unwrap();
        assert_eq!(writes.load(Relaxed), 0);
        run.spill().unwrap();
        spills += writes.swap(0, Relaxed);
        match if let Polled::Step(step) = polled { step } else { run.compute().unwrap() } {
            Step::Read { .. } => match batches.pop_front() {
                Some(batch) => run.push(0, 0, Offset::ZERO, &batch).unwrap(),
                None => run.end(0, 0),
            },
            Step::Busy => {}
            _ => break,
        }
    }
    assert!(spills > 1, "{spills}");
    assert_eq!(run.finish().unwrap().rows_omitted, 2999);
}

#[test]
fn record_with_too_many_rows_is_rejected_also_after_the_cutoff_is_known() {
    let log = Log::new(1, 0, 300);
    let text = "SELECT pad FROM s, UNNEST(l) e ORDER BY e LIMIT 1";
    let mut run = log.start(text, Mode::Answer, LIMITS);
    let first = vec![TestRecord::keyless(r#"{"pad":"x","l":[0,1,2]}"#); 200];
    run.push(0, 0, Offset::ZERO, &batch(0, Codec::None, &first)).unwrap();
    while run.step().unwrap() == Step::Busy {}
    run.compute().unwrap();
    assert!(run.effort().1 > 0, "the first rows have set the cutoff");
    let large = format!(r#"{{"pad":"{}","l":{:?}}}"#, "x".repeat(1 << 20), [5; 70]);
    run.push(0, 0, Offset::ZERO, &batch(200, Codec::None, &[TestRecord::keyless(large)])).unwrap();
    run.end(0, 0);
    while run.step().unwrap() == Step::Busy {}
    assert_eq!(run.finish().unwrap().rejected_count, 1);
}

#[test]
fn field_that_only_a_late_record_has_gets_no_warning() {
    for (last, is_missing) in
        [(r#"{"z":1}"#, false), (r#"{"\u007a":1}"#, false), (r#"{"y":"z"}"#, true)]
    {
        let mut log = Log::new(1, 1200, 100);
        log.topics[0][0].push_back(batch(1200, Codec::None, &[TestRecord::keyless(last)]));
        let answer =
            log.run("SELECT n FROM s WHERE z = 1", Mode::Answer, LIMITS, 1).unwrap().answer;
        assert_eq!(answer.warnings.len(), usize::from(is_missing), "{last}: {:?}", answer.warnings);
    }
}

#[test]
fn query_whose_batches_almost_fill_the_memory_is_repeated_serially() {
    let log = Log::padded(26, 300, 300, Codec::None);
    let bytes: usize = log.topics[0].iter().flatten().map(Bytes::len).sum();
    let limits = Limits { rows_max: 1, bytes_max: bytes + bytes / 8 };
    let text = "SELECT pad FROM s";
    let error = log.run(text, Mode::Answer, limits, 1).err();
    assert_eq!(error, Some(RunError::Repeat(Fallback::Serial)));
    let plan = plan(&log.cluster, text).fall_back(Fallback::Serial);
    let run = Run::new(&plan, &log.cluster, Mode::Answer, limits).unwrap();
    assert_eq!(log.complete(run, 1).unwrap().answer.records_read, 26 * 300);
}
