//! Old data on the stream threads: tables first, the start of the input, and its end.

use std::sync::Arc;

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_streams::{FinishError, Start, Topology, tumbling, utf8};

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
    let (log, runtime) = (log_with(&[5, 105, 99, 50, 250]), runtime());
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
    assert!(matches!(pipeline.finish(None, TIMEOUT), Err(FinishError::Refused(_))));
    drop(pipeline);
    let _pipeline = start(counting(Start::Beginning), &log, &runtime);
    add(&log, &[260]);
    until("the late records", || log.values("late") == ["50", "260"]);
}

#[test]
fn start_at_a_time_reads_the_whole_table_and_marks_cut_windows() {
    let (log, runtime) = (MemoryLog::new(&[("in", 2), ("names", 2), ("out", 1)]), runtime());
    let partition = partition_of_key(b"k", 2).0;
    log.append_batch(Timestamp(0), "names", partition, &[(Some("k"), Some("name"))]);
    add(&log, &[5, 110, 150, 160, 250]);
    let pipeline = start(counting(Start::Time(Timestamp(150))), &log, &runtime);
    pipeline.finish(None, TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["100=2 partial", "200=1"]);
}

#[test]
fn start_at_the_end_applies_only_once() {
    let (log, runtime) = (MemoryLog::new(&[("in", 1), ("names", 1), ("out", 1)]), runtime());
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
    let _pipeline = start(naming(), &log, &runtime);
    until("the second record", || log.values("out") == ["2 name"]);
}

#[test]
fn busy_table_does_not_keep_windows_open() {
    let (log, runtime) = (log_with(&[5]), runtime());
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
