//! The time of a task: which inputs advance it, and how it is stored.

use std::time::Instant;

use vltava_protocol::ids::{Offset, Timestamp, TopicPartition};

use super::StreamTask;
use crate::bugs::{Bug, planted};
use crate::repartition::{InputWatermark, RepartitionInput};
use crate::state::changelog;
use crate::state::store::{StateStore, StoreId};
use crate::task::clocks::{Clocks, NEVER};

/// What the records of an input mean for the time of its task.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum InputTime {
    /// Their timestamps advance it, or the watermarks between them.
    #[default]
    Timestamps,
    /// The times that `timed` reads advance it, in this task or in those that write the input.
    Events,
    /// They only fill tables that other inputs look up. They neither advance time nor hold it back, and they
    /// do not end a silence.
    LookedUp,
}

/// The time of a task, and the inputs and clocks that limit it.
#[derive(Debug)]
pub(crate) struct TaskTime {
    /// The task's time: the timestamp of the newest record read, or later if its inputs are silent.
    pub(crate) now: Timestamp,
    /// The event times that it has read.
    pub(crate) clocks: Clocks,
    /// The upper limit of the task's time: writers to its inputs may still emit records that are this old.
    pub(crate) writers_limit: Timestamp,
    /// The newest time of the writers, and how much they had read by then.
    pub(crate) upstream: (Timestamp, i64),
    /// The inputs that are repartition topics.
    pub(crate) repartition_inputs: Vec<RepartitionInput>,
    /// The inputs that are only looked up.
    pub(crate) looked_up: Vec<TopicPartition>,
    /// What advances the time of its other inputs.
    pub(crate) source: InputTime,
}

impl TaskTime {
    pub(crate) fn new() -> Self {
        Self {
            now: NEVER,
            clocks: Clocks::default(),
            writers_limit: Timestamp(i64::MAX),
            upstream: (Timestamp::NONE, 0),
            repartition_inputs: Vec::new(),
            looked_up: Vec::new(),
            source: InputTime::Timestamps,
        }
    }

    /// The task's time when a record is read, given its timestamp if that advances time.
    #[inline]
    pub(crate) fn with(&self, record: Option<Timestamp>) -> Timestamp {
        self.now.max(self.certain(self.clocks.newest().max(record.unwrap_or(NEVER))))
    }

    /// Advances time as far as the clocks allow.
    pub(crate) fn apply_clocks(&mut self) {
        self.now = self.with(None);
    }

    /// How far time may advance, by the watermarks of the inputs and by the clocks.
    #[inline]
    pub(crate) fn limit(&self) -> Timestamp {
        self.writers_limit.min(self.clocks.limit())
    }

    /// Whether time stays behind the records, because older ones may follow.
    pub(crate) fn is_behind_records(&self) -> bool {
        self.source == InputTime::Events || self.streamed_inputs().any(|input| input.writers > 0)
    }

    /// The inputs that are repartition topics, except those that are only looked up.
    pub(crate) fn streamed_inputs(&self) -> impl Iterator<Item = &RepartitionInput> {
        self.repartition_inputs.iter().filter(|input| !self.looked_up.contains(&input.source))
    }

    /// The time that is certain after a record or watermark with this timestamp.
    fn certain(&self, time: Timestamp) -> Timestamp {
        time.min(self.limit())
    }

    /// The task's time, or the record's if there is none yet.
    pub(crate) fn now_or(&self, record: Timestamp) -> Timestamp {
        if self.now <= Timestamp::NONE { record } else { self.now }
    }

    /// Advances time as far as the stored watermarks allow.
    pub(crate) fn apply_watermarks(&mut self, state: &StateStore) {
        let all = self.streamed_inputs().map(|input| input.watermark(state));
        let Some(all) = all.collect::<Option<Vec<InputWatermark>>>() else {
            self.writers_limit = self.now;
            return;
        };
        let newest = all.iter().map(|input| input.newest).max();
        let limit = all.iter().map(|input| input.limit).min();
        self.writers_limit = limit.unwrap_or(Timestamp(i64::MAX));
        if let Some(newest) = newest {
            let read = all.iter().map(|input| input.read).fold(0, i64::wrapping_add);
            self.upstream = (newest, read);
            self.now = self.now.max(self.certain(newest));
        }
    }
}

impl StreamTask {
    /// Whether an input only fills tables that other inputs look up.
    pub(crate) fn is_looked_up(&self, input: usize) -> bool {
        self.inputs[input].time == InputTime::LookedUp
    }

    pub(crate) fn clocks(&self) -> &Clocks {
        &self.resources.time.clocks
    }

    /// Writes the task's time and its clocks to its state.
    pub(crate) fn save_time(&mut self) {
        let row = self.resources.time.clocks.encode(self.resources.time.now);
        self.state().put(StoreId::TASK, changelog::TIME, Some(&row));
    }

    /// Continues with the time in the task's state. A task without one may have skipped the records before
    /// `start`.
    pub(crate) fn restore_time(&mut self, start: Timestamp) {
        let Some(mut row) = self.state().get(StoreId::TASK, changelog::TIME).map(<[u8]>::to_vec)
        else {
            return self.set_start(start);
        };
        if planted(Bug::ClocksNotRestored) {
            row.truncate(size_of::<i64>());
        }
        let time = self.resources.time.clocks.restore(&row);
        self.pass_time(time);
    }

    /// Sets the time before which records may have been skipped.
    pub(crate) fn set_start(&mut self, start: Timestamp) {
        self.resources.time.clocks.start = start;
    }

    /// Declares that all records before `until` have been read. Returns whether that is new.
    pub(crate) fn finish(&mut self, until: Timestamp) -> bool {
        let is_new = self.resources.time.clocks.finish(until);
        self.resources.time.apply_clocks();
        is_new
    }

    /// See [`Clocks::update_idle`]. `end_of` returns the end of an input, if that is known.
    pub(crate) fn update_idle(
        &mut self,
        now: Instant,
        end_of: impl Fn(usize) -> Option<Offset>,
    ) -> Option<Instant> {
        let inputs = &self.inputs;
        let read_end = |input: usize| end_of(input).filter(|end| inputs[input].position >= *end);
        self.resources.time.clocks.update_idle(now, read_end)
    }

    /// Does what the watermarks of its writers would: the newest of their times, and the limit that they set.
    pub(crate) fn follow_writers(&mut self, newest: Timestamp, limit: Timestamp) {
        self.resources.time.writers_limit = limit;
        self.pass_time(newest.min(self.time_max()));
        self.resources.time.apply_clocks();
    }
}
