//! The host of weighted operators, in tasks with changelogs.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Instant;

use vltava_streams::log_access::AppendError;
use vltava_streams::weighted::{Call, Halt, Out, Progress, State, Weighted, WeightedOperator};
use vltava_streams::{Limits, OnFault, OperatorKind, Pipeline, Topology, raw};

use super::memory_log::MemoryLog;
use super::{TIMEOUT, runtime, start, until};

const SHUFFLE: &str = "__repartition.t.all.__rows";

/// Makes n rows from the number n. Each counts as a visit of this many bytes.
#[derive(Clone)]
struct Expand(usize);

impl WeightedOperator for Expand {
    const KIND: OperatorKind = OperatorKind::Custom("expand");
    const STORES: &'static [&'static str] = &[];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let number = |text: &[u8]| str::from_utf8(text).unwrap().parse::<usize>().unwrap();
        if call.key == b"retract later" {
            state.set_timer(state.now(), b"0");
        }
        let rows = call.changes.iter();
        let rows = rows.flat_map(|(row, weight)| (0..number(row)).map(move |it| (it, weight)));
        for (at, (row, weight)) in rows.enumerate().skip(call.cursor.map_or(0, number)) {
            if out.is_full() {
                return Ok(Progress::Paused(at.to_string().into()));
            }
            out.emit(&[row.to_string().as_bytes()], weight);
            out.visit(self.0);
        }
        Ok(Progress::Done)
    }

    fn on_timer(&mut self, row: &[u8], _: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        out.emit(&[row], -1);
        Ok(())
    }
}

#[derive(Clone)]
struct Count;

impl WeightedOperator for Count {
    const KIND: OperatorKind = OperatorKind::Custom("count_rows");
    const STORES: &'static [&'static str] = &[""];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let count = state.add(0, call.key, call.changes.iter().map(|(_, weight)| weight).sum())?;
        out.upsert(call.key, Some(count.to_string().as_bytes()));
        Ok(Progress::Done)
    }

    fn initial_key(&self) -> Option<&[u8]> {
        Some(b"all")
    }
}

/// Counts the rows that `steps` makes from the table `in`, each padded with so many bytes. The row 99 fails.
fn counting(padding: usize, steps: impl FnOnce(Weighted) -> Weighted) -> Topology {
    let route = |key: &[u8], out: &mut Vec<u8>| {
        out.extend(key);
        true
    };
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("errors".to_owned()));
    let rows = t.stream("in", (raw(), raw())).weighted_changes("rows", "1").shuffle("keys", route);
    let rows = steps(rows).map(b"row ", move |_, row, out| {
        out.emit(b"all", &[row, &vec![0; padding]].concat());
        if row == b"99" { Err("not that".to_owned()) } else { Ok(()) }
    });
    Weighted::operate(vec![rows.shuffle("all", route)], "count", "1", Count)
        .into_records()
        .to("out");
    t
}

fn expand(rows: Weighted) -> Weighted {
    Weighted::operate(vec![rows], "expand", "1", Expand(0))
}

fn count(log: &Arc<MemoryLog>, pipeline: &Pipeline) -> String {
    let caught_up = pipeline.catch_up(Instant::now() + TIMEOUT);
    assert!(caught_up.is_ok(), "{caught_up:?}: {:?}", pipeline.status().tasks);
    log.table("out")["all"].clone()
}

fn stop_reason(pipeline: &Pipeline) -> String {
    let reason = || pipeline.status().tasks.into_iter().find_map(|task| task.stopped);
    until("the stop", || reason().is_some());
    reason().unwrap()
}

#[test]
fn chained_pages_survive_failovers_and_delay_catching_up() {
    let log = MemoryLog::new(&[("in", 2)]);
    let threads = runtime();
    let topology = counting(0, |rows| {
        // A step has room for few rows of the first operator, and for fewer of the second.
        let rows = Weighted::operate(vec![rows], "first", "1", Expand(100 << 20));
        let rows = rows.map(b"", |_, row, out| {
            out.emit(row, b"2");
            Ok(())
        });
        Weighted::operate(vec![rows], "second", "1", Expand(200 << 20))
    });
    let pipeline = start(topology, &log, &threads);
    assert_eq!(count(&log, &pipeline), "0");
    assert_eq!(log.values("out").len(), 1);
    log.set_faults(Some(1));
    for (key, rows) in [("a", "200"), ("b", "50"), ("a", "90"), ("a", "100")] {
        let before = log.values("out").len();
        log.set("in", key, Some(rows));
        until("a page", || log.values("out").len() > before);
    }
    assert_eq!(count(&log, &pipeline), "300");
}

#[test]
fn page_whose_rows_grow_takes_several_steps() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(counting(100 << 10, expand), &log, &threads);
    let changelog = "__streams.t.__repartition.t.keys.__rows";
    assert_eq!(count(&log, &pipeline), "0");
    log.accept_large_batches(changelog);
    log.set("in", "a", Some("90"));
    assert_eq!(count(&log, &pipeline), "90");
    assert!(log.batch_bytes_max(changelog) < 5 << 20);
}

#[test]
fn failing_rows_are_counted_across_restarts_until_they_are_retracted() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let failing =
        |it: &Pipeline| it.status().tasks.iter().find_map(|task| task.failing_rows.get().copied());
    log.set("in", "a", Some("100"));
    assert_eq!(count(&log, &start(counting(0, expand), &log, &threads)), "99");
    let pipeline = start(counting(0, expand), &log, &threads);
    until("the restored count", || failing(&pipeline) == Some(1));
    log.set("in", "a", None);
    assert_eq!(count(&log, &pipeline), "0");
    until("no failing row", || failing(&pipeline).is_none());
    assert_eq!(log.values("errors"), ["row 99"]);
}

#[test]
fn timer_that_retracts_an_unknown_row_stops_the_task() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(counting(0, expand), &log, &threads);
    log.set("in", "retract later", Some("0"));
    assert!(stop_reason(&pipeline).contains("REBUILD"));
}

#[test]
fn state_limit_stops_the_task_without_losing_a_change() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let topology = || {
        counting(0, |rows| {
            let rows = expand(rows).map(b"", |_, row, out| {
                out.emit(&row.repeat(500), b"1");
                Ok(())
            });
            Weighted::operate(vec![rows], "slow", "1", Expand(200 << 20))
        })
    };
    let limits = Limits { task_state_bytes: Some(10_000), ..Limits::default() };
    log.set("in", "a", Some("80"));
    assert!(stop_reason(&start(topology().limits(limits), &log, &threads)).contains("state_limit"));
    assert_eq!(count(&log, &start(topology(), &log, &threads)), "80");
}

#[test]
fn pause_leaves_the_rest_of_a_long_flush_for_later() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let (mapped, is_paused) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let topology = counting(0, |rows| {
        let (mapped, is_paused) = (mapped.clone(), is_paused.clone());
        expand(rows).map(b"", move |_, row, out| {
            mapped.fetch_add(1, SeqCst);
            until("the pause", || is_paused.load(SeqCst));
            out.emit(b"", row);
            Ok(())
        })
    });
    let pipeline = start(topology, &log, &threads);
    log.set("in", "a", Some("10000"));
    until("the first row", || mapped.load(SeqCst) > 0);
    pipeline.pause();
    is_paused.store(true, SeqCst);
    until("the end of the step", || !pipeline.is_running());
    assert!(mapped.load(SeqCst) <= 1000, "{mapped:?} rows");
    pipeline.resume();
    until("the resumption", || pipeline.is_running() && !pipeline.is_resuming());
    assert_eq!(count(&log, &pipeline), "9999");
}

#[test]
fn pause_and_end_do_not_wait_for_a_full_partition() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(counting(0, expand), &log, &threads);
    assert_eq!(count(&log, &pipeline), "0");
    log.reject(SHUFFLE, Some(AppendError::Full));
    log.set("in", "a", Some("100"));
    until("the step", || log.partitions("errors") > 0 && log.values("errors").len() == 1);
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
    drop(pipeline);
    log.reject(SHUFFLE, None);
    assert_eq!(count(&log, &start(counting(0, expand), &log, &threads)), "99");
}

#[test]
fn offset_that_is_moved_back_repeats_no_change() {
    for topic in ["in", "__repartition.t.keys.__rows"] {
        let log = MemoryLog::new(&[("in", 1)]);
        let threads = runtime();
        log.set("in", "a", Some("5"));
        assert_eq!(count(&log, &start(counting(0, expand), &log, &threads)), "5");
        log.reset_offset("t", topic, 0);
        log.set("in", "b", Some("1"));
        assert_eq!(count(&log, &start(counting(0, expand), &log, &threads)), "6", "{topic}");
    }
}
