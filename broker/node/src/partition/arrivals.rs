//! The arrival times of records, estimated from the leader's samples of its log end. Timestamps cannot be
//! used: producers set them, and their clocks may be wrong.

use std::time::Instant;

use parking_lot::Mutex;
use vltava_protocol::ids::Offset;

/// The maximum number of samples. Older ones are thinned out.
const SAMPLES_MAX: usize = 24;

/// Samples of the log end over time, from which the arrival times of records are estimated. Only for the time
/// in which this node leads, because a follower gets records later.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Mutex<Vec<Sample>>);

/// The log ended here from the first to the last time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    end: Offset,
    first: Instant,
    last: Instant,
}

/// How long a record has been in the log, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Residence {
    pub at_least: i64,
    /// Unknown if the record arrived before this node was elected.
    pub at_most: Option<i64>,
}

impl Residence {
    /// How long a record of this age has waited here. That is its age, unless its producer's clock was wrong,
    /// or it was already old on arrival.
    pub fn waited(self, age: i64) -> i64 {
        let is_older = self.at_most.is_some_and(|at_most| age > at_most);
        if is_older { self.at_least } else { age.max(self.at_least) }
    }
}

impl Arrivals {
    /// Resets the samples: this node was elected when the log ended at `end`.
    pub(super) fn start(&self, end: Offset, now: Instant) {
        *self.0.lock() = vec![Sample { end, first: now, last: now }];
    }

    /// Notes that the log ends at `end` now.
    pub(super) fn note(&self, end: Offset, now: Instant) {
        let mut samples = self.0.lock();
        match samples.last_mut() {
            Some(newest) if newest.end >= end => newest.last = now,
            _ => samples.push(Sample { end, first: now, last: now }),
        }
        if samples.len() > SAMPLES_MAX {
            // Drop the sample whose loss costs the least precision, relative to its age.
            let loss = |at: &usize| {
                let before = samples[at - 1].last;
                let gap = samples[at + 1].first.duration_since(before).as_secs_f64();
                gap / now.duration_since(before).as_secs_f64().max(f64::MIN_POSITIVE)
            };
            let least = (1..samples.len() - 1).min_by(|a, b| loss(a).total_cmp(&loss(b)));
            samples.remove(least.expect("there are more than two"));
        }
    }

    /// How long the record at `offset` has been in the log.
    pub(super) fn stay(&self, offset: Offset, now: Instant) -> Residence {
        let samples = self.0.lock();
        let after = samples.partition_point(|sample| sample.end <= offset);
        let since = |time: Instant| now.duration_since(time).as_millis() as i64;
        Residence {
            at_least: samples.get(after).map_or(0, |sample| since(sample.first)),
            at_most: after.checked_sub(1).map(|before| since(samples[before].last)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn arrival_time_lies_between_two_samples() {
        let arrivals = Arrivals::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let stay = |offset, now| arrivals.stay(Offset(offset), at(now));
        assert_eq!(stay(0, 5), Residence { at_least: 0, at_most: None });
        arrivals.start(Offset(10), at(100));
        for (end, now) in [(10, 200), (20, 300)] {
            arrivals.note(Offset(end), at(now));
        }
        assert_eq!(stay(9, 1_000), Residence { at_least: 900, at_most: None });
        assert_eq!(stay(10, 1_000), Residence { at_least: 700, at_most: Some(800) });
        assert_eq!(stay(20, 1_000), Residence { at_least: 0, at_most: Some(700) });
    }

    #[test]
    fn old_samples_are_thinned_out() {
        let arrivals = Arrivals::default();
        let start = Instant::now();
        // One record per second for a day, and a sample every five seconds.
        for second in (0..86_400).step_by(5) {
            arrivals.note(Offset(second), start + Duration::from_secs(second as u64));
        }
        assert!(arrivals.0.lock().len() <= SAMPLES_MAX);
        for age in [10_000, 60_000, 3_600_000, 40_000_000] {
            let offset = Offset((86_400_000 - age) / 1_000);
            let stay = arrivals.stay(offset, start + Duration::from_hours(24));
            let at_most = stay.at_most.unwrap();
            assert!(stay.at_least <= age && age <= at_most, "{age}: {stay:?}");
            assert!(at_most - stay.at_least <= age.max(10_000), "{age}: {stay:?}");
        }
    }
}
