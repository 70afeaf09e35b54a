//! A map in two parts: what is committed, and what the leader has appended since.
//!
//! A coordinator decides on the basis of everything appended, so that a request sees the effect of the one
//! before it. It shows only what is committed, because an uncommitted append may be lost with the leadership.
//! The map holds the latest value of each key. So applying a record is an insertion or a removal, and
//! dropping the uncommitted part is dropping a small map.
//!
//! Invariant: `pending` holds exactly the changes of `appends`, oldest first for each key.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeBounds};

/// The number of an append of one shard, starting at 1. Appends commit in this order. A number is never
/// reused, not even in a later leadership, so a late notification about an earlier append does no harm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

impl Seq {
    /// The number of the append after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The latest value of each key, committed and appended. Values should be cheap to clone.
#[derive(Debug)]
pub struct TimelineMap<K, V> {
    committed: BTreeMap<K, V>,
    /// The uncommitted changes of each key, oldest first; `None` removes the key.
    pending: BTreeMap<K, VecDeque<Option<V>>>,
    /// The changed keys in the order of their appends.
    appends: VecDeque<(Seq, K)>,
}

impl<K, V> Default for TimelineMap<K, V> {
    fn default() -> Self {
        Self { committed: BTreeMap::new(), pending: BTreeMap::new(), appends: VecDeque::new() }
    }
}

impl<K: Ord + Clone, V: Clone> TimelineMap<K, V> {
    pub fn get_committed(&self, key: &K) -> Option<&V> {
        self.committed.get(key)
    }

    /// The value of a key, with uncommitted changes applied.
    pub fn get(&self, key: &K) -> Option<&V> {
        match self.pending.get(key).and_then(VecDeque::back) {
            Some(change) => change.as_ref(),
            None => self.committed.get(key),
        }
    }

    /// The last uncommitted append.
    pub fn last_pending(&self) -> Option<Seq> {
        self.appends.back().map(|(seq, _)| *seq)
    }

    /// The keys that have uncommitted changes.
    pub fn pending_keys(&self) -> impl Iterator<Item = &K> {
        self.pending.keys()
    }

    /// The committed entries, by key.
    pub fn iter_committed(&self) -> impl Iterator<Item = (&K, &V)> {
        self.committed.iter()
    }

    /// The committed entries from `from` on, by key.
    pub fn range_committed<'a>(
        &'a self,
        from: &K,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        self.committed.range((Bound::Included(from), Bound::Unbounded))
    }

    /// The entries from `from` on, by key, with uncommitted changes applied.
    pub fn range<'a>(&'a self, from: &K) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let bounds = (Bound::Included(from), Bound::Unbounded);
        Merged::new(&self.committed, &self.pending, bounds)
    }

    /// How many keys have a committed value.
    #[cfg(test)]
    fn committed_len(&self) -> usize {
        self.committed.len()
    }

    /// Adds a change that was just appended as `seq`; `None` removes the key.
    ///
    /// # Panics
    /// If `seq` is smaller than that of an earlier append.
    pub fn append(&mut self, key: K, change: Option<V>, seq: Seq) {
        assert!(self.appends.back().is_none_or(|(last, _)| *last <= seq), "appends are in order");
        self.pending.entry(key.clone()).or_default().push_back(change);
        self.appends.push_back((seq, key));
    }

    /// Commits all appends up to `seq`.
    pub fn commit(&mut self, seq: Seq) {
        while self.appends.front().is_some_and(|(first, _)| *first <= seq) {
            let (_, key) = self.appends.pop_front().expect("it was just found");
            let changes = self.pending.get_mut(&key).expect("an append has its change");
            let change = changes.pop_front().expect("an append has its change");
            if changes.is_empty() {
                self.pending.remove(&key);
            }
            self.apply_committed(key, change);
        }
    }

    /// Rolls back the appends from `seq` on, which the log rejected. Returns their keys, newest first.
    pub fn reject(&mut self, seq: Seq) -> Vec<K> {
        let mut keys = Vec::new();
        while self.appends.back().is_some_and(|(last, _)| *last >= seq) {
            let (_, key) = self.appends.pop_back().expect("it was just found");
            let changes = self.pending.get_mut(&key).expect("an append has its change");
            changes.pop_back().expect("an append has its change");
            if changes.is_empty() {
                self.pending.remove(&key);
            }
            keys.push(key);
        }
        keys
    }

    /// Applies a change that is already committed: on followers and while loading.
    pub fn apply_committed(&mut self, key: K, change: Option<V>) {
        match change {
            Some(value) => self.committed.insert(key, value),
            None => self.committed.remove(&key),
        };
    }

    /// Drops all uncommitted changes, after the leadership was lost.
    pub fn forget_pending(&mut self) {
        self.pending.clear();
        self.appends.clear();
    }
}

/// Iterates over both parts by key. Uncommitted changes hide committed values.
struct Merged<C: Iterator, P: Iterator> {
    committed: std::iter::Peekable<C>,
    pending: std::iter::Peekable<P>,
}

impl<'a, K: Ord, V> Merged<Entries<'a, K, V>, Entries<'a, K, VecDeque<Option<V>>>> {
    fn new(
        committed: &'a BTreeMap<K, V>,
        pending: &'a BTreeMap<K, VecDeque<Option<V>>>,
        bounds: impl RangeBounds<K> + Clone,
    ) -> Self {
        Self {
            committed: committed.range(bounds.clone()).peekable(),
            pending: pending.range(bounds).peekable(),
        }
    }
}

type Entries<'a, K, V> = std::collections::btree_map::Range<'a, K, V>;

impl<'a, K: Ord, V> Iterator for Merged<Entries<'a, K, V>, Entries<'a, K, VecDeque<Option<V>>>> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Some((key, _)) = self.pending.peek() else {
                return self.committed.next();
            };
            if self.committed.peek().is_some_and(|(committed, _)| committed < key) {
                return self.committed.next();
            }
            if self.committed.peek().is_some_and(|(committed, _)| committed == key) {
                self.committed.next();
            }
            let (key, changes) = self.pending.next().expect("it was just found");
            if let Some(value) = changes.back().expect("a pending key has a change") {
                return Some((key, value));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written<'a>(entries: impl Iterator<Item = (&'a i32, &'a char)>) -> String {
        entries.flat_map(|(key, value)| [key.to_string(), value.to_string()]).collect()
    }

    fn view(timeline: &TimelineMap<i32, char>, from: i32) -> String {
        written(timeline.range(&from))
    }

    fn committed(timeline: &TimelineMap<i32, char>) -> String {
        written(timeline.iter_committed())
    }

    #[test]
    fn both_views_follow_appends_commits_and_rejections() {
        let mut timeline = TimelineMap::default();
        for key in [1, 3, 5] {
            timeline.apply_committed(key, Some('a'));
        }
        timeline.append(3, None, Seq(1));
        timeline.append(2, Some('b'), Seq(1));
        timeline.append(3, Some('c'), Seq(2));
        timeline.append(5, None, Seq(3));
        timeline.append(6, Some('d'), Seq(3));
        assert_eq!(
            (committed(&timeline).as_str(), view(&timeline, 0).as_str()),
            ("1a3a5a", "1a2b3c6d")
        );
        assert_eq!(view(&timeline, 3), "3c6d");
        assert_eq!((timeline.get(&5), timeline.get_committed(&5)), (None, Some(&'a')));

        assert_eq!(timeline.reject(Seq(3)), [6, 5]);
        assert_eq!(view(&timeline, 0), "1a2b3c5a");
        timeline.commit(Seq(1));
        assert_eq!(
            (committed(&timeline).as_str(), view(&timeline, 0).as_str()),
            ("1a2b5a", "1a2b3c5a")
        );
        assert_eq!(timeline.last_pending(), Some(Seq(2)));
        timeline.forget_pending();
        assert_eq!(view(&timeline, 0), "1a2b5a");
        timeline.append(1, None, Seq(1));
        timeline.commit(Seq(7));
        assert_eq!(committed(&timeline), "2b5a");
        assert_eq!(timeline.range_committed(&3).count(), 1);
        assert_eq!(timeline.committed_len(), 2);
    }
}
