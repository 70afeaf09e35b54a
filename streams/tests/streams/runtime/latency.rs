//! The latency that a pipeline reports.

use vltava_protocol::ids::Timestamp;
use vltava_streams::log_access::LogAccess;

use super::memory_log::MemoryLog;
use super::{counting, runtime, start, until};

#[test]
fn outputs_of_an_earlier_run_are_not_measured_again() {
    let (log, runtime) = (MemoryLog::new(&[("in", 1)]), runtime());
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
