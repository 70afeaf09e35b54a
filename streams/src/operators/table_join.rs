//! Joins two tables by key.

use super::sides::{Join, LEFT, Left, RIGHT, Right};
use super::{Function, Next};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::RawRecord;
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StoreId};
use crate::task::chain::{Chain, Root};
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Joins two tables: in each stream, a record sets the value of its key and a null deletes it. When
    /// either table changes, `write` gets the key's current values in both and writes the result, which is
    /// emitted. If it writes nothing, the result is deleted: this is emitted once, as a null, if the format
    /// has a view for it. So for an inner join, write if both values exist; for a left join, if the left one
    /// does; for an outer join, always.
    ///
    /// The result has the timestamp of the record that changed it. The topics of both must have the same
    /// number of partitions. `store` names the store, as in [`Stream::aggregate`].
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn join_table<D, V, F>(
        self,
        store: &str,
        other: Stream<D>,
        value: V,
        write: F,
    ) -> Stream<Root<C::Key, V>>
    where
        D: Chain<Key = C::Key>,
        V: Format,
        F: for<'a> FnMut(
                Option<<C::Value as Format>::View<'a>>,
                Option<<D::Value as Format>::View<'a>>,
                &mut Buffer,
            ) + Function,
    {
        let (key, left) = self.chain.formats();
        let join = Both {
            formats: (key, value),
            sides: (left, other.chain.formats().1),
            write,
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            out: Buffer::default(),
        };
        let values = format!("{} {}", C::Value::NAME, D::Value::NAME);
        self.unite(OperatorKind::JoinTable, other, (Left(join.clone()), Right(join)))
            .keeping_values(store, &values)
    }
}

/// The shared part of both sides.
///
/// ```text
/// row    key: prefix | side | key      value: as it came; for the third side, exists while there is a result
/// ```
#[derive(Clone, Debug)]
struct Both<K, L, R, V, F> {
    formats: (K, V),
    sides: (L, R),
    write: F,
    store: String,
    store_id: StoreId,
    out: Buffer,
}

/// The third side.
const RESULT: u8 = 2;

impl<K: Format, L: Format, R: Format, V: Format, F> Join for Both<K, L, R, V, F>
where
    F: for<'a> FnMut(Option<L::View<'a>>, Option<R::View<'a>>, &mut Buffer) + Function,
{
    type Key = K;
    type Left = L;
    type Right = R;
    type Value = V;

    fn value(&self) -> V {
        self.formats.1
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
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        let row = |side: u8| Key::concat(&[&[side], key]);
        let rows = &mut cx.task.state;
        if raw.value.is_none() && rows.get(self.store_id, &row(side)).is_none() {
            return Ok(());
        }
        rows.put(self.store_id, &row(side), raw.value);
        let (left, right) =
            (rows.get(self.store_id, &row(LEFT)), rows.get(self.store_id, &row(RIGHT)));
        let left = left.map(|value| self.sides.0.view(Some(value))).transpose();
        let right = right.map(|value| self.sides.1.view(Some(value))).transpose();
        self.out.clear();
        (self.write)(
            left.map_err(|malformed| next.fault(malformed))?,
            right.map_err(|malformed| next.fault(malformed))?,
            &mut self.out,
        );
        let result = row(RESULT);
        let bytes = self.out.get();
        let was_there = rows.get(self.store_id, &result).is_some();
        if was_there != bytes.is_some() {
            rows.put(self.store_id, &result, bytes.map(|_| &b""[..]));
        }
        let (key_format, value) = self.formats;
        if bytes.is_none() && (!was_there || value.view(None).is_err()) {
            return Ok(());
        }
        next.process(next.record((key_format, value), raw.with(raw.key, bytes))?, cx)
    }

    fn free_buffers(&mut self) {
        self.out.free_if_large();
    }
}
