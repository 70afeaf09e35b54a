//! Calls a worker: an HTTP handler in any language. See [`crate::contract`] for what it gets and returns, and
//! `task/inbox.rs` for how its results count once.

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator, Then};
use crate::buffer::{Buffer, Emitter};
use crate::contract::{Encoding, Encodings, Output, Update};
use crate::format::{Format, Raw, raw};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::inbox::event::{ASKED, KeyValue, TIMER, UNSENT};
use crate::task::inbox::{RESPONSE, Usage, WorkerStep};
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::RECORD_BYTES_MAX;
use crate::topology::plan::PlanNode;
use crate::topology::stream::{End, Stream};

/// See [`worker`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Worker(String);

/// The worker that `vltava worker create` has given this name. While there is none, or it is down, its
/// records wait.
pub fn worker(name: &str) -> Worker {
    Worker(name.to_owned())
}

impl<C: Chain> Stream<C> {
    /// Sends each record to a worker, and emits the records that it returns, in `formats`. A call may be
    /// repeated, but its results count exactly once. Records with equal keys stay in order; others may
    /// overtake each other.
    ///
    /// Records wait in the store `store` until their results are there. A record for which the worker returns
    /// an error, or at which it keeps failing, is handled as [`on_fault`](crate::Topology::on_fault) says.
    /// Its dead letter is the record that this operator got. An operator with state needs a
    /// [`repartition`](Stream::repartition) between itself and this one.
    ///
    /// ```
    /// use serde_json::json;
    /// use vltava_streams::testing::{TestDriver, TestRecord};
    /// use vltava_streams::{Topology, utf8, worker};
    ///
    /// let app = Topology::new("shouts");
    /// app.stream("words", (utf8(), utf8())).call("shout", worker("upper"), (utf8(), utf8())).to("shouts");
    ///
    /// let mut driver = TestDriver::new(app.build()?).worker("upper", |item| {
    ///     let word = item["events"][0]["value"].as_str().unwrap();
    ///     json!({ "results": [[{ "value": word.to_uppercase() }]] })
    /// });
    /// driver.send("words", TestRecord::new("k", "ahoj"));
    /// assert_eq!(driver.read("shouts")[0].value_text(), Some("AHOJ"));
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    #[track_caller]
    pub fn call<K: Format, V: Format>(
        self,
        store: &str,
        worker: Worker,
        formats: (K, V),
    ) -> Stream<impl Chain<Key = K, Value = V> + use<C, K, V>> {
        let step = self.step(store, worker, Usage::Function, encodings(formats));
        self.then_call(OperatorKind::Call, &step, formats, Whole)
    }

    /// Like [`Stream::call`], and the worker also gets the state of the record's key: any JSON of up to
    /// 1 MiB. It can change the state, and set one timer for each key. A record without a key fails.
    ///
    /// All versions of the worker must be able to read the state. If one cannot, set a new
    /// [`version`](Stream::version).
    #[track_caller]
    pub fn call_keyed<K: Format, V: Format>(
        self,
        store: &str,
        worker: Worker,
        formats: (K, V),
    ) -> Stream<impl Chain<Key = K, Value = V> + use<C, K, V>> {
        let step = self.step(store, worker, Usage::Keyed, encodings(formats));
        self.then_call(OperatorKind::CallKeyed, &step, formats, Whole)
    }

    /// Like [`Stream::call`], for a worker that needs only a part of each record, and adds something to it.
    ///
    /// `ask` writes the key and the value that the worker gets: a text, and JSON. Records stay in order by
    /// that key. If it returns false, the record is not sent, and only waits for the earlier ones.
    ///
    /// `join` gets each record again, with the worker's outputs in the same formats, and emits the results.
    #[track_caller]
    pub fn call_with<K, V, A, J>(
        self,
        store: &str,
        worker: Worker,
        formats: (K, V),
        ask: A,
        join: J,
    ) -> Stream<impl Chain<Key = K, Value = V> + use<C, K, V, A, J>>
    where
        K: Format,
        V: Format,
        A: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer, &mut Buffer) -> bool + Function,
        J: for<'a> FnMut(Record<'a, C::Key, C::Value>, &[Output], &mut Emitter) + Function,
    {
        let sent = (Encoding::Text, Encoding::Json);
        let step = WorkerStep { sent, ..self.step(store, worker, Usage::Function, sent) };
        let input = self.chain.formats();
        let asked = Default::default();
        self.then_call(OperatorKind::Call, &step, formats, Part { input, ask, join, asked })
    }

    /// Ends the stream at a worker, which gets each value as the body of a request of its own. Any status of
    /// 2xx accepts it. A record is sent when the one before it with the same key was accepted, and at least
    /// once: the header `webhook-id` is the same each time. See [`Stream::call`] for `store` and failures.
    #[track_caller]
    pub fn push(self, store: &str, worker: Worker) -> End {
        let formats = (raw(), raw());
        let step = self.step(store, worker, Usage::Push, encodings(formats));
        let operator: Call<Raw, Raw, _> = Call::new(step.clone(), formats, Whole);
        let end = self.end(OperatorKind::Push, None, operator);
        describe(&end.0, &step);
        end
    }

    /// The step of the operator that is added next.
    fn step(&self, store: &str, worker: Worker, usage: Usage, returned: Encodings) -> WorkerStep {
        WorkerStep {
            node: self.node.plan.lock().nodes.len(),
            store: store.to_owned(),
            worker: worker.0,
            usage,
            sent: encodings(self.chain.formats()),
            returned,
            delay_ms: self.chain.delay_ms(),
        }
    }

    #[track_caller]
    fn then_call<K: Format, V: Format, H: Hooks<C::Key, C::Value>>(
        self,
        kind: OperatorKind,
        step: &WorkerStep,
        formats: (K, V),
        hooks: H,
    ) -> Stream<Then<C, Call<K, V, H>>> {
        let stream = self.then(kind, Call::new(step.clone(), formats, hooks));
        describe(&stream.node, step);
        stream.node.check_formats(formats.0, formats.1);
        stream
    }
}

fn encodings((key, value): (impl Format, impl Format)) -> Encodings {
    (Encoding::of(key), Encoding::of(value))
}

/// Gives a node its store and its worker. Events that wait can only be sent in the encodings for which they
/// were checked, so these are the store's shape. The worker is not: another one may continue with the state.
fn describe(node: &PlanNode, step: &WorkerStep) {
    node.keep(&step.store, Some(format!("{} by {}", step.sent.1.name(), step.sent.0.name())));
    node.rename(&step.store);
    node.plan.lock().nodes[node.id.0].worker = Some(step.worker.clone());
}

/// What a worker gets of a record, and what is made from its outputs.
trait Hooks<K: Format, V: Format>: Function {
    /// The flags of the record's event, and the key and the value that are sent instead of the record's.
    fn ask(&mut self, record: Record<'_, K, V>) -> (u8, KeyValue<'_>);

    fn join(
        &mut self,
        record: RawRecord<'_>,
        outputs: &[Output],
        emitter: &mut Emitter,
    ) -> Result<(), FaultCause>;
}

/// The worker gets whole records, and its outputs are the results.
#[derive(Clone, Debug)]
struct Whole;

impl<K: Format, V: Format> Hooks<K, V> for Whole {
    fn ask(&mut self, _: Record<'_, K, V>) -> (u8, KeyValue<'_>) {
        (0, (None, None))
    }

    fn join(
        &mut self,
        record: RawRecord<'_>,
        outputs: &[Output],
        emitter: &mut Emitter,
    ) -> Result<(), FaultCause> {
        emit_outputs(record.key, outputs, emitter)
    }
}

fn emit_outputs(
    event_key: Option<&[u8]>,
    outputs: &[Output],
    emitter: &mut Emitter,
) -> Result<(), FaultCause> {
    for Output { key, value, headers } in outputs {
        let key = match key {
            Update::Keep => event_key,
            Update::Delete => None,
            Update::Set(key) => Some(&key[..]),
        };
        emitter.emit(key, value.as_deref());
        if let Some(headers) = headers {
            emitter.clear_headers();
            for (name, value) in headers {
                emitter.set_header(name, value.as_deref());
            }
        }
        // The size of the response does not bound this: each output may have a copy of the event's key.
        if emitter.added_bytes() > RECORD_BYTES_MAX {
            return Err(FaultCause::TooMuch);
        }
    }
    Ok(())
}

/// The closures of [`Stream::call_with`].
#[derive(Clone, Debug)]
struct Part<K, V, A, J> {
    input: (K, V),
    ask: A,
    join: J,
    asked: (Buffer, Buffer),
}

impl<K: Format, V: Format, A, J> Hooks<K, V> for Part<K, V, A, J>
where
    A: for<'a> FnMut(Record<'a, K, V>, &mut Buffer, &mut Buffer) -> bool + Function,
    J: for<'a> FnMut(Record<'a, K, V>, &[Output], &mut Emitter) + Function,
{
    fn ask(&mut self, record: Record<'_, K, V>) -> (u8, KeyValue<'_>) {
        let (key, value) = &mut self.asked;
        key.clear();
        value.clear();
        let is_sent = (self.ask)(record, key, value);
        (if is_sent { ASKED } else { ASKED | UNSENT }, (key.get(), value.get()))
    }

    fn join(
        &mut self,
        record: RawRecord<'_>,
        outputs: &[Output],
        emitter: &mut Emitter,
    ) -> Result<(), FaultCause> {
        (self.join)(Record::new(self.input.0, self.input.1, record)?, outputs, emitter);
        Ok(())
    }
}

#[derive(Clone, Debug)]
struct Call<K, V, H> {
    step: WorkerStep,
    /// The index of its inbox in the task.
    inbox: usize,
    formats: (K, V),
    hooks: H,
    emitter: Emitter,
}

impl<K, V, H> Call<K, V, H> {
    fn new(step: WorkerStep, formats: (K, V), hooks: H) -> Self {
        Self { step, inbox: 0, formats, hooks, emitter: Emitter::default() }
    }
}

impl<K0, V0, K, V, H> Operator<K0, V0> for Call<K, V, H>
where
    K0: Format,
    V0: Format,
    K: Format,
    V: Format,
    H: Hooks<K0, V0>,
{
    type Key = K;
    type Value = V;

    fn formats(&self, _: (K0, V0)) -> (K, V) {
        self.formats
    }

    fn init(&mut self, task: &mut Resources) {
        self.inbox = task.inboxes.open(&self.step, &mut task.state);
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K0, V0>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let how = self.hooks.ask(record);
        add_record(self.inbox, &record.raw(), how, cx.task).map_err(|cause| next.fault(cause))
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        if timer.of(cx.task.inboxes.all[self.inbox].queue) != Some(RESPONSE) {
            return Ok(add_timer(self.inbox, timer, cx));
        }
        let origin = cx.origin;
        let outputs = std::mem::take(&mut cx.task.inboxes.outputs);
        self.emitter.clear();
        self.hooks.join(origin, &outputs, &mut self.emitter).map_err(|cause| next.fault(cause))?;
        next.process_all(self.formats, &mut self.emitter, origin, cx)?;
        Ok(true)
    }
}

/// Adds a record to an inbox, if it can be sent.
fn add_record(
    at: usize,
    record: &RawRecord<'_>,
    (flags, asked): (u8, KeyValue<'_>),
    task: &mut Resources,
) -> Result<(), FaultCause> {
    let step = &task.inboxes.all[at].step;
    let (key, value) = if flags & ASKED == 0 { (record.key, record.value) } else { asked };
    if step.usage == Usage::Keyed && key.is_none() {
        return Err(FaultCause::NoKey);
    }
    if flags & UNSENT == 0 {
        step.sent.0.check(key)?;
        step.sent.1.check(value)?;
    }
    task.inboxes.add(at, (&mut task.state, task.time.now), record, (flags, asked));
    Ok(())
}

/// Adds a timer that is due to an inbox. Returns false if it belongs to another operator.
fn add_timer(at: usize, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> bool {
    let Resources { inboxes, state, time, .. } = &mut *cx.task;
    let Some(key) = timer.of(inboxes.all[at].states) else { return false };
    let timestamp = Timestamp(timer.due.0.saturating_sub(inboxes.all[at].step.delay_ms));
    let record = RawRecord { timestamp, ..cx.origin.with(Some(key), None) };
    inboxes.add(at, (state, time.now), &record, (TIMER, (None, None)));
    true
}
