//! Frequent items, products that go together and clusters, in the test driver.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    REASON_HEADER, Topology, WINDOW_HEADER, k_means, linked, rules, tumbling, utf8,
};

const MINUTE: Duration = Duration::from_mins(1);
const PARTITIONS: i32 = 3;

/// What came to `out`: the keys, and the JSON.
fn found(driver: &mut TestDriver) -> Vec<(String, Value)> {
    let found = |record: &TestRecord| {
        let json = serde_json::from_str(record.value_text().unwrap()).unwrap();
        (record.key_text().unwrap().to_owned(), json)
    };
    driver.read("out").iter().map(found).collect()
}

fn driver(topology: Topology) -> TestDriver {
    TestDriver::new(topology.build().unwrap()).partitions("in", PARTITIONS)
}

fn send(driver: &mut TestDriver, at: i64, partition: i32, value: &str) {
    let record = TestRecord::keyless(value).at(Timestamp(at));
    driver.send("in", record.to_partition(PartitionIndex(partition)));
}

fn top(count: usize) -> Topology {
    let t = Topology::new("t");
    t.stream("in", (vltava_streams::raw(), utf8()))
        .window(tumbling(MINUTE))
        .late_to("late")
        .top_items("best", count, |sale, items| {
            let sales = sale.value.split_whitespace();
            sales.for_each(|item| items.add(item));
        })
        .to("out");
    t
}

#[test]
fn top_items_of_all_partitions_are_emitted_once_per_window() {
    let mut driver = driver(top(2));
    for (at, partition, sale) in
        [(0, 0, "beer crisps"), (1, 1, "crisps"), (2, 2, "soap"), (3, 1, "beer crisps")]
    {
        send(&mut driver, at, partition, sale);
    }
    assert_eq!(found(&mut driver), []);
    driver.advance(MINUTE + Duration::from_secs(3));
    let crisps = json!({"place": 1, "item": "crisps", "count": 3, "of": 6, "exact": true});
    let beer = json!({"place": 2, "item": "beer", "count": 2, "of": 6, "exact": true});
    assert_eq!(found(&mut driver), [("crisps".into(), crisps), ("beer".into(), beer)]);

    send(&mut driver, 90_000, 0, "soap");
    send(&mut driver, 2, 0, "beer");
    assert_eq!(driver.read("late").len(), 1);
    driver.advance(MINUTE);
    let records = driver.read("out");
    assert_eq!(records.len(), 1, "the window before is forgotten");
    assert_eq!(records[0].header_text(WINDOW_HEADER), Some("60000/120000"));
    assert_eq!(records[0].timestamp, Some(Timestamp(119_999)));
}

#[test]
fn late_partial_result_corrects_the_result() {
    let mut driver = driver(top(1));
    send(&mut driver, 5, 0, "beer");
    driver.advance(MINUTE / 2);
    // The clock of this one is half a minute behind.
    send(&mut driver, 5, 1, "beer");
    driver.advance(MINUTE);
    let found = found(&mut driver);
    let counts: Vec<_> = found.iter().map(|(_, beer)| [&beer["count"], &beer["of"]]).collect();
    assert_eq!(counts, [[1, 1], [2, 2]]);
    driver.advance(10 * MINUTE);
    assert_eq!(driver.read("out"), []);
}

#[test]
fn counts_of_very_many_items_are_within_their_bounds() {
    let mut driver = driver(top(20));
    let mut random = ChaCha8Rng::seed_from_u64(7);
    let mut truth = std::collections::HashMap::<String, u64>::new();
    for _ in 0..3000 {
        let item = || (random.random::<f64>() * 10.0).exp().floor().to_string();
        let items: Vec<_> = std::iter::repeat_with(item).take(10).collect();
        for item in &items {
            *truth.entry(item.clone()).or_default() += 1;
        }
        send(&mut driver, 5, random.random_range(0..PARTITIONS), &items.join(" "));
    }
    driver.advance(2 * MINUTE);
    let found = found(&mut driver);
    assert_eq!(found.len(), 20);
    for (item, json) in &found {
        let count = json["count"].as_u64().unwrap();
        let truth = truth[item];
        let at_least = json["at_least"].as_u64().unwrap_or(count);
        assert!((at_least..=count).contains(&truth), "{item}: {truth}, not {json}");
        assert!(count - at_least <= 30, "a thousandth: {json}");
    }
    let best = truth.iter().max_by_key(|(_, count)| **count).unwrap().0;
    assert_eq!(&found[0].0, best);
}

fn together(sample: usize) -> Topology {
    let t = Topology::new("t");
    t.stream("in", (vltava_streams::raw(), utf8()))
        .window(tumbling(MINUTE))
        .association_rules("bought-together", rules().sample(sample).max_len(3), |order, basket| {
            order.value.split_whitespace().for_each(|item| basket.add(item));
        })
        .to("out");
    t
}

/// Orders of some of 50 products. With bread goes butter; beer and crisps have nothing to do with each other,
/// but who buys both also buys soap.
fn orders(random: &mut ChaCha8Rng, count: usize) -> Vec<String> {
    let mut order = |_| {
        let products = (0..random.random_range(1..5)).map(|_| random.random_range(0..50));
        let mut order: Vec<_> = products.map(|product| format!("product-{product}")).collect();
        let mut with = |product: &str, is_there: bool, of: u32| {
            let is_there = is_there && random.random_ratio(1, of);
            order.extend(is_there.then(|| product.to_owned()));
            is_there
        };
        let has_bread = with("bread", true, 10);
        with("butter", has_bread, 2);
        let (has_beer, has_crisps) = (with("beer", true, 5), with("crisps", true, 5));
        with("soap", has_beer && has_crisps, 1);
        order.join(" ")
    };
    (0..count).map(&mut order).collect()
}

#[test]
fn only_true_association_rules_are_found() {
    let mut random = ChaCha8Rng::seed_from_u64(3);
    let orders = orders(&mut random, 3000);
    let mut driver = driver(together(20_000));
    for order in &orders {
        send(&mut driver, 5, random.random_range(0..PARTITIONS), order);
    }
    driver.advance(2 * MINUTE);
    let found = found(&mut driver);
    let all = |items: &[&str]| {
        let holds = |order: &&String| items.iter().all(|item| order.contains(item));
        orders.iter().filter(holds).count()
    };
    let mut names: Vec<_> = found.iter().map(|(rule, _)| rule.clone()).collect();
    // Which of two premises is named first does not matter.
    for name in &mut names {
        *name = name.replace("crisps + beer", "beer + crisps");
    }
    names.sort_unstable();
    let planted = [
        "beer + crisps > soap",
        "beer > soap",
        "bread > butter",
        "butter > bread",
        "crisps > soap",
        "soap > beer",
        "soap > crisps",
    ];
    assert_eq!(names, planted);

    let (_, butter) = found.iter().find(|(rule, _)| rule == "bread > butter").unwrap();
    let (both, bread) = (all(&["bread", "butter"]), all(&["bread"]));
    let expected = [json!(["bread"]), json!("butter"), json!(both), json!(bread), json!(true)];
    assert_eq!(["if", "then", "baskets", "of", "exact"].map(|it| butter[it].clone()), expected);
    let lift = both as f64 * 3000.0 / (bread * all(&["butter"])) as f64;
    assert!((butter["lift"].as_f64().unwrap() - lift).abs() < 0.001);
}

#[test]
fn baskets_are_sampled_uniformly() {
    let mut random = ChaCha8Rng::seed_from_u64(5);
    let mut driver = driver(together(1000));
    let orders = orders(&mut random, 8000);
    for (number, order) in orders.iter().enumerate() {
        // Those of one partition are many.
        send(&mut driver, 5, i32::from(number % 10 == 0), order);
    }
    driver.advance(2 * MINUTE);
    let found = found(&mut driver);
    let (_, rule) = found.iter().find(|(rule, _)| rule == "bread > butter").unwrap();
    assert_eq!((&rule["exact"], &rule["all"]), (&json!(false), &json!(8000)));
    let truth = orders.iter().filter(|order| order.contains("butter")).count() as f64 / 80.0;
    let support = rule["support"].as_f64().unwrap();
    let error = rule["error_points"].as_f64();
    let error = error.unwrap();
    assert!((0.5..2.0).contains(&error), "{error}");
    assert!((100.0 * support - truth).abs() < 1.5 * error, "{support}, not {truth}");
}

#[test]
fn large_basket_is_limited_to_50_items() {
    let mut driver = driver(together(1000));
    let huge: Vec<_> = (0..3000).map(|item| item.to_string()).collect();
    send(&mut driver, 5, 0, &huge.join(" "));
    for _ in 0..10 {
        send(&mut driver, 5, 0, "a b");
    }
    for _ in 0..300 {
        send(&mut driver, 5, 1, "c");
    }
    driver.advance(2 * MINUTE);
    let found = found(&mut driver);
    assert!(!found.is_empty() && found.iter().all(|(_, rule)| rule["cut"] == 1), "{found:?}");
}

fn customers(clusters: vltava_streams::Clusters) -> Topology {
    let t = Topology::new("t");
    t.stream("in", (vltava_streams::raw(), utf8()))
        .clusters("customers", clusters, ["orders", "cents"], |customer| {
            let (orders, cents) = customer.value.split_once(' ').unwrap_or_default();
            [orders, cents].map(|number| number.parse().unwrap_or(f64::NAN))
        })
        .to("out");
    t
}

const GROUPS: [(f64, f64); 3] = [(2.0, 1000.0), (20.0, 1500.0), (4.0, 90_000.0)];

fn customer(random: &mut ChaCha8Rng, group: usize) -> String {
    let (orders, cents) = GROUPS[group];
    let mut about = |number: f64| number * random.random_range(0.8..1.2);
    format!("{} {}", about(orders), about(cents))
}

#[test]
fn groups_of_customers_keep_their_numbers() {
    let mut driver = driver(customers(k_means(3).unusual_to("unusual")));
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut numbers = Vec::new();
    for at in 0..6000 {
        let group = random.random_range(0..3);
        let partition = if random.random_ratio(9, 10) { group as i32 } else { 0 };
        send(&mut driver, at, partition, &customer(&mut random, group));
        let found = found(&mut driver);
        if found.is_empty() {
            continue;
        }
        assert_eq!(found.len(), 3, "{found:?}");
        let near = |(orders, cents): (f64, f64)| {
            let is_near = |(_, json): &&(String, Value)| {
                let mean = |name| json["mean"][name].as_f64().unwrap();
                (mean("orders") / orders - 1.0).abs() < 0.1
                    && (mean("cents") / cents - 1.0).abs() < 0.1
            };
            found
                .iter()
                .find(is_near)
                .unwrap_or_else(|| panic!("none is near: {found:?}"))
                .0
                .clone()
        };
        numbers.push(GROUPS.map(near));
    }
    assert!(numbers.len() >= 4, "{numbers:?}");
    assert!(numbers.iter().all(|round| *round == numbers[0]), "{numbers:?}");
    assert_eq!(driver.read("unusual"), []);

    send(&mut driver, 6000, 1, "90 90000");
    send(&mut driver, 6000, 1, "few much");
    let unusual = driver.read("unusual");
    assert_eq!(unusual.len(), 1);
    assert_eq!(unusual[0].value_text(), Some("90 90000"));
    assert_eq!(unusual[0].header_text(REASON_HEADER), Some("unlike nearly all others"));
    assert_eq!(driver.meters().iter().map(|meter| meter.rejects).sum::<u64>(), 1);
}

#[test]
fn number_of_clusters_is_detected() {
    let mut driver = driver(customers(linked(0.4)));
    let mut random = ChaCha8Rng::seed_from_u64(2);
    for at in 0..3000 {
        let group = random.random_range(0..3);
        send(&mut driver, at, random.random_range(0..PARTITIONS), &customer(&mut random, group));
    }
    driver.advance(Duration::from_secs(5));
    let found = found(&mut driver);
    assert_eq!(found.last().unwrap().1["of"], 3);
}

/// What comes out, with the times, if tasks end every now and then.
fn history(topology: Topology, values: &[String], crashes: Option<u64>) -> Vec<TestRecord> {
    let mut driver = driver(topology);
    let mut random = ChaCha8Rng::seed_from_u64(crashes.unwrap_or_default());
    for (at, value) in (0..).zip(values) {
        send(&mut driver, at * 100, at as i32 % PARTITIONS, value);
        if crashes.is_some() && random.random_ratio(1, 20) {
            driver.fail_over();
        }
    }
    for _ in 0..40 {
        driver.advance(Duration::from_secs(3));
        if crashes.is_some() {
            driver.fail_over();
        }
    }
    driver.read("out")
}

#[test]
fn a_crash_changes_nothing() {
    let mut random = ChaCha8Rng::seed_from_u64(4);
    let orders = orders(&mut random, 2000);
    let mut customer = |_| customer(&mut random, 1);
    let customers_seen: Vec<_> = (0..2000).map(&mut customer).collect();
    let check = |topology: &dyn Fn() -> Topology, values: &[String]| {
        let expected = history(topology(), values, None);
        assert!(expected.len() > 3, "{}", expected.len());
        for seed in 0..3 {
            assert_eq!(history(topology(), values, Some(seed)), expected, "seed {seed}");
        }
    };
    check(&|| top(10), &orders);
    check(&|| together(400), &orders);
    check(&|| customers(k_means(4)), &customers_seen);
}
