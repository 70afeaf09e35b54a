//! Joins a stream with a table: each record with the table's value for its key at that time.

use super::table::{Table, TableRows};
use super::{Function, Next, Operator};
use crate::buffer::{Buffer, free_if_large};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::joins::JoinCounts;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// An inner join: writes a new value for each record whose key is in the table, and drops the others,
    /// which it counts. Both topics must have the same number of partitions. Of the records that have arrived
    /// on both sides, the older ones are read first, unless the table is [read first](Table::read_first).
    ///
    /// # Panics
    /// If the table is of another topology.
    #[track_caller]
    pub fn join<T, V, F>(
        self,
        table: &Table<C::Key, T>,
        value: V,
        mut write: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, T, V, F>>
    where
        T: Format,
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, T::View<'a>, &mut Buffer) + Function,
    {
        self.look_up(OperatorKind::Join, table, value, move |record, row, out| {
            let is_there = row.is_some();
            if let Some(row) = row {
                write(record, row, out);
            }
            is_there
        })
    }

    /// A left join: like [`Stream::join`], but also emits records whose key is not in the table.
    ///
    /// # Panics
    /// If the table is of another topology.
    #[track_caller]
    pub fn left_join<T, V, F>(
        self,
        table: &Table<C::Key, T>,
        value: V,
        mut write: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, T, V, F>>
    where
        T: Format,
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, Option<T::View<'a>>, &mut Buffer) + Function,
    {
        self.look_up(OperatorKind::LeftJoin, table, value, move |record, row, out| {
            write(record, row, out);
            true
        })
    }

    #[track_caller]
    fn look_up<T, V, F>(
        self,
        kind: OperatorKind,
        table: &Table<C::Key, T>,
        value: V,
        write: F,
    ) -> Stream<super::Then<C, TableJoin<T, V, F>>>
    where
        T: Format,
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, Option<T::View<'a>>, &mut Buffer) -> bool
            + Function,
    {
        let rows = table.rows.clone();
        let found = Vec::new();
        let out = Buffer::default();
        let operator = TableJoin { table: table.value, value, write, rows, found, out };
        let stream = self.then(kind, operator);
        stream.node.work_with(&table.node);
        stream
    }
}

#[derive(Clone, Debug)]
struct TableJoin<T, V, F> {
    table: T,
    value: V,
    /// Returns whether to emit a record.
    write: F,
    rows: TableRows,
    found: Vec<u8>,
    out: Buffer,
}

impl<K: Format, V: Format, T: Format, V2: Format, F> Operator<K, V> for TableJoin<T, V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, Option<T::View<'a>>, &mut Buffer) -> bool + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.value)
    }

    fn init(&mut self, task: &mut Resources) {
        self.rows.init(task);
    }

    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let rows = &cx.task.state;
        let at = record.timestamp();
        let key = record.raw().key;
        let is_there = key.is_some_and(|key| self.rows.find(rows, key, at, &mut self.found));
        next.meter.join.add(JoinCounts { rows: [1, 1], has_matched: is_there });
        let found = is_there.then(|| self.table.view(Some(&self.found)));
        let found = found.transpose().map_err(|malformed| next.fault(malformed))?;
        self.out.clear();
        if !(self.write)(record.shorten(), found, &mut self.out) {
            next.meter.dropped += 1;
            cx.task.trace.note(EffectKind::NoMatch);
            return Ok(());
        }
        let bytes = self.out.get();
        let value = self.value.view(bytes).map_err(|malformed| next.fault(malformed))?;
        next.process(record.shorten().with_value(value, bytes), cx)
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.found);
        self.out.free_if_large();
    }
}
