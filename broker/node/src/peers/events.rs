//! What the start of a cluster and the creation of a topic wait for, so that they need not poll.

use tokio::sync::{Notify, watch};
use vltava_protocol::ids::{PartitionIndex, TopicId};
use vltava_replication::leaders::Leader;

use super::Peers;

#[derive(Debug, Default)]
pub(super) struct Events {
    cluster_seen: Notify,
    link_opened: watch::Sender<()>,
    leader_announced: Notify,
}

impl Peers {
    /// Returns once a node that has a cluster has tried to connect since the last return, while this one has
    /// none. Only for one waiter. Cancel-safe.
    pub async fn cluster_seen(&self) {
        self.events.cluster_seen.notified().await;
    }

    pub(super) fn on_cluster_seen(&self) {
        self.events.cluster_seen.notify_one();
    }

    /// Changes whenever a link to another node begins to accept messages.
    pub fn opened_links(&self) -> watch::Receiver<()> {
        self.events.link_opened.subscribe()
    }

    pub(super) fn on_link_opened(&self) {
        self.events.link_opened.send_replace(());
    }

    /// Waits until any leader of a partition has been announced to this node. Cancel-safe.
    pub async fn await_first_leader(&self, topic: TopicId, partition: PartitionIndex) {
        loop {
            // Created before the check, so that it sees an announcement in between.
            let announced = self.events.leader_announced.notified();
            if self.leaders.get(topic, partition).is_some() {
                return;
            }
            announced.await;
        }
    }

    /// Records an announcement. Returns whether it is newer than the known one.
    pub(super) fn hear_leader(&self, leader: Leader) -> bool {
        let is_news = self.leaders.hear(leader);
        if is_news {
            self.events.leader_announced.notify_waiters();
        }
        is_news
    }
}
