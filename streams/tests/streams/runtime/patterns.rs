//! Patterns while appends fail and the process ends at any time: three records of a key make a match, so each
//! record is to be in one match, whatever happens between them.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::Timestamp;
use vltava_streams::{Topology, raw, utf8};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};

const SEEDS: u64 = 6;
const RECORDS: usize = 300;
const KEYS: usize = 5;

fn topology() -> Topology {
    let t = Topology::new("triples");
    t.stream("in", (raw(), utf8()))
        .group_by("by-number", utf8(), |record, key| {
            key.text(&(record.value.parse::<usize>().unwrap() % KEYS).to_string());
        })
        .pattern(
            "triples",
            |step| step("any").times(3),
            utf8(),
            |found, out| {
                for record in found.all("any") {
                    write!(out, "{} ", record.value);
                }
            },
        )
        .to("out");
    t
}

/// A card is used in two partitions, and the later payment is always read first.
#[test]
fn records_of_several_partitions_are_matched_in_time_order() {
    const CARDS: i64 = 200;
    let log = MemoryLog::new(&[("payments", 2), ("alarms", 1)]);
    let begun = 1_800_000_000_000;
    for card in 0..CARDS {
        for (what, later, partition) in [("burst", 5, 0), ("probe", 0, 1)] {
            let record = (Some(card.to_string()), Some(what));
            let record = [(record.0.as_deref(), record.1)];
            log.append_batch(Timestamp(begun + 10 * card + later), "payments", partition, &record);
        }
    }
    let t = Topology::new("cards");
    t.stream("payments", (utf8(), utf8()))
        .group_by("by-card", utf8(), |payment, key| key.text(payment.key))
        .pattern(
            "fraud",
            |step| {
                let [probe, burst] =
                    ["probe", "burst"].map(|it| step(it).when(move |p| p.value == it));
                probe.followed_by(burst)
            },
            utf8(),
            |_, out| out.text("fraud"),
        )
        .to("alarms");
    let threads = runtime();
    let _pipeline = start(t, &log, &threads);
    until("all frauds", || log.table("alarms").len() == CARDS as usize);
}

fn one_history(seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let log = MemoryLog::new(&[("in", 2), ("out", 2)]);
    log.set_faults(Some(seed));
    let mut made = 0;
    while made < RECORDS {
        let threads = runtime();
        let pipeline = start(topology(), &log, &threads);
        for _ in 0..random.random_range(1..RECORDS / 3) {
            log.append("in", random.random_range(0..2), &made.to_string());
            made += 1;
        }
        let seen = log.values("out").len();
        if random.random() {
            until("some progress", || log.values("out").len() > seen || 3 * seen + 15 > made);
        }
        // Its threads end, and nobody finishes anything.
        drop(threads);
        drop(pipeline);
    }
    log.set_faults(None);
    let threads = runtime();
    let _pipeline = start(topology(), &log, &threads);
    let triples: usize = (0..KEYS).map(|key| (made + KEYS - 1 - key) / KEYS / 3).sum();
    until("all matches", || log.values("out").len() >= triples);
    let values = log.values("out");
    let records = values.iter().flat_map(|value| value.split_whitespace());
    let records: BTreeSet<usize> = records.map(|record| record.parse().unwrap()).collect();
    assert_eq!((values.len(), records.len()), (triples, 3 * triples), "seed {seed}: each once");
}

#[test]
fn each_record_is_in_one_match() {
    (0..SEEDS).for_each(one_history);
}
