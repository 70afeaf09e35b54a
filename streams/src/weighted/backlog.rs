//! The store with the work that an operator has left for later steps.
//!
//! ```text
//! key                                  value
//! e                                    timestamp | records         emitted, but not passed on yet
//! s                                                                the initial key has had its call
//! t | due i64 | payload                                            a timer
//! w | part with the key | 0            timestamp | input | part with the cursor | changes of the call
//! w | part with the key | 1 + input | row      timestamp | weight
//! ```

use std::ops::Bound;

use vltava_protocol::ids::Timestamp;

use super::changes::{
    Change, Halt, read_change, read_number, read_part, write_change, write_number, write_part,
};
use super::planted;
use crate::buffer::free_if_large;
use crate::state::store::{Key, Range, StateStore, StoreId};
use crate::state::timers::ordered;
use crate::task::resources::paged::PAGE_BYTES;

pub(super) const EMITTED: &[u8] = b"e";
pub(super) const STARTED: &[u8] = b"s";
const TIMERS: &[u8] = b"t";
/// These rows are the last of the store.
const WAITING: &[u8] = b"w";
/// The size of a backlog at which its operator is congested.
const CONGESTED_PAGES: usize = 4;

pub(super) fn timer_key(due: Timestamp, what: &[u8]) -> Key {
    Key::concat(&[TIMERS, &ordered(due.0), what])
}

pub(super) fn timer_payload(key: &[u8]) -> &[u8] {
    key.get(TIMERS.len() + size_of::<i64>()..).unwrap_or_default()
}

/// The arguments of one call.
#[derive(Clone, Copy)]
pub(super) struct Page<'a> {
    pub(super) key: &'a [u8],
    pub(super) input: u8,
    pub(super) timestamp: Timestamp,
    pub(super) changes: &'a [Change<'a>],
    pub(super) cursor: Option<&'a [u8]>,
}

impl<'a> Page<'a> {
    /// Reads the rows that [`Backlog::take`] has written.
    pub(super) fn read(mut rows: &'a [u8], changes: &'a mut Vec<Change<'a>>) -> Result<Self, Halt> {
        let mut page =
            Self { key: b"", input: 0, timestamp: Timestamp::NONE, changes: &[], cursor: None };
        while !rows.is_empty() {
            let (mut row, mut value) = (read_part(&mut rows)?, read_part(&mut rows)?);
            let key = read_part(&mut row)?;
            let timestamp = Timestamp(read_number(&mut value)?);
            page.key = key;
            page.timestamp = page.timestamp.max(timestamp);
            if let Some(input) = row.split_off_first().and_then(|tag| tag.checked_sub(1)) {
                page.input = input;
                changes.push(Change {
                    key,
                    input,
                    row,
                    weight: read_number(&mut value)?,
                    timestamp,
                });
                continue;
            }
            page.input = *value.split_off_first().ok_or_else(Halt::damaged)?;
            page.cursor = Some(read_part(&mut value)?);
            while !value.is_empty() {
                let (row, weight) = read_change(&mut value)?;
                changes.push(Change { key, input: page.input, row, weight, timestamp });
            }
        }
        changes.sort_by_key(|change| change.weight > 0);
        Ok(Self { changes, ..page })
    }
}

/// Reads and writes that store.
#[derive(Clone)]
pub(super) struct Backlog {
    pub(super) store: StoreId,
    /// Keys take turns, and so do the inputs of a key. This is the prefix of the last page's rows.
    last: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Backlog {
    pub(super) fn new(store: StoreId) -> Self {
        Self { store, last: Vec::new(), key: Vec::new(), value: Vec::new() }
    }

    fn begin_row(&mut self, key: &[u8]) {
        WAITING.clone_into(&mut self.key);
        write_part(&[key], &mut self.key);
        self.value.clear();
    }

    pub(super) fn has_key(&mut self, rows: &StateStore, key: &[u8]) -> bool {
        self.begin_row(key);
        rows.at(self.store, &self.key).next().is_some()
    }

    /// Adds a change to those that wait.
    pub(super) fn add(&mut self, rows: &mut StateStore, change: &Change<'_>) -> Result<(), Halt> {
        self.begin_row(change.key);
        self.key.push(1 + change.input);
        self.key.extend_from_slice(change.row);
        let row = rows.row_mut(self.store, &self.key);
        let mut timestamp = change.timestamp.0;
        let mut weight = change.weight;
        if let Some(mut value) = row.get() {
            timestamp = timestamp.max(read_number(&mut value)?);
            weight = weight.checked_add(read_number(&mut value)?).ok_or_else(Halt::overflow)?;
        }
        write_number(timestamp, &mut self.value);
        write_number(weight, &mut self.value);
        row.set((weight != 0).then_some(&self.value[..]));
        Ok(())
    }

    /// Stores a call that has paused.
    pub(super) fn pause(&mut self, rows: &mut StateStore, page: &Page<'_>, cursor: &[u8]) {
        self.begin_row(page.key);
        self.key.push(0);
        write_number(page.timestamp.0, &mut self.value);
        self.value.push(page.input);
        write_part(&[cursor], &mut self.value);
        for change in page.changes {
            write_change(&[change.row], change.weight, &mut self.value);
        }
        rows.put(self.store, &self.key, Some(&self.value));
    }

    /// Moves the rows of the next page to `taken`. Returns whether there is one.
    pub(super) fn take(
        &mut self,
        rows: &mut StateStore,
        rows_max: usize,
        taken: &mut Vec<u8>,
    ) -> Result<bool, Halt> {
        taken.clear();
        let after = Key::after_prefix(&self.last);
        let mut starts = after.as_deref().into_iter().chain([WAITING]);
        let Some((first, _)) = starts.find_map(|key| rows.starting_at(self.store, key).next())
        else {
            return Ok(false);
        };
        let mut rest = &first[WAITING.len()..];
        self.begin_row(read_part(&mut rest)?);
        self.key.push(0);
        first.get(..self.key.len()).ok_or_else(Halt::damaged)?.clone_into(&mut self.last);
        // A paused call comes before all other changes of its key.
        let is_paused = rows.get(self.store, &self.key).is_some()
            && !planted("a change is applied during its key's scan");
        let prefix = if is_paused { &self.key } else { &self.last };
        for (row, value) in rows.at(self.store, prefix).take(rows_max) {
            write_part(&[&prefix[WAITING.len()..], row], taken);
            write_part(&[value], taken);
            if taken.len() >= PAGE_BYTES {
                break;
            }
        }
        let mut rest = &taken[..];
        while !rest.is_empty() {
            self.key.truncate(WAITING.len());
            self.key.extend_from_slice(read_part(&mut rest)?);
            read_part(&mut rest)?;
            rows.put(self.store, &self.key, None);
        }
        Ok(true)
    }

    /// Whether anything waits, and whether that is so much that no more should be added.
    pub(super) fn measure(&self, rows: &StateStore, page_rows: usize) -> (bool, bool) {
        let (mut count, mut bytes) = (0, 0);
        let is_congested = rows.get(self.store, EMITTED).is_some()
            || rows.starting_at(self.store, WAITING).any(|(key, value)| {
                (count, bytes) = (count + 1, bytes + key.len() + value.len());
                count > CONGESTED_PAGES * page_rows || bytes > CONGESTED_PAGES * PAGE_BYTES
            });
        (is_congested || count > 0, is_congested)
    }

    /// The rows of the timers from a time on.
    pub(super) fn timers<'r>(&self, rows: &'r StateStore, from: Timestamp) -> Range<'r> {
        let first = timer_key(from, b"");
        rows.range(self.store, Bound::Included(&first[..]), Bound::Excluded(WAITING))
    }

    pub(super) fn free_buffers(&mut self) {
        free_if_large(&mut self.key);
        free_if_large(&mut self.value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::changelog::store_prefix;

    #[test]
    fn rows_match_their_samples() {
        let mut rows = StateStore::default();
        let mut backlog = Backlog::new(rows.open(&store_prefix("s")));
        let key = &b"key"[..];
        let input = 1;
        let timestamp = Timestamp(3);
        let change = Change { key, input, row: b"row", weight: -4, timestamp };
        backlog.add(&mut rows, &change).unwrap();
        let page = Page { key, input, timestamp, changes: &[change], cursor: None };
        backlog.pause(&mut rows, &page, b"cursor");

        let mut samples = vltava_samples::Samples::new("backlog");
        for (key, value) in rows.at(backlog.store, b"") {
            samples.record("waiting", key, Some(value));
        }
        samples.bytes("emitted", EMITTED);
        samples.bytes("started", STARTED);
        samples.check();
    }
}
