//! Operators that keep something of their own, in the test driver.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record::Records;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    Buffer, Event, Excess, Int64, OnFault, Program, REASON_HEADER, Record, Topology, expiring,
    int64, nullable, per_second, tumbling, typed, utf8,
};

use crate::ms;

fn send(driver: &mut TestDriver, at: i64, key: &str, value: &str) {
    driver.send("in", TestRecord::new(key, value).at(Timestamp(at)));
}

fn shown(driver: &mut TestDriver) -> Vec<String> {
    let shown = |record: &TestRecord| {
        let key = record.key_text().unwrap();
        let time = record.timestamp.unwrap();
        format!("{key}@{time}={}", record.value_text().unwrap_or("-"))
    };
    driver.read("out").iter().map(shown).collect()
}

#[test]
fn a_closure_has_state_and_timers() {
    let t = Topology::new("t");
    // Points are worth something for ten milliseconds.
    t.stream("in", (utf8(), utf8()))
        .process("points", (utf8(), utf8()), int64(), |event, points, work| {
            let points = points.unwrap_or(0);
            let (key, now) = match event {
                Event::Record(order) => {
                    work.wake_at(Timestamp(order.timestamp().0 + 10));
                    (order.key, points + 1)
                }
                Event::Due(key) => (key, points - 1),
            };
            if now > 0 {
                work.state().int64(now);
            } else {
                work.state();
            }
            work.emit(Some(key.as_bytes()), Some(now.to_string().as_bytes()));
        })
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    send(&mut driver, 1, "a", "");
    send(&mut driver, 5, "a", "");
    send(&mut driver, 12, "b", "");
    assert_eq!(shown(&mut driver), ["a@1=1", "a@5=2", "a@11=1", "b@12=1"]);
    driver.advance(ms(100));
    assert_eq!(shown(&mut driver), ["a@15=0", "b@22=0"]);
}

#[test]
fn failing_timer_does_not_fire_again() {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("dead".into()));
    t.stream("in", (utf8(), utf8()))
        .process("due", (utf8(), utf8()), utf8(), |event, _, work| match event {
            Event::Record(record) => work.wake_at(Timestamp(record.timestamp().0 + 10)),
            Event::Due(key) => {
                assert!(!key.starts_with("bad"), "it fails");
                work.emit(Some(key.as_bytes()), Some(b"due"));
            }
        })
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key) in [(1, "bad"), (2, "good"), (3, "bad too"), (4, "better")] {
        send(&mut driver, at, key, "");
    }
    driver.advance(ms(100));
    assert_eq!(shown(&mut driver), ["good@12=due", "better@14=due"]);
    assert_eq!(driver.read("dead").len(), 2);
}

/// One batch of a backlog is hours long: no chain may judge its first records by the time of its last.
#[test]
fn streams_of_one_topic_see_the_same_time() {
    let t = Topology::new("t");
    for name in ["one", "two"] {
        t.stream("in", (utf8(), utf8())).window(tumbling(ms(10))).count(name).to("out");
    }
    let mut task = t.build().unwrap().task(PartitionIndex(0), &[("in".into(), Offset(0))]);
    task.set_topic(&"out".into(), 1, usize::MAX);
    let mut batch = BatchBuilder::new(Codec::None, None);
    for at in 0..100 {
        batch.append(Timestamp(at), Some(b"k"), Some(b"v"), &[]);
    }
    task.feed(0, &batch.build(&BatchFields::default()).unwrap());
    let mut outputs = Vec::new();
    task.take_outputs(&mut outputs);
    let mut counts = Vec::new();
    for output in &outputs {
        let header = BatchHeader::parse(&output.bytes).unwrap();
        for record in Records::new(&output.bytes[BATCH_HEADER_BYTES..], header.record_count) {
            counts.push(i64::from_be_bytes(record.unwrap().value.unwrap().try_into().unwrap()));
        }
    }
    assert_eq!(counts, [10; 18], "nine of ten windows are closed, twice");
}

#[test]
fn silence_is_noticed_once() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8())).silence("quiet", ms(30)).to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key) in [(1, "a"), (2, "b"), (20, "a"), (35, "c")] {
        send(&mut driver, at, key, &at.to_string());
    }
    assert_eq!(shown(&mut driver), ["b@32=2"]);
    driver.advance(ms(1000));
    assert_eq!(shown(&mut driver), ["a@50=20", "c@65=35"]);
    driver.advance(ms(1000));
    assert_eq!(shown(&mut driver), [""; 0]);
}

#[test]
fn records_over_the_rate_go_to_a_side_topic() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .rate_limit("few", per_second(100).burst(3), Excess::To("over"))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for at in [0, 0, 0, 0, 5, 10, 15, 1000, 1000, 1000, 1000] {
        send(&mut driver, at, "k", "");
    }
    let passed: Vec<_> = driver.read("out").iter().map(|it| it.timestamp.unwrap().0).collect();
    assert_eq!(passed, [0, 0, 0, 10, 1000, 1000, 1000]);
    let over = driver.read("over");
    assert_eq!(over.len(), 4);
    assert_eq!(over[0].header_text(REASON_HEADER), Some("over the rate"));
}

#[test]
fn values_are_reduced_to_one() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .reduce("longest", |kept, record, out| {
            out.text(if record.value.len() > kept.len() { record.value } else { kept });
        })
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, value) in ["b", "ccc", "aa"].iter().enumerate() {
        send(&mut driver, at as i64, "k", value);
    }
    assert_eq!(shown(&mut driver), ["k@0=b", "k@1=ccc", "k@2=ccc"]);
}

#[test]
fn records_over_the_rate_are_delayed() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .rate_limit("few", per_second(100).burst(1), Excess::Wait(3))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for number in 0..6 {
        driver
            .send("in", TestRecord::new("k", number.to_string()).header("h", "x").at(Timestamp(0)));
    }
    assert_eq!(shown(&mut driver), ["k@0=0"]);
    driver.advance(ms(25));
    assert_eq!(shown(&mut driver), ["k@11=1", "k@21=2"]);
    driver.advance(ms(25));
    let last = driver.read("out");
    assert_eq!(
        (last.len(), last[0].value_text(), last[0].header_text("h")),
        (1, Some("3"), Some("x"))
    );
    assert_eq!(driver.meters()[1].rejects, 2, "two were too many to wait");
}

#[test]
fn suppress_emits_only_the_last_record() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8())).suppress("calm", ms(10)).to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key) in [(1, "a"), (5, "a"), (9, "a"), (9, "b"), (11, "a"), (12, "a")] {
        send(&mut driver, at, key, &at.to_string());
    }
    assert_eq!(shown(&mut driver), ["a@9=9"]);
    driver.advance(ms(100));
    assert_eq!(shown(&mut driver), ["b@9=9", "a@12=12"]);
}

#[test]
fn top_keeps_the_greatest_values_per_key() {
    let t = Topology::new("t");
    // Values are `thing/rank`; a thing is removed by a key of its own.
    t.stream("in", (utf8(), nullable(utf8())))
        .top(
            "best",
            2,
            |record, id| {
                let (thing, rank) = record.value.unwrap().split_once('/').unwrap();
                id.text(thing);
                rank.parse().unwrap()
            },
            utf8(),
            |best, out| {
                for (rank, value) in best {
                    out.text(&format!("{rank}:{} ", value.unwrap()));
                }
            },
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, value) in ["tea/3", "rum/5", "jam/1", "tea/9", "rum/0", "jam/-2"].iter().enumerate() {
        send(&mut driver, at as i64, "k", value);
    }
    let tops = ["0=3:tea/3 ", "1=5:rum/5 3:tea/3 ", "3=9:tea/9 5:rum/5 ", "4=9:tea/9 1:jam/1 "];
    let expected = tops.map(|it| format!("k@{it}"));
    let found = shown(&mut driver);
    assert_eq!(found[..4], expected);
    assert_eq!(found[4..], ["k@5=9:tea/9 0:rum/0 "]);
}

#[test]
fn idle_key_expires() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .count(expiring("seen", ms(10)))
        .map_values(utf8(), |count, out| out.text(&count.value.to_string()))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key) in [(1, "a"), (8, "a"), (12, "b"), (17, "a"), (27, "b"), (27, "a")] {
        send(&mut driver, at, key, "");
    }
    assert_eq!(shown(&mut driver), ["a@1=1", "a@8=2", "b@12=1", "a@17=3", "b@27=1", "a@27=1"]);
}

#[test]
fn values_can_have_user_types() {
    #[derive(serde::Deserialize)]
    struct Order {
        cents: i64,
    }
    let t = Topology::new("t").on_fault(OnFault::Skip);
    t.stream("in", (utf8(), typed::<Order>()))
        .map_values(utf8(), |order, out| out.text(&(order.value.get().cents / 100).to_string()))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    for value in [r#"{"cents":512}"#, r#"{"cents":"5"}"#, r#"{"cents":700,"more":1}"#] {
        send(&mut driver, 1, "k", value);
    }
    assert_eq!(shown(&mut driver), ["k@1=5", "k@1=7"]);
    assert_eq!(driver.meters()[0].faults, 1);
}

/// Random records, once with all in memory and once with nothing there.
#[test]
fn results_are_the_same_in_memory_and_on_disk() {
    for seed in 0..6 {
        let history = |driver: fn(TestDriver) -> TestDriver| {
            let t = Topology::new("t");
            let records = || t.stream("in", (utf8(), utf8()));
            records().silence("quiet", ms(30)).to("quiet");
            records().rate_limit("few", per_second(100).burst(2), Excess::Wait(3)).to("few");
            records().suppress("calm", ms(10)).to("calm");
            records().count(expiring("seen", ms(40))).to("seen");
            records().window(tumbling(ms(25)).grace(ms(5))).count("counts").to("counts");
            let mut driver = driver(TestDriver::new(t.build().unwrap()));
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut at = 1000;
            for number in 0..300 {
                at += random.random_range(0..6);
                let late = random.random_range(0..10);
                let key = format!("key {}", random.random_range(0..20));
                send(&mut driver, at - late, &key, &number.to_string());
                if random.random_ratio(1, 100) {
                    driver.fail_over();
                }
            }
            driver.advance(ms(1000));
            ["quiet", "few", "calm", "seen", "counts"].map(|topic| driver.read(topic))
        };
        let in_memory = history(|driver| driver);
        assert!(in_memory.iter().all(|records| records.len() > 30), "seed {seed}");
        assert_eq!(history(TestDriver::on_disk), in_memory, "seed {seed}");
    }
}

/// Counts by key, and from a later version on also for each second.
fn counted(is_later: bool) -> Program {
    let t = Topology::new("t");
    let text = |it: Record<'_, _, Int64>, out: &mut Buffer| out.text(&it.value.to_string());
    let records = || t.stream("in", (utf8(), utf8()));
    records().count("all").map_values(utf8(), text).to("out");
    if is_later {
        let seconds = records().window(tumbling(ms(1000))).count("seconds");
        seconds.map_values(utf8(), text).to("seconds");
    }
    t.build().unwrap()
}

#[test]
fn state_survives_a_rollback_and_a_second_upgrade() {
    let mut driver = TestDriver::new(counted(false)).crashing();
    send(&mut driver, 0, "a", "");
    driver.upgrade(counted(true)).unwrap();
    send(&mut driver, 1000, "a", "");
    driver.upgrade(counted(false)).unwrap();
    // The second is over while nobody is there who counts it.
    send(&mut driver, 3000, "a", "");
    driver.advance(ms(2000));
    assert_eq!(driver.read("seconds").len(), 0);
    driver.upgrade(counted(true)).unwrap();
    driver.advance(ms(1));
    let seconds = driver.read("seconds");
    assert_eq!(seconds[0].value_text(), Some("1"));
    assert_eq!(shown(&mut driver), ["a@0=1", "a@1000=2", "a@3000=3"]);
}

#[derive(serde::Deserialize, serde::Serialize)]
struct Quantity {
    quantity: i64,
}

#[derive(serde::Deserialize, serde::Serialize)]
struct Total {
    #[serde(default)]
    total: i64,
}

/// The same under another name.
#[derive(serde::Deserialize, serde::Serialize)]
struct Pieces {
    quantity: i64,
    #[serde(default)]
    orders: i64,
}

#[test]
fn aggregate_never_continues_state_of_another_version() {
    fn sum<T: serde::de::DeserializeOwned + 'static>(version: Option<&str>) -> Program {
        let t = Topology::new("t");
        let sums = t.stream("in", (utf8(), utf8()));
        let sums = sums.aggregate("sum", typed::<T>(), |_, record, out| out.text(record.value));
        let sums = match version {
            Some(version) => sums.version(version),
            None => sums,
        };
        sums.to("out");
        t.build().unwrap()
    }
    let begun = |program| {
        let mut driver = TestDriver::new(program);
        send(&mut driver, 1, "a", r#"{"quantity":3}"#);
        driver
    };
    let mut driver = begun(sum::<Quantity>(None));
    driver.upgrade(sum::<Pieces>(None)).unwrap();
    let rejected = driver.upgrade(sum::<Total>(None)).unwrap_err();
    assert!(rejected.contains("vltava pipeline forget t sum"), "{rejected}");
    let mut driver = begun(sum::<Quantity>(Some("sum(quantity)")));
    driver.upgrade(sum::<Quantity>(Some("sum(quantity)"))).unwrap();
    assert!(driver.upgrade(sum::<Quantity>(Some("sum(total)"))).is_err());
    assert!(driver.upgrade(sum::<Quantity>(None)).is_err());
}
