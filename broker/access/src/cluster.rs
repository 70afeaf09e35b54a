//! The state that needs a permission on the cluster.

use std::sync::Arc;

use vltava_metadata::image::Controllers;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::partition::Partition;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};

use crate::{Access, Node};

/// The state of the cluster and of this node.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    node: &'a Node,
}

impl Access {
    pub fn cluster(&self, operation: Operation) -> Result<Cluster<'_>, ErrorCode> {
        self.check(operation, Resource::Cluster)?;
        Ok(Cluster { node: &self.node })
    }
}

impl<'a> Cluster<'a> {
    /// The log of group 0, which holds the cluster's metadata.
    pub fn group_zero(&self) -> &'a Arc<Partition> {
        self.node.controller.group_zero()
    }

    /// The partitions of all topics that have a replica on this node.
    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        let mut local = self.node.partitions.all();
        local.retain(|partition| partition.topic_id() != TopicId::ZERO);
        local
    }

    /// One of these.
    pub fn partition(&self, topic: &str, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.node.partitions.get(topic, index).filter(|it| it.topic_id() != TopicId::ZERO)
    }

    /// Whether a partition exists, on any node.
    pub fn has_partition(&self, topic: &str, index: PartitionIndex) -> bool {
        self.node.metadata.image().topic(topic).is_some_and(|it| it.partition(index).is_some())
    }

    /// The replicas of group 0.
    pub fn controllers(&self) -> Arc<Controllers> {
        self.node.metadata.image().controllers.clone()
    }

    /// The nodes whose links do not use TLS, although others' do.
    pub fn without_secret(&self) -> Vec<NodeId> {
        self.node.metadata.image().without_secret()
    }

    /// The nodes whose clocks differ from most others'.
    pub fn wrong_clocks(&self) -> Vec<NodeId> {
        self.node.peers.wrong_clocks()
    }

    /// Whether this node's disk is out of service.
    pub fn is_disk_failed(&self) -> bool {
        self.node.partitions.is_disk_failed()
    }

    /// Whether this node's disk is too full for more records.
    pub fn is_disk_full(&self) -> bool {
        self.node.partitions.log_dir().disk.is_short()
    }
}
