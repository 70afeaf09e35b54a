//! The leaders of partitions, and the addresses at which a client reaches them.

use std::sync::Arc;
use std::time::Duration;

use vltava_metadata::config::broker::HostPort;
use vltava_metadata::image::{BrokerInfo, TopicImage};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::partition::{Leadership, Partition};
use vltava_node::peers::messages::TransferLeadership;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex};
use vltava_replication::leaders::Leader;

use crate::{Access, Action};

/// How long a leadership transfer may take.
const TRANSFER_MAX: Duration = Duration::from_secs(2);

/// The leader of a partition, for a client that asked another node (KIP-951).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    pub leader: NodeId,
    pub epoch: LeaderEpoch,
    /// Where clients reach the leader, if known.
    pub endpoint: Option<Endpoint>,
}

/// Where clients reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

impl Access {
    /// The leader of a partition, as known to this node.
    pub fn leadership(&self, topic: &TopicImage, index: PartitionIndex) -> Leadership {
        let local = self.node.partitions.get_by_id(topic.id, index);
        let local = local.map(|local| local.leadership());
        let announced = self.node.peers.leaders.get(topic.id, index);
        // An offline replica hears of no election, and a client may get its metadata from this node only.
        let is_led_elsewhere = || {
            let node = announced.as_ref().map(|leader| leader.node);
            node.is_some_and(|node| node != self.node.node_id && self.node.peers.is_running(node))
        };
        let is_final =
            |it: &Leadership| it.leader.is_some() || it.is_offline && !is_led_elsewhere();
        if let Some(local) = local.filter(is_final) {
            return local;
        }
        match announced {
            Some(Leader { node, epoch, .. }) if self.node.peers.is_running(node) => {
                Leadership { leader: Some(node), epoch, ..Leadership::UNKNOWN }
            }
            // As in Kafka, a partition without a leader keeps the epoch of its last one.
            last => {
                let epoch = last.map(|last| last.epoch).max(local.map(|local| local.epoch));
                Leadership { epoch: epoch.unwrap_or(LeaderEpoch::NONE), ..Leadership::UNKNOWN }
            }
        }
    }

    /// The leader of a partition and its in-sync replicas, as far as they are known.
    pub fn replication(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
    ) -> (Leadership, Option<Arc<[NodeId]>>) {
        let known = self.node.peers.leaders.get(topic.id, index);
        (self.leadership(topic, index), known.map(|leader| leader.in_sync))
    }

    /// The log start offset that the leader of a partition has announced; 0 if none has.
    pub fn log_start_offset(&self, topic: &TopicImage, index: PartitionIndex) -> Offset {
        self.node.peers.leaders.get(topic.id, index).map_or(Offset::ZERO, |it| it.log_start_offset)
    }

    /// The node that leads group 0, as known to this node. Requires no permission, because all clients need
    /// it.
    pub fn controller_id(&self) -> Option<NodeId> {
        self.controller().group_zero().leadership().leader
    }

    /// Whether this node considers another one alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.node.peers.is_alive(node)
    }

    /// Whether clients get the address of a node. They still do for a while after it was last alive.
    pub fn is_listed(&self, node: NodeId) -> bool {
        self.node.peers.is_listed(node)
    }

    /// Transfers the leadership of a partition to the replica on `to`. Returns whether it leads now.
    pub async fn transfer_leadership(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        to: NodeId,
    ) -> bool {
        let leader = self.leadership(topic, index).leader;
        let change = self.begin(|| {
            let action = Action::new("partition.elect", "topic", &topic.name);
            action.and("partition", index.0).and("node", to.0)
        });
        let may = change.check(Operation::Alter, Resource::Cluster);
        let is_begun = if may.is_err() || !self.node.peers.has_space(to) {
            false
        } else if leader == Some(self.node.node_id) {
            let partition = self.node.partitions.get_by_id(topic.id, index);
            partition.is_some_and(|partition| partition.transfer_leadership_to(to))
        } else if let Some(leader) = leader {
            let request = TransferLeadership { partition: (topic.id, index), to };
            let begun = self.node.peers.ask_as(self.caller.clone(), leader, &request).await;
            begun.unwrap_or_default()
        } else {
            false
        };
        let is_transferred = || self.leadership(topic, index).leader == Some(to);
        let leads = is_begun && self.await_leadership(TRANSFER_MAX, is_transferred).await;
        change.finish(may.and(leads.then_some(()).ok_or(ErrorCode::PreferredLeaderNotAvailable)));
        leads
    }

    /// An in-sync replica in the client's rack, unless this node, the leader, is in that rack itself
    /// (KIP-392, `RackAwareReplicaSelector`).
    pub fn preferred_read_replica(&self, partition: &Partition, rack: &str) -> Option<NodeId> {
        if self.node.config.broker_rack.as_deref() == Some(rack) {
            return None;
        }
        let image = self.node.metadata.image();
        let is_near = |node: &NodeId| {
            let info = image.brokers.get(node);
            info.is_some_and(|info| info.rack.as_deref() == Some(rack)) && self.is_alive(*node)
        };
        partition.in_sync_nodes().into_iter().find(is_near)
    }

    /// The leader of a partition, for a client that has got the error `code` (KIP-951). `None` if that does
    /// not help it: see [`Leadership::redirect`].
    pub fn leader_hint(&self, partition: &Partition, code: ErrorCode) -> Option<LeaderHint> {
        let leadership = partition.leadership();
        let leader = leadership.redirect(code)?;
        Some(LeaderHint { leader, epoch: leadership.epoch, endpoint: self.endpoint(leader) })
    }

    /// The address at which the caller reaches a node of the cluster.
    pub fn endpoint(&self, id: NodeId) -> Option<Endpoint> {
        let image = self.node.metadata.image();
        let BrokerInfo { host, port, rack, listeners, external, .. } = image.brokers.get(&id)?;
        // A client that gets this node's external address needs those of the others, too.
        let own_external =
            image.brokers.get(&self.node.node_id).and_then(|it| it.external.as_ref());
        let is_external = own_external.is_some() && self.advertised.as_deref() == own_external;
        let (host, port) = match (&self.advertised, external, &self.listener) {
            (Some(own), ..) if id == self.node.node_id => HostPort::clone(own),
            // An address that two nodes have is a default, and leads to only one of them.
            (_, Some(it), _) if is_external && Some(it) != own_external => it.clone(),
            (.., Some(name)) if !listeners.is_empty() => listeners.get(&**name)?.clone(),
            _ => (host.clone(), *port),
        };
        Some(Endpoint { host, port, rack: rack.clone() })
    }

    /// The node that leads a partition of a coordinators' topic, and where clients reach it.
    pub(crate) fn coordinator_at(
        &self,
        topic: &str,
        index: Option<PartitionIndex>,
    ) -> Result<(NodeId, Endpoint), ErrorCode> {
        let unavailable = ErrorCode::CoordinatorNotAvailable;
        let index = index.ok_or(unavailable)?;
        let topic = self.node.metadata.image().topic(topic).cloned().ok_or(unavailable)?;
        let leader = self.leadership(&topic, index).leader.ok_or(unavailable)?;
        Ok((leader, self.endpoint(leader).ok_or(unavailable)?))
    }
}
