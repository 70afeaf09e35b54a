//! For everything that no other operator does: a closure with its own state and timers.

use std::fmt;

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator};
use crate::buffer::{Buffer, Emitter};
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

/// Why the closure of [`Stream::process`] is called.
pub enum Event<'a, K: Format, V: Format> {
    /// A record has arrived.
    Record(Record<'a, K, V>),
    /// A timer set by [`Work::wake_at`] has fired for this key.
    Due(K::View<'a>),
}

impl<K: Format, V: Format> fmt::Debug for Event<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Record(_) => "Record",
            Self::Due(_) => "Due",
        })
    }
}

/// Collects what the closure of [`Stream::process`] does.
#[derive(Clone, Debug)]
pub struct Work {
    now: Timestamp,
    state: Buffer,
    has_state: bool,
    emitter: Emitter,
    timers: Vec<Timestamp>,
}

impl Work {
    /// The key's new state: what is written here. If nothing is written, the state is deleted. Without this
    /// call, it stays the same.
    pub fn state(&mut self) -> &mut Buffer {
        self.has_state = true;
        self.state.clear();
        &mut self.state
    }

    /// Emits a record.
    pub fn emit(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.emitter.emit(key, value);
    }

    /// Sets a timer: calls the closure again for this key at that time, even if no record arrives.
    pub fn wake_at(&mut self, at: Timestamp) {
        self.timers.push(at);
    }

    /// The task's time: the timestamp of the newest record that it has read. It advances if no records
    /// arrive.
    pub fn now(&self) -> Timestamp {
        self.now
    }
}

impl<C: Chain> Stream<C> {
    /// Calls `run` for each record, with the state of its key. `run` can change the state, emit any number of
    /// records in `formats`, and set timers: see [`Work`]. All its effects happen exactly once. `store` names
    /// the store, as in [`Stream::aggregate`].
    #[track_caller]
    pub fn process<K, V, S, F>(
        self,
        store: &str,
        formats: (K, V),
        state: S,
        run: F,
    ) -> Stream<impl Chain<Key = K, Value = V> + use<C, K, V, S, F>>
    where
        K: Format,
        V: Format,
        S: Format,
        F: for<'a> FnMut(Event<'a, C::Key, C::Value>, Option<S::View<'a>>, &mut Work) + Function,
    {
        let operator = Process {
            key: self.chain.formats().0,
            formats,
            state,
            run,
            delay_ms: self.chain.delay_ms(),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            work: Work {
                now: Timestamp::NONE,
                state: Buffer::default(),
                has_state: false,
                emitter: Emitter::default(),
                timers: Vec::new(),
            },
        };
        self.then(OperatorKind::Process, operator).keeping_values(store, &state.shape())
    }
}

#[derive(Clone, Debug)]
struct Process<K0, K, V, S, F> {
    key: K0,
    formats: (K, V),
    state: S,
    run: F,
    delay_ms: i64,
    store: String,
    store_id: StoreId,
    work: Work,
}

impl<K0: Format, K: Format, V: Format, S: Format, F> Process<K0, K, V, S, F> {
    fn call<V0: Format, N>(
        &mut self,
        key: &[u8],
        event: &Event<'_, K0, V0>,
        next: &Next<'_, N>,
        task: &mut Resources,
    ) -> Result<(), Fault>
    where
        F: for<'a> FnMut(Event<'a, K0, V0>, Option<S::View<'a>>, &mut Work) + Function,
    {
        let now = match event {
            Event::Record(record) => task.time.now_or(record.timestamp()),
            Event::Due(_) => task.time.now,
        };
        let row = task.state.row_mut(self.store_id, key);
        let before = row.get().map(|before| self.state.view(Some(before))).transpose();
        let before = before.map_err(|malformed| next.fault(malformed))?;
        self.work.now = Timestamp(now.0.saturating_sub(self.delay_ms));
        self.work.has_state = false;
        self.work.emitter.clear();
        self.work.timers.clear();
        let event = match event {
            Event::Record(record) => Event::Record(record.shorten()),
            Event::Due(key) => Event::Due(K0::shorten(*key)),
        };
        (self.run)(event, before, &mut self.work);
        if self.work.has_state {
            row.set(self.work.state.get());
        }
        for at in &self.work.timers {
            let due = Timestamp(at.0.saturating_add(self.delay_ms));
            task.state.set_timer(due, self.store_id, key);
        }
        Ok(())
    }

    fn pass_on<N: Processor<K, V>>(
        &mut self,
        raw: RawRecord<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
        is_due: bool,
    ) -> Result<(), Fault> {
        for (key, value) in self.work.emitter.records() {
            let record = next.record(self.formats, raw.with(key, value));
            if !is_due {
                next.process(record?, cx)?;
                continue;
            }
            cx.task.savepoint();
            let done = record.and_then(|record| next.process_due(record, cx));
            cx.settle(done)?;
        }
        Ok(())
    }
}

impl<K0: Format, V0: Format, K: Format, V: Format, S: Format, F> Operator<K0, V0>
    for Process<K0, K, V, S, F>
where
    F: for<'a> FnMut(Event<'a, K0, V0>, Option<S::View<'a>>, &mut Work) + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, _: (K0, V0)) -> (K, V) {
        self.formats
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K0, V0>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        self.call(key, &Event::Record(record), next, cx.task)?;
        self.pass_on(raw, next, cx, false)
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(key) = timer.of(self.store_id) else { return Ok(false) };
        let view = self.key.view(Some(key)).map_err(|malformed| next.fault(malformed))?;
        next.attempt(cx.origin.with(Some(key), None), cx, |next, cx| {
            self.call::<V0, N>(key, &Event::Due(view), next, cx.task)
        })?;
        let timestamp = self.work.now;
        self.pass_on(RawRecord { timestamp, ..cx.origin }, next, cx, true)?;
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.work.state.free_if_large();
        self.work.emitter.free_if_large();
    }
}
