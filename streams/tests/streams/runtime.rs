//! Pipelines at work on the stream threads, over a log in memory that can reject and lose batches.

use std::collections::BTreeSet;
use std::sync::{Arc, Barrier, mpsc};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;
use vltava_streams::log_access::AppendError;
use vltava_streams::{
    OnFault, Pipeline, RunError, Runtime, RuntimeConfig, TaskBudget, Topology, raw, utf8,
};

mod backfill;
mod changes;
mod disk;
mod faults;
mod generations;
mod guarantees;
mod latency;
mod limits;
mod memory_log;
mod mining;
mod patterns;
mod schemas;
mod tables;
mod topics;
mod turns;
mod weighted;
mod workers;

use memory_log::MemoryLog;

/// Ends a test that hangs. No test passes because of it.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two checks of a condition. Spinning would starve the stream threads.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

fn runtime() -> Runtime {
    Runtime::start(RuntimeConfig { threads: 2, ..RuntimeConfig::default() }).unwrap()
}

fn shouting() -> Topology {
    let t = Topology::new("shouting");
    t.stream("in", (raw(), utf8()))
        .map_values(utf8(), |r, out| {
            out.text(&r.value.to_uppercase());
        })
        .to("out");
    t
}

fn start(topology: Topology, log: &Arc<MemoryLog>, runtime: &Runtime) -> Pipeline {
    Pipeline::start(topology.build().unwrap(), log.clone(), runtime).unwrap()
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[test]
fn records_are_processed_as_they_arrive() {
    let log = MemoryLog::new(&[("in", 3)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    for n in 0..100 {
        log.append("in", n % 3, &format!("v{n}"));
    }
    until("all records", || log.values("out").len() == 100);
    let mut values = log.values("out");
    values.sort();
    let mut expected: Vec<_> = (0..100).map(|n| format!("V{n}")).collect();
    expected.sort();
    assert_eq!(values, expected);
    until("an idle pipeline", || pipeline.status().tasks.iter().all(|task| task.lag == 0));
    // A record's latency ends with the commit of its outputs, which comes after that.
    until("all commits", || pipeline.status().latency_us.count == 100);
    let status = pipeline.status();
    assert_eq!((status.state.as_str(), status.nodes[0].records), ("running", 100));
}

fn counting() -> Topology {
    let t = Topology::new("counting");
    t.stream("in", (raw(), utf8()))
        .select_key(utf8(), |r| r.value)
        .count("counts")
        .map_values(utf8(), |r, out| {
            out.text(&format!("{}={}", r.key, r.value));
        })
        .to("out");
    t
}

#[test]
fn changed_program_does_not_lose_state() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let pipeline = start(counting(), &log, &runtime);
    log.append("in", 0, "a");
    until("the count", || log.values("out") == ["a=1"]);
    drop(pipeline);
    let renamed = || {
        let t = Topology::new("counting");
        let stream = t.stream("in", (raw(), utf8())).select_key(utf8(), |r| r.value);
        stream.count("other-counts").map_values(utf8(), |_, out| out.text("new")).to("out");
        t
    };
    let pipeline = start(renamed(), &log, &runtime);
    log.append("in", 0, "a");
    let stopped = || pipeline.status().tasks[0].stopped.clone();
    until("the reason", || stopped().is_some());
    assert!(stopped().unwrap().contains("forget(\"counts\")"), "{:?}", stopped());
    drop(pipeline);
    // Nothing was lost until somebody says so.
    let pipeline = start(counting(), &log, &runtime);
    until("the next count", || log.values("out") == ["a=1", "a=2"]);
    drop(pipeline);
    let _pipeline = start(renamed().forget("counts"), &log, &runtime);
    log.append("in", 0, "a");
    until("a new beginning", || log.values("out") == ["a=1", "a=2", "new"]);
}

#[test]
fn state_survives_restarts_without_duplicates() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let mut expected = Vec::new();
    for round in 1..=5 {
        let pipeline = start(counting(), &log, &runtime);
        for word in ["a", "b", "a"] {
            log.append("in", 0, word);
        }
        expected.extend([
            format!("a={}", 2 * round - 1),
            format!("b={round}"),
            format!("a={}", 2 * round),
        ]);
        until("the counts", || log.values("out") == expected);
        // Half of the rounds end as a crash does.
        if round % 2 == 0 {
            std::mem::forget(pipeline.watch());
        }
        drop(pipeline);
    }
}

#[test]
fn the_turnaround_ends_with_the_commit() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    log.hold_commits("out");
    let begun = Instant::now();
    log.append("in", 0, "a");
    until("the output", || log.values("out") == ["A"]);
    let written = Instant::now();
    until("a while", || written.elapsed() > Duration::from_millis(3));
    assert_eq!(pipeline.status().turnaround_us.count, 0);
    let waited = written.elapsed();
    log.release_commits("out");
    until("the commit", || pipeline.status().turnaround_us.count == 1);
    let turnaround = Duration::from_micros(pipeline.status().turnaround_us.max);
    // Two digits are kept.
    assert!(turnaround.mul_f64(1.01) >= waited, "{turnaround:?} of at least {waited:?}");
    assert!(turnaround.div_f64(1.01) <= begun.elapsed(), "{turnaround:?} is longer than it was");
}

#[test]
fn restarted_pipeline_continues_at_its_committed_offset() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    for round in 0..3 {
        let pipeline = start(shouting(), &log, &runtime);
        log.append("in", 0, &format!("round {round}"));
        until("the record", || log.values("out").len() == round + 1);
        drop(pipeline);
        assert_eq!(log.committed("shouting", "in", 0), Some(round as i64 + 1));
    }
    assert_eq!(log.values("out"), ["ROUND 0", "ROUND 1", "ROUND 2"]);
}

#[test]
fn stop_pauses_after_each_failed_commit() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    *log.commit_errors.lock() = vec![ErrorCode::CoordinatorNotAvailable; 5];
    let begun = Instant::now();
    let pipeline = start(shouting(), &log, &runtime);
    log.append("in", 0, "a");
    until("the record", || log.values("out") == ["A"]);
    drop(pipeline);
    assert_eq!(log.committed("shouting", "in", 0), Some(1));
    assert!(begun.elapsed() >= Duration::from_millis(250), "five pauses of 50 ms");
}

#[test]
fn stop_during_a_turn_of_the_task_manager_commits_the_last_offset() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    let changelog = pipeline.led_topics().remove(0);
    // The task manager blocks while it grows the changelog, until `release` is dropped.
    let ((enter, entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    *log.on_changelog.lock() = Some(Box::new(move || {
        enter.send(()).unwrap();
        released.recv().unwrap_err();
    }));
    log.grow("in", 2);
    pipeline.watch().refresh();
    entered.recv_timeout(TIMEOUT).unwrap();
    log.append("in", 0, "a");
    until("the record", || log.values("out") == ["A"]);
    pipeline.watch().begin_stop();
    until("the end of the task", || !log.is_open(changelog.as_str()));
    drop(release);
    drop(pipeline);
    assert_eq!(log.committed("shouting", "in", 0), Some(1));
}

#[test]
fn the_offsets_of_an_idle_pipeline_do_not_expire() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let _pipeline = start(shouting(), &log, &runtime);
    log.append("in", 0, "a");
    let is_committed = || log.committed("shouting", "in", 0) == Some(1);
    until("a commit", is_committed);
    log.forget_offsets();
    until("another commit", is_committed);
}

#[test]
fn paused_pipeline_is_running_until_its_records_in_progress_are_committed() {
    for is_at_least_once in [false, true] {
        let log = MemoryLog::new(&[("in", 1)]);
        let runtime = runtime();
        let barrier = Arc::new(Barrier::new(2));
        let t = Topology::new("slow");
        let blocked = barrier.clone();
        let t = if is_at_least_once { t.at_least_once() } else { t };
        let block = move || (0..2).for_each(|_| _ = blocked.wait());
        t.stream("in", (raw(), utf8())).peek(move |_| block()).to("out");
        let pipeline = start(t, &log, &runtime);
        until("the first commit", || log.committed("slow", "in", 0) == Some(0));
        log.append("in", 0, "a");
        barrier.wait();
        pipeline.pause();
        let is_running = pipeline.is_running();
        barrier.wait();
        assert!(is_running);
        until("the pause", || !pipeline.is_running());
        assert_eq!(log.committed("slow", "in", 0), Some(1));
    }
}

#[test]
fn paused_pipeline_processes_nothing() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    until("the task", || !pipeline.status().tasks[0].standby);
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
    log.append("in", 0, "a");
    assert_eq!(pipeline.status().state, "paused");
    assert_eq!(pipeline.status().tasks[0].lag, 1);
    pipeline.resume();
    until("the record", || log.values("out") == ["A"]);
    // Whatever was said last holds.
    for _ in 0..100 {
        pipeline.resume();
        std::thread::yield_now();
        pipeline.pause();
    }
    until("the result of the last call", || !pipeline.is_resuming());
    assert_eq!(pipeline.status().state, "paused");
}

/// What has passed: the disk had no room, or the leader was deposed.
const PASSING: [AppendError; 3] =
    [AppendError::Full, AppendError::Elsewhere(None), AppendError::Elsewhere(Some(NodeId(2)))];

#[test]
fn a_rejected_batch_is_appended_again() {
    let both =
        |error: AppendError| [(error.clone(), shouting()), (error, shouting().at_least_once())];
    for (error, topology) in PASSING.into_iter().flat_map(both) {
        let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
        let runtime = runtime();
        log.reject("out", Some(error));
        let pipeline = start(topology, &log, &runtime);
        log.append("in", 0, "a");
        until("the record", || pipeline.status().tasks[0].position == 1);
        assert_eq!(pipeline.status().tasks[0].committable_offset, 0);
        log.reject("out", None);
        until("the commit", || pipeline.status().tasks[0].committable_offset == 1);
        assert_eq!((log.values("out"), pipeline.status().nodes[0].records), (vec!["A".into()], 1));
    }
}

#[test]
fn late_rejection_resends_the_batch_and_its_successors() {
    let log = MemoryLog::new(&[("in", 1), ("out", 2)]);
    let runtime = runtime();
    log.reject_later("out", &PASSING);
    log.hold_commits("out");
    let pipeline = start(shouting().at_least_once(), &log, &runtime);
    // Records without a key go to one partition after the other, a batch each.
    for (value, position) in [("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5), ("f", 6)] {
        log.append("in", 0, value);
        until("the record", || pipeline.status().tasks[0].position == position);
    }
    until("all batches", || log.values_in("out", 1).len() == 3);
    assert_eq!(log.values_in("out", 0), [""; 0]);
    log.release_commits("out");
    until("the commits", || pipeline.status().tasks[0].committable_offset == 6);
    let (first, second) = (log.values_in("out", 0), log.values_in("out", 1));
    assert!(first.ends_with(&["A", "C", "E"].map(str::to_owned)), "{first:?}");
    assert!(second.ends_with(&["B", "D", "F"].map(str::to_owned)), "{second:?}");
    assert_eq!(pipeline.status().nodes[0].records, 6, "no record is processed twice");
}

#[test]
fn a_batch_that_its_topic_does_not_accept_stops_its_task_alone() {
    let error = AppendError::Invalid("MessageTooLarge".to_owned());
    for is_late in [false, true] {
        let log = MemoryLog::new(&[("in", 2), ("out", 1)]);
        let runtime = runtime();
        let pipeline = start(shouting().at_least_once(), &log, &runtime);
        if is_late {
            log.reject_later("out", std::slice::from_ref(&error));
        } else {
            log.reject("out", Some(error.clone()));
        }
        log.append("in", 0, "a");
        until("a stopped task", || pipeline.status().tasks[0].stopped.is_some());
        log.reject("out", None);
        log.append("in", 1, "b");
        until("the other task", || log.values("out") == ["B"]);
        let status = pipeline.status();
        assert_eq!(status.state, "stopped");
        let stopped = status.tasks[0].stopped.as_ref().unwrap();
        assert!(stopped.contains("out-0 rejects a batch: MessageTooLarge"), "{stopped}");
        assert_eq!(
            (status.tasks[0].committable_offset, status.tasks[1].stopped.is_none()),
            (0, true)
        );
    }
}

#[test]
fn the_first_record_of_a_new_topic_may_be_too_large() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("dead".to_owned()));
    t.stream("in", (raw(), utf8()))
        .map_values(utf8(), |r, out| {
            out.text(&r.value.repeat(if r.value == "long" { 1_000_000 } else { 1 }));
        })
        .to("out");
    let pipeline = start(t, &log, &runtime);
    for value in ["long", "short"] {
        log.append("in", 0, value);
    }
    until("both records", || log.values("out") == ["short"] && log.values("dead") == ["long"]);
    assert_eq!(pipeline.status().state, "running");
}

#[test]
fn record_that_its_routed_topic_would_reject_fails_alone() {
    for is_exactly_once in [true, false] {
        let log = MemoryLog::new(&[("in", 1), ("a_b", 1)]);
        let runtime = runtime();
        // In this log, the topics that start with `keyed-` are compacted.
        let t = Topology::new("t").on_fault(OnFault::DeadLetter("keyed-dead".to_owned()));
        t.stream("in", (raw(), utf8())).to_each(|r, name| name.push_str(r.value));
        for topic in ["a.b", "keyed-out", "a_b"] {
            log.append("in", 0, topic);
        }
        let pipeline = start(if is_exactly_once { t } else { t.at_least_once() }, &log, &runtime);
        // At least once, a record may be there twice.
        let values = |topic| log.values(topic).into_iter().collect::<BTreeSet<_>>();
        until("all records", || !values("a_b").is_empty() && values("keyed-dead").len() == 2);
        assert!(values("keyed-dead").iter().eq(["a.b", "keyed-out"]));
        assert_ne!(pipeline.status().state, "stopped");
    }
}

#[test]
fn blocked_closure_delays_no_other_pipeline() {
    let log = MemoryLog::new(&[("slow", 3), ("in", 2)]);
    let runtime = runtime();
    let (release, wait) = std::sync::mpsc::channel::<()>();
    let wait = Arc::new(std::sync::Mutex::new(wait));
    let t = Topology::new("waiting");
    t.stream("slow", (raw(), utf8()))
        .peek(move |_| {
            let _ = wait.lock().unwrap().recv();
        })
        .to("late");
    let waiting = start(t, &log, &runtime);
    let _shouting = start(shouting(), &log, &runtime);
    (0..3).for_each(|partition| log.append("slow", partition, "s"));
    let is_working = || waiting.status().tasks.iter().filter(|task| task.working_ms > 0).count();
    until("three closures that wait", || is_working() == 3);
    (0..2).for_each(|partition| log.append("in", partition, "a"));
    until("the records of the other", || log.values("out").len() == 2);
    assert!(log.values("late").is_empty());
    drop(release);
    until("the records that waited", || log.values("late").len() == 3);
}

#[test]
fn panic_fails_only_its_record() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let t = Topology::new("t");
    t.stream("in", (raw(), utf8())).peek(|r| assert_ne!(r.value, "bad")).named("check").to("out");
    let t = t.on_fault(OnFault::DeadLetter("dead".to_owned()));
    let pipeline = start(t, &log, &runtime);
    for value in ["a", "bad", "b"] {
        log.append("in", 0, value);
    }
    until("all records", || log.values("out") == ["a", "b"] && log.values("dead") == ["bad"]);
    until("the counts", || pipeline.status().nodes.iter().any(|node| node.faults == 1));
}

#[test]
fn a_task_that_is_far_behind_keeps_to_its_budget() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let budget = TaskBudget { pinned_bytes: 4 << 10, uncommitted_bytes: 16 << 10 };
    let config = RuntimeConfig { threads: 1, budget, ..RuntimeConfig::default() };
    let runtime = Runtime::start(config).unwrap();
    let value = "v".repeat(1_000);
    for _ in 0..200 {
        log.append("in", 0, &value);
    }
    log.hold_commits("out");
    let pipeline = start(shouting(), &log, &runtime);
    // It reads until what is not committed exceeds the budget, by one reading at most.
    let read = || pipeline.status().tasks[0].position;
    until("the budget's end", || read() * 1_000 > budget.uncommitted_bytes as i64);
    log.append("in", 0, &value); // wakes the task, which must not continue
    let bytes_max = budget.uncommitted_bytes + 2 * budget.pinned_bytes;
    assert!(read() * 1_000 < bytes_max as i64, "{} records were read", read());
    assert_eq!(pipeline.status().tasks[0].committable_offset, 0);
    log.release_commits("out");
    until("all records", || pipeline.status().tasks[0].committable_offset == 201);
    let read_at_once = log.read_bytes_max("in");
    assert!((2_000..=budget.pinned_bytes).contains(&read_at_once), "{read_at_once} bytes at once");
}

#[test]
fn new_partitions_get_tasks_while_the_others_run() {
    let log = MemoryLog::new(&[("in", 1)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    log.append("in", 0, "a");
    until("the record", || log.values("out") == ["A"]);
    log.grow("in", 3);
    log.append("in", 2, "b");
    pipeline.watch().refresh();
    until("the record of a new partition", || log.values("out") == ["A", "B"]);
    log.append("in", 1, "c");
    until("another one", || log.values("out") == ["A", "B", "C"]);
    let tasks = pipeline.status().tasks;
    assert_eq!(tasks.iter().map(|task| task.partition).collect::<Vec<_>>(), [0, 1, 2]);
    drop(pipeline);
    assert_eq!(log.committed("shouting", "in", 1), Some(1), "their positions are committed");
}

#[test]
fn output_topics_may_grow_and_be_created_again() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    let committable = || pipeline.status().tasks[0].committable_offset;
    log.append("in", 0, "a");
    until("the record", || committable() == 1);
    // Records without key go to one partition after the other.
    log.grow("out", 2);
    pipeline.watch().refresh();
    for (value, position) in [("b", 2), ("c", 3)] {
        log.append("in", 0, value);
        until("the record", || committable() == position);
    }
    let (first, second) = (log.values_in("out", 0), log.values_in("out", 1));
    assert_eq!((first.len(), second.len()), (2, 1), "{first:?}, {second:?}");
    // With fewer partitions than the task knows of, outputs without a partition are made again.
    log.delete("out");
    log.grow("out", 1);
    pipeline.watch().refresh();
    log.append("in", 0, "d");
    until("the record", || committable() == 4);
    log.append("in", 0, "e");
    until("the record", || committable() == 5);
    assert_eq!(log.values("out"), ["D", "E"]);
    // If it does not exist, it is created.
    log.delete("out");
    pipeline.watch().refresh();
    log.append("in", 0, "f");
    until("the record", || committable() == 6);
    assert_eq!(log.values("out"), ["F"]);
    assert_eq!(pipeline.status().state, "running");
}

#[test]
fn tasks_of_a_deleted_topic_stop_with_a_reason() {
    let log = MemoryLog::new(&[("in", 2)]);
    let runtime = runtime();
    let t = shouting();
    t.stream("other", (raw(), raw())).to("rest");
    let pipeline = start(t, &log, &runtime);
    log.append("in", 0, "a");
    until("the record", || log.values("out") == ["A"]);
    log.delete("in");
    pipeline.watch().refresh();
    until("the tasks' end", || {
        let tasks = pipeline.status().tasks.into_iter().filter(|task| task.topic == "in");
        tasks.filter_map(|task| task.stopped).eq(["topic in was deleted"; 2])
    });
    log.append("other", 0, "b");
    until("the other source", || log.values("rest") == ["b"]);
    assert_eq!(pipeline.status().state, "stopped");
}

#[test]
fn a_source_that_is_created_again_is_read_from_its_beginning() {
    let log = MemoryLog::new(&[("in", 3)]);
    let runtime = runtime();
    let pipeline = start(shouting(), &log, &runtime);
    for value in ["a", "b"] {
        log.append("in", 0, value);
    }
    until("the records", || log.values("out") == ["A", "B"]);
    until("a commit", || log.committed("shouting", "in", 0) == Some(2));
    // The new topic has fewer partitions, and as many records as were read of the old one.
    log.delete("in");
    log.grow("in", 1);
    for value in ["c", "d"] {
        log.append("in", 0, value);
    }
    pipeline.watch().refresh();
    until("the records of the new topic", || log.values("out") == ["A", "B", "C", "D"]);
    until("a new task", || pipeline.status().tasks[0].committable_offset == 2);
    let status = pipeline.status();
    assert_eq!((status.state.as_str(), status.tasks.len()), ("running", 1));
    drop(pipeline);
    // Its offset was committed for the new topic, though it is the same number.
    let pipeline = start(shouting(), &log, &runtime);
    log.append("in", 0, "e");
    until("the next record", || log.values("out") == ["A", "B", "C", "D", "E"]);
    drop(pipeline);

    // Nor does a pipeline that was not running take the one for the other.
    log.delete("in");
    log.grow("in", 1);
    for value in ["f", "g", "h", "i"] {
        log.append("in", 0, value);
    }
    let _pipeline = start(shouting(), &log, &runtime);
    until("all records", || log.values("out").ends_with(&["F", "G", "H", "I"].map(str::to_owned)));
}

/// Writes each record's value with the how-manyth it is.
fn numbering() -> Topology {
    let t = Topology::new("numbering");
    let counted = t.stream("in", (raw(), utf8())).aggregate("n", utf8(), |before, it, out| {
        let count = before.and_then(|before| before.split(' ').next()?.parse().ok()).unwrap_or(0);
        out.text(&format!("{} {}", count + 1, it.value));
    });
    counted.to("out");
    t
}

#[test]
fn records_at_offsets_that_a_log_had_lost_are_read() {
    // Whoever leads next continues where the log ended, or far behind that.
    let at_least_once: fn() -> Topology = || shouting().at_least_once();
    for (topology, end) in [(at_least_once, 1), (numbering, 1), (shouting, 1000)] {
        let log = MemoryLog::new(&[("in", 1)]);
        let runtime = runtime();
        let pipeline = start(topology(), &log, &runtime);
        for value in ["a", "b", "c"] {
            log.set("in", "k", Some(value));
        }
        until("the first records", || log.values("out").len() == 3);
        drop(pipeline);
        log.forget("in", 1, end);
        for value in ["d", "e", "f", "g"] {
            log.set("in", "k", Some(value));
        }
        let pipeline = start(topology(), &log, &runtime);
        until("all that came since", || log.values("out").len() == 7);
        let values = log.values("out").join(" ").to_lowercase();
        let values: String = values.chars().filter(|it| it.is_alphabetic()).collect();
        assert_eq!(values, "abcdefg");
        let lost = pipeline.status().tasks[0].lost_after_reading;
        assert_eq!(lost.map(|lost| lost.records), (end == 1).then_some(2));

        // Nobody writes there for a while.
        drop(pipeline);
        log.forget("in", 3, end + 2);
        let pipeline = start(topology(), &log, &runtime);
        until("the loss", || pipeline.status().tasks[0].lost_after_reading.is_some());
        log.set("in", "k", Some("h"));
        until("the next record", || log.values("out").len() == 8);
        assert_eq!(pipeline.status().state, "running");
    }
}

#[test]
fn records_deleted_unread_are_reported() {
    for topology in [(|| shouting().at_least_once()) as fn() -> Topology, numbering] {
        let log = MemoryLog::new(&[("in", 1)]);
        let runtime = runtime();
        for value in ["a", "b", "c"] {
            log.set("in", "k", Some(value));
        }
        let pipeline = start(topology(), &log, &runtime);
        until("the first records", || log.values("out").len() == 3);
        drop(pipeline);
        for value in ["d", "e", "f"] {
            log.set("in", "k", Some(value));
        }
        log.expire("in", 5);
        let pipeline = start(topology(), &log, &runtime);
        until("the last record", || log.values("out").len() == 4);
        let missing = pipeline.status().tasks[0].deleted_unread;
        assert_eq!(missing.map(|missing| missing.records), Some(2));
    }
}

#[test]
fn a_source_that_is_missing_is_created_as_for_a_consumer() {
    let log = MemoryLog::new(&[]);
    let runtime = runtime();
    let _pipeline = start(shouting(), &log, &runtime);
    log.append("in", 0, "a");
    until("the record", || log.values("out") == ["A"]);
}

#[test]
fn a_source_that_is_missing_is_named() {
    let log = MemoryLog::new(&[]);
    let runtime = runtime();
    log.close();
    let program = shouting().build().unwrap();
    let error = Pipeline::start(program, log, &runtime).unwrap_err();
    assert!(matches!(&error, RunError::MissingSource { node, .. } if node == "stream-0"));
    assert!(error.to_string().contains("runtime.rs:"), "{error}");
}
