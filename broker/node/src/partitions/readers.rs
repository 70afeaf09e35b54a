//! The partitions of this node for monitors, which must not wait for a replica's lock.

use vltava_protocol::ids::{PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;

use super::Partitions;
use crate::partition::PartitionReader;

impl Partitions {
    /// All partitions, including group 0.
    pub fn readers(&self) -> Vec<PartitionReader> {
        self.all().into_iter().map(PartitionReader::from).collect()
    }

    /// A partition by its topic's name.
    pub fn reader(&self, topic: &str, partition: PartitionIndex) -> Option<PartitionReader> {
        self.get(topic, partition).map(PartitionReader::from)
    }

    /// A partition by its topic's id.
    pub fn reader_by_id(&self, id: TopicId, partition: PartitionIndex) -> Option<PartitionReader> {
        self.get_by_id(id, partition).map(PartitionReader::from)
    }

    /// The partition of a local replica.
    pub fn reader_by_replica(&self, replica: ReplicaId) -> Option<PartitionReader> {
        self.by_replica(replica).map(PartitionReader::from)
    }
}
