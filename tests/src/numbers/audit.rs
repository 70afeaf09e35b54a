//! Compares the outputs of the counting pipelines with their input. Each count must exist once and in order,
//! and each record must be in one window.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vltava_streams::WINDOW_HEADER;

use super::{COUNTED, LATE, NUMBERS, PER_SECOND, Part};
use crate::harness::{Failed, RawRecord, Tested, load};

/// The value of `num.partitions` that the audits expect.
pub const PARTITIONS: i32 = 3;
/// How long the pipeline may take to count everything.
const DEADLINE: Duration = Duration::from_mins(1);
/// How often to check the counts.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until everything produced is counted.
pub fn await_counts(bootstrap: &str) -> Tested {
    let made = await_all(|| read_counts(bootstrap))?;
    println!("{made} records, each counted once");
    Ok(())
}

/// Waits until all windows are closed, because the inputs are silent, and contain everything produced.
pub fn await_windows(bootstrap: &str) -> Tested {
    let mut late = 0;
    let made = await_all(|| {
        let (made, counted, too_late) = read_windows(bootstrap)?;
        late = too_late;
        Ok((made, counted))
    })?;
    println!("{made} records in windows, {late} of them too late");
    Ok(())
}

/// Waits until the counts match what was produced. Returns the total.
fn await_all(mut read_counts: impl FnMut() -> Tested<(Counts, Counts)>) -> Tested<i64> {
    let end = Instant::now() + DEADLINE;
    loop {
        let (made, counted) = read_counts()?;
        if made == counted {
            return Ok(made.values().sum());
        }
        if Instant::now() >= end {
            return Err(Failed::from(format!("made {made:?}, counted {counted:?}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// All records of a partition, from its leader.
fn read(bootstrap: &str, topic: &str, partition: i32) -> Tested<Vec<(i64, RawRecord)>> {
    Ok(load::read_from_leader(bootstrap, topic, partition)?.1)
}

/// How many records each producer has produced, how many of them are in windows or late, and how many are
/// late.
fn read_windows(bootstrap: &str) -> Tested<(Counts, Counts, i64)> {
    let (mut made, mut counted, mut late) = (Counts::new(), Counts::new(), 0);
    let mut windows = BTreeSet::new();
    let producer = |value: Option<&[u8]>| -> Tested<String> {
        let (producer, _) = value.and_then(load::parse).ok_or("a record that nobody made")?;
        Ok(producer.to_string())
    };
    for partition in 0..PARTITIONS {
        for (offset, record) in read(bootstrap, PER_SECOND, partition)? {
            let key = String::from_utf8(record.key.ok_or("a count without a key")?)?;
            let value = record.value.and_then(|value| value.try_into().ok());
            *counted.entry(key.clone()).or_default() +=
                i64::from_be_bytes(value.ok_or("a count is eight bytes")?);
            let window = record.headers.into_iter().find(|(name, _)| name == WINDOW_HEADER);
            let is_new = windows.insert((key, window));
            assert!(is_new, "{PER_SECOND} [{partition}] {offset}: a window comes twice");
        }
        for (_, record) in read(bootstrap, LATE, partition)? {
            *counted.entry(producer(record.value.as_deref())?).or_default() += 1;
            late += 1;
        }
        for (_, record) in read(bootstrap, NUMBERS, partition)? {
            *made.entry(producer(record.value.as_deref())?).or_default() += 1;
        }
    }
    Ok((made, counted, late))
}

/// A number of records by key.
pub type Counts = BTreeMap<String, i64>;

/// The number of records per key, and the last count of each, which must have no gaps or repetitions.
pub fn read_counts(bootstrap: &str) -> Tested<(Counts, Counts)> {
    let (mut made, mut counted) = (Counts::new(), Counts::new());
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
