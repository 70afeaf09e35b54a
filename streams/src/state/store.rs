//! The state store of a task: rows of bytes, ordered by key.
//!
//! Operators' stores and the task's own metadata (positions, sequences) are rows of the same kind, so one
//! mechanism logs, restores and compacts all of it.
//!
//! The rows are in [`maps`] in memory, where they are changed in place, and the [`journal`] lists the writes
//! of the current step. After a restart, or if the tasks of the node exceed their [`budget`], the maps have
//! only some rows, and the others are read from the task's checkpoint: see [`overlay`]. Callers see no
//! difference: rows that were read from the disk stay in memory until something changes.
//!
//! **If the disk fails**, some rows are missing. From then on, [`StateStore::failure`] returns the error, and
//! no output that was computed from such rows may leave the task. The changelog has all rows.

use std::cell::{Cell, OnceCell};
use std::collections::btree_map;
use std::ops::Bound;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp};

use crate::bugs::{Bug, planted};
use crate::state::checkpoint::CheckpointError;
use crate::state::timers::{Timer, due_of, ordered};

pub(crate) mod budget;
mod gaps;
mod journal;
mod key;
mod maps;
mod merged;
mod overlay;

pub(crate) use journal::Changes;
use journal::{Before, Journal, WriteId};
pub(crate) use key::Key;
pub(crate) use maps::{FullKey, GLOBAL, STORE, StoreId, TIMER};
use maps::{KeyParts, Maps, Row, Slot};
use merged::{Merged, Part};
use overlay::Overlay;

/// The approximate memory overhead of a row: its slot of 88 bytes in a node that is half to two thirds full.
const ROW_BYTES: usize = 144;

/// The row with the size of the store: `bytes u64 | rows u64`. Without it, a replay would have to look up
/// each changed row in the checkpoint.
const SIZE: &[u8] = &[0, b'n'];

/// A task's rows, ordered by key: in memory, or partly in its checkpoint.
#[derive(Default)]
pub(crate) struct StateStore {
    maps: Maps,
    /// `None` if the maps have all rows.
    overlay: Option<Box<Overlay>>,
    /// The offset of the changelog entry to which changes belong now.
    entry: Offset,
    failure: OnceCell<CheckpointError>,
    /// How often a key or a range of one store was searched. A benchmark has budgets for it.
    pub(crate) searches: Cell<u64>,
    journal: Journal,
    written: Written,
    /// The time of the first timer, and its full key (empty without one): see [`crate::state::timers`].
    pub(crate) next_due: Option<Timestamp>,
    first_timer: Vec<u8>,
    /// That timer was removed, and the next one has not been looked up yet.
    is_timer_removed: bool,
}

/// The bytes of the full keys and values that were written. Repeated writes count again.
#[derive(Default)]
struct Written {
    by_step: usize,
    by_record: usize,
    /// By how much the current record has increased the size of the store.
    growth: isize,
}

/// The bytes of all full keys and values, and the number of rows.
#[derive(Clone, Copy, Default)]
struct Size {
    bytes: usize,
    rows: usize,
}

/// A range of a store's rows, in order.
pub(crate) enum Range<'r> {
    Memory(btree_map::Range<'r, Key, Row>),
    Merged(Merged<'r, &'r [u8]>),
}

/// The result of a search for a key. It reads and writes the row without another search.
pub(crate) struct RowMut<'s> {
    slot: Slot<'s>,
    /// The value in the checkpoint, if the map lacks the row.
    saved: Option<Bytes>,
    overlay: Option<&'s mut Overlay>,
    entry: Offset,
    journal: &'s mut Journal,
    written: &'s mut Written,
}

impl StateStore {
    /// Why rows were lost, if any were: see the module.
    pub(crate) fn failure(&self) -> Option<&CheckpointError> {
        self.failure.get()
    }

    /// The id of the store with this prefix. It stays valid when the rows are dropped or restored.
    pub(crate) fn open(&mut self, prefix: &[u8]) -> StoreId {
        self.maps.open(prefix)
    }

    /// Drops all rows and changes without logging that.
    pub(crate) fn reset(&mut self) {
        self.maps.clear();
        *self = Self { maps: std::mem::take(&mut self.maps), ..Self::default() };
    }

    #[inline]
    pub(crate) fn get(&self, store: StoreId, key: &[u8]) -> Option<&[u8]> {
        self.searches.update(|count| count + 1);
        store.assert_owns(key);
        let rows = self.maps.rows(store);
        if let Some(row) = Key::inline(key).map_or_else(|| rows.get(key), |key| rows.get(&key)) {
            return Some(&row.value);
        }
        let overlay = self.overlay.as_ref()?;
        Some(overlay.keep(overlay.get(store, &self.maps.full_key(store, key), &self.failure)?))
    }

    /// Searches for a row in order to read it and then write it. A key that is not inline is allocated.
    #[inline]
    pub(crate) fn row_mut(&mut self, store: StoreId, key: &[u8]) -> RowMut<'_> {
        store.assert_owns(key);
        self.search(store, Key::from_slice(key))
    }

    #[inline]
    fn search(&mut self, store: StoreId, key: Key) -> RowMut<'_> {
        self.searches.update(|count| count + 1);
        self.release_cache();
        let Self { maps, overlay, entry, failure, journal, written, .. } = self;
        let slot = maps.slot(store, key);
        let overlay = overlay.as_deref_mut();
        let saved = match (&overlay, slot.row()) {
            (Some(overlay), None) => overlay.get(store, &slot.full_key(), failure),
            _ => None,
        };
        RowMut { slot, saved, overlay, entry: *entry, journal, written }
    }

    /// Sets a row. `None` removes it.
    pub(crate) fn put(&mut self, store: StoreId, key: &[u8], value: Option<&[u8]>) {
        self.row_mut(store, key).set(value);
    }

    /// Sets a row or a timer of any store by its full key. `None` removes it.
    pub(crate) fn put_by_full_key(&mut self, full_key: &[u8], value: Option<&[u8]>) {
        let (store, key) = self.maps.locate(full_key);
        self.search(store, key).set(value);
        self.note_timer(full_key, value.is_some());
        self.find_first_timer();
    }

    /// Sets or removes a timer.
    pub(super) fn put_timer(
        &mut self,
        due: Timestamp,
        store: StoreId,
        payload: &[u8],
        is_set: bool,
    ) {
        let key = Key::concat(&[&ordered(due.0), payload]);
        if self.next_due.is_none_or(|first| due <= first) {
            self.note_timer(&self.maps.full_key(store.timers(), &key), is_set);
        }
        self.search(store.timers(), key).set(is_set.then_some(b""));
        self.find_first_timer();
    }

    /// The timer with this full key.
    pub(crate) fn timer<'k>(&mut self, full_key: &'k [u8]) -> Timer<'k> {
        let KeyParts { prefix, rest, .. } = KeyParts::of(full_key);
        Timer { due: due_of(full_key), store: self.open(prefix), payload: rest }
    }

    /// The size of the current record's changes. Repeated changes count again.
    #[inline]
    pub(crate) fn touched_bytes(&self) -> usize {
        self.written.by_record
    }

    /// Whether the store is larger than before the current record.
    pub(crate) fn has_grown(&self) -> bool {
        self.written.growth > 0
    }

    /// Removes a row and returns its value.
    pub(crate) fn take(&mut self, store: StoreId, key: &[u8]) -> Option<Vec<u8>> {
        let row = self.row_mut(store, key);
        let value = row.get()?.to_vec();
        row.set(None);
        Some(value)
    }

    /// Sets a row from the changelog, without reading the disk. Call [`Self::end_replay`] after the last row.
    pub(crate) fn apply(&mut self, full_key: &[u8], value: Option<&[u8]>) {
        self.set_unlogged(full_key, value, WriteId::NONE);
    }

    fn set_unlogged(&mut self, full_key: &[u8], value: Option<&[u8]>, write: WriteId) {
        self.maps.slot_by_full_key(full_key).set(value, write, self.entry);
        if let Some(overlay) = &mut self.overlay {
            overlay.on_change((full_key, value), self.entry);
        }
        self.note_timer(full_key, value.is_some());
    }

    /// Updates what is derived from the rows, after some were replayed.
    pub(crate) fn end_replay(&mut self) {
        assert!(
            self.journal.keys().next().is_none() || planted(Bug::StateKeptAfterLoss),
            "a task has written rows before the end of its replay"
        );
        self.find_first_timer();
        if self.is_in_memory() || planted(Bug::SizeNotRestored) {
            return;
        }
        let row = self.get(StoreId::TASK, SIZE).and_then(<[u8]>::first_chunk).copied();
        let both = row.map_or(0, u128::from_be_bytes);
        if let Some(overlay) = &mut self.overlay {
            overlay.size = Size { bytes: (both >> 64) as usize, rows: both as u64 as usize };
        }
    }

    /// Updates the row with the size of the store. It must be the last change of each entry.
    pub(crate) fn put_size(&mut self) {
        // The first time, the row itself adds to the size.
        for _ in 0..2 {
            let Size { bytes, rows } = self.size();
            let row = ((bytes as u128) << 64 | rows as u128).to_be_bytes();
            if self.get(StoreId::TASK, SIZE) == Some(&row) {
                return;
            }
            self.put(StoreId::TASK, SIZE, Some(&row));
        }
    }

    /// The offset of the changelog entry to which changes belong now. All earlier entries are applied.
    pub(crate) fn entry(&self) -> Offset {
        self.entry
    }

    pub(crate) fn set_entry(&mut self, entry: Offset) {
        self.entry = entry;
    }

    /// Caches the first timer. On the disk, a search would have to skip the tombstones of all earlier ones.
    fn note_timer(&mut self, key: &[u8], is_set: bool) {
        if key.first() != Some(&TIMER) {
            return;
        }
        let first = self.first_timer();
        if is_set && first.is_none_or(|first| key <= first) {
            key.clone_into(&mut self.first_timer);
            self.next_due = Some(due_of(key));
            self.is_timer_removed = false;
        } else if !is_set && first == Some(key) {
            self.is_timer_removed = true;
        }
    }

    /// Looks up the first timer if the cached one was removed.
    fn find_first_timer(&mut self) {
        if !self.is_timer_removed {
            return;
        }
        let Self { maps, overlay, failure, first_timer: first, .. } = self;
        let later = (Bound::Excluded(&first[..]), Bound::Excluded(&[TIMER + 1][..]));
        let saved = overlay.as_ref().and_then(|overlay| overlay.range(later, failure).next());
        first.clear();
        maps.append_first_timer(first);
        if let Some((key, _)) = saved
            && (first.is_empty() || key < first.as_slice())
        {
            key.clone_into(first);
        }
        self.next_due = self.first_timer().map(due_of);
        self.is_timer_removed = false;
    }

    /// Drops the cached rows from the disk.
    #[inline]
    pub(crate) fn release_cache(&mut self) {
        if let Some(overlay) = &mut self.overlay {
            overlay.release_cache();
        }
    }

    /// Starts a record: the changes of the previous one can no longer be rolled back.
    #[inline]
    pub(crate) fn begin_record(&mut self) {
        self.journal.begin_record();
        (self.written.by_record, self.written.growth) = (0, 0);
        self.release_cache();
    }

    /// Reverts the changes of the current record.
    pub(crate) fn roll_back(&mut self) {
        let mut journal = std::mem::take(&mut self.journal);
        journal.roll_back(|key, before, previous| {
            let value = self.maps.slot_by_full_key(key).row().map(|row| row.value.clone());
            let value = value.as_deref();
            let before = match before {
                Before::Value(before) => before,
                Before::Length(length) => value.map(|value| &value[..length]),
            };
            self.set_unlogged(key, before, previous);
            if let Some(overlay) = &mut self.overlay {
                overlay.size.replace(key.len(), value, before);
            }
        });
        self.journal = journal;
        self.find_first_timer();
        self.begin_record();
    }

    /// Ends a step and its last record. Returns the changes since the last call.
    pub(crate) fn take_changes(&mut self) -> Changes {
        self.written = Written::default();
        *self.searches.get_mut() += self.journal.refresh(&mut self.maps);
        self.journal.take()
    }

    /// The size of the changes since then. Repeated changes count again.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.written.by_step
    }

    /// The part of [`Self::changed_bytes`] that needs no room in the entry.
    pub(crate) fn reused_bytes(&self) -> usize {
        self.journal.reused_bytes
    }

    /// The full key of the first timer.
    pub(crate) fn first_timer(&self) -> Option<&[u8]> {
        (!self.first_timer.is_empty()).then_some(self.first_timer.as_slice())
    }

    /// The rows and timers of all stores between two full keys, in order, with their full keys.
    pub(crate) fn scan(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> Merged<'_, FullKey> {
        let mut parts = self.maps.scan(first, last);
        if let Some(overlay) = &self.overlay {
            let saved = overlay.range((first, last), &self.failure);
            parts.push(Part::new(saved.map(|(key, value)| (FullKey::from(key), value))));
        }
        Merged(parts)
    }

    /// Like [`Self::scan`], for everything after a full key.
    pub(crate) fn scan_after(&self, full_key: &[u8]) -> Merged<'_, FullKey> {
        self.scan(Bound::Excluded(full_key), Bound::Unbounded)
    }

    /// Like [`Self::scan`], for the full keys that start with `prefix`.
    pub(crate) fn scan_prefix(&self, prefix: &[u8]) -> Merged<'_, FullKey> {
        let end = Key::after_prefix(prefix);
        self.scan(Bound::Included(prefix), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    pub(crate) fn range(
        &self,
        store: StoreId,
        first: Bound<&[u8]>,
        last: Bound<&[u8]>,
    ) -> Range<'_> {
        self.searches.update(|count| count + 1);
        assert!(store != StoreId::TASK || last != Bound::Unbounded, "the range includes stores");
        let key_of = |bound: Bound<&[u8]>| match bound {
            Bound::Included(key) | Bound::Excluded(key) => Key::from_slice(key),
            Bound::Unbounded => Key::from_slice(b""),
        };
        let keys = (key_of(first), key_of(last));
        let bounds = (first.map(|_| &keys.0), last.map(|_| &keys.1));
        let in_memory = Range::Memory(self.maps.rows(store).range::<Key, _>(bounds));
        let Some(overlay) = &self.overlay else { return in_memory };
        let [first, mut last] =
            [first, last].map(|it| it.map(|key| self.maps.full_key(store, key)));
        if let (
            Bound::Included(first) | Bound::Excluded(first),
            Bound::Included(last) | Bound::Excluded(last),
        ) = (&first, &last)
            && overlay.is_after_last(store, [first, last], &self.failure)
        {
            return in_memory;
        }
        let prefix = self.maps.full_key(store, b"");
        if last == Bound::Unbounded {
            let end = Key::after_prefix(&prefix).map(|key| FullKey::from(&key[..]));
            last = end.map_or(Bound::Unbounded, Bound::Excluded);
        }
        let bounds = [&first, &last].map(|bound| bound.as_ref().map(|key| &key[..]));
        let saved = overlay.range(bounds.into(), &self.failure);
        let length = prefix.len();
        let saved = saved.map(move |(key, value)| (&key[length..], value));
        Range::Merged(Merged(vec![Part::new(in_memory), Part::new(saved)]))
    }

    /// The rows of a store after a key, in order.
    pub(crate) fn behind(&self, store: StoreId, key: &[u8]) -> Range<'_> {
        self.range(store, Bound::Excluded(key), Bound::Unbounded)
    }

    /// The rows of a store from a key on, in order.
    pub(crate) fn starting_at(&self, store: StoreId, key: &[u8]) -> Range<'_> {
        self.range(store, Bound::Included(key), Bound::Unbounded)
    }

    /// The rows of a store whose keys start with `prefix`, in order: the rest of the key, and the value.
    pub(crate) fn at<'r>(
        &'r self,
        store: StoreId,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'r [u8], &'r [u8])> + use<'r> {
        // With an end, a search on the disk does not skip the tombstones of later keys.
        let end = Key::after_prefix(prefix);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let rows = self.range(store, Bound::Included(prefix), end);
        let length = prefix.len();
        rows.map(move |(key, value)| (&key[length..], value))
    }

    /// The rows of a store between two keys, both inclusive, in order.
    pub(crate) fn between(&self, store: StoreId, first: &[u8], last: &[u8]) -> Range<'_> {
        self.range(store, Bound::Included(first), Bound::Included(last))
    }

    /// The last key of a store up to `key`, among the rows in memory. The checkpoint may have a later one.
    pub(crate) fn last_in_memory(&self, store: StoreId, key: &Key) -> Option<&[u8]> {
        self.searches.update(|count| count + 1);
        self.maps.rows(store).range::<Key, _>(..=key).next_back().map(|(key, _)| &key[..])
    }

    /// The name, the rows and the bytes of each store, without those that are only in the checkpoint.
    pub(crate) fn sizes_in_memory(&self) -> impl Iterator<Item = (&[u8], usize, usize)> {
        self.maps.sizes()
    }

    /// Bytes of all full keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.size().bytes
    }

    fn size(&self) -> Size {
        self.overlay.as_ref().map_or(self.maps.size(), |overlay| overlay.size)
    }
}

impl RowMut<'_> {
    #[inline]
    pub(crate) fn get(&self) -> Option<&[u8]> {
        self.slot.row().map(|row| &row.value[..]).or(self.saved.as_deref())
    }

    /// Sets the row. `None` removes it.
    pub(crate) fn set(self, value: Option<&[u8]>) {
        let Self { slot, saved, overlay, entry, journal, written } = self;
        let (before, previous) = match slot.row() {
            Some(row) => (Some(&row.value[..]), row.last_write),
            None => (saved.as_deref(), WriteId::NONE),
        };
        let key_bytes = slot.full_key_bytes();
        let bytes = key_bytes + value.map_or(0, <[u8]>::len);
        written.by_step += bytes;
        written.by_record += bytes;
        // The task's own rows are always logged, so that no entry is empty.
        if before == value && saved.is_none() && slot.is_in_store() {
            return;
        }
        written.growth +=
            row_bytes(key_bytes, value) as isize - row_bytes(key_bytes, before) as isize;
        let (write, key) = journal.record(&slot, value, before, previous);
        if let Some(overlay) = overlay {
            overlay.size.replace(key_bytes, before, value);
            overlay.on_change((key, value), entry);
        }
        slot.set(value, write, entry);
    }

    /// Appends to the value, or creates the row. Only the first change in a step copies the whole value.
    pub(crate) fn append(self, bytes: &[u8]) {
        let row = self.slot.row();
        if !row.is_some_and(|row| self.journal.record_append(row.last_write, row.value.len())) {
            let value = self.get().map(|before| [before, bytes].concat());
            return self.set(Some(value.as_deref().unwrap_or(bytes)));
        }
        self.written.by_step += bytes.len();
        self.written.by_record += bytes.len();
        self.written.growth += bytes.len() as isize;
        if let Some(overlay) = self.overlay {
            overlay.size.bytes += bytes.len();
        }
        self.slot.append(bytes);
    }
}

impl Size {
    /// Counts the change of a row whose full key has `key_bytes`.
    fn replace(&mut self, key_bytes: usize, before: Option<&[u8]>, after: Option<&[u8]>) {
        // After a failure of the disk, the previous value may be wrong.
        self.bytes =
            (self.bytes + row_bytes(key_bytes, after)).saturating_sub(row_bytes(key_bytes, before));
        self.rows = (self.rows + after.iter().len()).saturating_sub(before.iter().len());
    }
}

fn row_bytes(key_bytes: usize, value: Option<&[u8]>) -> usize {
    value.map_or(0, |value| key_bytes + value.len())
}

/// The result, or `None` if the disk has failed. The first error is kept.
fn noted<T>(result: Result<T, CheckpointError>, failure: &OnceCell<CheckpointError>) -> Option<T> {
    result.map_err(|error| _ = failure.set(error)).ok()
}

impl<'r> Iterator for Range<'r> {
    type Item = (&'r [u8], &'r [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Memory(rows) => rows.next().map(|(key, row)| (&key[..], &row.value[..])),
            Self::Merged(rows) => rows.next(),
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Memory(rows) => rows.next_back().map(|(key, row)| (&key[..], &row.value[..])),
            Self::Merged(rows) => rows.next_back(),
        }
    }
}

impl std::fmt::Debug for StateStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} rows, {} of them in memory", self.size().rows, self.maps.size().rows)
    }
}

#[cfg(test)]
mod tests;
