//! A store whose rows are partly in its checkpoint.
//!
//! ```text
//! in memory ──spill──> over the checkpoint ──load_some──> loading ──load_some──> in memory
//!                        ^             ^────── spill ───────┘
//!                      a restart
//! ```
//!
//! **Invariant:** for a key that has not changed since the last spill, every later state of the tree has the
//! current value. For a changed key, the map decides: if it lacks the key, the row is removed. So the tree
//! may advance at any time, as long as it does not pass the task.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::Offset;

use super::{FullKey, Key, Merged, ROW_BYTES, Size, StateStore, TIMER, WriteId, noted};
use crate::bugs::{Bug, planted};
use crate::state::checkpoint::memory::MemoryTree;
use crate::state::checkpoint::{Checkpoint, CheckpointError, MARK, Tree, TreeRange};

/// What a store needs in addition to its maps while they lack rows. All keys are full keys.
pub(super) struct Overlay {
    tree: Arc<dyn Tree>,
    /// The keys that have changed from the offset `since` on, each with the offset of the entry with its last
    /// change.
    changed: BTreeMap<Key, Offset>,
    since: Offset,
    /// The size of the whole store.
    pub(super) size: Size,
    /// The last key that was loaded, while it loads.
    loaded: Option<Key>,
    at_hand: AtHand,
}

impl StateStore {
    /// Replaces all rows by those of a checkpoint.
    pub(crate) fn restore(&mut self, checkpoint: &Checkpoint) {
        self.reset();
        self.entry = checkpoint.mark.end.offset;
        self.keep_only(BTreeMap::new(), checkpoint.tree.clone(), self.entry);
        if !planted(Bug::TimersNotRestored) {
            (self.first_timer, self.is_timer_removed) = (Some(FullKey::from_slice(&[TIMER])), true);
        }
        self.end_replay();
    }

    /// Whether all rows are in memory, so that the store does not depend on its checkpoint.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.overlay.is_none()
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.overlay.as_ref().is_some_and(|overlay| overlay.loaded.is_some())
    }

    /// The approximate memory that it uses now.
    pub(crate) fn memory_bytes(&self) -> usize {
        let changed = self.overlay.as_ref().map_or(0, |overlay| overlay.changed.len());
        let Size { bytes, rows } = self.maps.size();
        bytes + (rows + changed) * ROW_BYTES
    }

    /// The approximate memory that it would use with all rows.
    pub(crate) fn loaded_bytes(&self) -> usize {
        let Size { bytes, rows } = self.size();
        bytes.saturating_add(rows.saturating_mul(ROW_BYTES))
    }

    /// Drops the rows that the checkpoint has, and stops loading. A store in memory does not know when its
    /// rows were changed or removed, so it does nothing unless the checkpoint has all its entries.
    pub(crate) fn spill(&mut self, checkpoint: &Checkpoint) {
        let end = checkpoint.mark.end.offset;
        let changed = match &mut self.overlay {
            None if end < self.entry && !planted(Bug::SpilledTooEarly) => return,
            None => self.journal.keys().map(|key| (Key::from_slice(key), self.entry)).collect(),
            Some(overlay) if end == overlay.since && overlay.loaded.is_none() => return,
            Some(overlay) => {
                let changed = std::mem::take(&mut overlay.changed).into_iter();
                changed.filter(|(_, entry)| *entry >= end).collect()
            }
        };
        self.keep_only(changed, checkpoint.tree.clone(), end);
    }

    /// Moves all rows to a tree in memory, for a task without a changelog.
    pub(crate) fn spill_to_memory(&mut self) {
        let overlay = self.overlay.as_ref();
        let new = || Arc::new(MemoryTree::default()) as Arc<dyn Tree>;
        let tree = overlay.map_or_else(new, |overlay| overlay.tree.clone());
        let rows: Vec<_> = Merged(self.maps.scan(Bound::Unbounded, Bound::Unbounded)).collect();
        let changed = overlay.into_iter().flat_map(|overlay| overlay.changed.keys());
        let mut changes: BTreeMap<_, _> = changed.map(|key| (&key[..], None)).collect();
        changes.extend(rows.iter().map(|(key, value)| (&key[..], Some(*value))));
        noted(tree.ingest(&changes.into_iter().collect::<Vec<_>>()), &self.failure);
        self.keep_only(BTreeMap::new(), tree, self.entry);
    }

    /// Drops all rows but the `changed` ones. The tree has the others.
    fn keep_only(&mut self, changed: BTreeMap<Key, Offset>, tree: Arc<dyn Tree>, since: Offset) {
        let size = self.size();
        self.maps.keep_only(changed.keys());
        let (loaded, at_hand) = (None, AtHand::default());
        self.overlay = Some(Box::new(Overlay { tree, changed, since, size, loaded, at_hand }));
    }

    /// Loads rows from the checkpoint, for about `bytes_max` of memory. After the last one, the store is in
    /// memory.
    pub(crate) fn load_some(&mut self, bytes_max: usize) {
        let Some(Overlay { tree, changed, loaded, .. }) = self.overlay.as_deref_mut() else {
            return;
        };
        let loaded = loaded.get_or_insert_with(|| Key::from_slice(MARK));
        let mut bytes = 0;
        for row in tree.range(Bound::Excluded(loaded), Bound::Unbounded) {
            let Some((key, value)) = noted(row, &self.failure) else { return };
            if !changed.contains_key(&key[..]) || planted(Bug::ChangedRowLoaded) {
                self.maps.set(&key, Some(&value), WriteId::NONE);
            }
            bytes += key.len() + value.len() + ROW_BYTES;
            if bytes >= bytes_max {
                *loaded = Key::from_slice(&key);
                return;
            }
        }
        self.overlay = None;
    }
}

impl Overlay {
    /// Records that a key has changed in the entry at this offset.
    pub(super) fn on_change(&mut self, key: &[u8], entry: Offset) {
        self.changed.insert(Key::from_slice(key), entry);
    }

    /// The value of a key that the maps lack.
    pub(super) fn get(&self, key: &[u8], failure: &OnceCell<CheckpointError>) -> Option<Bytes> {
        if self.changed.contains_key(key) {
            return None;
        }
        noted(self.tree.get(key), failure)?
    }

    /// Keeps bytes that were read until [`Self::release_cache`].
    pub(super) fn keep(&self, bytes: Bytes) -> &[u8] {
        self.at_hand.keep(bytes)
    }

    /// The rows in a range of the tree whose keys have not changed.
    pub(super) fn range<'r>(
        &'r self,
        (first, last): (Bound<&[u8]>, Bound<&[u8]>),
        failure: &'r OnceCell<CheckpointError>,
    ) -> Unchanged<'r> {
        let Self { tree, changed, at_hand, .. } = self;
        Unchanged { rows: tree.range(first, last), changed, at_hand, failure }
    }

    /// Drops the rows that were read.
    pub(super) fn release_cache(&mut self) {
        if self.at_hand.count.get() > 0 {
            self.at_hand = AtHand::default();
        }
    }
}

/// The rows in a range of the tree whose keys have not changed. It ends at the first error.
pub(super) struct Unchanged<'r> {
    rows: TreeRange,
    changed: &'r BTreeMap<Key, Offset>,
    at_hand: &'r AtHand,
    failure: &'r OnceCell<CheckpointError>,
}

impl<'r> Unchanged<'r> {
    fn read(
        &mut self,
        next: impl Fn(&mut TreeRange) -> Option<<TreeRange as Iterator>::Item>,
    ) -> Option<(&'r [u8], &'r [u8])> {
        loop {
            let row = next(&mut self.rows);
            let Some((key, value)) = row.and_then(|row| noted(row, self.failure)) else {
                self.rows = Box::new(std::iter::empty());
                return None;
            };
            if key != MARK && !self.changed.contains_key(&key[..]) {
                return Some((self.at_hand.keep(key), self.at_hand.keep(value)));
            }
        }
    }
}

impl<'r> Iterator for Unchanged<'r> {
    type Item = (&'r [u8], &'r [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.read(Iterator::next)
    }
}

impl DoubleEndedIterator for Unchanged<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.read(DoubleEndedIterator::next_back)
    }
}

/// Rows read since the last change, so that callers can borrow them. It grows in buckets, each twice as large
/// as the previous one, because borrowed values must not move.
#[derive(Default)]
struct AtHand {
    count: Cell<usize>,
    buckets: [OnceCell<Box<[OnceCell<Bytes>]>>; 32],
}

impl AtHand {
    fn keep(&self, bytes: Bytes) -> &[u8] {
        let number = self.count.get() + 1;
        self.count.set(number);
        let bucket = number.ilog2();
        let size = 1 << bucket;
        let places = self.buckets[bucket as usize]
            .get_or_init(|| std::iter::repeat_with(OnceCell::new).take(size).collect());
        places[number - size].get_or_init(|| bytes)
    }
}
