//! Shows each change of a table together with the row before it.

use super::{Function, Next, Operator};
use crate::buffer::Emitter;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::store::StoreId;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

/// A change of a table's row. See [`Stream::changes`].
#[derive(Clone, Copy, Debug)]
pub struct Change<'a, K: Format, V: Format> {
    /// The row's key.
    pub key: K::View<'a>,
    /// Its value until now, unless it is new.
    pub before: Option<V::View<'a>>,
    /// Its value from now on, unless it is deleted.
    pub after: Option<V::View<'a>>,
    /// The record that changes it.
    pub raw: RawRecord<'a>,
}

impl<C: Chain> Stream<C> {
    /// Reads the stream as a table: a record sets the value of its key, and a null deletes it. For each
    /// change, `write` gets the row before and after it, and emits any number of records in `formats`, as in
    /// [`Stream::flat_map`]. So it can subtract the old row from one group and add the new one to another, or
    /// delete a result that no longer passes a filter. A null for a key without a row is no change.
    ///
    /// `store` names the store with the rows, as in [`Stream::aggregate`].
    #[track_caller]
    pub fn changes<K, V, F>(
        self,
        store: &str,
        formats: (K, V),
        write: F,
    ) -> Stream<impl Chain<Key = K, Value = V> + use<C, K, V, F>>
    where
        K: Format,
        V: Format,
        F: for<'a> FnMut(Change<'a, C::Key, C::Value>, &mut Emitter) + Function,
    {
        let value = self.chain.formats().1;
        let operator = Changes {
            value,
            formats,
            write,
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            emitter: Emitter::default(),
        };
        self.then(OperatorKind::Changes, operator).keeping_values(store, &value.shape())
    }
}

#[derive(Clone, Debug)]
struct Changes<V0, K, V, F> {
    value: V0,
    formats: (K, V),
    write: F,
    store: String,
    store_id: StoreId,
    emitter: Emitter,
}

impl<K0: Format, V0: Format, K: Format, V: Format, F> Operator<K0, V0> for Changes<V0, K, V, F>
where
    F: for<'a> FnMut(Change<'a, K0, V0>, &mut Emitter) + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, _: (K0, V0)) -> (K, V) {
        self.formats
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K0, V0>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        let row = cx.task.state.row_mut(self.store_id, key);
        let before = row.get();
        if before.is_none() && raw.value.is_none() {
            return Ok(());
        }
        let before = before.map(|before| self.value.view(Some(before))).transpose();
        let before = before.map_err(|malformed| next.fault(malformed))?;
        let after = raw.value.map(|_| V0::shorten(record.value));
        self.emitter.clear();
        (self.write)(
            Change { key: K0::shorten(record.key), before, after, raw },
            &mut self.emitter,
        );
        row.set(raw.value);
        next.process_all(self.formats, &mut self.emitter, raw, cx)
    }
}
