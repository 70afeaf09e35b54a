//! Remembers keys in several stores, for the `DISTINCT` aggregates of SQL.
//!
//! Release 1.0 has a `flat_map` and a `process` for each of these stores. This operator keeps their shapes,
//! rows and timers, and the numbers in the names of all later operators.

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::{Format, Raw, raw};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::schema::with_version;
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, ProcessorId, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::BoxedStream;

/// The stores of the operator, while it processes a record.
#[doc(hidden)]
pub struct MarkStores<'a> {
    task: &'a mut Resources,
    node: ProcessorId,
    stores: &'a [StoreId],
    delay_ms: i64,
    row: &'a mut Buffer,
    fault: Option<Fault>,
}

impl MarkStores<'_> {
    /// Calls `change` with a row of the store with this index, or with no bytes if there is none. If it
    /// writes a value, that replaces the row. A new row is kept until its `expiry`.
    ///
    /// Returns `None` if the record has exceeded a limit. The record then fails.
    #[inline]
    pub fn update<T>(
        &mut self,
        store: usize,
        key: &[u8],
        expiry: Option<Timestamp>,
        change: impl FnOnce(&[u8], &mut Buffer) -> T,
    ) -> Option<T> {
        self.task.checked(self.node, Ok(())).map_err(|fault| self.fault = Some(fault)).ok()?;
        let state = &mut self.task.state;
        let store = self.stores[store];
        let row = state.row_mut(store, key);
        self.row.clear();
        let result = change(row.get().unwrap_or_default(), self.row);
        let Some(value) = self.row.get() else { return Some(result) };
        let expiry = expiry.filter(|_| row.get().is_none());
        row.set(Some(value));
        if let Some(expiry) = expiry {
            state.set_timer(Timestamp(expiry.0.saturating_add(self.delay_ms)), store, key);
        }
        Some(result)
    }
}

impl std::fmt::Debug for MarkStores<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stores.fmt(f)
    }
}

impl BoxedStream<Raw, Raw> {
    /// For SQL: `run` can update the rows of these stores, each of which has a name and a version. If it
    /// writes a value, that replaces the value of the record. Without stores, no operator is added.
    #[doc(hidden)]
    #[track_caller]
    pub fn mark<F>(self, stores: &[(String, String)], run: F) -> Self
    where
        F: FnMut(&RawRecord<'_>, &mut MarkStores<'_>, &mut Buffer) + Function,
    {
        let Some((first, _)) = stores.first() else { return self };
        let prefixes = stores.iter().map(|(name, _)| store_prefix(name)).collect();
        let delay_ms = self.chain.delay_ms();
        let (row, value) = Default::default();
        let stream = self.then(
            OperatorKind::Process,
            Marks { run, delay_ms, prefixes, stores: Vec::new(), row, value },
        );
        for (name, version) in stores {
            stream.node.keep(name, Some(with_version(&raw().shape(), version)));
        }
        stream.node.plan.lock().skipped_numbers += 2 * stores.len() - 1;
        stream.named(first).boxed()
    }
}

#[derive(Clone)]
struct Marks<F> {
    run: F,
    delay_ms: i64,
    prefixes: Vec<Vec<u8>>,
    stores: Vec<StoreId>,
    row: Buffer,
    value: Buffer,
}

impl<F> Operator<Raw, Raw> for Marks<F>
where
    F: FnMut(&RawRecord<'_>, &mut MarkStores<'_>, &mut Buffer) + Function,
{
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.stores = self.prefixes.iter().map(|prefix| task.state.open(prefix)).collect();
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let task = &mut *cx.task;
        let node = next.node;
        let delay_ms = self.delay_ms;
        let stores = &self.stores[..];
        let row = &mut self.row;
        let mut stores = MarkStores { task, node, stores, delay_ms, row, fault: None };
        self.value.clear();
        (self.run)(&record.raw(), &mut stores, &mut self.value);
        stores.fault.map_or(Ok(()), Err)?;
        let value = self.value.get().or(record.raw().value);
        next.process(record.shorten().with_value::<Raw>(value, value), cx)
    }

    fn on_timer<N: Processor<Raw, Raw>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let own = self.stores.iter().find_map(|&store| Some((store, timer.of(store)?)));
        let Some((store, key)) = own else { return Ok(false) };
        cx.task.state.put(store, key, None);
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.row.free_if_large();
        self.value.free_if_large();
    }
}
