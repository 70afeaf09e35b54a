//! Joins two streams: records with equal keys and close timestamps.
//!
//! Each record is kept until no match can arrive any more, so every later record of the other side finds it.
//! Each pair is found once, by the record that arrives second.

use std::ops::Range;

use vltava_protocol::ids::Timestamp;
use vltava_protocol::version::ClusterVersion;

use super::sides::{Join, LEFT, Left, RIGHT, Right};
use super::{Function, Next};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::RawRecord;
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StateStore, StoreId};
use crate::state::timers::{Timer, from_ordered, ordered};
use crate::task::chain::{Chain, Root};
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

mod chunks;
mod window;

use chunks::{CHUNKS, Chunks};
pub use window::{JoinWindow, within};

/// Which records are emitted if they have no match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Alone {
    left: bool,
    right: bool,
}

impl<C: Chain> Stream<C> {
    /// An inner join: writes a value for each pair of records, one of each stream, with equal keys and close
    /// timestamps. `write` gets the key and both values. The result has the timestamp of the newer record. A
    /// record with a null key has no match, and one with a null value is dropped. The topics of both streams
    /// must have the same number of partitions. `store` names the store, as in [`Stream::aggregate`].
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn join_within<D, V, F>(
        self,
        store: &str,
        other: Stream<D>,
        window: impl Into<JoinWindow>,
        value: V,
        mut write: F,
    ) -> Stream<Root<C::Key, V>>
    where
        D: Chain<Key = C::Key>,
        V: Format,
        F: for<'a> FnMut(
                <C::Key as Format>::View<'a>,
                <C::Value as Format>::View<'a>,
                <D::Value as Format>::View<'a>,
                &mut Buffer,
            ) + Function,
    {
        let alone = Alone { left: false, right: false };
        self.meet(
            OperatorKind::JoinWithin,
            store,
            other,
            (window.into(), alone),
            value,
            move |key, l, r, out| {
                if let (Some(left), Some(right)) = (l, r) {
                    write(key, left, right, out);
                }
            },
        )
    }

    /// A left join: a record of this stream without a match is emitted alone, when its time is over.
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn left_join_within<D, V, F>(
        self,
        store: &str,
        other: Stream<D>,
        window: impl Into<JoinWindow>,
        value: V,
        mut write: F,
    ) -> Stream<Root<C::Key, V>>
    where
        D: Chain<Key = C::Key>,
        V: Format,
        F: for<'a> FnMut(
                <C::Key as Format>::View<'a>,
                <C::Value as Format>::View<'a>,
                Option<<D::Value as Format>::View<'a>>,
                &mut Buffer,
            ) + Function,
    {
        let alone = Alone { left: true, right: false };
        self.meet(
            OperatorKind::LeftJoinWithin,
            store,
            other,
            (window.into(), alone),
            value,
            move |key, l, r, out| {
                if let Some(left) = l {
                    write(key, left, r, out);
                }
            },
        )
    }

    /// An outer join: a record of either stream without a match is emitted alone, when its time is over.
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn outer_join_within<D, V, F>(
        self,
        store: &str,
        other: Stream<D>,
        window: impl Into<JoinWindow>,
        value: V,
        write: F,
    ) -> Stream<Root<C::Key, V>>
    where
        D: Chain<Key = C::Key>,
        V: Format,
        F: for<'a> FnMut(
                <C::Key as Format>::View<'a>,
                Option<<C::Value as Format>::View<'a>>,
                Option<<D::Value as Format>::View<'a>>,
                &mut Buffer,
            ) + Function,
    {
        let alone = Alone { left: true, right: true };
        self.meet(OperatorKind::OuterJoinWithin, store, other, (window.into(), alone), value, write)
    }

    #[track_caller]
    fn meet<D, V, F>(
        self,
        kind: OperatorKind,
        store: &str,
        other: Stream<D>,
        (window, alone): (JoinWindow, Alone),
        value: V,
        write: F,
    ) -> Stream<Root<C::Key, V>>
    where
        D: Chain<Key = C::Key>,
        V: Format,
        F: for<'a> FnMut(
                <C::Key as Format>::View<'a>,
                Option<<C::Value as Format>::View<'a>>,
                Option<<D::Value as Format>::View<'a>>,
                &mut Buffer,
            ) + Function,
    {
        assert!(!alone.left || window.chunks.is_none(), "only an inner join can have chunks");
        let (key, left) = self.chain.formats();
        let join = Near {
            key,
            sides: (left, other.chain.formats().1),
            value,
            write,
            window,
            alone,
            delay_ms: self.chain.delay_ms().max(other.chain.delay_ms()),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            matches: Matches::default(),
            kept: Vec::new(),
            chunk: Vec::new(),
            out: Buffer::default(),
        };
        let values = format!("{} {}", C::Value::NAME, D::Value::NAME);
        self.unite(kind, other, (Left(join.clone()), Right(join))).keeping_values(store, &values)
    }
}

/// The shared part of both sides.
///
/// ```text
/// row      key: prefix | side | length of the key u32 | key | time i64 | number u32    value: 0 or 1 | value
/// piece    the same with a third side, value: 0 or 1 | side | number of the record u32 | places of others
/// record   the same with a fourth side, value: a batch
/// ```
/// The first byte of a row's value says whether the record has had a match.
///
/// The rows of one side and key expire in their order. So only the first one needs a timer, which sets that
/// of the next one. Release 1.0 does not do that, so each row has a timer before cluster version 6. A row
/// that may be emitted alone always has one: it must not wait for a row from before the window was shortened.
/// A join cannot get rows from another kind of join, because the kind is part of the shape of its store.
///
/// If a record has very many matches, only some are joined at once. The places of the others are stored in
/// pieces, each with a timer that is already due. So they are joined before the next record, in changelog
/// entries of a bounded size. The record is kept until the last piece, which starts with a 1.
#[derive(Clone, Debug)]
struct Near<K, L, R, V, F> {
    key: K,
    sides: (L, R),
    value: V,
    write: F,
    window: JoinWindow,
    alone: Alone,
    delay_ms: i64,
    store: String,
    store_id: StoreId,
    matches: Matches,
    /// A buffer for the value of one row. It is empty between records.
    kept: Vec<u8>,
    /// The same for a chunk.
    chunk: Vec<u8>,
    out: Buffer,
}

/// The rows that a record is joined with at once. They are copies, because later operators change the state
/// between two pairs.
#[derive(Clone, Default, Debug)]
struct Matches {
    /// The place of each row, and the position of its value in `values`.
    rows: Vec<([u8; PLACE_BYTES], Range<usize>)>,
    values: Vec<u8>,
}

/// A record's place is the part of its row's key after the record's key: time and number.
const PLACE_BYTES: usize = 12;
/// The sides of the rows for pending matches.
const PIECES: u8 = 2;
const RECORDS: u8 = 3;
/// The most pairs joined at once, and the most bytes of the records in them.
const PAIRS_MAX: usize = 1000;
const PAIR_BYTES_MAX: usize = 1 << 20;
/// The size to which the buffers shrink after a record.
const BUFFER_BYTES_KEPT_MAX: usize = 64 << 10;

impl<K: Format, L: Format, R: Format, V: Format, F> Near<K, L, R, V, F>
where
    F: for<'a> FnMut(K::View<'a>, Option<L::View<'a>>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    /// The next free number: several records of a key can have the same timestamp.
    fn next_number(&self, rows: &StateStore, side: u8, key: &[u8], at: i64) -> u32 {
        let (first, last) = (row_key(side, key, at, 0), row_key(side, key, at, u32::MAX));
        let newest = rows.between(self.store_id, &first, &last).next_back();
        newest.map_or(0, |(row, _)| place_of(row).1.saturating_add(1))
    }

    /// The task time at which a record is removed.
    fn expiry(&self, side: u8, at: i64) -> Timestamp {
        Timestamp(self.window.ends(side, at).saturating_add(self.delay_ms))
    }

    /// Sets the timer of the next row with the side and the key of an expired row.
    fn set_next_timer(&self, expired: &[u8], task: &mut Resources) {
        let last = Key::concat(&[&expired[..expired.len() - PLACE_BYTES], &[u8::MAX; PLACE_BYTES]]);
        let next = task.state.between(self.store_id, expired, &last).next();
        let Some(next) = next.map(|(row, _)| Key::from_slice(row)) else { return };
        let due = self.expiry(next[0], place_of(&next).0).max(task.time.now);
        task.state.set_timer(due, self.store_id, &next);
    }

    /// Stores a record until it expires.
    fn keep(&mut self, (side, key, at): (u8, &[u8], i64), value: &[u8], task: &mut Resources) {
        self.kept.clear();
        self.kept.push(u8::from(!self.matches.rows.is_empty()));
        self.kept.extend_from_slice(value);
        let mut chunk = std::mem::take(&mut self.chunk);
        let is_in_chunk = self.chunks_of(side).is_some_and(|chunks| {
            let rows = (&mut task.state, self.store_id);
            let record = (key, at, &self.kept[..]);
            chunks.add(rows, record, &mut chunk, |end| self.expiry(side, end))
        });
        self.chunk = chunk;
        if !is_in_chunk {
            self.keep_in_row((side, key, at), task);
        }
        release(&mut self.kept);
        release(&mut self.chunk);
    }

    fn chunks_of(&self, side: u8) -> Option<Chunks> {
        self.window.chunks.filter(|chunks| chunks.side == side)
    }

    /// Stores `self.kept` in its own row.
    fn keep_in_row(&self, (side, key, at): (u8, &[u8], i64), task: &mut Resources) {
        let rows = &mut task.state;
        let last = row_key(side, key, at, u32::MAX);
        let is_same_key = |row: &&[u8]| row.starts_with(&last[..last.len() - PLACE_BYTES]);
        let previous = rows.last_in_memory(self.store_id, &last).filter(is_same_key).map(place_of);
        let number = previous.filter(|it| it.0 == at).map_or(0, |it| it.1.saturating_add(1));
        // This number is free, unless the checkpoint has a row with it.
        let mut place = row_key(side, key, at, number);
        let row = rows.row_mut(self.store_id, &place);
        if row.get().is_none() {
            row.set(Some(&self.kept));
        } else {
            place = row_key(side, key, at, self.next_number(rows, side, key, at));
            rows.put(self.store_id, &place, Some(&self.kept));
        }
        if previous.is_none() || self.is_passed_on_alone(side) || task.version < ClusterVersion::V6
        {
            rows.set_timer(self.expiry(side, at), self.store_id, &place);
        }
    }

    /// Joins a record with the rows in `self.matches`.
    fn meet<N: Processor<K, V>>(
        &mut self,
        side: u8,
        raw: RawRecord<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
        is_due: bool,
    ) -> Result<(), Fault> {
        let (Some(key), Some(value)) = (raw.key, raw.value) else { return Ok(()) };
        let mut matches = std::mem::take(&mut self.matches);
        for (place, range) in &matches.rows {
            let other = &matches.values[range.clone()];
            if other.first() == Some(&0) {
                let rows = &cx.task.state;
                let store = self.store_id;
                let found = self.window.chunks.and_then(|it| it.find((rows, store), key, place));
                let (row, bytes, own) =
                    found.unwrap_or_else(|| (row_at(1 - side, key, place), other, 0..other.len()));
                self.kept.extend_from_slice(bytes);
                self.kept[own.start] = 1;
                cx.task.state.put(store, &row, Some(&self.kept));
                release(&mut self.kept);
            }
            let (at, _) = place_of(place);
            let raw = RawRecord { timestamp: raw.timestamp.max(Timestamp(at)), ..raw };
            let both = (value, other.get(1..));
            if !is_due {
                self.pass_on(side, raw, both, next, cx, false)?;
                continue;
            }
            cx.task.savepoint();
            let done =
                next.attempt(raw, cx, |next, cx| self.pass_on(side, raw, both, next, cx, true));
            cx.settle(done)?;
        }
        matches.clear();
        self.matches = matches;
        Ok(())
    }

    /// Postpones matches until this record is done, piece by piece.
    fn put_off(
        &self,
        side: u8,
        raw: &RawRecord<'_>,
        key: &[u8],
        pieces: &[Vec<[u8; PLACE_BYTES]>],
        cx: &mut TaskContext<'_>,
    ) {
        let now = cx.task.time.now;
        let rows = &mut cx.task.state;
        let at = raw.timestamp.0;
        let record = self.next_number(rows, RECORDS, key, at);
        rows.put(self.store_id, &row_key(RECORDS, key, at, record), Some(&raw.to_batch()));
        let first = self.next_number(rows, PIECES, key, at);
        for (number, piece) in (first..).zip(pieces) {
            let is_last = u8::from((number - first) as usize + 1 == pieces.len());
            let head = [&[is_last, side][..], &record.to_be_bytes()].concat();
            let row = row_key(PIECES, key, at, number);
            rows.put(self.store_id, &row, Some(&[&head, piece.as_flattened()].concat()));
            rows.set_timer(now, self.store_id, &row);
        }
    }

    /// Joins the matches of a piece.
    fn join_piece<N: Processor<K, V>>(
        &mut self,
        row: &[u8],
        piece: &[u8],
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some(([is_last, side, number @ ..], places)) = piece.split_first_chunk::<6>() else {
            return Ok(());
        };
        let mut record = row.to_vec();
        let end = record.len() - number.len();
        record[0] = RECORDS;
        record[end..].copy_from_slice(number);
        let rows = &mut cx.task.state;
        let Some(batch) = rows.get(self.store_id, &record).map(<[u8]>::to_vec) else {
            return Ok(());
        };
        if *is_last > 0 {
            rows.put(self.store_id, &record, None);
        }
        let Some(raw) = cx.origin.in_batch(&batch) else { return Ok(()) };
        self.matches.clear();
        let rows = &*rows;
        let store = self.store_id;
        let key = raw.key.unwrap_or_default();
        for place in places.as_chunks::<PLACE_BYTES>().0 {
            let found = self.window.chunks.and_then(|it| it.find((rows, store), key, place));
            if let Some((_, chunk, value)) = found {
                self.matches.push(*place, &chunk[value]);
            } else if let Some(value) = rows.get(store, &row_at(1 - side, key, place)) {
                self.matches.push(*place, value);
            }
        }
        self.meet(*side, raw, next, cx, true)
    }

    fn is_passed_on_alone(&self, side: u8) -> bool {
        if side == LEFT { self.alone.left } else { self.alone.right }
    }

    /// Emits the result for a value of one side and one of the other, or none.
    fn pass_on<N: Processor<K, V>>(
        &mut self,
        side: u8,
        raw: RawRecord<'_>,
        (own, other): (&[u8], Option<&[u8]>),
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
        is_due: bool,
    ) -> Result<(), Fault> {
        let (left, right) = if side == LEFT { (Some(own), other) } else { (other, Some(own)) };
        let left = left.map(|value| self.sides.0.view(Some(value))).transpose();
        let right = right.map(|value| self.sides.1.view(Some(value))).transpose();
        let (left, right) =
            (left.map_err(|it| next.fault(it))?, right.map_err(|it| next.fault(it))?);
        let key = self.key.view(raw.key).map_err(|it| next.fault(it))?;
        self.out.clear();
        (self.write)(key, left, right, &mut self.out);
        let record = next.record((self.key, self.value), raw.with(raw.key, self.out.get()))?;
        if is_due { next.process_due(record, cx) } else { next.process(record, cx) }
    }
}

fn release(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.shrink_to(BUFFER_BYTES_KEPT_MAX);
}

#[inline]
fn row_key(side: u8, key: &[u8], at: i64, number: u32) -> Key {
    let length = (key.len() as u32).to_be_bytes();
    Key::concat(&[&[side], &length, key, &ordered(at), &number.to_be_bytes()])
}

/// The time and the number at the end of a row's key.
fn place_of(row: &[u8]) -> (i64, u32) {
    let [time @ .., a, b, c, d]: [u8; PLACE_BYTES] = *row.last_chunk().expect("a row has a place");
    (from_ordered(time), u32::from_be_bytes([a, b, c, d]))
}

fn row_at(side: u8, key: &[u8], place: &[u8; PLACE_BYTES]) -> Key {
    Key::concat(&[&[side], &(key.len() as u32).to_be_bytes(), key, place])
}

impl Matches {
    fn clear(&mut self) {
        self.rows.clear();
        release(&mut self.values);
    }

    fn push(&mut self, place: [u8; PLACE_BYTES], value: &[u8]) {
        self.rows.push((place, self.values.len()..self.values.len() + value.len()));
        self.values.extend_from_slice(value);
    }

    /// Splits rows into pieces that a record of this size can be joined with at once. Keeps the first piece,
    /// and returns the places in the others.
    fn fill<'a>(
        &mut self,
        rows: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        own_bytes: usize,
    ) -> Vec<Vec<[u8; PLACE_BYTES]>> {
        self.clear();
        let mut pieces = Vec::<Vec<_>>::new();
        let mut pairs = 0;
        let mut bytes = 0;
        for (row, value) in rows {
            let Some(place) = row.last_chunk() else { continue };
            let pair_bytes = own_bytes + value.len();
            if pairs == PAIRS_MAX || pairs > 0 && bytes + pair_bytes > PAIR_BYTES_MAX {
                pieces.push(Vec::new());
                (pairs, bytes) = (0, 0);
            }
            (pairs, bytes) = (pairs + 1, bytes + pair_bytes);
            match pieces.last_mut() {
                Some(piece) => piece.push(*place),
                None => self.push(*place, value),
            }
        }
        pieces
    }
}

impl<K: Format, L: Format, R: Format, V: Format, F> Join for Near<K, L, R, V, F>
where
    F: for<'a> FnMut(K::View<'a>, Option<L::View<'a>>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    type Key = K;
    type Left = L;
    type Right = R;
    type Value = V;

    fn value(&self) -> V {
        self.value
    }

    fn delay_ms(&self) -> i64 {
        let has_alone = self.alone.left || self.alone.right;
        if has_alone { self.window.ends(LEFT, 0).max(self.window.ends(RIGHT, 0)) } else { 0 }
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        side: u8,
        raw: RawRecord<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some(value) = raw.value else {
            next.meter.dropped += 1;
            return Ok(());
        };
        let Some(key) = raw.key else {
            if !self.is_passed_on_alone(side) {
                next.meter.dropped += 1;
                return Ok(());
            }
            return self.pass_on(side, raw, (value, None), next, cx, false);
        };
        let at = raw.timestamp.0;
        let (older, newer) = self.window.reach(side);
        let rows = &cx.task.state;
        let times = (at.saturating_sub(older), at.saturating_add(newer));
        let first = row_key(1 - side, key, times.0, 0);
        let last = row_key(1 - side, key, times.1, u32::MAX);
        let most = self.window.matches_max;
        let window = &self.window;
        let is_near =
            |it: &(&[u8], &[u8])| window.admits(side, (at, value), (place_of(it.0).0, it.1));
        let found =
            rows.between(self.store_id, &first, &last).filter(is_near).take(most as usize + 1);
        let others = if let Some(chunks) = self.chunks_of(1 - side) {
            // An expired record stays in its chunk until the end of the period has expired.
            let kept = chunks.between((rows, self.store_id), key, times).filter(is_near);
            let kept = kept.filter(|it| self.expiry(1 - side, place_of(it.0).0) > cx.task.time.now);
            let mut all: Vec<_> = kept.take(most as usize + 1).chain(found).collect();
            all.sort_by_key(|it| place_of(it.0).0);
            self.matches.fill(all.into_iter(), value.len())
        } else {
            self.matches.fill(found, value.len())
        };
        let count = self.matches.rows.len() + others.iter().map(Vec::len).sum::<usize>();
        next.meter.join.count(side.into(), 1, count > 0);
        if count > most as usize {
            return Err(next.fault(FaultCause::TooManyMatches(most)));
        }
        if self.expiry(side, at) > cx.task.time.now {
            self.keep((side, key, at), value, cx.task);
        } else if count == 0 && self.is_passed_on_alone(side) {
            return self.pass_on(side, raw, (value, None), next, cx, false);
        } else if count == 0 {
            next.meter.dropped += 1;
            cx.task.trace.note(EffectKind::NoMatch);
        }
        if !others.is_empty() {
            self.put_off(side, &raw, key, &others, cx);
        }
        self.meet(side, raw, next, cx, false)
    }

    /// The time of a record is over.
    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(place) = timer.of(self.store_id) else { return Ok(false) };
        if let Some(Chunks { side, .. }) = self.window.chunks
            && place[0] == CHUNKS
        {
            // The grace period may have grown since the timer was set.
            let (rows, due) = (&mut cx.task.state, self.expiry(side, place_of(place).0));
            if due > timer.due {
                rows.set_timer(due, self.store_id, place);
            } else {
                next.meter.dropped += chunks::remove(rows, self.store_id, place, timer.due);
            }
            cx.task.savepoint();
            return Ok(true);
        }
        let row = cx.task.state.row_mut(self.store_id, place);
        let (Some((side, rest)), Some(kept)) = (place.split_first(), row.get()) else {
            return Ok(true);
        };
        let is_unmatched = kept.first() == Some(&0);
        let is_needed = *side == PIECES || is_unmatched && self.is_passed_on_alone(*side);
        let kept = is_needed.then(|| kept.to_vec());
        row.set(None);
        if *side != PIECES && !self.is_passed_on_alone(*side) {
            self.set_next_timer(place, cx.task);
        }
        let Some(kept) = kept else {
            next.meter.dropped += u64::from(is_unmatched);
            cx.task.savepoint();
            return Ok(true);
        };
        if *side == PIECES {
            return self.join_piece(place, &kept, next, cx).map(|()| true);
        }
        cx.task.savepoint();
        let value = &kept[1..];
        let key = &rest[size_of::<u32>()..rest.len() - PLACE_BYTES];
        let timestamp = Timestamp(place_of(place).0);
        let raw = RawRecord { timestamp, key: Some(key), ..cx.origin };
        next.attempt(raw.with(Some(key), Some(value)), cx, |next, cx| {
            self.pass_on(*side, raw, (value, None), next, cx, true)
        })?;
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.out.free_if_large();
    }
}

#[cfg(test)]
mod tests;
