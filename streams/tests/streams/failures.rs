//! Records that closures fail, or that exceed a limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    BoxedStream, Buffer, BuildError, Event, Keys, Limits, NODE_HEADER, OnFault, REASON_HEADER,
    Site, Stop, Timestamp, Topology, Utf8, count_work, fail_record, hopping, tumbling, utf8,
    within,
};

use crate::ms;

type Texts = BoxedStream<Utf8, Utf8>;

fn app() -> Topology {
    Topology::new("t").on_fault(OnFault::DeadLetter("dead".to_owned()))
}

fn input(app: &Topology, topic: &str) -> Texts {
    app.stream(topic, (utf8(), utf8()))
}

fn driver(app: Topology) -> TestDriver {
    TestDriver::new(app.build().unwrap()).crashing()
}

fn send(driver: &mut TestDriver, topic: &str, at: i64, key: &str, value: &str) {
    driver.send(topic, TestRecord::new(key, value).at(Timestamp(at)));
}

fn values(driver: &mut TestDriver, topic: &str) -> Vec<String> {
    driver.read(topic).iter().map(|it| it.value_text().unwrap_or("-").to_owned()).collect()
}

fn reasons(driver: &mut TestDriver) -> Vec<String> {
    driver.read("dead").iter().map(|it| it.header_text(REASON_HEADER).unwrap().to_owned()).collect()
}

fn faults(driver: &mut TestDriver) -> usize {
    driver.meters().iter().map(|meter| meter.faults as usize).sum()
}

/// Fails the record if the text starts with `!`.
fn checked(text: &str) -> &str {
    if text.starts_with('!') {
        fail_record(format_args!("{text} is bad"));
    }
    text
}

fn append(before: Option<&str>, text: &str, out: &mut Buffer) {
    write!(out, "{}{}", before.unwrap_or(""), checked(text));
}

#[test]
fn failed_record_leaves_no_trace_in_any_operator() {
    let operators: [fn(Texts) -> Texts; 8] = [
        |it| it.filter(|r| checked(r.value).len() > 1).boxed(),
        |it| it.flat_map((utf8(), utf8()), |r, _| _ = checked(r.value)).boxed(),
        |it| it.group_by("g", utf8(), |r, key| key.text(checked(r.value))),
        |it| it.aggregate("a", utf8(), |all, r, out| append(all, r.value, out)).boxed(),
        |it| it.dedup("d", ms(30), |r, id| id.text(&checked(r.value).replace('!', ""))).boxed(),
        |it| {
            let windows = it.window(tumbling(ms(10)));
            windows.aggregate("w", utf8(), |all, r, out| append(all, r.value, out)).boxed()
        },
        |it| {
            let top = |all: &[(i64, &str)], out: &mut Buffer| out.text(all[0].1);
            it.top("top", 1, |r, _| checked(r.value).len() as i64, utf8(), top).boxed()
        },
        |it| {
            let (long, short) = it.branch(|r| checked(r.value).len() > 1);
            long.merge(short)
        },
    ];
    for (seed, operator) in operators.into_iter().enumerate() {
        let start = || {
            let app = app();
            // This state comes first, and must be rolled back too.
            let counted =
                input(&app, "in").aggregate("n", utf8(), |before: Option<&str>, r, out| {
                    write!(out, "{}{}", r.value, "+".repeat(before.map_or(0, str::len) % 3));
                });
            operator(counted.boxed()).to("out");
            driver(app)
        };
        let mut all = start();
        let mut good = start();
        let mut bad = Vec::new();
        let mut random = ChaCha8Rng::seed_from_u64(seed as u64);
        for at in 0..60 {
            let key = ["a", "b"][random.random_range(0..2)];
            let value = ["x", "y", "!x"][random.random_range(0..3)];
            send(&mut all, "in", at, key, value);
            if value == "!x" {
                bad.push(value);
            } else {
                send(&mut good, "in", at, key, value);
            }
        }
        all.advance(ms(100));
        good.advance(ms(100));
        assert_eq!(all.read("out"), good.read("out"), "operator {seed}");
        assert_eq!(faults(&mut all), bad.len(), "operator {seed}");
        let dead = all.read("dead");
        assert_eq!(dead.iter().map(|it| it.value_text().unwrap()).collect::<Vec<_>>(), bad);
        assert!(dead.iter().all(|it| it.header_text(REASON_HEADER).unwrap().ends_with(" is bad")));
    }
}

#[test]
fn first_reason_counts_and_names_its_operator() {
    let app = Topology::new("t");
    let fails = input(&app, "in").map_values(utf8(), |_, _| {
        fail_record("first");
        fail_record("second");
    });
    fails.filter(|_| unreachable!("nothing is emitted")).to("out");
    let mut driver = driver(app);
    fail_record("outside of a task");
    send(&mut driver, "in", 0, "k", "v");
    let Some(Stop::Record { node, reason, .. }) = driver.stopped("in", 0) else { panic!() };
    assert_eq!((node.0, reason.as_str()), (1, "first"));
}

#[test]
fn each_failed_result_of_a_timer_is_a_dead_letter() {
    let app = app();
    let later =
        input(&app, "in").process("p", (utf8(), utf8()), utf8(), |event, _, work| match event {
            Event::Record(_) => work.wake_at(Timestamp(5)),
            Event::Due(key) => {
                for value in ["!a", "b", "!c", "d"] {
                    work.emit(Some(checked(key).as_bytes()), Some(value.as_bytes()));
                }
            }
        });
    later.filter(|r| !checked(r.value).is_empty()).to("out");
    let mut driver = driver(app);
    send(&mut driver, "in", 0, "k", "v");
    send(&mut driver, "in", 0, "!k", "v");
    driver.advance(ms(10));
    assert_eq!(values(&mut driver, "out"), ["b", "d"]);
    assert_eq!(reasons(&mut driver), ["!k is bad", "!a is bad", "!c is bad"]);
    assert_eq!(faults(&mut driver), 3);
}

#[test]
fn bad_record_in_a_partial_match_does_not_block_its_key() {
    let app = app();
    let found = input(&app, "in").pattern(
        "p",
        |step| {
            let second =
                step("b").when(|r| !checked(r.seen.last("a").unwrap().value).contains('!'));
            step("a").next(second)
        },
        utf8(),
        |found, out| found.backwards().for_each(|(_, taken)| out.text(checked(taken.value))),
    );
    found.to("out");
    let mut driver = driver(app);
    for value in ["!1", "2", "3", "4", "!5", "6", "7"] {
        send(&mut driver, "in", 0, "k", value);
    }
    assert_eq!(values(&mut driver, "out"), ["32", "76"]);
    assert_eq!(reasons(&mut driver), ["!1 is bad", "!5 is bad"]);
    assert_eq!(faults(&mut driver), 2);
}

#[test]
fn record_with_too_many_matches_fails_alone() {
    let app = app();
    let window = within(ms(100)).most(2);
    input(&app, "orders")
        .join_within("j", input(&app, "payments"), window, utf8(), |_, a, b, out| {
            write!(out, "{a}{b}");
        })
        .to("out");
    let mut driver = driver(app);
    for (topic, value) in [("orders", "a"), ("orders", "b"), ("payments", "1"), ("orders", "c")] {
        send(&mut driver, topic, 0, "guest", value);
    }
    send(&mut driver, "payments", 0, "guest", "2");
    send(&mut driver, "orders", 0, "guest", "d");
    assert_eq!(values(&mut driver, "out"), ["a1", "b1", "c1", "d1"]);
    let reason = "it matches more than 2 records of the other stream; its key is \"guest\"";
    assert_eq!(reasons(&mut driver), [reason]);
}

#[test]
fn record_that_changes_too_much_state_fails_alone() {
    let app = app();
    let sizes = input(&app, "in").window(tumbling(ms(10))).aggregate("w", utf8(), |_, r, out| {
        out.text(&"x".repeat(r.value.parse().unwrap()));
    });
    sizes.to("out");
    let mut driver = driver(app);
    send(&mut driver, "in", 0, "k", "2");
    send(&mut driver, "in", 0, "k", "34000000");
    driver.advance(ms(20));
    assert_eq!(values(&mut driver, "out"), ["xx"]);
    assert!(reasons(&mut driver)[0].contains("exceed 32 MiB"));
}

#[test]
fn state_at_its_limit_takes_no_new_keys_until_windows_close() {
    let app = app().limits(Limits { task_state_bytes: Some(1000), ..Limits::default() });
    input(&app, "in")
        .timed("time", ms(0), |r| Ok(r.timestamp()))
        .drop_rejects()
        .window(tumbling(ms(10)))
        .count("counts")
        .map_values(utf8(), |count, out| write!(out, "{}={}", count.key, count.value))
        .to("out");
    let mut driver = driver(app);
    (0..100).for_each(|key| send(&mut driver, "in", 0, &format!("{key:02}"), ""));
    let dead = driver.read("dead");
    assert!((50..100).contains(&dead.len()), "{}", dead.len());
    assert_eq!(dead[0].header_text(NODE_HEADER), Some("counts"));
    assert!(dead[0].header_text(REASON_HEADER).unwrap().contains("limit of 1000 bytes"));
    send(&mut driver, "in", 1, "00", "");
    send(&mut driver, "in", 10, "first", "");
    let closed = values(&mut driver, "out");
    assert_eq!((closed.len(), closed[0].as_str()), (100 - dead.len(), "00=2"));
    send(&mut driver, "in", 10, "second", "");
    driver.finish(Timestamp(20));
    assert_eq!(values(&mut driver, "out"), ["second=1"]);
}

#[test]
fn dead_letters_are_sealed_and_their_reasons_are_cut() {
    let keys = Keys::parse(&format!("a={}=", "A".repeat(43))).unwrap();
    let app = app().seal_dead_letters(&keys);
    input(&app, "in").peek(|_| fail_record("ř".repeat(5000))).to("out");
    let mut driver = driver(app);
    send(&mut driver, "in", 0, "k", "4111");
    let dead = driver.read("dead").remove(0);
    assert_eq!(keys.open(dead.value_text().unwrap()).as_deref(), Some("4111"));
    assert_eq!(dead.header_text(REASON_HEADER).map(str::len), Some(2000));
}

#[test]
fn emitted_records_get_their_own_timestamps_and_headers() {
    let app = app();
    let emitted = input(&app, "in").flat_map((utf8(), utf8()), |r, out| {
        for change in 0..3 {
            out.emit(Some(b"k"), Some(b"v"));
            if change > 0 {
                out.set_header("a", Some(b"new"));
                out.set_timestamp(Timestamp(r.value.parse().unwrap()));
            }
            if change > 1 {
                out.clear_headers();
            }
        }
    });
    emitted.to("out");
    let mut driver = driver(app);
    driver.send("in", TestRecord::new("k", "7").header("a", "old").header("b", "old"));
    send(&mut driver, "in", 0, "k", "-7");
    let out = driver.read("out");
    let shown =
        out.iter().map(|it| (it.timestamp.unwrap().0, it.header_text("a"), it.headers.len()));
    assert!(shown.eq([(0, Some("old"), 2), (7, Some("new"), 2), (7, Some("new"), 1)]), "{out:?}");
    assert!(reasons(&mut driver)[0].contains("before 1970"));
}

#[test]
fn topology_from_a_text_names_places_in_that_text() {
    let app = Topology::new("t");
    app.at(1, 15);
    let stream = input(&app, "in");
    app.at(2, 7);
    stream.to("no topic");
    assert!(app.explain().to_string().contains("[line 1, column 15]"));
    let error = app.build().unwrap_err();
    assert!(error.to_string().contains("defined at line 2, column 7,"), "{error}");
    assert!(matches!(error, BuildError::Topic { site: Site::Text { line: 2, column: 7 }, .. }));
}

#[test]
fn large_key_fails_before_it_is_in_all_its_windows() {
    let app = app();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let windows = input(&app, "in").window(hopping(ms(100), ms(1)));
    let counts = windows.aggregate("w", utf8(), move |_, _, out| {
        counted.fetch_add(1, Ordering::Relaxed);
        out.text("x");
    });
    counts.to("out");
    let mut driver = driver(app);
    send(&mut driver, "in", 1000, &"k".repeat(1 << 20), "");
    assert!(reasons(&mut driver)[0].contains("exceed 32 MiB"));
    assert!(calls.load(Ordering::Relaxed) <= 32);
}

#[test]
fn work_for_all_records_that_are_made_from_one_has_one_limit() {
    let app = app();
    let copies = input(&app, "in").flat_map((utf8(), utf8()), |r, out| {
        (0..r.value.len()).for_each(|_| out.emit(Some(b"k"), Some(b"v")));
    });
    copies.peek(|_| count_work(200 << 20)).to("out");
    let mut driver = driver(app);
    for value in ["12", "123", "12"] {
        send(&mut driver, "in", 0, "k", value);
    }
    assert_eq!(values(&mut driver, "out").len(), 4);
    assert!(reasons(&mut driver)[0].contains("too much work"));
}
