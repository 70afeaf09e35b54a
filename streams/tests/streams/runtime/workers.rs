//! What operators do with a pipeline whose events wait for a worker.

use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value, json};
use vltava_streams::log_access::calls::CallError;
use vltava_streams::{FinishError, Pipeline, Topology, utf8, worker};

use super::memory_log::MemoryLog;
use super::{TIMEOUT, runtime, start, until};
use crate::ms;
use crate::workers::each;

fn numbering() -> Topology {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8())).call_keyed("n", worker("w"), (utf8(), utf8())).to("out");
    t
}

/// Starts a worker that numbers the records of each key, and rejects `bad`.
fn start_worker(log: &MemoryLog) {
    *log.worker.lock() = Some(|request| {
        let call: Value = serde_json::from_slice(&request.body).unwrap();
        let mut count = call["items"][0]["state"].as_i64().unwrap_or(0);
        let mut item = each(&call["items"][0], |event| match event["value"].as_str().unwrap() {
            "bad" => json!({ "error": "not that" }),
            value => {
                count += 1;
                json!([{ "value": format!("{count} {value}") }])
            }
        });
        item["state"] = count.into();
        Ok::<_, CallError>(json!({ "items": [item] }).to_string().into())
    });
}

/// Sends records of one key, and waits until they are in the inbox.
fn backlog(log: &Arc<MemoryLog>, pipeline: &Pipeline, values: &[&str]) {
    for value in values {
        log.set("in", "k", Some(value));
    }
    until("the backlog", || {
        let task = &pipeline.status().tasks[0];
        let events = task.inboxes.first().map(|inbox| inbox.events as usize);
        task.committable_offset == values.len() as i64 && events == Some(values.len())
    });
}

#[test]
fn records_in_the_inbox_are_not_done() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    backlog(&log, &pipeline, &["a", "b"]);
    assert_eq!(pipeline.status().tasks[0].lag, 2);
    assert_eq!(pipeline.catch_up(Instant::now() + ms(100)), Err(FinishError::TimedOut));
    // Neither a stop nor a pause waits for the worker.
    drop(pipeline);
    let pipeline = start(numbering(), &log, &threads);
    until("the task", || !pipeline.status().tasks[0].standby);
    assert_eq!(pipeline.status().events(), 2);
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
    start_worker(&log);
    pipeline.resume();
    until("the resume", || !pipeline.is_resuming());
    pipeline.finish(None, TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["1 a", "2 b"]);
    assert_eq!(pipeline.status().tasks[0].lag, 0);
    assert_eq!(pipeline.store("n").unwrap().get(b"k").unwrap().kept[0].value, b"2");
}

#[test]
fn worker_that_responds_at_once_gets_full_calls_after_one_probe() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    for key in 0..20 {
        log.set("in", &key.to_string(), Some(""));
    }
    until("the outage", || {
        let task = &pipeline.status().tasks[0];
        task.committable_offset == 20 && task.inboxes.iter().any(|inbox| inbox.outage.is_some())
    });
    // Each call has one output.
    *log.worker.lock() = Some(|request| {
        let call: Value = serde_json::from_slice(&request.body).unwrap();
        let mut items = vec![json!({ "results": [[]] }); call["items"].as_array().unwrap().len()];
        items[0] = json!({ "results": [[{ "value": "" }]] });
        Ok(json!({ "items": items }).to_string().into())
    });
    pipeline.catch_up(Instant::now() + TIMEOUT).unwrap();
    // The probe, the retries, and any events that have not met the outage.
    let calls = log.values("out").len();
    assert!((2..=3).contains(&calls), "{calls}");
}

#[test]
fn reset_to_earlier_offsets_clears_the_inbox() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    backlog(&log, &pipeline, &["a", "b"]);
    drop(pipeline);
    log.reset_offset("t", "in", 1);
    start_worker(&log);
    let pipeline = start(numbering(), &log, &threads);
    until("the output", || !log.values("out").is_empty());
    pipeline.catch_up(Instant::now() + TIMEOUT).unwrap();
    assert_eq!(log.values("out"), ["1 b"]);
}

#[test]
fn skip_restarts_a_task_that_has_stopped_at_an_event() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    backlog(&log, &pipeline, &["a", "bad", "b"]);
    start_worker(&log);
    let failing = || pipeline.status().tasks[0].inboxes.first()?.failing.clone();
    until("the event", || failing().is_some());
    let event = failing().unwrap();
    assert_eq!((event.origin.as_deref(), event.error.as_str()), (Some("in/0/1"), "not that"));
    assert_eq!(pipeline.status().state, "stopped");
    assert!(pipeline.skip("other-0-0").is_err());
    pipeline.skip(&event.id).unwrap();
    until("the others", || log.values("out") == ["1 a", "2 b"]);
    assert!(pipeline.skip(&event.id).unwrap_err().to_string().contains("does not wait"));
}
