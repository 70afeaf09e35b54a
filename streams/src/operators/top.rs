//! Ranks the items of each key and emits the greatest.

use super::expiry::{Expiry, Store};
use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StateStore, StoreId};
use crate::state::timers::{Timer, from_ordered, ordered};
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

/// The most items emitted per key.
const COUNT_MAX: usize = 1000;
/// The most rows of an expired key that are removed at once.
const REMOVED_MAX: usize = 2000;

impl<C: Chain> Stream<C> {
    /// Ranks items within each key. `rank` returns the rank of a record's item, and writes the item's id. A
    /// later record with the same id replaces the item, and a null removes it. Whenever the `count` greatest
    /// items (at most 1,000) change, `write` gets them, the greatest first, each with its rank and its
    /// record's value.
    ///
    /// All items are kept, so the next one moves up when one falls. `store` names the store, as in
    /// [`Stream::aggregate`]. If it is [`expiring`](crate::expiring), all items of a key expire together.
    #[track_caller]
    pub fn top<S, V, R, F>(
        self,
        store: S,
        count: usize,
        rank: R,
        value: V,
        write: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, S, V, R, F>>
    where
        S: Into<Store>,
        V: Format,
        R: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) -> i64 + Function,
        F: for<'a> FnMut(&[(i64, <C::Value as Format>::View<'a>)], &mut Buffer) + Function,
    {
        let store = store.into();
        let name = store.name.clone();
        let operator = Top {
            thing: self.chain.formats().1,
            count: count.min(COUNT_MAX),
            rank,
            value,
            write,
            expiry: Expiry::new(store),
            store_id: StoreId::UNOPENED,
            id: Buffer::default(),
            out: Buffer::default(),
        };
        self.then(OperatorKind::Top, operator).keeping_values(&name, C::Value::NAME)
    }
}

/// ```text
/// row    key: prefix | 0 | length of the key u32 | key | id               value: rank
///        key: prefix | 1 | length of the key u32 | key | rank i64 | id    value: the record's value
/// ```
#[derive(Clone, Debug)]
struct Top<T, V, R, F> {
    thing: T,
    count: usize,
    rank: R,
    value: V,
    write: F,
    expiry: Expiry,
    store_id: StoreId,
    id: Buffer,
    out: Buffer,
}

/// The prefix of a key's rows.
fn key_prefix(part: u8, key: &[u8]) -> Key {
    Key::concat(&[&[part], &(key.len() as u32).to_be_bytes(), key])
}

impl<T, V, R, F> Top<T, V, R, F> {
    /// Removes some rows of an expired key. A timer continues with the others before the next record.
    fn remove_some(&self, task: &mut Resources, key: &[u8]) {
        let mut gone: Vec<Key> = Vec::new();
        for prefix in [key_prefix(0, key), key_prefix(1, key)] {
            let rows = task.state.at(self.store_id, &prefix).take(REMOVED_MAX - gone.len());
            gone.extend(rows.map(|(rest, _)| Key::concat(&[&prefix, rest])));
        }
        for row in &gone {
            task.state.put(self.store_id, row, None);
        }
        if gone.len() == REMOVED_MAX {
            task.state.set_timer(task.time.now, self.store_id, key);
        }
    }

    /// The rows of a key's greatest items.
    fn greatest(&self, rows: &StateStore, key: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let key = key_prefix(1, key);
        let (first, last) = (key.clone(), Key::concat(&[&key, &ordered(i64::MAX)]));
        let ranked = rows.between(self.store_id, &first, &last).rev().take(self.count);
        ranked.map(|(row, value)| (row[key.len()..].to_vec(), value.to_vec())).collect()
    }
}

impl<K: Format, T: Format, V: Format, R, F> Operator<K, T> for Top<T, V, R, F>
where
    R: for<'a> FnMut(Record<'a, K, T>, &mut Buffer) -> i64 + Function,
    F: for<'a> FnMut(&[(i64, T::View<'a>)], &mut Buffer) + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, (key, _): (K, T)) -> (K, V) {
        (key, self.value)
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.expiry.store.name));
        self.expiry.init(task);
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, T>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        self.id.clear();
        // The greatest number is reserved as the end of the range.
        let rank = (self.rank)(record.shorten(), &mut self.id).min(i64::MAX - 1);
        let id = self.id.get().unwrap_or_default();
        let before = self.greatest(&cx.task.state, key);
        self.expiry.touch(cx.task, key, raw.timestamp);
        let rows = &mut cx.task.state;
        let thing = Key::concat(&[&key_prefix(0, key), id]);
        let ranked = key_prefix(1, key);
        if let Some(old) = rows.get(self.store_id, &thing).map(<[u8]>::to_vec) {
            rows.put(self.store_id, &Key::concat(&[&ranked, &old, id]), None);
        }
        let rank = ordered(rank);
        rows.put(self.store_id, &thing, raw.value.map(|_| &rank[..]));
        if raw.value.is_some() {
            rows.put(self.store_id, &Key::concat(&[&ranked, &rank, id]), raw.value);
        }
        let after = self.greatest(rows, key);
        if after == before {
            return Ok(());
        }
        let mut greatest = Vec::with_capacity(after.len());
        for (row, value) in &after {
            let rank = row.first_chunk().map_or(0, |rank| from_ordered(*rank));
            let value = self.thing.view(Some(value)).map_err(|malformed| next.fault(malformed))?;
            greatest.push((rank, value));
        }
        self.out.clear();
        (self.write)(&greatest, &mut self.out);
        let bytes = self.out.get();
        if bytes.is_none() && self.value.view(None).is_err() {
            return Ok(());
        }
        let value = self.value.view(bytes).map_err(|malformed| next.fault(malformed))?;
        next.process(record.shorten().with_value(value, bytes), cx)
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let expiring = self.expiry.key_of(timer);
        let Some(key) = expiring.or_else(|| timer.of(self.store_id)) else { return Ok(false) };
        if expiring.is_none() || self.expiry.on_timer(cx.task, key) {
            self.remove_some(cx.task, key);
        }
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.id.free_if_large();
        self.out.free_if_large();
    }
}
