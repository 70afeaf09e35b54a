//! A pipeline in event time, and the plain loop that it must equal: each record is in its window, or is
//! rejected as late or unreadable. Failures and the speed of tasks must have no effect on which.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use vltava_protocol::ids::Timestamp;
use vltava_streams::{ORIGIN_HEADER, REASON_HEADER, Reject, Topology, int64, raw, tumbling, utf8};

use super::audit::{PARTITIONS, await_equal, header, parse_count, read, window_start};
use super::parts::{part, read_input};
use super::{NUMBERS, Part, REASON, WINDOW_MS, is_rejected};
use crate::harness::Tested;

/// The topology, its table, and its topics for windows and for rejected records.
pub const EVENT_TIME: &str = "event-time";
pub const WEIGHTS: &str = "numbers.weights";
pub const SUMS: &str = "numbers.sums";
const REJECTED: &str = "numbers.rejected";

/// The keys of the table and of the windows are the numbers below this.
pub const KEYS: u32 = 4;

const DISORDER_MS: i64 = 2_000;
/// All event times are this long ago. So the wall clock would close all windows at once, and the rows of the
/// table are found only because it is read first.
const AGE_MS: i64 = 3_600_000;
/// How much older a record is, by its number: within the disorder, at its limit, and beyond it.
const DELAYS_MS: [i64; 7] = [0, 700, 0, DISORDER_MS, 300, 5_000, 0];

/// What the pipeline writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Output {
    Window { key: u32, start: i64 },
    Late(Part),
    Unreadable(Part),
}

/// The sum of each window, and 1 for each rejected record.
type Outputs = BTreeMap<Output, i64>;

/// Sums the weighted numbers per key and second of event time.
pub fn topology() -> Topology {
    let t = Topology::new(EVENT_TIME);
    let weights = t.table(WEIGHTS, (utf8(), utf8())).read_first();
    let millis = |ms: i64| Duration::from_millis(ms.unsigned_abs());
    t.stream(NUMBERS, (raw(), utf8()))
        .timed("time", millis(DISORDER_MS), |r| {
            let time = time_of(part(r.value, 0).number, r.timestamp().0);
            time.map(Timestamp).ok_or_else(|| Reject::new(REASON))
        })
        .rejects_to(REJECTED)
        .group_by("by-key", utf8(), |r, key| key.text(&key_of(part(r.value, 0).number).to_string()))
        .join(&weights, int64(), |r, weight, out| {
            out.int64(weighted(part(r.value, 0).number, weight.parse().expect("it is a weight")));
        })
        .window(tumbling(millis(WINDOW_MS)))
        .aggregate("sums", int64(), |sum, r, out| out.int64(sum.unwrap_or(0) + r.value))
        .to(SUMS);
    t
}

/// The rows of the table, as lines with a comma after the key. They must be written before the first record.
pub fn rows() -> String {
    (0..KEYS).fold(String::new(), |mut rows, key| {
        writeln!(rows, "{key},{}", weight_of(key)).expect("a string takes everything");
        rows
    })
}

/// The event time of the record with this number and this timestamp in the log, unless it is unreadable.
fn time_of(number: u64, timestamp: i64) -> Option<i64> {
    let delay_ms = DELAYS_MS[number as usize % DELAYS_MS.len()];
    (!is_rejected(number)).then_some(timestamp - AGE_MS - delay_ms)
}

fn key_of(number: u64) -> u32 {
    (number % u64::from(KEYS)) as u32
}

fn weight_of(key: u32) -> i64 {
    i64::from(key) + 2
}

/// What a record adds to its window. It is never 0.
fn weighted(number: u64, weight: i64) -> i64 {
    (number as i64 + 1) * weight
}

/// Checks that the outputs so far are right and final, and that none is repeated.
pub fn audit(bootstrap: &str) -> Tested {
    compare(bootstrap).map(drop)
}

/// Waits until all outputs exist, and says how many there are. The pipeline must have been finished.
pub fn await_complete(bootstrap: &str) -> Tested<String> {
    let outputs = await_equal(|| compare(bootstrap))?;
    let windows = outputs.keys().filter(|it| matches!(it, Output::Window { .. })).count();
    let late = outputs.keys().filter(|it| matches!(it, Output::Late(_))).count();
    Ok(format!("{windows} windows, {late} late, {} unreadable", outputs.len() - windows - late))
}

/// The outputs that the input so far must give, and those that exist.
fn compare(bootstrap: &str) -> Tested<(Outputs, Outputs)> {
    // The outputs first, so that all their inputs are seen.
    let mut found = Vec::new();
    for partition in 0..PARTITIONS {
        for (_, record) in read(bootstrap, SUMS, partition)? {
            let (key, sum) = parse_count(record.key.as_deref(), record.value.as_deref())?;
            found.push((Output::Window { key: key.parse()?, start: window_start(&record)? }, sum));
        }
        for (_, record) in read(bootstrap, REJECTED, partition)? {
            let source = header(&record, ORIGIN_HEADER)?.split('/').nth(1).unwrap_or_default();
            let value = std::str::from_utf8(record.value.as_deref().unwrap_or_default())?;
            let part = part(value, source.parse()?);
            let reason = header(&record, REASON_HEADER)?;
            found.push((rejected(part, reason), 1));
        }
    }
    let expected = plain_loop(&read_input(bootstrap, NUMBERS, PARTITIONS)?);
    let found = check(&expected, &found).map_err(|problem| format!("{EVENT_TIME}: {problem}"))?;
    Ok((expected, found))
}

fn rejected(part: Part, reason: &str) -> Output {
    if reason == REASON { Output::Unreadable(part) } else { Output::Late(part) }
}

/// The outputs for records with their timestamps, in the order of each partition.
fn plain_loop(input: &[(Part, i64)]) -> Outputs {
    let mut outputs = Outputs::new();
    let mut newest = BTreeMap::new();
    for &(part, timestamp) in input {
        let Some(time) = time_of(part.number, timestamp) else {
            outputs.insert(Output::Unreadable(part), 1);
            continue;
        };
        let newest = newest.entry(part.partition).or_insert(time);
        if time < *newest - DISORDER_MS {
            outputs.insert(Output::Late(part), 1);
            continue;
        }
        *newest = time.max(*newest);
        let key = key_of(part.number);
        let window = Output::Window { key, start: time - time % WINDOW_MS };
        *outputs.entry(window).or_default() += weighted(part.number, weight_of(key));
    }
    outputs
}

/// A window that has closed gets no more records, so each output must already have its final value.
fn check(expected: &Outputs, found: &[(Output, i64)]) -> Result<Outputs, String> {
    let mut seen = Outputs::new();
    for (output, value) in found {
        let right = expected.get(output);
        if right != Some(value) {
            return Err(format!("{output:?} is {value}, but the loop has {right:?}"));
        }
        if seen.insert(*output, *value).is_some() {
            return Err(format!("{output:?} comes twice"));
        }
    }
    Ok(seen)
}

#[cfg(test)]
mod tests {
    use vltava_streams::WINDOW_HEADER;
    use vltava_streams::testing::{TestDriver, TestRecord};

    use super::*;

    #[test]
    fn topology_equals_the_loop_and_the_audit_rejects_any_difference() {
        let mut driver = TestDriver::new(topology().build().unwrap());
        let begin = 2 * AGE_MS;
        for (key, weight) in rows().lines().filter_map(|row| row.split_once(',')) {
            driver.send(WEIGHTS, TestRecord::new(key, weight).at(Timestamp(begin)));
        }
        // As a producer writes them: four at a time.
        let record = |number: u64| {
            (Part { producer: 0, partition: 0, number, part: 0 }, begin + number as i64 / 4 * 1_500)
        };
        let input: Vec<_> = (0..100).map(record).collect();
        for (part, timestamp) in &input {
            let record = TestRecord::new("0", format!("0 {}", part.number));
            driver.send(NUMBERS, record.at(Timestamp(*timestamp)));
        }
        driver.finish(Timestamp(begin));

        let mut found = Vec::new();
        for record in driver.read(SUMS) {
            let (key, sum) = parse_count(record.key.as_deref(), record.value.as_deref()).unwrap();
            let (start, _) = record.header_text(WINDOW_HEADER).unwrap().split_once('/').unwrap();
            found.push((
                Output::Window { key: key.parse().unwrap(), start: start.parse().unwrap() },
                sum,
            ));
        }
        for record in driver.read(REJECTED) {
            let reason = record.header_text(REASON_HEADER).unwrap();
            found.push((rejected(part(record.value_text().unwrap(), 0), reason), 1));
        }
        let expected = plain_loop(&input);
        assert_eq!(check(&expected, &found).as_ref(), Ok(&expected));
        assert!(expected.contains_key(&Output::Late(input[5].0)));

        let (window, sum) = found[0];
        for wrong in
            [&[(window, sum - 1)][..], &[(window, sum); 2], &[(Output::Late(input[0].0), 1)]]
        {
            assert!(check(&expected, wrong).is_err(), "{wrong:?}");
        }
    }
}
