//! One call to a worker: which events it has, and what becomes of them if it gets a response or fails.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::event::{Event, SKIPPED, TIMER, UNSENT};
use super::{Inbox, Inboxes, Usage, event_row, lane_of};
use crate::bugs::{Bug, planted};
use crate::contract::{
    CallEvent, CallItem, CallWriter, InvalidAnswer, ItemAnswer, Update, push_request, read_answer,
};
use crate::log_access::calls::{CallError, CallRequest};
use crate::state::store::{Key, StateStore};

/// How often in a row the response to a timer may set a timer that is not later, and so is due at once.
pub(crate) const TIMER_REPEATS_MAX: u32 = 100;

/// The events of a call. It owns their lanes: it must be applied, or be returned to its inbox.
#[derive(Debug)]
pub(crate) struct Call {
    /// The index of its inbox.
    pub(crate) inbox: usize,
    /// Those that are not applied yet.
    pub(crate) items: VecDeque<Item>,
    /// The number of events in each item of the request.
    counts: Vec<usize>,
}

/// The first events of one lane.
#[derive(Debug)]
pub(crate) struct Item {
    lane: Key,
    /// Their sequences, and whether the worker gets them.
    pub(crate) events: SmallVec<(u64, bool), 2>,
    /// It has a result for each event that the worker gets.
    pub(crate) response: ItemAnswer,
}

impl Call {
    /// Whether the worker gets none of its events.
    pub(crate) fn is_local(&self) -> bool {
        self.counts.is_empty()
    }

    /// A call with a single event, as if the worker had failed that.
    pub(crate) fn failed(mut self, reason: String) -> Self {
        self.items[0].response.results = vec![Err(reason)];
        self
    }

    fn events(&self) -> usize {
        self.items.iter().map(|item| item.events.len()).sum()
    }

    /// The items that the worker gets.
    fn sent_items(&mut self) -> impl Iterator<Item = &mut Item> {
        self.items.iter_mut().filter(|item| item.events.iter().any(|(_, is_sent)| *is_sent))
    }
}

/// The request of a call, while events are added to it.
struct Request<'i> {
    inboxes: &'i Inboxes,
    inbox: &'i Inbox,
    rows: &'i StateStore,
    body: &'i mut Body,
}

enum Body {
    Items(CallWriter),
    Push(Option<CallRequest>),
}

impl Request<'_> {
    /// Adds up to `room` events of a lane, and returns them.
    fn add(&mut self, lane: &VecDeque<u64>, room: usize) -> SmallVec<(u64, bool), 2> {
        let Self { inboxes, inbox, rows, .. } = *self;
        let mut events = SmallVec::new();
        let mut has_item = false;
        let mut headers = Vec::new();
        for sequence in lane.iter().copied().take(room) {
            // The row is missing only if the disk has failed, and then the task starts over.
            let Some(event) = inbox.event(rows, sequence) else { break };
            // Earlier events may cancel a timer. And a skipped event is applied alone.
            if event.is(TIMER | SKIPPED) && !events.is_empty() {
                break;
            }
            let is_sent = !event.is(UNSENT | SKIPPED) && !inbox.is_stale(rows, &event);
            if is_sent {
                let (key, value) = event.sent;
                let id = &inboxes.id(sequence);
                let is_timer = event.is(TIMER);
                let headers = event.headers(&mut headers);
                let sent = CallEvent { id, time: event.timestamp, value, headers, is_timer };
                if !self.send(key, &sent, has_item) {
                    break;
                }
                has_item = true;
            }
            events.push((sequence, is_sent));
            if event.is(SKIPPED) {
                break;
            }
        }
        events
    }

    /// Returns whether the event fits.
    fn send(&mut self, key: Option<&[u8]>, event: &CallEvent<'_>, has_item: bool) -> bool {
        let Self { inboxes, inbox, rows, .. } = *self;
        match self.body {
            Body::Items(writer) if has_item => writer.add(None, event),
            Body::Items(writer) => {
                let kept = key.filter(|_| inbox.step.usage == Usage::Keyed);
                let state = kept.and_then(|key| rows.get(inbox.states, key));
                // A timer that has fired is no longer set.
                let waking = kept.filter(|_| !event.is_timer);
                let wake_at = waking.and_then(|key| inbox.wake_at(rows, key));
                writer.add(Some(&CallItem { key, state, wake_at }), event)
            }
            Body::Push(request) => {
                let sender = (inboxes.pipeline.as_str(), inbox.step.store.as_str());
                *request = Some(push_request(sender, inbox.step.sent, key, event));
                true
            }
        }
    }
}

impl Inboxes {
    /// Takes the events for a call from the lanes that are ready. If the worker gets none of them, there is
    /// no request, and the call can be applied at once.
    pub(crate) fn next_call(
        &mut self,
        at: usize,
        rows: &StateStore,
    ) -> Option<(Call, Option<CallRequest>)> {
        self.all[at].lanes.choose_next();
        let Inbox { step, lanes, .. } = &self.all[at];
        let (mut body, mut events_max) = match step.usage {
            Usage::Push => (Body::Push(None), 1),
            Usage::Function | Usage::Keyed => {
                let writer = CallWriter::new(&self.pipeline, &step.store, step.sent);
                (Body::Items(writer), lanes.events_max())
            }
        };
        let mut items = VecDeque::new();
        let mut taken = 0;
        let mut is_repeated = false;
        while let Some((_, lane)) = self.all[at].lanes.first() {
            events_max = events_max.min(lane.events_max);
            let mut request =
                Request { inboxes: self, inbox: &self.all[at], rows, body: &mut body };
            let events = request.add(&lane.events, events_max.saturating_sub(taken));
            if events.is_empty() {
                break;
            }
            taken += events.len();
            is_repeated |= self.all[at].lanes.is_suspected(lane);
            let lane = self.all[at].lanes.take_first()?;
            items.push_back(Item { lane, events, response: ItemAnswer::default() });
        }
        let (request, counts) = match body {
            Body::Items(writer) => writer.finish().unzip(),
            Body::Push(request) => request.map(|request| (request, vec![1])).unzip(),
        };
        let request = request.map(|request| CallRequest { is_repeated, ..request });
        let call = Call { inbox: at, items, counts: counts.unwrap_or_default() };
        (taken > 0).then_some((call, request))
    }

    /// Checks the body of a successful call, and adds the results to it.
    pub(crate) fn on_response(
        &mut self,
        call: &mut Call,
        body: &Bytes,
    ) -> Result<(), InvalidAnswer> {
        let Inbox { step, lanes, .. } = &mut self.all[call.inbox];
        let responses = match step.usage {
            Usage::Push => vec![ItemAnswer { results: vec![Ok(Vec::new())], ..Default::default() }],
            usage => read_answer(body, &call.counts, step.returned, usage == Usage::Keyed)?,
        };
        call.sent_items().zip(responses).for_each(|(item, response)| item.response = response);
        lanes.on_success(call.events());
        Ok(())
    }

    /// Returns the events of a call that is cancelled, or that was not applied.
    pub(crate) fn put_back(&mut self, call: Call) {
        call.items.into_iter().for_each(|item| self.all[call.inbox].lanes.release(item.lane));
    }

    /// Returns the events of a call that has met an outage.
    pub(crate) fn on_outage(&mut self, call: Call, now: Instant) {
        if !self.all[call.inbox].lanes.is_overloaded(now) {
            self.suspect(&call);
            if call.events() == 1 {
                self.all[call.inbox].lanes.strike(&call.items[0].lane);
            }
        }
        self.all[call.inbox].lanes.on_outage(now);
        self.put_back(call);
    }

    fn suspect(&mut self, call: &Call) {
        for item in &call.items {
            self.all[call.inbox].lanes.suspect(&item.lane, item.events.len());
        }
    }

    /// Handles any other failure. `successes` counts the successful calls of the step on this node. Returns
    /// the call if its only event now fails for good: then it must be applied.
    pub(crate) fn on_failure(
        &mut self,
        call: Call,
        error: &CallError,
        successes: u64,
        now: Instant,
    ) -> Option<Call> {
        if matches!(error, CallError::Declined(_)) {
            if self.all[call.inbox].lanes.is_overloaded(now) && call.events() > 1 {
                self.on_outage(call, now);
                return None;
            }
            self.suspect(&call);
            self.all[call.inbox].lanes.on_declined(&call.items.front()?.lane);
        }
        self.all[call.inbox].lanes.on_failure(successes, now);
        let call = self.isolate(call)?;
        let Inbox { step, lanes, .. } = &mut self.all[call.inbox];
        let Item { lane, events, .. } = call.items.front()?;
        let failures = lanes.on_failure_alone((lane, events[0].0), error, successes, now)?;
        let reason = format!("worker {} has failed it {failures} times: {error}", step.worker);
        Some(call.failed(reason))
    }

    /// Returns a failed call that has a single event. The events of any other go into smaller calls.
    pub(crate) fn isolate(&mut self, call: Call) -> Option<Call> {
        let events = call.events();
        if events == 1 {
            return Some(call);
        }
        self.all[call.inbox].lanes.halve(call.items.into_iter().map(|item| item.lane), events);
        None
    }

    /// Marks an event, so that it fails at its turn instead of being sent. Returns whether it exists.
    pub(crate) fn skip(&mut self, rows: &mut StateStore, sequence: u64) -> bool {
        self.all.iter_mut().any(|inbox| {
            let key = event_row(sequence);
            let Some(event) = inbox.event(rows, sequence) else { return false };
            inbox.lanes.hurry(&lane_of(&event, sequence));
            let mut row = rows.get(inbox.queue, &key).unwrap_or_default().to_vec();
            row[0] |= SKIPPED;
            rows.put(inbox.queue, &key, Some(&row));
            true
        })
    }

    /// Call this for each item before it is applied. Returns whether it exceeds [`TIMER_REPEATS_MAX`].
    pub(crate) fn count_repeat(&mut self, at: usize, rows: &StateStore, item: &Item) -> bool {
        let inbox = &mut self.all[at];
        let before = inbox.repeats.remove(&item.lane).unwrap_or(0);
        let ([(sequence, _)], Update::Set(wake_at)) = (&item.events[..], &item.response.wake_at)
        else {
            return false;
        };
        let event = inbox.event(rows, *sequence);
        let is_repeat = event.is_some_and(|it| it.is(TIMER) && *wake_at <= it.timestamp);
        if is_repeat && before < TIMER_REPEATS_MAX {
            inbox.repeats.insert(item.lane.clone(), before + 1);
            return false;
        }
        is_repeat
    }

    /// Whether the state of an item would grow, and the task's state would then exceed `limit`. The inboxes
    /// do not count, so that a backlog does not make its own events fail.
    pub(crate) fn exceeds(&self, at: usize, rows: &StateStore, item: &Item, limit: usize) -> bool {
        let Update::Set(state) = &item.response.state else { return false };
        let before = rows.get(self.all[at].states, &item.lane[1..]).map_or(0, <[u8]>::len);
        let waiting: usize = self.all.iter().map(|inbox| inbox.size().1).sum();
        state.len() > before && rows.bytes().saturating_sub(waiting + before) + state.len() > limit
    }

    /// Removes the row of an event, and returns it unless it is a timer that is no longer set.
    pub(crate) fn take_event(
        &self,
        at: usize,
        rows: &mut StateStore,
        sequence: u64,
    ) -> Option<Vec<u8>> {
        let inbox = &self.all[at];
        let row = rows.take(inbox.queue, &event_row(sequence))?;
        let event = Event::parse(&row).filter(|event| !inbox.is_stale(rows, event))?;
        if event.is(TIMER) {
            inbox.set_wake_at(rows, event.own.0.unwrap_or_default(), None);
        }
        Some(row)
    }

    /// Sets the state and the timer of an item whose events are applied. Its lane waits for the next entry.
    pub(crate) fn end_item(&mut self, at: usize, rows: &mut StateStore, item: Item) {
        let (inbox, Item { lane, events, response }) = (&mut self.all[at], item);
        let key = &lane[1..];
        let is_keyed = inbox.step.usage == Usage::Keyed;
        if is_keyed && response.state != Update::Keep {
            rows.put(inbox.states, key, response.state.apply(None).as_deref());
        }
        if is_keyed && response.wake_at != Update::Keep {
            inbox.set_wake_at(rows, key, response.wake_at.apply(None));
        }
        events.iter().for_each(|(sequence, _)| inbox.forget(*sequence));
        inbox.lanes.on_applied(&lane, events.len());
        if planted(Bug::NextCallBeforeCommit) {
            inbox.lanes.release(lane);
        } else {
            self.unwritten.completed.push((at, lane));
        }
        self.update_fullness();
    }
}
