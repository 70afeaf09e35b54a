//! Patterns over records that arrive in several partitions, and not in the order of their timestamps.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{Topology, utf8};

use super::{on, shown};
use crate::ms;

const DISORDER_MS: i64 = 50;

struct Payment {
    at: i64,
    card: String,
    /// `a` or `b`, and its time.
    value: String,
    partition: i32,
}

/// Random payments in the order of their arrival. Each is delayed by less than the disorder.
fn payments(seed: u64) -> Vec<Payment> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut payments: Vec<_> = (100..160)
        .map(|at| {
            let card = rng.random_range(0..3).to_string();
            let partition = rng.random_range(0..2);
            let value = format!("{}{at}", if rng.random() { 'a' } else { 'b' });
            (at + rng.random_range(0..DISORDER_MS), Payment { at, card, value, partition })
        })
        .collect();
    payments.sort_by_key(|(arrival, _)| *arrival);
    payments.into_iter().map(|(_, payment)| payment).collect()
}

/// Each `a` that the next payment of its card follows with `b`, sorted; and how many were out of order.
fn find(payments: &[Payment], is_timed: bool) -> (Vec<String>, u64) {
    let t = Topology::new("t");
    let stream = t.stream("in", (utf8(), utf8()));
    let stream = if is_timed {
        let disorder = ms(DISORDER_MS.try_into().unwrap());
        stream.timed("time", disorder, |it| Ok(it.timestamp())).drop_rejects().boxed()
    } else {
        stream.boxed()
    };
    stream
        .group_by("by-card", utf8(), |payment, key| key.text(payment.key))
        .pattern(
            "found",
            |_| on("a").next(on("b")),
            utf8(),
            |found, out| out.text(&shown(&found, "ab")),
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).partitions("in", 2);
    for Payment { at, card, value, partition } in payments {
        let record = TestRecord::new(card, value).at(Timestamp(*at));
        driver.send("in", record.to_partition(PartitionIndex(*partition)));
    }
    driver.finish(Timestamp(1_000));
    let found = driver.read("out");
    let mut found: Vec<_> = found.iter().map(|it| it.value_text().unwrap().to_owned()).collect();
    found.sort_unstable();
    (found, driver.meters().iter().map(|meter| meter.out_of_order).sum())
}

#[test]
fn timed_pattern_finds_the_matches_of_the_sorted_records() {
    for seed in 0..20 {
        let mut payments = payments(seed);
        let found = find(&payments, true);
        payments.sort_unstable_by_key(|payment| (payment.card.clone(), payment.at));
        let is_match = |it: &&[Payment]| {
            it[0].card == it[1].card && it[0].value.starts_with('a') && it[1].value.starts_with('b')
        };
        let matches = payments.windows(2).filter(is_match);
        let mut expected: Vec<_> =
            matches.map(|it| format!("{} {}", it[0].value, it[1].value)).collect();
        expected.sort_unstable();
        assert_eq!(found, (expected, 0), "seed {seed}");
    }
}

#[test]
fn untimed_pattern_counts_the_records_that_it_cannot_sort() {
    for seed in 0..20 {
        let payments = payments(seed);
        let mut newest = BTreeMap::new();
        let expected = payments.iter().filter(|payment| {
            let newest = newest.entry(&payment.card).or_insert(0);
            *newest = payment.at.max(*newest);
            payment.at < *newest
        });
        let expected = expected.count() as u64;
        assert!(expected > 0);
        assert_eq!(find(&payments, false).1, expected, "seed {seed}");
    }
}
