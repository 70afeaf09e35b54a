//! Background work that keeps failing. The work logs each error, and notes it here for the node's findings.
//!
//! Only failures are noted. A series of them ends when the next one is overdue, so the report also ends if
//! the work is no longer needed, or has passed to another node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A series is reported once it has this many failures and this length. An election or a restart of another
/// node causes a shorter one.
const FAILURES_MIN: u32 = 3;
const LENGTH_MIN: Duration = Duration::from_mins(2);
/// The time that an attempt may take, in addition to the interval between attempts.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// The assumed interval of work that is done on demand, and is not repeated after a failure.
pub const ON_DEMAND: Duration = Duration::from_hours(1);

/// The failures of one node's background work. A kind of work is named by the words that follow "cannot".
#[derive(Debug, Default)]
pub struct Failures(Mutex<BTreeMap<&'static str, Series>>);

/// Consecutive failures of one kind of work.
#[derive(Clone, Copy, Debug)]
struct Series {
    first: Instant,
    last: Instant,
    count: u32,
    /// The series is over if there is no failure for this time.
    gap_max: Duration,
    is_reported: bool,
}

impl Failures {
    /// Notes a failure of work that is attempted once per `interval`.
    pub fn note(&self, work: &'static str, interval: Duration, now: Instant) {
        let mut all = self.0.lock();
        let current = all.get(work).filter(|series| series.is_current(now));
        let (first, count) = current.map_or((now, 1), |it| (it.first, it.count.saturating_add(1)));
        let is_reported = count >= FAILURES_MIN && now.duration_since(first) >= LENGTH_MIN;
        let gap_max = interval.saturating_add(ATTEMPT_MAX);
        all.insert(work, Series { first, last: now, count, gap_max, is_reported });
    }

    /// Notes a failure of work that is not attempted again before a restart. It is reported at once.
    pub fn note_final(&self, work: &'static str) {
        let now = Instant::now();
        let gap_max = Duration::MAX;
        let series = Series { first: now, last: now, count: 1, gap_max, is_reported: true };
        self.0.lock().insert(work, series);
    }

    /// The kinds of work that keep failing, in alphabetical order.
    pub fn lasting(&self, now: Instant) -> Vec<&'static str> {
        let all = self.0.lock();
        let lasting = all.iter().filter(|(_, series)| series.is_reported && series.is_current(now));
        lasting.map(|(work, _)| *work).collect()
    }
}

impl Series {
    fn is_current(&self, now: Instant) -> bool {
        now.duration_since(self.last) <= self.gap_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_and_current_series_is_reported() {
        // The interval, the times of the failures and the time of the check, in seconds.
        let cases: [(u64, &[u64], u64, bool); 6] = [
            (60, &[0, 60, 120], 195, true),
            (60, &[0, 60, 120], 196, false),
            (60, &[0, 1, 2, 60], 120, false),
            (300, &[0, 300], 300, false),
            (60, &[0, 60, 180, 240], 240, false),
            (60, &[0, 60, 120, 300], 300, false),
        ];
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (interval, times, now, is_reported) in cases {
            let failures = Failures::default();
            failures.note_final("start");
            for time in times {
                failures.note("save", Duration::from_secs(interval), at(*time));
            }
            let expected = if is_reported { vec!["save", "start"] } else { vec!["start"] };
            assert_eq!(failures.lasting(at(now)), expected, "{times:?} at {now}");
        }
    }
}
