//! A store whose rows are partly in its checkpoint.
//!
//! ```text
//! in memory ──spill──> over the checkpoint ──load_some──> loading ──load_some──> in memory
//!                        ^             ^────── spill ───────┘
//!                      a restart
//! ```
//!
//! **Invariant:** for a key that has not changed since the last spill, every later state of the tree has the
//! current value. For a changed key, either the map has the row or the key is listed as removed. So the tree
//! may advance at any time, as long as it does not pass the task.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::Offset;

use super::gaps::{Gaps, half_open, successor};
use super::{Key, KeyParts, Merged, ROW_BYTES, Size, StateStore, StoreId, TIMER, WriteId, noted};
use crate::bugs::{Bug, planted};
use crate::state::checkpoint::memory::MemoryTree;
use crate::state::checkpoint::{Change, Checkpoint, CheckpointError, MARK, Tree, TreeRange};

/// What a store needs in addition to its maps while they lack rows. All keys are full keys.
pub(super) struct Overlay {
    tree: Arc<dyn Tree>,
    /// The keys that were removed from the offset `since` on, each with the offset of the entry with its last
    /// removal. The maps may have a newer row.
    removed: BTreeMap<Key, Offset>,
    /// The memory of `removed`. Each key counts like a row without a value.
    removed_bytes: usize,
    since: Offset,
    /// The last key in the tree, by map and first byte of the key in that map: see [`Self::is_after_last`].
    last_keys: RefCell<BTreeMap<(StoreId, u8), Option<Key>>>,
    gaps: RefCell<Gaps>,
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
        self.rely_on(checkpoint.tree.clone(), BTreeMap::new(), self.entry);
        if !planted(Bug::TimersNotRestored) {
            self.first_timer = vec![TIMER];
            self.is_timer_removed = true;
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
        let removed = self.overlay.as_ref().map_or(0, |overlay| overlay.removed_bytes);
        let Size { bytes, rows } = self.maps.size();
        bytes + rows * ROW_BYTES + removed
    }

    /// The approximate memory that it would use with all rows.
    pub(crate) fn loaded_bytes(&self) -> usize {
        let Size { bytes, rows } = self.size();
        bytes.saturating_add(rows.saturating_mul(ROW_BYTES))
    }

    /// Drops the rows that the checkpoint has, and stops loading. A store in memory does not know when its
    /// rows were removed, so it does nothing unless the checkpoint has all its entries.
    pub(crate) fn spill(&mut self, checkpoint: &Checkpoint) {
        let end = checkpoint.mark.end.offset;
        let (removed, since) = match &mut self.overlay {
            None if end < self.entry && !planted(Bug::SpilledTooEarly) => return,
            None => {
                let written = self.journal.keys().map(|key| (Key::from_slice(key), self.entry));
                (written.collect(), self.entry)
            }
            Some(overlay) if end == overlay.since && overlay.loaded.is_none() => return,
            Some(overlay) => {
                let removed = std::mem::take(&mut overlay.removed).into_iter();
                (removed.filter(|(_, entry)| *entry >= end).collect(), end)
            }
        };
        self.rely_on(checkpoint.tree.clone(), removed, since);
        self.maps.drop_before(since);
    }

    /// Moves all rows to a tree in memory, for a task without a changelog.
    pub(crate) fn spill_to_memory(&mut self) {
        self.spill_all(self.tree().unwrap_or_else(|| Arc::new(MemoryTree::default())));
    }

    /// The tree with the rows that are not in memory.
    pub(crate) fn tree(&self) -> Option<Arc<dyn Tree>> {
        self.overlay.as_ref().map(|overlay| overlay.tree.clone())
    }

    /// Moves all rows to [`Self::tree`], or the first time to an empty one, for a task without a changelog.
    pub(crate) fn spill_all(&mut self, tree: Arc<dyn Tree>) {
        self.journal.refresh(&mut self.maps);
        let overlay = self.overlay.as_ref();
        let rows: Vec<_> = Merged(self.maps.scan(Bound::Unbounded, Bound::Unbounded)).collect();
        let removed = overlay.into_iter().flat_map(|overlay| overlay.removed.keys());
        let mut changes: BTreeMap<_, _> = removed.map(|key| (&key[..], None)).collect();
        changes.extend(rows.iter().map(|(key, value)| (&key[..], Some(*value))));
        noted(tree.ingest(&changes.into_iter().collect::<Vec<_>>()), &self.failure);
        self.rely_on(tree, BTreeMap::new(), self.entry);
        self.maps.clear();
    }

    /// Reads the rows that the maps lack from this tree.
    fn rely_on(&mut self, tree: Arc<dyn Tree>, removed: BTreeMap<Key, Offset>, since: Offset) {
        let size = self.size();
        let (last_keys, gaps, loaded, at_hand) = Default::default();
        let removed_bytes = removed.keys().map(|key| key.len() + ROW_BYTES).sum();
        let overlay =
            Overlay { tree, removed, removed_bytes, since, last_keys, gaps, size, loaded, at_hand };
        self.overlay = Some(Box::new(overlay));
    }

    /// Loads rows from the checkpoint, for about `bytes_max` of memory. After the last one, the store is in
    /// memory.
    pub(crate) fn load_some(&mut self, bytes_max: usize) {
        let Some(Overlay { tree, removed, loaded, .. }) = self.overlay.as_deref_mut() else {
            return;
        };
        let loaded = loaded.get_or_insert_with(|| Key::from_slice(MARK));
        let mut bytes = 0;
        for row in tree.range(Bound::Excluded(loaded), Bound::Unbounded) {
            let Some((key, value)) = noted(row, &self.failure) else { return };
            let slot = self.maps.slot_by_full_key(&key);
            let has_changed = slot.row().is_some() || removed.contains_key(&key[..]);
            if !has_changed || planted(Bug::ChangedRowLoaded) {
                slot.set(Some(&value), WriteId::NONE, Offset(i64::MIN));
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
    /// Records a change in the entry at this offset.
    pub(super) fn on_change(&mut self, (key, value): Change<'_>, entry: Offset) {
        if value.is_none() && self.removed.insert(Key::from_slice(key), entry).is_none() {
            self.removed_bytes += key.len() + ROW_BYTES;
        }
    }

    /// The value of a key that its map lacks.
    pub(super) fn get(
        &self,
        map: StoreId,
        key: &[u8],
        failure: &OnceCell<CheckpointError>,
    ) -> Option<Bytes> {
        if self.is_after_last(map, [key, key], failure) || self.removed.contains_key(key) {
            return None;
        }
        noted(self.tree.get(key), failure)?
    }

    /// Whether the rows of the tree end before a range of a map, so that it need not be read. This is usual
    /// for keys that ascend, such as times and serial numbers. Keys are grouped by their first byte, with
    /// which operators separate the parts of a store, such as the sides of a join.
    pub(super) fn is_after_last(
        &self,
        map: StoreId,
        [first, last]: [&[u8]; 2],
        failure: &OnceCell<CheckpointError>,
    ) -> bool {
        let KeyParts { due, prefix, .. } = KeyParts::of(first);
        let at = if due.is_some() { size_of_val(&TIMER) } else { prefix.len() };
        let Some(group) = first.get(..=at).filter(|it| last.starts_with(it)) else { return false };
        let mut last_keys = self.last_keys.borrow_mut();
        let last_key = last_keys.entry((map, group[at])).or_insert_with(|| {
            let end = Key::after_prefix(group);
            let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let row = self.tree.range(Bound::Included(group), end).next_back()?;
            noted(row, failure).map(|(key, _)| Key::from_slice(&key))
        });
        last_key.as_deref() < Some(first)
    }

    /// Keeps bytes that were read until [`Self::release_cache`].
    pub(super) fn keep(&self, bytes: Bytes) -> &[u8] {
        self.at_hand.keep(bytes)
    }

    /// The rows in a range of the tree whose keys were not removed.
    pub(super) fn range<'r>(
        &'r self,
        (first, last): (Bound<&[u8]>, Bound<&[u8]>),
        failure: &'r OnceCell<CheckpointError>,
    ) -> SavedRows<'r> {
        let unread = half_open(first, last);
        let gaps = self.gaps.borrow();
        let rows: TreeRange = match unread.as_ref().map(|keys| gaps.trim(keys)) {
            Some(keys) if keys.is_empty() => Box::new(std::iter::empty()),
            Some(keys) => self.tree.range(Bound::Included(keys.start), Bound::Excluded(keys.end)),
            None => self.tree.range(first, last),
        };
        SavedRows { rows, unread, overlay: self, failure }
    }

    /// Drops the rows that were read.
    pub(super) fn release_cache(&mut self) {
        if self.at_hand.count.get() > 0 {
            self.at_hand = AtHand::default();
        }
    }
}

/// The rows in a range of the tree whose keys were not removed. It ends at the first error.
pub(super) struct SavedRows<'r> {
    rows: TreeRange,
    /// The whole range, until the first read has found the gap at one of its ends.
    unread: Option<Range<Key>>,
    overlay: &'r Overlay,
    failure: &'r OnceCell<CheckpointError>,
}

impl<'r> SavedRows<'r> {
    fn read(
        &mut self,
        next: impl Fn(&mut TreeRange) -> Option<<TreeRange as Iterator>::Item>,
    ) -> Option<(&'r [u8], &'r [u8])> {
        let Overlay { removed, at_hand, .. } = self.overlay;
        loop {
            let row = next(&mut self.rows);
            let Some((key, value)) = row.and_then(|row| noted(row, self.failure)) else {
                self.rows = Box::new(std::iter::empty());
                return None;
            };
            if key != MARK && !removed.contains_key(&key[..]) {
                return Some((at_hand.keep(key), at_hand.keep(value)));
            }
        }
    }
}

impl<'r> Iterator for SavedRows<'r> {
    type Item = (&'r [u8], &'r [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.read(Iterator::next);
        if let Some(Range { start, end }) = self.unread.take() {
            let end = row.map_or(end, |(key, _)| Key::from_slice(key));
            self.overlay.gaps.borrow_mut().add(start..end);
        }
        row
    }
}

impl DoubleEndedIterator for SavedRows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let row = self.read(DoubleEndedIterator::next_back);
        if let Some(Range { start, end }) = self.unread.take() {
            let start = row.map_or(start, |(key, _)| successor(key));
            self.overlay.gaps.borrow_mut().add(start..end);
        }
        row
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
