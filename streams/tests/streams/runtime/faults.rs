//! Appends are rejected, lost, or there although the response says that they may not be; leaders change; the
//! process ends at any time. And one operator never does the same twice. Yet each record is processed once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::{Topology, raw, utf8};

use super::memory_log::MemoryLog;
use super::{counting, runtime, start, until};

const SEEDS: u64 = 10;
const RECORDS: usize = 600;
const KEYS: usize = 5;

/// Another number each time that anybody asks.
static DRAWN: AtomicU64 = AtomicU64::new(0);

/// Writes what it has drawn for each record to two topics, and counts the records by a new key.
fn topology() -> Topology {
    let t = Topology::new("faults");
    let drawn = t.stream("in", (raw(), utf8())).flat_map((utf8(), utf8()), |r, out| {
        let value = format!("{} {}", r.value, DRAWN.fetch_add(1, Ordering::Relaxed));
        for topic in ["one", "other", "counted"] {
            out.emit(Some(topic.as_bytes()), Some(value.as_bytes()));
        }
    });
    let (counted, written) = drawn.branch(|record| record.key == "counted");
    written.to_each(|record, topic| topic.push_str(record.key));
    counted
        .group_by("by-number", utf8(), |record, key| {
            let number: usize = record.value.split_once(' ').unwrap().0.parse().unwrap();
            key.text(&(number % KEYS).to_string());
        })
        .count("counts")
        .map_values(utf8(), |count, out| {
            write!(out, "{} {}", count.key, count.value);
        })
        .to("counts");
    t
}

fn one_history(seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let log = MemoryLog::new(&[("in", 2), ("one", 2), ("other", 3), ("counts", 2)]);
    log.set_faults(Some(seed));
    let mut made = 0;
    while made < RECORDS {
        let threads = runtime();
        let pipeline = start(topology(), &log, &threads);
        for _ in 0..random.random_range(1..RECORDS / 3) {
            log.append("in", random.random_range(0..2), &made.to_string());
            made += 1;
            if random.random_ratio(1, 20) {
                std::thread::yield_now();
            }
        }
        let seen = log.values("one").len();
        if random.random() {
            until("some progress", || log.values("one").len() > seen || seen >= made);
        }
        // Its threads end, and nobody finishes anything.
        drop(threads);
        drop(pipeline);
    }
    log.set_faults(None);
    let threads = runtime();
    let _pipeline = start(topology(), &log, &threads);
    until("all records", || log.values("one").len() >= made && log.values("counts").len() >= made);
    until("the other outputs", || log.values("other").len() >= made);

    let (one, other) = (log.values("one"), log.values("other"));
    let numbers: BTreeSet<_> = one.iter().map(|value| value.split_once(' ').unwrap().0).collect();
    assert_eq!((one.len(), numbers.len()), (made, made), "seed {seed}: each record once");
    let sorted = |values: &[String]| values.iter().cloned().collect::<BTreeSet<_>>();
    assert_eq!(sorted(&one), sorted(&other), "seed {seed}: one draw for both");
    let mut counts = BTreeMap::new();
    for value in log.values("counts") {
        let (key, count) = value.split_once(' ').unwrap();
        let last = counts.entry(key.to_owned()).or_insert(0);
        *last += 1;
        assert_eq!(count.parse(), Ok(*last), "seed {seed}: the next count of {key}");
    }
    assert_eq!(counts.values().sum::<usize>(), made, "seed {seed}");
}

#[test]
fn each_record_is_processed_once_under_faults() {
    (0..SEEDS).for_each(one_history);
}

/// The outputs of the entries that are lost were delivered, under sequences that the task gives out again.
#[test]
fn outputs_are_delivered_after_the_changelog_has_lost_its_end() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let threads = runtime();
    let _pipeline = start(counting(), &log, &threads);
    for count in 1..=10 {
        log.append("in", 0, "a");
        until("a count", || log.values("out").len() == count);
    }
    log.recover_with_loss("__streams.counting.in", 7);
    log.append("in", 0, "a");
    until("the next count", || log.values("out").ends_with(&["a=10".into(), "a=11".into()]));
}

#[test]
fn stop_after_the_output_has_lost_its_end_asks_for_a_reset() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let threads = runtime();
    let pipeline = start(counting(), &log, &threads);
    for count in 1..=10 {
        log.append("in", 0, "a");
        until("a count", || log.values("out").len() == count);
    }
    log.recover_with_loss("out", 7);
    log.forget_sequences("out", 7);
    log.append("in", 0, "a");
    let task = || pipeline.status().tasks.remove(0);
    until("the stop", || task().needs_decision);
    let reason = task().stopped.unwrap();
    assert!(reason.contains("vltava pipeline reset counting --to-earliest"), "{reason}");
}
