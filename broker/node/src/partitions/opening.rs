//! Creates the partition for an open log.

use std::sync::Arc;

use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::PartitionImage;
use vltava_replication::replica::Replica;
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_storage::log::PartitionLog;

use super::Partitions;
use crate::partition::{Identity, Partition, election_ticks};

impl Partitions {
    /// The replica joins its group with [`Partition::start`].
    pub(super) fn with_log(
        &self,
        identity: Identity,
        image: &PartitionImage,
        config: &Arc<TopicConfig>,
        log: PartitionLog,
    ) -> Arc<Partition> {
        let log_config = config.log_config(self.producer_expiration_ms());
        let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
        let group = GroupConfig {
            seed,
            election_ticks: election_ticks(&self.peers),
            ..GroupConfig::default()
        };
        let queue = self.log_dir.queue.clone();
        let mut replica = Replica::new(log, config.durability, group, queue);
        replica.set_target(&image.target, &image.observers, log_config);
        let is_there = |node| self.peers.is_alive(node);
        let first = image.target.iter().find(|it| image.node_of(**it).is_some_and(is_there));
        if let Some(first) = first {
            replica.set_first_candidate(*first);
        }
        self.partition(identity, image, config, replica)
    }
}
