//! Limits how often refused requests are logged. A client without the necessary right tries again and
//! again, but causes only one log line per minute.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_mins(1);
/// The maximum number of different lines per minute, because a client may name any number of topics.
const LINES_MAX: usize = 100;

/// Limits the log lines about denied requests to one per minute for each distinct denial.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    began: Option<Instant>,
    /// How often each line was repeated after it was logged, in this minute and in the last one.
    now: BTreeMap<String, u64>,
    before: BTreeMap<String, u64>,
}

impl Refusals {
    pub const fn new() -> Self {
        Self(Mutex::new(Counts { began: None, now: BTreeMap::new(), before: BTreeMap::new() }))
    }

    /// Whether the limit is reached, so that no other refusal is logged in this minute.
    pub fn are_many(&self) -> bool {
        let counts = self.0.lock();
        let is_now = counts.began.is_some_and(|began| began.elapsed() < WINDOW);
        is_now && counts.now.len() >= LINES_MAX
    }

    /// Counts a refusal. If it should be logged, returns how often it happened since the last line.
    pub fn count(&self, what: &str) -> Option<u64> {
        let mut counts = self.0.lock();
        if counts.began.is_none_or(|began| began.elapsed() >= WINDOW) {
            counts.began = Some(Instant::now());
            counts.before = std::mem::take(&mut counts.now);
        }
        if let Some(more) = counts.now.get_mut(what) {
            *more += 1;
            return None;
        }
        if counts.now.len() >= LINES_MAX {
            return None;
        }
        counts.now.insert(what.to_owned(), 0);
        Some(1 + counts.before.remove(what).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_refusal_is_logged_once_a_minute() {
        let refusals = Refusals::new();
        let mut reported = ["a", "a", "b", "a"].map(|what| refusals.count(what));
        assert_eq!(reported, [Some(1), None, Some(1), None]);
        refusals.0.lock().began = None;
        reported = ["a", "a", "b", "c"].map(|what| refusals.count(what));
        assert_eq!(reported, [Some(3), None, Some(1), Some(1)]);
        assert!(!refusals.are_many());
        assert_eq!((0..LINES_MAX).filter_map(|it| refusals.count(&it.to_string())).count(), 97);
        assert!(refusals.are_many());
    }
}
