//! A program in event time, and its results by a plain loop. Its records are from 2013, and out of order.
//! Neither the faults nor the clocks of the nodes may change which of them are late, or which windows close.

use std::collections::BTreeMap;
use std::time::Duration;

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::partitioner::partition_of_key;

use super::checker::Plain;
use super::programs::{Found, Program};
use super::{program_of, run};
use crate::bugs::{Bug, plant};
use crate::task::chain::Root;
use crate::{Buffer, Combiner, Partial, Stream, Utf8, int64, tumbling, utf8};

const HOUR_MS: i64 = 3_600_000;
/// 2013-03-09T00:00:00Z.
const FIRST_MS: i64 = 1_362_787_200_000;
const DISORDER_MS: i64 = 2 * HOUR_MS;
const WINDOW_MS: i64 = 6 * HOUR_MS;

/// The number that the producer has given a record.
fn number_of(value: &str) -> i64 {
    value.split(':').next().and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Records are 20 minutes apart, and each is up to five hours behind.
fn time_of(value: &str) -> i64 {
    let number = number_of(value);
    FIRST_MS + (number - number.pow(3) % 17) * HOUR_MS / 3
}

/// Adds up the counts of one step that are in the same window.
#[derive(Clone)]
struct Counts;

impl Combiner for Counts {
    fn class(&self, timestamp: Timestamp, _: &[u8], class: &mut Vec<u8>) -> bool {
        class.extend_from_slice(&(timestamp.0 / WINDOW_MS).to_le_bytes());
        true
    }

    /// A state has a byte for each record, and is full at three.
    fn add(&self, _: &[u8], state: &mut Partial<'_>) -> bool {
        let has_room = state.len() < 3;
        if has_room {
            state.push(&[1]);
        }
        has_room
    }

    fn write(&mut self, _: &[u8], state: &[u8], out: &mut Buffer) {
        out.int64(state.len() as i64);
    }
}

/// Counts by another key and window. Late records go to `news`.
pub(super) fn count(records: Stream<Root<Utf8, Utf8>>) {
    let millis = |ms: i64| Duration::from_millis(ms.unsigned_abs());
    records
        .timed("events", millis(DISORDER_MS), |record| Ok(Timestamp(time_of(record.value))))
        .rejects_to("news")
        .flat_map((utf8(), int64()), |record, out| {
            let key = (number_of(record.value) % 5).to_string();
            out.emit(Some(key.as_bytes()), Some(&1_i64.to_be_bytes()[..]));
        })
        .combine(Counts)
        .repartition("by-number")
        .window(tumbling(millis(WINDOW_MS)))
        .aggregate("windows", int64(), |sum, it, out| out.int64(sum.unwrap_or(0) + it.value))
        .map_values(utf8(), |it, out| out.text(&it.value.to_string()))
        .to("out");
}

/// Returns what is wrong or missing, if anything.
pub(super) fn check(found: &Found) -> Result<(), String> {
    let mut clocks = vec![i64::MIN; found.partitions as usize];
    let mut late = Vec::new();
    let mut windows = BTreeMap::new();
    for record in &found.inputs[0] {
        let partition = partition_of_key(record.key.as_bytes(), found.partitions);
        let clock = &mut clocks[partition.0 as usize];
        let time = time_of(&record.value);
        if time < *clock {
            late.push(record.number());
            continue;
        }
        *clock = (*clock).max(time - DISORDER_MS);
        let last = (time / WINDOW_MS + 1) * WINDOW_MS - 1;
        *windows.entry(((number_of(&record.value) % 5).to_string(), last)).or_insert(0) += 1;
    }
    let slowest = clocks.into_iter().min().unwrap_or(i64::MIN);
    let closed = windows.into_iter().filter(|((_, last), _)| *last < slowest);
    let closed = closed.map(|((key, last), count)| (key, last, count.to_string())).collect();
    let emitted = found.outputs.iter().map(|it| (it.key.clone(), it.time.0, it.value.clone()));
    compare("late records", found.news.iter().map(Plain::number).collect(), late)?;
    compare("windows", emitted.collect(), closed)
}

fn compare<T: Ord + std::fmt::Debug>(
    what: &str,
    mut found: Vec<T>,
    mut expected: Vec<T>,
) -> Result<(), String> {
    found.sort_unstable();
    expected.sort_unstable();
    if found == expected {
        return Ok(());
    }
    let first = found.iter().zip(&expected).find(|(found, expected)| found != expected);
    Err(format!("{} {what} instead of {}; they differ at {first:?}", found.len(), expected.len()))
}

/// Only few seeds run this program, so it has its own.
#[test]
fn event_time_does_not_depend_on_faults() {
    let is_timed = |seed: &u64| program_of(*seed) == Program::Timed;
    let seeds = |count| (0..u64::MAX).filter(is_timed).take(count);
    for seed in seeds(5) {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
    for bug in [Bug::IdleTaskReleasesEventTime, Bug::ClocksNotRestored, Bug::WatermarkBeforeFlush] {
        plant(Some(bug));
        let caught = seeds(100).find_map(|seed| Some((seed, run(seed).err()?)));
        plant(None);
        println!("{bug:?}: {caught:?}");
        assert!(caught.is_some(), "{bug:?} is not caught");
    }
}
