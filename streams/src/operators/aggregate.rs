//! Keeps one value per key and emits it after each change.

use super::distinct::{Distinct, Lifetime, Span};
use super::expiry::{Expiry, Store};
use super::{Function, Next, Operator, Then};
use crate::buffer::Buffer;
use crate::format::{Format, Int64, int64};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::changelog::store_prefix;
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::{Chain, Root};
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

/// A group without a window has all its distinct values at this one time.
const TIMELESS: Span = 0..=0;

impl<C: Chain> Stream<C> {
    /// Keeps one value per key. For each record, `update` gets the key's current value, if there is one, and
    /// writes the new one, which is emitted. If it writes nothing, the key is deleted; this is emitted as a
    /// null if `value` has a view for it.
    ///
    /// `store` names the store permanently: under another name, the state starts empty. Keys expire only in
    /// an [`expiring`](crate::expiring) store. Records with equal keys must be in one partition of the
    /// source, which is where producers put them. A record without a key fails.
    #[track_caller]
    pub fn aggregate<V, F>(
        self,
        store: impl Into<Store>,
        value: V,
        update: F,
    ) -> Stream<Then<C, Aggregate<V, F>>>
    where
        V: Format,
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        self.aggregate_distinct(store.into(), None, value, update)
    }

    /// For SQL: like [`Stream::aggregate`], and also keeps the `distinct` values of each key.
    #[doc(hidden)]
    #[track_caller]
    pub fn aggregate_distinct<V, F>(
        self,
        store: Store,
        distinct: Option<Distinct>,
        value: V,
        update: F,
    ) -> Stream<Then<C, Aggregate<V, F>>>
    where
        V: Format,
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        let name = store.name.clone();
        let operator =
            Aggregate { distinct: distinct.clone(), ..Aggregate::new(store, value, update) };
        let stream =
            self.then(OperatorKind::Aggregate, operator).keeping_values(&name, &value.shape());
        if let Some(distinct) = distinct {
            distinct.declare(&stream.node);
        }
        stream
    }

    /// Keeps one value per key from two streams: `update` adds a record of this stream to it, `add_other` one
    /// of the other stream. See [`Stream::aggregate`]. The topics of both must have the same number of
    /// partitions.
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn cogroup<D, V, F, G>(
        self,
        store: impl Into<Store>,
        other: Stream<D>,
        value: V,
        update: F,
        add_other: G,
    ) -> Stream<Root<C::Key, V>>
    where
        D: Chain<Key = C::Key>,
        V: Format,
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
        G: for<'a> FnMut(Option<V::View<'a>>, Record<'a, D::Key, D::Value>, &mut Buffer) + Function,
    {
        let store = store.into();
        let name = store.name.clone();
        let left = Aggregate::new(store.clone(), value, update);
        let right = Aggregate::new(store, value, add_other);
        self.unite(OperatorKind::Cogroup, other, (left, right))
            .keeping_values(&name, &value.shape())
    }

    /// Keeps one value per key: at first that of the key's first record, then what `merge` writes for the
    /// current value and the next record. See [`Stream::aggregate`].
    #[track_caller]
    pub fn reduce<S, F>(
        self,
        store: S,
        mut merge: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C, S, F>>
    where
        S: Into<Store>,
        F: for<'a> FnMut(<C::Value as Format>::View<'a>, Record<'a, C::Key, C::Value>, &mut Buffer)
            + Function,
    {
        let (_, value) = self.chain.formats();
        self.aggregate(store, value, move |before, record, out| match before {
            Some(before) => merge(before, record, out),
            None => _ = record.raw().value.map(|value| out.bytes(value)),
        })
    }

    /// Counts the records per key and emits the count. See [`Stream::aggregate`].
    #[track_caller]
    #[expect(clippy::type_complexity, reason = "the closure is a plain function")]
    pub fn count(
        self,
        store: impl Into<Store>,
    ) -> Stream<Then<C, Aggregate<Int64, fn(Option<i64>, Record<'_, C::Key, C::Value>, &mut Buffer)>>>
    {
        self.aggregate(store, int64(), |count, _, out| out.int64(count.unwrap_or(0) + 1))
    }
}

#[derive(Clone, Debug)]
pub struct Aggregate<V, F> {
    value: V,
    update: F,
    expiry: Expiry,
    store_id: StoreId,
    after: Buffer,
    distinct: Option<Distinct>,
}

impl<V, F> Aggregate<V, F> {
    fn new(store: Store, value: V, update: F) -> Self {
        let expiry = Expiry::new(store);
        let store_id = StoreId::UNOPENED;
        Self { value, update, expiry, store_id, after: Buffer::default(), distinct: None }
    }
}

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for Aggregate<V2, F>
where
    F: for<'a> FnMut(Option<V2::View<'a>>, Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.value)
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.expiry.store.name));
        self.expiry.init(task);
        self.distinct.iter_mut().for_each(|distinct| distinct.init(task));
    }

    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let key = record.raw().key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        if let Some(distinct) = &mut self.distinct {
            let record = (&record.raw(), *TIMELESS.start());
            distinct.note(&mut cx.task.state, record, &[TIMELESS], Lifetime::Group);
        }
        let row = cx.task.state.row_mut(self.store_id, key);
        let before = row.get().map(|before| self.value.view(Some(before))).transpose();
        self.after.clear();
        (self.update)(before.map_err(|it| next.fault(it))?, record.shorten(), &mut self.after);
        if let Some(state) =
            self.distinct.as_ref().and_then(|it| it.add_to(self.after.get(), &TIMELESS))
        {
            self.after.clear();
            self.after.bytes(&state);
        }
        if self.expiry.store.ignores_nulls && self.after.get().is_none() {
            drop(row);
            self.expiry.touch(cx.task, key, record.timestamp());
            return Ok(());
        }
        row.set(self.after.get());
        self.expiry.touch(cx.task, key, record.timestamp());
        let bytes = self.after.get();
        let value = match (self.value.view(bytes), bytes) {
            (Ok(value), _) => value,
            // The key was deleted, and the format has no null.
            (Err(_), None) => return Ok(()),
            (Err(malformed), _) => return Err(next.fault(malformed)),
        };
        next.process(record.shorten().with_value(value, bytes), cx)
    }

    fn on_timer<N: Processor<K, V2>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        if self.distinct.as_ref().is_some_and(|it| it.on_timer(&mut cx.task.state, timer)) {
            return Ok(true);
        }
        let Some(key) = self.expiry.key_of(timer) else { return Ok(false) };
        if self.expiry.on_timer(cx.task, key) {
            cx.task.state.put(self.store_id, key, None);
            if let Some(distinct) = &self.distinct {
                distinct.end_group(&mut cx.task.state, key, timer.due);
            }
        }
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.after.free_if_large();
        self.distinct.iter_mut().for_each(Distinct::free_buffers);
    }
}
