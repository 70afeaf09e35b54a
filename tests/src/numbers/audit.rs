//! Compares the outputs of the counting pipelines with their input. Each count must exist once and in order,
//! and each record must be in the window of its timestamp, or late.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::{Duration, Instant};

use vltava_streams::WINDOW_HEADER;

use super::{COUNTED, LATE, NUMBERS, PER_SECOND, Part, WINDOW_MS};
use crate::harness::{Failed, RawRecord, Tested, load};

/// The value of `num.partitions` that the audits expect.
pub const PARTITIONS: i32 = 3;
/// How long the pipeline may take to count everything.
const DEADLINE: Duration = Duration::from_mins(1);
/// How often to check the counts.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const DIFFERENCES_SHOWN: usize = 20;

/// A record of a producer, without its partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Made {
    pub producer: u32,
    pub number: u64,
    /// Milliseconds since 1970.
    pub timestamp: i64,
}

/// A number of records by their producer and the start of their window.
pub type Windows = BTreeMap<(u32, i64), i64>;

/// Waits until everything produced is counted.
pub fn await_counts(bootstrap: &str) -> Tested {
    let made: i64 = await_equal(|| read_counts(bootstrap))?.values().sum();
    println!("{made} records, each counted once");
    Ok(())
}

/// Waits until all windows are closed, because the inputs are silent, and contain everything produced.
pub fn await_windows(bootstrap: &str) -> Tested {
    let made: i64 = await_equal(|| read_windows(bootstrap))?.values().sum();
    println!("{made} records, each in its window or too late");
    Ok(())
}

/// Waits until the expected numbers equal those that were found, and returns them.
pub(super) fn await_equal<K: Ord + Debug>(
    mut read: impl FnMut() -> Tested<(BTreeMap<K, i64>, BTreeMap<K, i64>)>,
) -> Tested<BTreeMap<K, i64>> {
    let end = Instant::now() + DEADLINE;
    loop {
        let (expected, found) = read()?;
        if expected == found {
            return Ok(expected);
        }
        if Instant::now() >= end {
            let keys: BTreeSet<_> = expected.keys().chain(found.keys()).collect();
            let all = keys.into_iter().map(|key| (key, expected.get(key), found.get(key)));
            let wrong: Vec<_> = all.filter(|(_, expected, found)| expected != found).collect();
            let count = wrong.len();
            let first = &wrong[..wrong.len().min(DIFFERENCES_SHOWN)];
            return Err(Failed::from(format!("{count} differ (key, expected, found): {first:?}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// All records of a partition, from its leader.
pub(super) fn read(bootstrap: &str, topic: &str, partition: i32) -> Tested<Vec<(i64, RawRecord)>> {
    Ok(load::read_from_leader(bootstrap, topic, partition)?.1)
}

fn read_made(bootstrap: &str, topic: &str) -> Tested<Vec<Made>> {
    let mut made = Vec::new();
    for partition in 0..PARTITIONS {
        for (_, record) in read(bootstrap, topic, partition)? {
            let parsed = record.value.as_deref().and_then(load::parse);
            let (producer, number) = parsed.ok_or("a record that nobody made")?;
            made.push(Made { producer, number, timestamp: record.timestamp_delta });
        }
    }
    Ok(made)
}

/// The records that came too late for their window.
pub fn read_late(bootstrap: &str) -> Tested<Vec<Made>> {
    read_made(bootstrap, LATE)
}

/// How many records were produced for each window, and how many of them it has counted or were late. No
/// window may come twice, or have too many.
pub fn read_windows(bootstrap: &str) -> Tested<(Windows, Windows)> {
    let mut made = Windows::new();
    let mut counted = Windows::new();
    for partition in 0..PARTITIONS {
        for (offset, record) in read(bootstrap, PER_SECOND, partition)? {
            let (key, count) = parse_count(record.key.as_deref(), record.value.as_deref())?;
            if counted.insert((key.parse()?, window_start(&record)?), count).is_some() {
                return Err(
                    format!("{PER_SECOND} [{partition}] {offset}: a window comes twice").into()
                );
            }
        }
    }
    for (topic, windows) in [(LATE, &mut counted), (NUMBERS, &mut made)] {
        for Made { producer, timestamp, .. } in read_made(bootstrap, topic)? {
            *windows.entry((producer, timestamp - timestamp % WINDOW_MS)).or_default() += 1;
        }
    }
    match counted.iter().find(|(window, count)| made.get(window).is_none_or(|it| it < count)) {
        Some((window, count)) => {
            Err(format!("the window {window:?} has {count} of {:?}", made.get(window)).into())
        }
        None => Ok((made, counted)),
    }
}

/// The value of a header that must exist.
pub(super) fn header<'r>(record: &'r RawRecord, name: &str) -> Tested<&'r str> {
    let value = record.headers.iter().find(|it| it.0 == name).and_then(|it| it.1.as_deref());
    Ok(std::str::from_utf8(value.ok_or_else(|| format!("a record lacks the header {name}"))?)?)
}

/// The start of the window of a result.
pub(super) fn window_start(record: &RawRecord) -> Tested<i64> {
    Ok(header(record, WINDOW_HEADER)?.split('/').next().unwrap_or_default().parse()?)
}

/// A number of records by key.
pub type Counts = BTreeMap<String, i64>;

/// The number of records per key, and the last count of each, which must have no gaps or repetitions.
pub fn read_counts(bootstrap: &str) -> Tested<(Counts, Counts)> {
    let mut made = Counts::new();
    let mut counted = Counts::new();
    for partition in 0..PARTITIONS {
        for (offset, record) in read(bootstrap, COUNTED, partition)? {
            add_count(&mut counted, record.key.as_deref(), record.value.as_deref()).map_err(
                |failed| {
                    format!(
                        "{COUNTED} [{partition}] {offset}: {}",
                        failed.message().unwrap_or_default()
                    )
                },
            )?;
        }
    }
    for partition in 0..PARTITIONS {
        for (_, record) in read(bootstrap, NUMBERS, partition)? {
            let parsed = record.value.as_deref().and_then(load::parse);
            let (producer, number) = parsed.ok_or("a record that nobody made")?;
            *made.entry(Part { producer, partition, number, part: 0 }.key()).or_default() += 1;
        }
    }
    Ok((made, counted))
}

/// The key and the count of an output record.
pub fn parse_count(key: Option<&[u8]>, value: Option<&[u8]>) -> Tested<(String, i64)> {
    let key = std::str::from_utf8(key.ok_or("a count without a key")?)?;
    let value = value.and_then(|value| value.try_into().ok()).ok_or("a count is eight bytes")?;
    Ok((key.to_owned(), i64::from_be_bytes(value)))
}

/// Adds an output record, which must have the next count of its key.
fn add_count(counted: &mut Counts, key: Option<&[u8]>, value: Option<&[u8]>) -> Tested {
    let (key, count) = parse_count(key, value)?;
    let last = counted.insert(key.clone(), count).unwrap_or_default();
    if count == last + 1 { Ok(()) } else { Err(format!("{key} has {count} after {last}").into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_rejects_a_repeated_or_skipped_count() {
        for (counts, is_right) in [([1_i64, 2, 3], true), ([1, 2, 2], false), ([1, 2, 4], false)] {
            let mut counted = Counts::new();
            let add = |it: &i64| add_count(&mut counted, Some(b"key"), Some(&it.to_be_bytes()));
            assert_eq!(counts.iter().try_for_each(add).is_ok(), is_right, "{counts:?}");
        }
    }
}
