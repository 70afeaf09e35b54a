//! Joins a stream with a small table of which every task has a full copy.
//!
//! ```text
//! table's topic ──each record to every partition──> a topic beside the stream's ──> the tasks of the stream
//! ```
//!
//! So the table can have any number of partitions, and records can look up any key. The stream's records wait
//! until the task has read everything that the table contained when the task started.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::{Format, Raw, raw};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::repartition::name_of;
use crate::state::changelog::global_prefix;
use crate::state::store::StoreId;
use crate::task::chain::{Chain, Root};
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::plan::{Plan, PlanNode};
use crate::topology::stream::Stream;
use crate::topology::{Topology, read_decoding, read_topic};

/// A table that can be looked up by any key: see [`Topology::global_table`].
#[derive(Clone, Debug)]
pub struct GlobalTable<K, V> {
    plan: Arc<Mutex<Plan>>,
    topic: String,
    formats: (K, V),
}

impl Topology {
    /// Reads a topic as a table of which every task keeps a full copy, so [`Stream::join_global`] can look up
    /// any key. The table should be small. Records that are joined with it wait until it has been read,
    /// unless they are from its own topic.
    pub fn global_table<K: Format, V: Format>(
        &self,
        topic: &str,
        formats: (K, V),
    ) -> GlobalTable<K, V> {
        GlobalTable { plan: self.plan().clone(), topic: topic.to_owned(), formats }
    }
}

impl<C: Chain> Stream<C> {
    /// Joins each record with a row of the table: `key` writes the row's key, and `write` gets both and
    /// writes the new value. If `write` writes nothing, the record is dropped. `store` names the store, as in
    /// [`Stream::aggregate`].
    ///
    /// # Panics
    /// If the table is of another topology.
    #[track_caller]
    pub fn join_global<KT, T, G, V, F>(
        self,
        store: &str,
        table: &GlobalTable<KT, T>,
        key: G,
        value: V,
        write: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, KT, T, G, V, F>>
    where
        KT: Format,
        T: Format,
        V: Format,
        G: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, Option<T::View<'a>>, &mut Buffer) + Function,
    {
        let node = table.spread(store);
        let join = GlobalJoin {
            table: table.formats.1,
            key,
            value,
            write,
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            wanted: Buffer::default(),
            out: Buffer::default(),
        };
        let stream = self.then(OperatorKind::JoinGlobal, join);
        stream.node.work_with(&node);
        stream
    }
}

impl<K: Format, V: Format> GlobalTable<K, V> {
    /// The node in the plan at which each task of a stream keeps the full table.
    #[track_caller]
    fn spread(&self, store: &str) -> PlanNode {
        let (plan, (key, value)) = (&self.plan, self.formats);
        let topic = name_of(&plan.lock().name, store);
        let root = Root { formats: (key, raw()), delay_ms: 0 };
        let records =
            read_decoding(plan, &self.topic, root.clone(), (key.decodes_to(), value.decodes_to()));
        records.node.check_formats(key, value);
        // It has a store of its own. Otherwise a join that is added later would miss the rows that were read
        // before.
        let keys = format!("{store}.spread");
        let spread = ToAll {
            value,
            topic: topic.clone(),
            output: None,
            keys: keys.clone(),
            store_id: StoreId::UNOPENED,
        };
        let end = records.end(OperatorKind::Broadcast, Some(&topic), spread);
        end.keeping::<K, V>(&keys);
        let keep = KeepAll { store: store.to_owned(), store_id: StoreId::UNOPENED };
        read_topic(plan, &topic, root)
            .end(OperatorKind::GlobalTable, None, keep)
            .keeping::<K, V>(store)
    }
}

/// Writes each record to every partition of a topic.
#[derive(Clone, Debug)]
struct ToAll<V> {
    value: V,
    topic: String,
    output: Option<OutputId>,
    /// The store with the keys that it has written, to delete those whose tombstones it misses.
    keys: String,
    store_id: StoreId,
}

impl<K: Format, V: Format> Operator<K, Raw> for ToAll<V> {
    type Key = K;
    type Value = Raw;

    fn formats(&self, input: (K, Raw)) -> (K, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.output = Some(task.outputs.open_broadcast(&self.topic));
        self.store_id = task.state.open(&global_prefix(&self.keys));
    }

    fn process<N: Processor<K, Raw>>(
        &mut self,
        record: Record<'_, K, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let key = record.raw().key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        if record.value.is_some() {
            self.value.view(record.value).map_err(|malformed| next.fault(malformed))?;
        }
        cx.task.state.put(self.store_id, key, record.value.map(|_| &[][..]));
        let output = self.output.expect("`init` has opened it");
        cx.task.write(output, &record.raw()).map_err(|cause| next.fault(cause))
    }
}

/// Keeps all rows of the table.
#[derive(Clone, Debug)]
struct KeepAll {
    store: String,
    store_id: StoreId,
}

impl<K: Format> Operator<K, Raw> for KeepAll {
    type Key = K;
    type Value = Raw;

    fn formats(&self, input: (K, Raw)) -> (K, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&global_prefix(&self.store));
    }

    fn process<N: Processor<K, Raw>>(
        &mut self,
        record: Record<'_, K, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let key = record.raw().key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        cx.task.state.put(self.store_id, key, record.value);
        Ok(())
    }
}

#[derive(Clone, Debug)]
struct GlobalJoin<T, G, V, F> {
    table: T,
    key: G,
    value: V,
    write: F,
    store: String,
    store_id: StoreId,
    wanted: Buffer,
    out: Buffer,
}

impl<K: Format, V: Format, T: Format, G, V2: Format, F> Operator<K, V> for GlobalJoin<T, G, V2, F>
where
    G: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) + Function,
    F: for<'a> FnMut(Record<'a, K, V>, Option<T::View<'a>>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.value)
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&global_prefix(&self.store));
    }

    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.wanted.clear();
        (self.key)(record.shorten(), &mut self.wanted);
        let found = self.wanted.get().and_then(|key| cx.task.state.get(self.store_id, key));
        let found = found.map(|found| self.table.view(Some(found))).transpose();
        self.out.clear();
        let found = found.map_err(|malformed| next.fault(malformed))?;
        let kind = if found.is_some() { EffectKind::Dropped } else { EffectKind::NoMatch };
        (self.write)(record.shorten(), found, &mut self.out);
        let bytes = self.out.get();
        if bytes.is_none() {
            next.meter.dropped += 1;
            cx.task.trace.note(kind);
            return Ok(());
        }
        let value = self.value.view(bytes).map_err(|malformed| next.fault(malformed))?;
        next.process(record.shorten().with_value(value, bytes), cx)
    }
}
