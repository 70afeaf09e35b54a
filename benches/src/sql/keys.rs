//! The table `keys`: a count whose state fits into the memory budget, and one whose state far exceeds it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use vltava_benches::nexmark::Event;
use vltava_kit::Broker;

use super::admin::Admin;
use super::input::Part;
use super::job::{CpuTime, PARTITIONS, await_idle};
use super::print_head;
use super::statement::SETTINGS;
use crate::client::{Client, LASTING};
use crate::compare::contents::read_each;
use crate::error::{BenchError, foreign};
use crate::vltava::{ANY_PORT, launch, serving, stop};

const QUERY: &str = "SELECT id, count(*) AS n FROM events GROUP BY id";
const KEYS: [u64; 2] = [100_000, 20_000_000];
/// All ids have the same number of digits.
const FIRST_ID: u64 = 100_000_000;
/// The records with random keys that are measured, after one record for each key.
const MEASURED_RECORDS: u32 = 6_000_000;
const PART_RECORDS: usize = 250_000;
const BUDGET_MIB: u64 = 256;
const SAMPLE_PERIOD: Duration = Duration::from_millis(50);

/// With another number of `records`, the keys and the budget change in proportion.
pub(super) fn compare(binary: &Path, records: Option<u32>) -> Result<(), BenchError> {
    let records = records.unwrap_or(MEASURED_RECORDS);
    let scaled = |size: u64| (size * u64::from(records)).div_ceil(MEASURED_RECORDS.into());
    let budget_mib = scaled(BUDGET_MIB);
    let memory = format!("peak RssAnon in MiB, with a budget of {budget_mib}");
    print_head(&["keys of a count", "thousand records per CPU second", "ratio", &memory]);
    let mut first_rate = None;
    for keys in KEYS.map(scaled) {
        let (rate, peak) = measure(binary, keys, records, budget_mib)?;
        let ratio = rate / *first_rate.get_or_insert(rate);
        println!("| {keys} | {:.0} | {ratio:.2} | {} |", rate / 1e3, peak >> 20);
    }
    Ok(())
}

/// Returns the records per CPU second, and the peak of the broker's memory.
fn measure(
    binary: &Path,
    keys: u64,
    records: u32,
    budget_mib: u64,
) -> Result<(f64, u64), BenchError> {
    let budget = format!("streams.state.memory.bytes={}", budget_mib << 20);
    let mut broker = launch(serving(binary, &[SETTINGS[0], &budget]).admin(ANY_PORT))?;
    let admin = Admin::of(&broker);
    let mut client = Client::connect(broker.address())?;
    client.create_lasting_topic("events", PARTITIONS)?;
    client.create_topic_with("results", PARTITIONS, 1, &[LASTING, ("vltava.rows", "table")])?;
    admin.create("keys", "results", QUERY)?;
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let random = (0..records).map(|number| hasher.hash_one(number) % keys);
    let (before, filling_peak) = process(&broker, 0..keys)?;
    let (after, peak) = process(&broker, random.clone())?;
    admin.check("keys")?;
    let mut expected = vec![1; keys as usize];
    random.for_each(|key| expected[key as usize] += 1);
    check(&broker, &expected)?;
    stop(&mut broker)?;
    Ok((f64::from(records) / (after - before), peak.max(filling_peak)))
}

/// Writes a record for each key, and waits until the broker is idle. Returns its CPU seconds so far, and the
/// peak of its memory while it was counting.
fn process(
    broker: &Broker,
    keys: impl Iterator<Item = u64> + Send,
) -> Result<(f64, u64), BenchError> {
    let admin = Admin::of(broker);
    let address = broker.address();
    let write = move || {
        let values = keys.map(|key| format!(r#"{{"id":{}}}"#, FIRST_ID + key));
        let events = values.map(|value| Event { topic: "events", key: None, value, time: 1 });
        let mut events = events.peekable();
        let mut client = Client::connect(address)?;
        while events.peek().is_some() {
            Part::new(events.by_ref().take(PART_RECORDS), PARTITIONS).write(&mut client, "")?;
            admin.catch_up("keys", Some(0))?;
        }
        Ok::<_, BenchError>(())
    };
    let mut peak = 0;
    thread::scope(|scope| {
        let writer = scope.spawn(write);
        while !writer.is_finished() {
            peak = peak.max(broker.process()?.own_bytes()?);
            thread::sleep(SAMPLE_PERIOD);
        }
        writer.join().expect("the writer does not panic")
    })?;
    let time = await_idle(|| Ok(CpuTime { total: broker.cpu_time()?, ..CpuTime::default() }))?;
    Ok((time.seconds(), peak))
}

/// Checks the last count of each key.
fn check(broker: &Broker, expected: &[u64]) -> Result<(), BenchError> {
    let mut counts = vec![0; expected.len()];
    let mut wrong = 0;
    read_each(broker.address(), ("results", PARTITIONS), |record| {
        let row: Value =
            serde_json::from_slice(record.value.unwrap_or_default()).unwrap_or_default();
        let key = row["id"].as_u64().and_then(|id| id.checked_sub(FIRST_ID));
        match key.and_then(|key| counts.get_mut(key as usize)).zip(row["n"].as_u64()) {
            Some((count, newest)) => *count = newest,
            None => wrong += 1,
        }
    })?;
    wrong += counts.iter().zip(expected).filter(|(count, expected)| count != expected).count();
    if wrong == 0 { Ok(()) } else { Err(foreign("the counts")(format!("{wrong} are wrong"))) }
}
