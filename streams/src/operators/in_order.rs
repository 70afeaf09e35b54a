//! Holds records back until no older ones can arrive.

use vltava_protocol::ids::Timestamp;

use super::disorder::Disorder;
use super::{Next, Operator};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record, trailing_micros};
use crate::state::changelog::{store_prefix, times_prefix};
use crate::state::store::{Key, StoreId};
use crate::state::timers::{Timer, ordered};
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Sorts records by timestamp. After [`group_by`](Stream::group_by), records arrive from several tasks,
    /// in any order. So each record waits until all these tasks have passed its timestamp, which takes about
    /// a tenth of a second longer. After [`timed`](Stream::timed), it also waits for the disorder. A record
    /// that arrives even later is emitted at once, and counted as
    /// [out of order](crate::NodeStatus::out_of_order) if a newer one of its key was emitted before it.
    ///
    /// A [pattern](Stream::pattern) sorts its records itself. Use this for closures that depend on the order,
    /// for example in [`process`](Stream::process) and [`reduce`](Stream::reduce), and for operators that
    /// keep the first or the last record of a key, such as [`dedup`](Stream::dedup) and
    /// [`into_table`](Stream::into_table). Windows do not need it. `store` names the store, as in
    /// [`Stream::aggregate`].
    #[track_caller]
    pub fn in_order(
        self,
        store: &str,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C>> {
        let operator = InOrder {
            formats: self.chain.formats(),
            waiting: Waiting::new(self.chain.delay_ms()),
            disorder: Disorder::default(),
            store: store.to_owned(),
        };
        self.then(OperatorKind::InOrder, operator).keeping_values(store, C::Value::NAME)
    }
}

/// Records that wait for the task's time to reach theirs.
///
/// ```text
/// row    key: prefix | time i64 | [microseconds u16] | offset i64 | number u32
///        value: the record, as a batch
/// ```
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    store_id: StoreId,
    /// How far the operator's records lag behind the task's time.
    delay_ms: i64,
    /// Whether each value has [`trailing_micros`].
    pub(super) has_micros: bool,
}

impl Waiting {
    pub(super) fn new(delay_ms: i64) -> Self {
        Self { store_id: StoreId::UNOPENED, delay_ms, has_micros: false }
    }

    /// Gives the waiting records a prefix of their own, for an operator that has other rows in the same
    /// store.
    pub(super) fn beside(&mut self, store: &str, task: &mut Resources) {
        self.store_id = task.state.open(&times_prefix(store));
    }

    /// Holds a record back if an older one can still arrive. Returns whether it did.
    pub(super) fn hold(&self, record: &RawRecord<'_>, task: &mut Resources) -> bool {
        let at = record.timestamp.0;
        let due = Timestamp(at.saturating_add(self.delay_ms));
        if !task.time.is_behind_records() || due <= task.time.now {
            return false;
        }
        let micros = trailing_micros(record.value.unwrap_or_default()).to_be_bytes();
        let micros = if self.has_micros { &micros[..] } else { &[] };
        let place = [&ordered(at), micros, &record.offset.0.to_be_bytes()].concat();
        let row = |number: u32| Key::concat(&[&place, &number.to_be_bytes()]);
        let last = task.state.between(self.store_id, &row(0), &row(u32::MAX)).next_back();
        let last = last.and_then(|(row, _)| row.last_chunk().copied());
        let row = row(last.map_or(0, |last| u32::from_be_bytes(last).saturating_add(1)));
        task.state.put(self.store_id, &row, Some(&record.to_batch()));
        task.state.set_timer(due, self.store_id, &row);
        true
    }

    /// Takes the record whose time has come, as written by [`RawRecord::to_batch`]. `None` if the timer
    /// belongs to something else.
    pub(super) fn take(&self, timer: Timer<'_>, task: &mut Resources) -> Option<Vec<u8>> {
        let batch = task.state.take(self.store_id, timer.of(self.store_id)?).unwrap_or_default();
        task.savepoint();
        Some(batch)
    }
}

#[derive(Clone, Debug)]
struct InOrder<K, V> {
    formats: (K, V),
    waiting: Waiting,
    disorder: Disorder,
    store: String,
}

impl<K: Format, V: Format> Operator<K, V> for InOrder<K, V> {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.waiting.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        if self.waiting.hold(&record.raw(), cx.task) {
            return Ok(());
        }
        self.disorder.observe(&record.raw(), next.meter);
        next.process(record, cx)
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(batch) = self.waiting.take(timer, cx.task) else { return Ok(false) };
        let Some(raw) = cx.origin.in_batch(&batch) else { return Ok(true) };
        self.disorder.observe(&raw, next.meter);
        next.process_due(next.record(self.formats, raw)?, cx)?;
        Ok(true)
    }
}
