//! Nexmark's four queries for complex events (`queries-cep` of github.com/nexmark/nexmark), each against a
//! plain loop over the bids that one bidder makes in one auction.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::{Candidate, Int64};

use super::*;

const SEEDS: u64 = 20;
const BIDS: usize = 1_000;
const BIDDERS: usize = 4;
/// What the average of query 1 and 2 stays under, and the drop of query 3.
const AVERAGE: i64 = 10_000;
const DROP: i64 = 50;
const WITHIN_MS: i64 = 5_000;

type Bids = Pattern<Utf8, Int64>;

#[derive(Clone, Copy)]
struct Bid {
    at: i64,
    price: i64,
}

/// What becomes of a match with its newest bid.
enum Fate {
    Open,
    Complete,
    Over,
}

/// Where the next match may begin.
#[derive(Clone, Copy, PartialEq)]
enum Next {
    /// Behind the last bid of the one before.
    Behind,
    /// With its last bid.
    WithLast,
    /// Behind its first bid.
    BehindFirst,
}

/// All matches, as the times of their bids: each bid may begin one, and the oldest one is complete first.
fn plain(bids: &[Bid], next: Next, judge: fn(&[Bid]) -> Fate) -> Vec<String> {
    let mut open = Vec::new();
    let mut found = Vec::new();
    for last in 0..bids.len() {
        let mut may_begin = true;
        for start in std::mem::take(&mut open) {
            match judge(&bids[start..=last]) {
                Fate::Open => open.push(start),
                Fate::Over => {}
                Fate::Complete => {
                    let times = bids[start..=last].iter().map(|bid| bid.at.to_string());
                    found.push(times.collect::<Vec<_>>().join(" "));
                    // An older one that is still open blocks nothing, and is dropped now.
                    open.clear();
                    if next != Next::BehindFirst {
                        may_begin = next == Next::WithLast;
                        break;
                    }
                }
            }
        }
        if may_begin && matches!(judge(&bids[last..=last]), Fate::Open) {
            open.push(last);
        }
    }
    found
}

fn check(
    steps: &'static [&'static str],
    pattern: fn() -> Bids,
    next: Next,
    judge: fn(&[Bid]) -> Fate,
) {
    for seed in 0..SEEDS {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let t = Topology::new("nexmark");
        t.stream("bids", (utf8(), int64()))
            .pattern(
                "found",
                |_| pattern(),
                utf8(),
                |found, out| {
                    let bids = steps.iter().flat_map(|step| found.all(step));
                    let mut times: Vec<_> = bids.map(|bid| bid.timestamp.0).collect();
                    times.sort_unstable();
                    let times: Vec<_> = times.iter().map(ToString::to_string).collect();
                    out.text(&times.join(" "));
                },
            )
            .to("out");
        let mut driver = TestDriver::new(t.build().unwrap());
        let mut at = 0;
        let mut bids = BTreeMap::<String, Vec<Bid>>::new();
        for _ in 0..BIDS {
            at += random.random_range(1..600);
            let price = AVERAGE + random.random_range(-60..60);
            let bidder = format!("auction-1/{}", random.random_range(0..BIDDERS));
            let record = TestRecord::new(&bidder, price.to_be_bytes()).at(Timestamp(at));
            driver.send("bids", record);
            bids.entry(bidder).or_default().push(Bid { at, price });
        }
        let mut found = BTreeMap::<String, Vec<String>>::new();
        for record in driver.read("out") {
            let times = record.value_text().unwrap().to_owned();
            found.entry(record.key_text().unwrap().to_owned()).or_default().push(times);
        }
        let expected = bids.iter().map(|(bidder, bids)| (bidder.clone(), plain(bids, next, judge)));
        let expected: BTreeMap<_, _> = expected.filter(|(_, found)| !found.is_empty()).collect();
        assert!(!expected.is_empty());
        assert_eq!(found, expected, "{steps:?}, seed {seed}");
    }
}

/// The price falls for a while, and then it rises.
#[test]
fn query_0() {
    let pattern = || {
        let down = step("down").when(|bid: Candidate<'_, Utf8, Int64>| {
            let before = bid.seen.last("down").or_else(|| bid.seen.last("start"));
            before.is_some_and(|before| bid.value < before.value)
        });
        let up = step("up").when(|bid: Candidate<'_, Utf8, Int64>| {
            bid.seen.last("down").is_some_and(|down| bid.value > down.value)
        });
        let many = down.times(1..).consecutive().greedy();
        step("start").next(many).next(up).after_match(AfterMatch::ToLast("up".into()))
    };
    check(&["start", "down", "up"], pattern, Next::WithLast, |bids| match bids {
        [_] => Fate::Open,
        [.., before, last] if last.price < before.price => Fate::Open,
        [_, .., before, last] if bids.len() > 2 && last.price > before.price => Fate::Complete,
        _ => Fate::Over,
    });
}

/// As long as the average stays under a threshold, and the bid behind that.
fn low_average(after: AfterMatch) -> Bids {
    let low = step("A").when(|bid: Candidate<'_, Utf8, Int64>| {
        let (sum, count) = bid.seen.all("A").fold((0, 0), |(sum, n), it| (sum + it.value, n + 1));
        sum + bid.value < AVERAGE * (count + 1)
    });
    low.times(1..).consecutive().greedy().next(step("B")).after_match(after).most(BIDS)
}

fn is_low(bids: &[Bid]) -> Fate {
    let sum: i64 = bids.iter().map(|bid| bid.price).sum();
    match (sum < AVERAGE * bids.len() as i64, bids.len()) {
        (true, _) => Fate::Open,
        (false, 1) => Fate::Over,
        (false, _) => Fate::Complete,
    }
}

#[test]
fn query_1() {
    check(&["A", "B"], || low_average(AfterMatch::PastLast), Next::Behind, is_low);
}

#[test]
fn query_2() {
    check(&["A", "B"], || low_average(AfterMatch::ToNext), Next::BehindFirst, is_low);
}

/// The price drops by more than so much within five seconds.
#[test]
fn query_3() {
    let pattern = || {
        let against = |bid: &Candidate<'_, Utf8, Int64>| {
            bid.seen.last("A").map_or(0, |first| bid.value - (first.value - DROP))
        };
        let near = step("B").when(move |bid| against(&bid) > 0).times(0..).consecutive();
        let dropped = step("C").when(move |bid| against(&bid) < 0);
        step("A").next(near).next(dropped).within(ms(WITHIN_MS.unsigned_abs()))
    };
    check(&["A", "B", "C"], pattern, Next::Behind, |bids| {
        let (first, last) = (bids[0], bids[bids.len() - 1]);
        let against = last.price - (first.price - DROP);
        match against.cmp(&0) {
            _ if last.at - first.at >= WITHIN_MS => Fate::Over,
            std::cmp::Ordering::Less => Fate::Complete,
            std::cmp::Ordering::Equal => Fate::Over,
            std::cmp::Ordering::Greater => Fate::Open,
        }
    });
}
