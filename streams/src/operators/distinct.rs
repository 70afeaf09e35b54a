//! The values of SQL's `DISTINCT` aggregates, for groups that overlap, merge or expire.
//!
//! A value is stored with the time of a record that had it. It is in a window if one of its times is, so
//! hopping windows share their rows, and no row moves when sessions merge.
//!
//! ```text
//! by value   key: length u32 | group | 'v' | the value's key | time i64
//! by time    key: length u32 | group | 't' | time i64 | the value's key      value: the value
//! timer      length u32 | the first key to delete | the key after the last one, unless there is only one
//! ```
//!
//! Only sessions have rows by time. A merge visits those of the smaller session, so a row is visited a
//! logarithmic number of times.
//!
//! **Invariant:** the rows of a session or a key that has ended are deleted before the next record, because a
//! task first runs the timers that are due.

use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use vltava_protocol::ids::Timestamp;

use crate::record::RawRecord;
use crate::state::changelog::store_prefix;
use crate::state::store::{StateStore, StoreId};
use crate::state::timers::{Timer, from_ordered, ordered};
use crate::task::resources::Resources;
use crate::topology::plan::PlanNode;

const BY_TIME: u8 = b't';
const BY_VALUE: u8 = b'v';
/// A page of rows that are deleted or visited ends after this many, or after this many bytes of their keys.
const PAGE_ROWS: usize = 256;
const PAGE_BYTES: usize = 64 << 10;

/// The times of a window's records.
pub(super) type Span = RangeInclusive<i64>;

/// What an operator needs to know about the `DISTINCT` aggregates in the states of its groups. Its own
/// closures must leave these as they are.
#[doc(hidden)]
pub trait DistinctValues: Send + Sync {
    /// Calls `each` with the key of each value in a record, and that value. Equal values have equal keys, and
    /// no key is a prefix of another.
    fn of_record(&self, record: &[u8], each: &mut dyn FnMut(&[u8], &[u8]));

    /// Adds a value that the group has not had before.
    fn add(&self, state: &mut Vec<u8>, value: &[u8]);

    /// Whether the merged state of two sessions has the values of the later one, and not those of the earlier
    /// one. It should have those of the larger one.
    fn keeps_later(&self, earlier: &[u8], later: &[u8]) -> bool;
}

/// The store with the values of an operator's `DISTINCT` aggregates.
#[doc(hidden)]
#[derive(Clone)]
pub struct Distinct {
    name: String,
    shape: String,
    values: Arc<dyn DistinctValues>,
    store: StoreId,
    /// The values of the current record that are new in any of its windows.
    found: Vec<Found>,
}

#[derive(Clone)]
struct Found {
    value: Vec<u8>,
    /// The nearest times at which its group has had the value, before and after the record's.
    nearest: [Option<i64>; 2],
}

/// What becomes of the rows that a record adds.
#[derive(Clone, Copy)]
pub(super) enum Lifetime {
    /// They are deleted at this time of the task.
    Until(Timestamp),
    /// They stay until [`Distinct::end_session`].
    Session,
    /// They stay until [`Distinct::end_group`].
    Group,
}

impl Found {
    fn is_new_in(&self, window: &Span) -> bool {
        !self.nearest.iter().flatten().any(|time| window.contains(time))
    }
}

impl Distinct {
    /// A store with this name. Its rows are continued only with the same `shape`.
    pub fn new(name: &str, shape: &str, values: Arc<dyn DistinctValues>) -> Self {
        let (name, shape) = (name.to_owned(), shape.to_owned());
        Self { name, shape, values, store: StoreId::UNOPENED, found: Vec::new() }
    }

    /// Adds the store to its operator.
    pub(super) fn declare(&self, node: &PlanNode) {
        node.keep(&self.name, Some(self.shape.clone()));
    }

    pub(super) fn init(&mut self, task: &mut Resources) {
        self.store = task.state.open(&store_prefix(&self.name));
    }

    /// Looks up the values of a record at the time `at`, and stores those that are new in one of its
    /// `windows`. Call [`Self::add_to`] for each of these next.
    pub(super) fn note(
        &mut self,
        rows: &mut StateStore,
        (record, at): (&RawRecord<'_>, i64),
        windows: &[Span],
        lifetime: Lifetime,
    ) {
        let Self { values, store, found, .. } = self;
        found.clear();
        let (Some(group), Some(record)) = (record.key, record.value) else { return };
        let (Some(first), Some(last)) = (windows.first(), windows.last()) else { return };
        values.of_record(record, &mut |key, value| {
            let before = times(rows, *store, (group, key), *first.start()..=at).next_back();
            let after =
                times(rows, *store, (group, key), at.saturating_add(1)..=*last.end()).next();
            let own = Found { value: Vec::new(), nearest: [before, after] };
            if !windows.iter().any(|window| own.is_new_in(window)) {
                return;
            }
            found.push(Found { value: value.to_vec(), ..own });
            let row = by_value(group, key, at);
            rows.put(*store, &row, Some(b""));
            match lifetime {
                Lifetime::Until(due) => rows.set_timer(due, *store, &timer(&row, b"")),
                Lifetime::Session => rows.put(*store, &by_time(group, at, key), Some(value)),
                Lifetime::Group => {}
            }
        });
    }

    /// The state of a window with the record's values that are new in it; `None` if that is unchanged.
    pub(super) fn add_to(&self, state: Option<&[u8]>, window: &Span) -> Option<Vec<u8>> {
        let mut new = self.found.iter().filter(|found| found.is_new_in(window)).peekable();
        let mut state = new.peek().and(state)?.to_vec();
        new.for_each(|found| self.values.add(&mut state, &found.value));
        Some(state)
    }

    /// Adds the values of one of two sessions to their `merged` state, which has those of the other one.
    pub(super) fn merge(
        &self,
        rows: &mut StateStore,
        group: &[u8],
        [(earlier, earlier_state), (later, later_state)]: [(Span, &[u8]); 2],
        merged: &mut Vec<u8>,
    ) {
        let keeps_later = self.values.keeps_later(earlier_state, later_state);
        let (mut from, until) = rows_by_time(group, if keeps_later { &earlier } else { &later });
        loop {
            let (keys, next) = self.page(rows, &from, &until);
            for row in &keys {
                let Some((_, time, key)) = split_by_time(row) else { continue };
                // The visited session can have a value twice. The time that is nearest to the other one
                // counts.
                let others = if keeps_later {
                    time.saturating_add(1)..=*later.end()
                } else {
                    *earlier.start()..=time.saturating_sub(1)
                };
                if times(rows, self.store, (group, key), others).next().is_none()
                    && let Some(value) = rows.get(self.store, row)
                {
                    self.values.add(merged, value);
                }
            }
            rows.release_cache();
            let Some(next) = next else { return };
            from = next;
        }
    }

    /// Deletes the rows of a session that a timer closes at the time `now`.
    pub(super) fn end_session(
        &self,
        rows: &mut StateStore,
        group: &[u8],
        span: &Span,
        now: Timestamp,
    ) {
        let (from, until) = rows_by_time(group, span);
        self.delete(rows, &from, &until, before_others(now));
    }

    /// Deletes the rows of a group that a timer deletes at the time `now`.
    pub(super) fn end_group(&self, rows: &mut StateStore, group: &[u8], now: Timestamp) {
        let [from, until] = [BY_VALUE, BY_VALUE + 1].map(|kind| row_key(group, kind, [b"", b""]));
        self.delete(rows, &from, &until, before_others(now));
    }

    /// Runs a timer. Returns whether it belongs to this store.
    pub(super) fn on_timer(&self, rows: &mut StateStore, timer: Timer<'_>) -> bool {
        let Some(payload) = timer.of(self.store) else { return false };
        match split_prefixed(payload) {
            Some((row, [])) => rows.put(self.store, row, None),
            Some((from, until)) => self.delete(rows, from, until, timer.due),
            None => {}
        }
        true
    }

    /// Deletes a page of rows, and leaves the rest to a timer that is `due`.
    fn delete(&self, rows: &mut StateStore, from: &[u8], until: &[u8], due: Timestamp) {
        let (keys, next) = self.page(rows, from, until);
        for row in keys {
            rows.put(self.store, &row, None);
            if let Some((group, time, key)) = split_by_time(&row) {
                rows.put(self.store, &by_value(group, key, time), None);
            }
        }
        if let Some(next) = next {
            rows.set_timer(due, self.store, &timer(&next, until));
        }
    }

    /// The first keys of a range, and the next one if there are more.
    fn page(
        &self,
        rows: &StateStore,
        from: &[u8],
        until: &[u8],
    ) -> (Vec<Vec<u8>>, Option<Vec<u8>>) {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for (key, _) in rows.range(self.store, Bound::Included(from), Bound::Excluded(until)) {
            if keys.len() == PAGE_ROWS || bytes >= PAGE_BYTES {
                return (keys, Some(key.to_vec()));
            }
            bytes += key.len();
            keys.push(key.to_vec());
        }
        (keys, None)
    }

    pub(super) fn free_buffers(&mut self) {
        self.found = Vec::new();
    }
}

impl std::fmt::Debug for Distinct {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(f)
    }
}

/// When a timer runs before all others that are due `now`, which may emit records for the same group.
fn before_others(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_sub(1))
}

/// The times within a span at which a group has had a value, in order.
fn times<'r>(
    rows: &'r StateStore,
    store: StoreId,
    (group, key): (&[u8], &[u8]),
    span: Span,
) -> impl DoubleEndedIterator<Item = i64> + use<'r> {
    let (first, last) = span.into_inner();
    let row = |time| by_value(group, key, time);
    // On the disk, a lookup by key is faster than a range.
    let only = (first == last && rows.get(store, &row(first)).is_some()).then_some(first);
    let range = (first < last).then(|| rows.between(store, &row(first), &row(last)));
    let range = range.into_iter().flatten();
    only.into_iter().chain(range.filter_map(|(row, _)| row.last_chunk().copied().map(from_ordered)))
}

fn row_key(group: &[u8], kind: u8, [first, second]: [&[u8]; 2]) -> Vec<u8> {
    [&(group.len() as u32).to_be_bytes()[..], group, &[kind], first, second].concat()
}

fn by_value(group: &[u8], key: &[u8], time: i64) -> Vec<u8> {
    row_key(group, BY_VALUE, [key, &ordered(time)])
}

fn by_time(group: &[u8], time: i64, key: &[u8]) -> Vec<u8> {
    row_key(group, BY_TIME, [&ordered(time), key])
}

/// The first key of a session's rows by time, and the key after them.
fn rows_by_time(group: &[u8], span: &Span) -> (Vec<u8>, Vec<u8>) {
    (by_time(group, *span.start(), b""), by_time(group, span.end().saturating_add(1), b""))
}

/// The group, the time and the value's key of a row by time. `None` for another row.
fn split_by_time(row: &[u8]) -> Option<(&[u8], i64, &[u8])> {
    let (group, rest) = split_prefixed(row)?;
    let (time, key) = rest.strip_prefix(&[BY_TIME])?.split_first_chunk()?;
    Some((group, from_ordered(*time), key))
}

fn timer(from: &[u8], until: &[u8]) -> Vec<u8> {
    [&(from.len() as u32).to_be_bytes()[..], from, until].concat()
}

/// The bytes whose length comes first, and the rest.
fn split_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}
