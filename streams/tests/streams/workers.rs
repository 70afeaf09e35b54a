//! Steps that call a worker, in the test driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde_json::{Value, json};
use vltava_streams::log_access::calls::CallError;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    BuildError, Keys, Limits, ORIGIN_HEADER, OnFault, REASON_HEADER, Stop, Timestamp, Topology,
    int64, nullable, utf8, worker,
};

use crate::ms;

/// The response of a function to an item.
pub(crate) fn each(item: &Value, result: impl FnMut(&Value) -> Value) -> Value {
    json!({ "results": item["events"].as_array().unwrap().iter().map(result).collect::<Vec<_>>() })
}

#[allow(clippy::needless_pass_by_value)] // As the driver calls it.
fn upper(item: Value) -> Value {
    each(&item, |event| match event["value"].as_str().unwrap() {
        "bad" => json!({ "error": "not that" }),
        word => json!([{ "value": word.to_uppercase() }]),
    })
}

fn shouting(on_fault: OnFault) -> TestDriver {
    let t = Topology::new("t").on_fault(on_fault);
    let shouts = t.stream("in", (utf8(), utf8())).call("shout", worker("w"), (utf8(), utf8()));
    shouts.peek(|shout| assert!(shout.value != "PANIC")).to("out");
    TestDriver::new(t.build().unwrap())
}

fn values(driver: &mut TestDriver, topic: &str) -> Vec<String> {
    driver.read(topic).iter().map(|record| record.value_text().unwrap().to_owned()).collect()
}

/// Sends words of one key while there is no worker, so that they are in one call.
fn backlog(mut driver: TestDriver, words: &[&str]) -> TestDriver {
    for word in words {
        driver.send("in", TestRecord::new("k", word));
    }
    assert_eq!(driver.read("out"), []);
    driver
}

#[test]
fn outputs_inherit_what_they_do_not_set() {
    let t = Topology::new("t");
    let formats = (nullable(utf8()), nullable(int64()));
    t.stream("in", (utf8(), utf8())).call("step", worker("w"), formats).to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).worker("w", |item| {
        each(&item, |event| {
            assert_eq!((&event["time"], &event["headers"]), (&json!(5), &json!({ "h": "1" })));
            json!([{ "value": 1 }, { "key": null, "value": null, "headers": { "n": "2" } }])
        })
    });
    driver.send("in", TestRecord::new("k", "v").header("h", "1").at(Timestamp(5)));
    let expected = [
        TestRecord::new("k", 1i64.to_be_bytes()).header("h", "1"),
        TestRecord::default().header("n", "2"),
    ];
    let found = driver.read("out").into_iter().map(|it| TestRecord { partition: None, ..it });
    assert!(found.eq(expected.map(|record| record.at(Timestamp(5)))));
}

#[test]
fn keyed_worker_keeps_state_and_one_timer_across_failovers() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8())).call_keyed("n", worker("w"), (utf8(), utf8())).to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing().on_disk().worker("w", |item| {
        let event = &item["events"][0];
        let count = item["state"].as_i64().unwrap_or(0);
        if event["timer"] == true {
            let value = format!("{count} at {}", event["time"]);
            return json!({ "state": null, "results": [[{ "value": value }]] });
        }
        json!({ "state": count + 1, "wake_at": event["time"].as_i64().unwrap() + 100, "results": [[]] })
    });
    for pause in [60, 60, 300, 300] {
        driver.send("in", TestRecord::new("k", ""));
        driver.advance(ms(pause));
    }
    assert_eq!(values(&mut driver, "out"), ["3 at 220", "1 at 520"]);
}

fn keyed(task_state_bytes: Option<usize>) -> TestDriver {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("errors".to_owned()));
    let t = t.limits(Limits { task_state_bytes, ..Limits::default() });
    t.stream("in", (utf8(), utf8())).call_keyed("n", worker("w"), (utf8(), utf8())).to("out");
    TestDriver::new(t.build().unwrap())
}

#[test]
fn timer_that_is_always_set_to_the_same_time_fails() {
    let mut calls = 0;
    let mut driver = keyed(None).worker("w", move |item| {
        calls += 1;
        assert!(calls < 200, "the timer is repeated forever");
        json!({ "wake_at": item["events"][0]["time"], "results": [[{ "value": "" }]] })
    });
    driver.send("in", TestRecord::new("k", ""));
    (0..110).for_each(|_| driver.advance(ms(1)));
    let errors = driver.read("errors");
    assert_eq!((driver.read("out").len(), errors.len()), (1 + 100, 1));
    assert!(errors[0].header_text(REASON_HEADER).unwrap().contains("wake_at that is not later"));
}

#[test]
fn responses_to_a_backlog_keep_the_state_limit() {
    let mut driver = keyed(Some(10_000));
    for key in 0..20 {
        driver.send("in", TestRecord::new(key.to_string(), ""));
    }
    let mut driver = driver
        .worker("w", |_| json!({ "state": "x".repeat(1000), "results": [[{ "value": "" }]] }));
    driver.advance(ms(1));
    let results = driver.read("out").len();
    let errors = driver.read("errors");
    assert!((5..10).contains(&results) && results + errors.len() == 20, "{results}");
    assert!(
        errors[0]
            .header_text(REASON_HEADER)
            .unwrap()
            .starts_with("it would add to the state of its task")
    );
}

#[test]
fn failed_event_is_a_dead_letter_and_its_neighbors_stay() {
    let driver = shouting(OnFault::DeadLetter("errors".to_owned()));
    let mut driver = backlog(driver, &["a", "bad", "b", "panic"]).worker("w", upper);
    driver.send("in", TestRecord::new("k", "c"));
    assert_eq!(values(&mut driver, "out"), ["A", "B", "C"]);
    let errors = driver.read("errors");
    let found = errors.iter().map(|it| (it.value_text(), it.header_text(ORIGIN_HEADER)));
    assert!(found.eq([(Some("bad"), Some("in/0/1")), (Some("panic"), Some("in/0/3"))]));
    assert_eq!(errors[0].header_text(REASON_HEADER), Some("not that"));
}

#[test]
fn stop_at_an_event_applies_nothing_of_its_item() {
    let mut driver = backlog(shouting(OnFault::Stop), &["a", "bad"]).worker("w", upper);
    driver.send("in", TestRecord::new("k", "c"));
    assert_eq!(driver.read("out"), []);
    let stop = driver.stopped("in", 0).unwrap();
    assert!(matches!(stop, Stop::Event { id, .. } if id.ends_with("0001")), "{stop}");
}

#[test]
fn outage_fails_nothing_and_a_failure_only_its_cause() {
    let is_down = Arc::new(AtomicBool::new(true));
    let is_rejecting = is_down.clone();
    let mut driver = shouting(OnFault::Skip).worker_with("w", move |request| {
        let call: Value = serde_json::from_slice(&request.body).unwrap();
        match () {
            () if is_rejecting.load(Ordering::Relaxed) => Err(CallError::Outage(String::new())),
            () if call.to_string().contains("kill") => Ok("oops".into()),
            () => Ok(json!({ "items": [upper(call["items"][0].clone())] }).to_string().into()),
        }
    });
    driver = backlog(driver, &["a", "b", "kill", "c", "d"]);
    is_down.store(false, Ordering::Relaxed);
    driver.advance(ms(1));
    assert_eq!(values(&mut driver, "out"), ["A", "B", "C", "D"]);
    assert_eq!(driver.meters()[1].faults, 1);
}

#[test]
fn record_that_is_not_sent_waits_for_its_turn() {
    let t = Topology::new("t");
    let joined = t.stream("in", (utf8(), utf8())).call_with(
        "step",
        worker("w"),
        (utf8(), utf8()),
        |record, key, value| {
            key.text(record.key);
            value.json(&record.value);
            record.value != "-"
        },
        |record, outputs, out| {
            let result = outputs.first().and_then(|output| output.value.as_deref());
            out.emit(Some(b"k"), Some(&[record.value.as_bytes(), result.unwrap_or(b"")].concat()));
        },
    );
    joined.push("log", worker("log"));
    let pushed = Arc::new(Mutex::new(Vec::new()));
    let log = pushed.clone();
    let driver = TestDriver::new(t.build().unwrap()).worker("log", move |body| {
        log.lock().push(body);
        Value::Null
    });
    let mut driver = backlog(driver, &["a", "-", "b"]).worker("w", upper);
    driver.send("in", TestRecord::new("k", "-"));
    driver.send("in", TestRecord::new("k", "-"));
    assert_eq!(*pushed.lock(), ["a\"A\"", "-", "b\"B\"", "-", "-"]);
}

#[test]
fn state_after_a_worker_needs_a_repartition() {
    let build = |is_repartitioned: bool| {
        let t = Topology::new("t");
        let called = t.stream("in", (utf8(), utf8())).call("step", worker("w"), (utf8(), utf8()));
        let called = if is_repartitioned { called.repartition("again") } else { called.boxed() };
        called.count("counts").to("out");
        t.build()
    };
    assert!(matches!(build(false), Err(BuildError::AfterWorker { after, .. }) if after == "step"));
    assert_eq!(Vec::from_iter(build(true).unwrap().workers()), ["w"]);
}

#[test]
fn step_can_be_removed_only_when_no_event_waits() {
    let without = || {
        let t = Topology::new("t");
        t.stream("in", (utf8(), utf8())).to("out");
        t.build().unwrap()
    };
    let mut driver = backlog(shouting(OnFault::Stop), &["a"]);
    let reason = driver.upgrade(without()).unwrap_err();
    assert!(reason.contains("records wait for a worker") && reason.contains("(1 in this task)"));
    let mut driver = driver.worker("w", upper);
    driver.advance(ms(1));
    assert_eq!((values(&mut driver, "out").len(), driver.upgrade(without())), (1, Ok(())));
}

/// Gives each event as many outputs as its value says.
#[allow(clippy::needless_pass_by_value)] // As the driver calls it.
fn repeat(item: Value) -> Value {
    each(&item, |event| {
        let count: usize = event["value"].as_str().unwrap().parse().unwrap();
        Value::Array(vec![json!({ "value": event["value"] }); count])
    })
}

#[test]
fn outputs_that_inherit_a_large_key_are_bounded_before_the_next_operator() {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("errors".to_owned()));
    let called = t.stream("in", (utf8(), utf8())).call("step", worker("w"), (utf8(), utf8()));
    called.peek(|output| assert!(output.value != "400")).to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).worker("w", repeat);
    driver.send("in", TestRecord::new("k".repeat(100_000), "400"));
    let errors = driver.read("errors");
    assert!(errors[0].header_text(REASON_HEADER).unwrap().contains("exceed 32 MiB"));
}

#[test]
fn event_with_too_many_outputs_does_not_fail_the_later_ones_of_its_item() {
    let mut driver = backlog(shouting(OnFault::Skip), &["1"]);
    driver.send("in", TestRecord::new("k", "400").header("h", "x".repeat(100_000)));
    let mut driver = backlog(driver, &["2"]).worker("w", repeat);
    driver.advance(ms(1));
    assert_eq!(values(&mut driver, "out"), ["1", "2", "2"]);
}

#[test]
fn reason_of_a_worker_is_sealed_with_its_dead_letter() {
    let keys = Keys::parse(&format!("a={}=", "A".repeat(43))).unwrap();
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("errors".to_owned()));
    let t = t.seal_dead_letters(&keys);
    t.stream("in", (utf8(), utf8())).call("shout", worker("w"), (utf8(), utf8())).to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).worker("w", upper);
    driver.send("in", TestRecord::new("k", "bad"));
    let errors = driver.read("errors");
    let reason = errors[0].header_text(REASON_HEADER).unwrap();
    assert_eq!(keys.open(reason).as_deref(), Some("not that"));
}
