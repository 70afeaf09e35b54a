//! One value for each local replica of a topic, such as its coordinator.
//!
//! **Invariant:** the value is dropped with its replica. A partition that moves away and comes back gets a
//! new replica, and the old coordinator would wait forever for the old replica to lead.

use vltava_protocol::ids::PartitionIndex;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;

/// The values of the local replicas of one topic, by partition index.
#[derive(Debug)]
pub struct PerReplica<T> {
    all: Vec<Option<(ReplicaId, T)>>,
}

impl<T> Default for PerReplica<T> {
    fn default() -> Self {
        Self { all: Vec::new() }
    }
}

impl<T> PerReplica<T> {
    /// Sets the number of partitions. Returns the values of the removed ones.
    pub fn resize(&mut self, partitions: usize) -> Vec<T> {
        let removed = self.all.split_off(partitions.min(self.all.len()));
        self.all.resize_with(partitions, || None);
        removed.into_iter().flatten().map(|(_, value)| value).collect()
    }

    /// Sets or clears the local replica of a partition. Returns the value of the replica before it.
    pub fn assign(
        &mut self,
        index: PartitionIndex,
        replica: Option<ReplicaId>,
        open: impl FnOnce() -> T,
    ) -> Option<T> {
        let slot = &mut self.all[index.0 as usize];
        let known = slot.as_ref().map(|(known, _)| *known);
        if known == replica || known.is_some() && planted(Bug::StateOutlivesReplica) {
            return None;
        }
        let removed = std::mem::replace(slot, replica.map(|replica| (replica, open())));
        removed.map(|(_, value)| value)
    }

    /// How many partitions the topic has.
    pub fn partitions(&self) -> usize {
        self.all.len()
    }

    /// The value of a partition, if it has a replica here.
    pub fn get(&self, index: PartitionIndex) -> Option<&T> {
        let slot = self.all.get(usize::try_from(index.0).ok()?)?;
        slot.as_ref().map(|(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.all.iter().flatten().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_replica_of_same_partition_gets_new_value() {
        let mut values = PerReplica::default();
        assert_eq!(values.resize(2), Vec::<&str>::new());
        let mut assign = |replica: Option<u64>, name| {
            let removed = values.assign(PartitionIndex(1), replica.map(ReplicaId), || name);
            (removed, values.get(PartitionIndex(1)).copied())
        };
        assert_eq!(assign(Some(1000), "first"), (None, Some("first")));
        assert_eq!(assign(Some(1000), "never"), (None, Some("first")));
        assert_eq!(assign(None, "never"), (Some("first"), None));
        assert_eq!(assign(Some(1007), "second"), (None, Some("second")));
        assert_eq!(assign(Some(1008), "third"), (Some("second"), Some("third")), "at once");
        assert_eq!(values.iter().count(), 1);
        assert_eq!(values.resize(0), ["third"], "the topic is gone");
    }
}
