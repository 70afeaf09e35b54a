//! Event time, in the test driver: examples, and random histories against a plain loop.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    BoxedStream, Json, Keys, OnFault, REASON_HEADER, Topology, Utf8, WINDOW_HEADER, json, sliding,
    tumbling, utf8,
};

use crate::ms;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
/// When summer time began and ended there in 2013.
const CHANGES: [i64; 2] = [1_362_898_800_000, 1_383_458_400_000];

/// A stream whose values are their times.
fn timed(t: &Topology, topic: &str, disorder: u64) -> BoxedStream<Utf8, Utf8> {
    let times = t.stream(topic, (utf8(), utf8()));
    let times = times.timed(topic, ms(disorder), |it| Ok(Timestamp(it.value.parse().unwrap())));
    times.rejects_to("rejected").boxed()
}

fn send(driver: &mut TestDriver, topic: &str, partition: i32, time: i64) {
    let record = TestRecord::new("k", time.to_string());
    driver.send(topic, record.to_partition(PartitionIndex(partition)));
}

/// The key, the window and the count of each result.
fn counts(driver: &mut TestDriver) -> Vec<(String, String, i64)> {
    let count = |it: &TestRecord| {
        let count = i64::from_be_bytes(it.value.as_deref().unwrap().try_into().unwrap());
        (it.key_text().unwrap().into(), it.header_text(WINDOW_HEADER).unwrap().into(), count)
    };
    driver.read("out").iter().map(count).collect()
}

fn shown(driver: &mut TestDriver) -> Vec<String> {
    counts(driver).iter().map(|(_, window, count)| format!("{window}={count}")).collect()
}

/// The day in New York that contains a time of 2013, without a time zone library.
fn day_of(time: i64) -> (i64, i64) {
    let offset =
        |time| if (CHANGES[0]..CHANGES[1]).contains(&time) { -4 * HOUR } else { -5 * HOUR };
    let day = (time + offset(time)) / DAY;
    let midnight = |day: i64| day * DAY - offset(day * DAY + 4 * HOUR);
    (midnight(day), midnight(day + 1))
}

/// The same records in any interleaving of their partitions, with pauses, fail-overs and updates of the
/// table.
#[test]
fn windows_equal_a_plain_loop_in_any_interleaving() {
    for seed in 0..60 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let partitions = random.random_range(1..=3);
        let disorder = random.random_range(0..30) * HOUR;
        let t = Topology::new("t");
        let names = t.table("names", (utf8(), utf8())).read_first();
        t.stream("in", (utf8(), json()))
            .timed("at", ms(disorder as u64), |it| it.value.time("at"))
            .late_to("late")
            .rejects_to("rejected")
            .group_by("by-id", utf8(), |it, key| key.text(it.value.get("id").unwrap().text()))
            .join(&names, utf8(), |_, name, out| out.text(name))
            .named("name")
            .window(tumbling(Duration::from_hours(24)).in_zone(NEW_YORK))
            .count("days")
            .to("out");
        let program = t.build().unwrap();
        let join = program.nodes().iter().position(|node| node.name == "name").unwrap();
        let driver = TestDriver::new(program).partitions("in", partitions).partitions("names", 2);
        let mut driver = if seed % 2 == 0 { driver.crashing() } else { driver };
        let today = Timestamp(CHANGES[1] + 5000 * DAY);
        for id in ["0", "1", "2"] {
            driver.send("names", TestRecord::new(id, "name").at(today));
        }
        let mut newest = vec![i64::MIN; partitions as usize];
        let mut next = vec![CHANGES[random.random_range(0..2)] - 3 * DAY; partitions as usize];
        let mut open = BTreeMap::new();
        let mut late = 0;
        let mut rejected = 0;
        let mut dropped = 0;
        for _ in 0..80 {
            match random.random_range(0..20) {
                0 => driver.advance(Duration::from_hours(1000)),
                1 => driver.send("names", TestRecord::new("0", "other").at(today)),
                _ => {}
            }
            let (at, id) = (random.random_range(0..newest.len()), random.random_range(0..4));
            next[at] += random.random_range(0..10) * HOUR;
            let time = next[at] - random.random_range(0..24) * HOUR - random.random_range(0..2);
            let has_time = random.random_ratio(19, 20);
            let field = if has_time { "at" } else { "other" };
            let record = TestRecord::new("", format!(r#"{{"id":{id},"{field}":{time}}}"#));
            driver.send("in", record.at(today).to_partition(PartitionIndex(at as i32)));
            if !has_time {
                rejected += 1;
            } else if time + disorder < newest[at] {
                late += 1;
            } else {
                newest[at] = newest[at].max(time);
                dropped += u64::from(id == 3);
                if id < 3 {
                    *open.entry((day_of(time), id)).or_insert(0) += 1;
                }
            }
            let slowest = newest.iter().min().unwrap().saturating_sub(disorder);
            expect_closed(&mut driver, &mut open, slowest, seed);
        }
        for until in [next[0], today.0] {
            driver.finish(Timestamp(until));
            expect_closed(&mut driver, &mut open, until, seed);
        }
        assert!(open.is_empty());
        let found = (driver.read("late").len(), driver.read("rejected").len());
        assert_eq!((found, driver.meters()[join].dropped), ((late, rejected), dropped), "{seed}");
    }
}

/// Checks that exactly the days that have ended by `time` were emitted, and removes them.
fn expect_closed(
    driver: &mut TestDriver,
    open: &mut BTreeMap<((i64, i64), i32), i64>,
    time: i64,
    seed: u64,
) {
    let closed = open.extract_if(.., |((_, end), _), _| *end <= time);
    let closed =
        closed.map(|(((start, end), id), n)| (id.to_string(), format!("{start}/{end}"), n));
    let mut closed = closed.collect::<Vec<_>>();
    let mut found = counts(driver);
    closed.sort();
    found.sort();
    assert_eq!(found, closed, "seed {seed}");
}

#[test]
fn reason_of_a_late_record_names_finish_if_that_is_the_cause() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), json()))
        .timed("at", Duration::ZERO, |it| it.value.time("at"))
        .rejects_to("late")
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    let send = |driver: &mut TestDriver, at: i64| {
        driver.send("in", TestRecord::new("k", format!(r#"{{"at":{at}}}"#)));
        driver.read("late").pop().map(|it| it.header_text(REASON_HEADER).unwrap().to_owned())
    };
    assert_eq!(send(&mut driver, 20), None);
    assert!(send(&mut driver, 10).unwrap().contains("disorder"));
    driver.finish(Timestamp(100));
    assert!(send(&mut driver, 30).unwrap().contains("vltava pipeline finish"));
    assert_eq!(send(&mut driver, 100), None);
}

#[test]
fn invalid_time_is_rejected_with_its_reason() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), json()))
        .timed("at", Duration::MAX, |it| it.value.time("at"))
        .ahead_at_most(Duration::from_hours(1))
        .rejects_to("rejected")
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    let ten = 1_357_034_400_000;
    for (value, expected) in [
        (r#"{"at":"2013-01-01T10:00:00Z"}"#, Ok(ten)),
        (r#"{"at":"2013-01-01 05:00:00.25-05:00"}"#, Ok(ten + 250)),
        (r#"{"at":1357034400000}"#, Ok(ten)),
        ("{}", Err("at is missing")),
        ("7", Err("at is missing")),
        (r#"{"at":null}"#, Err("at is missing")),
        (r#"{"at":"2013-01-01T10:00:00"}"#, Err("at is not a time")),
        (r#"{"at":"2013-02-30T10:00:00Z"}"#, Err("at is not a time")),
        (r#"{"at":1.5}"#, Err("at is not a time")),
        (r#"{"at":"1969-12-31T23:59:59Z"}"#, Err("its time is before 1970")),
        (r#"{"at":"2031-01-01T10:00:00Z"}"#, Err("its time is too far ahead")),
    ] {
        driver.send("in", TestRecord::new("k", value).at(Timestamp(ten)));
        match expected {
            Ok(time) => assert_eq!(driver.read("out")[0].timestamp, Some(Timestamp(time))),
            Err(reason) => {
                let rejected = &driver.read("rejected")[0];
                assert!(
                    rejected.header_text(REASON_HEADER).unwrap().starts_with(reason),
                    "{value}"
                );
                assert_eq!(rejected.value_text(), Some(value));
            }
        }
    }
    assert!(Json::lazy(b"{").unwrap().time("at").is_err());
}

#[test]
fn merged_streams_wait_for_the_slower_one() {
    let t = Topology::new("t");
    timed(&t, "a", 0).merge(timed(&t, "b", 5)).window(tumbling(ms(10))).count("n").to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (topic, time) in [("a", 1), ("a", 100), ("b", 14), ("b", 9)] {
        send(&mut driver, topic, 0, time);
    }
    assert!(shown(&mut driver).is_empty());
    send(&mut driver, "b", 0, 15);
    assert_eq!(shown(&mut driver), ["0/10=2"]);
}

#[test]
fn idle_partition_stops_holding_windows_back() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .timed("at", ms(0), |it| Ok(Timestamp(it.value.parse().unwrap())))
        .idle_after(ms(1000))
        .drop_rejects()
        .repartition("by-key")
        .window(tumbling(ms(10_000)))
        .late_to("late")
        .count("n")
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).partitions("in", 2).crashing();
    send(&mut driver, "in", 0, 1);
    driver.advance(ms(900));
    send(&mut driver, "in", 0, 10_000);
    assert!(shown(&mut driver).is_empty());
    driver.advance(ms(100));
    assert_eq!(shown(&mut driver), ["0/10000=1"]);
    send(&mut driver, "in", 1, 2);
    assert_eq!(driver.read("late").len(), 1);
    driver.advance(ms(30_000));
    assert_eq!(shown(&mut driver), ["10000/20000=1"]);
}

#[test]
fn failed_record_does_not_advance_event_time() {
    let t = Topology::new("t").on_fault(OnFault::Skip);
    timed(&t, "in", 0).peek(|it| assert_ne!(it.value, "99")).to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    for time in [99, 5, 4] {
        send(&mut driver, "in", 0, time);
    }
    assert_eq!((driver.read("out").len(), driver.read("rejected").len()), (1, 1));
}

#[test]
fn in_order_sorts_within_the_disorder() {
    let t = Topology::new("t");
    timed(&t, "in", 10).in_order("sorted").to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for time in [15, 7, 12, 24] {
        send(&mut driver, "in", 0, time);
    }
    let times: Vec<_> = driver.read("out").iter().map(|it| it.timestamp.unwrap().0).collect();
    assert_eq!(times, [7, 12]);
}

#[test]
fn row_of_a_table_does_not_make_records_late() {
    for kind in ["table", "versioned", "global", "counted"] {
        let t = Topology::new("t");
        let formats = (utf8(), utf8());
        let copy = utf8();
        let records = t.stream("in", formats);
        let joined = match kind {
            "global" => {
                let table = t.global_table("rows", formats);
                let rows =
                    records.join_global("all", &table, |_, _| {}, copy, |_, _, out| out.text(""));
                rows.boxed()
            }
            "counted" => {
                let table = t.stream("rows", formats).count("counts").into_table("table");
                records.left_join(&table, copy, |_, _, out| out.text("")).boxed()
            }
            _ => {
                let table = match kind {
                    "table" => t.table("rows", formats),
                    _ => t.versioned_table("rows", formats, ms(5)),
                };
                records.left_join(&table, copy, |_, _, out| out.text("")).boxed()
            }
        };
        joined.window(tumbling(ms(10))).count("n").to("out");
        let mut driver = TestDriver::new(t.build().unwrap());
        for (topic, time) in [("in", 1), ("rows", 1000), ("in", 2), ("in", 10)] {
            driver.send(topic, TestRecord::new("k", "").at(Timestamp(time)));
        }
        assert_eq!(shown(&mut driver), ["0/10=2"], "{kind}");
    }
}

#[test]
fn stream_join_counts_records_without_a_match() {
    let t = Topology::new("t");
    let (one, other) = (t.stream("a", (utf8(), utf8())), t.stream("b", (utf8(), utf8())));
    one.join_within("pairs", other, ms(5), utf8(), |_, _, _, out| out.text("")).to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    for (topic, time) in [("a", 1), ("b", 2), ("a", 20), ("b", 40), ("a", 3)] {
        driver.send(topic, TestRecord::new("k", "").at(Timestamp(time)));
    }
    driver.advance(ms(100));
    assert_eq!(driver.meters().iter().map(|meter| meter.dropped).sum::<u64>(), 3);
}

#[test]
fn mistakes_about_time_fail_the_build() {
    fn plain(t: &Topology) -> BoxedStream<Utf8, Utf8> {
        t.stream("other", (utf8(), utf8()))
    }
    fn again(stream: BoxedStream<Utf8, Utf8>) {
        stream.timed("again", ms(0), |it| Ok(it.timestamp())).drop_rejects().to("out");
    }
    fn zoned(t: &Topology, windows: vltava_streams::TimeWindows, zone: &str) {
        plain(t).window(windows.in_zone(zone)).count("n").to("out");
    }
    type Mistake = (fn(&Topology), &'static str);
    let mistakes: [Mistake; 8] = [
        (|t| again(timed(t, "in", 0)), "comes after \"in\""),
        (|t| again(plain(t).repartition("by-key")), "comes after \"by-key\""),
        (|t| again(plain(t).merge(plain(t)).boxed()), "comes after \"merge"),
        (|t| _ = timed(t, "in", 0).merge(plain(t)).count("n").to("out"), "are not timed"),
        (
            |t| _ = timed(t, "in", 0).repartition("r").merge(plain(t)).count("n").to("out"),
            "are not timed",
        ),
        (|t| zoned(t, tumbling(ms(DAY as u64)), "New York"), "\"New York\" is unknown"),
        (|t| zoned(t, tumbling(ms(60_000)), NEW_YORK), "at least an hour apart"),
        (|t| zoned(t, sliding(ms(DAY as u64)), NEW_YORK), "only tumbling or hopping"),
    ];
    for (define, expected) in mistakes {
        let t = Topology::new("t");
        define(&t);
        let error = t.build().unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("event_time.rs"), "{error}");
    }
}

#[test]
fn sealed_rejects_hide_late_records_and_those_without_a_time() {
    let keys = Keys::parse(&format!("a={}=", "A".repeat(43))).unwrap();
    let t = Topology::new("t");
    t.stream("in", (utf8(), json()))
        .timed("at", ms(0), |it| it.value.time("at"))
        .seal_rejects(&keys)
        .late_to("late")
        .rejects_to("rejected")
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    let sent = [("out", r#"{"at":2}"#), ("late", r#"{"at":1}"#), ("rejected", "{}")];
    for (topic, value) in sent {
        driver.send("in", TestRecord::new("k", value));
        let written = driver.read(topic);
        let opened = keys.open(written[0].value_text().unwrap());
        assert_eq!(opened.as_deref(), (topic != "out").then_some(value));
    }
}
