//! Explains what has happened to a record in a test.

use vltava_protocol::ids::{PartitionIndex, TopicName, TopicPartition};

use super::TestDriver;
use crate::task::outcome::{InputRecord, Outcome};

impl TestDriver {
    /// What the topology has done with the record at an offset, like `vltava pipeline why`. If it was
    /// [passed](crate::EffectKind::Passed) to another task, the effects there follow. A task that has
    /// [failed over](Self::fail_over) does not know the earlier records.
    pub fn why(&self, topic: &str, partition: i32, offset: i64) -> Outcome {
        self.outcome(topic, partition, InputRecord::At(offset))
    }

    fn outcome(&self, topic: &str, partition: i32, record: InputRecord) -> Outcome {
        let topic = TopicName::new(topic);
        let group = self.runner.program.group_of(&topic);
        let Some(input) = group.iter().position(|it| *it == topic) else { return Outcome::NotRead };
        let key = (group[0].clone(), PartitionIndex(partition));
        let Some(task) = self.runner.tasks.get(&key) else { return Outcome::NotRead };
        let next_id =
            |tp: &TopicPartition| self.runner.producers.get(&(key.clone(), tp.clone())).copied();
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
