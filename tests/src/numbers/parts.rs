//! A filter and a join, whose outputs are [`Part`]s, and the plain loops that they must equal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vltava_streams::{Topology, raw, utf8, within};

use super::audit::{PARTITIONS, await_equal, read};
use super::{NUMBERS, Part};
use crate::harness::{Tested, load};

/// The topology that filters, and its output topic.
pub const FILTER: &str = "filter";
pub const EVEN: &str = "numbers.even";

/// The topology that joins, its second input topic, and its output topic.
pub const JOIN: &str = "join";
pub const OTHERS: &str = "numbers.others";
pub const PAIRS: &str = "numbers.pairs";

const JOIN_WINDOW: Duration = Duration::from_mins(1);
/// Longer than a producer may retry.
const JOIN_GRACE: Duration = Duration::from_mins(3);

/// The records of an input topic, with their timestamps.
type Input = BTreeMap<Part, i64>;

/// Keeps the records with even numbers. It has no state.
pub fn filter() -> Topology {
    let t = Topology::new(FILTER);
    t.stream(NUMBERS, (raw(), utf8()))
        .filter(|r| part(r.value, 0).number.is_multiple_of(2))
        .map((utf8(), utf8()), |r, key, value| {
            let part = part(r.value, r.source().partition.0);
            key.text(&part.key());
            value.text(&part.to_string());
        })
        .to(EVEN);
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

fn part(value: &str, partition: i32) -> Part {
    let (producer, number) = load::parse(value.as_bytes()).expect("producers write nothing else");
    Part { producer, partition, number, part: 0 }
}

/// Checks that the outputs so far are right, and that none is repeated.
pub fn audit(bootstrap: &str) -> Tested {
    [EVEN, PAIRS].into_iter().try_for_each(|topic| compare(bootstrap, topic).map(drop))
}

/// Waits until an output topic is complete, and returns its number of records. The inputs must have ended.
pub fn await_complete(bootstrap: &str, topic: &str) -> Tested<usize> {
    Ok(await_equal(|| compare(bootstrap, topic))?.len())
}

/// The outputs that the inputs so far must give, and those that exist.
fn compare(bootstrap: &str, topic: &str) -> Tested<(BTreeMap<Part, i64>, BTreeMap<Part, i64>)> {
    // The outputs first, so that all their inputs are seen.
    let mut outputs = Vec::new();
    for partition in 0..PARTITIONS {
        for (_, record) in read(bootstrap, topic, partition)? {
            outputs.push(record.value.as_deref().and_then(Part::parse).ok_or("not a part")?);
        }
    }
    let numbers = read_input(bootstrap, NUMBERS)?;
    let expected = if topic == EVEN {
        numbers.into_keys().filter(|part| part.number.is_multiple_of(2)).collect()
    } else {
        pairs(&numbers, &read_input(bootstrap, OTHERS)?)
    };
    check(&expected, &outputs).map_err(|problem| format!("{topic}: {problem}"))?;
    let once = |part| (part, 1);
    Ok((expected.into_iter().map(once).collect(), outputs.into_iter().map(once).collect()))
}

fn read_input(bootstrap: &str, topic: &str) -> Tested<Input> {
    let mut input = Input::new();
    for partition in 0..PARTITIONS {
        for (_, record) in read(bootstrap, topic, partition)? {
            let value = String::from_utf8(record.value.unwrap_or_default())?;
            input.insert(part(&value, partition), record.timestamp_delta);
        }
    }
    Ok(input)
}

fn pairs(left: &Input, right: &Input) -> BTreeSet<Part> {
    let is_near = |a: i64, b: i64| u128::from(a.abs_diff(b)) <= JOIN_WINDOW.as_millis();
    let met = left.iter().filter(|(part, at)| right.get(part).is_some_and(|it| is_near(**at, *it)));
    met.map(|(part, _)| *part).collect()
}

fn check(expected: &BTreeSet<Part>, outputs: &[Part]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    outputs.iter().try_for_each(|part| match (expected.contains(part), seen.insert(part)) {
        (false, _) => Err(format!("{part:?} has no input")),
        (_, false) => Err(format!("{part:?} comes twice")),
        (true, true) => Ok(()),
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
        for (outputs, is_right) in
            [(&[1][..], true), (&[1, 1], false), (&[2], false), (&[3], false)]
        {
            let outputs: Vec<_> = outputs.iter().copied().map(part).collect();
            assert_eq!(check(&expected, &outputs).is_ok(), is_right, "{outputs:?}");
        }
    }
}
