//! Keeps the producers of all local replicas within [the limit of the node](vltava_base::limits::producers).

use std::collections::{BTreeMap, HashSet};

use vltava_base::limits::producers::policy::Census;
use vltava_base::limits::producers::{Excess, ProducerLimit};
use vltava_protocol::ids::{ProducerId, Timestamp, TopicName};

use super::Partitions;

/// The most snapshots that one call requests. Each is a file to sync, which delays the appends of the disk.
const SNAPSHOTS_MAX: usize = 16;

impl Partitions {
    /// Removes expired producers from all local partitions. Those of `tasks` do not expire.
    pub fn expire_producers(&self, steady: Timestamp, tasks: &HashSet<ProducerId>) {
        self.all().iter().for_each(|partition| partition.expire_producers(steady, tasks));
    }

    /// Saves the producers of partitions in which many have expired, so that a restart does not bring those
    /// back. Call this every few seconds.
    pub fn save_expiry(&self) {
        self.all().iter().filter(|it| it.save_expiry()).take(SNAPSHOTS_MAX).for_each(drop);
    }

    /// Expires producers early if there are too many, and sets how many each user may have. Call this every
    /// few seconds. `tasks` returns the producers of the tasks that exist.
    pub fn limit_producers(
        &self,
        limit: &ProducerLimit,
        steady: Timestamp,
        tasks: impl FnOnce() -> HashSet<ProducerId>,
    ) {
        let mut count = self.producer_count();
        if limit.is_census_due(count, steady) {
            // This also starts the idle times of the producers that this node has only replicated.
            self.expire_producers(steady, &tasks());
            self.expire_producers_early(limit, steady);
            count = self.producer_count();
        }
        limit.admit_by(count);
    }

    fn producer_count(&self) -> usize {
        self.all().iter().map(|partition| partition.producer_count()).sum()
    }

    fn expire_producers_early(&self, limit: &ProducerLimit, steady: Timestamp) {
        let partitions = self.all();
        let mut census = Census::default();
        let mut topics: BTreeMap<TopicName, usize> = BTreeMap::new();
        for partition in &partitions {
            let count = partition.add_producers_to(&mut census, steady);
            *topics.entry(partition.tp().topic.clone()).or_default() += count;
        }
        let count = topics.values().sum();
        let max = limit.max();
        let largest = topics.into_iter().max_by_key(|(_, count)| *count);
        let Some(topic) = largest.filter(|_| count > max) else { return };
        let expirations = census.expirations(max);
        for partition in &partitions {
            partition.expire_producers_early(steady, &expirations);
        }
        let protected = census.protected;
        limit.note_excess(Excess { at: steady, count, max, protected, topic, expirations });
    }
}
