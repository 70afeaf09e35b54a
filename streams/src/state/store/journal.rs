//! The writes of the current step, in order. They become the rows of its changelog entry without a search or
//! a sort, and the last ones are reverted if their record fails.
//!
//! A row in memory refers to its last write. The next write of that row makes this one obsolete, so an entry
//! has only the last value. A removed row refers to nothing, so its tombstone stays even if the key is used
//! again. A row that is created and removed within one step is not in the entry at all.
//!
//! **Invariant:** applying the writes that are not obsolete, in order, turns the state before the step into
//! the current one.

use std::ops::Range;

use super::FullKey;
use crate::bugs::{Bug, planted};
use crate::state::checkpoint::Change;

/// The number of a write among all writes of a state store, starting at 1.
#[derive(Clone, Copy)]
pub(super) struct WriteId(u64);

impl WriteId {
    /// The last write of a row that was replayed, or that is read from the checkpoint.
    pub(super) const NONE: Self = Self(0);
}

/// The rows of a changelog entry.
#[derive(Default)]
pub(crate) struct Changes {
    writes: Vec<Write>,
    /// The full key and the value of each write.
    bytes: Vec<u8>,
}

struct Write {
    /// The position of the key in [`Changes::bytes`]. The value follows the key.
    key: Range<usize>,
    value_end: Option<usize>,
    is_obsolete: bool,
    /// The row was created in this step. If its key had an earlier row, that one has its own tombstone.
    is_new: bool,
}

/// The writes of a step, and what is needed to revert those of its current record.
#[derive(Default)]
pub(super) struct Journal {
    changes: Changes,
    /// The number of writes in earlier steps.
    earlier: u64,
    /// The bytes of the previous step. They are reserved at the first write, because growing copies them.
    expected_bytes: usize,
    /// For each write of the current record, the row's previous write and its value in `undo_bytes`.
    undo: Vec<(WriteId, Option<Range<usize>>)>,
    undo_bytes: Vec<u8>,
}

impl Changes {
    /// Appends rows that are sorted by their full keys, except those that the entry has already.
    pub(crate) fn add_missing<'r>(&mut self, rows: impl Iterator<Item = (FullKey, &'r [u8])>) {
        let count = self.writes.len();
        rows.for_each(|(key, value)| self.push((&key, Some(value)), false));
        let (written, added) = self.writes.split_at_mut(count);
        let key_of = |write: &Write| &self.bytes[write.key.clone()];
        for write in written.iter().filter(|write| !write.is_obsolete) {
            if let Ok(at) = added.binary_search_by_key(&key_of(write), key_of) {
                added[at].is_obsolete = true;
            }
        }
    }

    fn push(&mut self, (key, value): Change<'_>, is_new: bool) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        let (key, value_end) = (start..start + key.len(), value.map(|_| self.bytes.len()));
        self.writes.push(Write { key, value_end, is_obsolete: is_new && value.is_none(), is_new });
    }

    /// The rows in the order in which they must be applied.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Change<'_>> {
        self.writes.iter().filter(|write| !write.is_obsolete).map(|write| self.row(write))
    }

    fn row(&self, Write { key, value_end, .. }: &Write) -> Change<'_> {
        (&self.bytes[key.clone()], value_end.map(|end| &self.bytes[key.end..end]))
    }
}

impl Journal {
    /// Appends a write of a row, whose value was `before` and whose last write was `previous`.
    pub(super) fn record(
        &mut self,
        (key, value): Change<'_>,
        before: Option<&[u8]>,
        previous: WriteId,
    ) -> WriteId {
        let mut is_new = before.is_none();
        if let Some(write) = self.in_this_step(previous) {
            let is_last = !write.is_obsolete && write.key.len() == key.len();
            assert!(is_last, "a row does not refer to its last write");
            write.is_obsolete = true;
            is_new = write.is_new || planted(Bug::TombstoneOmitted);
        }
        self.changes.bytes.reserve(std::mem::take(&mut self.expected_bytes));
        self.changes.push((key, value), is_new);
        let start = self.undo_bytes.len();
        self.undo_bytes.extend_from_slice(before.unwrap_or_default());
        self.undo.push((previous, before.map(|_| start..self.undo_bytes.len())));
        WriteId(self.earlier + self.changes.writes.len() as u64)
    }

    fn in_this_step(&mut self, write: WriteId) -> Option<&mut Write> {
        let index = write.0.checked_sub(self.earlier + 1)?;
        Some(&mut self.changes.writes[index as usize])
    }

    /// The full keys that the step has written, with repetitions.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.changes.writes.iter().map(|write| self.changes.row(write).0)
    }

    pub(super) fn begin_record(&mut self) {
        self.undo.clear();
        self.undo_bytes.clear();
    }

    /// Removes the writes of the current record, newest first. `revert` gets the arguments of
    /// [`Self::record`] for each.
    pub(super) fn roll_back(&mut self, mut revert: impl FnMut(Change<'_>, Option<&[u8]>, WriteId)) {
        while let Some((previous, before)) = self.undo.pop() {
            let write = self.changes.writes.pop().expect("a record is within one step");
            let before = before.map(|range| &self.undo_bytes[range]);
            revert(self.changes.row(&write), before, previous);
            self.changes.bytes.truncate(write.key.start);
            if let Some(write) = self.in_this_step(previous) {
                assert!(write.is_obsolete, "the reverted write has not replaced this one");
                write.is_obsolete = false;
            }
        }
    }

    /// Ends the step. The buffers are not kept, because the memory budget does not count them.
    pub(super) fn take(&mut self) -> Changes {
        let earlier = self.earlier + self.changes.writes.len() as u64;
        let expected_bytes = self.changes.bytes.len().next_power_of_two();
        std::mem::replace(self, Self { earlier, expected_bytes, ..Self::default() }).changes
    }
}
