//! Waiters for the commit of an append.

use std::collections::VecDeque;

use vltava_protocol::ids::LeaderEpoch;
use vltava_storage::ids::LogIndex;

use super::AppendOutcome;

/// The waiters, by the index of their entry, oldest first.
pub(super) struct Pending<W> {
    /// Waiters for the commit.
    entries: VecDeque<Entry<W>>,
    /// Waiters for the commit and for `min.insync.replicas`, which is more than a majority.
    for_min_insync: VecDeque<Entry<W>>,
    min_insync_replicas: usize,
}

struct Entry<W> {
    index: LogIndex,
    epoch: LeaderEpoch,
    waiter: W,
}

impl<W> Default for Pending<W> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), for_min_insync: VecDeque::new(), min_insync_replicas: 0 }
    }
}

impl<W> Pending<W> {
    /// Adds a waiter for the commit of the entry that `epoch` proposed at `index`. A retry waits for the
    /// original entry, which may have an older epoch, and an older index than the newest waiter.
    pub(super) fn push(&mut self, index: LogIndex, epoch: LeaderEpoch, waiter: W) {
        insert(&mut self.entries, Entry { index, epoch, waiter });
    }

    /// Like [`Pending::push`], but waits until `min_insync_replicas` have the entry, which must
    /// be more than a majority.
    pub(super) fn push_for_min_insync(
        &mut self,
        min_insync_replicas: usize,
        index: LogIndex,
        epoch: LeaderEpoch,
        waiter: W,
    ) {
        self.min_insync_replicas = min_insync_replicas;
        insert(&mut self.for_min_insync, Entry { index, epoch, waiter });
    }

    /// The number of replicas that must have an entry, if a waiter needs more than a majority.
    pub(super) fn min_insync_replicas(&self) -> Option<usize> {
        (!self.for_min_insync.is_empty()).then_some(self.min_insync_replicas)
    }

    /// Removes the waiters up to `committed`, and those for `min.insync.replicas` up to `replicated`.
    /// `is_of` returns whether the entry at an index has an epoch. If not, the entry of another
    /// leader has replaced it.
    pub(super) fn committed(
        &mut self,
        committed: LogIndex,
        replicated: LogIndex,
        is_of: impl Fn(LogIndex, LeaderEpoch) -> bool,
    ) -> impl Iterator<Item = (W, AppendOutcome)> {
        let count = self.entries.partition_point(|entry| entry.index <= committed);
        let in_sync = self.for_min_insync.partition_point(|entry| entry.index <= replicated);
        let done = self.entries.drain(..count).chain(self.for_min_insync.drain(..in_sync));
        done.map(move |entry| {
            let is_theirs = is_of(entry.index, entry.epoch);
            (
                entry.waiter,
                if is_theirs { AppendOutcome::Committed } else { AppendOutcome::LeaderChanged },
            )
        })
    }

    /// Removes all waiters.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = W> {
        self.entries.drain(..).chain(self.for_min_insync.drain(..)).map(|entry| entry.waiter)
    }

    /// Whether there are no waiters.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.for_min_insync.is_empty()
    }
}

fn insert<W>(entries: &mut VecDeque<Entry<W>>, entry: Entry<W>) {
    let at = entries.partition_point(|other| other.index <= entry.index);
    entries.insert(at, entry);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_entry_is_not_acknowledged() {
        let mut pending = Pending::default();
        pending.push(LogIndex(5), LeaderEpoch(2), "a");
        pending.push(LogIndex(6), LeaderEpoch(2), "b");
        pending.push(LogIndex(5), LeaderEpoch(2), "retry of a");
        pending.push(LogIndex(7), LeaderEpoch(2), "c");
        let is_of = |index, epoch| epoch == LeaderEpoch(if index >= LogIndex(6) { 3 } else { 2 });
        let done: Vec<_> = pending.committed(LogIndex(6), LogIndex(0), is_of).collect();
        let (ours, theirs) = (AppendOutcome::Committed, AppendOutcome::LeaderChanged);
        assert_eq!(done, [("a", ours), ("retry of a", ours), ("b", theirs)]);
        assert_eq!(pending.take_all().collect::<Vec<_>>(), ["c"]);
        assert!(pending.is_empty());
    }

    #[test]
    fn min_insync_replicas_may_be_more_than_a_majority() {
        let mut pending = Pending::default();
        pending.push(LogIndex(5), LeaderEpoch(2), "a");
        pending.push_for_min_insync(3, LogIndex(5), LeaderEpoch(2), "b");
        pending.push_for_min_insync(3, LogIndex(6), LeaderEpoch(2), "c");
        assert_eq!(pending.min_insync_replicas(), Some(3));
        let mut done = |committed, replicated| {
            let done = pending.committed(LogIndex(committed), LogIndex(replicated), |_, _| true);
            done.map(|(waiter, _)| waiter).collect::<Vec<_>>()
        };
        assert_eq!(done(6, 4), ["a"]);
        assert_eq!(done(6, 5), ["b"]);
        assert_eq!(done(6, 6), ["c"]);
        assert!(pending.is_empty() && pending.min_insync_replicas().is_none());
    }
}
