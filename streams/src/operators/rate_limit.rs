//! Limits the number of records per second.

use vltava_protocol::ids::Timestamp;

use super::{Next, Operator};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::{number, store_prefix};
use crate::state::store::StoreId;
use crate::state::timers::{Timer, ordered};
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::Stream;

/// How many records may pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    a_second: i64,
    burst: i64,
}

/// This many records per second.
pub fn per_second(records: u32) -> Rate {
    let a_second = i64::from(records.max(1));
    Rate { a_second, burst: a_second }
}

impl Rate {
    /// How many records may pass at once after a quiet time; by default, as many as per second.
    #[must_use]
    pub fn burst(self, records: u32) -> Self {
        Self { burst: i64::from(records.max(1)), ..self }
    }
}

/// What happens to records above the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Excess<'a> {
    /// They are dropped, and counted as rejects.
    Drop,
    /// They are written to this topic, as they came from the source.
    To(&'a str),
    /// They wait for their turn, in order. At most this many wait per partition; the rest are dropped.
    Wait(u32),
}

impl<C: Chain> Stream<C> {
    /// Limits the records per second of each partition to `rate`, by their timestamps. `excess` says what
    /// happens to the others. `store` names the store, as in [`Stream::aggregate`].
    #[track_caller]
    pub fn rate_limit(
        self,
        store: &str,
        rate: Rate,
        excess: Excess<'_>,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C>> {
        let topic = match excess {
            Excess::To(topic) => Some(topic),
            Excess::Drop | Excess::Wait(_) => None,
        };
        let operator = RateLimit {
            formats: self.chain.formats(),
            rate,
            waiting_max: if let Excess::Wait(records) = excess { records.into() } else { 0 },
            delay_ms: self.chain.delay_ms(),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            over_topic: topic.map(str::to_owned),
            over: None,
        };
        let values = if operator.waiting_max > 0 { C::Value::NAME } else { "" };
        let stream = self.then(OperatorKind::RateLimit, operator).keeping_values(store, values);
        if let Some(topic) = topic {
            stream.node.leaf(OperatorKind::OverRate, Some(topic));
        }
        stream
    }
}

/// A token bucket (also called a leaky bucket as a meter).
///
/// ```text
/// row    key: prefix                      value: when the bucket will be full again
///        key: prefix | its turn i64       value: a waiting record, as a batch
/// ```
#[derive(Clone, Debug)]
struct RateLimit<K, V> {
    formats: (K, V),
    rate: Rate,
    /// The most records that may wait.
    waiting_max: i64,
    delay_ms: i64,
    store: String,
    store_id: StoreId,
    over_topic: Option<String>,
    over: Option<OutputId>,
}

/// The key of the row with the time at which the bucket is full again, in microseconds.
const BUCKET: &[u8] = b"";
const MICROS: i64 = 1000;

impl<K, V> RateLimit<K, V> {
    /// Stores a record until its turn, in microseconds, or until the next free one.
    fn hold(&self, task: &mut Resources, record: &RawRecord<'_>, mut turn: i64) {
        let batch = record.to_batch();
        while task.state.get(self.store_id, &ordered(turn)).is_some() {
            turn += 1;
        }
        let place = ordered(turn);
        task.state.put(self.store_id, &place, Some(&batch));
        let due = turn.div_euclid(MICROS).saturating_add(1).saturating_add(self.delay_ms);
        task.state.set_timer(Timestamp(due), self.store_id, &place);
    }
}

impl<K: Format, V: Format> Operator<K, V> for RateLimit<K, V> {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
        self.over = self.over_topic.as_deref().map(|topic| task.outputs.open(topic));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let each = 1_000_000 / self.rate.a_second;
        let now = cx.task.time.now_or(record.timestamp()).0.saturating_sub(self.delay_ms);
        let now = now.saturating_mul(MICROS);
        // The task's time can go back while not all writers have reported theirs. This caps the stored time.
        let most = each.saturating_mul(self.rate.burst + self.waiting_max).saturating_add(now);
        let known = number(&cx.task.state, self.store_id, BUCKET).min(most);
        let full = known.max(now).saturating_add(each);
        let over = full.saturating_sub(now).saturating_sub(each.saturating_mul(self.rate.burst));
        if over > 0 && over <= each.saturating_mul(self.waiting_max) {
            cx.task.state.put(self.store_id, BUCKET, Some(&full.to_be_bytes()));
            self.hold(cx.task, &record.raw(), now.saturating_add(over));
            return Ok(());
        }
        if over > 0 {
            next.meter.rejects += 1;
            next.meter.dropped += u64::from(self.over.is_none());
            cx.task.trace.note_rejected("over the rate");
            if let Some(output) = self.over {
                cx.task.write_dead_letter(
                    output,
                    &cx.origin,
                    (next.node, OperatorKind::OverRate),
                    "over the rate",
                );
            }
            return Ok(());
        }
        cx.task.state.put(self.store_id, BUCKET, Some(&full.to_be_bytes()));
        next.process(record, cx)
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(place) = timer.of(self.store_id) else { return Ok(false) };
        let Some(batch) = cx.task.state.take(self.store_id, place) else { return Ok(true) };
        cx.task.savepoint();
        let Some(held) = cx.origin.in_batch(&batch) else { return Ok(true) };
        // It continues with the current time.
        let timestamp = Timestamp(timer.due.0.saturating_sub(self.delay_ms));
        let raw = RawRecord { timestamp, ..held };
        next.process_due(next.record(self.formats, raw)?, cx)?;
        Ok(true)
    }
}
