//! What several tasks find together, while appends fail and the process ends at any time.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;
use vltava_protocol::ids::Timestamp;
use vltava_streams::{Topology, k_means, raw, rules, tumbling, utf8};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};

const PARTITIONS: i32 = 3;
const RECORDS: usize = 1000;
/// The distance between the timestamps of two records.
const STEP_MS: i64 = 10;
/// A task's time advances in real time while its input is silent. With this grace, that makes no record late.
const GRACE: Duration = Duration::from_hours(1);
const JUMP_MS: i64 = 2 * GRACE.as_millis() as i64;
/// A half-life at which the weights of the clusters still count the records.
const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

fn topology() -> Topology {
    let t = Topology::new("mining");
    t.stream("in", (raw(), utf8()))
        .window(tumbling(Duration::from_millis(700)).grace(GRACE))
        .top_items("best", 3, |sale, items| items.add(sale.value))
        .map_values(utf8(), |item, out| {
            out.text(&item.window().unwrap().start.to_string());
            write!(out, " {}", item.value.text());
        })
        .to("out");
    t.stream("in", (raw(), utf8()))
        .clusters("alike", k_means(3).half_life(CENTURY), ["place"], |sale| {
            [f64::from(sale.value.as_bytes()[0])]
        })
        .to("clusters");
    t
}

/// The records of all clusters that were passed on last.
fn clustered(log: &MemoryLog) -> u64 {
    let last = log.values("clusters").into_iter().rev().take(3);
    let records = last.map(|value| {
        let json: Value = serde_json::from_str(&value).unwrap();
        json["records"].as_u64().unwrap()
    });
    records.sum()
}

/// The last count of each window and item that was passed on, added up.
fn counted(log: &MemoryLog) -> u64 {
    let mut last = std::collections::BTreeMap::new();
    for value in log.values("out") {
        let (window, json) = value.split_once(' ').unwrap();
        let json: Value = serde_json::from_str(json).unwrap();
        assert_eq!(json["exact"], true);
        let item = json["item"].as_str().unwrap().to_owned();
        last.insert((window.to_owned(), item), json["count"].as_u64().unwrap());
    }
    last.values().sum()
}

#[test]
fn tasks_that_fail_count_each_record_once() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let log = MemoryLog::new(&[("in", PARTITIONS), ("out", 1), ("clusters", 1)]);
    log.set_faults(Some(1));
    let mut made = 0;
    while made < RECORDS {
        let threads = runtime();
        let pipeline = start(topology(), &log, &threads);
        for _ in 0..random.random_range(1..RECORDS / 2) {
            // Every hundredth record is so much later that it closes the earlier windows.
            let now = Timestamp(made as i64 * STEP_MS + (made / 100) as i64 * JUMP_MS);
            log.append_at(now, "in", random.random_range(0..PARTITIONS), ["a", "b", "c"][made % 3]);
            made += 1;
        }
        if random.random() {
            until("a record to be processed", || pipeline.status().nodes[0].records > 0);
        }
        // Its threads end, and nobody finishes anything.
        drop(threads);
        drop(pipeline);
    }
    log.set_faults(None);
    // These close all earlier windows; their own stays open.
    let end = Timestamp((made / 100 + 2) as i64 * JUMP_MS);
    (0..PARTITIONS).for_each(|partition| log.append_at(end, "in", partition, "a"));
    let threads = runtime();
    let _pipeline = start(topology(), &log, &threads);
    until("all records", || counted(&log) >= made as u64);
    assert_eq!(counted(&log), made as u64);
    until("the clusters of all records", || clustered(&log) == made as u64 + PARTITIONS as u64);
}

#[test]
fn long_search_runs_on_its_own_thread() {
    let t = Topology::new("rules");
    t.stream("in", (raw(), utf8()))
        .window(tumbling(Duration::from_mins(1)))
        .association_rules("together", rules().sample(20_000), |order, basket| {
            order.value.split(' ').for_each(|item| basket.add(item));
        })
        .to("out");
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    for at in 0..12_000 {
        log.append_at(Timestamp(59_000), "in", 0, ["bread butter", "beer"][at % 2]);
    }
    let threads = runtime();
    let _pipeline = start(t, &log, &threads);
    until("both rules", || log.values("out").len() == 2);
    for value in log.values("out") {
        let json: Value = serde_json::from_str(&value).unwrap();
        assert_eq!((&json["baskets"], &json["of"]), (&6000.into(), &6000.into()), "{json}");
    }
}
