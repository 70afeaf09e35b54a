//! Tests topologies without a broker, in virtual time.
//!
//! A [`TestDriver`] holds every topic in memory. When `send` returns, the record has been processed
//! completely, even through topics that the topology both writes and reads. There are no threads or clocks,
//! so a test gives the same result every time.
//!
//! ```
//! use vltava_streams::testing::{TestDriver, TestRecord};
//! use vltava_streams::{Topology, utf8};
//!
//! let shouts = Topology::new("shouts");
//! shouts
//!     .stream("words", (utf8(), utf8()))
//!     .map_values(utf8(), |word, out| {
//!         out.text(&word.value.to_uppercase());
//!     })
//!     .to("shouts");
//!
//! let mut driver = TestDriver::new(shouts.build()?);
//! driver.send("words", TestRecord::new("k", "ahoj"));
//! let shouts = driver.read("shouts");
//! assert_eq!(shouts[0].value_text(), Some("AHOJ"));
//! # Ok::<(), vltava_streams::BuildError>(())
//! ```

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::{Header, Records};

use crate::record::split;
use crate::state::changelog::{encode, prepare_some, replay};
use crate::state::output::OutputBatch;
use crate::state::schema::reconcile;
use crate::task::StreamTask;
use crate::task::clocks::NEVER;
use crate::task::outputs::work;
use crate::task::processor::{Meter, Stop};
use crate::task::time::InputTime;
use crate::topology::Program;

mod schemas;
mod stepper;
mod why;
mod workers;

pub use stepper::{Stepper, UnequalPartitions};

/// A record in a test. It owns its bytes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TestRecord {
    /// The key; `None` is a null.
    pub key: Option<Vec<u8>>,
    /// The value; `None` is a null.
    pub value: Option<Vec<u8>>,
    /// Names and values, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The timestamp; by default, the driver's time.
    pub timestamp: Option<Timestamp>,
    /// The partition; by default, that of the key.
    pub partition: Option<PartitionIndex>,
}

impl TestRecord {
    /// A record with key and value.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let key = Some(key.as_ref().to_vec());
        Self { key, value: Some(value.as_ref().to_vec()), ..Self::default() }
    }

    /// A record without key.
    pub fn keyless(value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(value.as_ref().to_vec()), ..Self::default() }
    }

    /// The same record with one more header.
    #[must_use]
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.to_owned(), Some(value.as_ref().to_vec())));
        self
    }

    /// The same record with another timestamp.
    #[must_use]
    pub fn at(self, timestamp: Timestamp) -> Self {
        Self { timestamp: Some(timestamp), ..self }
    }

    /// The same record in a specific partition.
    #[must_use]
    pub fn to_partition(self, partition: PartitionIndex) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// The key, if it is text.
    pub fn key_text(&self) -> Option<&str> {
        std::str::from_utf8(self.key.as_deref()?).ok()
    }

    /// The value, if it is text.
    pub fn value_text(&self) -> Option<&str> {
        std::str::from_utf8(self.value.as_deref()?).ok()
    }

    /// The value of a header, if it is there and text. Of several with this name, it is the last.
    pub fn header_text(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(key, _)| key == name)?;
        std::str::from_utf8(value.as_deref()?).ok()
    }
}

/// Runs a topology in memory and in virtual time: send records in, read the outputs.
#[derive(Debug)]
pub struct TestDriver {
    program: Program,
    /// By the first topic that they read.
    tasks: BTreeMap<(TopicName, PartitionIndex), StreamTask>,
    topics: BTreeMap<TopicName, Topic>,
    now: Timestamp,
    /// Stands for the time 0 where tasks need an instant.
    origin: Instant,
    is_crashing: bool,
    is_spilling: bool,
    /// In a [`Stepper`]: the size of a task's changes and outputs at which its turn ends.
    step_bytes_max: Option<usize>,
    /// Whether that limit, or that of the work, has ended the last turn.
    was_full: bool,
    /// The counters of tasks that have ended.
    meters: Vec<Meter>,
    producers: why::Producers,
    workers: workers::Workers,
    registry: schemas::Registry,
}

#[derive(Debug)]
struct Topic {
    /// The batches of each partition, and its end offset.
    partitions: Vec<(Vec<Bytes>, Offset)>,
    /// Records that the test has not read yet.
    unread: Vec<TestRecord>,
}

impl TestDriver {
    /// A driver at time 0. Topics have one partition by default.
    pub fn new(program: Program) -> Self {
        let (tasks, topics) = (BTreeMap::new(), BTreeMap::new());
        let meters = vec![Meter::default(); program.nodes().len()];
        let (now, is_crashing, is_spilling) = (Timestamp(0), false, false);
        Self {
            program,
            tasks,
            topics,
            now,
            origin: Instant::now(),
            is_crashing,
            is_spilling,
            step_bytes_max: None,
            was_full: false,
            meters,
            producers: why::Producers::default(),
            workers: workers::Workers::default(),
            registry: schemas::Registry::default(),
        }
    }

    /// Moves the tasks' state to a simulated disk after each record, as if there were no memory for it. The
    /// results must be the same.
    #[must_use]
    pub fn on_disk(self) -> Self {
        Self { is_spilling: true, ..self }
    }

    fn task(&self, partition: PartitionIndex, inputs: &[(TopicName, Offset)]) -> StreamTask {
        let mut task = self.program.task(partition, inputs);
        task.set_step_bytes_max(self.step_bytes_max.unwrap_or(usize::MAX));
        if self.step_bytes_max.is_some() {
            task.outputs_mut().work_max = stepper::STEP_WORK_MAX;
        }
        let topic = inputs.first().and_then(|(topic, _)| self.topics.get(topic));
        task.set_place(partition, topic.map_or(0, |topic| topic.partitions.len() as i32));
        if inputs.first().is_some_and(|(first, _)| self.timed_writers(first).next().is_some()) {
            task.follow_writers(NEVER, NEVER);
        }
        task.restore_inboxes(format!("{}-{partition}", inputs[0].0), 0);
        task
    }

    /// Makes all tasks [fail over](Self::fail_over) after each record and whenever time has advanced. The
    /// results must be the same, unless a closure has state of its own.
    #[must_use]
    pub fn crashing(self) -> Self {
        Self { is_crashing: true, ..self }
    }

    /// Creates a topic with this number of partitions.
    ///
    /// # Panics
    /// If the topic exists, or the number is not positive.
    #[must_use]
    pub fn partitions(mut self, topic: &str, partitions: i32) -> Self {
        assert!(partitions > 0, "a topic needs at least one partition");
        let name = TopicName::new(topic);
        assert!(!self.topics.contains_key(&name), "topic {topic} exists");
        self.create(&name, partitions);
        self
    }

    /// Advances the driver's time without a record, and runs the timers that become due. Event time does not
    /// advance, unless its streams become [idle](crate::Tried::idle_after).
    pub fn advance(&mut self, time: Duration) {
        let passed =
            i64::try_from(time.as_millis()).expect("a test ends before the year 292 million");
        let end = self.now.0 + passed;
        while self.now.0 < end {
            // A timer that runs first may set one in another task.
            let awake =
                |task: &&mut StreamTask| (Timestamp(0)..task.time_max()).contains(&task.time());
            let due = self.tasks.values_mut().filter(awake);
            let due = due.filter_map(|task| Some(task.next_due()?.0 - task.time().0));
            // A stopped task runs no timers.
            let step = due.filter(|left| *left > 0).min().unwrap_or(i64::MAX);
            let step = step.min(end - self.now.0);
            self.now.0 += step;
            self.update_idle();
            for task in self.tasks.values_mut().filter(awake) {
                task.pass_time(Timestamp(task.time().0 + step).min(task.time_max()));
            }
            self.run();
        }
    }

    /// Declares that all records before `until` have been sent, which closes the windows up to then. See
    /// [`Pipeline::finish`](crate::Pipeline::finish).
    pub fn finish(&mut self, until: Timestamp) {
        self.tasks.values_mut().for_each(|task| _ = task.finish(until));
        self.run();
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
                InputTime::Timestamps => self.step_bytes_max.is_some(),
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
        for key in self.tasks.keys().cloned().collect::<Vec<_>>() {
            let (mut newest, mut limit) = (None, Timestamp(i64::MAX));
            for first in self.timed_writers(&key.0) {
                if !self.topics.contains_key(first) {
                    (newest, limit) = (newest.max(Some(NEVER)), NEVER);
                }
                for (_, writer) in self.tasks.iter().filter(|((topic, _), _)| topic == first) {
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

    /// The driver's time.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Sends a record and processes it completely, including everything that is made from it.
    ///
    /// # Panics
    /// If the record names a partition that its topic does not have.
    #[allow(clippy::needless_pass_by_value)] // It reads best where it is called.
    pub fn send(&mut self, topic: &str, record: TestRecord) {
        let name = TopicName::new(topic);
        self.create(&name, self.program.partitions_of(&name).unwrap_or(1));
        let count = self.topics[&name].partitions.len() as i32;
        let partition = record.partition.unwrap_or_else(|| {
            record.key.as_deref().map_or(PartitionIndex(0), |key| partition_of_key(key, count))
        });
        let mut builder = BatchBuilder::new(Codec::None, None);
        let headers: Vec<_> = record.headers.iter().map(wire_header).collect();
        let timestamp = record.timestamp.unwrap_or(self.now);
        builder.append(timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
        let bytes = builder.build(&BatchFields::default()).expect("nothing is compressed");
        self.append(&name, partition, &bytes);
        self.run();
    }

    /// The records that were written to `topic` since the last call, in the order in which they were written.
    pub fn read(&mut self, topic: &str) -> Vec<TestRecord> {
        let topic = self.topics.get_mut(&TopicName::new(topic));
        topic.map_or_else(Vec::new, |topic| std::mem::take(&mut topic.unread))
    }

    /// Why the task of a partition has stopped, if it has.
    pub fn stopped(&self, topic: &str, partition: i32) -> Option<&Stop> {
        let first = self.program.read_with(&TopicName::new(topic)).first()?.clone();
        self.tasks.get(&(first, PartitionIndex(partition)))?.stopped()
    }

    /// The counters of each node of the topology since the last call.
    pub fn meters(&mut self) -> Vec<Meter> {
        let none = vec![Meter::default(); self.program.nodes().len()];
        let mut meters = std::mem::replace(&mut self.meters, none);
        self.tasks.values_mut().for_each(|task| task.report(&mut meters));
        meters
    }

    /// Restarts all tasks at the start of their topics, as after a reset to the first record. All outputs
    /// appear again.
    pub fn restart(&mut self) {
        self.tasks.clear();
        let topics: Vec<_> = self.topics.keys().cloned().collect();
        for topic in &topics {
            self.start_tasks(topic);
        }
        self.run();
    }

    /// Replaces all tasks with new ones that take over their state, as when a node fails. No output is
    /// repeated or lost.
    pub fn fail_over(&mut self) {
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

    /// Continues with another version of the program and the existing state, as after an upgrade or a
    /// rollback. It must read the same topics. Returns an error if its tasks would not start.
    pub fn upgrade(&mut self, program: Program) -> Result<(), String> {
        for ((first, _), task) in &mut self.tasks {
            reconcile(task.state(), &self.program.expected_stores(first), false)?;
            reconcile(task.state(), &program.expected_stores(first), false)?;
            while !prepare_some(task.state(), usize::MAX) {}
        }
        let none = |nodes| vec![Meter::default(); nodes];
        let nodes = program.nodes().len();
        // The last counters belong to the former program.
        self.meters = none(nodes.max(self.program.nodes().len()));
        self.program = program;
        self.fail_over();
        self.meters = none(nodes);
        Ok(())
    }

    /// The keys and values of all tasks as their changelogs would have them, with the shapes of the stores.
    #[doc(hidden)]
    pub fn changelog_rows(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        for ((first, _), task) in &mut self.tasks {
            let rows = task.state();
            reconcile(rows, &self.program.expected_stores(first), false).expect("they are its own");
            all.extend(rows.scan_after(b"").map(|(key, value)| (key.to_vec(), value.to_vec())));
        }
        all
    }

    /// The state store of the first task.
    #[cfg(test)]
    pub(crate) fn rows(&mut self) -> &mut crate::state::store::StateStore {
        self.tasks.values_mut().next().expect("a record was sent").state()
    }

    fn create(&mut self, name: &TopicName, partitions: i32) {
        if self.topics.contains_key(name) {
            return;
        }
        let partitions = vec![(Vec::new(), Offset::ZERO); partitions as usize];
        self.topics.insert(name.clone(), Topic { partitions, unread: Vec::new() });
        self.start_tasks(name);
    }

    /// Starts the tasks that read a topic, once all their topics exist.
    fn start_tasks(&mut self, name: &TopicName) {
        if !self.program.topics().contains(name) {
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

    fn append(&mut self, name: &TopicName, partition: PartitionIndex, batch: &Bytes) {
        let topic = self.topics.get_mut(name).expect("the caller has created it");
        let slot = topic.partitions.get_mut(partition.0 as usize);
        let (batches, end) = slot.expect("the partition is the topic's");
        let (mut header, payload) = split(batch).expect("a builder has built it");
        for record in Records::new(payload, header.record_count) {
            let record = record.expect("a builder has built it");
            topic.unread.push(TestRecord {
                key: record.key.map(<[u8]>::to_vec),
                value: record.value.map(<[u8]>::to_vec),
                headers: record.headers.iter().map(test_header).collect(),
                timestamp: Some(header.timestamp_of(record.timestamp_delta)),
                partition: Some(partition),
            });
        }
        header.base_offset = *end;
        *end = header.end_offset();
        let mut placed = batch.to_vec();
        header.write(&mut placed);
        batches.push(placed.into());
    }

    /// Runs all tasks until none has anything to do.
    fn run(&mut self) {
        // A stepper leaves the rest to its next steps.
        while self.turn() && !self.was_full {}
    }

    /// Gives each task one turn. Returns whether there may be more to do.
    fn turn(&mut self) -> bool {
        let (mut outputs, mut unknown, mut is_any_full) = (Vec::new(), Vec::new(), false);
        self.provide_schemas();
        self.update_idle();
        let (mut spent, mut has_called) = (0, false);
        for ((topic, partition), task) in &mut self.tasks {
            if self.step_bytes_max.is_some() && spent > stepper::TURN_WORK_MAX {
                is_any_full = true;
                break;
            }
            // What this thread has counted outside of a task is not this task's.
            work::take();
            let mut inputs: Vec<_> = self.program.read_with(topic).iter().enumerate().collect();
            inputs.sort_by_key(|(_, topic)| !self.program.is_read_first(topic));
            for (input, topic) in inputs {
                let (batches, end) = &self.topics[topic].partitions[partition.0 as usize];
                let position = task.position(input);
                if position < *end {
                    let is_done = |batch: &Bytes| {
                        split(batch).is_ok_and(|(header, _)| header.end_offset() <= position)
                    };
                    let mut rest = batches[batches.partition_point(is_done)..].iter();
                    is_any_full |=
                        rest.any(|it| task.feed_until(input, it, Timestamp(i64::MAX)).is_some());
                }
            }
            while task.fire() {}
            has_called |= task.stopped().is_none() && self.workers.call(task);
            is_any_full |= task.is_full();
            spent += task.outputs_mut().end_turn();
            unknown.extend(task.unknown_topics().cloned());
        }
        self.was_full = is_any_full && self.step_bytes_max.is_some();
        for topic in &unknown {
            self.create(topic, self.program.partitions_of(topic).unwrap_or(1));
            let count = self.topics[topic].partitions.len() as i32;
            for task in self.tasks.values_mut() {
                task.set_topic(topic, count, usize::MAX);
            }
        }
        for (key, task) in &mut self.tasks {
            let earlier = outputs.len();
            task.take_outputs(&mut outputs);
            for batch in &mut outputs[earlier..] {
                self.producers.number(key.clone(), batch);
            }
        }
        let is_busy = is_any_full || has_called;
        if outputs.is_empty() && unknown.is_empty() && !is_busy && !self.follow_writers() {
            self.update_idle();
            if self.is_crashing {
                self.fail_over();
            }
            if self.is_spilling {
                self.tasks.values_mut().for_each(|task| task.state().spill_to_memory());
            }
            return false;
        }
        for OutputBatch { tp, bytes, .. } in outputs {
            self.append(&tp.topic, tp.partition, &bytes);
        }
        true
    }
}

fn wire_header((name, value): &(String, Option<Vec<u8>>)) -> Header<'_> {
    Header { key: name.as_bytes(), value: value.as_deref() }
}

fn test_header(header: Header<'_>) -> (String, Option<Vec<u8>>) {
    let name = String::from_utf8_lossy(header.key).into_owned();
    (name, header.value.map(<[u8]>::to_vec))
}
