//! Runs a topology in memory and in virtual time, without threads or changelogs. Queries and dry runs use a
//! [`Stepper`]. The test driver is built on the same runner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName, TopicPartition};
use vltava_protocol::record::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use vltava_protocol::record::builder::Unsealed;

use crate::record::split;
use crate::repartition::is_weighted;
use crate::state::changelog::{encode, replay};
use crate::state::output::OutputBatch;
use crate::task::StreamTask;
use crate::task::clocks::NEVER;
use crate::task::outcome::RecordId;
use crate::task::processor::Meter;
use crate::task::time::InputTime;
use crate::task::work;
use crate::topology::Program;

mod record;
mod spill;
mod stepper;

pub use record::{OwnedRecord, WrittenBatch};
pub use spill::{QueryDisk, ResultRows, Spill, SpillError};
pub use stepper::{LentOutput, LentTask, Stepper, UnequalPartitions};

/// The size of a task's changes and outputs at which its turn ends.
const STEP_BYTES_MAX: usize = 256 << 10;
/// The [counted work](crate::count_work) at which it ends.
const STEP_WORK_MAX: usize = 8 << 20;
/// The work and the bytes of all tasks at which the remaining ones wait for the next step.
const TURN_WORK_MAX: usize = 32 << 20;
/// The size of a topic with weighted rows at which its writers wait.
const UNREAD_BYTES_MAX: usize = 1 << 20;
const UNREAD_BATCHES_MAX: usize = 256;
/// The work that a turn counts for each task, besides that for its records.
const TASK_WORK: usize = 256;

/// A task's first topic, and its partition.
type TaskKey = (TopicName, PartitionIndex);
/// The id of the next record of each task for each partition.
type Producers = BTreeMap<(TaskKey, TopicPartition), RecordId>;

/// The tasks of a program, and the topics that they read and write.
#[derive(Debug)]
pub(crate) struct InMemoryRunner {
    pub(crate) program: Program,
    pub(crate) tasks: BTreeMap<TaskKey, StreamTask>,
    pub(crate) topics: BTreeMap<TopicName, Topic>,
    pub(crate) producers: Producers,
    /// The counters of tasks that have ended.
    pub(crate) meters: Vec<Meter>,
    pub(crate) now: Timestamp,
    /// The wall clock at the time 0, and the size of a page, for weighted operators.
    wall_origin: Timestamp,
    page_rows: Option<usize>,
    /// See [`Stepper::limit_reads`].
    read_limits: Vec<usize>,
    /// The first topics of the tasks that wait for the end of their input, the last one first.
    postponed: Vec<TopicName>,
    unread_bytes_max: usize,
    /// Stands for the time 0 where tasks need an instant.
    origin: Instant,
    /// Whether the bytes and the work of a turn are limited, as in a [`Stepper`]. Tasks can then overtake
    /// each other, so they also wait for writers in log time: see [`Self::timed_writers`].
    is_bounded: bool,
    /// See [`Stepper::work`].
    work: usize,
}

#[derive(Debug)]
pub(crate) struct Topic {
    /// The batches of each partition, and its end offset.
    pub(crate) partitions: Vec<(Vec<Bytes>, Offset)>,
    /// The batches that the runner's owner has not taken yet.
    pub(crate) unread: Vec<WrittenBatch>,
}

/// How a turn of all tasks has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnEnd {
    /// No task has anything to do.
    Idle,
    /// There may be more to do.
    Busy,
    /// There may be more to do, and a task has reached a limit of the turn.
    Full,
}

impl InMemoryRunner {
    pub(crate) fn new(program: Program, is_bounded: bool) -> Self {
        let tasks = BTreeMap::new();
        let topics = BTreeMap::new();
        let producers = BTreeMap::new();
        let meters = vec![Meter::default(); program.nodes().len()];
        let now = Timestamp(0);
        let origin = Instant::now();
        Self {
            program,
            tasks,
            topics,
            producers,
            meters,
            now,
            origin,
            wall_origin: now,
            page_rows: None,
            read_limits: Vec::new(),
            postponed: Vec::new(),
            unread_bytes_max: UNREAD_BYTES_MAX,
            is_bounded,
            work: 0,
        }
    }

    pub(crate) fn create(&mut self, name: &TopicName, partitions: i32) {
        if self.topics.contains_key(name) {
            return;
        }
        let partitions = vec![(Vec::new(), Offset::ZERO); partitions as usize];
        self.topics.insert(name.clone(), Topic { partitions, unread: Vec::new() });
        self.start_tasks(name);
    }

    /// Starts the tasks that read a topic, once all their topics exist.
    pub(crate) fn start_tasks(&mut self, name: &TopicName) {
        if self.program.group_of(name).is_empty() {
            return;
        }
        let group = self.program.read_with(name).to_vec();
        let count = self.topics[name].partitions.len() as i32;
        for other in &group {
            if !self.topics.contains_key(other) {
                // Creating the last topic starts the tasks.
                return self.create(other, count);
            }
            let other = self.topics[other].partitions.len() as i32;
            assert!(
                other == count,
                "topics that are read together must have the same number of partitions"
            );
        }
        let inputs: Vec<_> = group.iter().map(|topic| (topic.clone(), Offset::ZERO)).collect();
        for partition in (0..count).map(PartitionIndex) {
            let task = self.task(partition, &inputs);
            self.tasks.insert((inputs[0].0.clone(), partition), task);
        }
    }

    fn task(&self, partition: PartitionIndex, inputs: &[(TopicName, Offset)]) -> StreamTask {
        let mut task = self.program.task(partition, inputs);
        task.set_step_bytes_max(if self.is_bounded { STEP_BYTES_MAX } else { usize::MAX });
        if self.is_bounded {
            task.resources_mut().work_max = STEP_WORK_MAX;
        }
        let topic = inputs.first().and_then(|(topic, _)| self.topics.get(topic));
        task.set_place(partition, topic.map_or(0, |topic| topic.partitions.len() as i32));
        if inputs.first().is_some_and(|(first, _)| self.timed_writers(first).next().is_some()) {
            task.follow_writers(NEVER, NEVER);
        }
        task.restore_inboxes(format!("{}-{partition}", inputs[0].0), 0);
        task
    }

    /// Gives a batch its offsets. It gets no checksum, because it never leaves the memory.
    pub(crate) fn append(&mut self, tp: &TopicPartition, (mut header, mut bytes): Unsealed) {
        let topic = self.topics.get_mut(&tp.topic).expect("the caller has created it");
        let slot = topic.partitions.get_mut(tp.partition.0 as usize);
        let (batches, end) = slot.expect("the partition is the topic's");
        header.base_offset = *end;
        header.batch_length = (bytes.len() - BATCH_OVERHEAD_BYTES) as i32;
        *end = header.end_offset();
        header.write(&mut bytes);
        let bytes = bytes.freeze();
        batches.push(bytes.clone());
        topic.unread.push(WrittenBatch { partition: tp.partition, header, bytes });
    }

    /// Gives each task one turn. `call_workers` handles the events of a task, and returns whether it has made
    /// progress.
    pub(crate) fn turn(
        &mut self,
        call_workers: &mut dyn FnMut(&mut StreamTask) -> bool,
    ) -> TurnEnd {
        let mut outputs = Vec::new();
        let mut unknown = Vec::new();
        self.update_idle();
        let mut spent = 0;
        let mut has_called = false;
        let (blocked, mut is_any_full) = self.blocked_tasks();
        for ((topic, partition), task) in
            self.tasks.iter_mut().filter(|it| !blocked.contains(&it.0.0))
        {
            if self.is_bounded && spent > TURN_WORK_MAX {
                is_any_full = true;
                break;
            }
            // What this thread has counted outside of a task is not this task's.
            work::take();
            if self.is_bounded {
                task.resources_mut().limit_turn_memory();
            }
            let mut inputs: Vec<_> = self.program.read_with(topic).iter().enumerate().collect();
            inputs.sort_by_key(|(_, topic)| !self.program.is_read_first(topic));
            let paged = &mut task.resources_mut().paged;
            paged.now = Timestamp(self.wall_origin.0.saturating_add(self.now.0));
            paged.page_rows = self.page_rows.unwrap_or(paged.page_rows);
            if paged.is_congested() {
                inputs.clear();
            }
            for (input, topic) in inputs {
                let (batches, end) = &self.topics[topic].partitions[partition.0 as usize];
                let position = task.position(input);
                if position < *end {
                    let is_done = |batch: &Bytes| {
                        split(batch).is_ok_and(|(header, _)| header.end_offset() <= position)
                    };
                    let unread = &batches[batches.partition_point(is_done)..];
                    let mut rest = unread.iter().take(self.read_limits.pop().unwrap_or(usize::MAX));
                    is_any_full |= rest.len() < unread.len();
                    is_any_full |=
                        rest.any(|it| task.feed_until(input, it, Timestamp(i64::MAX)).is_some());
                }
                task.complete_generation(input, *end);
            }
            while task.fire() {}
            if task.stopped().is_none() {
                commit(task);
                has_called |= call_workers(task);
            }
            is_any_full |= task.is_full();
            is_any_full |= task.stopped().is_none() && task.wake();
            spent += task.resources_mut().end_turn();
            unknown.extend(task.unknown_topics().cloned());
        }
        for topic in &unknown {
            self.create(topic, self.program.partitions_of(topic).unwrap_or(1));
            let count = self.topics[topic].partitions.len() as i32;
            for task in self.tasks.values_mut() {
                task.set_topic(topic, count, usize::MAX);
            }
        }
        for (key, task) in &mut self.tasks {
            let earlier = outputs.len();
            self.work = self.work.wrapping_add(TASK_WORK + task.take_unsealed(&mut outputs));
            // The end of a step can add events for a worker.
            has_called |= task.stopped().is_none() && task.inboxes().has_unindexed();
            is_any_full |= task.stopped().is_none()
                && task.resources().paged.has_work()
                && !blocked.contains(&key.0);
            // Only the test driver follows a record from one task to the next.
            for batch in outputs[earlier..].iter_mut().filter(|_| !self.is_bounded) {
                number(&mut self.producers, (key.clone(), batch.tp.clone()), &mut batch.bytes.0);
            }
        }
        let is_busy = is_any_full || has_called;
        if outputs.is_empty() && unknown.is_empty() && !is_busy && !self.follow_writers() {
            self.update_idle();
            return TurnEnd::Idle;
        }
        for OutputBatch { tp, bytes, .. } in outputs {
            self.append(&tp, bytes);
        }
        if is_any_full { TurnEnd::Full } else { TurnEnd::Busy }
    }

    /// The first topics of the tasks that get no turn: the writers of a weighted topic that is full, and the
    /// postponed tasks unless they read one. Also whether any is full.
    fn blocked_tasks(&self) -> (BTreeSet<TopicName>, bool) {
        let full = self.topics.iter().filter(|(name, topic)| {
            let batches = topic.partitions.iter().flat_map(|it| &it.0);
            let bytes = batches.map(|it| it.len().max(self.unread_bytes_max / UNREAD_BATCHES_MAX));
            self.is_bounded
                && is_weighted(name.as_str())
                && bytes.sum::<usize>() > self.unread_bytes_max
        });
        let full: Vec<_> = full.map(|(name, _)| name).collect();
        let first_of = |topic: &TopicName| self.program.read_with(topic)[0].clone();
        let mut blocked: BTreeSet<_> = self.postponed.iter().cloned().collect();
        blocked.retain(|first| full.iter().all(|topic| first_of(topic) != *first));
        let writers = full.iter().filter_map(|name| self.program.written_from(name));
        blocked.extend(writers.map(|from| first_of(&from)));
        (blocked, !full.is_empty())
    }

    /// The virtual time after `time` has passed.
    pub(crate) fn time_after(&self, time: Duration) -> Timestamp {
        let passed =
            i64::try_from(time.as_millis()).expect("a run ends before the year 292 million");
        Timestamp(self.now.0 + passed)
    }

    /// Advances the time to the next timer, or at most to `end`. Returns `false` if it was at `end` already.
    pub(crate) fn advance_toward(&mut self, end: Timestamp) -> bool {
        if self.now >= end {
            return false;
        }
        // A timer that runs first may set one in another task.
        let awake = |task: &&mut StreamTask| (Timestamp(0)..task.time_max()).contains(&task.time());
        let due = self.tasks.values_mut().filter(awake);
        let due = due.filter_map(|task| Some(task.next_due()?.0 - task.time().0));
        // A stopped task runs no timers.
        let step = due.filter(|left| *left > 0).min().unwrap_or(i64::MAX);
        let step = step.min(end.0 - self.now.0);
        self.now.0 += step;
        self.update_idle();
        for task in self.tasks.values_mut().filter(awake) {
            task.pass_time(Timestamp(task.time().0 + step).min(task.time_max()));
        }
        true
    }

    fn update_idle(&mut self) {
        let now = self.origin + Duration::from_millis(self.now.0.unsigned_abs());
        for ((first, partition), task) in &mut self.tasks {
            let inputs = self.program.read_with(first);
            let end = |at: usize| self.topics[&inputs[at]].partitions[partition.0 as usize].1;
            task.update_idle(now, |input| Some(end(input)));
        }
    }

    /// The first topics of the tasks that write in event time to those with this first topic. In a
    /// [`Stepper`], whose results must be those of a node, also those that write in log time.
    fn timed_writers(&self, first: &TopicName) -> impl Iterator<Item = &TopicName> {
        let program = &self.program;
        let inputs = program.read_with(first).iter().filter(|topic| {
            let is_followed = match program.input_time(topic) {
                InputTime::Events => true,
                InputTime::Timestamps => self.is_bounded,
                InputTime::LookedUp => false,
            };
            is_followed && !program.waits_for_itself(topic)
        });
        inputs.filter_map(|topic| program.read_with(&program.written_from(topic)?).first())
    }

    /// Does what watermarks do for event time, once all records are processed. Returns whether any task's
    /// time or its limit has changed.
    fn follow_writers(&mut self) -> bool {
        let mut has_changed = false;
        let postponed: BTreeSet<_> = self.postponed.iter().collect();
        let running = self.tasks.keys().filter(|key| !postponed.contains(&key.0));
        for key in running.cloned().collect::<Vec<_>>() {
            let mut newest = None;
            let mut limit = Timestamp(i64::MAX);
            for first in self.timed_writers(&key.0) {
                if !self.topics.contains_key(first) {
                    newest = newest.max(Some(NEVER));
                    limit = NEVER;
                }
                let writers = self.tasks.range((first.clone(), PartitionIndex(0))..);
                for (_, writer) in writers.take_while(|((topic, _), _)| topic == first) {
                    let due = writer.next_due().map(|due| Timestamp(due.0.saturating_sub(1)));
                    let due = due.into_iter().chain(writer.inboxes().hold()).min();
                    newest = newest.max(Some(writer.time()));
                    limit = limit.min(writer.time_max()).min(due.unwrap_or(limit));
                }
            }
            let Some((newest, task)) = newest.zip(self.tasks.get_mut(&key)) else { continue };
            let before = (task.time(), task.time_max());
            task.follow_writers(newest, limit);
            has_changed |= before != (task.time(), task.time_max());
        }
        has_changed
    }

    /// The counters of each node of the topology since the last call.
    pub(crate) fn take_meters(&mut self) -> Vec<Meter> {
        let none = vec![Meter::default(); self.program.nodes().len()];
        let mut meters = std::mem::replace(&mut self.meters, none);
        self.tasks.values_mut().for_each(|task| task.report(&mut meters));
        meters
    }

    /// Replaces all tasks with new ones that take over their state, as when a node fails. No output is
    /// repeated or lost.
    pub(crate) fn fail_over(&mut self) {
        let mut tasks = std::mem::take(&mut self.tasks);
        for ((topic, partition), task) in &mut tasks {
            let inputs = self.program.read_with(topic).iter().enumerate();
            let inputs: Vec<_> =
                inputs.map(|(input, topic)| (topic.clone(), task.position(input))).collect();
            let mut next = self.task(*partition, &inputs);
            for topic in task.known_topics() {
                next.know_topic(topic, self.topics[topic].partitions.len() as i32, usize::MAX);
            }
            next.continue_from(task);
            let rows = task.state().scan_after(b"");
            let entry = encode(rows.map(|(key, value)| (key, Some(value))), &[], self.now);
            replay(&entry, next.state(), &mut Vec::new()).expect("it was just written");
            next.restore_inboxes(format!("{topic}-{partition}"), 0);
            task.report(&mut self.meters);
            *task = next;
        }
        self.tasks = tasks;
    }
}

/// Does what the commit of an entry would.
pub(crate) fn commit(task: &mut StreamTask) {
    task.index_events();
    let inboxes = task.inboxes_mut().0;
    inboxes.on_entry();
    inboxes.on_committed();
}

/// Gives a batch of a task its producer and its sequences.
fn number(producers: &mut Producers, writer: (TaskKey, TopicPartition), header: &mut BatchHeader) {
    let first = RecordId { producer: producers.len() as i64, epoch: 0, sequence: 0 };
    let next = producers.entry(writer).or_insert(first);
    header.producer_id = next.producer.into();
    header.producer_epoch = next.epoch.into();
    header.base_sequence = next.sequence.into();
    next.sequence = header.base_sequence.plus(header.record_count).0;
}
