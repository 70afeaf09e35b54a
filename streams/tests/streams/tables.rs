//! Tables that shrink: rows before their changes, and rows that expire.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{Timestamp, Topology, expiring, nullable, utf8};

use crate::ms;

fn send(driver: &mut TestDriver, topic: &str, at: i64, key: &str, value: Option<&str>) {
    let record = TestRecord { value: value.map(Into::into), ..TestRecord::new(key, "") };
    driver.send(topic, record.at(Timestamp(at)));
}

fn values(driver: &mut TestDriver) -> Vec<String> {
    driver.read("out").iter().map(|it| it.value_text().unwrap_or("-").to_owned()).collect()
}

#[test]
fn groups_over_a_table_whose_rows_move_and_expire_equal_a_plain_count() {
    for seed in 0..10 {
        let app = Topology::new("t");
        app.stream("people", (utf8(), nullable(utf8())))
            .expire_after("recent", ms(20))
            .changes("moves", (utf8(), utf8()), |change, out| {
                for (city, more) in [(change.before, "-1"), (change.after, "1")] {
                    if let Some(city) = city.flatten() {
                        out.emit(Some(city.as_bytes()), Some(more.as_bytes()));
                    }
                }
            })
            .repartition("by-city")
            .aggregate("people", utf8(), |count, more, out| {
                let number = |text: &str| text.parse::<i64>().unwrap();
                write!(out, "{}", count.map_or(0, number) + number(more.value));
            })
            .to("out");
        let driver = TestDriver::new(app.build().unwrap());
        let mut driver = if seed % 2 == 0 { driver.crashing() } else { driver.on_disk() };
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut rows = BTreeMap::new();
        let mut counts = BTreeMap::new();
        let mut at = 0;
        for _ in 0..100 {
            at += random.random_range(0..8);
            let person = random.random_range(0..6).to_string();
            let city = [Some("Brno"), Some("Praha"), None][random.random_range(0..3)];
            send(&mut driver, "people", at, &person, city);
            rows.insert(person, (city, at));
            rows.retain(|_, (_, since)| *since + 20 > at);
            counts.extend(
                driver.read("out").into_iter().map(|it| (it.key.unwrap(), it.value.unwrap())),
            );
            for city in ["Brno", "Praha"] {
                let expected = rows.values().filter(|row| row.0 == Some(city)).count().to_string();
                let count = counts.get(city.as_bytes()).map_or(&b"0"[..], Vec::as_slice);
                assert_eq!(count, expected.as_bytes(), "seed {seed}, {city} at {at}");
            }
        }
    }
}

#[test]
fn rows_of_a_table_that_is_looked_up_expire_in_the_time_of_its_stream() {
    let app = Topology::new("t");
    let rates = app.stream("rates", (utf8(), nullable(utf8()))).expire_after("recent", ms(20));
    let rates = rates.into_table("table");
    app.stream("in", (utf8(), utf8()))
        .timed("time", ms(0), |record| Ok(record.timestamp()))
        .drop_rejects()
        .left_join(&rates, utf8(), |_, rate, out| out.text(rate.flatten().unwrap_or("none")))
        .to("out");
    let mut driver = TestDriver::new(app.build().unwrap()).crashing();
    send(&mut driver, "rates", 5, "EUR", Some("25"));
    send(&mut driver, "rates", 1000, "USD", Some("21"));
    for at in [24, 25, 26] {
        send(&mut driver, "in", at, "EUR", Some(""));
    }
    let found = values(&mut driver);
    assert_eq!((found[0].as_str(), found[2].as_str()), ("25", "none"));
}

#[test]
fn all_items_of_a_ranking_expire_with_its_key() {
    let app = Topology::new("t");
    app.stream("in", (utf8(), utf8()))
        .top(
            expiring("top", ms(20)),
            2,
            |item, id| {
                id.text(item.value);
                item.value.parse().unwrap()
            },
            utf8(),
            |items, out| items.iter().for_each(|(rank, _)| write!(out, "{rank};")),
        )
        .to("out");
    let mut driver = TestDriver::new(app.build().unwrap());
    // More rows than are removed at once.
    (100..1200).for_each(|item| send(&mut driver, "in", 0, "old", Some(&item.to_string())));
    send(&mut driver, "in", 10, "young", Some("5"));
    driver.read("out");
    send(&mut driver, "in", 20, "old", Some("1"));
    send(&mut driver, "in", 20, "young", Some("2"));
    assert_eq!(values(&mut driver), ["1;", "5;2;"]);
}
