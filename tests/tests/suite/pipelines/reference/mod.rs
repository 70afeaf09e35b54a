//! Sends the same random records through the test driver of Kafka Streams and through ours. Both must emit
//! the same records with the same timestamps, except for the deliberate differences.

mod differences;
mod topologies;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use differences::Differences;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use topologies::NAMES;
use vltava_protocol::ids::Timestamp;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_tests::harness::{self, Failed, Tested, paths, process, toolchain};

/// The number of histories per topology.
const HISTORIES: usize = 25;
const DEADLINE: Duration = Duration::from_mins(5);

/// An input record.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Sent {
    topic: &'static str,
    at: i64,
    key: Option<&'static str>,
    /// All values are distinct.
    value: Option<String>,
    /// This record advances time.
    is_newest: bool,
}

/// An output record: its key, with the window if there is one, its timestamp and its value.
type Made = (String, i64, String);

/// The number of output records. Or the number of the input records before a difference, and a description.
type Compared = Result<usize, (usize, String)>;

pub(crate) fn results_are_those_of_the_reference() -> Tested {
    let java = toolchain::java()?;
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let names = NAMES.iter().flat_map(|name| std::iter::repeat_n(*name, HISTORIES));
    let histories: Vec<_> = names.map(|name| (name, records(name, &mut random))).collect();
    let mut input = String::new();
    for (name, records) in &histories {
        writeln!(input, "topology {name}")?;
        for Sent { topic, at, key, value, is_newest } in records {
            // In Kafka Streams, only records advance time, and in a join only on their own side.
            for topic in clocks(name, *is_newest) {
                writeln!(input, "{topic} {at} clock x")?;
            }
            let (key, value) = (key.unwrap_or("-"), value.as_deref().unwrap_or("-"));
            writeln!(input, "{topic} {at} {key} {value}")?;
        }
    }
    let scratch = paths::fresh("reference")?;
    let mut command = java.command("StreamsReference");
    command.current_dir(scratch.path());
    let theirs = process::succeed(&mut command, input.as_bytes(), DEADLINE)?.stdout;
    let mut theirs = theirs.split(".\n");
    let mut count = 0;
    let mut shortest = BTreeMap::<_, (usize, String)>::new();
    for (name, records) in &histories {
        let made = records.iter().map(|record| {
            let answers = theirs.by_ref().take(1 + clocks(name, record.is_newest).len());
            answers.flat_map(str::lines).filter_map(made).collect()
        });
        match compare(name, records, made.collect())? {
            Ok(made) => count += made,
            Err(difference) => {
                let known = shortest.entry(name).or_insert_with(|| difference.clone());
                *known = difference.min(known.clone());
            }
        }
    }
    println!("{count} records of {} histories are those of Kafka Streams", histories.len());
    if shortest.is_empty() {
        return Ok(());
    }
    let shortest: Vec<_> = shortest.into_values().map(|(_, difference)| difference).collect();
    Err(Failed::from(shortest.join("\n")))
}

/// The topics that get an extra record in Kafka Streams, only to advance time.
fn clocks(name: &str, is_newest: bool) -> &'static [&'static str] {
    match (is_newest, name.ends_with("join_within")) {
        (false, _) => &[],
        (true, false) => &["in"],
        (true, true) => &["in", "other"],
    }
}

/// Parses a line from the Java program, unless it belongs to an extra record.
fn made(line: &str) -> Option<Made> {
    let (key, rest) = line.split_once(" @")?;
    let (at, value) = rest.split_once(' ')?;
    (!key.starts_with("clock")).then(|| (key.into(), at.parse().unwrap_or(-1), value.into()))
}

fn compare(name: &str, records: &[Sent], theirs: Vec<Vec<Made>>) -> Tested<Compared> {
    let mut driver = TestDriver::new(topologies::topology(name).build()?);
    let mut differences = Differences::new(name, &theirs);
    let mut count = 0;
    for (at, (record, theirs)) in records.iter().zip(theirs).enumerate() {
        let (key, value) = (record.key.map(Into::into), record.value.clone().map(Into::into));
        let sent = TestRecord { key, value, ..TestRecord::default() };
        driver.send(record.topic, sent.at(Timestamp(record.at)));
        let mut ours: Vec<_> = driver.read("out").iter().map(shown).collect();
        let has_failed = !driver.read("failed").is_empty();
        let mut expected = differences.expected(record, theirs);
        ours.sort();
        expected.sort();
        if ours != expected || has_failed != differences.fails(record) {
            let mut difference = format!("{name}: ");
            for Sent { topic, at, key, value, .. } in &records[..=at] {
                let (key, value) = (key.unwrap_or("-"), value.as_deref().unwrap_or("-"));
                write!(difference, "{topic}@{at} {key}={value} ")?;
            }
            let failed = if has_failed { " and fails" } else { "" };
            writeln!(difference, "\nmakes {ours:?}{failed}\nin Kafka Streams {expected:?}")?;
            return Ok(Err((at, difference)));
        }
        if differences.go_apart {
            break;
        }
        count += ours.len();
    }
    Ok(Ok(count))
}

/// Random records with few keys: some out of order, some with equal timestamps, some with a null.
fn records(name: &str, random: &mut ChaCha8Rng) -> Vec<Sent> {
    let has_other = name.contains("join") || matches!(name, "cogroup" | "merge");
    let span = [1, 5, 20][random.random_range(0..3)];
    let count = random.random_range(2..40);
    let (mut at, mut newest) = (1000, 0);
    let record = |number| {
        at += random.random_range(0..=span);
        let is_other = has_other && random.random_ratio(2, 5);
        let key = ["a", "b"][usize::from(random.random_ratio(1, 4))];
        let names = ["a", "b", "x"][random.random_range(0..3)];
        let has_value = !random.random_ratio(1, if is_other { 4 } else { 10 });
        let mut time = at - random.random_range(0..=2 * span);
        match name {
            // Later records could be sessions of their own: see `Differences`.
            "closed_sessions" => time = time.max(newest - topologies::LATE.as_millis() as i64),
            // In Kafka Streams, a row that is deleted at the same timestamp at which it was set may reappear.
            "join_versioned" | "left_join_versioned" => time = time / 2 * 2 + i64::from(has_value),
            _ => {}
        }
        let is_newest = time > newest;
        newest = newest.max(time);
        Sent {
            topic: ["in", "other"][usize::from(is_other)],
            at: time,
            key: (!random.random_ratio(1, 20)).then_some(key),
            value: has_value.then(|| format!("{names}{number},")),
            is_newest,
        }
    };
    // The last record ends the time of everything that is still waiting.
    let value = Some(format!("a{count},"));
    let last = Sent { topic: "in", at: 10_000, key: Some("a"), value, is_newest: true };
    (0..count).map(record).chain([last]).collect()
}

fn shown(record: &TestRecord) -> Made {
    let window = record.header_text(vltava_streams::WINDOW_HEADER);
    let window = window.map_or_default(|window| format!(" {window}"));
    let (key, value) = (record.key_text().unwrap_or("-"), record.value_text().unwrap_or("-"));
    (format!("{key}{window}"), record.timestamp.unwrap_or(Timestamp::NONE).0, value.to_owned())
}
