//! Compares the whole runtime, on random patterns, with a brute-force definition: it enumerates every way to
//! read the pattern as a plain list of steps, and every choice of records for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::Timestamp;

use super::after_match::AfterMatch;
use super::automaton::{Automaton, Guard, RuleId, orders};
use super::part::{Contiguity, Part, Repeat};
use super::partial::{self, Chain, Head};
use super::{Pattern, PatternError, Rule};
use crate::state::changelog::store_prefix;
use crate::testing::{TestDriver, TestRecord};
use crate::{Program, Topology, Utf8, utf8};

/// Patterns with more readings than this are skipped.
const READINGS_MAX: usize = 3000;

/// The condition of a rule: a bit of the record, and the number of records taken before, modulo 2.
#[derive(Clone, Copy, Debug)]
struct Ask {
    bit: u8,
    taken: Option<usize>,
}

impl Ask {
    fn holds(self, record: u8, taken: impl FnOnce() -> usize) -> bool {
        record & self.bit != 0 && self.taken.is_none_or(|wanted| taken() % 2 == wanted)
    }
}

type Guards = BTreeSet<Guard>;

/// One step of a reading, and the guards that apply before it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Item {
    name: String,
    rule: RuleId,
    between: Contiguity,
    guards: Guards,
}

/// A pattern without choices: its steps, and the guards after them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct Reading {
    items: Vec<Item>,
    behind: Guards,
}

impl Reading {
    fn then(mut self, between: Contiguity, mut next: Self) -> Self {
        let Some(first) = next.items.first_mut() else {
            self.behind.extend(next.behind);
            return self;
        };
        first.guards.append(&mut self.behind);
        if !self.items.is_empty() {
            first.between = between;
        }
        self.items.append(&mut next.items);
        Self { items: self.items, behind: next.behind }
    }
}

type Readings = BTreeSet<Reading>;

fn chain(one: &Readings, between: Contiguity, other: &Readings, longest: usize) -> Readings {
    let pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    let pairs = pairs.filter(|(one, other)| one.items.len() + other.items.len() <= longest);
    pairs
        .map(|(one, other)| one.clone().then(between, other.clone()))
        .take(READINGS_MAX + 1)
        .collect()
}

/// All readings with up to `longest` steps.
fn readings(part: &Part<RuleId>, longest: usize) -> Readings {
    match part {
        Part::Step(name, rule) => {
            let name = name.clone();
            let rule = *rule;
            let guards = Guards::new();
            let item = Item { name, rule, between: Contiguity::Any, guards };
            BTreeSet::from([Reading { items: vec![item], behind: Guards::new() }])
        }
        Part::Then(one, between, other) => {
            chain(&readings(one, longest), *between, &readings(other, longest), longest)
        }
        Part::Without(part, _, rule) => {
            let mut all: Vec<_> = readings(part, longest).into_iter().collect();
            for reading in &mut all {
                reading.behind.insert(Guard::Close(*rule));
            }
            all.into_iter().collect()
        }
        Part::OneOf(parts) => parts.iter().flat_map(|part| readings(part, longest)).collect(),
        Part::AnyOrder(parts) => {
            let chains = orders(parts.iter().collect()).into_iter().map(|order| {
                let all = order.iter().map(|part| readings(part, longest));
                all.reduce(|one, next| chain(&one, Contiguity::Relaxed, &next, longest)).unwrap()
            });
            chains.flatten().collect()
        }
        Part::Repeat(repeat) => turns(repeat, longest),
    }
}

fn turns(repeat: &Repeat<RuleId>, longest: usize) -> Readings {
    let Repeat { part, min, max, is_optional, is_greedy, between, until } = repeat;
    let turn: Vec<Reading> = readings(part, longest).into_iter().collect();
    let first = turn.iter().filter_map(|reading| Some(reading.items.first()?.rule));
    let guard = |rule| until.map_or(Guard::Close(rule), |until| Guard::CloseUntil(rule, until));
    let is_greedy = *is_greedy && *max != Some(*min);
    let greedy: Guards = if is_greedy { first.map(guard).collect() } else { Guards::new() };
    let turns = [Guard::Reject, Guard::Close].map(|guard| {
        let mut turn = turn.clone();
        for first in turn.iter_mut().filter_map(|reading| reading.items.first_mut()) {
            first.guards.extend(until.map(guard));
        }
        turn.into_iter().collect::<Readings>()
    });
    let mut all = Readings::new();
    let mut taken = BTreeSet::from([Reading::default()]);
    for count in 0..=max.unwrap_or(min + longest as u32 + 1) {
        if count >= *min || count == 0 && *is_optional {
            let is_full = *max == Some(count);
            all.extend(taken.iter().cloned().map(|mut reading| {
                reading.behind.extend(greedy.iter().filter(|_| !is_full));
                reading
            }));
        }
        taken = chain(&taken, *between, &turns[usize::from(count > 0)], longest);
    }
    all
}

/// A test case: a pattern, the records of one key, and the conditions.
struct Case {
    part: Part<RuleId>,
    asks: Vec<Ask>,
    within: Option<i64>,
    after_match: AfterMatch,
    /// Their timestamps and bits.
    records: Vec<(i64, u8)>,
}

/// The records of a match, with the names of their steps.
type Match = Vec<(usize, String)>;
/// The record before which the match is found, whether that record itself completes it, and the time if not.
type When = (usize, bool, i64);

impl Case {
    fn holds(&self, rule: RuleId, record: usize, taken: &Match) -> bool {
        self.asks[usize::from(rule)].holds(self.records[record].1, || taken.len())
    }

    /// Whether a record violates these guards. It can lift some of them permanently.
    fn guards(&self, guards: &mut Guards, record: usize, taken: &Match) -> bool {
        let holds = |rule: &RuleId| self.holds(*rule, record, taken);
        guards.retain(|guard| !matches!(guard, Guard::CloseUntil(_, until) if holds(until)));
        guards.iter().any(|guard| match guard {
            Guard::Close(rule) | Guard::CloseUntil(rule, _) => holds(rule),
            Guard::Reject(_) => false,
        })
    }

    fn extend(&self, reading: &Reading, taken: &mut Match, all: &mut BTreeMap<Match, When>) {
        let first = taken.first().map(|(first, _)| *first);
        let end = first.and_then(|first| Some(self.records[first].0 + self.within?));
        let ends = |record: &usize| end.is_some_and(|end| self.records[*record].0 >= end);
        let from = taken.last().map_or(0, |(last, _)| last + 1);
        let until = (from..self.records.len()).find(ends).unwrap_or(self.records.len());
        let Some(item) = reading.items.get(taken.len()) else {
            let mut behind = reading.behind.clone();
            let mut when = (from - 1, true, 0);
            for record in from..until {
                if behind.is_empty() {
                    break;
                }
                if self.guards(&mut behind, record, taken) {
                    return;
                }
                when.0 = record;
            }
            if !behind.is_empty() {
                let Some(end) = end else { return };
                when = (until, false, end);
            }
            let known = all.entry(taken.clone()).or_insert(when);
            *known = when.min(*known);
            return;
        };
        let mut guards = item.guards.clone();
        for record in from..until {
            if first.is_none() {
                guards.clone_from(&item.guards);
            }
            let is_closed = self.guards(&mut guards, record, taken);
            let mut rejects = item.guards.iter().filter_map(|guard| match guard {
                Guard::Reject(rule) => Some(*rule),
                _ => None,
            });
            let is_taken = !is_closed
                && self.holds(item.rule, record, taken)
                && !rejects.any(|rule| self.holds(rule, record, taken));
            if is_taken {
                taken.push((record, item.name.clone()));
                self.extend(reading, taken, all);
                taken.pop();
            }
            let stays = match item.between {
                Contiguity::Strict => false,
                Contiguity::Relaxed => !is_taken,
                Contiguity::Any => true,
            };
            if first.is_some() && (is_closed || !stays) {
                return;
            }
        }
    }

    /// The expected matches, in order. `None` if the pattern has too many readings.
    fn expected(&self, names: &[String]) -> Option<Vec<String>> {
        let readings = readings(&self.part, self.records.len());
        if readings.len() > READINGS_MAX {
            return None;
        }
        let mut all = BTreeMap::new();
        for reading in readings.iter().filter(|reading| !reading.items.is_empty()) {
            self.extend(reading, &mut Vec::new(), &mut all);
        }
        let name = |name: &String| names.iter().position(|known| known == name);
        let mut all: Vec<(Match, When)> = all.into_iter().collect();
        all.sort_by_cached_key(|(found, when)| {
            let steps = found.iter().map(|(record, step)| (*record, name(step)));
            (*when, found[0].0, usize::MAX - found.len(), steps.collect::<Vec<_>>())
        });
        let mut expected = Vec::new();
        let mut from = 0;
        for (found, _) in &all {
            let (first, last) = (found[0].0, found[found.len() - 1].0);
            if first < from {
                continue;
            }
            let named = |step: &String| {
                let named = found.iter().filter(|(_, name)| name == step);
                named.map(|(record, _)| *record).collect::<Vec<_>>()
            };
            from = match &self.after_match {
                AfterMatch::NoSkip => 0,
                AfterMatch::ToNext => first + 1,
                AfterMatch::PastLast => last + 1,
                AfterMatch::ToFirst(step) => named(step).first().map_or(0, |it| *it).max(first + 1),
                AfterMatch::ToLast(step) => named(step).last().map_or(0, |it| *it).max(first + 1),
            };
            expected.push(shown(found));
        }
        Some(expected)
    }

    fn pattern(&self) -> Pattern<Utf8, Utf8> {
        let mut asks = self.asks.iter().copied().enumerate();
        let rules: Vec<Arc<Rule<Utf8, Utf8>>> = std::iter::from_fn(|| asks.next())
            .map(|(_, ask)| {
                let condition = move |record: super::Candidate<'_, Utf8, Utf8>| {
                    let (_, bits) = record.value.split_once(' ').unwrap();
                    ask.holds(bits.parse().unwrap(), || {
                        record.seen.was_used.set(true);
                        record.seen.chain.newest_first().count()
                    })
                };
                Arc::new(Rule { conditions: vec![Arc::new(condition)], keep: None })
            })
            .collect();
        let part = self.part.clone().map(&mut |rule| rules[usize::from(rule)].clone());
        let pattern = Pattern::new(part, None).after_match(self.after_match.clone()).most(10_000);
        match self.within {
            Some(within) => pattern.within(Duration::from_millis(within as u64)),
            None => pattern,
        }
    }

    /// The matches that the runtime finds, optionally with a failover after each record.
    fn found(&self, is_crashing: bool) -> Vec<String> {
        let t = Topology::new("t");
        t.stream("in", (utf8(), utf8()))
            .pattern(
                "found",
                |_| self.pattern(),
                utf8(),
                |found, out| {
                    let nodes = found.chain.newest_first().map(|(_, node)| {
                        let value = std::str::from_utf8(node.kept.unwrap()).unwrap();
                        let number = value.split_once(' ').unwrap().0;
                        (number.parse().unwrap(), found.names[usize::from(node.name)].clone())
                    });
                    let mut nodes: Match = nodes.collect();
                    nodes.reverse();
                    out.text(&shown(&nodes));
                },
            )
            .to("out");
        let mut driver = TestDriver::new(t.build().unwrap());
        if is_crashing {
            driver = driver.crashing();
        }
        for (number, (at, bits)) in self.records.iter().enumerate() {
            let record = TestRecord::new("k", format!("{number} {bits}")).at(Timestamp(*at));
            driver.send("in", record);
        }
        driver.advance(Duration::from_secs(10));
        let pattern = self.pattern().compile().unwrap();
        let store = driver.rows().open(&store_prefix("found"));
        let rows = driver.rows();
        let key_prefix = partial::key_prefix(store, b"k");
        let head = Head::read(rows, &key_prefix, pattern.fingerprint).unwrap();
        let chains = head.partials.iter().flat_map(|partial| {
            let chain = Chain { rows, key_prefix: &key_prefix, last: partial.last, newest: None };
            chain.newest_first().map(|(node, _)| node)
        });
        let used = chains.collect::<BTreeSet<u64>>();
        let node = [&key_prefix.bytes[..], &[0]].concat();
        let nodes = rows.at(store, &node).count();
        assert_eq!(nodes, used.len(), "nothing is kept that is not used");
        if self.within.is_some() {
            assert_eq!(rows.scan_after(&[1]).count(), 0, "all is over");
        }
        let found = driver.read("out");
        found.iter().map(|record| record.value_text().unwrap().to_owned()).collect()
    }
}

fn shown(found: &Match) -> String {
    let steps: Vec<_> = found.iter().map(|(record, name)| format!("{name}{record}")).collect();
    steps.join(" ")
}

fn random_part(random: &mut ChaCha8Rng, asks: &mut Vec<Ask>, depth: u32) -> Part<RuleId> {
    let mut rule = |random: &mut ChaCha8Rng| {
        let taken = random.random_ratio(1, 8).then(|| random.random_range(0..2));
        asks.push(Ask { bit: 1 << random.random_range(0..3), taken });
        (asks.len() - 1) as RuleId
    };
    let kinds = [Contiguity::Strict, Contiguity::Relaxed, Contiguity::Relaxed, Contiguity::Any];
    let between = kinds[random.random_range(0..4)];
    let choice = if depth == 0 { 0 } else { random.random_range(0..16) };
    match choice {
        0..2 => {
            let rule = rule(random);
            Part::Step(["a", "b", "c", "d"][random.random_range(0..4)].to_owned(), rule)
        }
        2..9 => {
            let first = random_part(random, asks, depth - 1);
            let next = random_part(random, asks, depth - 1);
            Part::Then(Box::new(first), between, Box::new(next))
        }
        9..11 => {
            let forbidden = rule(random);
            let part = random_part(random, asks, depth - 1);
            Part::Without(Box::new(part), "x".to_owned(), forbidden)
        }
        11 => Part::OneOf((0..2).map(|_| random_part(random, asks, depth - 1)).collect()),
        12 => Part::AnyOrder((0..2).map(|_| random_part(random, asks, depth - 1)).collect()),
        _ => {
            let until = random.random_ratio(1, 4).then(|| rule(random));
            let part = random_part(random, asks, depth - 1);
            let min = random.random_range(0..3);
            let max = random.random_ratio(1, 2).then(|| min.max(1) + random.random_range(0..3));
            let (is_optional, is_greedy) = (random.random_ratio(1, 4), random.random_ratio(1, 3));
            Part::Repeat(Box::new(Repeat {
                part,
                min,
                max,
                is_optional,
                is_greedy,
                between,
                until,
            }))
        }
    }
}

#[test]
fn random_patterns_match_their_definition() {
    let (mut cases, mut with_matches) = (0, 0);
    for seed in 0..10_000 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut asks = Vec::new();
        let depth = random.random_range(1..4);
        let part = random_part(&mut random, &mut asks, depth);
        let mut within = random.random_ratio(1, 3).then(|| random.random_range(1..20));
        let automaton = Automaton::new(&part, within.is_some()).or_else(|error| {
            assert_eq!(error, PatternError::NoEnd, "{part}");
            within = Some(random.random_range(1..20));
            Automaton::new(&part, true)
        });
        let names = automaton.unwrap().names;
        let step = names[random.random_range(0..names.len())].clone();
        let rules = [
            AfterMatch::NoSkip,
            AfterMatch::NoSkip,
            AfterMatch::ToNext,
            AfterMatch::PastLast,
            AfterMatch::ToFirst(step.clone()),
            AfterMatch::ToLast(step),
        ];
        let mut at = 0;
        let records = (0..random.random_range(1..9)).map(|_| {
            at += random.random_range(0..5);
            let more = if random.random_ratio(1, 6) { 1 << random.random_range(0..3) } else { 0 };
            (at, 1 << random.random_range(0..4) | more)
        });
        let records = records.collect();
        let after_match = rules[random.random_range(0..rules.len())].clone();
        let case = Case { part, asks, within, after_match, records };
        let Some(expected) = case.expected(&names) else { continue };
        let found = case.found(random.random());
        cases += 1;
        with_matches += u32::from(!expected.is_empty());
        let pattern = case.pattern();
        let asks = &case.asks;
        let records = &case.records;
        assert_eq!(found, expected, "seed {seed}: {pattern} with {asks:?} on {records:?}");
    }
    assert!(cases > 7500 && with_matches > 2000, "{cases} cases, {with_matches} with matches");
}

#[test]
fn long_match_is_removed_in_small_steps() {
    let t = Topology::new("t");
    let on =
        |letter: &'static str| super::step::<Utf8, Utf8>(letter).when(move |it| it.value == letter);
    let pattern = on("a").times(1..).consecutive().next(on("b"));
    t.stream("in", (utf8(), utf8()))
        .pattern("run", |_| pattern, utf8(), |_, out| out.text(""))
        .to("out");
    // A record or a timer that removed all of these keys at once would change more than 32 MiB.
    let (mut driver, key) = (TestDriver::new(t.build().unwrap()), "k".repeat(100_000));
    for value in ["a"; 27].into_iter().chain(["b"]) {
        driver.send("in", TestRecord::new(&key, value));
    }
    assert_eq!((driver.stopped("in", 0).cloned(), driver.read("out").len()), (None, 1));
    assert_eq!(driver.rows().scan_after(&[1]).count(), 0);
}

#[test]
fn changed_pattern_drops_its_partial_matches() {
    let program = |second: &'static str| -> Program {
        let t = Topology::new("t");
        let on = |letter: &'static str| {
            super::step::<Utf8, Utf8>(letter).when(move |record| record.value == letter)
        };
        let pattern = on("a").followed_by(on(second)).within(Duration::from_millis(10));
        t.stream("in", (utf8(), utf8()))
            .pattern("pairs", |_| pattern, utf8(), |_, out| out.text("found"))
            .to("out");
        t.build().unwrap()
    };
    let mut driver = TestDriver::new(program("b"));
    let send = |driver: &mut TestDriver, records: &str| {
        for record in records.split(' ') {
            let (key, value) = record.split_at(1);
            driver.send("in", TestRecord::new(key, value).at(Timestamp(0)));
        }
        driver.read("out").len()
    };
    assert_eq!(send(&mut driver, "ka la"), 0);
    driver.upgrade(program("b")).unwrap();
    assert_eq!(send(&mut driver, "kb ka"), 1, "the same pattern continues");
    driver.upgrade(program("c")).unwrap();
    assert_eq!(send(&mut driver, "kc"), 0);
    assert_eq!(driver.meters()[1].rejects, 1);
    assert_eq!(send(&mut driver, "ka kc"), 1);
    driver.advance(Duration::from_secs(1));
    assert_eq!(driver.rows().scan_after(&[1]).count(), 0, "time removes what no record comes for");
}
