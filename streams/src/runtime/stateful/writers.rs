//! The tasks that write to a task's inputs: sends this task's own watermarks, and checks whether idle writers
//! are still idle. A writer that has reported itself as idle may have new input since, and be slow or without
//! a leader. Then time waits for it.

use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicName, TopicPartition};

use super::StatefulExecutor;
use crate::bugs::{Bug, planted};
use crate::log_access::PartitionAccess;
use crate::repartition::{RepartitionInput, UNSEEN, is_repartition};
use crate::runtime::shared::Shared;

/// For each repartition input and each of its writers: the user partitions that the writer reads.
pub(super) struct Writers(Vec<Vec<Vec<Arc<dyn PartitionAccess>>>>);

/// The end of a partition without contact to its leader: there may be more records.
const UNSURE: Offset = Offset(i64::MAX);

impl Writers {
    fn open(pipeline: &Shared, inputs: &[RepartitionInput]) -> Self {
        let (program, access) = (pipeline.program(), pipeline.access());
        let of_input = |input: &RepartitionInput| {
            let from = program.written_from(&input.source.topic);
            let read = from.map_or(&[][..], |from| program.read_with(&from));
            let is_stream =
                |topic: &&TopicName| !is_repartition(topic) && !program.is_looked_up(topic);
            let read: Vec<_> = read.iter().filter(is_stream).collect();
            let of_task = |task| {
                let tp =
                    |topic: &TopicName| TopicPartition::new(topic.clone(), PartitionIndex(task));
                read.iter().filter_map(|topic| access.open(&tp(topic))).collect()
            };
            (0..input.writers).map(of_task).collect()
        };
        Self(inputs.iter().map(of_input).collect())
    }
}

/// The end of a partition, as far as this node knows.
fn end_of(partition: &dyn PartitionAccess) -> Offset {
    let view = partition.view();
    match view.leader_epoch {
        // There is no replica here.
        LeaderEpoch::NONE => UNSEEN,
        _ if !view.is_current => UNSURE,
        _ => view.high_watermark,
    }
}

impl StatefulExecutor {
    /// Looks up how much the writers still have to read, and applies their watermarks. Call this before
    /// applying watermarks that were just read or replayed, so that the ends are at least as new as these.
    pub(super) fn update_writers(&mut self) {
        let inputs = self.task.repartition_inputs();
        if inputs.is_empty() {
            return;
        }
        if planted(Bug::NewInputOfIdleWriterIgnored) {
            return self.task.apply_watermarks();
        }
        let writers = self.writers.get_or_insert_with(|| Writers::open(&self.pipeline, inputs));
        for (input, tasks) in inputs.iter_mut().zip(&writers.0) {
            let ends = |read: &Vec<Arc<dyn PartitionAccess>>| {
                read.iter().map(|partition| end_of(partition.as_ref())).collect()
            };
            input.ends = tasks.iter().map(ends).collect();
        }
        self.task.apply_watermarks();
    }

    /// Adds watermarks to the outputs of an entry.
    pub(super) fn write_watermarks(&mut self) {
        let (partitions, progress) = (self.task.repartitions(), self.task.progress());
        let (to_all, progress) = self.watermarks.on_write(partitions, progress, self.now);
        if self.task.write_watermarks(to_all, &progress) && !to_all {
            self.watermarks.on_some();
        }
    }

    /// Whether to check again later, because no waker is called when the contact to a leader returns.
    pub(super) fn is_unsure_of_writers(&mut self) -> bool {
        let inputs = self.task.repartition_inputs().iter();
        inputs.flat_map(|input| &input.ends).flatten().any(|end| *end == UNSURE)
    }
}
