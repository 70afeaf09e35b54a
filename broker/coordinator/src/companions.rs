//! One value for each local replica of a topic, such as its coordinator.
//!
//! **Invariant:** the value is dropped with its replica. A partition that moves away and comes back gets a
//! new replica, and the old coordinator would wait forever for the old replica to lead.

use vltava_protocol::ids::PartitionIndex;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;

/// See the module.
#[derive(Debug)]
pub struct Companions<T> {
    all: Vec<Option<(ReplicaId, T)>>,
}

impl<T> Default for Companions<T> {
    fn default() -> Self {
        Self { all: Vec::new() }
    }
}

impl<T> Companions<T> {
    /// Sets the number of partitions. Returns the values of the removed ones.
    pub fn resize(&mut self, partitions: usize) -> Vec<T> {
        let gone = self.all.split_off(partitions.min(self.all.len()));
        self.all.resize_with(partitions, || None);
        gone.into_iter().flatten().map(|(_, companion)| companion).collect()
    }

    /// Sets or clears the local replica of a partition. Returns the value of the replica before it.
    pub fn assign(
        &mut self,
        index: PartitionIndex,
        replica: Option<ReplicaId>,
        open: impl FnOnce() -> T,
    ) -> Option<T> {
        let place = &mut self.all[index.0 as usize];
        let known = place.as_ref().map(|(known, _)| *known);
        if known == replica || known.is_some() && planted(Bug::CompanionOutlivesReplica) {
            return None;
        }
        let left = std::mem::replace(place, replica.map(|replica| (replica, open())));
        left.map(|(_, companion)| companion)
    }

    /// How many partitions the topic has.
    pub fn partitions(&self) -> usize {
        self.all.len()
    }

    /// The value of a partition, if it has a replica here.
    pub fn get(&self, index: PartitionIndex) -> Option<&T> {
        let place = self.all.get(usize::try_from(index.0).ok()?)?;
        place.as_ref().map(|(_, companion)| companion)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.all.iter().flatten().map(|(_, companion)| companion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_comes_back_gets_another_companion() {
        let mut companions = Companions::default();
        assert_eq!(companions.resize(2), Vec::<&str>::new());
        let mut assign = |replica: Option<u64>, name| {
            let left = companions.assign(PartitionIndex(1), replica.map(ReplicaId), || name);
            (left, companions.get(PartitionIndex(1)).copied())
        };
        assert_eq!(assign(Some(1000), "first"), (None, Some("first")));
        assert_eq!(assign(Some(1000), "never"), (None, Some("first")));
        assert_eq!(assign(None, "never"), (Some("first"), None));
        assert_eq!(assign(Some(1007), "second"), (None, Some("second")));
        assert_eq!(assign(Some(1008), "third"), (Some("second"), Some("third")), "at once");
        assert_eq!(companions.iter().count(), 1);
        assert_eq!(companions.resize(0), ["third"], "the topic is gone");
    }
}
