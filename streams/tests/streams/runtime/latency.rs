//! When a pipeline writes its outputs, and the latency that it reports.

use vltava_protocol::ids::Timestamp;
use vltava_streams::log_access::LogAccess;
use vltava_streams::{Runtime, RuntimeConfig, TaskBudget};

use super::memory_log::MemoryLog;
use super::{counting, runtime, shouting, start, until};

#[test]
fn backlog_is_written_in_steps_of_several_reads_within_the_budget() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    // Each read has one record, and a step ends with its fourth.
    let budget = TaskBudget { pinned_bytes: 1, uncommitted_bytes: 8_000 };
    let runtime = Runtime::start(RuntimeConfig { budget, ..RuntimeConfig::default() }).unwrap();
    let values: Vec<_> = (0..201).map(|number| format!("{number:01000}")).collect();
    for value in &values {
        log.append("in", 0, value);
    }
    let _pipeline = start(shouting(), &log, &runtime);
    until("all outputs", || log.values("out") == values);
    assert!((51..201).contains(&log.batches("out")), "{} batches", log.batches("out"));
}

#[test]
fn outputs_of_an_earlier_run_are_not_measured_again() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let pipeline = start(counting(), &log, &runtime);
    log.append_at(Timestamp(log.now().0 - 600_000), "in", 0, "old");
    until("the first output", || pipeline.status().latency_us.count == 1);
    let seconds = pipeline.status().latency_us.max / 1_000_000;
    assert!((600..610).contains(&seconds), "long latencies are not cut off: {seconds}");
    drop(pipeline);

    let pipeline = start(counting(), &log, &runtime);
    log.append_batch(log.now(), "in", 0, &[(None, Some("a")), (None, Some("b"))]);
    until("the new outputs", || pipeline.status().latency_us.count >= 2);
    let status = pipeline.status();
    assert_eq!((status.latency_us.count, status.turnaround_us.count), (2, 2));
}
