//! The writes of the current step, in order. They become the rows of its changelog entry without a sort, and
//! the last ones are reverted if their record fails.
//!
//! A row in memory refers to its last write, and further values of that row share this write, so an entry has
//! only the last value. If the length changes, the write becomes *stale*, and gets its value at the end of
//! the step. A removed row refers to nothing, so its tombstone stays even if the key is used again. A row
//! that is created and removed within one step is not in the entry.
//!
//! **Invariant:** after [`Journal::refresh`], applying the writes that are not obsolete, in order, turns the
//! state before the step into the current one.

use std::ops::Range;

use super::{FullKey, Maps, Slot};
use crate::bugs::{Bug, planted};
use crate::state::checkpoint::Change;

/// The most bytes of one write that count as reused. Copying a large row takes time, so it must end the step.
const REUSED_BYTES_MAX: usize = 2 << 10;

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
    /// The positions in [`Changes::bytes`].
    key: Range<usize>,
    value: Option<Range<usize>>,
    is_obsolete: bool,
    /// The row in memory has a newer value.
    is_stale: bool,
    /// The row was created in this step. If its key had an earlier row, that one has its own tombstone.
    is_new: bool,
}

/// The writes of a step, and what is needed to revert those of its current record.
#[derive(Default)]
pub(super) struct Journal {
    changes: Changes,
    /// The number of writes in earlier steps.
    earlier: u64,
    /// The bytes of values that have overwritten others.
    pub(super) reused_bytes: usize,
    /// The writes and bytes of the previous step. The first write reserves them, because growing copies.
    expected: (usize, usize),
    /// One for each change of the current record.
    undo: Vec<Undo>,
    undo_bytes: Vec<u8>,
}

struct Undo {
    /// The last write of the row before the change, and whether the change has shared it.
    previous: WriteId,
    is_repeated: bool,
    before: Before<Range<usize>>,
}

/// A row before a change.
pub(super) enum Before<V> {
    Value(Option<V>),
    /// The change has appended to a value of this length.
    Length(usize),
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
        let key = append(&mut self.bytes, key);
        self.end_write(key, value, is_new);
    }

    /// Completes a write whose key was just appended.
    #[inline]
    fn end_write(&mut self, key: Range<usize>, value: Option<&[u8]>, is_new: bool) {
        let value = value.map(|value| append(&mut self.bytes, value));
        let is_obsolete = is_new && value.is_none();
        self.writes.push(Write { key, value, is_obsolete, is_stale: false, is_new });
    }

    /// The rows in the order in which they must be applied.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Change<'_>> {
        self.writes.iter().filter(|write| !write.is_obsolete).map(|write| self.row(write))
    }

    fn row(&self, Write { key, value, .. }: &Write) -> Change<'_> {
        (&self.bytes[key.clone()], value.clone().map(|value| &self.bytes[value]))
    }
}

/// Appends bytes, and returns their position.
#[inline]
fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<usize> {
    buffer.extend_from_slice(bytes);
    buffer.len() - bytes.len()..buffer.len()
}

impl Journal {
    /// Adds a write of a row, whose value was `before` and whose last write was `previous`.
    /// Also returns the full key of the row.
    pub(super) fn record(
        &mut self,
        slot: &Slot<'_>,
        value: Option<&[u8]>,
        before: Option<&[u8]>,
        previous: WriteId,
    ) -> (WriteId, &[u8]) {
        let mut is_new = before.is_none();
        let before_bytes = before.map_or(0, <[u8]>::len);
        let before = Before::Value(before.map(|before| append(&mut self.undo_bytes, before)));
        if let Some(at) = self.in_this_step(previous) {
            let write = &mut self.changes.writes[at];
            let is_last = !write.is_obsolete && write.key.len() == slot.full_key_bytes();
            assert!(is_last, "a row does not refer to its last write");
            is_new = write.is_new || planted(Bug::TombstoneOmitted);
            if let Some(value) = value.filter(|_| slot.is_in_store()) {
                let place = write.value.clone().filter(|place| place.len() == value.len());
                write.is_stale |= place.is_none();
                if let Some(place) = place.filter(|_| !write.is_stale) {
                    self.changes.bytes[place].copy_from_slice(value);
                }
                self.reused_bytes += value.len().min(before_bytes).min(REUSED_BYTES_MAX);
                self.undo.push(Undo { previous, is_repeated: true, before });
                return (previous, &self.changes.bytes[write.key.clone()]);
            }
            write.is_obsolete = true;
        }
        let Self { changes, earlier, expected, undo, .. } = self;
        changes.writes.reserve(std::mem::take(&mut expected.0));
        changes.bytes.reserve(std::mem::take(&mut expected.1));
        let start = changes.bytes.len();
        slot.append_full_key(&mut changes.bytes);
        let end = changes.bytes.len();
        changes.end_write(start..end, value, is_new);
        undo.push(Undo { previous, is_repeated: false, before });
        (WriteId(*earlier + changes.writes.len() as u64), &changes.bytes[start..end])
    }

    /// Notes that a row with a value of this length grows. Does nothing and returns `false` if its last write
    /// belongs to an earlier step.
    pub(super) fn record_append(&mut self, previous: WriteId, length: usize) -> bool {
        let Some(at) = self.in_this_step(previous) else { return false };
        self.changes.writes[at].is_stale = true;
        self.undo.push(Undo { previous, is_repeated: true, before: Before::Length(length) });
        true
    }

    /// Gives the stale writes the values of their rows, and returns their number. This ends the record.
    pub(super) fn refresh(&mut self, maps: &mut Maps) -> u64 {
        let mut count = 0;
        self.begin_record();
        let Changes { writes, bytes } = &mut self.changes;
        for write in writes.iter_mut().filter(|write| write.is_stale && !write.is_obsolete) {
            let mut slot = maps.slot_by_full_key(&bytes[write.key.clone()]);
            let row = slot.row_mut().expect("the rows of the current step stay in memory");
            row.shrink();
            write.value = Some(append(bytes, &row.value));
            write.is_stale = false;
            count += 1;
        }
        count
    }

    /// The index of a write, unless it belongs to an earlier step.
    fn in_this_step(&self, write: WriteId) -> Option<usize> {
        write.0.checked_sub(self.earlier + 1).map(|index| index as usize)
    }

    /// The full keys that the step has written, with repetitions.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.changes.writes.iter().map(|write| self.changes.row(write).0)
    }

    pub(super) fn begin_record(&mut self) {
        self.undo.clear();
        self.undo_bytes.clear();
    }

    /// Removes the changes of the current record, newest first. `revert` gets the full key of each, and the
    /// row and its last write as they were before.
    pub(super) fn roll_back(&mut self, mut revert: impl FnMut(&[u8], Before<&[u8]>, WriteId)) {
        while let Some(Undo { previous, is_repeated, before }) = self.undo.pop() {
            let before = match before {
                Before::Value(range) => Before::Value(range.map(|range| &self.undo_bytes[range])),
                Before::Length(length) => Before::Length(length),
            };
            if let Some(at) = self.in_this_step(previous).filter(|_| is_repeated) {
                revert(self.changes.row(&self.changes.writes[at]).0, before, previous);
                self.changes.writes[at].is_stale = true;
                continue;
            }
            let write = self.changes.writes.pop().expect("a record is within one step");
            revert(self.changes.row(&write).0, before, previous);
            self.changes.bytes.truncate(write.key.start);
            if let Some(at) = self.in_this_step(previous) {
                let write = &mut self.changes.writes[at];
                assert!(write.is_obsolete, "the reverted write has not replaced this one");
                write.is_obsolete = false;
            }
        }
    }

    /// Ends the step, after [`Self::refresh`]. The buffers are not kept, because the memory budget does not
    /// count them.
    pub(super) fn take(&mut self) -> Changes {
        let earlier = self.earlier + self.changes.writes.len() as u64;
        let Changes { writes, bytes } = &self.changes;
        let expected = (writes.len().next_power_of_two(), bytes.len().next_power_of_two());
        std::mem::replace(self, Self { earlier, expected, ..Self::default() }).changes
    }
}
