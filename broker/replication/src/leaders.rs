//! The cluster's leader table: the leader of each partition, as announced by the leaders themselves.
//!
//! Through Raft, a node learns only the leaders of the partitions that it has a replica of. For all
//! others it relies on this table. A new leader announces itself to all nodes at once, and when two nodes
//! connect, each sends the other what it leads. The highest epoch wins, then the highest version, so
//! announcements may arrive in any order.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use vltava_storage::bugs::{Bug, planted};

/// A leader's announcement for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub epoch: LeaderEpoch,
    /// Increases when the leader announces a change within its epoch.
    pub version: u32,
    /// [`NOBODY`] if the leader has resigned and there is no new one yet.
    pub node: NodeId,
    /// The ISR: nodes whose replicas have all of the log, or nearly all.
    pub in_sync: Arc<[NodeId]>,
    /// The log start offset, for coordinators without a replica: they count the records that groups miss.
    pub log_start_offset: Offset,
}

/// Stands for "no leader", as in Kafka.
pub const NOBODY: NodeId = NodeId(-1);

/// The newest announcement for each partition.
#[derive(Debug, Default)]
pub struct LeaderTable {
    known: RwLock<HashMap<(TopicId, PartitionIndex), Leader>>,
}

impl LeaderTable {
    /// Records an announcement. Returns whether it is newer than the known one.
    pub fn hear(&self, leader: Leader) -> bool {
        let mut known = self.known.write();
        let before = known.get(&(leader.topic, leader.partition));
        let is_news =
            before.is_none_or(|it| (leader.epoch, leader.version) > (it.epoch, it.version));
        let is_news = is_news || planted(Bug::StaleLeaderBelieved);
        if is_news {
            known.insert((leader.topic, leader.partition), leader);
        }
        is_news
    }

    /// Marks the partitions that a restarted node led as leaderless, until a newer announcement arrives.
    pub fn depose(&self, node: NodeId) {
        let mut known = self.known.write();
        known.values_mut().filter(|it| it.node == node).for_each(|it| it.node = NOBODY);
    }

    /// Records an announcement from the link of the leader that it names. It also replaces an equal one
    /// that was [deposed](Self::depose): that may be from the leader's new process, if a third node has
    /// passed it on before this one knew of the restart.
    pub fn hear_from_leader(&self, leader: Leader) -> bool {
        let mut known = self.known.write();
        match known.get_mut(&(leader.topic, leader.partition)) {
            Some(it)
                if (it.epoch, it.version, it.node) == (leader.epoch, leader.version, NOBODY) =>
            {
                *it = leader;
                true
            }
            _ => {
                drop(known);
                self.hear(leader)
            }
        }
    }

    /// Returns the newest announcement for a partition.
    pub fn get(&self, topic: TopicId, partition: PartitionIndex) -> Option<Leader> {
        self.known.read().get(&(topic, partition)).cloned()
    }

    /// Returns what `node` sends to a newly connected node: the partitions that it leads, and those that
    /// have no leader as far as it knows.
    pub fn announced_by(&self, node: NodeId) -> Vec<Leader> {
        let known = self.known.read();
        known.values().filter(|it| it.node == node || it.node == NOBODY).cloned().collect()
    }

    /// Removes a deleted topic.
    pub fn forget(&self, topic: TopicId) {
        self.known.write().retain(|(known, _), _| *known != topic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_epoch_wins() {
        let table = LeaderTable::default();
        let (topic, partition) = (TopicId::ZERO, PartitionIndex(2));
        let leader = |epoch, version, node| Leader {
            topic,
            partition,
            epoch: LeaderEpoch(epoch),
            version,
            node: NodeId(node),
            in_sync: [NodeId(node)].into(),
            log_start_offset: Offset::ZERO,
        };
        assert!(table.hear(leader(5, 0, 1)));
        assert!(!table.hear(leader(4, 9, 2)), "it was on its way for long");
        assert!(!table.hear(leader(5, 0, 1)));
        assert!(table.hear(leader(5, 1, 1)));
        assert_eq!(table.get(topic, partition), Some(leader(5, 1, 1)));
        assert_eq!(table.announced_by(NodeId(1)), [leader(5, 1, 1)]);
        assert!(table.hear(leader(6, 0, 2)));
        assert_eq!(table.announced_by(NodeId(1)), []);
        table.depose(NodeId(2));
        assert_eq!(table.get(topic, partition).map(|it| it.node), Some(NOBODY));
        assert!(!table.hear(leader(6, 0, 2)), "from before its restart");
        assert!(table.hear(leader(7, 0, 2)));
        table.depose(NodeId(2));
        assert!(!table.hear_from_leader(leader(6, 0, 2)));
        assert!(table.hear_from_leader(leader(7, 0, 2)), "a third node had passed it on");
        assert!(!table.hear_from_leader(leader(7, 0, 2)));
        assert_eq!(table.get(topic, partition), Some(leader(7, 0, 2)));
        table.forget(topic);
        assert_eq!(table.get(topic, partition), None);
    }
}
