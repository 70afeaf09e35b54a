//! The turns of tasks are short, and busy pipelines leave a thread to the others.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use vltava_streams::{Runtime, RuntimeConfig, Topology, raw, utf8};

use super::memory_log::MemoryLog;
use super::{TIMEOUT, runtime, shouting, start, until};
use crate::ms;

const RECORDS: usize = 1000;
/// The records of 2 ms each in a turn of 20 ms.
const TURN_RECORDS: usize = 10;

fn compute_for_2_ms() {
    let used = || std::time::Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let end = used() + ms(2);
    while used() < end {}
}

#[test]
fn pause_and_stop_take_effect_within_a_batch() {
    for (is_stop, has_changelog) in [(false, true), (true, true), (false, false), (true, false)] {
        let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
        log.append_all("in", 0, &vec![(None, Some("a")); RECORDS]);
        let ((begin, begun), (allow, allowed)) = (mpsc::channel(), mpsc::channel::<()>());
        let (allowed, processed) = (Arc::new(Mutex::new(allowed)), Arc::new(AtomicUsize::new(0)));
        let counted = processed.clone();
        let app = Topology::new("slow");
        let app = if has_changelog { app } else { app.at_least_once() };
        let slow = app.stream("in", (raw(), utf8())).peek(move |_| {
            if counted.fetch_add(1, Ordering::Relaxed) == 0 {
                begin.send(()).unwrap();
                allowed.lock().recv_timeout(TIMEOUT).unwrap();
            }
            compute_for_2_ms();
        });
        slow.to("out");
        let runtime = runtime();
        let pipeline = start(app, &log, &runtime);
        begun.recv_timeout(TIMEOUT).unwrap();
        if is_stop {
            pipeline.watch().begin_stop();
        } else {
            pipeline.pause();
        }
        allow.send(()).unwrap();
        if !is_stop {
            until("the pause", || !pipeline.is_running());
        }
        drop(pipeline);
        let processed = processed.load(Ordering::Relaxed);
        assert!(processed <= TURN_RECORDS, "{processed} records");
        // Without a changelog, a stop leaves the records of its last turn to the next start.
        let kept = if is_stop && !has_changelog { 0 } else { processed };
        assert_eq!(log.values("out").len(), kept);
        assert_eq!(log.committed("slow", "in", 0).unwrap_or(0), kept as i64);
    }
}

#[test]
fn pipeline_advances_while_a_query_occupies_all_threads_that_it_may_use() {
    let runtime = Runtime::start(RuntimeConfig { threads: 2, ..RuntimeConfig::default() }).unwrap();
    let jobs = runtime.jobs("ada");
    assert_eq!(jobs.threads(), 2);
    let (begin, begun) = mpsc::channel();
    let spawn = |number: usize| {
        let (begin, (allow, allowed)) = (begin.clone(), mpsc::channel::<()>());
        jobs.spawn(Box::new(move || {
            begin.send(number).unwrap();
            allowed.recv().ok();
        }));
        allow
    };
    let held = [0, 1, 2].map(spawn);
    let first = [(); 2].map(|()| begun.recv_timeout(TIMEOUT).unwrap());
    assert!(first == [0, 1] || first == [1, 0], "{first:?}");
    let log = MemoryLog::new(&[("in", 1)]);
    let _pipeline = start(shouting(), &log, &runtime);
    log.append("in", 0, "a");
    until("the record", || log.values("out") == ["A"]);
    drop((jobs, begin, held));
    assert_eq!(begun.recv().ok(), None, "the third job is dropped with its query");
}

#[test]
fn job_that_panics_or_outlives_the_runtime_drops_its_channel() {
    let runtime = Runtime::start(RuntimeConfig { threads: 1, ..RuntimeConfig::default() }).unwrap();
    let jobs = runtime.jobs("ada");
    let run = |must_panic: bool| {
        let (sender, receiver) = mpsc::channel();
        jobs.spawn(Box::new(move || {
            assert!(!must_panic, "a planned panic");
            sender.send(()).unwrap();
        }));
        receiver.recv().is_ok()
    };
    assert_eq!([run(true), run(false)], [false, true]);
    drop(runtime);
    assert!(!run(false));
}
