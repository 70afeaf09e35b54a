//! Pipelines whose results depend on several inputs or tasks: joins, a rate limit after a repartitioning, and
//! queries of state stores.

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

/// Joins each order with its customer. The value of an order is `customer/number`.
fn orders_with_customers() -> Topology {
    let topology = Topology::new("addressed");
    let text = (utf8(), nullable(utf8()));
    let customers = topology.stream("customers", text);
    topology
        .stream("orders", text)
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
    topology
}

#[test]
fn foreign_key_join_converges_under_faults() {
    for seed in 0..SEEDS {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let log = MemoryLog::new(&[("orders", 3), ("customers", 2), ("out", 2)]);
        log.set_faults(Some(seed));
        let mut orders = BTreeMap::new();
        let mut customers = BTreeMap::new();
        let runtime = runtime();
        let pipeline = start(orders_with_customers(), &log, &runtime);
        for number in 0..CHANGES {
            let is_upsert = random.random_ratio(3, 4);
            let customer = format!("c{}", random.random_range(0..4));
            let (topic, table, key, value) = if random.random() {
                let order = format!("o{}", random.random_range(0..8));
                ("orders", &mut orders, order, format!("{customer}/{number}"))
            } else {
                ("customers", &mut customers, customer, number.to_string())
            };
            log.set(topic, &key, is_upsert.then_some(&value));
            if is_upsert {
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
        until("the output to equal the join of both tables", || log.table("out") == expected);
        drop((runtime, pipeline));
    }
}

#[test]
fn records_wait_until_the_global_table_is_loaded() {
    let log = MemoryLog::new(&[("orders", 3), ("countries", 2), ("out", 1)]);
    for number in 0..1000 {
        log.set("countries", &number.to_string(), Some(&format!("country {number}")));
        log.set("orders", &format!("o{number}"), Some(&number.to_string()));
    }
    let topology = Topology::new("t");
    let countries = topology.global_table("countries", (utf8(), utf8()));
    topology
        .stream("orders", (utf8(), utf8()))
        .join_global(
            "country-of",
            &countries,
            |order, key| key.text(order.value),
            utf8(),
            |_, country, out| out.text(country.unwrap_or("nowhere")),
        )
        .to("out");
    let runtime = runtime();
    let _pipeline = start(topology, &log, &runtime);
    until("a result for each order", || log.table("out").len() == 1000);
    for (order, country) in log.table("out") {
        assert_eq!(country, order.replace('o', "country "));
    }
}

/// Looks up each visit in the number of people of its city. That table passes through two repartition topics.
fn visits_with_people() -> Topology {
    let topology = Topology::new("t");
    let text = (utf8(), utf8());
    let people = topology
        .stream("people", text)
        .peek(|person| {
            // Such records take longer than a step, so their task sends watermarks between them.
            if person.value == "brno" {
                std::thread::sleep(Duration::from_millis(3));
            }
        })
        .group_by("by-city", utf8(), |person, key| key.text(person.value))
        .count("counts")
        .map_values(utf8(), |count, out| write!(out, "{}", count.value))
        .group_by("by-name", utf8(), |count, key| key.text(&count.key.to_uppercase()))
        .into_table("cities")
        .read_first();
    topology
        .stream("visits", text)
        .group_by("a-visit", utf8(), |visit, key| key.text(visit.value))
        .left_join(&people, utf8(), |_, count, out| out.text(count.unwrap_or("nobody")))
        .to("out");
    topology
}

/// The table's tasks never become idle, and their time stays in 1970. One of them is held back at first,
/// while the other one keeps reading new records.
#[test]
fn stream_waits_only_for_the_records_that_a_busy_table_had_at_the_start() {
    let log = MemoryLog::new(&[("visits", 2), ("people", 2), ("out", 1)]);
    let person = |partition, city| {
        log.append_batch(Timestamp(1), "people", partition, &[(Some("p"), Some(city))]);
    };
    (0..300).for_each(|_| person(0, "brno"));
    log.set("visits", "v", Some("BRNO"));
    log.withhold("people", 300);
    // The stream's own writers are busy too, but it does not wait for them.
    let write = || {
        person(1, "cheb");
        log.set("visits", "w", Some("NOWHERE"));
    };
    let runtime = runtime();
    let pipeline = start(visits_with_people(), &log, &runtime);
    let mut waits = None;
    until("the wait is reported", || {
        write();
        let mut tasks = pipeline.status().tasks.into_iter();
        waits = tasks.find(|task| task.topic.ends_with("a-visit")).and_then(|task| task.waits);
        waits.is_some()
    });
    assert_eq!(waits.unwrap().topic, "people");
    assert_eq!(log.values("out"), [""; 0]);
    log.withhold("people", 0);
    until("the visit is joined", || {
        write();
        log.table("out").contains_key("BRNO")
    });
    assert_eq!(log.table("out")["BRNO"], "300");
}

/// An outbox writes a customer and the first order with the same timestamp, and the order must find the
/// customer. The result must not depend on the alphabetical order of the topics.
#[test]
fn table_is_read_first_at_equal_timestamps() {
    for (customers, is_versioned) in [("a", false), ("z", false), ("a", true), ("z", true)] {
        let log = MemoryLog::new(&[(customers, 1), ("more", 1), ("orders", 1), ("out", 1)]);
        for number in 0..20 {
            let at = Timestamp(1_800_000_000_000 + number / 3);
            for topic in ["orders", customers, "more"] {
                let key = number.to_string();
                log.append_batch(at, topic, 0, &[(Some(&key), Some(topic))]);
            }
        }
        let topology = Topology::new("t");
        let text = (utf8(), utf8());
        let table = if is_versioned {
            topology.versioned_table(customers, text, Duration::from_mins(1))
        } else {
            topology.table(customers, text)
        };
        // The result of the first join is the table of the second join.
        let both = topology
            .stream("more", text)
            .join(&table, utf8(), |more, customer, out| write!(out, "{}{customer}", more.value))
            .into_table("both");
        topology
            .stream("orders", text)
            .left_join(&both, utf8(), |_, both, out| out.text(both.unwrap_or("nobody")))
            .to("out");
        let runtime = runtime();
        let _pipeline = start(topology, &log, &runtime);
        until("a result for each order", || log.table("out").len() == 20);
        let found = log.table("out");
        assert!(
            found.values().all(|it| *it == format!("more{customers}")),
            "{customers}: {found:?}"
        );
    }
}

/// Both topics contain all records when the task starts, in groups that are a minute apart. The task must
/// read them in timestamp order: if it ran ahead in one topic, the records of the other one would be late.
#[test]
fn joined_streams_are_read_in_timestamp_order() {
    const MINUTES: i64 = 40;
    let log = MemoryLog::new(&[("left", 1), ("right", 1), ("out", 1)]);
    let mut expected = Vec::new();
    let start_ms = 1_800_000_000_000;
    for minute in 0..MINUTES {
        for (topic, records) in [("left", 3), ("right", 4)] {
            for number in 0..records {
                let at = Timestamp(start_ms + minute * 60_000 + number);
                let key = format!("{minute}.{number}");
                log.append_batch(at, topic, 0, &[(Some(&key), Some(topic))]);
            }
        }
        expected.extend((0..3).map(|number| format!("{minute}.{number} left right")));
    }
    let topology = Topology::new("t");
    let right = topology.stream("right", (utf8(), utf8()));
    topology
        .stream("left", (utf8(), utf8()))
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
    let runtime = runtime();
    let _pipeline = start(topology, &log, &runtime);
    until("a result for each pair", || log.table("out").len() == expected.len());
    let mut found: Vec<_> = log.table("out").into_values().collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

/// The limit applies from the first record, even if one of the two tasks that write to the repartition topic
/// has not sent a watermark yet. All records have the same timestamp, so only the burst of three passes.
#[test]
fn rate_limit_applies_from_the_first_record() {
    let log = MemoryLog::new(&[("in", 2), ("out", 1)]);
    let topology = Topology::new("t");
    // The limit is per partition, so all records get the same key.
    topology
        .stream("in", (utf8(), utf8()))
        .group_by("together", utf8(), |_, key| key.text("all"))
        .rate_limit("limit", per_second(3), Excess::Drop)
        .to("out");
    let runtime = runtime();
    let pipeline = start(topology, &log, &runtime);
    log.append_all("in", 0, &["0", "1", "2", "3", "4"].map(|value| (Some("same"), Some(value))));
    let limit = || pipeline.status().nodes.into_iter().find(|node| node.name == "limit").unwrap();
    until("all records to reach the limit", || limit().records == 5);
    assert_eq!(limit().dropped, 2);
    until("the records that passed", || log.values("out").len() >= 3);
    assert_eq!(log.values("out"), ["0", "1", "2"]);
}

/// Java clients and librdkafka assign a key to different partitions. A query finds the key in either case,
/// and the status reports scattered keys only if both partitioners are used.
#[test]
fn queries_find_keys_of_any_partitioner() {
    let log = MemoryLog::new(&[("in", 4), ("out", 1)]);
    let topology = Topology::new("t");
    topology
        .stream("in", (utf8(), utf8()))
        .count("counts")
        .map_values(utf8(), |it, out| out.text(&it.value.to_string()))
        .to("out");
    let runtime = runtime();
    let pipeline = start(topology, &log, &runtime);
    let scattered = || pipeline.status().nodes.iter().map(|node| node.scattered).sum::<u64>();
    let keys: Vec<_> = (0..20).map(|number| format!("k{number}")).collect();
    let send = |partitioner: fn(&[u8], i32) -> PartitionIndex| {
        for key in &keys {
            log.append_all("in", partitioner(key.as_bytes(), 4).0, &[(Some(key), Some("v"))]);
        }
    };
    send(librdkafka_partition_of_key);
    until("a count for each key", || log.table("out").len() == keys.len());
    let counts = pipeline.store("counts").unwrap();
    assert!(keys.iter().all(|key| counts.get(key.as_bytes()).unwrap().kept.len() == 1));
    assert_eq!(counts.get(b"nobody").unwrap().positions.len(), 4, "all partitions are searched");
    assert_eq!(scattered(), 0, "a single partitioner scatters no key");
    send(partition_of_key);
    until("the status to report scattered keys", || scattered() > 0);
}
