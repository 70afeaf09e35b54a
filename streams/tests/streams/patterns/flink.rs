//! Random patterns, and what Flink finds. `Flink.java` has written `flink.txt`, a line for each:
//!
//! ```text
//! pattern | within, or 0 | records | matches
//! match     the record that completes it = the records taken, each with its step
//! pattern   parts, each: gap, a letter or a group in brackets, and perhaps `:` min `-` max and flags
//! gap       > next, ~ followed by, * followed by any
//! flags     s consecutive, n with combinations, g greedy, o optional, u and a letter: until
//! ```

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Chars;

use vltava_protocol::ids::Timestamp;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{AfterMatch, Topology, Utf8, step, utf8};

use super::{Text, ms};

/// Patterns in which Flink finds something else.
const OTHERS: usize = 11;

struct Parser<'a> {
    rest: Peekable<Chars<'a>>,
    steps: usize,
}

impl Parser<'_> {
    fn sequence(&mut self) -> Text {
        let mut all = None;
        while self.rest.next_if(|next| *next != ')').is_some_and(|gap| {
            let part = self.part();
            all = Some(match (all.take(), gap) {
                (None::<Text>, _) => part,
                (Some(before), '>') => before.next(part),
                (Some(before), '~') => before.followed_by(part),
                (Some(before), _) => before.followed_by_any(part),
            });
            self.rest.next_if_eq(&' ').is_some()
        }) {}
        all.expect("a pattern has a part")
    }

    fn part(&mut self) -> Text {
        let mut part = if self.rest.next_if_eq(&'(').is_some() {
            let group = self.sequence();
            assert_eq!(self.rest.next(), Some(')'));
            group
        } else {
            let letter = self.rest.next().unwrap();
            let name = format!("p{}", self.steps);
            self.steps += 1;
            step::<Utf8, Utf8>(&name).when(move |record| record.value.contains(letter))
        };
        if self.rest.next_if_eq(&':').is_none() {
            return part;
        }
        let min = self.rest.next().unwrap().to_digit(10).unwrap();
        assert_eq!(self.rest.next(), Some('-'));
        part = match self.rest.next_if(char::is_ascii_digit) {
            Some(max) => part.times(min..=max.to_digit(10).unwrap()),
            None => part.times(min..),
        };
        while let Some(flag) = self.rest.next_if(|next| !" )".contains(*next)) {
            part = match flag {
                's' => part.consecutive(),
                'n' => part.allow_combinations(),
                'g' => part.greedy(),
                'o' => part.optional(),
                _ => {
                    let until = self.rest.next().unwrap();
                    part.until(move |record| record.value.contains(until))
                }
            };
        }
        part
    }
}

fn find(pattern: &str, within: u64, records: &str) -> BTreeSet<String> {
    let mut parser = Parser { rest: pattern.chars().peekable(), steps: 0 };
    let mut pattern = parser.sequence().after_match(AfterMatch::NoSkip);
    if within > 0 {
        pattern = pattern.within(ms(within));
    }
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .pattern(
            "found",
            |_| pattern,
            utf8(),
            move |found, out| {
                let names = (0..parser.steps).map(|step| format!("p{step}"));
                let taken = names.flat_map(|name| {
                    let taken =
                        found.all(&name).map(|record| format!("{}{name}", record.timestamp));
                    taken.collect::<Vec<_>>()
                });
                let taken: BTreeSet<String> = taken.collect();
                out.text(&taken.into_iter().collect::<Vec<_>>().join(","));
            },
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    let mut all = BTreeSet::new();
    for (at, record) in records.split(' ').enumerate() {
        driver.send("in", TestRecord::new("k", record).at(Timestamp(at as i64)));
        let found = driver.read("out");
        all.extend(found.iter().map(|it| format!("{at}={}", it.value_text().unwrap())));
    }
    all
}

/// All differences are in patterns with groups. Mostly, Flink forgets what may lie between the turns of a
/// loop with which a group begins, or the second step of a group keeps its own gap where the first is
/// left out.
#[test]
fn random_patterns_find_what_flink_finds() {
    let mut others = Vec::new();
    let mut with_matches = 0;
    for line in include_str!("flink.txt").lines() {
        let parts: Vec<&str> = line.split('|').map(str::trim).collect();
        let found = find(parts[0], parts[1].parse().unwrap(), parts[2]);
        let expected: BTreeSet<String> = parts[3].split_whitespace().map(str::to_owned).collect();
        with_matches += usize::from(!expected.is_empty());
        if found != expected {
            others.push(format!("{line}\n    here: {found:?}"));
        }
    }
    assert!(others.iter().all(|line| line.contains('(')), "{}", others.join("\n"));
    assert!(others.len() <= OTHERS && with_matches > 600, "{}", others.join("\n"));
}
