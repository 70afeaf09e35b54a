//! Applies the responses of workers to a task.
//!
//! **Invariant:** an item is applied completely or not at all, and so is in one entry of the changelog: the
//! removal of its events, their outputs, and the state and the timer of its key.

use std::panic::{AssertUnwindSafe, catch_unwind};

use vltava_protocol::ids::{Timestamp, TopicName, TopicPartition};

use super::{StreamTask, panic_reason};
use crate::contract::{EventResult, ItemAnswer, Output};
use crate::crash_notes::STOP_REASON;
use crate::record::RawRecord;
use crate::state::store::StateStore;
use crate::state::timers::Timer;
use crate::task::inbox::call::{Call, Item, TIMER_REPEATS_MAX};
use crate::task::inbox::event::{Event, SKIPPED};
use crate::task::inbox::{Inboxes, RESPONSE, Usage};
use crate::task::processor::{Fault, FaultCause, ProcessorId, Stop, TaskContext};
use crate::task::resources::failures::take_failure;
use crate::task::resources::sending::Sending;

/// The reason in the dead letter of a skipped event.
const SKIPPED_REASON: &str = "it was skipped with `vltava pipeline skip`";

impl StreamTask {
    pub(crate) fn inboxes(&self) -> &Inboxes {
        &self.resources.inboxes
    }

    /// The inboxes, and the rows with their events.
    pub(crate) fn inboxes_mut(&mut self) -> (&mut Inboxes, &mut StateStore) {
        self.resources.state.release_cache();
        (&mut self.resources.inboxes, &mut self.resources.state)
    }

    /// See [`Inboxes::restore`].
    pub(crate) fn restore_inboxes(&mut self, id_prefix: String, sequence_min: u64) {
        let inputs: Vec<_> = self.inputs.iter().map(|input| &input.source).collect();
        self.resources.inboxes.restore(&self.resources.state, &inputs, (id_prefix, sequence_min));
    }

    /// See [`Inboxes::index`].
    pub(crate) fn index_events(&mut self) {
        if self.resources.inboxes.has_unindexed() {
            let inputs: Vec<_> = self.inputs.iter().map(|input| &input.source).collect();
            self.resources.inboxes.index(&mut self.resources.state, &inputs);
        }
    }

    /// Applies the items of a completed call, until the task stops, its next entry is large enough, or its
    /// turn is over. Returns whether it has applied all.
    pub(crate) fn apply(&mut self, call: &mut Call) -> bool {
        while self.stop.is_none()
            && !self.resources.is_step_full(self.step_bytes_max)
            && !call.items.is_empty()
            && self.resources.admit_record()
            && let Some(mut item) = call.items.pop_front()
        {
            let now = self.resources.time.now;
            self.resources.begin_record();
            if let Some(reason) = self.why_rejected(call.inbox, &item) {
                let results = vec![Err(reason); item.response.results.len()];
                item.response = ItemAnswer { results, ..ItemAnswer::default() };
            }
            self.stop = self.apply_events(call.inbox, &mut item, now).err();
            self.resources.time.now = now;
            if self.stop.is_some() {
                call.items.push_front(item);
            } else {
                self.resources.inboxes.end_item(call.inbox, &mut self.resources.state, item);
            }
        }
        self.leave();
        self.resources.begin_record();
        call.items.is_empty()
    }

    /// Why nothing of the response to an item may be applied, so that its events fail.
    fn why_rejected(&mut self, at: usize, item: &Item) -> Option<String> {
        let inboxes = &mut self.resources.inboxes;
        let rows = &self.resources.state;
        if inboxes.count_repeat(at, rows, item) {
            return Some(format!(
                "the worker has responded to this timer more than {TIMER_REPEATS_MAX} times in a row \
                 with a wake_at that is not later"
            ));
        }
        let limit = self.resources.failures.state_bytes_max?;
        inboxes.exceeds(at, rows, item, limit).then(|| FaultCause::StateLimit(limit).to_string())
    }

    /// Removes the events of an item, and emits their outputs. After a stop, all of that is rolled back.
    fn apply_events(&mut self, at: usize, item: &mut Item, now: Timestamp) -> Result<(), Stop> {
        let mut results = std::mem::take(&mut item.response.results).into_iter();
        let mut headers = Vec::new();
        for (sequence, is_sent) in item.events.iter().copied() {
            let result = if is_sent { results.next() } else { None };
            let row = self.resources.inboxes.take_event(at, &mut self.resources.state, sequence);
            let Some((row, event)) = row.as_deref().and_then(|it| Some((it, Event::parse(it)?)))
            else {
                continue;
            };
            let (source, (key, value)) = (&self.source_of(&event), event.own);
            let (Event { offset, timestamp, .. }, headers) = (event, event.headers(&mut headers));
            let record = RawRecord { source, offset, timestamp, key, value, headers };
            self.resources.sending = Sending { event: Some(sequence), ..Sending::default() };
            if event.is(SKIPPED) && !is_sent {
                // It is the only event of its item, and fails even if the task stops at faults.
                self.resources.begin_record();
                let node = ProcessorId(self.resources.inboxes.all[at].step.node);
                self.resources.fail(&record, node, SKIPPED_REASON);
                self.withdraw(at, record);
                self.resources.begin_record();
                continue;
            }
            // The event stays removed, even if it fails.
            self.resources.continue_item();
            let item_bytes = self.resources.outputs.record_bytes;
            // A later step must hold the watermark where this one did.
            self.resources.time.now = event.task_time;
            let passed_at = Timestamp(now.0.saturating_add(1));
            let may_run = self.notes.first_mut().is_none_or(|it| it.admit_answer(passed_at, row));
            // No operator runs for the response to a push, so it cannot be the cause of a crash.
            if !may_run
                && self.resources.is_sql()
                && self.resources.inboxes.all[at].step.usage != Usage::Push
            {
                // The item's earlier events cannot be rolled back, so the step must not be committed.
                self.resources.paged.halt.get_or_insert_with(|| STOP_REASON.to_owned());
                let id = self.resources.inboxes.id(sequence);
                let node = ProcessorId(self.resources.inboxes.all[at].step.node);
                return Err(Stop::Event { id, node, reason: STOP_REASON.to_owned() });
            }
            let result = result.unwrap_or_else(|| Ok(Vec::new()));
            if let Err(fault) = self.emit(at, record, result, may_run) {
                let reason = self.resources.failures.reason_of(fault.cause, &record);
                self.resources.fail(&record, fault.node, &reason);
                self.withdraw(at, record);
                // What was rolled back must not count against the later events of the item.
                self.resources.outputs.record_bytes = item_bytes;
                if self.resources.stops_on_fault() {
                    let id = self.resources.inboxes.id(sequence);
                    return Err(Stop::Event { id, node: fault.node, reason });
                }
            }
            self.resources.continue_item();
        }
        Ok(())
    }

    /// Removes the previous result of a table's row, whose event has failed.
    fn withdraw(&mut self, at: usize, record: RawRecord<'_>) {
        if self.resources.sends_rows_of(ProcessorId(self.resources.inboxes.all[at].step.node)) {
            self.resources.begin_withdrawal();
            let deleted = self.emit(at, RawRecord { value: None, ..record }, Ok(Vec::new()), true);
            self.resources.end_withdrawal(deleted.is_ok());
        }
    }

    /// The partition from which an event was read. Only another version of the program may have that input.
    fn source_of(&self, event: &Event<'_>) -> TopicPartition {
        let mut sources = self.inputs.iter().map(|input| &input.source);
        sources.find(|tp| tp.topic.as_bytes() == event.topic).cloned().unwrap_or_else(|| {
            let topic = TopicName::new(&String::from_utf8_lossy(event.topic));
            TopicPartition::new(topic, self.inputs[0].source.partition)
        })
    }

    /// Passes the result of an event to the operator of its step. It gets there like a timer, so chains need
    /// no third kind of call.
    fn emit(
        &mut self,
        at: usize,
        origin: RawRecord<'_>,
        result: EventResult,
        may_run: bool,
    ) -> Result<(), Fault> {
        let Self { inputs, resources, .. } = self;
        let inbox = &resources.inboxes.all[at];
        let node = ProcessorId(inbox.step.node);
        let usage = inbox.step.usage;
        let timer = Timer { due: resources.time.now, store: inbox.queue, payload: RESPONSE };
        let found: Vec<Output> = result.map_err(|why| {
            // A worker may quote the values that it rejects.
            let sealed = resources.failures.seal.as_ref().and_then(|seal| seal(why.as_bytes()));
            resources.failures.of_closure(node, sealed.unwrap_or(why))
        })?;
        if usage == Usage::Push {
            return Ok(());
        }
        if !may_run {
            return Err(Fault { node, cause: FaultCause::Crashed });
        }
        resources.inboxes.outputs = found;
        take_failure();
        let mut cx = TaskContext { origin, task: resources };
        let mut stages = inputs.iter_mut().flat_map(|input| &mut input.stages);
        let run = || stages.find_map(|stage| Some(stage.on_timer(timer, &mut cx)).filter(is_taken));
        let done = match catch_unwind(AssertUnwindSafe(run)) {
            Ok(done) => done.unwrap_or(Ok(false)).map(drop),
            Err(panic) => Err(resources.failures.of_closure(node, panic_reason(panic.as_ref()))),
        };
        resources.checked(node, done)
    }
}

fn is_taken(done: &Result<bool, Fault>) -> bool {
    *done != Ok(false)
}
