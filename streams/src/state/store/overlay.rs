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
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::Offset;

use super::{Key, ROW_BYTES, Size, StateStore, Value, noted};
use crate::bugs::{Bug, planted};
use crate::state::checkpoint::memory::MemoryTree;
use crate::state::checkpoint::{Checkpoint, CheckpointError, MARK, Tree, TreeRange};
use crate::state::timers::TIMER;

/// What a store needs in addition to its map while that lacks rows.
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
    /// A store with the rows of a checkpoint.
    pub(crate) fn over(checkpoint: &Checkpoint) -> Self {
        let mut store = Self { entry: checkpoint.mark.end.offset, ..Self::default() };
        store.keep_only(BTreeMap::new(), checkpoint.tree.clone(), store.entry);
        if !planted(Bug::TimersNotRestored) {
            (store.first_timer, store.is_timer_removed) = (Some(Key::from_slice(&[TIMER])), true);
        }
        store.end_replay();
        store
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
        self.map_bytes + (self.map.len() + changed) * ROW_BYTES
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
            None => self.changed.iter().map(|key| (key.clone(), self.entry)).collect(),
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
        let keys: Vec<_> = match overlay {
            Some(overlay) => overlay.changed.keys().collect(),
            None => self.map.keys().collect(),
        };
        let changes: Vec<_> = keys.into_iter().map(|key| (&key[..], self.get(key))).collect();
        noted(tree.ingest(&changes), &self.failure);
        self.keep_only(BTreeMap::new(), tree, self.entry);
    }

    /// Drops all rows but the `changed` ones. The tree has the others.
    fn keep_only(&mut self, changed: BTreeMap<Key, Offset>, tree: Arc<dyn Tree>, since: Offset) {
        let (size, mut kept) = (self.size(), changed.keys().peekable());
        // To build the map again in one pass is much faster than to remove most of its rows.
        let rows = std::mem::take(&mut self.map).into_iter().filter(|(key, _)| {
            while kept.next_if(|kept| *kept < key).is_some() {}
            kept.peek() == Some(&key)
        });
        self.map = rows.collect();
        self.map_bytes = self.map.iter().map(|(key, value)| key.len() + value.len()).sum();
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
                self.map.insert(Key::from_slice(&key), Value::from_slice(&value));
                self.map_bytes += key.len() + value.len();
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

    /// The value of a key that the map lacks.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, CheckpointError> {
        if self.changed.contains_key(key) {
            return Ok(None);
        }
        Ok(self.tree.get(key)?.map(|value| self.at_hand.keep(value)))
    }

    /// Adds the rows of the tree to a range of the map.
    pub(super) fn merge<'r>(
        &'r self,
        map: btree_map::Range<'r, Key, Value>,
        (first, last): (Bound<&[u8]>, Bound<&[u8]>),
        failure: &'r OnceCell<CheckpointError>,
    ) -> Box<Merged<'r>> {
        let Self { tree, changed, at_hand, .. } = self;
        let tree = Unchanged { rows: tree.range(first, last), changed, at_hand, failure };
        Box::new(Merged { map: Ends::new(map), tree: Ends::new(tree) })
    }

    /// Drops the rows that were read.
    pub(super) fn release_cache(&mut self) {
        if self.at_hand.count.get() > 0 {
            self.at_hand = AtHand::default();
        }
    }
}

/// One end of a range.
#[derive(Clone, Copy)]
pub(super) enum End {
    Front,
    Back,
}

/// A range of the map and of the tree, in order, from both ends.
pub(crate) struct Merged<'r> {
    map: Ends<btree_map::Range<'r, Key, Value>>,
    tree: Ends<Unchanged<'r>>,
}

impl<'r> Merged<'r> {
    pub(super) fn take(&mut self, end: End) -> Option<(&'r [u8], &'r [u8])> {
        let order = match (self.map.peek(end), self.tree.peek(end), end) {
            (Some((own, _)), Some((other, _)), End::Front) => own[..].cmp(other),
            (Some((own, _)), Some((other, _)), End::Back) => other.cmp(&own[..]),
            (Some(_), None, _) => Ordering::Less,
            (None, ..) => Ordering::Greater,
        };
        // A row that was loaded is in both.
        let of_tree = order.is_ge().then(|| self.tree.take(end)).flatten();
        let of_map = order.is_le().then(|| self.map.take(end)).flatten();
        of_map.map(|(key, value)| (&key[..], &value[..])).or(of_tree)
    }
}

/// An iterator whose next item at each end can be inspected.
struct Ends<I: Iterator> {
    rest: I,
    front: Option<I::Item>,
    back: Option<I::Item>,
}

impl<I: DoubleEndedIterator<Item: Copy>> Ends<I> {
    fn new(rest: I) -> Self {
        Self { rest, front: None, back: None }
    }

    fn peek(&mut self, end: End) -> Option<I::Item> {
        let item = self.take(end);
        match end {
            End::Front => self.front = item,
            End::Back => self.back = item,
        }
        item
    }

    fn take(&mut self, end: End) -> Option<I::Item> {
        let Self { rest, front, back } = self;
        match end {
            End::Front => front.take().or_else(|| rest.next()).or_else(|| back.take()),
            End::Back => back.take().or_else(|| rest.next_back()).or_else(|| front.take()),
        }
    }
}

/// The rows in a range of the tree whose keys have not changed. It ends at the first error.
struct Unchanged<'r> {
    rows: TreeRange,
    changed: &'r BTreeMap<Key, Offset>,
    at_hand: &'r AtHand,
    failure: &'r OnceCell<CheckpointError>,
}

impl<'r> Unchanged<'r> {
    fn read(&mut self, end: End) -> Option<(&'r [u8], &'r [u8])> {
        loop {
            let row = match end {
                End::Front => self.rows.next(),
                End::Back => self.rows.next_back(),
            };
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
        self.read(End::Front)
    }
}

impl DoubleEndedIterator for Unchanged<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.read(End::Back)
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
