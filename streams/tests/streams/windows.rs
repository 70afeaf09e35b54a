//! Windows, in the test driver: examples, and random records against a brute-force model.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::Timestamp;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    Buffer, REASON_HEADER, Topology, WINDOW_HEADER, hopping, records, sessions, sliding, tumbling,
    utf8,
};

use crate::ms;

/// Adds a record's value to what is there.
fn append(before: Option<&str>, value: &str, out: &mut Buffer) {
    write!(out, "{}{value}", before.unwrap_or_default());
}

/// A driver whose tasks die all the time; with some seeds, one whose tasks keep all on the disk.
fn driver(topology: Topology, seed: u64) -> TestDriver {
    let driver = TestDriver::new(topology.build().unwrap());
    if seed % 20 < 17 { driver.crashing() } else { driver.on_disk() }
}

fn send(driver: &mut TestDriver, at: i64, key: &str, value: &str) {
    driver.send("in", TestRecord::new(key, value).at(Timestamp(at)));
}

/// What came to `out`, as `key start/end=value`.
fn shown(driver: &mut TestDriver) -> Vec<String> {
    let shown = |record: &TestRecord| {
        let window = record.header_text(WINDOW_HEADER).unwrap();
        format!("{} {window}={}", record.key_text().unwrap(), record.value_text().unwrap_or("-"))
    };
    driver.read("out").iter().map(shown).collect()
}

#[test]
fn window_is_emitted_once_after_its_grace() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .window(tumbling(ms(10)).grace(ms(5)))
        .late_to("late")
        .aggregate("joined", utf8(), |before, record, out| append(before, record.value, out))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key, value) in [(3, "a", "1"), (12, "a", "2"), (9, "b", "3"), (14, "b", "4")] {
        send(&mut driver, at, key, value);
    }
    assert_eq!(shown(&mut driver), [""; 0]);
    send(&mut driver, 15, "c", "5");
    assert_eq!(shown(&mut driver), ["a 0/10=1", "b 0/10=3"]);
    send(&mut driver, 9, "a", "6");
    let late = driver.read("late");
    assert_eq!((late[0].value_text(), late[0].timestamp), (Some("6"), Some(Timestamp(9))));
    assert_eq!(late[0].header_text(REASON_HEADER), Some("too late for its window"));
    // Silence closes them, too.
    driver.advance(ms(9));
    assert_eq!(shown(&mut driver), [""; 0]);
    driver.advance(ms(1));
    assert_eq!(shown(&mut driver), ["a 10/20=2", "b 10/20=4", "c 10/20=5"]);
    driver.advance(ms(1000));
    assert_eq!(shown(&mut driver), [""; 0]);
    assert_eq!(driver.meters().iter().map(|meter| meter.rejects).sum::<u64>(), 1);
}

#[test]
fn updates_are_emitted_on_request() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .window(hopping(ms(10), ms(5)))
        .emit_updates()
        .aggregate("joined", utf8(), |before, record, out| append(before, record.value, out))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, value) in [(12, "1"), (19, "2"), (11, "3"), (100, "4")] {
        send(&mut driver, at, "k", value);
    }
    let updates = [
        "k 5/15=1",
        "k 10/20=1",
        "k 10/20=12",
        "k 15/25=2",
        // The first window is closed.
        "k 10/20=123",
        "k 95/105=4",
        "k 100/110=4",
    ];
    assert_eq!(shown(&mut driver), updates);
}

/// The example in the documentation of Kafka Streams, its ends included there.
#[test]
fn sliding_windows_end_at_and_start_after_each_record() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .window(sliding(ms(5000)).grace(ms(60_000)))
        .aggregate("joined", utf8(), |before, record, out| append(before, record.value, out))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, value) in [(8000, "1"), (9200, "2"), (12_400, "3")] {
        send(&mut driver, at, "A", value);
    }
    driver.advance(ms(100_000));
    let windows = [
        "A 3000/8001=1",
        "A 4200/9201=12",
        "A 7400/12401=123",
        "A 8001/13002=23",
        "A 9201/14202=3",
    ];
    assert_eq!(shown(&mut driver), windows);
}

#[test]
fn a_record_that_is_too_late_makes_no_sliding_window() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .window(sliding(ms(20)).grace(ms(10)))
        .aggregate("joined", utf8(), |before, record, out| append(before, record.value, out))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key, value) in [(43, "a", "1"), (73, "b", "2"), (42, "a", "3")] {
        send(&mut driver, at, key, value);
    }
    driver.advance(ms(100));
    assert_eq!(shown(&mut driver), ["a 23/44=1", "b 53/74=2"]);
}

#[test]
fn sessions_end_after_a_gap_and_can_merge() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .window(sessions(ms(10)).grace(ms(20)))
        .aggregate(
            "joined",
            utf8(),
            |before, record, out| append(before, record.value, out),
            |one, other, out| append(Some(one), other, out),
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, value) in [(0, "1"), (10, "2"), (30, "3"), (20, "4"), (50, "5")] {
        send(&mut driver, at, "k", value);
    }
    assert_eq!(shown(&mut driver), [""; 0]);
    driver.advance(ms(11));
    assert_eq!(shown(&mut driver), ["k 0/31=1234"]);
    driver.advance(ms(20));
    assert_eq!(shown(&mut driver), ["k 50/51=5"]);
}

#[test]
fn record_window_is_emitted_when_full() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .window(records(3))
        .aggregate("joined", utf8(), |before, record, out| append(before, record.value, out))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, value) in (0..8).map(|at| (at, at.to_string())) {
        send(&mut driver, at, ["a", "b"][usize::from(at == 1)], &value);
    }
    assert_eq!(shown(&mut driver), ["a 0/4=023", "a 4/7=456"]);
}

#[test]
fn count_is_per_window() {
    let t = Topology::new("t");
    let counted = t.stream("in", (utf8(), utf8())).window(tumbling(ms(10))).count("counts");
    counted
        .map_values(utf8(), |count, out| {
            let window = count.window().unwrap();
            out.text(&format!("{}..{}: {}", window.start, window.end, count.value));
        })
        .window(sessions(ms(1000)))
        .count("sessions")
        .filter(|sessions| sessions.value == 2)
        .map_values(utf8(), |_, out| {
            out.text("two");
        })
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for at in [1, 2, 3, 14, 15] {
        send(&mut driver, at, "k", "");
    }
    driver.advance(ms(5000));
    assert_eq!(shown(&mut driver), ["k 9/20=two"]);
}

type Windows = BTreeMap<(i64, i64), BTreeSet<usize>>;

/// The windows that a brute-force scan of the times of all records finds.
fn expected(kind: usize, times: &[i64]) -> Windows {
    let members = |start: i64, end: i64| -> BTreeSet<usize> {
        (0..times.len()).filter(|at| (start..end).contains(&times[*at])).collect()
    };
    let mut windows = Windows::new();
    match kind {
        0 => (0..100).for_each(|n| _ = windows.insert((n * 7, n * 7 + 20), BTreeSet::new())),
        1 => {
            for time in times {
                windows.insert((time - 20, time + 1), BTreeSet::new());
                windows.insert((time + 1, time + 22), BTreeSet::new());
            }
        }
        _ => {
            let mut sorted = times.to_vec();
            sorted.sort_unstable();
            for session in sorted.chunk_by(|one, next| next - one <= 20) {
                windows.insert((session[0], session[session.len() - 1] + 1), BTreeSet::new());
            }
        }
    }
    for ((start, end), found) in &mut windows {
        *found = members(*start, *end);
    }
    windows.retain(|_, members| !members.is_empty());
    windows
}

#[test]
fn random_records_are_in_the_windows_where_they_belong() {
    for seed in 0..600 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let kind = seed as usize % 3;
        let t = Topology::new("t");
        let stream = t.stream("in", (utf8(), utf8()));
        let grace = ms(1000);
        match kind {
            0 => stream
                .window(hopping(ms(20), ms(7)).grace(grace))
                .aggregate("s", utf8(), |before, record, out| append(before, record.value, out))
                .to("out"),
            1 => stream
                .window(sliding(ms(20)).grace(grace))
                .aggregate("s", utf8(), |before, record, out| append(before, record.value, out))
                .to("out"),
            _ => stream
                .window(sessions(ms(20)).grace(grace))
                .aggregate(
                    "s",
                    utf8(),
                    |before, record, out| append(before, record.value, out),
                    |one, other, out| append(Some(one), other, out),
                )
                .to("out"),
        };
        let mut driver = driver(t, seed);
        let span = [30, 100, 500][random.random_range(0..3)];
        let times: Vec<i64> =
            (0..random.random_range(1..25)).map(|_| 50 + random.random_range(0..span)).collect();
        for (number, time) in times.iter().enumerate() {
            send(&mut driver, *time, "key", &format!("{number},"));
            send(&mut driver, *time, "another key", "x,");
        }
        driver.advance(ms(5000));
        let mut found = Windows::new();
        for record in driver.read("out").iter().filter(|it| it.key_text() == Some("key")) {
            let (start, end) = record.header_text(WINDOW_HEADER).unwrap().split_once('/').unwrap();
            let members = record.value_text().unwrap().split_terminator(',');
            let members: Vec<usize> = members.map(|number| number.parse().unwrap()).collect();
            let window = (start.parse().unwrap(), end.parse().unwrap());
            let count = members.len();
            let before = found.insert(window, members.into_iter().collect());
            assert!(before.is_none() && found[&window].len() == count, "seed {seed}: twice");
        }
        assert_eq!(found, expected(kind, &times), "seed {seed}: {times:?}");
    }
}
