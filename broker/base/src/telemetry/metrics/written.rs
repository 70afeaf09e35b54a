//! Samples of the records that a client writes to a topic, for the console: their positions, and their ages
//! on arrival. At most one batch per second is sampled.

use std::collections::VecDeque;

use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName, TopicPartition};

/// The minimum time between two samples.
pub(super) const EVERY_MS: i64 = 1_000;
/// Places that are kept.
const PLACES_MAX: usize = 8;
/// The tolerated variation of the time that batches wait in a producer.
const STEADY_MS: i64 = 5_000;
/// An age that stays constant for this many batches is not a coincidence.
const STEADY_TIMES: u32 = 30;
/// A smaller timestamp is in seconds: in milliseconds, it would be from the first years of Unix.
const SECONDS_MAX: i64 = 100_000_000_000;

/// A batch that was written.
#[derive(Clone, Copy, Debug)]
pub struct WrittenBatch<'a> {
    pub tp: &'a TopicPartition,
    pub offset: Offset,
    pub records: i32,
    /// The newest timestamp of its producer, if it has any, and the time now.
    pub timestamp: Option<Timestamp>,
    pub now: Timestamp,
}

/// Samples of the batches that one client writes to one topic. Times are those of the steady clock.
#[derive(Clone, Debug)]
pub struct WrittenTopic {
    pub topic: TopicName,
    /// When the last batch was noted.
    pub last: Timestamp,
    /// About the number of records that were written.
    pub records: u64,
    /// When some of the newest batches were written, and where they are; the newest last.
    pub places: VecDeque<(Timestamp, PartitionIndex, Offset)>,
    age: SteadyAge,
    /// Its timestamps are in seconds instead of milliseconds.
    pub are_seconds: bool,
}

/// The ages of the newest batches, as long as they are alike.
#[derive(Clone, Copy, Debug, Default)]
struct SteadyAge {
    least_ms: i64,
    most_ms: i64,
    times: u32,
}

impl WrittenTopic {
    pub(super) fn new(batch: WrittenBatch<'_>, now: Timestamp) -> Self {
        let mut written = Self {
            topic: batch.tp.topic.clone(),
            last: now,
            records: 0,
            places: VecDeque::with_capacity(PLACES_MAX),
            age: SteadyAge::default(),
            are_seconds: false,
        };
        written.note(batch, now);
        written
    }

    pub(super) fn note(&mut self, batch: WrittenBatch<'_>, now: Timestamp) {
        self.last = now;
        if self.places.len() == PLACES_MAX {
            self.places.pop_front();
        }
        self.places.push_back((now, batch.tp.partition, batch.offset));
        let are_seconds = batch.timestamp.is_some_and(|it| (0..SECONDS_MAX).contains(&it.0));
        match batch.timestamp {
            Some(timestamp) if are_seconds => self.age.note(batch.now.0 - timestamp.0 * 1_000),
            Some(timestamp) => self.age.note(batch.now.0 - timestamp.0),
            None => self.age = SteadyAge::default(),
        }
        self.are_seconds = are_seconds;
    }

    /// The age of the records on arrival, if it is constant; negative for timestamps in the future.
    pub fn steady_age_ms(&self) -> Option<i64> {
        let SteadyAge { least_ms, most_ms, times } = self.age;
        (times >= STEADY_TIMES).then_some(i64::midpoint(least_ms, most_ms))
    }
}

impl SteadyAge {
    fn note(&mut self, age_ms: i64) {
        let (least_ms, most_ms) = (self.least_ms.min(age_ms), self.most_ms.max(age_ms));
        *self = if self.times > 0 && most_ms - least_ms <= STEADY_MS {
            Self { least_ms, most_ms, times: self.times.saturating_add(1) }
        } else {
            Self { least_ms: age_ms, most_ms: age_ms, times: 1 }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steady(ages: impl IntoIterator<Item = i64>) -> Option<i64> {
        let tp = TopicPartition { topic: TopicName::new("orders"), partition: PartitionIndex(0) };
        let now = Timestamp(1_800_000_000_000);
        let batch = |age_ms| {
            let timestamp = Some(Timestamp(now.0 - age_ms));
            WrittenBatch { tp: &tp, offset: Offset(0), records: 1, timestamp, now }
        };
        let mut written = WrittenTopic::new(batch(0), Timestamp(0));
        ages.into_iter().for_each(|age_ms| written.note(batch(age_ms), Timestamp(0)));
        assert!(written.places.len() <= PLACES_MAX);
        written.steady_age_ms()
    }

    #[test]
    fn wrong_clock_is_detected_by_its_constant_offset() {
        const HOUR: i64 = 3_600_000;
        assert_eq!(steady((0..100).map(|at| HOUR + at % 7 * 100)), Some(HOUR + 300));
        assert_eq!(steady((0..100).map(|at| at % 7 * 100 - HOUR)), Some(300 - HOUR));
        assert_eq!(steady((0..20).map(|_| HOUR)), None, "too few");
        // A copy of old records catches up.
        assert_eq!(steady((0..100).map(|at| HOUR - at * 1_000)), None);
    }
}
