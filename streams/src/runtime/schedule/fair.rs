//! A queue whose first member is the one that has used the least time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How far a member that starts to wait may be behind the others. More would reward it for sleeping.
pub(super) const CREDIT: Duration = Duration::from_millis(20);

/// Owners, the pipelines of an owner, or the jobs of a pipeline.
#[derive(Default)]
pub(super) struct Fair<K> {
    used: BTreeMap<K, Duration>,
    waiting: BTreeSet<(Duration, K)>,
    /// The least time that a waiting member had used at the last choice. It never decreases.
    least: Duration,
    /// New members continue where former ones have ended. Otherwise a series of short queries would always
    /// be first.
    inherited: Duration,
}

impl<K: Ord + Clone> Fair<K> {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Lets a member wait, unless it does so already.
    pub(super) fn push(&mut self, key: &K) {
        let used = self.used.entry(key.clone()).or_insert(self.inherited);
        if !self.waiting.contains(&(*used, key.clone())) {
            *used = self.least.saturating_sub(CREDIT).max(*used);
            self.waiting.insert((*used, key.clone()));
        }
    }

    /// The member that gets the next turn. It keeps waiting until it is [removed](Self::remove).
    pub(super) fn choose(&mut self) -> Option<K> {
        let (used, key) = self.waiting.first()?;
        self.least = self.least.max(*used);
        Some(key.clone())
    }

    /// Ends the wait of a member. Returns whether it was waiting.
    pub(super) fn remove(&mut self, key: &K) -> bool {
        self.used.get(key).is_some_and(|used| self.waiting.remove(&(*used, key.clone())))
    }

    pub(super) fn charge(&mut self, key: &K, time: Duration) {
        let is_waiting = self.remove(key);
        let Some(used) = self.used.get_mut(key) else { return };
        *used += time;
        if is_waiting {
            self.waiting.insert((*used, key.clone()));
        }
    }

    /// Removes a member that has ended, and no longer waits.
    pub(super) fn forget(&mut self, key: &K) {
        if let Some(used) = self.used.remove(key) {
            // At worst, a new member is the last one in the queue.
            let last = self.waiting.last().map_or(self.least, |last| last.0);
            self.inherited = self.inherited.max(used.min(last + Duration::from_nanos(1)));
        }
    }
}
