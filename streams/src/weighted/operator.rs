//! What an operator over weighted rows implements, and what it can use.

use std::ops::Bound;

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::varint::{VARLONG_BYTES_MAX, put_varlong};

use super::backlog::timer_key;
use super::changes::{Changes, Halt, Weight, read_number, write_change, write_part};
use crate::buffer::Emitter;
use crate::operator_kind::OperatorKind;
use crate::state::store::{Key, StateStore, StoreId};
use crate::task::joins::JoinCounts;
use crate::task::resources::outputs::Outputs;
use crate::task::resources::paged::{PAGE_BYTES, TableTopics};

/// An operator with state. All of that must be in its stores.
pub trait WeightedOperator: Clone + Send + Sync + 'static {
    /// The operator of its node.
    const KIND: OperatorKind;
    /// The suffixes of the names of its stores. The methods of [`State`] take indexes of this list.
    const STORES: &'static [&'static str];

    /// Applies changes of one key. It should pause when `out` is full, but not before it has made progress.
    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt>;

    /// Runs a timer. All changes of earlier steps have been applied by then.
    fn on_timer(
        &mut self,
        _what: &[u8],
        _state: &mut State<'_>,
        _out: &mut Out,
    ) -> Result<(), Halt> {
        Ok(())
    }

    /// Follows the last call of a step, and stores what the calls have collected.
    fn end_step(&mut self, _state: &mut State<'_>) {}

    /// A key that gets one call without changes, when the inputs have first been read to their end.
    fn initial_key(&self) -> Option<&[u8]> {
        None
    }

    /// Whether each task makes that call. Otherwise only the task of the key does.
    fn starts_in_each_task(&self) -> bool {
        false
    }

    /// Frees the buffers that a record has made large. A task of a SQL pipeline calls it after each turn.
    fn free_buffers(&mut self) {}
}

/// The arguments of [`WeightedOperator::apply`].
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The index of the input.
    pub input: usize,
    /// The key of the changes.
    pub key: &'a [u8],
    /// The changes.
    pub changes: Changes<'a>,
    /// Where the previous call with these changes has paused.
    pub cursor: Option<&'a [u8]>,
}

/// How far a call has come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The changes are applied.
    Done,
    /// The next call for this key has the same changes, and this cursor.
    Paused(Vec<u8>),
}

/// The stores and the timers of an operator.
#[derive(Debug)]
pub struct State<'a> {
    pub(super) rows: &'a mut StateStore,
    pub(super) stores: &'a [StoreId],
    pub(super) outputs: &'a Outputs,
    /// The store of the timers, and a time before which none is due.
    pub(super) timers: (StoreId, &'a mut Timestamp),
    pub(super) now: Timestamp,
    pub(super) watermarks: Watermarks,
    pub(super) topics: &'a mut TableTopics,
    pub(super) has_started: bool,
}

/// How far the tasks that write to an operator's task have come.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Watermarks {
    /// The time of the fastest writer.
    pub(super) newest: Timestamp,
    /// All changes before this time have been applied. It is computed only for timers.
    pub(super) complete_before: Option<Timestamp>,
}

impl State<'_> {
    /// The value of a key.
    pub fn get(&self, store: usize, key: &[u8]) -> Option<&[u8]> {
        self.rows.get(self.stores[store], key)
    }

    /// Sets the value of a key. `None` removes it.
    pub fn put(&mut self, store: usize, key: &[u8], value: Option<&[u8]>) {
        self.rows.put(self.stores[store], key, value);
    }

    /// Adds to the weight of a key, and returns the sum, which must not be negative. 0 removes the key.
    pub fn add(&mut self, store: usize, key: &[u8], weight: Weight) -> Result<Weight, Halt> {
        let row = self.rows.row_mut(self.stores[store], key);
        let before = row.get().map_or(Ok(0), |mut value| read_number(&mut value))?;
        let sum = before.checked_add(weight).ok_or_else(Halt::overflow)?;
        if sum < 0 {
            return Err(Halt::negative_weight());
        }
        let mut value = [0_u8; VARLONG_BYTES_MAX];
        let mut free = &mut value[..];
        put_varlong(&mut free, sum);
        let length = VARLONG_BYTES_MAX - free.len();
        row.set((sum != 0).then_some(&value[..length]));
        Ok(sum)
    }

    /// The weight in a value that [`Self::add`] has written.
    pub fn weight(mut value: &[u8]) -> Weight {
        read_number(&mut value).unwrap_or(0)
    }

    /// The keys with a prefix and their values, in ascending order. `from` and the results are whole keys.
    pub fn scan<'s>(
        &'s self,
        store: usize,
        prefix: &[u8],
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'s [u8], &'s [u8])> + use<'s> {
        self.range(store, prefix, from, Bound::Unbounded)
    }

    /// Like [`Self::scan`], in descending order.
    pub fn scan_back<'s>(
        &'s self,
        store: usize,
        prefix: &[u8],
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'s [u8], &'s [u8])> + use<'s> {
        self.range(store, prefix, Bound::Unbounded, from).rev()
    }

    fn range<'s>(
        &'s self,
        store: usize,
        prefix: &[u8],
        first: Bound<&[u8]>,
        last: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'s [u8], &'s [u8])> + use<'s> {
        use Bound::{Excluded, Included, Unbounded};
        let end = Key::after_prefix(prefix);
        let end = end.as_deref();
        let first = match first {
            Included(key) | Excluded(key) if key >= prefix => first,
            _ => Included(prefix),
        };
        let last = match last {
            Included(key) | Excluded(key) if end.is_none_or(|end| key < end) => last,
            _ => end.map_or(Unbounded, Excluded),
        };
        let has_room = match (first, last) {
            (Included(first), Included(last)) => first <= last,
            (Included(first) | Excluded(first), Included(last) | Excluded(last)) => first < last,
            _ => true,
        };
        has_room.then(|| self.rows.range(self.stores[store], first, last)).into_iter().flatten()
    }

    /// Whether an output topic accepts a record with this many bytes in its key, value and headers.
    pub fn fits(&self, topic: &str, bytes: usize) -> bool {
        self.outputs.fits(topic, bytes)
    }

    /// Whether the [initial key](WeightedOperator::initial_key) has had its first call in this task, or needs
    /// none here.
    pub fn has_started(&self) -> bool {
        self.has_started
    }

    /// The wall clock. It does not change during a step.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The newest time that a task before this one has reported.
    pub fn newest_watermark(&self) -> Timestamp {
        self.watermarks.newest
    }

    /// For a timer: whether the tasks before this one are idle or have passed `time`, and their changes up to
    /// then have been applied.
    pub fn is_complete_through(&self, time: Timestamp) -> bool {
        self.watermarks.complete_before.is_some_and(|end| time < end || end.0 == i64::MAX)
    }

    /// Sets a timer on the wall clock. One in the past runs as soon as possible.
    pub fn set_timer(&mut self, due: Timestamp, what: &[u8]) {
        *self.timers.1 = due.min(*self.timers.1);
        self.rows.put(self.timers.0, &timer_key(due, what), Some(b""));
    }

    /// Cancels a timer.
    pub fn drop_timer(&mut self, due: Timestamp, what: &[u8]) {
        self.rows.put(self.timers.0, &timer_key(due, what), None);
    }
}

/// The results of a call, and how much of its page it has used.
#[derive(Clone, Default, Debug)]
pub struct Out {
    /// One record after the other, each with one change.
    pub(super) emitted: Vec<u8>,
    pub(super) failed: Vec<(Vec<u8>, Weight, String)>,
    pub(super) upserts: Emitter,
    pub(super) timestamp: Timestamp,
    pub(super) rows: usize,
    pub(super) bytes: usize,
    pub(super) rows_max: usize,
    pub(super) join: JoinCounts,
}

impl Out {
    /// Emits the row that consists of these pieces, unless the weight is 0.
    pub fn emit(&mut self, row: &[&[u8]], weight: Weight) {
        if weight != 0 {
            let before = self.emitted.len();
            write_part(&[], &mut self.emitted);
            write_change(row, weight, &mut self.emitted);
            self.visit(self.emitted.len() - before);
        }
    }

    /// Adds to the count of failing rows. With a positive weight, `row` is the value of a dead letter.
    pub fn fail(&mut self, row: &[u8], weight: Weight, reason: impl std::fmt::Display) {
        self.visit(row.len());
        self.failed.push((row.to_vec(), weight, reason.to_string()));
    }

    /// Like [`Self::fail`], without a dead letter.
    pub fn count_failing(&mut self, weight: Weight) {
        if weight != 0 {
            self.fail(b"", weight, "");
        }
    }

    /// Emits a plain record, which replaces the previous one of this step if that has the same key. The
    /// result can set its timestamp and its headers.
    pub fn upsert(&mut self, key: &[u8], value: Option<&[u8]>) -> &mut Emitter {
        self.visit(key.len() + value.map_or(0, <[u8]>::len));
        self.upserts.emit(Some(key), value);
        self.upserts.set_timestamp(self.timestamp.max(Timestamp(0)));
        &mut self.upserts
    }

    /// The timestamp of the results: the latest of the changes, or else the wall clock.
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// Counts a row of this size that was read or written.
    pub fn visit(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
    }

    /// Counts the changes of a call to a join, and notes whether the other side has their key.
    pub fn count_join(&mut self, call: Call<'_>, has_matched: bool) {
        self.join.count(call.input, call.changes.iter().len() as u64, has_matched);
    }

    /// Whether the page is used up.
    pub fn is_full(&self) -> bool {
        self.rows >= self.rows_max || self.bytes >= PAGE_BYTES
    }
}
