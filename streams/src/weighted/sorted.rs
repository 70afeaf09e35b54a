//! Runs an operator with the stores of [`State`] over a stream, in the order of time: `OVER` in SQL.
//!
//! A record waits until its millisecond has passed, because it sees all others of that time. Timers with
//! one due time run in the order of their bytes, which is that of the places of their records.
//!
//! ```text
//! row     key: the place of a waiting record      value: the record, as a batch
//! timer   0 to emit a record, or 1 to remove it | its place
//! ```

use vltava_protocol::ids::Timestamp;

use super::changes::read_part;
use super::operator::Watermarks;
use super::{Halt, Out, Records, State};
use crate::buffer::free_if_large;
use crate::fail_record;
use crate::format::Raw;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::changelog::{store_prefix, times_prefix};
use crate::state::store::{Key, StoreId};
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::operator::{Next, Operator};

const EMIT: u8 = 0;
const REMOVE: u8 = 1;

/// An operator that keeps the records of each key in an order. An error fails only the current record.
/// It cannot use the timers of its state.
pub trait SortedOperator: Clone + Send + Sync + 'static {
    /// See [`WeightedOperator::STORES`](super::WeightedOperator::STORES).
    const STORES: &'static [&'static str];

    /// Stores a record that is this far behind the task's time, and writes its place, which starts with
    /// [its key](super::push_key). Returns false if the record is too late.
    fn insert(
        &mut self,
        record: (&[u8], &[u8]),
        behind_ms: i64,
        state: &mut State<'_>,
        place: &mut Vec<u8>,
    ) -> Result<bool, Halt>;

    /// Writes the new value of a record, or returns why it has none. After `None`, it is called again.
    fn compute(
        &mut self,
        record: (&[u8], &[u8]),
        place: &[u8],
        cx: (&mut State<'_>, &mut Out),
        value: &mut Vec<u8>,
    ) -> Result<Option<Result<(), String>>, Halt>;

    /// The age at which a record is removed.
    fn keep_ms(&self) -> Option<i64>;

    /// Removes a record of that age.
    fn remove(&mut self, key: &[u8], place: &[u8], state: &mut State<'_>) -> Result<(), Halt>;
}

impl Records {
    /// Replaces the value of each record. Late records go to the topic `late`.
    #[doc(hidden)]
    pub fn sorted<O: SortedOperator>(
        self,
        name: &str,
        version: &str,
        late: &str,
        operator: O,
    ) -> Self {
        let host = Sorted {
            operator,
            names: [name, late].map(str::to_owned),
            delay_ms: self.chain.delay_ms().saturating_add(1),
            stores: Vec::new(),
            waiting: StoreId::UNOPENED,
            late: None,
            bytes: Vec::new(),
        };
        let records = self.then(OperatorKind::OverTime, host).keeping(name);
        for suffix in O::STORES.iter().filter(|suffix| !suffix.is_empty()) {
            records.node.keep(&format!("{name}{suffix}"), Some(String::new()));
        }
        records.node.leaf(OperatorKind::Late, Some(late));
        records.version(version).boxed()
    }
}

#[derive(Clone)]
struct Sorted<O> {
    operator: O,
    /// Of its store, and of the topic for late records.
    names: [String; 2],
    /// How long after its timestamp a record is due.
    delay_ms: i64,
    stores: Vec<StoreId>,
    waiting: StoreId,
    late: Option<OutputId>,
    bytes: Vec<u8>,
}

impl<O> Sorted<O> {
    fn call<T>(
        &mut self,
        task: &mut Resources,
        work: impl FnOnce(&mut O, &mut State<'_>, &mut Vec<u8>) -> Result<T, Halt>,
    ) -> Option<T> {
        let rows = &mut task.state;
        let now = task.paged.now;
        let topics = &mut task.paged.topics;
        let timers = (self.waiting, &mut Timestamp(0));
        let outputs = &task.outputs;
        let watermarks = Watermarks::default();
        let stores = &self.stores;
        let mut state =
            State { rows, stores, outputs, timers, now, watermarks, topics, has_started: true };
        self.bytes.clear();
        work(&mut self.operator, &mut state, &mut self.bytes)
            .map_err(|it| fail_record(it.reason))
            .ok()
    }

    /// A timer in the past would turn back the time of the next operators.
    fn set_timer(&self, at: i64, (kind, place): (u8, &[u8]), task: &mut Resources) {
        let due = Timestamp(at.saturating_add(self.delay_ms)).max(task.time.now);
        task.state.set_timer(due, self.waiting, &Key::concat(&[&[kind], place]));
    }
}

impl<O: SortedOperator> Operator<Raw, Raw> for Sorted<O> {
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn delay_ms(&self) -> i64 {
        1
    }

    fn init(&mut self, task: &mut Resources) {
        let [name, late] = &self.names;
        let prefixes = O::STORES.iter().map(|suffix| store_prefix(&format!("{name}{suffix}")));
        self.stores = prefixes.map(|prefix| task.state.open(&prefix)).collect();
        self.waiting = task.state.open(&times_prefix(name));
        self.late = Some(task.outputs.open(late));
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let at = raw.timestamp.0;
        let parts = (raw.key.unwrap_or_default(), raw.value.unwrap_or_default());
        let behind_ms = cx.task.time.now.0.saturating_sub(at.saturating_add(self.delay_ms));
        match (
            self.call(cx.task, |it, state, place| it.insert(parts, behind_ms, state, place)),
            self.late,
        ) {
            (Some(true), _) => {
                cx.task.state.put(self.waiting, &self.bytes, Some(&raw.to_batch()));
                self.set_timer(at, (EMIT, &self.bytes), cx.task);
            }
            (Some(false), Some(late)) => {
                next.meter.rejects += 1;
                next.meter.late += 1;
                cx.task.trace.note(EffectKind::Late);
                cx.task.write_dead_letter(
                    late,
                    &cx.origin,
                    (next.node, OperatorKind::Late),
                    "too late for its window",
                );
            }
            _ => {}
        }
        cx.task.checked(next.node, Ok(()))
    }

    fn on_timer<N: Processor<Raw, Raw>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some([kind, place @ ..]) = timer.of(self.waiting) else { return Ok(false) };
        let key = read_part(&mut &*place).unwrap_or_default();
        if *kind == REMOVE {
            self.call(cx.task, |it, state, _| it.remove(key, place, state));
            return cx.task.checked(next.node, Ok(())).map(|()| true);
        }
        let batch = cx.task.state.take(self.waiting, place).unwrap_or_default();
        let Some(raw) = cx.origin.in_batch(&batch) else { return Ok(true) };
        let at = raw.timestamp.0;
        let parts = (key, raw.value.unwrap_or_default());
        if let Some(keep_ms) = self.operator.keep_ms() {
            self.set_timer(at.saturating_add(keep_ms), (REMOVE, place), cx.task);
        }
        cx.task.savepoint();
        let mut out = Out { rows_max: cx.task.paged.page_rows, ..Out::default() };
        let mut result = None;
        next.attempt(raw, cx, |_, cx| {
            result = self.call(cx.task, |it, state, value| {
                it.compute(parts, place, (state, &mut out), value)
            });
            Ok(())
        })?;
        // The record stays in the frames of later ones, even if it fails now.
        cx.task.savepoint();
        match result.flatten() {
            Some(Ok(())) => next
                .process_due(next.record((Raw, Raw), raw.with(raw.key, Some(&self.bytes)))?, cx)?,
            Some(Err(reason)) => next.attempt(raw, cx, |_, _| {
                fail_record(reason);
                Ok(())
            })?,
            None => {
                cx.task.state.put(self.waiting, place, Some(&batch));
                self.set_timer(at, (EMIT, place), cx.task);
            }
        }
        Ok(true)
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.bytes);
    }
}
