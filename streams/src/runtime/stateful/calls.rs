//! Sends the committed events of a task to their workers, and applies the responses. No thread waits for one.
//!
//! **Invariant:** a call does not outlive the leadership in which it was made. The next leader sends what the
//! inboxes still have, so a response that arrived later would be applied twice.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::execution::Execution;
use crate::bugs::{Bug, planted};
use crate::log_access::calls::{CallError, CallTicket};
use crate::runtime::waits::{Cause, WaitReason};
use crate::runtime::worker_status::{FailingEvent, InboxStatus};
use crate::task::inbox::call::Call;
use crate::task::inbox::event::TIMER;
use crate::task::inbox::{Inbox, InboxLimits};
use crate::task::processor::Stop;

/// The most events in [`InboxStatus::also_failing`].
const ALSO_FAILING_MAX: usize = 20;

/// The calls of a task within one leadership.
#[derive(Default)]
pub(super) struct Calls {
    sent: Vec<(Call, CallTicket)>,
    /// Calls that wait to be applied. No others are made meanwhile, which bounds their memory.
    completed: VecDeque<Call>,
    /// Their tickets. The node counts the memory of a response until its ticket is dropped.
    unapplied: Vec<CallTicket>,
    /// The last error by inbox, until a call succeeds.
    errors: BTreeMap<usize, CallError>,
    /// The inboxes are not indexed from their final rows yet, because stores are being cleared.
    pub(super) awaits_clearing: bool,
}

impl Calls {
    /// Continues with the events in the replayed state.
    pub(super) fn restore(
        &mut self,
        cx: &mut Execution,
        log: TopicId,
        epoch: LeaderEpoch,
        is_clearing: bool,
    ) {
        if cx.task.inboxes().all.is_empty() {
            return;
        }
        let id_prefix = format!("{log}-{}", cx.inputs.first().tp.partition);
        // If the changelog has lost its end, a later leader must not give the same ids to other events.
        let epoch = epoch.0.unsigned_abs();
        let program = cx.pipeline.program();
        // An outage must not make records fail at the limit of the state.
        let share = program.limits.task_state_bytes.map_or(usize::MAX, |bytes| bytes / 4 + 1);
        let limits = InboxLimits { bytes: program.inbox.bytes.min(share), ..program.inbox };
        cx.task.inboxes_mut().0.limits = Some(limits);
        cx.task.restore_inboxes(id_prefix, u64::from(epoch) << 32);
        self.awaits_clearing = is_clearing;
    }

    /// Cancels all calls, because the task's state is dropped.
    pub(super) fn cancel(&mut self) {
        if !planted(Bug::LateResponseApplied) {
            *self = Self::default();
        }
    }

    /// Collects responses. Unless the task `is_held`, applies them and makes new calls. Returns whether it
    /// has applied any.
    pub(super) fn advance(&mut self, cx: &mut Execution, is_held: bool, waker: &Waker) -> bool {
        if cx.task.inboxes().all.is_empty() {
            return false;
        }
        cx.task.inboxes_mut().0.now = cx.pipeline.access().now();
        if cx.is_halted() {
            // A halted task emits nothing more, so its calls would only keep others from being made.
            let sent = self.sent.drain(..).map(|(call, _)| call);
            let inboxes = cx.task.inboxes_mut().0;
            sent.chain(self.completed.drain(..)).for_each(|call| inboxes.put_back(call));
            self.unapplied.clear();
            return false;
        }
        for (call, mut ticket) in std::mem::take(&mut self.sent) {
            match ticket.poll(waker) {
                Poll::Ready(result) => {
                    self.on_result(cx, call, result);
                    self.unapplied.push(ticket);
                }
                Poll::Pending => self.sent.push((call, ticket)),
            }
        }
        let has_applied = !is_held && self.apply_responses(cx);
        if !self.completed.is_empty() {
            return has_applied;
        }
        self.unapplied.clear();
        if !is_held && !cx.is_stopped() {
            (0..cx.task.inboxes().all.len()).for_each(|at| self.make_calls(cx, at, waker));
        }
        has_applied
    }

    fn on_result(&mut self, cx: &mut Execution, mut call: Call, result: Result<Bytes, CallError>) {
        let inboxes = cx.task.inboxes_mut().0;
        let at = call.inbox;
        let step = inboxes.all[at].step.clone();
        let result = result.and_then(|body| {
            inboxes.on_response(&mut call, &body).map_err(|invalid| {
                let reason = invalid.to_string();
                cx.pipeline.access().on_invalid_answer(&step.worker, &reason);
                CallError::Failure(reason)
            })
        });
        let successes = &cx.pipeline.successful_calls[step.node];
        let Err(error) = result else {
            successes.fetch_add(1, Ordering::Relaxed);
            self.errors.remove(&at);
            return self.completed.push_back(call);
        };
        match &error {
            CallError::Outage(reason) if planted(Bug::OutageFailsEvents) => {
                self.completed.extend(inboxes.isolate(call).map(|it| it.failed(reason.clone())));
            }
            CallError::Outage(_) => inboxes.on_outage(call, cx.now),
            CallError::Declined(_) | CallError::Failure(_) => {
                let successes = successes.load(Ordering::Relaxed);
                self.completed.extend(inboxes.on_failure(call, &error, successes, cx.now));
            }
        }
        // The text may quote a record.
        tracing::debug!(
            pipeline = cx.pipeline.name(),
            worker = step.worker,
            "a call to a worker has failed"
        );
        self.errors.insert(at, error);
    }

    /// Returns whether there were any.
    fn apply_responses(&mut self, cx: &mut Execution) -> bool {
        if self.completed.is_empty() {
            return false;
        }
        let begun = Instant::now();
        if !cx.pipeline.begin_work(cx.inputs.first(), begun) {
            return true;
        }
        let completed = &mut self.completed;
        cx.task.noted(&mut cx.notes, |task| {
            while completed.pop_front_if(|call| task.apply(call)).is_some() {}
        });
        cx.inputs.first().set_works_since(None);
        cx.pipeline.collect(&mut cx.task, begun.elapsed());
        cx.has_changes = true;
        if let Some(stop) = cx.task.stopped() {
            cx.stop(&stop.to_string());
        }
        true
    }

    /// Makes calls for one inbox while it has events for them, and the node has free ones.
    fn make_calls(&mut self, cx: &mut Execution, at: usize, waker: &Waker) {
        let (inboxes, rows) = cx.task.inboxes_mut();
        let step = inboxes.all[at].step.clone();
        while inboxes.all[at].lanes.is_ready(cx.now) && !inboxes.is_blocked(at) {
            let mut made = None;
            let ticket = cx.pipeline.access().call(&step.worker, waker, &mut || {
                let (call, request) = inboxes.next_call(at, rows)?;
                made = Some(call);
                // If rows were lost, the request may lack a state. The task then starts over.
                request.filter(|_| rows.failure().is_none())
            });
            match (made, ticket) {
                (Some(call), Some(ticket)) => self.sent.push((call, ticket)),
                (Some(call), None) if call.is_local() => self.completed.push_back(call),
                (Some(call), None) => return inboxes.on_outage(call, cx.now),
                (None, _) => return,
            }
            // The next turn applies the call, or polls its ticket.
            waker.wake_by_ref();
            // A fast worker always has a free call, and would get the whole inbox as probes in this turn.
            if inboxes.all[at].lanes.is_probing() {
                return;
            }
        }
    }

    /// Publishes the state of the inboxes, and lists the workers that the task waits for.
    pub(super) fn report(&self, cx: &Execution, is_active: bool, causes: &mut Vec<Cause>) {
        let first = cx.inputs.first();
        let mut all = Vec::new();
        for (at, inbox) in cx.task.inboxes().all.iter().enumerate().filter(|_| is_active) {
            let status = self.status_of(cx, at, inbox);
            if let Some((oldest, _)) = inbox.oldest() {
                // An event that fails while others succeed is the cause itself.
                let is_to_blame = status.failing.is_some() && status.outage.is_none();
                let reason = if is_to_blame { WaitReason::Event } else { WaitReason::Worker };
                let worker = TopicPartition::new(status.worker.as_str(), PartitionIndex(-1));
                causes.push(Cause::new(reason, &worker, oldest.cast_signed()));
            }
            all.push((status, inbox.oldest().map(|(_, arrived)| arrived)));
        }
        first.set_inboxes(all);
    }

    fn status_of(&self, cx: &Execution, at: usize, inbox: &Inbox) -> InboxStatus {
        let (events, bytes) = inbox.size();
        let step = &inbox.step;
        let (outage, error) = match self.errors.get(&at).cloned() {
            Some(CallError::Outage(reason)) => (Some(reason), None),
            Some(CallError::Declined(reason) | CallError::Failure(reason)) => (None, Some(reason)),
            None => (None, None),
        };
        let outage = cx.pipeline.access().outage(&step.worker).or(outage);
        let mut others = failing_in(cx, inbox);
        let failing = (!others.is_empty()).then(|| others.remove(0));
        let also_failing = if others.is_empty() {
            Since::default()
        } else {
            Since::new(cx.pipeline.access().cluster_version(), others)
        };
        InboxStatus {
            step: cx.pipeline.program().nodes()[step.node].name.clone(),
            worker: step.worker.clone(),
            events: events as u64,
            bytes: bytes as u64,
            oldest_ms: 0,
            calls: self.sent.iter().filter(|(call, _)| call.inbox == at).count() as u64,
            is_full: inbox.is_full(cx.task.inboxes().limits),
            outage: outage.filter(|_| events > 0),
            error: error.filter(|_| events > 0),
            failing,
            also_failing,
        }
    }
}

/// When events that wait after a failure can be sent again.
pub(super) fn due(cx: &Execution) -> Option<Instant> {
    let dues = cx.task.inboxes().all.iter().filter_map(|inbox| inbox.lanes.due());
    // One that has passed belongs to a task that is held, and that is woken when it no longer is.
    dues.filter(|due| *due > cx.now).min()
}

/// The event at which the task has stopped, or else the oldest ones that have failed alone.
fn failing_in(cx: &Execution, inbox: &Inbox) -> Vec<FailingEvent> {
    if let Some(Stop::Event { id, reason, .. }) = cx.task.stopped() {
        let sequence = cx.task.inboxes().sequence_of(id);
        return Vec::from_iter(sequence.and_then(|it| failing_event(cx, inbox, it, reason)));
    }
    let oldest = inbox.lanes.failing().iter().take(1 + ALSO_FAILING_MAX);
    oldest.filter_map(|(sequence, it)| failing_event(cx, inbox, *sequence, &it.reason)).collect()
}

fn failing_event(
    cx: &Execution,
    inbox: &Inbox,
    sequence: u64,
    error: &str,
) -> Option<FailingEvent> {
    let event = inbox.event(cx.task.known(), sequence)?;
    let (topic, partition) = (String::from_utf8_lossy(event.topic), cx.inputs.first().tp.partition);
    let failing = inbox.lanes.failing().get(&sequence);
    Some(FailingEvent {
        id: cx.task.inboxes().id(sequence),
        origin: (!event.is(TIMER)).then(|| format!("{topic}/{partition}/{}", event.offset)),
        failures: failing.map_or(1, |failing| failing.failures),
        ms: failing.map_or(0, |failing| (cx.now - failing.since).as_millis() as u64),
        error: error.to_owned(),
    })
}
