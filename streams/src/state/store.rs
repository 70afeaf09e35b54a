//! The state store of a task: rows of bytes, ordered by key.
//!
//! Operators' stores and the task's own metadata (positions, sequences) are rows of the same kind, so one
//! mechanism logs, restores and compacts all of it.
//!
//! Rows stay in memory until the tasks of the node exceed their budget. Then the largest stores spill to the
//! disk: see [`budget`] and [`disk`]. Callers see no difference: rows that were read from the disk stay in
//! memory until something changes.
//!
//! **If the disk fails**, some rows are missing and changes are lost. From then on, [`StateStore::failure`]
//! returns the error, and no output that was computed from such rows may leave the task. The changelog has
//! all rows.

use std::cell::OnceCell;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::Arc;

use smallvec::SmallVec;
use vltava_protocol::ids::Timestamp;

use crate::state::timers::{TIMER, due_of};

pub(crate) mod budget;
mod disk;

use budget::{Share, StateBudget};
pub(crate) use disk::TableError;
use disk::{DiskRange, DiskTable};

/// Short keys are stored inline, so comparing keys follows no pointers.
pub(crate) type Key = SmallVec<[u8; 32]>;
pub(crate) type Value = SmallVec<[u8; 16]>;

/// The approximate memory overhead of a row: its slot in the tree, and the allocator's.
const ROW_BYTES: usize = 64;

/// A task's rows, ordered by key: in memory, and on the disk beyond the budget.
#[derive(Debug)]
pub(crate) struct StateStore {
    all: Table,
    /// Bytes of all keys and values.
    bytes: usize,
    /// `None` if the store never spills.
    share: Option<Share>,
    /// `bytes` at the last check of the share, and how much it may change before the next one.
    noticed_bytes: usize,
    unnoticed_bytes: usize,
    failure: OnceCell<TableError>,
    /// The keys changed since the last call of [`Self::take_changed`], and the size of these changes.
    changed: Vec<Key>,
    changed_bytes: usize,
    /// The time of the first timer, and its key: see [`crate::state::timers`].
    pub(crate) next_due: Option<Timestamp>,
    first_timer: Option<Key>,
    /// The previous values of the rows that the current record has changed, oldest first.
    touched: Vec<(Key, Option<Value>)>,
}

enum Table {
    Memory(BTreeMap<Key, Value>),
    Disk(Box<DiskTable>),
}

/// A range of rows, in order.
pub(crate) enum Range<'r> {
    Memory(btree_map::Range<'r, Key, Value>),
    Disk(DiskRange<'r>, &'r OnceCell<TableError>),
}

impl Default for StateStore {
    fn default() -> Self {
        Self {
            all: Table::Memory(BTreeMap::new()),
            bytes: 0,
            share: None,
            noticed_bytes: 0,
            unnoticed_bytes: usize::MAX,
            failure: OnceCell::new(),
            changed: Vec::new(),
            changed_bytes: 0,
            next_due: None,
            first_timer: None,
            touched: Vec::new(),
        }
    }
}

impl StateStore {
    /// An empty store that spills to the disk when the budget is exceeded.
    pub(crate) fn within(budget: &Arc<StateBudget>) -> Self {
        let share = Share::new(budget);
        let unnoticed_bytes = share.as_ref().map_or(usize::MAX, Share::unnoticed_bytes);
        Self { share, unnoticed_bytes, ..Self::default() }
    }

    /// Why rows were lost, if any were: see the module.
    pub(crate) fn failure(&self) -> Option<&TableError> {
        self.failure.get()
    }

    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        match &self.all {
            Table::Memory(rows) => rows.get(key).map(AsRef::as_ref),
            Table::Disk(table) => noted(table.get(key), &self.failure).flatten(),
        }
    }

    /// Sets a row. `None` removes it.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let before = self.apply(key, value);
        self.touched.push((Key::from_slice(key), before));
        self.changed.push(Key::from_slice(key));
        self.changed_bytes += key.len() + value.map_or(0, <[u8]>::len);
    }

    /// Removes a row and returns its value.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        let value = self.get(key)?.to_vec();
        self.put(key, None);
        Some(value)
    }

    /// Sets a row from the changelog, without logging it again. Returns the previous value.
    pub(crate) fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Value> {
        let before = match (&mut self.all, value) {
            (Table::Memory(rows), Some(value)) => {
                rows.insert(Key::from_slice(key), Value::from_slice(value))
            }
            (Table::Memory(rows), None) => rows.remove(key),
            (Table::Disk(table), value) => {
                // After a failure, the disk is not used any more.
                let is_well = self.failure.get().is_none();
                let set = is_well.then(|| noted(table.set(key, value), &self.failure));
                let Some(before) = set.flatten() else {
                    // The due timer cannot be removed, so it would stay due forever.
                    self.next_due = None;
                    return None;
                };
                before
            }
        };
        self.bytes += value.map_or(0, |value| key.len() + value.len());
        self.bytes -= before.as_ref().map_or(0, |before| key.len() + before.len());
        if key.first() == Some(&TIMER) {
            self.note_timer(key, value.is_some());
        }
        if self.bytes.abs_diff(self.noticed_bytes) > self.unnoticed_bytes {
            self.notice_bytes();
        }
        before
    }

    /// Caches the first timer. On the disk, a search would have to skip the tombstones of all earlier ones.
    fn note_timer(&mut self, key: &[u8], is_set: bool) {
        let first = self.first_timer.as_deref();
        if is_set && first.is_none_or(|first| key < first) {
            self.first_timer = Some(Key::from_slice(key));
        } else if !is_set && first == Some(key) {
            let next = self.behind(key).next().map(|(next, _)| Key::from_slice(next));
            self.first_timer = next.filter(|next| next.first() == Some(&TIMER));
        } else {
            return;
        }
        self.next_due = self.first_timer.as_deref().map(due_of);
    }

    /// Spills to the disk if the budget is exceeded.
    #[cold]
    fn notice_bytes(&mut self) {
        self.noticed_bytes = self.bytes;
        let (Table::Memory(rows), Some(share)) = (&mut self.all, &mut self.share) else { return };
        if !share.is_exceeded_by(self.bytes + rows.len() * ROW_BYTES) {
            return;
        }
        self.unnoticed_bytes = usize::MAX;
        let rows = std::mem::take(rows);
        if let Some(table) = noted(share.move_to_disk(rows.into_iter()), &self.failure) {
            self.all = Table::Disk(Box::new(table));
        }
    }

    /// Drops the cached rows from the disk.
    #[inline]
    pub(crate) fn release_cache(&mut self) {
        if let Table::Disk(table) = &mut self.all {
            table.release_cache();
        }
    }

    /// Starts a record: the changes of the previous one can no longer be rolled back.
    pub(crate) fn begin_record(&mut self) {
        self.touched.clear();
        self.release_cache();
    }

    /// Reverts the changes of the current record.
    pub(crate) fn roll_back(&mut self) {
        for (key, before) in std::mem::take(&mut self.touched).into_iter().rev() {
            self.apply(&key, before.as_deref());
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
        match &self.all {
            Table::Memory(rows) => Range::Memory(rows.range::<[u8], _>((first, last))),
            Table::Disk(table) => Range::Disk(table.range(first, last), &self.failure),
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
        let rows = self.starting_at(prefix);
        let prefix = prefix.to_vec();
        rows.map_while(move |(key, value)| Some((key.strip_prefix(&prefix[..])?, value)))
    }

    /// The rows between two keys, both inclusive, in order.
    pub(crate) fn between<'r>(&'r self, first: &[u8], last: &[u8]) -> Range<'r> {
        self.range(Bound::Included(first), Bound::Included(last))
    }

    /// Bytes of all keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The result, or `None` if the disk has failed. The first error is kept.
fn noted<T>(result: Result<T, TableError>, failure: &OnceCell<TableError>) -> Option<T> {
    result.map_err(|error| _ = failure.set(error)).ok()
}

impl<'r> Iterator for Range<'r> {
    type Item = (&'r [u8], &'r [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Memory(rows) => rows.next().map(|(key, value)| (key.as_ref(), value.as_ref())),
            Self::Disk(rows, failure) => noted(rows.next()?, failure),
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Memory(rows) => {
                rows.next_back().map(|(key, value)| (key.as_ref(), value.as_ref()))
            }
            Self::Disk(rows, failure) => noted(rows.next_back()?, failure),
        }
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Memory(rows) => write!(f, "{} rows in memory", rows.len()),
            Self::Disk(_) => f.write_str("rows on the disk"),
        }
    }
}

#[cfg(test)]
mod tests;
