//! What tests need to give a [`Stepper`] the histories that a cluster can have.

use std::collections::BTreeMap;

use vltava_protocol::ids::{Offset, PartitionIndex, TopicId, TopicName};

use super::Stepper;
use crate::log_access::Position;
use crate::state::changelog::store_prefix;
use crate::task::generations::topic_hash;

#[doc(hidden)]
impl Stepper {
    /// Limits how many batches each of the next reads of a partition gets. So tasks overtake each other.
    pub fn limit_reads(&mut self, batches: Vec<usize>) {
        self.runner.read_limits = batches;
    }

    /// Starts to read an empty partition of the topic with this id. Only an input that is read alone can get
    /// one more partition than it has ever had.
    ///
    /// # Panics
    /// If the program does not read the topic.
    pub fn open_partition(&mut self, name: &TopicName, partition: PartitionIndex, id: TopicId) {
        let topic = self.runner.topics.get_mut(name).expect("the program reads the topic");
        if topic.partitions.len() == partition.0 as usize {
            topic.partitions.push((Vec::new(), Offset::ZERO));
            let task = self.runner.task(partition, &[(name.clone(), Offset::ZERO)]);
            self.runner.tasks.insert((name.clone(), partition), task);
        }
        let group = self.runner.program.read_with(name);
        let input = group.iter().position(|it| it == name).expect("it is in its own group");
        let task =
            self.runner.tasks.get_mut(&(group[0].clone(), partition)).expect("it has a task");
        task.go_to(input, Position::at(Offset::ZERO));
        task.open_table(input, id, None);
        if task.needs_generation(input) {
            task.begin_generation(input);
        }
    }

    /// Deletes an input. Its tasks keep their state, and what they have sent is still delivered.
    ///
    /// # Panics
    /// If the program does not read the topic.
    pub fn delete_topic(&mut self, name: &TopicName, id: TopicId) {
        let topic = self.runner.topics.get_mut(name).expect("the program reads the topic");
        topic.partitions.fill((Vec::new(), Offset::ZERO));
        for task in self.runner.tasks.values_mut() {
            task.resources_mut().paged.on_topic_deleted(topic_hash(id));
        }
    }

    /// Reports that compaction has removed all tombstones that were read. A step must follow.
    pub fn drop_tombstones(&mut self) {
        for ((first, _), task) in &mut self.runner.tasks {
            for input in 0..self.runner.program.read_with(first).len() {
                let position = task.position(input);
                task.report_removed(input, Offset::ZERO, position);
            }
        }
    }

    /// The number of rows in each store.
    pub fn row_counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for ((first, _), task) in &self.runner.tasks {
            for store in self.runner.program.stores_of(first).into_keys() {
                let rows = task.known().scan_prefix(&store_prefix(&store)).count();
                *counts.entry(store).or_default() += rows;
            }
        }
        counts
    }
}
