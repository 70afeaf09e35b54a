//! Ten minutes of the shop in simulated time, checked against the anomalies that the generator has injected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use vltava_protocol::ids::Timestamp;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{Keys, REASON_HEADER};

use crate::generator::{Generator, Message, Planted, TOGETHER, card};
use crate::pipeline::{
    ALARMS, CUSTOMERS, Customer, GROUPS, INCOMING, INVALID, ORDERS, REVENUE, topology,
};

const KEYS: &str = "test=MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
const MINUTES: i64 = 10;

pub(crate) fn keys() -> Keys {
    Keys::parse(KEYS).unwrap()
}

pub(crate) fn driver() -> TestDriver {
    let driver = TestDriver::new(topology(&keys()).build().unwrap());
    [INCOMING, ORDERS, CUSTOMERS].iter().fold(driver, |it, topic| it.partitions(topic, 4))
}

pub(crate) fn value(record: &TestRecord) -> Value {
    serde_json::from_str(record.value_text().unwrap()).unwrap()
}

/// What the shop sends, each with its topic, and the expected results.
pub(crate) fn messages(seed: u64, minutes: i64) -> (Vec<(&'static str, TestRecord)>, Planted) {
    let (mut messages, mut generator) = (Vec::new(), Generator::new(seed, 10, 0));
    while messages.last().is_none_or(|(at, _)| *at < minutes * 60_000) {
        messages.push(generator.next());
    }
    messages.extend(generator.rest());
    let record = |(at, message): (i64, Message)| {
        // As it arrives over HTTP.
        let key = Value::from(message.key).to_string();
        (message.topic, TestRecord::new(&key, message.value.to_string()).at(Timestamp(at)))
    };
    (messages.into_iter().map(record).collect(), generator.planted().clone())
}

#[test]
fn pipeline_detects_all_planted_anomalies() {
    let (mut driver, (messages, planted)) = (driver(), messages(7, MINUTES));
    for (topic, record) in messages {
        driver.send(topic, record);
    }
    driver.advance(Duration::from_mins(5));

    let orders = driver.read(ORDERS);
    let ids: BTreeSet<_> = orders.iter().filter_map(TestRecord::key_text).collect();
    assert_eq!((orders.len(), ids.len()), (planted.orders as usize, planted.orders as usize));
    let invalid = driver.read(INVALID);
    assert_eq!(invalid.len(), planted.invalid as usize);
    for record in orders.iter().chain(&invalid) {
        let text = record.value_text().unwrap();
        assert!((0..300).all(|customer| !text.contains(&card(customer))), "{text}");
    }

    let mut revenue = BTreeMap::new();
    for record in driver.read(REVENUE) {
        let minute = value(&record);
        let category = minute["category"].as_str().unwrap().to_owned();
        let key = (category, minute["minute"].as_i64().unwrap());
        assert_eq!(revenue.insert(key, minute["cents"].as_i64().unwrap()), None, "once a minute");
    }
    assert_eq!(revenue, planted.revenue);

    let customers = driver.read(CUSTOMERS);
    let customers = customers.iter().map(|record| {
        let customer: Customer = serde_json::from_value(value(record)).unwrap();
        (record.key_text().unwrap().to_owned(), customer)
    });
    assert_eq!(customers.collect::<BTreeMap<_, _>>(), planted.customers);

    let alarms = driver.read(ALARMS);
    let alarms: Vec<_> = alarms.iter().map(|alarm| alarm.value_text().unwrap()).collect();
    assert!(!planted.frauds.is_empty() && !planted.forgotten.is_empty());
    for name in &planted.frauds {
        let mentions = |alarm: &&&str| alarm.starts_with(&format!("The card of {name} "));
        assert_eq!(alarms.iter().filter(mentions).count(), 1, "{name}: {alarms:?}");
    }
    for order in &planted.forgotten {
        let alarm = format!("The warehouse never confirmed {order}.");
        assert_eq!(alarms.iter().filter(|it| **it == alarm).count(), 1, "{alarms:?}");
    }
    // The end of the day is quiet, too.
    assert_eq!(alarms.len(), planted.frauds.len() + planted.forgotten.len() + 1, "{alarms:?}");

    let rules = driver.read("together");
    let is_planted = |rule: &&TestRecord| {
        let rule = value(rule);
        rule["if"] == serde_json::json!([TOGETHER.0]) && rule["then"] == TOGETHER.1
    };
    assert!(rules.iter().any(|rule| is_planted(&rule)), "{} rules", rules.len());

    let groups = driver.read(GROUPS);
    let newest: BTreeMap<_, _> =
        groups.iter().map(|it| (it.key_text().unwrap(), value(it))).collect();
    let mut items: Vec<f64> =
        newest.values().map(|group| group["mean"]["items an order"].as_f64().unwrap()).collect();
    items.sort_by(f64::total_cmp);
    // They take 1 to 2, 1 to 4, and 1 to 12 items at a time.
    let expected = [1.5, 2.5, 6.5];
    assert!(
        items.len() == 3 && items.iter().zip(expected).all(|(a, b)| (a - b).abs() < 0.7),
        "{items:?}"
    );
}

#[test]
fn an_order_is_rejected_with_a_reason_and_without_its_card() {
    let order = |change: fn(&mut Value)| {
        let mut order = serde_json::json!({
            "id": "o1", "customer": "c1", "card": card(1),
            "items": [{ "sku": "books-1", "category": "books", "cents": 5 }],
        });
        change(&mut order);
        order.to_string()
    };
    let mut driver = driver();
    for (order, reason) in [
        (order(|order| order["card"] = 4111.into()), "card is not a string"),
        (order(|order| order["card"] = "4111".into()), "card is not a card number"),
        (order(|order| order["items"] = Value::Array(Vec::new())), "there are no items"),
        (
            order(|order| order["items"] = vec![order["items"][0].clone(); 10_000].into()),
            "there are too many items",
        ),
        (order(|order| order["items"][0]["cents"] = 0.into()), "an item has no price"),
        (order(|_| {})[1..].to_owned(), "json expected: the text is not JSON"),
    ] {
        driver.send(INCOMING, TestRecord::new("o1", &order));
        let [rejected] = &driver.read(INVALID)[..] else { panic!("{reason}") };
        assert_eq!(rejected.header_text(REASON_HEADER), Some(reason));
        assert_eq!(keys().open(rejected.value_text().unwrap()), Some(order));
    }
    // The corrected order was accepted, and not mistaken for a duplicate.
    driver.send(INCOMING, TestRecord::new("o1", order(|_| {})));
    driver.send(INCOMING, TestRecord::new("o1", order(|_| {})));
    assert_eq!(driver.read(ORDERS).len(), 1);
    assert_eq!(driver.read("items.books").len(), 1);
}
