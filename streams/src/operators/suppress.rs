//! Emits only the last of several quick changes.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;

use super::windowed::Held;
use super::{Next, Operator};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::millis;

impl<C: Chain> Stream<C> {
    /// Holds the records of a key back for `time`, counted from the first one, then emits the last one. So a
    /// key that changes often is written once in that time (like `Suppressed.untilTimeLimit` in Kafka
    /// Streams). Windows do not need this: they are emitted once, when they close. Headers are dropped.
    /// `store` names the store, as in [`Stream::aggregate`].
    #[track_caller]
    pub fn suppress(
        self,
        store: &str,
        time: Duration,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C>> {
        let operator = Suppress {
            formats: self.chain.formats(),
            time_ms: millis(time),
            late_ms: self.chain.delay_ms(),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
        };
        self.then(OperatorKind::Suppress, operator).keeping_values(store, C::Value::NAME)
    }
}

#[derive(Clone, Debug)]
struct Suppress<K, V> {
    formats: (K, V),
    time_ms: i64,
    /// How far the operator's records lag behind the task's time.
    late_ms: i64,
    store: String,
    store_id: StoreId,
}

impl<K: Format, V: Format> Operator<K, V> for Suppress<K, V> {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn delay_ms(&self) -> i64 {
        self.time_ms
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        let row = cx.task.state.row_mut(self.store_id, key);
        let is_first = row.get().is_none();
        let last = Held { at: raw.timestamp.0, value: raw.value.map(Into::into) };
        row.set(Some(&last.encode()));
        if is_first {
            let due = raw.timestamp.0.saturating_add(self.time_ms).saturating_add(self.late_ms);
            cx.task.state.set_timer(Timestamp(due), self.store_id, key);
        }
        Ok(())
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(key) = timer.of(self.store_id) else { return Ok(false) };
        let row = cx.task.state.row_mut(self.store_id, key);
        let Some(last) = row.get().and_then(Held::decode) else { return Ok(true) };
        row.set(None);
        cx.task.savepoint();
        let raw = RawRecord { timestamp: Timestamp(last.at), ..cx.origin };
        let raw = raw.with(Some(key), last.value.as_deref());
        next.process_due(next.record(self.formats, raw)?, cx)?;
        Ok(true)
    }
}
