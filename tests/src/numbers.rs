//! A pipeline whose outputs can be computed from its input, to check a process that is killed under load.
//!
//! It reads the records of the producers in [`harness::load`](crate::harness::load). Every tenth record of a
//! producer is rejected with a reason. The others are split into one to three parts each, and the record's
//! number determines to which of three topics they go. A part names its record, and its key contains one
//! producer and one input partition, so its order is known.

pub mod audit;
pub mod event_time;
pub mod parts;

use std::fmt;
use std::time::Duration;

use vltava_streams::{Reject, Topology, raw, tumbling, utf8};

use crate::harness::load;

/// The topology's name, which is also its input topic.
pub const NUMBERS: &str = "numbers";
/// The topic for rejected records.
pub const REJECTED: &str = "numbers.refused";
/// The reason for the rejection.
pub const REASON: &str = "ends with a seven";
/// The topics of the parts.
pub const PARTS: [&str; 3] = ["numbers.0", "numbers.1", "numbers.2"];

/// The topology that counts, and its output topic.
pub const COUNTS: &str = "counts";
pub const COUNTED: &str = "numbers.counts";

/// The topology that counts per second, its output topic, and the topic for late records.
pub const SECONDS: &str = "seconds";
pub const PER_SECOND: &str = "numbers.per-second";
pub const LATE: &str = "numbers.late";
const WINDOW_MS: i64 = 1000;

/// Longer than a producer may retry, because duplicates after this time are not recognized.
const DEDUP_TIME: Duration = Duration::from_mins(5);

/// One part of a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Part {
    /// The producer of the record.
    pub producer: u32,
    /// The input partition.
    pub partition: i32,
    /// The number of the record among its producer's.
    pub number: u64,
    /// The number of this part among the record's.
    pub part: u64,
}

impl Part {
    /// All parts of a record, in order; none if it is rejected.
    pub fn of(producer: u32, partition: i32, number: u64) -> impl Iterator<Item = Self> {
        let count = if is_rejected(number) { 0 } else { 1 + number % 3 };
        (0..count).map(move |part| Self { producer, partition, number, part })
    }

    /// The part that a value names.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(value).ok()?.split(' ');
        let part = Self {
            producer: words.next()?.parse().ok()?,
            partition: words.next()?.parse().ok()?,
            number: words.next()?.parse().ok()?,
            part: words.next()?.parse().ok()?,
        };
        words.next().is_none().then_some(part)
    }

    /// The key of its output record.
    pub fn key(&self) -> String {
        format!("{}/{}", self.producer, self.partition)
    }

    /// The index of its topic in [`PARTS`].
    pub fn topic(&self) -> usize {
        (self.number / 10 % 3) as usize
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { producer, partition, number, part } = self;
        write!(f, "{producer} {partition} {number} {part}")
    }
}

/// Whether the pipeline rejects a producer's record with this number.
pub fn is_rejected(number: u64) -> bool {
    number % 10 == 7
}

/// The topology: source, `try_map` with rejects, `flat_map`, topics chosen by the record.
pub fn topology() -> Topology {
    let t = Topology::new(NUMBERS);
    let good = t.stream(NUMBERS, (raw(), utf8())).try_map(utf8(), |r, out| {
        let made = load::parse(r.value.as_bytes());
        let (producer, number) = made.ok_or_else(|| Reject::new("not of a producer"))?;
        if is_rejected(number) {
            return Err(Reject::new(REASON));
        }
        write!(out, "{producer} {number}");
        Ok(())
    });
    good.rejects_to(REJECTED)
        .flat_map((utf8(), utf8()), |r, out| {
            let (producer, number) =
                load::parse(r.value.as_bytes()).expect("the node before wrote it");
            for part in Part::of(producer, r.source().partition.0, number) {
                out.emit(Some(part.key().as_bytes()), Some(part.to_string().as_bytes()));
            }
        })
        .to_each(|r, topic| {
            let part = Part::parse(r.value.as_bytes()).expect("the node before wrote it");
            topic.push_str(PARTS[part.topic()]);
        });
    t
}

/// Counts the records of each producer and partition. Duplicates each record and drops the duplicate again,
/// so the counts of a key must be 1, 2, 3 and so on, whatever happens.
pub fn counts() -> Topology {
    let t = Topology::new(COUNTS);
    t.stream(NUMBERS, (raw(), utf8()))
        .flat_map((utf8(), utf8()), |r, out| {
            let (producer, number) =
                load::parse(r.value.as_bytes()).expect("producers write nothing else");
            let part = Part { producer, partition: r.source().partition.0, number, part: 0 };
            for _ in 0..2 {
                out.emit(Some(part.key().as_bytes()), Some(part.to_string().as_bytes()));
            }
        })
        .dedup("seen", DEDUP_TIME, |r, out| {
            out.text(r.value);
        })
        .count("counts")
        .to(COUNTED);
    t
}

/// Counts the records per producer and second across all partitions. Each record is either in one window or
/// too late.
pub fn seconds() -> Topology {
    let t = Topology::new(SECONDS);
    t.stream(NUMBERS, (raw(), utf8()))
        .group_by("producers", utf8(), |r, key| {
            let (producer, _) =
                load::parse(r.value.as_bytes()).expect("producers write nothing else");
            key.text(&producer.to_string());
        })
        .window(
            tumbling(Duration::from_millis(WINDOW_MS.unsigned_abs()))
                .grace(Duration::from_secs(10)),
        )
        .late_to(LATE)
        .count("a-second")
        .to(PER_SECOND);
    t
}

#[cfg(test)]
mod tests {
    use vltava_streams::testing::{TestDriver, TestRecord};

    use super::*;

    #[test]
    fn the_topology_makes_the_parts_that_are_expected() {
        let mut driver = TestDriver::new(topology().build().unwrap()).partitions(NUMBERS, 2);
        let mut expected = vec![Vec::new(); PARTS.len()];
        for number in 0..40 {
            let partition = vltava_protocol::ids::PartitionIndex((number % 2) as i32);
            let record = TestRecord::new("3", format!("3 {number} xxx")).to_partition(partition);
            driver.send(NUMBERS, record);
            for part in Part::of(3, partition.0, number) {
                expected[part.topic()].push(part);
            }
        }
        for (topic, expected) in PARTS.iter().zip(expected) {
            let read = driver.read(topic);
            let parts = read.iter().map(|record| Part::parse(record.value.as_ref()?));
            assert_eq!(parts.collect::<Option<Vec<_>>>(), Some(expected));
        }
        assert_eq!(driver.read(REJECTED).len(), 4);
    }
}
