//! Two filters and a join, whose outputs are [`Part`]s, and the plain loops that they must equal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vltava_streams::{Topology, raw, utf8, within};

use super::audit::{PARTITIONS, await_equal, read};
use super::{NUMBERS, Part};
use crate::harness::{Tested, load};

/// The input topic of the filters. They have no state, so it may get more partitions.
pub const GROWING: &str = "numbers.growing";

/// The topology that filters exactly once, and its output topic.
pub const FILTER: &str = "filter";
pub const EVEN: &str = "numbers.even";

/// The topology that filters at least once, and its output topic.
pub const AT_LEAST_ONCE: &str = "filter-at-least-once";
pub const EVEN_AT_LEAST_ONCE: &str = "numbers.even-at-least-once";

/// The topology that joins, its second input topic, and its output topic.
pub const JOIN: &str = "join";
pub const OTHERS: &str = "numbers.others";
pub const PAIRS: &str = "numbers.pairs";

const JOIN_WINDOW: Duration = Duration::from_mins(1);
/// Longer than a producer may retry.
const JOIN_GRACE: Duration = Duration::from_mins(3);

/// The records of an input topic, with their timestamps.
type Input = BTreeMap<Part, i64>;
/// Distinct outputs, each with the count 1.
type Outputs = BTreeMap<Part, i64>;

/// Keeps the records with even numbers. It has no state.
pub fn filter() -> Topology {
    keep_even(Topology::new(FILTER), EVEN)
}

/// The same without a changelog.
pub fn filter_at_least_once() -> Topology {
    keep_even(Topology::new(AT_LEAST_ONCE).at_least_once(), EVEN_AT_LEAST_ONCE)
}

fn keep_even(t: Topology, output: &str) -> Topology {
    t.stream(GROWING, (raw(), utf8()))
        .filter(|r| part(r.value, 0).number.is_multiple_of(2))
        .map((utf8(), utf8()), |r, key, value| {
            let part = part(r.value, r.source().partition.0);
            key.text(&part.key());
            value.text(&part.to_string());
        })
        .to(output);
    t
}

/// Joins the records of two topics that have the same producer, partition and number.
pub fn join() -> Topology {
    let t = Topology::new(JOIN);
    let by_part = |topic| {
        t.stream(topic, (raw(), utf8())).map((utf8(), utf8()), |r, key, value| {
            let part = part(r.value, r.source().partition.0).to_string();
            key.text(&part);
            value.text(&part);
        })
    };
    let window = within(JOIN_WINDOW).grace(JOIN_GRACE);
    by_part(NUMBERS)
        .join_within("met", by_part(OTHERS), window, utf8(), |_, _, other, out| {
            out.text(other);
        })
        .to(PAIRS);
    t
}

/// The record of a producer with this value.
pub(super) fn part(value: &str, partition: i32) -> Part {
    let (producer, number) = load::parse(value.as_bytes()).expect("producers write nothing else");
    Part { producer, partition, number, part: 0 }
}

/// Checks that the outputs so far are right, and that only those of [`AT_LEAST_ONCE`] are repeated. `growing`
/// is the number of partitions of [`GROWING`].
pub fn audit(bootstrap: &str, growing: i32) -> Tested {
    let mut topics = [EVEN, EVEN_AT_LEAST_ONCE, PAIRS].into_iter();
    topics.try_for_each(|topic| compare(bootstrap, topic, growing).map(drop))
}

/// Waits until an output topic is complete, and returns its number of distinct records. The inputs must have
/// ended.
pub fn await_complete(bootstrap: &str, topic: &str, growing: i32) -> Tested<usize> {
    Ok(await_equal(|| compare(bootstrap, topic, growing))?.len())
}

/// The outputs that the inputs so far must give, and those that exist.
fn compare(bootstrap: &str, topic: &str, growing: i32) -> Tested<(Outputs, Outputs)> {
    // The outputs first, so that all their inputs are seen.
    let mut outputs = Vec::new();
    for partition in 0..PARTITIONS {
        for (_, record) in read(bootstrap, topic, partition)? {
            outputs.push(record.value.as_deref().and_then(Part::parse).ok_or("not a part")?);
        }
    }
    let input = |topic, partitions| read_input(bootstrap, topic, partitions).map(Input::from_iter);
    let expected = if topic == PAIRS {
        pairs(&input(NUMBERS, PARTITIONS)?, &input(OTHERS, PARTITIONS)?)
    } else {
        input(GROWING, growing)?.into_keys().filter(|part| part.number.is_multiple_of(2)).collect()
    };
    check(&expected, &outputs, topic == EVEN_AT_LEAST_ONCE)
        .map_err(|problem| format!("{topic}: {problem}"))?;
    let once = |part| (part, 1);
    Ok((expected.into_iter().map(once).collect(), outputs.into_iter().map(once).collect()))
}

/// The records of an input topic with their timestamps, in the order of each partition.
pub(super) fn read_input(
    bootstrap: &str,
    topic: &str,
    partitions: i32,
) -> Tested<Vec<(Part, i64)>> {
    let mut input = Vec::new();
    for partition in 0..partitions {
        for (_, record) in read(bootstrap, topic, partition)? {
            let value = String::from_utf8(record.value.unwrap_or_default())?;
            input.push((part(&value, partition), record.timestamp_delta));
        }
    }
    Ok(input)
}

fn pairs(left: &Input, right: &Input) -> BTreeSet<Part> {
    let is_near = |a: i64, b: i64| u128::from(a.abs_diff(b)) <= JOIN_WINDOW.as_millis();
    let met = left.iter().filter(|(part, at)| right.get(part).is_some_and(|it| is_near(**at, *it)));
    met.map(|(part, _)| *part).collect()
}

fn check(expected: &BTreeSet<Part>, outputs: &[Part], may_repeat: bool) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    outputs.iter().try_for_each(|part| {
        match (expected.contains(part), seen.insert(part) || may_repeat) {
            (false, _) => Err(format!("{part:?} has no input")),
            (_, false) => Err(format!("{part:?} comes twice")),
            (true, true) => Ok(()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_rejects_a_pair_that_is_repeated_or_has_no_match() {
        let part = |number| Part { producer: 0, partition: 0, number, part: 0 };
        let left = [(part(1), 0), (part(2), 0), (part(3), 0)].into();
        let expected = pairs(&left, &[(part(1), 60_000), (part(2), 60_001)].into());
        for (outputs, may_repeat, is_right) in [
            (&[1][..], false, true),
            (&[1, 1], false, false),
            (&[1, 1], true, true),
            (&[2], false, false),
            (&[3], true, false),
        ] {
            let outputs: Vec<_> = outputs.iter().copied().map(part).collect();
            assert_eq!(check(&expected, &outputs, may_repeat).is_ok(), is_right, "{outputs:?}");
        }
    }
}
