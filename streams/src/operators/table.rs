//! Keeps a topic as a table: the last value of each key, or its value at an earlier time.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;

use super::windowed::Held;
use super::{Next, Operator};
use crate::format::{Format, raw};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StateStore, StoreId};
use crate::state::timers::{Timer, from_ordered, ordered};
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::Topology;
use crate::topology::plan::PlanNode;
use crate::topology::stream::Stream;
use crate::windows::millis;

/// The last value of each key, for joins: see [`Topology::table`].
#[derive(Clone, Debug)]
pub struct Table<K, V> {
    pub(super) node: PlanNode,
    pub(super) value: V,
    pub(super) rows: TableRows,
    _key: K,
}

impl<K, V> Table<K, V> {
    /// See [`Stream::partitions`].
    ///
    /// # Panics
    /// If the number is not positive.
    #[must_use]
    pub fn partitions(self, partitions: i32) -> Self {
        self.node.set_partitions(partitions);
        self
    }

    /// Reads the table to its end before any record that is joined with it, whatever their timestamps: at the
    /// first start, after a reset, and whenever it has new records. So each record finds the newest row.
    ///
    /// Without this, a table and its stream are read in the order of their timestamps, and a record does not
    /// find a row that was written after it. Use it for reference data, and for a backfill with a table that
    /// is compacted or was loaded after the records.
    #[must_use]
    pub fn read_first(self) -> Self {
        self.node.plan.lock().read_first.push(self.node.id);
        self
    }
}

impl Topology {
    /// Reads a topic as a table: a record sets the value of its key, and a null deletes it. Streams can be
    /// [joined](crate::Stream::join) with it. Its timestamps do not advance the time of those streams.
    #[track_caller]
    pub fn table<K: Format, V: Format>(&self, topic: &str, formats: (K, V)) -> Table<K, V> {
        self.read_table(topic, formats, None)
    }

    /// Like [`Topology::table`], but also keeps earlier values for `history` (by the time of the streams). A
    /// joined record finds the table's value at its own time, however late either of them arrives (like
    /// `VersionedKeyValueStore` in Kafka Streams).
    #[track_caller]
    pub fn versioned_table<K: Format, V: Format>(
        &self,
        topic: &str,
        formats: (K, V),
        history: Duration,
    ) -> Table<K, V> {
        self.read_table(topic, formats, Some(millis(history)))
    }

    #[track_caller]
    fn read_table<K: Format, V: Format>(
        &self,
        topic: &str,
        (key, value): (K, V),
        history_ms: Option<i64>,
    ) -> Table<K, V> {
        let stream = self.stream(topic, (key, raw()));
        stream.node.check_formats(key, value);
        stream.kept_as(topic, value, history_ms)
    }
}

impl<C: Chain> Stream<C> {
    /// Keeps the last value of each key as a table that other streams can be joined with. A null deletes the
    /// key, if the format has a view for it. `store` names the store, as in [`Stream::aggregate`].
    #[track_caller]
    pub fn into_table(self, store: &str) -> Table<C::Key, C::Value> {
        let (_, value) = self.chain.formats();
        self.kept_as(store, value, None)
    }

    #[track_caller]
    fn kept_as<V: Format>(
        self,
        store: &str,
        value: V,
        history_ms: Option<i64>,
    ) -> Table<C::Key, V> {
        let (key, _) = self.chain.formats();
        let rows = TableRows { store: store.to_owned(), store_id: StoreId::UNOPENED, history_ms };
        let kind =
            if history_ms.is_some() { OperatorKind::VersionedTable } else { OperatorKind::Table };
        let end = self.end(kind, None, Keep { value, rows: rows.clone() });
        let node = end.keeping::<C::Key, V>(store);
        Table { node, value, rows, _key: key }
    }
}

/// How a table keeps its rows.
///
/// ```text
/// table              key: prefix | key                                    value: as it came
/// versioned_table    key: prefix | length of the key u32 | key | since i64    value: since | flag | value
/// ```
#[derive(Clone, Debug)]
pub(super) struct TableRows {
    store: String,
    pub(super) store_id: StoreId,
    /// How long earlier values are kept, for a versioned table.
    history_ms: Option<i64>,
}

impl TableRows {
    pub(super) fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    /// Writes the table's value for a key to `found`. Returns whether there is one.
    pub(super) fn find(
        &self,
        rows: &StateStore,
        key: &[u8],
        at: Timestamp,
        found: &mut Vec<u8>,
    ) -> bool {
        found.clear();
        if self.history_ms.is_none() {
            let row = rows.get(self.store_id, key);
            found.extend_from_slice(row.unwrap_or_default());
            return row.is_some();
        }
        let first = version_row(key, Timestamp(i64::MIN));
        let mut versions = rows.between(self.store_id, &first, &version_row(key, at));
        let version = versions.next_back().and_then(|(_, value)| Held::decode(value));
        let value = version.and_then(|version| version.value);
        found.extend_from_slice(value.as_deref().unwrap_or_default());
        value.is_some()
    }

    fn put(&self, task: &mut Resources, key: &[u8], at: Timestamp, value: Option<&[u8]>) {
        let Some(history) = self.history_ms else {
            return task.state.put(self.store_id, key, value);
        };
        let row = version_row(key, at);
        // Skip a version from before the history if there is a newer one that is also before it.
        let known = task.time.now.0.saturating_sub(history);
        let later = version_row(key, Timestamp(at.0.saturating_add(1)));
        let long_ago = version_row(key, Timestamp(known));
        if at.0 < known && task.state.between(self.store_id, &later, &long_ago).next().is_some() {
            return;
        }
        let version = Held { at: at.0, value: value.map(Into::into) };
        task.state.put(self.store_id, &row, Some(&version.encode()));
        let due = Timestamp(at.0.saturating_add(history));
        task.state.set_timer(due, self.store_id, &row);
    }

    /// Deletes the versions before one that is older than the history: no join asks for them any more.
    fn forget(&self, rows: &mut StateStore, place: &[u8]) {
        let Some((key, since)) = place.split_last_chunk() else { return };
        let first = Key::concat(&[key, &ordered(i64::MIN)]);
        let before = Timestamp(from_ordered(*since).saturating_sub(1));
        let last = Key::concat(&[key, &ordered(before.0)]);
        let older: Vec<_> =
            rows.between(self.store_id, &first, &last).map(|(row, _)| row.to_vec()).collect();
        for row in &older {
            rows.put(self.store_id, row, None);
        }
        let row = rows.row_mut(self.store_id, place);
        if row.get().and_then(Held::decode).is_some_and(|version| version.value.is_none()) {
            row.set(None);
        }
    }
}

fn version_row(key: &[u8], since: Timestamp) -> Key {
    Key::concat(&[&(key.len() as u32).to_be_bytes(), key, &ordered(since.0)])
}

/// The record's key in the row of a versioned table, without its prefix.
pub(crate) fn key_of_version(row: &[u8]) -> &[u8] {
    &row[size_of::<u32>()..row.len() - size_of::<i64>()]
}

/// Writes the rows of a table.
#[derive(Clone, Debug)]
struct Keep<V> {
    value: V,
    rows: TableRows,
}

impl<K: Format, V0: Format, V: Format> Operator<K, V0> for Keep<V> {
    type Key = K;
    type Value = V0;

    fn formats(&self, input: (K, V0)) -> (K, V0) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.rows.init(task);
    }

    fn process<N: Processor<K, V0>>(
        &mut self,
        record: Record<'_, K, V0>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        if raw.value.is_some() {
            self.value.view(raw.value).map_err(|malformed| next.fault(malformed))?;
        }
        self.rows.put(cx.task, key, raw.timestamp, raw.value);
        Ok(())
    }

    fn on_timer<N: Processor<K, V0>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(place) = timer.of(self.rows.store_id) else { return Ok(false) };
        self.rows.forget(&mut cx.task.state, place);
        Ok(true)
    }
}
