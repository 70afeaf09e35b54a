//! What tests need to give a [`Stepper`] the histories that a cluster can have.

use std::collections::BTreeMap;

use vltava_protocol::ids::{Offset, PartitionIndex, TopicName};

use super::Stepper;
use crate::state::changelog::store_prefix;

#[doc(hidden)]
impl Stepper {
    /// Limits how many batches each of the next reads of a partition gets. So tasks overtake each other.
    pub fn limit_reads(&mut self, batches: Vec<usize>) {
        self.runner.read_limits = batches;
    }

    /// Adds a partition to an input that is read alone, and starts its task.
    ///
    /// # Panics
    /// If the program does not read the topic.
    pub fn add_partition(&mut self, name: &TopicName) {
        let topic = self.runner.topics.get_mut(name).expect("the program reads the topic");
        let partition = PartitionIndex(topic.partitions.len() as i32);
        topic.partitions.push((Vec::new(), Offset::ZERO));
        let task = self.runner.task(partition, &[(name.clone(), Offset::ZERO)]);
        self.runner.tasks.insert((name.clone(), partition), task);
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
