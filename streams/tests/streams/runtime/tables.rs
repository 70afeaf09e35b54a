//! What comes from several tasks at once: tables that are joined agree in the end, and time is known at once.

use std::collections::BTreeMap;

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_protocol::record::partitioner::{librdkafka_partition_of_key, partition_of_key};
use vltava_streams::{Excess, Topology, nullable, per_second, utf8, within};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};

const SEEDS: u64 = 5;
const CHANGES: usize = 400;

/// Orders are `customer/number`.
fn addressed() -> Topology {
    let t = Topology::new("addressed");
    let text = (utf8(), nullable(utf8()));
    let customers = t.stream("customers", text);
    t.stream("orders", text)
        .join_foreign(
            "orders-of",
            customers,
            |order, key| {
                if let Some((customer, _)) = order.value.and_then(|value| value.split_once('/')) {
                    key.text(customer);
                }
            },
            nullable(utf8()),
            |order, customer, out| {
                if let (Some(order), Some(customer)) = (order, customer.flatten()) {
                    write!(out, "{order} {customer}");
                }
            },
        )
        .to("out");
    t
}

#[test]
fn foreign_key_join_converges_under_faults() {
    for seed in 0..SEEDS {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let log = MemoryLog::new(&[("orders", 3), ("customers", 2), ("out", 2)]);
        log.set_faults(Some(seed));
        let (mut orders, mut customers) = (BTreeMap::new(), BTreeMap::new());
        let threads = runtime();
        let pipeline = start(addressed(), &log, &threads);
        for number in 0..CHANGES {
            let is_there = random.random_ratio(3, 4);
            let customer = format!("c{}", random.random_range(0..4));
            let (topic, table, key, value) = if random.random() {
                let order = format!("o{}", random.random_range(0..8));
                ("orders", &mut orders, order, format!("{customer}/{number}"))
            } else {
                ("customers", &mut customers, customer, number.to_string())
            };
            log.set(topic, &key, is_there.then_some(&value));
            if is_there {
                table.insert(key, value);
            } else {
                table.remove(&key);
            }
        }
        log.set_faults(None);
        let mut expected = BTreeMap::new();
        for (order, value) in &orders {
            if let Some(customer) = customers.get(value.split_once('/').unwrap().0) {
                expected.insert(order.clone(), format!("{value} {customer}"));
            }
        }
        until("the tables to agree", || log.table("out") == expected);
        drop((threads, pipeline));
    }
}

#[test]
fn records_wait_for_a_global_table() {
    let log = MemoryLog::new(&[("orders", 3), ("countries", 2), ("out", 1)]);
    for number in 0..1000 {
        log.set("countries", &number.to_string(), Some(&format!("country {number}")));
        log.set("orders", &format!("o{number}"), Some(&number.to_string()));
    }
    let t = Topology::new("t");
    let countries = t.global_table("countries", (utf8(), utf8()));
    t.stream("orders", (utf8(), utf8()))
        .join_global(
            "country-of",
            &countries,
            |order, key| key.text(order.value),
            utf8(),
            |_, country, out| out.text(country.unwrap_or("nowhere")),
        )
        .to("out");
    let threads = runtime();
    let _pipeline = start(t, &log, &threads);
    until("all orders", || log.table("out").len() == 1000);
    let found = log.table("out");
    assert!(found.iter().all(|(order, country)| country[8..] == order[1..]), "{found:?}");
}

/// An outbox writes a customer and his first order with one time.
#[test]
fn table_is_read_first_at_equal_timestamps() {
    for (names, is_versioned) in [("a", false), ("z", false), ("a", true), ("z", true)] {
        let log = MemoryLog::new(&[(names, 1), ("more", 1), ("orders", 1), ("out", 1)]);
        for number in 0..20 {
            let at = Timestamp(1_800_000_000_000 + number / 3);
            for topic in ["orders", names, "more"] {
                let key = number.to_string();
                log.append_batch(at, topic, 0, &[(Some(&key), Some(topic))]);
            }
        }
        let (t, text) = (Topology::new("t"), (utf8(), utf8()));
        let plain = if is_versioned {
            t.versioned_table(names, text, Duration::from_mins(1))
        } else {
            t.table(names, text)
        };
        // What is joined with one table may be another one.
        let both = t
            .stream("more", text)
            .join(&plain, utf8(), |more, name, out| write!(out, "{}{name}", more.value))
            .into_table("both");
        t.stream("orders", text)
            .left_join(&both, utf8(), |_, both, out| out.text(both.unwrap_or("nobody")))
            .to("out");
        let threads = runtime();
        let _pipeline = start(t, &log, &threads);
        until("all orders", || log.table("out").len() == 20);
        let found = log.table("out");
        assert!(found.values().all(|it| *it == format!("more{names}")), "{names}: {found:?}");
    }
}

/// Both topics are full when the task begins, and much that comes next is a minute later. Nothing is late
/// because of what comes next elsewhere.
#[test]
fn two_streams_are_read_side_by_side() {
    const MINUTES: i64 = 40;
    let log = MemoryLog::new(&[("left", 1), ("right", 1), ("out", 1)]);
    let (mut expected, begun) = (Vec::new(), 1_800_000_000_000);
    for minute in 0..MINUTES {
        for (topic, records) in [("left", 3), ("right", 4)] {
            for number in 0..records {
                let at = Timestamp(begun + minute * 60_000 + number);
                let key = format!("{minute}.{number}");
                log.append_batch(at, topic, 0, &[(Some(&key), Some(topic))]);
            }
        }
        expected.extend((0..3).map(|number| format!("{minute}.{number} left right")));
    }
    let t = Topology::new("t");
    let right = t.stream("right", (utf8(), utf8()));
    t.stream("left", (utf8(), utf8()))
        .join_within(
            "near",
            right,
            within(Duration::from_secs(1)),
            utf8(),
            |key, left, right, out| {
                write!(out, "{key} {left} {right}");
            },
        )
        .to("out");
    let threads = runtime();
    let _pipeline = start(t, &log, &threads);
    until("all pairs", || log.table("out").len() == expected.len());
    let mut found: Vec<_> = log.table("out").into_values().collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn a_rate_is_kept_from_the_first_record_on() {
    let log = MemoryLog::new(&[("in", 2), ("out", 1)]);
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .group_by("together", utf8(), |record, key| key.text(record.value))
        .rate_limit("few", per_second(3), Excess::Drop)
        .to("out");
    let threads = runtime();
    let pipeline = start(t, &log, &threads);
    // One of the two tasks that write behind `group_by` has not said anything yet.
    (0..5).for_each(|number| log.set("in", "same", Some(&number.to_string())));
    let limited = |status: &vltava_streams::PipelineStatus| {
        status.nodes.iter().find(|node| node.name == "few").map(|node| node.records)
    };
    until("all records", || limited(&pipeline.status()) == Some(5));
    until("those that may pass", || log.values("out").len() >= 3);
}

#[test]
fn queries_find_keys_of_any_partitioner() {
    let log = MemoryLog::new(&[("in", 4), ("out", 1)]);
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .count("counts")
        .map_values(utf8(), |it, out| out.text(&it.value.to_string()))
        .to("out");
    let threads = runtime();
    let pipeline = start(t, &log, &threads);
    let scattered = || pipeline.status().nodes.iter().map(|node| node.scattered).sum::<u64>();
    let keys: Vec<_> = (0..20).map(|number| format!("k{number}")).collect();
    let send = |place: fn(&[u8], i32) -> PartitionIndex| {
        for key in &keys {
            log.append_all("in", place(key.as_bytes(), 4).0, &[(Some(key), Some("v"))]);
        }
    };
    send(librdkafka_partition_of_key);
    until("all counts", || log.table("out").len() == keys.len());
    let counts = pipeline.store("counts").unwrap();
    assert!(keys.iter().all(|key| counts.get(key.as_bytes()).unwrap().kept.len() == 1));
    assert_eq!(counts.get(b"nobody").unwrap().positions.len(), 4, "each was asked");
    assert_eq!(scattered(), 0, "one partitioner is as good as the other");
    send(partition_of_key);
    until("a sign that both are at work", || scattered() > 0);
}
