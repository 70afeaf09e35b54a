//! Old data on the stream threads: tables first, the start of the input, and its end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_streams::log_access::Position;
use vltava_streams::{
    FinishError, RawRecord, Sink, SinkConnection, SinkError, SinkSource, Start, Topology, tumbling,
    utf8,
};

use super::memory_log::MemoryLog;
use super::{TIMEOUT, runtime, start, until};
use crate::ms;

/// Counts the records that have a row in the table, per 100 ms of the times in their values.
fn counting(start: Start) -> Topology {
    let t = Topology::new("counting").start_at(start);
    let names = t.table("names", (utf8(), utf8())).read_first();
    t.stream("in", (utf8(), utf8()))
        .timed("at", ms(10), |it| Ok(Timestamp(it.value.parse().unwrap())))
        .rejects_to("late")
        .repartition("by-key")
        .join(&names, utf8(), |_, name, out| out.text(name))
        .window(tumbling(ms(100)))
        .count("counts")
        .map_values(utf8(), |it, out| {
            let partial = if it.is_partial() { " partial" } else { "" };
            write!(out, "{}={}{partial}", it.window().unwrap().start, it.value);
        })
        .to("out");
    t
}

/// The second partition of the input stays empty. The table's row is newer than all records.
fn log_with(times: &[i64]) -> Arc<MemoryLog> {
    let log = MemoryLog::new(&[("in", 2), ("names", 2), ("out", 1), ("late", 1)]);
    add(&log, times);
    log.set("names", "k", Some("name"));
    log
}

fn add(log: &MemoryLog, times: &[i64]) {
    for time in times {
        log.append_batch(Timestamp(*time), "in", 0, &[(Some("k"), Some(&time.to_string()))]);
    }
}

#[test]
fn finish_closes_the_last_windows_and_survives_a_restart() {
    let log = log_with(&[5, 105, 99, 50, 250]);
    let runtime = runtime();
    let pipeline = start(counting(Start::Beginning), &log, &runtime);
    let times = || {
        let tasks = pipeline.status().tasks;
        tasks.iter().filter_map(|task| task.event_time).collect::<Vec<_>>()
    };
    until("the times of both partitions", || times() == [240, -1]);
    assert!(log.values("out").is_empty());
    assert_eq!(pipeline.finish(Some(Timestamp(i64::MAX)), TIMEOUT), Err(FinishError::Future));
    pipeline.finish(Some(Timestamp(200)), TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["0=2", "100=1"]);
    pipeline.finish(None, TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["0=2", "100=1", "200=1"]);
    pipeline.pause();
    assert!(matches!(pipeline.finish(None, TIMEOUT), Err(FinishError::Rejected(_))));
    drop(pipeline);
    let _pipeline = start(counting(Start::Beginning), &log, &runtime);
    add(&log, &[260]);
    until("the late records", || log.values("late") == ["50", "260"]);
}

#[test]
fn finish_waits_for_an_open_transaction_and_rejects_a_deleted_input() {
    let log = log_with(&[5]);
    let runtime = runtime();
    let pipeline = start(counting(Start::Beginning), &log, &runtime);
    until("the first record", || {
        pipeline.status().nodes.iter().any(|it| it.name == "counts" && it.records == 1)
    });
    log.withhold("in", 1);
    assert_eq!(pipeline.finish(None, ms(200)), Err(FinishError::TimedOut));
    log.withhold("in", 0);
    add(&log, &[6]);
    pipeline.finish(None, TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["0=2"]);
    log.delete("in");
    assert!(matches!(pipeline.finish(None, TIMEOUT), Err(FinishError::Rejected(_))));
}

#[test]
fn finish_closes_the_windows_of_a_writer_before_those_of_its_reader() {
    let log = MemoryLog::new(&[("in", 1), ("between", 1), ("out", 1)]);
    let runtime = runtime();
    let t = Topology::new("twice");
    for (from, to, size) in [("between", "out", 1000), ("in", "between", 100)] {
        t.stream(from, (utf8(), utf8()))
            .timed(from, ms(0), |it| Ok(it.timestamp()))
            .drop_rejects()
            .window(tumbling(ms(size)))
            .count(&format!("counts-of-{from}"))
            .map_values(utf8(), |it, out| write!(out, "{}", it.value))
            .to(to);
    }
    add(&log, &[5, 105, 205]);
    start(t, &log, &runtime).finish(None, TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["3"]);
}

#[test]
fn finish_ends_although_each_step_is_followed_by_another() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let runtime = runtime();
    let t = Topology::new("busy");
    let producer = log.clone();
    let is_busy = Arc::new(AtomicBool::new(true));
    let is_producing = is_busy.clone();
    t.stream("in", (utf8(), utf8()))
        .peek(move |_| {
            if is_producing.load(Ordering::Relaxed) {
                add(&producer, &[1]);
            }
        })
        .count("counts")
        .map_values(utf8(), |it, out| write!(out, "{}", it.value))
        .to("out");
    add(&log, &[1]);
    let pipeline = start(t, &log, &runtime);
    let finished = pipeline.finish(None, TIMEOUT);
    is_busy.store(false, Ordering::Relaxed);
    assert_eq!(finished, Ok(()));
}

/// A sink with its position, and the error with which its next transactions fail.
#[derive(Clone)]
struct Table(Arc<Mutex<(Position, Vec<SinkError>)>>);

impl Sink for Table {
    fn connect(&self, _: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        Ok(Box::new(self.clone()))
    }
}

impl SinkConnection for Table {
    fn begin(&mut self) -> Result<Position, SinkError> {
        Ok(self.0.lock().0)
    }

    fn commit(&mut self, changes: &[RawRecord<'_>], next: Position) -> Result<(), SinkError> {
        let (position, errors) = &mut *self.0.lock();
        if let Some(error) = errors.pop_if(|_| !changes.is_empty()) {
            return Err(error);
        }
        *position = next;
        Ok(())
    }
}

#[test]
fn finish_waits_for_sinks_and_is_rejected_by_a_stopped_one() {
    let rejection = "a task has stopped: `vltava pipeline describe counting` says why".to_owned();
    for (error, expected, written) in [
        (SinkError::Transient("down".into()), Ok(()), 1),
        (SinkError::Stop("no table".into()), Err(FinishError::Rejected(rejection)), 0),
    ] {
        let log = log_with(&[5]);
        let runtime = runtime();
        let table = Table(Arc::new(Mutex::new((Position::at(Offset::ZERO), vec![error]))));
        let t = counting(Start::Beginning);
        t.sink("table", "out", table.clone());
        let pipeline = start(t, &log, &runtime);
        assert_eq!(pipeline.finish(None, TIMEOUT), expected);
        assert_eq!(table.0.lock().0.offset, Offset(written));
    }
}

#[test]
fn reset_to_an_offset_marks_the_windows_up_to_the_newest_skipped_record() {
    for (offset, expected) in [
        (0, &["0=1", "100=2", "200=2"][..]),
        (1, &["100=2", "200=2"]),
        (2, &["100=1 partial", "200=2"]),
        (4, &["200=1 partial"]),
    ] {
        let log = MemoryLog::new(&[("in", 2), ("names", 2), ("out", 1)]);
        let runtime = runtime();
        let pipeline = start(counting(Start::Beginning), &log, &runtime);
        until("the tasks", || pipeline.status().tasks.iter().all(|task| !task.standby));
        pipeline.pause();
        until("the pause", || !pipeline.is_running());
        add(&log, &[5, 100, 200, 199, 250]);
        log.set("names", "k", Some("name"));
        log.reset_offset("counting", "in", offset);
        pipeline.reset().unwrap();
        pipeline.watch().refresh();
        until("the new tasks", || pipeline.is_whole());
        pipeline.mark_start(None).unwrap();
        pipeline.resume();
        until("the resume", || !pipeline.is_resuming());
        pipeline.finish(None, TIMEOUT).unwrap();
        assert_eq!(log.values("out"), expected, "from {offset}");
    }
}

#[test]
fn start_at_a_time_reads_the_whole_table_and_marks_cut_windows() {
    let log = MemoryLog::new(&[("in", 2), ("names", 2), ("out", 1)]);
    let runtime = runtime();
    let partition = partition_of_key(b"k", 2).0;
    log.append_batch(Timestamp(0), "names", partition, &[(Some("k"), Some("name"))]);
    add(&log, &[5, 110, 150, 160, 250]);
    let pipeline = start(counting(Start::Time(Timestamp(150))), &log, &runtime);
    pipeline.finish(None, TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["100=2 partial", "200=1"]);
}

#[test]
fn start_at_the_end_applies_only_once() {
    let log = MemoryLog::new(&[("in", 1), ("names", 1), ("out", 1)]);
    let runtime = runtime();
    let naming = || {
        let t = Topology::new("naming").start_at(Start::End);
        let names = t.table("names", (utf8(), utf8())).read_first();
        let records = t.stream("in", (utf8(), utf8()));
        records.join(&names, utf8(), |it, name, out| write!(out, "{} {name}", it.value)).to("out");
        t
    };
    log.set("names", "k", Some("name"));
    add(&log, &[1]);
    drop(start(naming(), &log, &runtime));
    add(&log, &[2]);
    let pipeline = start(naming(), &log, &runtime);
    until("the second record", || log.values("out") == ["2 name"]);
    drop(pipeline);
    log.delete("in");
    log.grow("in", 1);
    add(&log, &[3]);
    let _pipeline = start(naming(), &log, &runtime);
    until("the record of the new topic", || log.values("out") == ["2 name", "3 name"]);
}

#[test]
fn start_at_the_end_skips_nothing_in_new_partitions() {
    for is_recreated in [false, true] {
        let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
        let runtime = runtime();
        let copying = || {
            let t = Topology::new("copying").start_at(Start::End);
            t.stream("in", (utf8(), utf8())).to("out");
            t
        };
        let pipeline = start(copying(), &log, &runtime);
        add(&log, &[1]);
        until("the first record", || log.values("out") == ["1"]);
        drop(pipeline);
        if is_recreated {
            log.delete("in");
        }
        log.grow("in", 2);
        log.append_batch(Timestamp(2), "in", 1, &[(Some("k"), Some("2"))]);
        let _pipeline = start(copying(), &log, &runtime);
        until("the record of the new partition", || log.values("out") == ["1", "2"]);
    }
}

#[test]
fn busy_table_does_not_keep_windows_open() {
    let log = log_with(&[5]);
    let runtime = runtime();
    let t = Topology::new("counting");
    let names = t.table("names", (utf8(), utf8())).read_first();
    t.stream("in", (utf8(), utf8()))
        .left_join(&names, utf8(), |_, _, out| out.text(""))
        .repartition("by-key")
        .window(tumbling(ms(50)))
        .count("counts")
        .map_values(utf8(), |it, out| write!(out, "{}", it.value))
        .to("out");
    let _pipeline = start(t, &log, &runtime);
    // Each check changes the table.
    until("the window", || {
        for partition in 0..2 {
            log.append_all("names", partition, &[(Some("other"), None)]);
        }
        log.values("out") == ["1"]
    });
}
