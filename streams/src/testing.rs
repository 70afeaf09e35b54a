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

use std::time::Duration;

use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName, TopicPartition};
use vltava_protocol::record::builder::BatchBuilder;
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::Header;

use crate::in_memory::{InMemoryRunner, TurnEnd};
use crate::state::changelog::prepare_some;
use crate::state::schema::reconcile;
use crate::task::processor::{Meter, Stop};
use crate::topology::Program;

mod schemas;
mod why;
mod workers;

#[doc(inline)]
pub use crate::in_memory::{OwnedRecord as TestRecord, Stepper, UnequalPartitions};

/// Runs a topology in memory and in virtual time: send records in, read the outputs.
#[derive(Debug)]
pub struct TestDriver {
    runner: InMemoryRunner,
    is_crashing: bool,
    is_spilling: bool,
    workers: workers::Workers,
    registry: schemas::Registry,
}

impl TestDriver {
    /// A driver at time 0. Topics have one partition by default.
    pub fn new(program: Program) -> Self {
        Self {
            runner: InMemoryRunner::new(program, false),
            is_crashing: false,
            is_spilling: false,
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
        assert!(!self.runner.topics.contains_key(&name), "topic {topic} exists");
        self.runner.create(&name, partitions);
        self
    }

    /// Advances the driver's time without a record, and runs the timers that become due. Event time does not
    /// advance, unless its streams become [idle](crate::Tried::idle_after).
    pub fn advance(&mut self, time: Duration) {
        let end = self.runner.time_after(time);
        while self.runner.advance_toward(end) {
            self.run();
        }
    }

    /// Declares that all records before `until` have been sent, which closes the windows up to then. See
    /// [`Pipeline::finish`](crate::Pipeline::finish).
    pub fn finish(&mut self, until: Timestamp) {
        for task in self.runner.tasks.values_mut() {
            task.resources_mut().paged.are_inputs_read = true;
            task.finish(until);
        }
        self.run();
    }

    /// The driver's time.
    pub fn now(&self) -> Timestamp {
        self.runner.now
    }

    /// Sends a record and processes it completely, including everything that is made from it.
    ///
    /// # Panics
    /// If the record names a partition that its topic does not have.
    #[allow(clippy::needless_pass_by_value)] // It reads best where it is called.
    pub fn send(&mut self, topic: &str, record: TestRecord) {
        let name = TopicName::new(topic);
        self.runner.create(&name, self.runner.program.partitions_of(&name).unwrap_or(1));
        let count = self.runner.topics[&name].partitions.len() as i32;
        let partition = record.partition.unwrap_or_else(|| {
            record.key.as_deref().map_or(PartitionIndex(0), |key| partition_of_key(key, count))
        });
        let mut builder = BatchBuilder::new(Codec::None, None);
        let headers: Vec<_> = record.headers.iter().map(wire_header).collect();
        let timestamp = record.timestamp.unwrap_or(self.runner.now);
        builder.append(timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
        self.runner.append(&TopicPartition::new(name, partition), builder.build_unsealed());
        self.run();
    }

    /// The records that were written to `topic` since the last call, in the order in which they were written.
    pub fn read(&mut self, topic: &str) -> Vec<TestRecord> {
        let topic = self.runner.topics.get_mut(&TopicName::new(topic));
        let batches = topic.map_or_else(Vec::new, |topic| std::mem::take(&mut topic.unread));
        batches.iter().flat_map(|batch| batch.copies(usize::MAX)).collect()
    }

    /// Why the task of a partition has stopped, if it has.
    pub fn stopped(&self, topic: &str, partition: i32) -> Option<&Stop> {
        let first = self.runner.program.read_with(&TopicName::new(topic)).first()?.clone();
        self.runner.tasks.get(&(first, PartitionIndex(partition)))?.stopped()
    }

    /// The counters of each node of the topology since the last call.
    pub fn meters(&mut self) -> Vec<Meter> {
        self.runner.take_meters()
    }

    /// Restarts all tasks at the start of their topics, as after a reset to the first record. All outputs
    /// appear again.
    pub fn restart(&mut self) {
        self.runner.tasks.clear();
        let topics: Vec<_> = self.runner.topics.keys().cloned().collect();
        for topic in &topics {
            self.runner.start_tasks(topic);
        }
        self.run();
    }

    /// Replaces all tasks with new ones that take over their state, as when a node fails. No output is
    /// repeated or lost.
    pub fn fail_over(&mut self) {
        self.runner.fail_over();
    }

    /// Continues with another version of the program and the existing state, as after an upgrade or a
    /// rollback. It must read the same topics. Returns an error if its tasks would not start.
    pub fn upgrade(&mut self, program: Program) -> Result<(), String> {
        for ((first, _), task) in &mut self.runner.tasks {
            reconcile(task.state(), &self.runner.program.expected_stores(first), false)?;
            reconcile(task.state(), &program.expected_stores(first), false)?;
            while !prepare_some(task.state(), usize::MAX) {}
        }
        let none = |nodes| vec![Meter::default(); nodes];
        let nodes = program.nodes().len();
        // The last counters belong to the former program.
        self.runner.meters = none(nodes.max(self.runner.program.nodes().len()));
        self.runner.program = program;
        self.fail_over();
        self.runner.meters = none(nodes);
        Ok(())
    }

    /// The keys and values of all tasks as their changelogs would have them, with the shapes of the stores.
    #[doc(hidden)]
    pub fn changelog_rows(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        for ((first, _), task) in &mut self.runner.tasks {
            let rows = task.state();
            reconcile(rows, &self.runner.program.expected_stores(first), false)
                .expect("they are its own");
            all.extend(rows.scan_after(b"").map(|(key, value)| (key.to_vec(), value.to_vec())));
        }
        all
    }

    /// How often the tasks have searched their stores since they started. Each write includes a search.
    #[doc(hidden)]
    pub fn searches(&self) -> u64 {
        self.runner.tasks.values().map(|task| task.known().searches.get()).sum()
    }

    /// The state store of the first task.
    #[cfg(test)]
    pub(crate) fn rows(&mut self) -> &mut crate::state::store::StateStore {
        self.runner.tasks.values_mut().next().expect("a record was sent").state()
    }

    /// Sets the cluster version of the tasks that have started.
    #[cfg(test)]
    pub(crate) fn set_version(&mut self, version: vltava_protocol::version::ClusterVersion) {
        self.runner.tasks.values_mut().for_each(|task| task.resources_mut().version = version);
    }

    /// Runs all tasks until none has anything to do.
    fn run(&mut self) {
        self.provide_schemas();
        while self.runner.turn(&mut |task| self.workers.call(task)) != TurnEnd::Idle {
            self.provide_schemas();
        }
        if self.is_crashing {
            self.fail_over();
        }
        if self.is_spilling {
            self.runner.tasks.values_mut().for_each(|task| task.state().spill_to_memory());
        }
    }
}

fn wire_header((name, value): &(String, Option<Vec<u8>>)) -> Header<'_> {
    Header { key: name.as_bytes(), value: value.as_deref() }
}
