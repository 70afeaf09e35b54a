//! Deadlines of a coordinator's shard.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::Timestamp;

/// Deadlines, by time and by purpose. `T` is the purpose of a timer.
#[derive(Debug)]
pub(crate) struct Timers<T> {
    by_time: BTreeSet<(Timestamp, T)>,
    times: BTreeMap<T, Timestamp>,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { by_time: BTreeSet::new(), times: BTreeMap::new() }
    }
}

impl<T: Clone + Ord> Timers<T> {
    /// Sets a deadline, replacing any earlier one for the same purpose.
    pub(crate) fn set(&mut self, timer: T, time: Timestamp) {
        if let Some(old) = self.times.insert(timer.clone(), time) {
            self.by_time.remove(&(old, timer.clone()));
        }
        self.by_time.insert((time, timer));
    }

    /// Ensures that there is a deadline at `time` or earlier.
    pub(crate) fn no_later_than(&mut self, timer: T, time: Timestamp) {
        if self.times.get(&timer).is_none_or(|old| *old > time) {
            self.set(timer, time);
        }
    }

    /// Removes a deadline.
    pub(crate) fn cancel(&mut self, timer: &T) {
        if let Some(time) = self.times.remove(timer) {
            self.by_time.remove(&(time, timer.clone()));
        }
    }

    /// The first deadline.
    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(time, _)| *time)
    }

    /// Removes and returns the first timer if it is due.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Option<T> {
        if self.next()? > now {
            return None;
        }
        let (_, timer) = self.by_time.pop_first()?;
        self.times.remove(&timer);
        Some(timer)
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timer_has_one_deadline() {
        let mut timers = Timers::default();
        timers.set("join", Timestamp(10));
        timers.set("expiry", Timestamp(5));
        timers.no_later_than("join", Timestamp(20));
        assert_eq!(timers.next(), Some(Timestamp(5)));
        timers.set("expiry", Timestamp(30));
        timers.no_later_than("expiry", Timestamp(25));
        assert_eq!(timers.take_due(Timestamp(9)), None);
        assert_eq!(timers.take_due(Timestamp(99)), Some("join"));
        assert_eq!(timers.next(), Some(Timestamp(25)));
        timers.cancel(&"join");
        timers.cancel(&"expiry");
        assert_eq!((timers.next(), timers.take_due(Timestamp(99))), (None, None));
    }
}
