//! Groups over tables in dialect 1 with random histories, against a model of the current rows.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_sql::parse;
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::support::Cluster;

/// The rows of a table by their key.
type Rows = BTreeMap<String, Value>;

fn start(from: &str) -> TestDriver {
    let mut cluster = Cluster { has_first_dialect: true, ..Cluster::default() };
    cluster.create("customers");
    cluster.create("orders");
    let text = format!(
        "CREATE PIPELINE p WITH (errors = errors) AS INSERT INTO out \
         SELECT count(*) AS n FROM {from} GROUP BY c.city"
    );
    let plan = parse(&text).and_then(|statements| cluster.plan(&statements[0]));
    let plan = plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap();
    TestDriver::new(plan.topology("p", None).build().unwrap())
}

fn apply(rows: &mut Rows, record: &TestRecord) {
    let key = record.key_text().unwrap().to_owned();
    match record.value_text() {
        Some(row) => rows.insert(key, serde_json::from_str(row).unwrap()),
        None => rows.remove(&key),
    };
}

/// Deletes one of four rows, or sets its field to NULL or to one of three keys.
fn change(random: &mut ChaCha8Rng, field: &str) -> TestRecord {
    let key = random.random_range(0..4).to_string();
    let value = match random.random_range(0..5) {
        3 => Some(json!({ field: null })),
        4 => None,
        other => Some(json!({ field: other.to_string() })),
    };
    let value = value.map(|row| row.to_string().into_bytes());
    TestRecord { key: Some(key.into_bytes()), value, ..TestRecord::default() }
}

/// The number of customers in each city. The NULL group is not in the result.
fn count<'a>(customers: impl Iterator<Item = &'a Value>) -> Rows {
    let mut counts = BTreeMap::<&str, i64>::new();
    for city in customers.filter_map(|customer| customer["city"].as_str()) {
        *counts.entry(city).or_default() += 1;
    }
    counts.into_iter().map(|(city, n)| (city.to_owned(), json!({ "n": n }))).collect()
}

#[test]
fn groups_depend_only_on_the_current_rows_even_if_keys_become_null() {
    let joined = "TABLE(orders) o LEFT JOIN TABLE(customers) c ON o.customer = c._key";
    for (seed, from) in [(0, "TABLE(customers) c"), (1, joined), (2, joined)] {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut driver = start(from);
        let mut customers = Rows::new();
        let mut orders = Rows::new();
        let mut result = Rows::new();
        for step in 0..100 {
            let (topic, field, rows) = if from == joined && random.random_ratio(1, 2) {
                ("orders", "customer", &mut orders)
            } else {
                ("customers", "city", &mut customers)
            };
            let record = change(&mut random, field);
            apply(rows, &record);
            driver.send(topic, record);
            for record in driver.read("out") {
                apply(&mut result, &record);
            }
            let expected = if from == joined {
                count(orders.values().filter_map(|it| customers.get(it["customer"].as_str()?)))
            } else {
                count(customers.values())
            };
            assert_eq!(result, expected, "seed {seed}, step {step}");
        }
        let errors = driver.read("errors");
        assert!(!errors.is_empty(), "seed {seed}");
        for record in errors {
            let reason = record.header_text(REASON_HEADER).unwrap();
            assert!(reason.contains("its group is NULL"), "{reason}");
        }
    }
}
