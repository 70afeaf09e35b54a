//! Joins two tables by a foreign key: orders with their customers.
//!
//! ```text
//! left ──reference──> by the key that it names ┬──result──> by the key of the left row ──newest──>
//! right ────────────> by its own key ──────────┘
//! ```
//!
//! Both tables go through repartition topics, so it does not matter how their producers partition them.
//!
//! A left row is sent to the partition of the right row that it references, and stays there to receive
//! changes. When it references another right row, results can arrive from both partitions in any order. So
//! each result carries the change number of its left row, and one with an older number than the last is
//! dropped. (Kafka Streams compares hashes of the left value instead: KIP-213.)

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator};
use crate::buffer::{Buffer, free_if_large};
use crate::format::{Blob, Format, Raw, bytes, raw};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::{global_prefix, number, number_in, store_prefix};
use crate::state::store::{Key, StoreId};
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

/// How long the change number of a deleted row is kept. No result is in flight for longer.
const GONE_MS: i64 = 24 * 60 * 60 * 1000;
/// The most results computed at once for a changed row, and the most bytes of the rows in them.
const RESULTS_MAX: usize = 1000;
const RESULT_BYTES_MAX: usize = 1 << 20;

impl<C: Chain> Stream<C> {
    /// A foreign-key join of two tables: joins each row of this stream with the row of `other` that it
    /// references. `reference` writes the key of that row, or nothing. When either row changes, `write` gets
    /// both and writes the result, which is emitted with the key of this stream. If it writes nothing, the
    /// result is deleted: see [`Stream::join_table`]. So to get an inner join, write only if the other row
    /// exists; to get a left join, write always.
    ///
    /// The topics may have different numbers of partitions and different partitioners. `store` names the
    /// store, as in [`Stream::aggregate`], and the repartition topics.
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn join_foreign<D, R, V, F>(
        self,
        store: &str,
        other: Stream<D>,
        reference: R,
        value: V,
        write: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, D, R, V, F>>
    where
        D: Chain,
        V: Format,
        R: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
        F: for<'a> FnMut(
                <C::Value as Format>::View<'a>,
                Option<<D::Value as Format>::View<'a>>,
                &mut Buffer,
            ) + Function,
    {
        let (key, left) = self.chain.formats();
        let references = format!("{store}.references");
        let newest = format!("{store}.newest");
        let values = format!("{} {}", C::Value::NAME, D::Value::NAME);
        let refer = Refer {
            reference,
            store: references.clone(),
            store_id: StoreId::UNOPENED,
            written: Buffer::default(),
            out: Vec::new(),
        };
        let meet = Meet {
            sides: (left, other.chain.formats().1),
            write,
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            out: Buffer::default(),
            result: Vec::new(),
        };
        let other =
            other.then(OperatorKind::HasKey, HasKey).repartition(&format!("{store}.referred"));
        self.then(OperatorKind::Refer, refer)
            .keeping(&references)
            .repartition(&format!("{store}.referring"))
            .unite(OperatorKind::JoinForeign, other, (Referring(meet.clone()), Referred(meet)))
            .keeping_values(store, &values)
            .repartition(&format!("{store}.results"))
            .then(
                OperatorKind::Newest,
                Newest {
                    formats: (key, value),
                    store: newest.clone(),
                    store_id: StoreId::UNOPENED,
                },
            )
            .keeping(&newest)
    }
}

/// What a left row's task sends to the task of a right row.
///
/// ```text
/// change i64 | what u8 | length of the left key u32 | left key | left value
/// ```
struct Message<'a> {
    /// The number of this change, counted per task.
    change: i64,
    what: What,
    key: &'a [u8],
    value: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum What {
    /// The left row references this right row.
    Refers,
    /// It references another one now.
    Leaves,
    /// The left row was deleted.
    Gone,
}

impl<'a> Message<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        out.clear();
        out.extend(self.change.to_be_bytes());
        out.push(self.what as u8);
        out.extend((self.key.len() as u32).to_be_bytes());
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value);
    }

    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (change, rest) = bytes.split_first_chunk()?;
        let (what, rest) = rest.split_first()?;
        let what =
            [What::Refers, What::Leaves, What::Gone].into_iter().find(|it| *it as u8 == *what)?;
        let (length, rest) = rest.split_first_chunk()?;
        let (key, value) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some(Self { change: i64::from_be_bytes(*change), what, key, value })
    }
}

/// Sends left rows to the right rows that they reference.
///
/// ```text
/// row    key: prefix | 0                value: the number of the last change
///        key: prefix | 1 | left key     value: 1 | the referenced key, or 0
/// ```
/// The rows survive an offset reset, because the other tasks still have the old numbers and the old rows.
#[derive(Clone, Debug)]
struct Refer<R> {
    reference: R,
    store: String,
    store_id: StoreId,
    written: Buffer,
    out: Vec<u8>,
}

impl<R> Refer<R> {
    fn notify<N: Processor<Raw, Blob>>(
        &mut self,
        to: Option<&[u8]>,
        message: &Message<'_>,
        next: &mut Next<'_, N>,
        (origin, cx): (RawRecord<'_>, &mut TaskContext<'_>),
    ) -> Result<(), Fault> {
        message.write(&mut self.out);
        next.process(next.record((raw(), bytes()), origin.with(to, Some(&self.out)))?, cx)
    }
}

impl<K: Format, V: Format, R> Operator<K, V> for Refer<R>
where
    R: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = Raw;
    type Value = Blob;

    fn formats(&self, _: (K, V)) -> (Raw, Blob) {
        (raw(), bytes())
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&global_prefix(&self.store));
    }

    fn process<N: Processor<Raw, Blob>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let origin = record.raw();
        let key = origin.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        self.written.clear();
        if origin.value.is_some() {
            (self.reference)(record, &mut self.written);
        }
        let rows = &mut cx.task.state;
        let last = [0];
        let row = Key::concat(&[&[1], key]);
        let before = rows.get(self.store_id, &row).map(<[u8]>::to_vec);
        if before.is_none() && origin.value.is_none() {
            return Ok(());
        }
        let change = number(rows, self.store_id, &last) + 1;
        rows.put(self.store_id, &last, Some(&change.to_be_bytes()));
        let refers_to = self.written.get().map(<[u8]>::to_vec);
        let is_named = [u8::from(refers_to.is_some())];
        let after = [&is_named[..], refers_to.as_deref().unwrap_or_default()].concat();
        rows.put(self.store_id, &row, origin.value.map(|_| &after[..]));
        let before = before.and_then(|row| Some(row.strip_prefix(&[1])?.to_vec()));
        let Some(value) = origin.value else {
            let message = Message { change, what: What::Gone, key, value: &[] };
            return self.notify(before.as_deref(), &message, next, (origin, cx));
        };
        if before.is_some() && before != refers_to {
            let message = Message { change, what: What::Leaves, key, value: &[] };
            self.notify(before.as_deref(), &message, next, (origin, cx))?;
        }
        let message = Message { change, what: What::Refers, key, value };
        self.notify(refers_to.as_deref(), &message, next, (origin, cx))
    }

    fn free_buffers(&mut self) {
        self.written.free_if_large();
        free_if_large(&mut self.out);
    }
}

/// Rejects rows without a key before they reach the repartition topic.
#[derive(Clone, Copy, Debug)]
struct HasKey;

impl<K: Format, V: Format> Operator<K, V> for HasKey {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        record.raw().key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        next.process(record, cx)
    }
}

/// Joins left and right rows.
///
/// ```text
/// row    key: prefix | 1 | right key                                  value: the right value
///        key: prefix | 0 | length u32 of the right key | both keys    value: change i64 | left value
///        key: prefix | 2 | right key      value: a batch with the changed row, while left rows are pending
/// ```
/// The rows survive an offset reset, because their input topics are emptied as they are read.
#[derive(Clone, Debug)]
struct Meet<L, R, F> {
    sides: (L, R),
    write: F,
    store: String,
    store_id: StoreId,
    out: Buffer,
    result: Vec<u8>,
}

impl<L: Format, R: Format, F> Meet<L, R, F>
where
    F: for<'a> FnMut(L::View<'a>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&global_prefix(&self.store));
    }

    /// Emits the result of a left row and its right row, if that exists.
    fn pass_on<N: Processor<Raw, Blob>>(
        &mut self,
        (key, change): (&[u8], i64),
        both: Option<(&[u8], Option<&[u8]>)>,
        next: &mut Next<'_, N>,
        (origin, cx): (RawRecord<'_>, &mut TaskContext<'_>),
    ) -> Result<(), Fault> {
        self.out.clear();
        if let Some((left, right)) = both {
            let left = self.sides.0.view(Some(left)).map_err(|malformed| next.fault(malformed))?;
            let right = right.map(|right| self.sides.1.view(Some(right))).transpose();
            (self.write)(left, right.map_err(|malformed| next.fault(malformed))?, &mut self.out);
        }
        self.result.clear();
        self.result.extend(change.to_be_bytes());
        self.result.push(u8::from(self.out.get().is_some()));
        self.result.extend_from_slice(self.out.get().unwrap_or_default());
        next.process(next.record((raw(), bytes()), origin.with(Some(key), Some(&self.result)))?, cx)
    }
}

fn referred_row(right: &[u8]) -> Key {
    Key::concat(&[&[1], right])
}

fn waiting_row(right: &[u8]) -> Key {
    Key::concat(&[&[2], right])
}

fn referring_row(right: &[u8], left: &[u8]) -> Key {
    Key::concat(&[&[0], &(right.len() as u32).to_be_bytes(), right, left])
}

#[derive(Clone, Debug)]
struct Referring<M>(M);

impl<L: Format, R: Format, F> Operator<Raw, Blob> for Referring<Meet<L, R, F>>
where
    F: for<'a> FnMut(L::View<'a>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    type Key = Raw;
    type Value = Blob;

    fn formats(&self, input: (Raw, Blob)) -> (Raw, Blob) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.0.init(task);
    }

    fn process<N: Processor<Raw, Blob>>(
        &mut self,
        record: Record<'_, Raw, Blob>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some(message) = Message::read(record.value) else { return Ok(()) };
        let left = (message.key, message.change);
        let origin = record.raw();
        let Some(refers_to) = record.key else {
            let both = (message.what == What::Refers).then_some((message.value, None));
            return self.0.pass_on(left, both, next, (origin, cx));
        };
        let rows = &mut cx.task.state;
        let row = referring_row(refers_to, message.key);
        match message.what {
            What::Leaves => {
                rows.put(self.0.store_id, &row, None);
                Ok(())
            }
            What::Gone => {
                rows.put(self.0.store_id, &row, None);
                self.0.pass_on(left, None, next, (origin, cx))
            }
            What::Refers => {
                let kept = [&message.change.to_be_bytes()[..], message.value].concat();
                rows.put(self.0.store_id, &row, Some(&kept));
                let right = rows.get(self.0.store_id, &referred_row(refers_to));
                let right = right.map(<[u8]>::to_vec);
                self.0.pass_on(left, Some((message.value, right.as_deref())), next, (origin, cx))
            }
        }
    }

    fn free_buffers(&mut self) {
        self.0.out.free_if_large();
        free_if_large(&mut self.0.result);
    }
}

#[derive(Clone, Debug)]
struct Referred<M>(M);

impl<L: Format, R: Format, F> Referred<Meet<L, R, F>>
where
    F: for<'a> FnMut(L::View<'a>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    /// Emits the results of a changed right row and the left rows that reference it, starting after the key
    /// `after`. If there are many, a timer continues with the others before the next record.
    fn meet<N: Processor<Raw, Blob>>(
        &mut self,
        changed: RawRecord<'_>,
        after: Option<&[u8]>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let right = changed.key.unwrap_or_default();
        let is_due = after.is_some();
        let now = cx.task.time.now;
        let rows = &mut cx.task.state;
        let place = referring_row(right, &[]);
        let own_bytes = changed.value.map_or(0, <[u8]>::len);
        let mut referring = Vec::new();
        let mut bytes = 0;
        let mut has_more = false;
        let behind = after.map(|left| rows.behind(self.0.store_id, &[&place[..], left].concat()));
        let others = behind.into_iter().flatten();
        let others = others.map_while(|(row, kept)| Some((row.strip_prefix(&place[..])?, kept)));
        let all = after.is_none().then(|| rows.at(self.0.store_id, &place)).into_iter().flatten();
        for (left, kept) in all.chain(others) {
            has_more = referring.len() >= RESULTS_MAX || bytes >= RESULT_BYTES_MAX;
            if has_more {
                break;
            }
            bytes += own_bytes + kept.len();
            referring.push((left.to_vec(), kept.to_vec()));
        }
        let waiting = waiting_row(right);
        if let Some((last, _)) = referring.last().filter(|_| has_more) {
            if !is_due {
                rows.put(self.0.store_id, &waiting, Some(&changed.to_batch()));
            }
            let length = (right.len() as u32).to_be_bytes();
            rows.set_timer(now, self.0.store_id, &[&length[..], right, last].concat());
        } else if is_due {
            rows.put(self.0.store_id, &waiting, None);
        }
        for (left, kept) in &referring {
            let Some((change, value)) = kept.split_first_chunk() else { continue };
            let left = (&left[..], i64::from_be_bytes(*change));
            let both = Some((value, changed.value));
            if !is_due {
                self.0.pass_on(left, both, next, (changed, cx))?;
                continue;
            }
            cx.task.savepoint();
            let done = next
                .attempt(changed, cx, |next, cx| self.0.pass_on(left, both, next, (changed, cx)));
            cx.settle(done)?;
        }
        Ok(())
    }
}

impl<K: Format, L: Format, R: Format, F> Operator<K, R> for Referred<Meet<L, R, F>>
where
    F: for<'a> FnMut(L::View<'a>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    type Key = Raw;
    type Value = Blob;

    fn formats(&self, _: (K, R)) -> (Raw, Blob) {
        (raw(), bytes())
    }

    fn init(&mut self, task: &mut Resources) {
        self.0.init(task);
    }

    fn process<N: Processor<Raw, Blob>>(
        &mut self,
        record: Record<'_, K, R>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let origin = record.raw();
        let key = origin.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        let rows = &mut cx.task.state;
        let row = referred_row(key);
        if origin.value.is_none() && rows.get(self.0.store_id, &row).is_none() {
            return Ok(());
        }
        rows.put(self.0.store_id, &row, origin.value);
        self.meet(origin, None, next, cx)
    }

    /// Continues with the next left rows.
    fn on_timer<N: Processor<Raw, Blob>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(place) = timer.of(self.0.store_id) else { return Ok(false) };
        let Some((length, keys)) = place.split_first_chunk() else { return Ok(true) };
        let keys = keys.split_at_checked(u32::from_be_bytes(*length) as usize);
        let Some((right, last)) = keys else { return Ok(true) };
        let changed = cx.task.state.get(self.0.store_id, &waiting_row(right)).map(<[u8]>::to_vec);
        let changed = changed.unwrap_or_default();
        let Some(changed) = cx.origin.in_batch(&changed) else { return Ok(true) };
        self.meet(changed, Some(last), next, cx)?;
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.0.out.free_if_large();
        free_if_large(&mut self.0.result);
    }
}

/// Drops results of an older change of the left row than the last one that arrived.
///
/// ```text
/// row    key: prefix | left key     value: change i64 | whether there is a result
/// ```
#[derive(Clone, Debug)]
struct Newest<K, V> {
    formats: (K, V),
    store: String,
    store_id: StoreId,
}

impl<K: Format, V: Format> Operator<Raw, Blob> for Newest<K, V> {
    type Key = K;
    type Value = V;

    fn formats(&self, _: (Raw, Blob)) -> (K, V) {
        self.formats
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, Raw, Blob>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let key = record.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        let Some((change, [is_there, value @ ..])) = record.value.split_first_chunk() else {
            return Ok(());
        };
        let row = cx.task.state.row_mut(self.store_id, key);
        let (known, was_there) = row.get().map_or((0, false), |row| (number_in(row), row[8] > 0));
        if i64::from_be_bytes(*change) < known {
            return Ok(());
        }
        row.set(Some(&[&change[..], &[*is_there]].concat()));
        let value = (*is_there > 0).then_some(value);
        if value.is_none() {
            let due = cx.task.time.now_or(record.timestamp()).0.saturating_add(GONE_MS);
            cx.task.state.set_timer(Timestamp(due), self.store_id, &[&change[..], key].concat());
        }
        if value.is_none() && (!was_there || self.formats.1.view(None).is_err()) {
            return Ok(());
        }
        next.process(next.record(self.formats, record.raw().with(Some(key), value))?, cx)
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(place) = timer.of(self.store_id) else { return Ok(false) };
        let Some((change, key)) = place.split_first_chunk::<8>() else { return Ok(true) };
        let row = cx.task.state.row_mut(self.store_id, key);
        // Only if nothing newer has arrived.
        if row.get().is_some_and(|row| row.strip_prefix(change) == Some(&[0])) {
            row.set(None);
        }
        Ok(true)
    }
}
