//! The state store of a task: rows of bytes, ordered by key.
//!
//! Operators' stores and the task's own metadata (positions, sequences) are rows of the same kind, so one
//! mechanism logs, restores and compacts all of it.
//!
//! A store is a map in memory. After a restart, or if the tasks of the node exceed their [`budget`], the map
//! has only some rows, and the others are read from the task's checkpoint: see [`overlay`]. Callers see no
//! difference: rows that were read from the disk stay in memory until something changes.
//!
//! **If the disk fails**, some rows are missing. From then on, [`StateStore::failure`] returns the error, and
//! no output that was computed from such rows may leave the task. The changelog has all rows.

use std::cell::OnceCell;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use smallvec::SmallVec;
use vltava_protocol::ids::{Offset, Timestamp};

use crate::bugs::{Bug, planted};
use crate::state::checkpoint::CheckpointError;
use crate::state::timers::{TIMER, due_of};

pub(crate) mod budget;
mod key;
mod overlay;

pub(crate) use key::Key;
use overlay::{End, Merged, Overlay};

pub(crate) type Value = SmallVec<[u8; 16]>;

/// The approximate memory overhead of a row: its slot in the map, and the allocator's.
const ROW_BYTES: usize = 64;

/// The row with the size of the store: `bytes u64 | rows u64`. Without it, a replay would have to look up
/// each changed row in the checkpoint.
const SIZE: &[u8] = &[0, b'n'];

/// A task's rows, ordered by key: in memory, or partly in its checkpoint.
#[derive(Default)]
pub(crate) struct StateStore {
    map: BTreeMap<Key, Value>,
    /// Bytes of the keys and values in the map.
    map_bytes: usize,
    /// `None` if the map has all rows.
    overlay: Option<Box<Overlay>>,
    /// The offset of the changelog entry to which changes belong now.
    entry: Offset,
    failure: OnceCell<CheckpointError>,
    /// The keys changed since the last call of [`Self::take_changed`], and the size of these changes.
    changed: Vec<Key>,
    changed_bytes: usize,
    /// The time of the first timer, and its key: see [`crate::state::timers`].
    pub(crate) next_due: Option<Timestamp>,
    first_timer: Option<Key>,
    /// That timer was removed, and the next one has not been looked up yet.
    is_timer_removed: bool,
    /// The previous values of the rows that the current record has changed, oldest first.
    touched: Vec<(Key, Option<Value>)>,
    /// The size of those changes, and by how much they have increased the size of the store.
    touched_bytes: usize,
    growth_bytes: isize,
}

/// The bytes of all keys and values, and the number of rows.
#[derive(Clone, Copy, Default)]
struct Size {
    bytes: usize,
    rows: usize,
}

/// A range of rows, in order.
pub(crate) enum Range<'r> {
    Memory(btree_map::Range<'r, Key, Value>),
    Merged(Box<Merged<'r>>),
}

impl StateStore {
    /// Why rows were lost, if any were: see the module.
    pub(crate) fn failure(&self) -> Option<&CheckpointError> {
        self.failure.get()
    }

    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        match Key::inline(key).map_or_else(|| self.map.get(key), |key| self.map.get(&key)) {
            Some(value) => Some(value),
            None => noted(self.overlay.as_ref()?.get(key), &self.failure)?,
        }
    }

    /// Sets a row. `None` removes it.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let before = self.replace(key, value);
        let size = |value: Option<&[u8]>| value.map_or(0, |it| key.len() + it.len()) as isize;
        self.growth_bytes += size(value) - size(before.as_deref());
        self.touched.push((Key::from_slice(key), before));
        self.changed.push(Key::from_slice(key));
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        self.changed_bytes += bytes;
        self.touched_bytes += bytes;
    }

    /// The size of the current record's changes. Repeated changes count again.
    #[inline]
    pub(crate) fn touched_bytes(&self) -> usize {
        self.touched_bytes
    }

    /// Whether the store is larger than before the current record.
    pub(crate) fn has_grown(&self) -> bool {
        self.growth_bytes > 0
    }

    /// Removes a row and returns its value.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        let value = self.get(key)?.to_vec();
        self.put(key, None);
        Some(value)
    }

    /// Sets a row without logging it. Returns the previous value.
    fn replace(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Value> {
        let before = if self.is_in_memory() {
            self.apply(key, value)
        } else {
            self.replace_spilled(key, value)
        };
        if self.is_timer_removed {
            self.find_first_timer();
        }
        before
    }

    fn replace_spilled(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Value> {
        let before = self.get(key).map(Value::from_slice);
        self.release_cache();
        self.apply(key, value);
        let size = &mut self.overlay.as_mut()?.size;
        let bytes = |value: Option<&[u8]>| value.map_or(0, |value| key.len() + value.len());
        // After a failure, the previous value may be wrong.
        size.bytes = (size.bytes + bytes(value)).saturating_sub(bytes(before.as_deref()));
        size.rows = (size.rows + usize::from(value.is_some())).saturating_sub(before.iter().len());
        before
    }

    /// Sets a row from the changelog, without reading the disk. Returns the previous value in the map. Call
    /// [`Self::end_replay`] after the last row.
    pub(crate) fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Value> {
        let before = match value {
            Some(value) => self.map.insert(Key::from_slice(key), Value::from_slice(value)),
            None => match Key::inline(key) {
                Some(key) => self.map.remove(&key),
                None => self.map.remove(key),
            },
        };
        self.map_bytes += value.map_or(0, |value| key.len() + value.len());
        self.map_bytes -= before.as_ref().map_or(0, |before| key.len() + before.len());
        if let Some(overlay) = &mut self.overlay {
            overlay.on_change(key, self.entry);
        }
        if key.first() == Some(&TIMER) {
            self.note_timer(key, value.is_some());
        }
        before
    }

    /// Updates what is derived from the rows, after some were replayed.
    pub(crate) fn end_replay(&mut self) {
        if self.is_timer_removed {
            self.find_first_timer();
        }
        if self.is_in_memory() || planted(Bug::SizeNotRestored) {
            return;
        }
        let row = self.get(SIZE).and_then(<[u8]>::first_chunk).copied();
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
            if self.get(SIZE) == Some(&row) {
                return;
            }
            self.put(SIZE, Some(&row));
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
        let first = self.first_timer.as_deref();
        if is_set && first.is_none_or(|first| key <= first) {
            (self.first_timer, self.is_timer_removed) = (Some(Key::from_slice(key)), false);
            self.next_due = Some(due_of(key));
        } else if !is_set && first == Some(key) {
            self.is_timer_removed = true;
        }
    }

    fn find_first_timer(&mut self) {
        let removed = self.first_timer.take().unwrap_or_default();
        let next = self.behind(&removed).next().map(|(next, _)| Key::from_slice(next));
        self.first_timer = next.filter(|next| next.first() == Some(&TIMER));
        (self.next_due, self.is_timer_removed) = (self.first_timer.as_deref().map(due_of), false);
    }

    /// Drops the cached rows from the disk.
    #[inline]
    pub(crate) fn release_cache(&mut self) {
        if let Some(overlay) = &mut self.overlay {
            overlay.release_cache();
        }
    }

    /// Starts a record: the changes of the previous one can no longer be rolled back.
    pub(crate) fn begin_record(&mut self) {
        self.touched.clear();
        (self.touched_bytes, self.growth_bytes) = (0, 0);
        self.release_cache();
    }

    /// Reverts the changes of the current record.
    pub(crate) fn roll_back(&mut self) {
        // They may be too many for an entry of the changelog.
        self.changed.truncate(self.changed.len().saturating_sub(self.touched.len()));
        (self.touched_bytes, self.growth_bytes) = (0, 0);
        for (key, before) in std::mem::take(&mut self.touched).into_iter().rev() {
            self.replace(&key, before.as_deref());
        }
    }

    /// The sorted keys of the rows that have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Vec<Key> {
        self.changed_bytes = 0;
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// The size of the changes since then. Repeated changes count again.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// The key of the first timer.
    pub(crate) fn first_timer(&self) -> Option<&[u8]> {
        self.first_timer.as_deref()
    }

    fn range<'r>(&'r self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> Range<'r> {
        let map = self.map.range((first.map(Key::from_slice), last.map(Key::from_slice)));
        match &self.overlay {
            None => Range::Memory(map),
            Some(overlay) => Range::Merged(overlay.merge(map, (first, last), &self.failure)),
        }
    }

    /// The rows after a key, in order.
    pub(crate) fn behind<'r>(&'r self, key: &[u8]) -> Range<'r> {
        self.range(Bound::Excluded(key), Bound::Unbounded)
    }

    /// The rows from a key on, in order.
    pub(crate) fn starting_at<'r>(&'r self, key: &[u8]) -> Range<'r> {
        self.range(Bound::Included(key), Bound::Unbounded)
    }

    /// The rows whose keys start with `prefix`, in order: the rest of the key, and the value.
    pub(crate) fn at<'r>(
        &'r self,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'r [u8], &'r [u8])> + use<'r> {
        // With an end, a search on the disk does not skip the tombstones of later keys.
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map(|last| {
            let mut end = Key::from_slice(&prefix[..=last]);
            end[last] += 1;
            end
        });
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let length = prefix.len();
        self.range(Bound::Included(prefix), end).map(move |(key, value)| (&key[length..], value))
    }

    /// The rows between two keys, both inclusive, in order.
    pub(crate) fn between<'r>(&'r self, first: &[u8], last: &[u8]) -> Range<'r> {
        self.range(Bound::Included(first), Bound::Included(last))
    }

    /// Bytes of all keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.size().bytes
    }

    fn size(&self) -> Size {
        let in_memory = Size { bytes: self.map_bytes, rows: self.map.len() };
        self.overlay.as_ref().map_or(in_memory, |overlay| overlay.size)
    }
}

/// The result, or `None` if the disk has failed. The first error is kept.
fn noted<T>(result: Result<T, CheckpointError>, failure: &OnceCell<CheckpointError>) -> Option<T> {
    result.map_err(|error| _ = failure.set(error)).ok()
}

impl<'r> Iterator for Range<'r> {
    type Item = (&'r [u8], &'r [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Memory(rows) => rows.next().map(|(key, value)| (key.as_ref(), value.as_ref())),
            Self::Merged(rows) => rows.take(End::Front),
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Memory(rows) => {
                rows.next_back().map(|(key, value)| (key.as_ref(), value.as_ref()))
            }
            Self::Merged(rows) => rows.take(End::Back),
        }
    }
}

impl std::fmt::Debug for StateStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} rows, {} of them in memory", self.size().rows, self.map.len())
    }
}

#[cfg(test)]
mod tests;
