//! Tasks of the first stage that run outside of their [`Stepper`], in any thread.
//!
//! Such a task reads one topic and has no stores, so it depends on no other task. The stepper keeps its own
//! task for the partition, which gets no records, and only ends the time of the later ones.

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::builder::Unsealed;
use vltava_schemas::wire::SchemaKey;

use super::Stepper;
use crate::in_memory::STEP_BYTES_MAX;
use crate::log_access::schemas::{NoSchema, Registered};
use crate::operator_kind::OperatorKind;
use crate::repartition::{is_repartition, is_weighted};
use crate::state::output::OutputBatch;
use crate::task::processor::{Stop, WEIGHTED};
use crate::task::{StreamTask, work};

/// A task that processes batches of one input partition. Its step stays open until the caller ends it.
#[derive(Debug)]
pub struct LentTask(StreamTask);

/// A batch that a [`LentTask`] has written, for [`Stepper::deliver`].
#[derive(Debug)]
pub struct LentOutput(OutputBatch<Unsealed>);

impl Stepper {
    /// Whether the tasks that read this topic can be lent.
    pub fn can_lend(&self, topic: &TopicName) -> bool {
        let program = &self.runner.program;
        program.group_of(topic).len() == 1
            && program.stores_of(topic).is_empty()
            && program.nodes().iter().all(|it| it.operator != OperatorKind::ToEach)
    }

    /// Whether a topic is read only as a weighted table, which compares the timestamps of its partitions.
    pub fn reads_as_weighted(&self, topic: &TopicName) -> bool {
        let task = self.runner.tasks.get(&(topic.clone(), PartitionIndex(0)));
        task.is_some_and(|task| task.has_only_tables(0))
    }

    /// The operators that have stores, and whose records have no weights.
    pub fn unweighted_stores(&self) -> impl Iterator<Item = OperatorKind> {
        let nodes = self.runner.program.stateful_nodes();
        nodes.filter(|node| node.formats != Some(WEIGHTED)).map(|node| node.operator)
    }

    /// Whether a task reads several streams from other tasks. A step gives it one after the other, so it
    /// does not see in which order their batches were delivered.
    pub fn merges_streams(&self) -> bool {
        let program = &self.runner.program;
        let is_stream = |topic: &&TopicName| {
            is_repartition(topic) && !is_weighted(topic.as_str()) && !program.is_looked_up(topic)
        };
        let firsts = program.first_topics();
        firsts.iter().any(|first| program.read_with(first).iter().filter(is_stream).count() > 1)
    }

    /// A new task for a partition of a topic that [can be lent](Self::can_lend). Never [feed](Self::feed)
    /// that partition.
    pub fn lend(&mut self, topic: &TopicName, partition: PartitionIndex) -> LentTask {
        let runner = &mut self.runner;
        let own = runner.tasks.get(&(topic.clone(), partition)).expect("the partition has a task");
        let mut task = runner.task(partition, &[(topic.clone(), Offset::ZERO)]);
        let paged = &mut task.resources_mut().paged;
        paged.is_query = own.resources().paged.is_query;
        paged.now = runner.wall_origin;
        for output in task.unknown_topics().cloned().collect::<Vec<_>>() {
            runner.create(&output, runner.program.partitions_of(&output).unwrap_or(1));
            task.set_topic(&output, runner.topics[&output].partitions.len() as i32, usize::MAX);
        }
        LentTask(task)
    }

    /// Adds an output of a lent task to its topic. The next steps process it, or pass it to the caller.
    pub fn deliver(&mut self, LentOutput(batch): LentOutput) {
        self.runner.append(&batch.tp, batch.bytes);
    }

    /// Takes the counters of a lent task whose last step has ended.
    pub fn take_back(&mut self, LentTask(mut task): LentTask) {
        assert_eq!(task.step_bytes(), 0, "the step of a lent task ends before the task does");
        self.failing_rows = self.failing_rows.saturating_add(task.failing_rows());
        task.report(&mut self.runner.meters);
    }
}

impl LentTask {
    /// Whether several tasks can divide the batches of the partition. In event time they cannot, because the
    /// earlier records decide which one is late.
    pub fn is_divisible(&self) -> bool {
        self.0.clocks().count() == 0
    }

    /// The number of records that it has processed.
    pub fn records(&self) -> u64 {
        self.0.records()
    }

    /// Processes an uncompressed batch from an offset on. It stops before a record that is later than `until`
    /// or needs a [schema](Self::wanted_schema), when [`Self::records`] reaches `records_max`, or after a
    /// bounded amount of work. Returns the timestamp of the next record, if one is left.
    pub fn process(
        &mut self,
        batch: &Bytes,
        from: Offset,
        until: Timestamp,
        records_max: u64,
    ) -> Result<Option<Timestamp>, Stop> {
        let task = &mut self.0;
        if from > task.position(0) {
            task.skip_to(0, from);
        }
        // What this thread has counted outside of the task is not this task's.
        work::take();
        task.set_step_bytes_max(task.step_bytes() + STEP_BYTES_MAX);
        task.resources_mut().limit_turn_memory();
        task.resources_mut().records_max = records_max;
        let next = task.feed_until(0, batch, until);
        task.resources_mut().records_max = u64::MAX;
        task.resources_mut().begin_record();
        task.stopped().map_or(Ok(next), |stop| Err(stop.clone()))
    }

    /// Passes the batches that it has written to `take`, and returns its [work](crate::count_work) since the
    /// last call. It first ends the step if that has more than `step_bytes_max`. Otherwise the records that
    /// its operators have combined stay in the task.
    pub fn take_outputs(
        &mut self,
        step_bytes_max: usize,
        mut take: impl FnMut(LentOutput),
    ) -> Result<usize, Stop> {
        let task = &mut self.0;
        work::take();
        if task.step_bytes() > step_bytes_max {
            task.flush()?;
        } else {
            task.flush_records()?;
        }
        let resources = task.resources_mut();
        resources.begin_record();
        let work = resources.step_work();
        resources.close_outputs().for_each(|batch| take(LentOutput(batch)));
        resources.state.take_changes();
        Ok(work)
    }

    /// The size of its open step.
    pub fn step_bytes(&self) -> usize {
        self.0.step_bytes()
    }

    /// Frees the buffers for its outputs, for a pause of unknown length.
    pub fn free_buffers(&mut self) {
        self.0.resources_mut().outputs.free_buffers();
    }

    /// The schema for which it waits.
    pub fn wanted_schema(&self) -> Option<SchemaKey> {
        Some(self.0.resources().schemas.wanted()?.0.key)
    }

    /// The [subject](crate::Encoded::subject) with which to look up that schema.
    pub fn wanted_subject(&self) -> Option<String> {
        Some(self.0.resources().schemas.wanted()?.0.subject())
    }

    /// Takes the response of the registry. After an error, the record fails with it.
    pub fn provide_schema(&mut self, found: &Result<Registered, NoSchema>) {
        self.0.resources_mut().schemas.on_response(found.clone());
    }
}

impl LentOutput {
    /// The memory that it uses.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.0.bytes.1.len()
    }
}
