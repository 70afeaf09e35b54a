//! Random histories of three tables and a stream. A history stays valid if events are removed from it.

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

pub(super) const STREAM: &str = "events";
pub(super) const TOPICS: [&str; 4] = ["declared", "marked", "plain", STREAM];
/// A text in the place of a number or of a whole record.
pub(super) const INVALID: &str = "invalid";

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A topic, a key and a value. The pipeline does not see the record before its next steps.
    Write(&'static str, String, Option<String>),
    /// The same in any partition, with a timestamp that is this many milliseconds old.
    WriteLate(&'static str, String, Option<String>, usize, i64),
    /// The pipeline takes this many steps, in each of which some deliveries are delayed.
    Steps(u32),
    FailOver,
    /// Half a minute passes.
    Wait,
    /// Compaction removes tombstones, which the pipeline may not have read.
    Compact(&'static str),
    AddPartition(&'static str),
    /// The new topic has this many partitions.
    Recreate(&'static str, usize),
    /// The pipeline reads all its input, and is compared.
    Check,
}

/// A history of these topics. All invalid rows are repaired before its last check.
pub(super) fn generate(random: &mut ChaCha8Rng, topics: &[&'static str]) -> Vec<Event> {
    let mut events = Vec::new();
    let mut invalid = Vec::new();
    let (has_faults, has_invalid_rows) = (random.random_ratio(1, 2), random.random_ratio(1, 4));
    let (keys, pace) = (random.random_range(3..10), random.random_range(1..8));
    for round in 0..3 {
        for _ in 0..random.random_range(0..20 * topics.len()) {
            let topic = *topics.choose(random).unwrap();
            let key = format!("k{}", random.random_range(0..keys));
            let is_table = topic != STREAM;
            let value = row(random, &key);
            events.push(match random.random_range(0..40) {
                0 | 1 if has_faults && is_table => Event::Compact(topic),
                2 if has_faults && is_table => Event::AddPartition(topic),
                3 if has_faults && is_table && random.random() => {
                    Event::Recreate(topic, random.random_range(1..4))
                }
                4..8 if has_invalid_rows && is_table && round < 2 => {
                    invalid.push(Event::Write(topic, key.clone(), Some(value)));
                    let row = format!(r#"{{"k":"{key}","j":"k0","n":"{INVALID}","m":1}}"#);
                    Event::Write(
                        topic,
                        key,
                        Some(if random.random() { row } else { INVALID.into() }),
                    )
                }
                8..11 => Event::FailOver,
                11 | 12 => Event::Wait,
                13..20 => Event::Write(topic, key, None),
                20..27 if has_faults && is_table => {
                    let value = random.random_ratio(2, 3).then_some(value);
                    let age_ms = 1_i64 << random.random_range(0..18_u32);
                    Event::WriteLate(topic, key, value, random.random_range(0..12), age_ms)
                }
                _ => Event::Write(topic, key, Some(value)),
            });
            if random.random_ratio(1, pace) {
                events.push(Event::Steps(random.random_range(1..6)));
            }
        }
        events.push(Event::Check);
        events.append(&mut invalid);
    }
    events
}

/// A row with few distinct values, in several scales. A NULL is `null`, or a missing field.
pub(super) fn row(random: &mut ChaCha8Rng, key: &str) -> String {
    let time = format!(r#""2024-01-01T00:0{}:00Z""#, random.random_range(0..4));
    let columns: [(_, &[&str]); 4] = [
        ("j", &[r#""k0""#, r#""k0""#, r#""k1""#, r#""k1""#, r#""k2""#, r#""k5""#]),
        ("n", &["-1.5", "0", "0.001", "1", "1.0", "1.00", "2", "2.5", "2.50", "3", "10"]),
        ("m", &["0", "1", "1", "2", "2.0", "3"]),
        ("at", &[&time]),
    ];
    let mut fields = vec![format!(r#""k":"{key}""#)];
    for (name, values) in columns {
        match random.random_range(0..14) {
            0 => {}
            1 => fields.push(format!(r#""{name}":null"#)),
            _ => fields.push(format!(r#""{name}":{}"#, values.choose(random).unwrap())),
        }
    }
    format!("{{{}}}", fields.join(","))
}
