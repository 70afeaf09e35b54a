//! The same two minutes of the shop through `orders.sql` and through the topology in Rust.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use vltava_sql::ast::Statement;
use vltava_sql::{Catalog, Plan, TopicInfo};
use vltava_streams::Keys;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::generator::{TOGETHER, card};
use crate::pipeline::{ALARMS, CUSTOMERS, GROUPS, INVALID, ORDERS, REVENUE};
use crate::ten_minutes::{driver, keys, messages, value};

/// Its first two minutes have every kind of anomaly, and enough orders for the rule and the clusters.
const SEED: u64 = 10;
const PARTITIONS: i32 = 4;
const ITEMS: [&str; 5] =
    ["items.books", "items.games", "items.music", "items.phones", "items.toys"];

/// The records of each topic.
#[derive(Default)]
struct Topics(BTreeMap<String, Vec<TestRecord>>);

impl Catalog for Topics {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.0.get(name).map(|_| TopicInfo { partitions: PARTITIONS, is_table: name == CUSTOMERS })
    }

    fn topic_names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn keys(&self, _: &str) -> Result<Keys, String> {
        Ok(keys())
    }
}

impl Topics {
    /// Runs a pipeline over its inputs, in the order of their timestamps, and adds its outputs.
    fn run(&mut self, name: &str, plan: &Plan) {
        let mut driver = TestDriver::new(plan.topology(name, None).build().unwrap());
        let mut inputs = Vec::new();
        for topic in plan.reads.iter().map(|input| &input.topic) {
            driver = driver.partitions(topic, PARTITIONS);
            inputs.extend(self.0[topic].iter().map(|record| (topic, record)));
        }
        inputs.sort_by_key(|(_, record)| record.timestamp);
        for (topic, record) in inputs {
            driver.send(topic, TestRecord { partition: None, ..record.clone() });
        }
        driver.advance(Duration::from_mins(5));
        let writes = &plan.writes;
        let named =
            writes.topic.iter().chain(&writes.late).chain(&writes.others).chain([&writes.errors]);
        for topic in named.map(String::as_str).chain(ITEMS) {
            self.0.entry(topic.to_owned()).or_default().extend(driver.read(topic));
        }
    }
}

/// What `shown` gives for each record, in a fixed order.
fn sorted(records: &[TestRecord], shown: impl Fn(&TestRecord) -> Value) -> Vec<String> {
    let mut all: Vec<_> = records.iter().map(|record| shown(record).to_string()).collect();
    all.sort_unstable();
    all
}

/// The newest value of each key.
fn newest(records: &[TestRecord]) -> BTreeMap<Option<&str>, Value> {
    records.iter().map(|record| (record.key_text(), value(record))).collect()
}

/// The key and the value of an order, with its card decrypted: each encryption gives another text.
fn opened(record: &TestRecord) -> Value {
    let mut order = value(record);
    order["card"] = keys().open(order["card"].as_str().unwrap()).unwrap().into();
    json!([record.key_text(), order])
}

#[test]
fn sql_gives_the_same_results_as_rust() {
    let (mut rust, mut sql) = (driver(), Topics::default());
    let (messages, planted) = messages(SEED, 2);
    assert!(!planted.frauds.is_empty() && !planted.forgotten.is_empty());
    for (topic, record) in messages {
        rust.send(topic, record.clone());
        sql.0.entry(topic.to_owned()).or_default().push(record);
    }
    rust.advance(Duration::from_mins(5));
    for statement in vltava_sql::parse(include_str!("orders.sql")).unwrap() {
        let Statement::CreatePipeline(create) = statement else { panic!("{statement:?}") };
        let plan = Plan::of_pipeline(&create, &sql).unwrap_or_else(|error| panic!("{error}"));
        sql.run(&create.name.text, &plan);
    }
    let sql = sql.0;

    let mut compare = |topic: &str, shown: fn(&TestRecord) -> Value| {
        let (expected, found) = (sorted(&rust.read(topic), shown), sorted(&sql[topic], shown));
        let difference = expected.iter().zip(&found).find(|(expected, found)| expected != found);
        assert_eq!((found.len(), difference), (expected.len(), None), "{topic}");
        assert!(!found.is_empty(), "{topic}");
    };
    for topic in [ORDERS, "orders.to-ship", "orders.again"] {
        compare(topic, opened);
    }
    for topic in ITEMS {
        compare(topic, |item| json!([item.key_text(), value(item)]));
    }
    compare(INVALID, |order| keys().open(order.value_text().unwrap()).unwrap().into());
    compare(REVENUE, value);
    // An alarm of Rust is the text itself.
    compare(ALARMS, |alarm| {
        let text = alarm.value_text().unwrap();
        if text.starts_with('{') { value(alarm)["text"].clone() } else { text.into() }
    });
    assert_eq!(newest(&sql[CUSTOMERS]), newest(&rust.read(CUSTOMERS)));
    for (topic, records) in sql.iter().filter(|(topic, _)| *topic != "orders.in") {
        assert!(!topic.ends_with(".errors") || records.is_empty(), "{topic}: {:?}", records[0]);
        assert!(
            records.iter().filter_map(TestRecord::value_text).all(|text| !text.contains(&card(1)))
        );
    }

    // Both mine samples, so they are compared with what the generator has planted.
    let is_planted =
        |rule: Value| rule["antecedent"] == json!([TOGETHER.0]) && rule["consequent"] == TOGETHER.1;
    assert!(sql["together"].iter().map(value).any(is_planted));
    let groups = newest(&sql[GROUPS]);
    let mut items: Vec<_> =
        groups.values().map(|group| group["items_an_order"].as_f64().unwrap()).collect();
    items.sort_by(f64::total_cmp);
    let is_near =
        items.iter().zip([1.5, 2.5, 6.5]).all(|(found, planted)| (found - planted).abs() < 0.7);
    assert!(items.len() == 3 && is_near, "{items:?}");
}
