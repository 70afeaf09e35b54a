//! Follows the nodes that this one does not reach, through a third one. A client may be connected to this
//! node only, and must still find the leaders behind a cut link.
//!
//! **Invariant:** such a node is *running*, but not *alive*. It is named to clients; nothing is sent to it,
//! and no election depends on it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use vltava_base::supervisor::Watchdog;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use vltava_replication::leaders::Leader;

use super::Peers;
use super::request::THIS_NODE;
use crate::peer_request;

/// How often a node is asked within `cluster.node.timeout.ms`.
const QUERIES_PER_TIMEOUT: u32 = 3;

peer_request!(30, ListLeaders -> Vec<Announcement>, Duration::from_secs(3));

/// Asks a node for the announcements that it would send over a new link.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ListLeaders;

/// A [`Leader`] in a response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Announcement(TopicId, PartitionIndex, LeaderEpoch, u32, NodeId, Vec<NodeId>, Offset);

impl From<Leader> for Announcement {
    fn from(leader: Leader) -> Self {
        let Leader { topic, partition, epoch, version, node, in_sync, log_start_offset } = leader;
        Self(topic, partition, epoch, version, node, in_sync.to_vec(), log_start_offset)
    }
}

impl From<Announcement> for Leader {
    fn from(announcement: Announcement) -> Self {
        let Announcement(topic, partition, epoch, version, node, in_sync, log_start_offset) =
            announcement;
        Self { topic, partition, epoch, version, node, in_sync: in_sync.into(), log_start_offset }
    }
}

impl Peers {
    /// Whether a node is alive, or has responded through another one. That counts no longer than a message
    /// over a link does: by then, the others may have taken over its partitions.
    pub fn is_running(&self, node: NodeId) -> bool {
        let relayed_at = || *self.nodes.read().get(&node)?.relayed_at.lock();
        self.is_alive(node) || relayed_at().is_some_and(|at| at.elapsed() < self.timeout())
    }

    /// Keeps asking each node that is not alive what it leads.
    pub(crate) async fn follow_unreachable(self: Arc<Self>, watchdog: Watchdog) {
        loop {
            tokio::time::sleep(self.timeout() / QUERIES_PER_TIMEOUT).await;
            let _pass = watchdog.pass();
            let others: Vec<_> = self.nodes.read().keys().copied().collect();
            for node in others {
                let asked_at = Instant::now();
                let has_responded = !self.is_alive(node) && self.learn_leaders(node).await;
                if let Some(peer) = self.nodes.read().get(&node) {
                    *peer.relayed_at.lock() = has_responded.then_some(asked_at);
                }
            }
        }
    }

    /// Returns whether the node has responded.
    async fn learn_leaders(&self, node: NodeId) -> bool {
        let Ok(announcements) = self.ask_indirectly(THIS_NODE, node, &ListLeaders).await else {
            return false;
        };
        for announcement in announcements {
            self.hear_leader(announcement.into());
        }
        true
    }
}
