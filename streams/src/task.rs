//! A task processes one partition of its input topics through a topology. It does no I/O: batches in, batches
//! out, and one position per input.
//!
//! **Invariant:** a position moves past a record only when all outputs of that record are in batches that
//! were returned, or that the next [`StreamTask::take_outputs`] will return. So a position can be committed
//! once all batches returned before it are committed.
//!
//! Panics in the user's code are caught here: the record fails like a malformed one.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicName, TopicPartition,
};
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::record::{Headers, RecordError, Records};

use crate::bugs::{Bug, planted};
use crate::crash_notes::{STOP_REASON, TaskNotes};
use crate::log_access::Position;
use crate::permits::Permits;
use crate::record::RawRecord;
use crate::repartition::{Idle, Progress, RepartitionInput, is_repartition, is_weighted};
use crate::schemas::decoder::DecodedParts;
use crate::state::changelog::STEP_BYTES_MAX;
use crate::state::checkpoint::CheckpointError;
use crate::state::output::OutputBatch;
use crate::state::store::StateStore;
use crate::state::timers::Timer;
use crate::task::outcome::{InputRecord, Outcome};
use crate::task::placement::Placement;
use crate::task::processor::{InputBatch, Meter, Rest, Run, Stage, Stop, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::failures::{Failures, take_failure};
use crate::task::resources::outputs::traced::NextId;
use crate::task::slice::{Halted, Slice, TurnLimit};
use crate::task::time::{InputTime, TaskTime};

mod batches;
pub(crate) mod chain;
pub(crate) mod clocks;
#[cfg(test)]
mod crash_tests;
pub(crate) mod fields;
pub(crate) mod generations;
pub(crate) mod inbox;
pub(crate) mod joins;
pub(crate) mod outcome;
pub(crate) mod placement;
pub(crate) mod processor;
pub(crate) mod resources;
mod responses;
pub(crate) mod slice;
pub(crate) mod time;
mod trace;
pub(crate) mod work;

/// The most that an input keeps of its buffer between two reads. A node can have thousands of idle tasks.
const IDLE_SCRATCH_BYTES_MAX: usize = 64 << 10;
/// The most timers per call of [`StreamTask::fire`].
const FIRED_MAX: usize = 1000;

/// Runs the operators of a topology on one partition of each input, without I/O.
pub struct StreamTask {
    inputs: Vec<Input>,
    resources: Resources,
    stop: Option<Stop>,
    step_bytes_max: usize,
    /// One per input, while the task has a turn: notes what is being processed, in case the process crashes.
    notes: Vec<TaskNotes>,
    pub(crate) permits: Permits,
}

/// An input partition of a task.
pub(crate) struct Input {
    pub(crate) source: TopicPartition,
    /// The offset of the next record.
    pub(crate) position: Offset,
    /// The leader epoch of the last batch that was started.
    leader_epoch: LeaderEpoch,
    /// How far the earlier generations of a weighted table have read. Before cluster version 7, the changelog
    /// does not have it.
    reached: Position,
    pub(crate) stages: Vec<Box<dyn Stage>>,
    /// How many of them read it as a weighted table. They come first.
    tables: usize,
    time: InputTime,
    decoded: DecodedParts,
    /// The rest of a partly processed batch: a header for these records, and their length. They are
    /// at the end of the batch, or of `scratch` if the batch is compressed.
    rest: Option<(BatchHeader, usize)>,
    /// A buffer for the decompressed records of one batch.
    scratch: Vec<u8>,
}

impl Input {
    pub(crate) fn new(
        source: TopicPartition,
        position: Offset,
        (stages, tables): (Vec<Box<dyn Stage>>, usize),
        time: InputTime,
        decoded: DecodedParts,
    ) -> Self {
        Self {
            source,
            position,
            leader_epoch: LeaderEpoch::NONE,
            reached: Position::at(Offset::ZERO),
            stages,
            tables,
            time,
            decoded,
            rest: None,
            scratch: Vec::new(),
        }
    }
}

impl StreamTask {
    pub(crate) fn new(inputs: Vec<Input>, resources: Resources) -> Self {
        let stop = None;
        let step_bytes_max = usize::MAX;
        let notes = Vec::new();
        Self { inputs, resources, stop, step_bytes_max, notes, permits: Permits::new(None) }
    }

    /// Does some work with crash notes: see [`crate::crash_notes`].
    pub(crate) fn noted<T>(
        &mut self,
        notes: &mut Vec<TaskNotes>,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        std::mem::swap(&mut self.notes, notes);
        let done = work(self);
        self.notes.iter_mut().for_each(TaskNotes::clear);
        std::mem::swap(&mut self.notes, notes);
        done
    }

    /// Clears the notes of work that had to run alone in the process.
    fn leave(&mut self) {
        self.notes.iter_mut().filter(|notes| notes.is_alone()).for_each(TaskNotes::clear);
    }

    /// The offset of the next record that the task needs from an input.
    pub fn position(&self, input: usize) -> Offset {
        self.inputs[input].position
    }

    /// Like [`StreamTask::position`], with the leader epoch of the records read so far.
    pub(crate) fn read_up_to(&self, input: usize) -> Position {
        let Input { position, leader_epoch, .. } = &self.inputs[input];
        Position { offset: *position, leader_epoch: *leader_epoch }
    }

    /// Moves an input to `position`, because the records before it were deleted.
    pub fn skip_to(&mut self, input: usize, position: Offset) {
        let input = &mut self.inputs[input];
        assert!(position >= input.position, "a task never goes back");
        input.position = position;
        input.rest = None;
        self.resources.schemas.cancel();
    }

    /// Sets the position of a new task, or of one whose input was truncated below it.
    pub(crate) fn go_to(&mut self, input: usize, Position { offset, leader_epoch }: Position) {
        self.resources.trace.clear();
        self.resources.schemas.cancel();
        let input = &mut self.inputs[input];
        input.position = offset;
        input.leader_epoch = leader_epoch;
        input.rest = None;
    }

    /// What it has done with a record of an input.
    pub(crate) fn outcome(
        &self,
        input: usize,
        record: InputRecord,
        next_id: NextId<'_>,
    ) -> Outcome {
        let offset = match record {
            InputRecord::At(offset) => Some(Offset(offset)),
            InputRecord::Passed(id) => self.resources.trace.offset_of(input, id),
        };
        let Some((offset, read)) = offset.zip(self.inputs.get(input)) else {
            return Outcome::Unknown;
        };
        match self.resources.effects(input, offset, next_id) {
            effects if !effects.is_empty() => Outcome::Processed(effects),
            _ if offset >= read.position => Outcome::NotRead,
            _ => Outcome::Unknown,
        }
    }

    /// Why the task has stopped, if it has.
    pub fn stopped(&self) -> Option<&Stop> {
        self.stop.as_ref()
    }

    /// Processes whole batches of an input as they are in the log. The first batch may start before the
    /// input's position. Does nothing after the task has stopped, or while it waits for a schema.
    pub fn feed(&mut self, input: usize, batches: &Bytes) {
        self.feed_until(input, batches, Timestamp(i64::MAX));
    }

    /// Like [`StreamTask::feed`], but stops before the first record later than `until`, when the task is
    /// [full](Self::is_full), or when its turn is over. Returns the timestamp of the next record, if one is
    /// left.
    pub(crate) fn feed_until(
        &mut self,
        input: usize,
        batches: &Bytes,
        until: Timestamp,
    ) -> Option<Timestamp> {
        if self.resources.schemas.wanted().is_some() {
            return Some(Timestamp::NONE);
        }
        self.load_generation(input);
        for batch in split_batches(batches) {
            if self.stop.is_some() {
                return None;
            }
            match batch {
                Ok((header, bytes)) => {
                    let position = self.inputs[input].position;
                    let next = self.take(input, &header, &bytes, until);
                    if self.inputs[input].position != position {
                        self.resources.schemas.unpin();
                    }
                    self.leave();
                    if next.is_some() {
                        return next;
                    }
                    self.fire();
                }
                Err(_) => self.stop = Some(Stop::Batch(RecordError::Truncated)),
            }
        }
        self.inputs[input].scratch.shrink_to(IDLE_SCRATCH_BYTES_MAX);
        None
    }

    /// Processes a part of a batch, and returns what is left of it.
    fn run(
        &mut self,
        input: usize,
        header: &BatchHeader,
        payload: &[u8],
        until: Timestamp,
    ) -> Option<Rest> {
        let Self { inputs, resources, stop, step_bytes_max, notes, .. } = self;
        let Input { source, position, stages, tables, time, decoded, .. } = &mut inputs[input];
        let streams_from = Offset(resources.sending.generation.streams_from);
        // Weighted rows are only copied here, and none may be skipped.
        let mut notes = notes.get_mut(input).filter(|_| !is_weighted(source.topic.as_str()));
        let has_watermarks =
            resources.time.repartition_inputs.iter().any(|input| input.source == *source);
        let mut run = |stage: &mut dyn Stage, batch: &InputBatch<'_>, from, at| {
            let from = if at < *tables { from } else { streams_from.max(from) };
            let mut run = Run::new(resources, from);
            run.until = until;
            run.bytes_max = *step_bytes_max;
            run.has_watermarks = has_watermarks;
            run.is_first = at == 0;
            run.input = input;
            run.time = *time;
            run.decoded = *decoded;
            run.notes = notes.as_deref_mut();
            run_stage(stage, batch, &mut run);
            if at < *tables {
                run.settle_table(stage, batch);
            }
            (run.rest, !run.failed.is_empty(), run.stop)
        };
        if let [stage] = &mut stages[..] {
            let batch = InputBatch { source, header, payload };
            let (rest, _, stopped) = run(stage.as_mut(), &batch, *position, 0);
            *position = match (&stopped, rest) {
                (Some(Stop::Record { offset, .. } | Stop::NewerWatermark(offset)), _) => *offset,
                (Some(_), _) => *position,
                (None, rest) => rest.map_or(header.end_offset(), |rest| rest.offset),
            };
            *stop = stopped;
            return rest;
        }
        // Several chains: each record goes through all of them, and is emitted by all or by none.
        let mut records = Records::new(payload, header.record_count);
        loop {
            let before = records.rest();
            let offset = match records.next() {
                Some(Ok(record)) => header.offset_of(record.offset_delta),
                Some(Err(error)) => {
                    *stop = Some(Stop::Batch(error));
                    return None;
                }
                None => break,
            };
            let length = before.0.len() - records.rest().0.len();
            let header = BatchHeader { record_count: 1, ..*header };
            let batch = InputBatch { source, header: &header, payload: &before.0[..length] };
            for (at, stage) in stages.iter_mut().enumerate() {
                let (rest, has_failed, stopped) = run(stage.as_mut(), &batch, *position, at);
                if stopped.is_some() {
                    *stop = stopped;
                    return None;
                }
                if let Some(rest) = rest {
                    return Some(Rest { bytes: before.0.len(), records: before.1, ..rest });
                }
                if has_failed {
                    break;
                }
            }
            *position = (*position).max(offset + 1);
        }
        *position = header.end_offset();
        None
    }

    /// Whether the next changelog entry is so large that it must be written first.
    pub(crate) fn is_full(&self) -> bool {
        self.resources.is_full(self.step_bytes_max)
    }

    /// Starts a turn of this length. By default, a turn does not end.
    pub(crate) fn limit_turn(&mut self, limit: TurnLimit, halted: &Halted) {
        self.resources.slice = Slice::new(limit, halted);
    }

    /// The time since the first record of this turn, if its length is a time.
    pub(crate) fn turn_time(&self) -> std::time::Duration {
        self.resources.slice.elapsed()
    }

    /// Whether it has left a record or a timer to its next turn. That is no reason to write an entry.
    pub(crate) fn is_turn_over(&self) -> bool {
        self.resources.slice.is_over()
    }

    /// The approximate size of the rows and outputs for the next changelog entry.
    pub(crate) fn step_bytes(&self) -> usize {
        self.resources.step_bytes()
    }

    /// Sets the size at which the task is [full](Self::is_full). By default, it never is.
    pub(crate) fn set_step_bytes_max(&mut self, bytes: usize) {
        self.step_bytes_max = bytes;
        self.resources.paged.step_bytes = bytes.min(STEP_BYTES_MAX);
    }

    pub(crate) fn resources(&self) -> &Resources {
        &self.resources
    }

    pub(crate) fn resources_mut(&mut self) -> &mut Resources {
        &mut self.resources
    }

    /// The topics that its operators have opened so far.
    pub(crate) fn named_outputs(&self) -> Vec<TopicName> {
        self.resources.outputs.names()
    }

    /// Lets long searches run on their own threads.
    pub(crate) fn enable_search_threads(&mut self) {
        self.resources.has_search_threads = true;
    }

    /// Runs due timers, up to a limit. Each runs at the time at which it was due, so its outputs are not late
    /// for the next operators. Returns whether there were any.
    pub(crate) fn fire(&mut self) -> bool {
        self.leave();
        self.resources.time.apply_clocks();
        let now = self.resources.time.now;
        let mut fired = 0;
        while fired < FIRED_MAX && self.stop.is_none() && !self.is_full() {
            if self.next_due().is_some_and(|due| due <= now) && !self.resources.admit_record() {
                break;
            }
            self.resources.begin_record();
            let Some(row) = self.resources.state.take_due(now) else { break };
            let timer = self.resources.state.timer(&row);
            self.resources.time.now = timer.due;
            let position = self.inputs.first().map_or(Offset::ZERO, |input| input.position);
            let mut notes = self.notes.first_mut();
            // Not the time at which the timer was due: a crash note for that time may have expired already.
            let passed_at = Timestamp(now.0.saturating_add(1));
            let may_run =
                notes.as_mut().is_none_or(|notes| notes.admit_timer(position, passed_at, &row));
            if !may_run && self.resources.is_sql() {
                // The step is still committed, so the timer must be put back.
                self.resources.roll_back();
                self.stop = Some(Stop::Timer(STOP_REASON.to_owned()));
                break;
            }
            // The timer stays removed, even if it fails.
            self.resources.savepoint();
            if !self.on_timer(timer, may_run) {
                self.resources.state.park(&row);
            }
            fired += 1;
        }
        self.leave();
        self.resources.time.now = now;
        fired > 0
    }

    /// Runs a timer. Returns whether it belongs to one of the operators.
    fn on_timer(&mut self, timer: Timer<'_>, may_run: bool) -> bool {
        let Self { inputs, resources, .. } = self;
        // Call the operator in any case: it may hold something that only this timer releases.
        resources.is_rejected = !may_run;
        take_failure();
        let [Input { source, position, stages, .. }, others @ ..] = &mut inputs[..] else {
            return false;
        };
        let offset = *position;
        let origin = RawRecord {
            source,
            offset,
            timestamp: resources.time.now,
            key: None,
            value: None,
            headers: Headers::default(),
        };
        for stage in stages.iter_mut().chain(others.iter_mut().flat_map(|input| &mut input.stages))
        {
            let mut cx = TaskContext { origin, task: resources };
            let fired = catch_unwind(AssertUnwindSafe(|| stage.on_timer(timer, &mut cx)));
            let fault = match fired {
                Ok(Ok(true)) => return true,
                Ok(Ok(false)) => continue,
                Ok(Err(fault)) => fault,
                Err(panic) => {
                    resources.failures.of_closure(stage.node(), panic_reason(panic.as_ref()))
                }
            };
            self.stop = Failures::with_emitted(
                resources,
                (origin, fault.cause),
                |resources, record, reason| {
                    let mut run = Run::new(resources, offset);
                    run.fail(record, fault.node, reason);
                    run.stop.map(|_| Stop::Timer(reason.to_owned()))
                },
            );
            return true;
        }
        false
    }

    /// Writes a tombstone to all partitions of a global table's topic.
    pub(crate) fn broadcast_tombstone(&mut self, source: &TopicPartition, topic: &str, key: &[u8]) {
        let resources = &mut self.resources;
        resources.begin_record();
        let output = resources.outputs.open_broadcast(topic);
        let offset = Offset::NONE;
        let timestamp = resources.time.now;
        let headers = Headers::default();
        let record = RawRecord { source, offset, timestamp, key: Some(key), value: None, headers };
        if let Err(cause) = resources.write(output, &record) {
            tracing::warn!(%source, %cause, "cannot remove a deleted key from a global table");
        }
    }

    /// Sets the input partition and the number of partitions, to check that keys are in the right one.
    pub(crate) fn set_place(&mut self, partition: PartitionIndex, partitions: i32) {
        let placement = &mut self.resources.placement;
        placement.partition = partition.0;
        placement.partitions = partitions;
    }

    /// Where its keys are expected.
    pub(crate) fn placement(&mut self) -> &mut Placement {
        &mut self.resources.placement
    }

    /// Sets how many tasks write to an input and send watermarks.
    pub(crate) fn set_writers(&mut self, input: usize, writers: i32) {
        let source = &self.inputs[input].source;
        let known = &mut self.resources.time.repartition_inputs;
        match known.iter_mut().find(|input| input.source == *source) {
            Some(input) => input.writers = writers,
            None => known.push(RepartitionInput::new(source.clone(), writers)),
        }
    }

    /// See [`TaskTime::apply_watermarks`].
    pub(crate) fn apply_watermarks(&mut self) {
        if !self.resources.time.repartition_inputs.is_empty() {
            self.resources.time.apply_watermarks(&self.resources.state);
        }
    }

    /// The inputs that are repartition topics, and the rows with the watermarks of their writers.
    pub(crate) fn repartition_inputs(&mut self) -> (&mut [RepartitionInput], &StateStore) {
        (&mut self.resources.time.repartition_inputs, &self.resources.state)
    }

    /// Whether all tasks that write to its inputs are idle.
    pub(crate) fn are_writers_idle(&self) -> bool {
        let mut inputs = self.resources.time.streamed_inputs();
        inputs.all(|input| input.watermark(&self.resources.state).is_some_and(|it| it.is_idle))
    }

    /// The progress that its watermarks report.
    pub(crate) fn progress(&self) -> Progress {
        let Resources { time: TaskTime { upstream, writers_limit, .. }, state, .. } =
            &self.resources;
        let is_released = planted(Bug::IdleTaskReleasesEventTime);
        let time_max = if is_released { *writers_limit } else { self.time_max() };
        // Records that its writers still emit may pass through this task, and so may those that `timed`
        // accepts.
        let due = state.next_due.map_or(i64::MAX, |due| due.0).min(time_max.0.saturating_add(1));
        let due = if planted(Bug::IdleThoughDue) { i64::MAX } else { due };
        let inputs = self.inputs.iter().filter(|input| !is_repartition(&input.source.topic));
        let inputs = inputs.filter(|input| input.time != InputTime::LookedUp);
        let positions: Vec<_> = inputs.map(|input| input.position).collect();
        let read = positions.iter().fold(upstream.1, |sum, position| sum.wrapping_add(position.0));
        let idle = Some(Idle { due: Timestamp(due), positions });
        Progress { upstream: *upstream, read, idle, has_caught_up: false }
    }

    /// Whether the writers of an input have processed everything up to `began`.
    pub(crate) fn have_writers_passed(&self, source: &TopicPartition, began: Timestamp) -> bool {
        let input =
            self.resources.time.repartition_inputs.iter().find(|input| input.source == *source);
        input.is_some_and(|input| input.has_passed(&self.resources.state, began))
    }

    /// The number of records read, without watermarks and without tables that are only looked up.
    pub(crate) fn records(&self) -> u64 {
        self.resources.records
    }

    /// See [`resources::outputs::Outputs::repartitions`].
    pub(crate) fn repartitions(&self) -> usize {
        self.resources.outputs.repartitions()
    }

    /// See [`Resources::write_watermarks`].
    pub(crate) fn write_watermarks(&mut self, to_all: bool, progress: &Progress) -> bool {
        self.resources.write_watermarks(to_all, progress)
    }

    /// The task's time. See [`StreamTask::pass_time`].
    pub(crate) fn time(&self) -> Timestamp {
        self.resources.time.now
    }

    /// How far time may advance, by the watermarks of the inputs and by the clocks.
    pub(crate) fn time_max(&self) -> Timestamp {
        self.resources.time.limit()
    }

    /// All timers before this time have run, and workers have responded to the events that they have made.
    pub(crate) fn fired_before(&self) -> Timestamp {
        let now = self.resources.time.now;
        let passed = Timestamp(self.resources.hold().unwrap_or(now).min(now).0.saturating_add(1));
        self.next_due().map_or(passed, |due| due.min(passed))
    }

    /// When the next timer is due.
    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.resources.state.next_due
    }

    /// Advances time without a record.
    pub(crate) fn pass_time(&mut self, time: Timestamp) {
        self.resources.time.now = self.resources.time.now.max(time);
    }

    /// Moves the outputs to `batches`, except those for topics whose number of partitions is not known yet.
    /// This ends a step of a task without a changelog, so the list of its changed rows is dropped.
    pub fn take_outputs(&mut self, batches: &mut impl Extend<OutputBatch>) {
        if let Err(stop) = self.flush() {
            self.stop = Some(stop);
        }
        batches.extend(self.resources.close().map(OutputBatch::seal));
        self.resources.state.take_changes();
    }

    /// Takes over the time and the stop of another task.
    pub(crate) fn continue_from(&mut self, from: &mut Self) {
        let TaskTime { now, writers_limit, clocks, .. } = &from.resources.time;
        self.resources.time.now = self.resources.time.clocks.restore(&clocks.encode(*now));
        self.resources.time.clocks.copy_idle(clocks);
        self.resources.time.writers_limit = *writers_limit;
        self.resources.paged.topics.clone_from(&from.resources.paged.topics);
        self.stop = from.stop.take();
    }

    /// Why rows of the state store were lost, if any were: see [`StateStore`].
    pub(crate) fn lost_rows(&self) -> Option<&CheckpointError> {
        self.resources.state.failure()
    }

    /// The state store.
    pub(crate) fn state(&mut self) -> &mut StateStore {
        self.resources.state.release_cache();
        &mut self.resources.state
    }

    /// The state store, for reading.
    pub(crate) fn known(&self) -> &StateStore {
        &self.resources.state
    }

    /// The output topics whose number of partitions is not known yet. While there are any, positions are
    /// ahead of the returned outputs.
    pub fn unknown_topics(&self) -> impl Iterator<Item = &TopicName> {
        self.resources.outputs.unknown()
    }

    /// The output topics whose number of partitions is known.
    pub fn known_topics(&self) -> impl Iterator<Item = &TopicName> {
        self.resources.outputs.known()
    }

    /// The number of partitions of an output topic, if it is known.
    pub(crate) fn partitions_of(&self, topic: &TopicName) -> Option<i32> {
        self.resources.outputs.partitions_of(topic)
    }

    /// Sets the number of partitions of an output topic, which may grow, and its largest batch. Larger
    /// records fail. Returns whether the topic accepts all records that waited for this. If not, a new task
    /// that [knows](Self::know_topic) the topic must process their inputs again.
    pub fn set_topic(
        &mut self,
        topic: &TopicName,
        partitions: i32,
        batch_bytes_max: usize,
    ) -> bool {
        self.resources.set_topic(topic, partitions, batch_bytes_max)
    }

    /// Like [`StreamTask::set_topic`], for a topic without records so far.
    pub fn know_topic(&mut self, topic: &TopicName, partitions: i32, batch_bytes_max: usize) {
        if self.resources.outputs.topic(topic.as_str()).is_ok() {
            self.resources.set_topic(topic, partitions, batch_bytes_max);
        }
    }

    /// Adds the counts since the last call to `meters`, indexed by node.
    pub fn report(&mut self, meters: &mut [Meter]) {
        for stage in self.inputs.iter_mut().flat_map(|input| &mut input.stages) {
            stage.report(meters);
        }
        self.resources.report_outlets(meters);
        self.resources.failures.report(meters);
        self.resources.placement.report(meters);
    }
}

/// Runs a batch through a stage. If a record panics, it fails and the rest continue.
fn run_stage(stage: &mut dyn Stage, batch: &InputBatch<'_>, run: &mut Run<'_>) {
    // Code outside of a task may have left one in this thread.
    take_failure();
    while let Err(panic) = catch_unwind(AssertUnwindSafe(|| stage.run(batch, run))) {
        let is_current = |record: &RawRecord<'_>| record.offset == run.current;
        let record = batch.records().map_while(Result::ok).find(is_current);
        let record = record.expect("the record that panicked was read from this batch");
        run.fail(&record, stage.node(), &panic_reason(panic.as_ref()));
        run.from = run.current + 1;
        if run.stop.is_some() {
            return;
        }
    }
}

/// Why a closure that has panicked fails its record. It may have given a reason before.
pub(crate) fn panic_reason(panic: &(dyn std::any::Any + Send)) -> String {
    take_failure().unwrap_or_else(|| format!("panic: {}", panic_message(panic)))
}

pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

impl std::fmt::Debug for StreamTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let inputs = self.inputs.iter().map(|input| (&input.source, input.position));
        f.debug_struct("StreamTask")
            .field("inputs", &inputs.collect::<Vec<_>>())
            .field("stop", &self.stop)
            .finish_non_exhaustive()
    }
}
