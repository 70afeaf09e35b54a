//! A pipeline that has reached its limit of CPU time.

use rustix::time::{ClockId, clock_gettime};
use vltava_streams::{Limits, Topology, WaitReason, raw, utf8};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};
use crate::ms;

#[test]
fn task_is_throttled_at_the_cpu_limit_of_its_pipeline_and_says_so() {
    let used = || std::time::Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let app = Topology::new("busy").limits(Limits { cpu_share: Some(0.01), ..Limits::default() });
    // At this share, that takes longer than any test waits.
    let busy = app.stream("in", (raw(), utf8())).peek(move |_| {
        let end = used() + ms(400);
        while used() < end {}
    });
    busy.to("out");
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let pipeline = start(app, &log, &runtime);
    log.append("in", 0, "a");
    until("the first record", || log.values("out") == ["a"]);
    log.append("in", 0, "b");
    let reason = || pipeline.status().tasks[0].waits.as_ref().map(|wait| wait.reason);
    until("the reason", || reason() == Some(WaitReason::CpuLimit));
    assert_eq!(log.values("out"), ["a"]);
}
