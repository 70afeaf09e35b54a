//! What an answer costs: the first rows of an order, rows that are sent early, and borrowed memory.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::compression::Codec;
use vltava_sql::run::{Answer, Limits, Mode, Run, RunError, Step};
use vltava_streams::in_memory::QueryDisk;
use vltava_streams::testing::TestRecord;

use crate::run::plan;
use crate::support::{Cluster, LIMITS, START, batch, values};

/// The topic `t` with three partitions. Many records have equal values of `k`, and equal timestamps.
fn records(count: i32) -> Cluster {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut cluster = Cluster::default();
    cluster.create("t").partitions = 3;
    for n in 0..count {
        let [k, time, partition] = [9, 4, 3].map(|count| random.random_range(0..count));
        let record = TestRecord::keyless(format!(r#"{{"n":{n},"k":{k}}}"#));
        let time = Timestamp(START.0 + i64::from(time));
        cluster.send("t", record.at(time).to_partition(PartitionIndex(partition)));
    }
    cluster
}

/// Runs a query over the numbers below `count`. Returns the sizes of the parts that could be sent early,
/// and the answer with all rows.
fn stream(text: &str, count: i64, limits: Limits) -> (Vec<usize>, Answer) {
    let mut cluster = Cluster::default();
    cluster.create("t");
    let mut run = Run::new(&plan(&cluster, text), &cluster, Mode::Answer, limits).unwrap();
    let (mut parts, mut offsets) = (Vec::new(), (0..count).step_by(1000));
    loop {
        match run.step().unwrap() {
            Step::Read { .. } => match offsets.next() {
                Some(offset) => {
                    let record = |n| TestRecord::keyless(format!(r#"{{"n":{n}}}"#));
                    let records: Vec<_> = (offset..offset + 1000).map(record).collect();
                    run.push(0, 0, Offset::ZERO, &batch(offset, Codec::None, &records)).unwrap();
                }
                None => run.end(0, 0),
            },
            Step::Idle | Step::Done => break,
            _ => parts.push(run.take_rows()),
        }
    }
    while run.close().unwrap() {
        parts.push(run.take_rows());
    }
    let mut answer = run.finish().unwrap();
    let sizes = parts.iter().map(Vec::len).filter(|size| *size > 0).collect();
    answer.rows.splice(..0, parts.into_iter().flatten());
    (sizes, answer)
}

#[test]
fn limit_gives_the_first_rows_of_the_whole_order() {
    let cluster = records(300);
    let run = |text: &str, rows_max| {
        cluster.run(&plan(&cluster, text), Mode::Answer, Limits { rows_max, ..LIMITS }).unwrap()
    };
    for query in [
        "SELECT n FROM t ORDER BY k",
        "SELECT n FROM t ORDER BY nullif(k, 3) DESC, n % 2",
        "SELECT n FROM t ORDER BY repeat('x', 250) || k",
        "SELECT n FROM t ORDER BY repeat('x', 300) || k",
        // Each record with a 0 is rolled back, after it has made the least of all rows.
        "SELECT n, 1 / e AS q FROM t, UNNEST(ARRAY[-1, k]) e ORDER BY e, k",
        "SELECT n FROM t UNION ALL SELECT -n FROM t ORDER BY 1",
        "SELECT n, repeat('x', 20000) AS wide FROM t GROUP BY n ORDER BY max(k), n DESC",
    ] {
        let all = run(query, LIMITS.rows_max);
        for (limit, rows_max) in [(1, 9), (7, 9), (50, 50), (50, 3), (1000, 3)] {
            let first = run(&format!("{query} LIMIT {limit}"), rows_max);
            let count = limit.min(rows_max);
            assert_eq!(values(&first), values(&all)[..count], "{query} LIMIT {limit}");
            let omitted = (limit.min(all.rows.len()) - count) as u64;
            assert_eq!((first.rows_omitted, first.rejected_count), (omitted, all.rejected_count));
        }
    }
}

#[test]
fn rows_after_the_limit_are_not_rendered() {
    let allocations =
        |text: &str| allocation_counter::measure(|| drop(stream(text, 50_000, LIMITS))).count_total;
    let none = allocations("SELECT n FROM t WHERE n < 0");
    let first = allocations("SELECT n FROM t ORDER BY n % 100 LIMIT 10");
    assert!(first < none + 25_000, "{first} allocations, and {none} without rows");
}

#[test]
fn final_rows_are_sent_in_parts() {
    const COUNT: i64 = 20_000;
    for (text, rows_max, is_streamed, expected, omitted) in [
        ("SELECT n FROM t", usize::MAX, true, 0..COUNT, 0),
        ("SELECT n FROM t LIMIT 15000", 100_000, true, 0..15_000, 0),
        ("SELECT n FROM t LIMIT 15000", 9000, true, 0..9000, 6000),
        ("SELECT n FROM t", 9000, false, 11_000..COUNT, 11_000),
        ("SELECT n FROM t ORDER BY n", usize::MAX, false, 0..COUNT, 0),
        ("SELECT n FROM t WHERE n < 99", usize::MAX, false, 0..99, 0),
    ] {
        // All rows together take more than 5 MiB.
        let bytes_max = if is_streamed { 3 << 20 } else { LIMITS.bytes_max };
        let (parts, answer) = stream(text, COUNT, Limits { rows_max, bytes_max });
        assert_eq!(parts.len() > 1, is_streamed, "{text}: {parts:?}");
        assert!(
            values(&answer).into_iter().eq(expected.map(|n| format!(r#"{{"n":{n}}}"#))),
            "{text}"
        );
        assert_eq!(answer.rows_omitted, omitted, "{text}");
    }
}

#[test]
fn groups_are_sent_in_parts() {
    let limits = Limits { rows_max: 9000, ..LIMITS };
    let (parts, answer) = stream("SELECT n FROM t GROUP BY n", 10_000, limits);
    assert_eq!((parts.is_empty(), answer.rows.len(), answer.rows_omitted), (false, 9000, 1000));
}

#[test]
fn rare_row_does_not_wait_for_the_end_of_a_long_scan() {
    let limits = Limits { rows_max: usize::MAX, ..LIMITS };
    assert_eq!(stream("SELECT n FROM t WHERE n = 7", 140_000, limits).0, [1]);
}

#[test]
fn query_borrows_what_it_needs_before_it_uses_the_disk_or_fails() {
    const STEP: usize = 16 << 10;
    let cluster = records(2000);
    let directory = tempfile::tempdir().unwrap();
    let disk = QueryDisk::new(directory.path().to_owned(), 1 << 30);
    // Returns the number of steps that it has borrowed.
    let run = |text: &str, steps_max: usize, has_disk: bool| {
        let plan = plan(&cluster, text);
        let limits = Limits { rows_max: 10, bytes_max: 4 * STEP };
        let mut run = Run::new(&plan, &cluster, Mode::Answer, limits)?;
        // The first write to this disk fails.
        run.set_spill(disk.open(Box::new(|| true)).filter(|_| has_disk));
        let steps = Arc::new(AtomicUsize::new(0));
        let counted = steps.clone();
        run.set_lender(move || (counted.fetch_add(1, Relaxed) < steps_max).then_some(STEP));
        cluster.complete(run, &plan, Mode::Answer).map(|_| steps.load(Relaxed))
    };
    let groups = "SELECT n, count(*) FROM t GROUP BY n";
    assert_eq!(run("SELECT n FROM t", 1000, true), Ok(0));
    let needed = run(groups, 1000, false).unwrap();
    let error = run(groups, needed - 1, false).unwrap_err();
    assert!(
        matches!(error, RunError::Memory { bytes_max, .. } if bytes_max == (needed + 3) * STEP)
    );
    assert!(run(groups, 1000, true).is_ok());
    assert!(matches!(run(groups, 1, true), Err(RunError::Disk(_))));
}
