//! An operator in a chain: [`Then`] adds it to a stream and runs it in a task.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::buffer::Emitter;
use crate::format::Format;
use crate::record::{RawRecord, Record};
use crate::state::timers::Timer;
use crate::task::chain::{Chain, Running};
use crate::task::panic_reason;
use crate::task::placement::ByKey;
use crate::task::processor::{Fault, FaultCause, Meter, Processor, ProcessorId, TaskContext};
use crate::task::resources::Resources;

/// The requirements for closures: each task has its own copy, and tasks move between threads.
pub trait Function: Clone + Send + Sync + 'static {}

impl<F: Clone + Send + Sync + 'static> Function for F {}

/// What an operator does with a record of the formats `K` and `V`. Each task has its own copy.
pub trait Operator<K: Format, V: Format>: Function {
    /// The format of the emitted keys.
    type Key: Format;
    /// The format of the emitted values.
    type Value: Format;

    /// The output formats; `input` are the input formats.
    fn formats(&self, input: (K, V)) -> (Self::Key, Self::Value);

    /// The most milliseconds after its timestamp that a record can be emitted.
    fn delay_ms(&self) -> i64 {
        0
    }

    /// Called once in each task, before the first record.
    fn init(&mut self, _: &mut Resources) {}

    fn process<N: Processor<Self::Key, Self::Value>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault>;

    /// Runs a timer. Returns false if it does not belong to this operator.
    fn on_timer<N: Processor<Self::Key, Self::Value>>(
        &mut self,
        _: Timer<'_>,
        _: &mut Next<'_, N>,
        _: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        Ok(false)
    }

    /// Emits the records that it has deferred. Called at the end of each step in which any operator has
    /// called `Resources::defer`, before the watermarks are written.
    fn flush<N: Processor<Self::Key, Self::Value>>(
        &mut self,
        _: &mut Next<'_, N>,
        _: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        Ok(())
    }

    /// Frees the buffers that a record has made large. A task of a SQL pipeline calls it after each turn.
    fn free_buffers(&mut self) {}
}

/// The rest of the chain after an operator, and the operator's own node.
pub struct Next<'a, N> {
    pub(crate) node: ProcessorId,
    pub(crate) meter: &'a mut Meter,
    pub(crate) processor: &'a mut N,
}

impl<N> Next<'_, N> {
    /// Emits a record.
    #[inline]
    pub(crate) fn process<K: Format, V: Format>(
        &mut self,
        record: Record<'_, K, V>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault>
    where
        N: Processor<K, V>,
    {
        cx.task.checked(self.node, Ok(()))?;
        self.processor.process(record, cx)
    }

    /// Emits the records that a closure has made from `original`.
    #[inline]
    pub(crate) fn process_all<K: Format, V: Format>(
        &mut self,
        formats: (K, V),
        emitter: &mut Emitter,
        original: RawRecord<'_>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault>
    where
        N: Processor<K, V>,
    {
        if emitter.has_negative_timestamp() {
            return Err(self.fault(FaultCause::Timestamp));
        }
        for at in 0..emitter.count() {
            self.process(self.record(formats, emitter.record(at, original))?, cx)?;
        }
        Ok(())
    }

    /// Emits a record from a timer. Call [`Resources::savepoint`] first.
    pub(crate) fn process_due<K: Format, V: Format>(
        &mut self,
        record: Record<'_, K, V>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault>
    where
        N: Processor<K, V>,
    {
        cx.task.checked(self.node, Ok(()))?;
        let raw = record.raw();
        self.attempt(raw, cx, |next, cx| {
            next.process(record, &mut TaskContext { origin: raw, task: cx.task })
        })
    }

    /// Runs closures for a record that a timer emits, unless processes have crashed at it before. A panic
    /// becomes a fault, so that the timer can continue with its other records.
    pub(crate) fn attempt(
        &mut self,
        record: RawRecord<'_>,
        cx: &mut TaskContext<'_>,
        work: impl FnOnce(&mut Self, &mut TaskContext<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let done = if cx.task.is_rejected {
            Err(self.fault(FaultCause::Crashed))
        } else {
            catch_unwind(AssertUnwindSafe(|| work(self, cx))).unwrap_or_else(|panic| {
                Err(cx.task.failures.of_closure(self.node, panic_reason(panic.as_ref())))
            })
        };
        let done = cx.task.checked(self.node, done);
        if done.is_err() {
            let key = record.key.unwrap_or_default().to_vec();
            let value = record.value.map(<[u8]>::to_vec);
            cx.task.failures.emitted.get_or_insert((key, value));
        }
        done
    }

    /// Decodes a record. If the bytes do not fit the formats, the fault is this operator's.
    pub(crate) fn record<'r, K: Format, V: Format>(
        &self,
        (key, value): (K, V),
        raw: RawRecord<'r>,
    ) -> Result<Record<'r, K, V>, Fault> {
        Record::new(key, value, raw).map_err(|malformed| self.fault(malformed))
    }

    /// A fault in this operator.
    pub(crate) fn fault(&self, cause: impl Into<FaultCause>) -> Fault {
        Fault { node: self.node, cause: cause.into() }
    }
}

/// The chain `C`, followed by the operator `O`.
#[derive(Clone, Debug)]
pub struct Then<C, O> {
    pub(crate) chain: C,
    pub(crate) node: ProcessorId,
    pub(crate) operator: O,
}

impl<C: Chain, O: Operator<C::Key, C::Value>> Chain for Then<C, O> {
    type KeyIn = C::KeyIn;
    type ValueIn = C::ValueIn;
    type Key = O::Key;
    type Value = O::Value;

    fn formats(&self) -> (O::Key, O::Value) {
        self.operator.formats(self.chain.formats())
    }

    fn delay_ms(&self) -> i64 {
        self.chain.delay_ms().saturating_add(self.operator.delay_ms())
    }

    fn close<N>(&self, next: N, task: &mut Resources) -> Running<C::KeyIn, C::ValueIn>
    where
        N: Processor<O::Key, O::Value> + 'static,
    {
        let mut operator = self.operator.clone();
        operator.init(task);
        let node = self.node;
        let by_key = task.placement.nodes.get(self.node.0);
        let by_key = by_key.copied().unwrap_or_default();
        if by_key == ByKey::Yes {
            // A chain is closed from its end.
            task.placement.first = Some(node.0);
        }
        let step = Step { node, by_key, operator, meter: Meter::default(), next };
        self.chain.close(step, task)
    }
}

/// An operator in a running task, and the rest of the chain.
struct Step<O, N> {
    node: ProcessorId,
    by_key: ByKey,
    operator: O,
    meter: Meter,
    next: N,
}

impl<K, V, O, N> Processor<K, V> for Step<O, N>
where
    K: Format,
    V: Format,
    O: Operator<K, V>,
    N: Processor<O::Key, O::Value>,
{
    #[inline]
    fn process(&mut self, record: Record<'_, K, V>, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        let begun = self.meter.begin();
        let raw = record.raw();
        self.meter.count(&raw);
        if !cx.task.placement.check(self.by_key, raw.key, &mut self.meter) {
            return Err(Fault { node: self.node, cause: FaultCause::Elsewhere });
        }
        let mut next = Next { node: self.node, meter: &mut self.meter, processor: &mut self.next };
        let scope = cx.task.enter(self.node);
        let done = self.operator.process(record, &mut next, cx);
        let done = cx.task.checked(self.node, done);
        cx.task.leave(scope);
        self.meter.end(begun);
        done
    }

    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault> {
        let mut next = Next { node: self.node, meter: &mut self.meter, processor: &mut self.next };
        Ok(self.operator.on_timer(timer, &mut next, cx)? || self.next.on_timer(timer, cx)?)
    }

    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        let mut next = Next { node: self.node, meter: &mut self.meter, processor: &mut self.next };
        self.operator.flush(&mut next, cx)?;
        self.next.flush(cx)
    }

    fn report(&mut self, meters: &mut [Meter]) {
        self.meter.drain_to(&mut meters[self.node.0]);
        self.next.report(meters);
    }

    fn free_buffers(&mut self) {
        self.operator.free_buffers();
        self.next.free_buffers();
    }
}
