//! The inboxes of a task: the records and timers that wait for a worker.
//!
//! An event is a row like any other, so it is rolled back, replicated and restored with the task's state. It
//! is sent when its entry is committed. The entry with its results removes it. So a call may be repeated, but
//! its results count once.
//!
//! ```text
//! row    key: prefix of the store | key                        the state of a key, as JSON
//!        key: second prefix | e | sequence u64                 an event: see `event`
//!        key: second prefix | w | key                          the time of a key's timer
//! ```
//!
//! What is in memory only indexes these rows. A record may still fail after it has added its event, so events
//! are indexed between records, from the rows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use vltava_protocol::ids::{Offset, Timestamp, TopicPartition};

use crate::bugs::{Bug, planted};
use crate::contract::{Encodings, Output};
use crate::record::RawRecord;
use crate::state::changelog::{self, EVENT_SEQUENCE, EVENTS, store_prefix, times_prefix};
use crate::state::store::{Key, StateStore, StoreId};

pub(crate) mod call;
pub(crate) mod event;
pub(crate) mod lanes;

use event::{Event, KeyValue};
use lanes::Lanes;

/// The start of the keys of the rows with the times of timers.
const WAKE_TIMES: &[u8] = b"w";
/// The payload of the timer through which an operator gets the outputs of an event. It is never stored.
pub(crate) const RESPONSE: &[u8] = b"a";

/// The size at which an inbox is full.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InboxLimits {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
}

impl InboxLimits {
    pub(crate) const DEFAULT: Self = Self { events: 10_000, bytes: 8 << 20 };
}

/// How a step uses its worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    Function,
    Keyed,
    Push,
}

/// An operator that calls a worker.
#[derive(Clone, Debug)]
pub(crate) struct WorkerStep {
    /// The index of its node.
    pub(crate) node: usize,
    pub(crate) store: String,
    pub(crate) worker: String,
    pub(crate) usage: Usage,
    /// The encodings of what it sends, and of what it gets back.
    pub(crate) sent: Encodings,
    pub(crate) returned: Encodings,
    /// How far its records lag behind the task's time.
    pub(crate) delay_ms: i64,
}

/// All inboxes of a task.
#[derive(Default, Debug)]
pub(crate) struct Inboxes {
    pub(crate) all: Vec<Inbox>,
    pub(crate) pipeline: String,
    /// What comes before the sequence in the id of an event.
    id_prefix: String,
    /// The sequence of the next event. All inboxes share it, so that an id names one event of a pipeline.
    next: u64,
    /// Events before this sequence are indexed.
    indexed: u64,
    /// `None` if they are never full.
    pub(crate) limits: Option<InboxLimits>,
    /// One of them is full, so the task takes no more records and runs no timers.
    pub(crate) is_full: bool,
    /// The wall clock.
    pub(crate) now: Timestamp,
    /// What the next entry will commit, and what the uncommitted ones will, oldest first.
    unwritten: Uncommitted,
    uncommitted: VecDeque<Uncommitted>,
    /// The outputs of the event that is being applied.
    pub(crate) outputs: Vec<Output>,
    row: Vec<u8>,
}

/// What waits for the commit of an entry. The numbers are indexes of inboxes.
#[derive(Default, Debug)]
struct Uncommitted {
    /// New events, with their lanes and sequences.
    added: Vec<(usize, Key, u64)>,
    /// Lanes whose response is in the entry.
    completed: Vec<(usize, Key)>,
}

/// The events of one step.
#[derive(Debug)]
pub(crate) struct Inbox {
    pub(crate) step: Arc<WorkerStep>,
    /// The store with the states and the timers of its keys.
    pub(crate) states: StoreId,
    /// The store with the waiting events and the times of the timers.
    pub(crate) queue: StoreId,
    /// By sequence.
    events: BTreeMap<u64, Waiting>,
    /// The same sequences, by what their events hold back: the watermark, and the offset of an input.
    holds: BTreeSet<(Timestamp, u64)>,
    origins: BTreeSet<(Option<usize>, Offset, u64)>,
    bytes: usize,
    /// The number and the size of the events that are not indexed yet.
    unindexed: (usize, usize),
    pub(crate) lanes: Lanes,
    /// By lane: how often in a row the response to its timer has set a timer that is not later.
    repeats: BTreeMap<Key, u32>,
}

/// What is needed of an event without reading its row.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// The index of its input, unless only another version of the program has that.
    input: Option<usize>,
    offset: Offset,
    hold: Timestamp,
    arrived: Timestamp,
    bytes: usize,
}

impl Inboxes {
    /// The index of a step's inbox. After a `merge`, a task has several operators for one step.
    pub(crate) fn open(&mut self, step: &WorkerStep, rows: &mut StateStore) -> usize {
        let known = self.all.iter().position(|inbox| inbox.step.node == step.node);
        known.unwrap_or_else(|| {
            let states = rows.open(&store_prefix(&step.store));
            let queue = rows.open(&times_prefix(&step.store));
            self.all.push(Inbox::new(Arc::new(step.clone()), states, queue));
            self.all.len() - 1
        })
    }

    /// Adds the row of an event.
    pub(crate) fn add(
        &mut self,
        at: usize,
        (rows, task_time): (&mut StateStore, Timestamp),
        record: &RawRecord<'_>,
        how: (u8, KeyValue<'_>),
    ) {
        Event::write(&mut self.row, record, how, (task_time, self.now));
        let inbox = &mut self.all[at];
        rows.put(inbox.queue, &event_row(self.next), Some(&self.row));
        self.next += 1;
        inbox.unindexed = (inbox.unindexed.0 + 1, inbox.unindexed.1 + self.row.len());
        self.is_full |= inbox.is_full(self.limits);
    }

    /// Indexes the events of a restored state, all of which are committed. New ones get ids with this prefix,
    /// and sequences from `sequence_min` on.
    pub(super) fn restore(
        &mut self,
        rows: &StateStore,
        inputs: &[&TopicPartition],
        (id_prefix, sequence_min): (String, u64),
    ) {
        for inbox in &mut self.all {
            *inbox = Inbox::new(inbox.step.clone(), inbox.states, inbox.queue);
        }
        self.next = changelog::number(rows, StoreId::TASK, EVENT_SEQUENCE)
            .cast_unsigned()
            .max(sequence_min);
        self.id_prefix = id_prefix;
        self.indexed = 0;
        self.unwritten = Uncommitted::default();
        self.uncommitted.iter_mut().for_each(|entry| *entry = Uncommitted::default());
        self.scan(rows, inputs);
        let found = std::mem::take(&mut self.unwritten);
        self.commit(found);
    }

    /// Whether events were added since the last call of [`Self::index`].
    pub(crate) fn has_unindexed(&self) -> bool {
        self.indexed < self.next
    }

    /// Indexes the new events. Must not be called while a record is processed.
    pub(super) fn index(&mut self, rows: &mut StateStore, inputs: &[&TopicPartition]) {
        let before = self.unwritten.added.len();
        self.scan(rows, inputs);
        if self.unwritten.added.len() > before {
            rows.put(StoreId::TASK, EVENT_SEQUENCE, Some(&self.next.to_be_bytes()));
        }
        if planted(Bug::UncommittedEventSent) {
            let added = std::mem::take(&mut self.unwritten.added);
            self.commit(Uncommitted { added, completed: Vec::new() });
        }
    }

    fn scan(&mut self, rows: &StateStore, inputs: &[&TopicPartition]) {
        for (at, inbox) in self.all.iter_mut().enumerate() {
            inbox.unindexed = (0, 0);
            let (first, last) = (event_row(self.indexed), event_row(u64::MAX));
            for (key, row) in rows.between(inbox.queue, &first, &last) {
                let Some((sequence, event)) = key.last_chunk().zip(Event::parse(row)) else {
                    continue;
                };
                let sequence = u64::from_be_bytes(*sequence);
                let input = inputs.iter().position(|tp| tp.topic.as_bytes() == event.topic);
                let (hold, Event { offset, arrived, .. }) =
                    (event.hold(inbox.step.delay_ms), event);
                let waiting = Waiting { input, offset, hold, arrived, bytes: row.len() };
                inbox.events.insert(sequence, waiting);
                inbox.holds.insert((hold, sequence));
                inbox.origins.insert((input, offset, sequence));
                inbox.bytes += row.len();
                self.unwritten.added.push((at, lane_of(&event, sequence), sequence));
            }
        }
        self.indexed = self.next;
        self.update_fullness();
    }

    fn update_fullness(&mut self) {
        self.is_full = self.all.iter().any(|inbox| inbox.is_full(self.limits));
    }

    /// Call this for each entry of the changelog, when all of its events are indexed.
    pub(crate) fn on_entry(&mut self) {
        self.uncommitted.push_back(std::mem::take(&mut self.unwritten));
    }

    /// Call this when the oldest of these entries is committed.
    pub(crate) fn on_committed(&mut self) {
        let entry = self.uncommitted.pop_front().unwrap_or_default();
        self.commit(entry);
    }

    fn commit(&mut self, Uncommitted { added, completed }: Uncommitted) {
        for (at, key) in completed {
            self.all[at].lanes.release(key);
        }
        for (at, key, sequence) in added {
            self.all[at].lanes.add(key, sequence);
        }
    }

    /// The greatest watermark that may come before the results of all events. `None` if there are none.
    pub(crate) fn hold(&self) -> Option<Timestamp> {
        let holds = self.all.iter().filter_map(|inbox| Some(inbox.holds.first()?.0));
        holds.min().filter(|_| !planted(Bug::WatermarkPassesInbox))
    }

    /// The number of events.
    pub(crate) fn events(&self) -> usize {
        self.all.iter().map(|inbox| inbox.size().0).sum()
    }

    /// For each of so many inputs, the first offset whose record still has an event. Empty if none has.
    pub(crate) fn first_offsets(&self, inputs: usize) -> Vec<Option<Offset>> {
        if self.events() == 0 {
            return Vec::new();
        }
        let first_in = |inbox: &Inbox, input| {
            let (found, offset, _) =
                *inbox.origins.range((Some(input), Offset(i64::MIN), 0)..).next()?;
            (found == Some(input)).then_some(offset)
        };
        let first = |input| self.all.iter().filter_map(|inbox| first_in(inbox, input)).min();
        (0..inputs).map(first).collect()
    }

    /// Whether the results of a step must wait, because a step that may get them is full.
    pub(crate) fn is_blocked(&self, at: usize) -> bool {
        let step = &self.all[at].step;
        let is_in_the_way = |it: &Inbox| it.step.node > step.node && it.is_full(self.limits);
        step.usage != Usage::Push && self.is_full && self.all.iter().any(is_in_the_way)
    }

    /// The id of an event. The sequence has a fixed width, so the ids of a task sort as texts.
    pub(crate) fn id(&self, sequence: u64) -> String {
        format!("{}-{sequence:016x}", self.id_prefix)
    }

    /// The sequence in an id, if that is one of this task.
    pub(crate) fn sequence_of(&self, id: &str) -> Option<u64> {
        let (prefix, sequence) = id.rsplit_once('-')?;
        u64::from_str_radix(sequence, 16).ok().filter(|_| prefix == self.id_prefix)
    }
}

impl Inbox {
    fn new(step: Arc<WorkerStep>, states: StoreId, queue: StoreId) -> Self {
        Self {
            step,
            states,
            queue,
            events: BTreeMap::new(),
            holds: BTreeSet::new(),
            origins: BTreeSet::new(),
            bytes: 0,
            unindexed: (0, 0),
            lanes: Lanes::default(),
            repeats: BTreeMap::new(),
        }
    }

    /// The number of events, and their size.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.events.len() + self.unindexed.0, self.bytes + self.unindexed.1)
    }

    pub(crate) fn is_full(&self, limits: Option<InboxLimits>) -> bool {
        let (events, bytes) = self.size();
        limits.is_some_and(|most| events >= most.events || bytes >= most.bytes)
            && !planted(Bug::InboxUnbounded)
    }

    /// The sequence of the oldest event, and the wall clock when it was added.
    pub(crate) fn oldest(&self) -> Option<(u64, Timestamp)> {
        self.events.first_key_value().map(|(sequence, event)| (*sequence, event.arrived))
    }

    /// The event with this sequence, if it is here.
    pub(crate) fn event<'r>(&self, rows: &'r StateStore, sequence: u64) -> Option<Event<'r>> {
        Event::parse(rows.get(self.queue, &event_row(sequence))?)
    }

    fn wake_at(&self, rows: &StateStore, key: &[u8]) -> Option<Timestamp> {
        let row = rows.get(self.queue, &Key::concat(&[WAKE_TIMES, key]))?;
        Some(Timestamp(i64::from_be_bytes(*row.first_chunk()?)))
    }

    /// Replaces the timer of a key. If it stays the same, it may have fired, and must not fire again.
    fn set_wake_at(&self, rows: &mut StateStore, key: &[u8], wake_at: Option<Timestamp>) {
        let before = self.wake_at(rows, key);
        if before == wake_at {
            return;
        }
        let due = |at: Timestamp| Timestamp(at.0.saturating_add(self.step.delay_ms));
        if let Some(before) = before {
            rows.drop_timer(due(before), self.states, key);
        }
        if let Some(at) = wake_at {
            rows.set_timer(due(at), self.states, key);
        }
        let row = wake_at.map(|at| at.0.to_be_bytes());
        rows.put(self.queue, &Key::concat(&[WAKE_TIMES, key]), row.as_ref().map(|row| &row[..]));
    }

    /// Whether an event is a timer that was moved or cancelled after it had fired.
    fn is_stale(&self, rows: &StateStore, event: &Event<'_>) -> bool {
        event.is(event::TIMER)
            && self.wake_at(rows, event.own.0.unwrap_or_default()) != Some(event.timestamp)
            && !planted(Bug::CancelledTimerSent)
    }

    /// Removes an event from the index.
    fn forget(&mut self, sequence: u64) {
        if let Some(event) = self.events.remove(&sequence) {
            self.holds.remove(&(event.hold, sequence));
            self.origins.remove(&(event.input, event.offset, sequence));
            self.bytes -= event.bytes;
        }
    }
}

fn event_row(sequence: u64) -> Key {
    Key::concat(&[EVENTS, &sequence.to_be_bytes()])
}

fn lane_of(event: &Event<'_>, sequence: u64) -> Key {
    match event.sent.0 {
        Some(key) => Key::concat(&[&[1], key]),
        None => Key::concat(&[&[0], &sequence.to_be_bytes()]),
    }
}
