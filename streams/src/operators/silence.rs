//! Detects that no records arrive.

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
    /// Emits the last record of a key when no other has followed for `time`, with the time at which that
    /// happened. It is emitted once, until a new record arrives. `store` names the store, as in
    /// [`Stream::aggregate`].
    #[track_caller]
    pub fn silence(
        self,
        store: &str,
        time: Duration,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C>> {
        let operator = Silence {
            formats: self.chain.formats(),
            time_ms: millis(time),
            delay_ms: self.chain.delay_ms(),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
        };
        self.then(OperatorKind::Silence, operator).keeping_values(store, C::Value::NAME)
    }
}

#[derive(Clone, Debug)]
struct Silence<K, V> {
    formats: (K, V),
    time_ms: i64,
    delay_ms: i64,
    store: String,
    store_id: StoreId,
}

impl<K, V> Silence<K, V> {
    /// When the key counts as silent if its last record is at `at`.
    fn ends(&self, at: i64) -> i64 {
        at.saturating_add(self.time_ms)
    }

    fn set_timer(&self, task: &mut Resources, at: i64, key: &[u8]) {
        let due = Timestamp(self.ends(at).saturating_add(self.delay_ms));
        task.state.set_timer(due, self.store_id, key);
    }
}

impl<K: Format, V: Format> Operator<K, V> for Silence<K, V> {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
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
        let at = raw.timestamp.0;
        let known = row.get().and_then(Held::decode);
        if known.as_ref().is_some_and(|known| known.at > at) {
            return Ok(());
        }
        let last = Held { at, value: raw.value.map(Into::into) };
        row.set(Some(&last.encode()));
        if known.is_none() {
            self.set_timer(cx.task, at, key);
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
        let ends = self.ends(last.at);
        if ends > cx.task.time.now.0.saturating_sub(self.delay_ms) {
            // A newer record has arrived.
            self.set_timer(cx.task, last.at, key);
            return Ok(true);
        }
        row.set(None);
        cx.task.savepoint();
        let raw = RawRecord { timestamp: Timestamp(ends), ..cx.origin };
        let raw = raw.with(Some(key), last.value.as_deref());
        next.process_due(next.record(self.formats, raw)?, cx)?;
        Ok(true)
    }
}
