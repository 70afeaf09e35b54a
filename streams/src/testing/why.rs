//! Explains what has happened to a record in a test.

use std::collections::BTreeMap;

use vltava_protocol::ids::{PartitionIndex, TopicName, TopicPartition};
use vltava_protocol::record::batch::BatchHeader;

use super::TestDriver;
use crate::state::output::OutputBatch;
use crate::task::outcome::{InputRecord, Outcome, RecordId};

/// A task's first topic, and its partition.
type TaskKey = (TopicName, PartitionIndex);

/// The id of the next record of each task for each partition.
#[derive(Default, Debug)]
pub(super) struct Producers(BTreeMap<(TaskKey, TopicPartition), RecordId>);

impl Producers {
    /// Gives a batch of a task its producer and its sequences.
    pub(super) fn number(&mut self, task: TaskKey, batch: &mut OutputBatch) {
        let first = RecordId { producer: self.0.len() as i64, epoch: 0, sequence: 0 };
        let next = self.0.entry((task, batch.tp.clone())).or_insert(first);
        let mut header = BatchHeader::parse(&batch.bytes).expect("a builder has built it");
        header.producer_id = next.producer.into();
        (header.producer_epoch, header.base_sequence) = (next.epoch.into(), next.sequence.into());
        next.sequence = header.base_sequence.plus(header.record_count).0;
        let mut bytes = batch.bytes.to_vec();
        header.seal(&mut bytes);
        batch.bytes = bytes.into();
    }
}

impl TestDriver {
    /// What the topology has done with the record at an offset, like `vltava pipeline why`. If it was
    /// [passed](crate::EffectKind::Passed) to another task, the effects there follow. A task that has
    /// [failed over](Self::fail_over) does not know the earlier records.
    pub fn why(&self, topic: &str, partition: i32, offset: i64) -> Outcome {
        self.outcome(topic, partition, InputRecord::At(offset))
    }

    fn outcome(&self, topic: &str, partition: i32, record: InputRecord) -> Outcome {
        let topic = TopicName::new(topic);
        let group = self.program.group_of(&topic);
        let Some(input) = group.iter().position(|it| *it == topic) else { return Outcome::NotRead };
        let key = (group[0].clone(), PartitionIndex(partition));
        let Some(task) = self.tasks.get(&key) else { return Outcome::NotRead };
        let next_id =
            |tp: &TopicPartition| self.producers.0.get(&(key.clone(), tp.clone())).copied();
        let mut effects = match task.outcome(input, record, &next_id) {
            Outcome::Processed(effects) => effects,
            other => return other,
        };
        for effect in effects.clone() {
            let Some((output, id)) = effect.passed() else { continue };
            let later = self.outcome(&output.topic, output.partition, InputRecord::Passed(id));
            let Outcome::Processed(later) = later else { return Outcome::Unknown };
            effects.extend(later);
        }
        Outcome::Processed(effects)
    }
}

#[cfg(test)]
mod tests;
