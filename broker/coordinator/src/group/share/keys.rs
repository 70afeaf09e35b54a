//! The order of the open records of each key, for `share.order=key`.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use vltava_protocol::ids::Offset;
use vltava_storage::bugs::{Bug, planted};

use super::run::Run;

/// The table shrinks when it has room for this many times its keys, unless it is small.
const SPARE_FACTOR_MAX: usize = 8;
const SMALL_KEYS_MAX: usize = 4_096;

/// The runs that have a key and are not set aside, by key. No queue is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyQueues(HashMap<u64, KeyQueue>);

/// The runs of one key. A held run blocks all ready ones, even earlier ones that a redrive has opened again.
#[derive(Clone, Debug, Default)]
struct KeyQueue {
    /// Sorted. Runs are added and removed near the ends.
    ready: VecDeque<Offset>,
    /// No ready run is after this offset. It saves reading `ready` for new records, which is a cache miss.
    newest: Offset,
    ready_records: u64,
    held_records: u64,
}

/// The ready run of a key that nothing blocks, before and after a change.
pub(super) struct Unblocked {
    pub(super) before: Option<Offset>,
    pub(super) after: Option<Offset>,
}

impl KeyQueues {
    /// Replaces a run. Both must have the same key. Returns `None` if neither belongs in a queue.
    pub(super) fn replace(
        &mut self,
        first: Offset,
        old: Option<&Run>,
        new: Option<&Run>,
    ) -> Option<Unblocked> {
        let (old, new) = (old.filter(|run| is_queued(run)), new.filter(|run| is_queued(run)));
        let mut entry = match self.0.entry(old.or(new)?.key?) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(KeyQueue::default()),
        };
        let queue = entry.get_mut();
        let before = queue.unblocked();
        if let Some(old) = old {
            queue.remove(first, old);
        }
        if let Some(new) = new {
            queue.insert(first, new);
        }
        let after = queue.unblocked();
        if queue.ready_records + queue.held_records == 0 {
            entry.remove();
            if self.0.capacity() > SMALL_KEYS_MAX.max(self.0.len()) * SPARE_FACTOR_MAX {
                self.0.shrink_to_fit();
            }
        }
        Some(Unblocked { before, after })
    }

    /// For each key, in any order: the key, its ready run that nothing blocks, and the number of its records
    /// that wait for another one.
    pub(super) fn backlogs(&self) -> impl Iterator<Item = (u64, Option<Offset>, u64)> {
        let waiting = |queue: &KeyQueue| queue.ready_records - u64::from(queue.held_records == 0);
        let queues = self.0.iter().map(move |(key, queue)| (*key, queue, waiting(queue)));
        let queues = queues.filter(|(.., waiting)| *waiting > 0);
        queues.map(|(key, queue, waiting)| (key, queue.unblocked(), waiting))
    }
}

impl KeyQueue {
    fn unblocked(&self) -> Option<Offset> {
        if self.held_records == 0 { self.ready.front().copied() } else { None }
    }

    fn insert(&mut self, first: Offset, run: &Run) {
        if run.is_ready() {
            let at = if first > self.newest { self.ready.len() } else { self.position(first) };
            self.ready.insert(at, first);
            self.newest = self.newest.max(first);
            self.ready_records += run.count(first);
        } else {
            self.held_records += run.count(first);
        }
    }

    fn remove(&mut self, first: Offset, run: &Run) {
        if run.is_ready() {
            self.ready.remove(self.position(first));
            self.ready_records -= run.count(first);
        } else {
            self.held_records -= run.count(first);
        }
    }

    /// The number of ready runs before an offset.
    fn position(&self, first: Offset) -> usize {
        if self.ready.front().is_none_or(|front| first <= *front) {
            0
        } else {
            self.ready.partition_point(|other| *other < first)
        }
    }
}

/// Whether a run waits for earlier runs with its key, and blocks later ones.
pub(super) fn is_queued(run: &Run) -> bool {
    let is_ignored = run.is_ready() && run.deliveries > 0 && planted(Bug::KeyOvertaken);
    run.key.is_some() && !run.is_set_aside() && !is_ignored
}
