//! Joins, in the test driver: examples, and random records against a brute-force model.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::partitioner::librdkafka_partition_of_key;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    Buffer, JoinWindow, OnFault, REASON_HEADER, Topology, int64, nullable, utf8, within,
};

use crate::ms;

/// A driver whose tasks die all the time; with some seeds, one whose tasks keep all on the disk.
fn driver(topology: Topology, seed: u64) -> TestDriver {
    let driver = TestDriver::new(topology.build().unwrap());
    if seed % 20 < 17 { driver.crashing() } else { driver.on_disk() }
}

fn send(driver: &mut TestDriver, topic: &str, at: i64, key: &str, value: &str) {
    let value = (value != "-").then(|| value.as_bytes().to_vec());
    let record = TestRecord { key: Some(key.into()), value, ..TestRecord::default() };
    driver.send(topic, record.at(Timestamp(at)));
}

/// What came to `out`, as `key@time=value`.
fn shown(driver: &mut TestDriver) -> Vec<String> {
    let shown = |record: &TestRecord| {
        let key = record.key_text().unwrap();
        let time = record.timestamp.unwrap();
        format!("{key}@{time}={}", record.value_text().unwrap_or("-"))
    };
    driver.read("out").iter().map(shown).collect()
}

#[test]
fn record_is_joined_with_the_row_of_its_key() {
    let t = Topology::new("t");
    let names = t.table("names", (utf8(), utf8()));
    let orders = t.stream("orders", (utf8(), utf8()));
    orders
        .join(&names, utf8(), |order, name, out| {
            write!(out, "{name} buys {}", order.value);
        })
        .to("out");
    let others = t.stream("others", (utf8(), utf8()));
    others
        .left_join(&names, utf8(), |order, name, out| {
            write!(out, "{} sells {}", name.unwrap_or("somebody"), order.value);
        })
        .to("out");
    assert!(t.explain().to_string().contains("with names"), "{}", t.explain());
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    send(&mut driver, "orders", 1, "a", "tea");
    send(&mut driver, "others", 2, "a", "tea");
    send(&mut driver, "names", 3, "a", "Ada");
    send(&mut driver, "orders", 4, "a", "tea");
    send(&mut driver, "names", 5, "a", "Eda");
    send(&mut driver, "orders", 6, "a", "tea");
    send(&mut driver, "names", 7, "a", "-");
    send(&mut driver, "orders", 8, "a", "tea");
    send(&mut driver, "others", 9, "a", "tea");
    let found = ["a@2=somebody sells tea", "a@4=Ada buys tea", "a@6=Eda buys tea"];
    assert_eq!(shown(&mut driver), [&found[..], &["a@9=somebody sells tea"]].concat());
}

#[test]
fn merged_streams_are_counted_together() {
    let t = Topology::new("t");
    let more = t.stream("more", (utf8(), utf8())).filter(|record| record.value != "no");
    t.stream("in", (utf8(), utf8()))
        .merge(more)
        .count("counts")
        .map_values(utf8(), |count, out| {
            out.text(&count.value.to_string());
        })
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (topic, value) in [("in", "x"), ("more", "x"), ("more", "no"), ("in", "x")] {
        send(&mut driver, topic, 1, "k", value);
    }
    assert_eq!(shown(&mut driver), ["k@1=1", "k@1=2", "k@1=3"]);
}

fn pair(left: Option<&str>, right: Option<&str>, out: &mut Buffer) {
    write!(out, "{}+{}", left.unwrap_or("-"), right.unwrap_or("-"));
}

/// One payment for very many orders of a customer, or the other way round.
#[test]
fn record_joins_a_large_number_of_matches() {
    const ORDERS: usize = 40_000;
    for is_left in [true, false] {
        let t = Topology::new("t");
        let (orders, payments) = (t.stream("o", (utf8(), utf8())), t.stream("p", (utf8(), utf8())));
        let write = |_: &str, one: &str, other: &str, out: &mut Buffer| {
            write!(out, "{one}{other}{}", " ".repeat(1000));
        };
        let near = within(Duration::from_mins(1));
        if is_left {
            orders.join_within("paid", payments, near, utf8(), write).to("out");
        } else {
            payments.join_within("paid", orders, near, utf8(), write).to("out");
        }
        let mut driver = TestDriver::new(t.build().unwrap());
        (0..ORDERS).for_each(|order| send(&mut driver, "o", 1, "k", &format!("{order} ")));
        send(&mut driver, "p", 2, "k", "p ");
        send(&mut driver, "p", 2, "k", "q ");
        assert_eq!(driver.stopped("o", 0), None);
        let found = driver.read("out");
        let (first, second) = found.split_at(ORDERS);
        for (payment, found) in [("p", first), ("q", second)] {
            let orders = found.iter().map(|it| {
                let text = it.value_text().unwrap();
                assert!(text.contains(payment) && it.timestamp == Some(Timestamp(2)));
                text.split(' ').find_map(|part| part.parse::<usize>().ok()).unwrap()
            });
            assert!(orders.eq(0..ORDERS), "each once, and in order");
        }
    }
}

#[test]
fn failing_pair_does_not_affect_other_pairs() {
    let t = Topology::new("t").on_fault(OnFault::Skip);
    let (orders, payments) = (t.stream("o", (utf8(), utf8())), t.stream("p", (utf8(), utf8())));
    let write = |_: &str, order: &str, _: &str, out: &mut Buffer| {
        assert_ne!(order, "1500");
        out.text(order);
    };
    orders.join_within("paid", payments, within(ms(10)), utf8(), write).to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    (0..3000).for_each(|order| send(&mut driver, "o", 1, "k", &order.to_string()));
    send(&mut driver, "p", 2, "k", "p");
    assert_eq!(driver.read("out").len(), 2999);
    assert_eq!(driver.meters().iter().map(|meter| meter.faults).sum::<u64>(), 1);
}

#[test]
fn random_stream_joins_match_the_model() {
    const OLDER: i64 = 20;
    const NEWER: i64 = 7;
    for seed in 0..600 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let kind = seed % 3;
        let t = Topology::new("t");
        let (left, right) = (t.stream("l", (utf8(), utf8())), t.stream("r", (utf8(), utf8())));
        let window = within(ms(OLDER as u64)).after(ms(NEWER as u64)).grace(ms(1000));
        match kind {
            0 => left.join_within("met", right, window, utf8(), |_, l, r, out| {
                pair(Some(l), Some(r), out);
            }),
            1 => left.left_join_within("met", right, window, utf8(), |_, l, r, out| {
                pair(Some(l), r, out);
            }),
            _ => {
                left.outer_join_within("met", right, window, utf8(), |_, l, r, out| pair(l, r, out))
            }
        }
        .to("out");
        let mut driver = driver(t, seed);
        let span = [30, 100, 500][random.random_range(0..3)];
        let records: Vec<(bool, i64, bool)> = (0..random.random_range(1..25))
            .map(|_| {
                (random.random(), 50 + random.random_range(0..span), random.random_ratio(4, 5))
            })
            .collect();
        for (number, (is_left, at, is_first_key)) in records.iter().enumerate() {
            let topic = ["r", "l"][usize::from(*is_left)];
            let key = ["b", "a"][usize::from(*is_first_key)];
            send(&mut driver, topic, *at, key, &number.to_string());
        }
        driver.advance(ms(5000));
        let mut expected = Vec::new();
        for (number, (is_left, at, key)) in records.iter().enumerate() {
            let name = ["b", "a"][usize::from(*key)];
            let near = records.iter().enumerate().filter(|(_, (left, time, of))| {
                let newer = if *is_left { time - at } else { at - time };
                left != is_left && of == key && (-OLDER..=NEWER).contains(&newer)
            });
            let near: Vec<_> = near.collect();
            if *is_left {
                let met = near.iter().map(|(other, (_, time, _))| {
                    format!("{name}@{}={number}+{other}", time.max(at))
                });
                expected.extend(met);
            }
            match (near.is_empty(), is_left) {
                (true, true) if kind > 0 => expected.push(format!("{name}@{at}={number}+-")),
                (true, false) if kind == 2 => expected.push(format!("{name}@{at}=-+{number}")),
                _ => {}
            }
        }
        let mut found = shown(&mut driver);
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "seed {seed}: {records:?}");
    }
}

#[test]
fn versioned_table_returns_the_row_as_of_a_timestamp() {
    let t = Topology::new("t");
    let prices = t.versioned_table("prices", (utf8(), utf8()), ms(100));
    let orders = t.stream("orders", (utf8(), utf8()));
    orders
        .left_join(&prices, utf8(), |_, price, out| {
            out.text(price.unwrap_or("?"));
        })
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, price) in [(10, "one"), (30, "three"), (50, "-"), (20, "two")] {
        send(&mut driver, "prices", at, "tea", price);
    }
    for at in [5, 10, 19, 20, 40, 50, 60] {
        send(&mut driver, "orders", at, "tea", "");
    }
    let found = ["5=?", "10=one", "19=one", "20=two", "40=three", "50=?", "60=?"];
    assert_eq!(shown(&mut driver), found.map(|it| format!("tea@{it}")));
    // What was so more than a hundred milliseconds ago is forgotten, and cannot be said any more.
    send(&mut driver, "prices", 135, "tea", "four");
    send(&mut driver, "orders", 135, "tea", "");
    assert_eq!(shown(&mut driver), ["tea@135=four"]);
    send(&mut driver, "prices", 15, "tea", "late");
    for at in [5, 19, 40, 140] {
        send(&mut driver, "orders", at, "tea", "");
    }
    assert_eq!(
        shown(&mut driver),
        ["5=?", "19=?", "40=three", "140=four"].map(|it| format!("tea@{it}"))
    );
}

/// The last value of each key of what came to `out`.
fn table(driver: &mut TestDriver) -> BTreeMap<String, String> {
    let mut table = BTreeMap::new();
    for record in driver.read("out") {
        let key = record.key_text().unwrap().to_owned();
        match record.value_text() {
            Some(value) => drop(table.insert(key, value.to_owned())),
            None => assert!(table.remove(&key).is_some(), "what is gone is said once"),
        }
    }
    table
}

#[test]
fn random_tables_are_joined() {
    for seed in 0..300 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let is_outer = seed % 2 == 0;
        let t = Topology::new("t");
        let text = (utf8(), nullable(utf8()));
        let (left, right) = (t.stream("l", text), t.stream("r", text));
        left.join_table("both", right, nullable(utf8()), move |left, right, out| {
            let (left, right) = (left.flatten(), right.flatten());
            if left.is_some() && right.is_some() || is_outer && (left.or(right)).is_some() {
                pair(left, right, out);
            }
        })
        .to("out");
        let mut driver = driver(t, seed);
        let mut sides = [BTreeMap::new(), BTreeMap::new()];
        for number in 0..random.random_range(1..40) {
            let side = random.random_range(0..2);
            let key = ["a", "b"][random.random_range(0..2)];
            let value = random.random_ratio(2, 3).then(|| number.to_string());
            send(&mut driver, ["l", "r"][side], number, key, value.as_deref().unwrap_or("-"));
            match value {
                Some(value) => sides[side].insert(key, value),
                None => sides[side].remove(key),
            };
        }
        let mut expected = BTreeMap::new();
        for key in ["a", "b"] {
            let [left, right] = sides.each_ref().map(|side| side.get(key).map(String::as_str));
            if left.is_some() && right.is_some() || is_outer && (left.or(right)).is_some() {
                let both = format!("{}+{}", left.unwrap_or("-"), right.unwrap_or("-"));
                expected.insert(key.to_owned(), both);
            }
        }
        assert_eq!(table(&mut driver), expected, "seed {seed}");
    }
}

#[test]
fn deleting_a_missing_row_changes_nothing() {
    let t = Topology::new("t");
    let text = (utf8(), nullable(utf8()));
    t.stream("l", text)
        .join_table("both", t.stream("r", text), nullable(utf8()), |left, right, out| {
            pair(left.flatten(), right.flatten(), out);
        })
        .to("out");
    t.stream("orders", text)
        .join_foreign(
            "addressed",
            t.stream("customers", text),
            |_, customer| customer.text("c"),
            nullable(utf8()),
            |order, customer, out| pair(order, customer.flatten(), out),
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, topic, key, value) in [
        (1, "l", "a", "1"),
        (2, "r", "a", "-"),
        (3, "orders", "o", "1"),
        (4, "customers", "c", "-"),
    ] {
        send(&mut driver, topic, at, key, value);
    }
    assert_eq!(shown(&mut driver), ["a@1=1+-", "o@3=1+-"]);
}

/// Who a topic's producer is: one made of librdkafka puts keys elsewhere than one of Java.
fn send_by_librdkafka(
    driver: &mut TestDriver,
    topic: &str,
    partitions: i32,
    key: &str,
    value: &str,
) {
    let partition = librdkafka_partition_of_key(key.as_bytes(), partitions);
    driver.send(topic, TestRecord::new(key, value).to_partition(partition));
}

#[test]
fn record_in_the_wrong_partition_is_rejected() {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("dead".to_owned()));
    let customers = t.table("customers", (utf8(), utf8()));
    t.stream("orders", (utf8(), utf8()))
        .group_by("by-customer", utf8(), |order, key| key.text(order.value))
        .join(&customers, utf8(), |order, customer, out| {
            write!(out, "{}+{customer}", order.value);
        })
        .to("out");
    let driver = TestDriver::new(t.build().unwrap()).partitions("customers", 4);
    let mut driver = driver.partitions("orders", 4);
    for number in 0..40 {
        send_by_librdkafka(&mut driver, "customers", 4, &format!("c{number}"), "python");
        send_by_librdkafka(&mut driver, "orders", 4, &number.to_string(), &format!("c{number}"));
    }
    let met = driver.read("out").len();
    let rejected = driver.read("dead");
    assert_eq!(met + rejected.len(), 40);
    assert!(rejected[0].header_text(REASON_HEADER).unwrap().contains("murmur2_random"));
}

#[test]
fn update_of_a_heavily_referenced_row_reaches_all_referrers() {
    const ORDERS: usize = 2500;
    let t = Topology::new("t");
    let (orders, customers) = (t.stream("o", (utf8(), utf8())), t.stream("c", (utf8(), utf8())));
    orders
        .join_foreign(
            "addressed",
            customers,
            |_, customer| customer.text("c"),
            nullable(utf8()),
            // All together are more than may be made of one record.
            |order, customer, out| {
                write!(out, "{order}{}{}", customer.unwrap_or("-"), " ".repeat(15_000));
            },
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    (0..ORDERS).for_each(|order| send(&mut driver, "o", 1, &order.to_string(), "order "));
    driver.read("out");
    for name in ["Ada", "Eda"] {
        send(&mut driver, "c", 2, "c", name);
        let found = driver.read("out");
        let keys: std::collections::BTreeSet<_> = found.iter().map(TestRecord::key_text).collect();
        assert_eq!((found.len(), keys.len()), (ORDERS, ORDERS));
        assert!(found.iter().all(|it| it.value_text().unwrap().contains(name)));
    }
}

#[test]
fn random_foreign_key_joins_match_the_model() {
    for seed in 0..300 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let is_left_join = seed % 2 == 0;
        let t = Topology::new("t");
        let text = (utf8(), nullable(utf8()));
        let (orders, customers) = (t.stream("orders", text), t.stream("customers", text));
        let reference = |order: vltava_streams::Record<'_, _, vltava_streams::Nullable<_>>,
                         key: &mut Buffer| {
            let value: Option<&str> = order.value;
            if let Some((customer, _)) = value.and_then(|value| value.split_once('/')) {
                key.text(customer);
            }
        };
        orders
            .join_foreign(
                "addressed",
                customers,
                reference,
                nullable(utf8()),
                move |order, customer, out| {
                    let customer = customer.flatten();
                    if is_left_join || customer.is_some() {
                        pair(order, customer, out);
                    }
                },
            )
            .to("out");
        let driver = driver(t, seed).partitions("orders", 3);
        let mut driver = driver.partitions("customers", 2);
        let mut orders = BTreeMap::new();
        let mut customers = BTreeMap::new();
        for number in 0..random.random_range(1..60) {
            let is_there = random.random_ratio(3, 4);
            if random.random() {
                let order = format!("o{}", random.random_range(0..4));
                let customer = ["", "c0/", "c1/", "c2/"][random.random_range(0..4)];
                let value = is_there.then(|| format!("{customer}{number}"));
                send(&mut driver, "orders", number, &order, value.as_deref().unwrap_or("-"));
                match value {
                    Some(value) => orders.insert(order, value),
                    None => orders.remove(&order),
                };
            } else {
                let customer = format!("c{}", random.random_range(0..3));
                let value = is_there.then(|| number.to_string());
                // Whatever partitioner they are written with.
                let partition = random.random_range(0..2).into();
                let key = customer.clone().into();
                let bytes = value.clone().map(Into::into);
                let row = TestRecord { key: Some(key), value: bytes, ..TestRecord::default() };
                driver.send("customers", row.at(Timestamp(number)).to_partition(partition));
                match value {
                    Some(value) => customers.insert(customer, value),
                    None => customers.remove(&customer),
                };
            }
        }
        let mut expected = BTreeMap::new();
        for (order, value) in orders {
            let customer = value.split_once('/').and_then(|(customer, _)| customers.get(customer));
            if is_left_join || customer.is_some() {
                let customer = customer.map_or("-", String::as_str);
                expected.insert(order, format!("{value}+{customer}"));
            }
        }
        assert_eq!(table(&mut driver), expected, "seed {seed}");
    }
}

#[test]
fn every_task_has_all_of_a_global_table() {
    let t = Topology::new("t");
    let countries = t.global_table("countries", (utf8(), utf8()));
    t.stream("orders", (utf8(), utf8()))
        .join_global(
            "country",
            &countries,
            |order, key| key.text(order.value),
            utf8(),
            |_, country, out| out.text(country.unwrap_or("nowhere")),
        )
        .to("out");
    let driver = TestDriver::new(t.build().unwrap()).partitions("orders", 4);
    let mut driver = driver.partitions("countries", 3).crashing();
    for (code, name) in [("cz", "Czechia"), ("at", "Austria"), ("xx", "Atlantis"), ("xx", "-")] {
        send(&mut driver, "countries", 1, code, name);
    }
    for (number, code) in ["cz", "at", "xx", "cz", "at", "cz"].iter().enumerate() {
        send(&mut driver, "orders", 2, &number.to_string(), code);
    }
    let mut found = shown(&mut driver);
    found.sort();
    let names = ["Czechia", "Austria", "nowhere", "Czechia", "Austria", "Czechia"];
    let expected = names.iter().enumerate().map(|(number, name)| format!("{number}@2={name}"));
    assert_eq!(found, expected.collect::<Vec<_>>());
}

#[test]
fn cogroup_aggregates_two_streams() {
    let t = Topology::new("t");
    let (paid, spent) = (t.stream("paid", (utf8(), utf8())), t.stream("spent", (utf8(), utf8())));
    paid.cogroup(
        "balance",
        spent,
        int64(),
        |balance, paid, out| {
            out.int64(balance.unwrap_or(0) + paid.value.parse::<i64>().unwrap());
        },
        |balance, spent, out| {
            out.int64(balance.unwrap_or(0) - spent.value.parse::<i64>().unwrap());
        },
    )
    .map_values(utf8(), |balance, out| out.text(&balance.value.to_string()))
    .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, topic, cents) in [(1, "paid", "10"), (2, "spent", "3"), (3, "paid", "1")] {
        send(&mut driver, topic, at, "a", cents);
    }
    assert_eq!(shown(&mut driver), ["a@1=10", "a@2=7", "a@3=8"]);
}

#[test]
fn rows_of_an_inner_join_expire_on_time_with_fewer_timers() {
    let mut has_fewer_timers = false;
    for seed in 14..20 {
        let t = Topology::new("t");
        let [a, b] = ["a", "b"].map(|topic| t.stream(topic, (utf8(), utf8())));
        a.join_within("s", b, ms(40), utf8(), |_, _, _, out| out.text("x")).to("out");
        let mut driver = driver(t, seed);
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut times = Vec::new();
        for start in 1000..1200 {
            let at = start + random.random_range(0..50);
            let topic = if random.random() { "a" } else { "b" };
            send(&mut driver, topic, at, ["k", "kk", "l"][random.random_range(0..3)], "v");
            times.push(at);
            let now = *times.iter().max().unwrap();
            times.retain(|at| at + 40 >= now);
            let all = driver.changelog_rows();
            let [rows, timers] = [1, 3].map(|kind| all.iter().filter(|it| it.0[0] == kind).count());
            assert_eq!(rows, times.len(), "seed {seed}, at {now}");
            has_fewer_timers |= timers < rows;
        }
    }
    assert!(has_fewer_timers);
}

#[test]
fn rows_without_a_timer_expire_after_the_join_has_changed() {
    let join = |window, is_left: bool| {
        let t = Topology::new("t");
        let [a, b] = ["a", "b"].map(|topic| t.stream(topic, (utf8(), utf8())));
        if is_left {
            a.left_join_within("s", b, ms(window), utf8(), |_, _, _, _| {}).to("out");
        } else {
            a.join_within("s", b, ms(window), utf8(), |_, _, _, _| {}).to("out");
        }
        t.build().unwrap()
    };
    for window in [10, 100] {
        let mut driver = TestDriver::new(join(40, false));
        for at in [1001, 1002, 1000] {
            send(&mut driver, "a", at, "k", "v");
        }
        // A left join would neither emit nor remove a row without a timer.
        let error = driver.upgrade(join(40, true)).unwrap_err();
        assert!(error.contains("left_join_within"), "{error}");
        driver.upgrade(join(window, false)).unwrap();
        send(&mut driver, "a", 1003, "k", "v");
        send(&mut driver, "a", 2000, "last", "v");
        let all = driver.changelog_rows();
        let counts = [1, 3].map(|kind| all.iter().filter(|it| it.0[0] == kind).count());
        assert_eq!(counts, [1, 1], "rows and timers with a window of {window}");
    }
}

#[test]
fn chunks_give_the_same_pairs_in_the_same_order_and_are_removed() {
    // The cases have late records, full periods, and matches in pieces with many chunks in a period.
    for (seed, length, step, bytes) in
        [(0, 700, 60, 400), (17, 700, 60, 400), (1, 20_000_000, 20, 400), (2, 3000, 0, 2000)]
    {
        let plain = within(ms(length)).after(ms(100)).grace(ms(200));
        let windows = [
            plain,
            plain.in_chunks(false, false),
            plain.in_chunks(false, true),
            plain.in_chunks(true, false),
        ];
        let results = windows.map(|window| {
            let t = Topology::new("t");
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let [a, b] = ["a", "b"].map(|topic| t.stream(topic, (utf8(), utf8())));
            a.join_within("s", b, window, utf8(), |_, left, right, out| {
                write!(out, "{} {}", &left[..3], &right[..3]);
            })
            .to("out");
            let mut driver =
                if step == 0 { TestDriver::new(t.build().unwrap()) } else { driver(t, seed) };
            for number in 0..150_i64 {
                let at = 10_240 + number * step + random.random_range(0..10_i64) * 100;
                let key = if random.random_bool(0.8) { "k" } else { "l" };
                let (topic, factor) = if number % 10 == 5 { ("a", 50) } else { ("b", 1) };
                let padding = " ".repeat(random.random_range(0..bytes * factor));
                send(&mut driver, topic, at, key, &format!("{number:03}{padding}"));
            }
            driver.advance(ms(length + 5000));
            let dropped: u64 = driver.meters().iter().map(|it| it.dropped).sum();
            assert!(driver.changelog_rows().iter().all(|(key, _)| key[0] == 0));
            (shown(&mut driver), if step == 0 { dropped } else { 0 })
        });
        assert!(results[0].0.len() > 10);
        for result in &results[1..] {
            assert_eq!(*result, results[0], "seed {seed}");
        }
    }
}

#[test]
fn replacements_can_start_chunks_and_change_the_grace_period() {
    let join = |window: JoinWindow| {
        let t = Topology::new("t");
        let [a, b] = ["a", "b"].map(|topic| t.stream(topic, (utf8(), utf8())));
        a.join_within("s", b, window, utf8(), |_, left, _, out| out.text(left)).to("out");
        t.build().unwrap()
    };
    for (is_by_key, grace) in [(false, 0), (false, 9000), (true, 0), (true, 9000)] {
        let plain = within(ms(100)).grace(ms(2000));
        let chunked = plain.in_chunks(true, is_by_key);
        let mut driver = TestDriver::new(join(plain));
        send(&mut driver, "a", 1000, "k", "row");
        driver.upgrade(join(chunked)).unwrap();
        send(&mut driver, "a", 1050, "k", "chunk");
        driver.upgrade(join(chunked.grace(ms(grace)))).unwrap();
        send(&mut driver, "b", 1060, "k", "v");
        assert_eq!(shown(&mut driver), ["k@1060=row", "k@1060=chunk"]);
        // The timer that was set with the old grace period runs.
        send(&mut driver, "a", 5000, "other", "v");
        send(&mut driver, "b", 1150, "k", "v");
        assert_eq!(shown(&mut driver).len(), usize::from(grace > 0));
        driver.advance(ms(20_000));
        assert!(driver.changelog_rows().iter().all(|(key, _)| key[0] == 0));
    }
}
