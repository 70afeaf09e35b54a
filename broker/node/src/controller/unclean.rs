//! Unclean elections (KIP-460), for partitions that have lost most of their replicas permanently.
//!
//! Raft elects no leader without a majority, so only an operator can accept the loss of acknowledged records.
//! Then the reachable replica with the longest log leads. New replicas on the same nodes replace all others,
//! and the leader fills them. An old replica that returns has no vote.
//!
//! **Invariant:** no replica is abandoned on a running node that has not reported where its log ends,
//! unless that node has responded that the replica is out of service, and the operator has named the
//! partition. Stopping such a node is no alternative: its intact replicas of other partitions would be
//! abandoned, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vltava_metadata::decide;
use vltava_metadata::decide::ControlError;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId};
use vltava_replication::replica::vote_suspension::LogEnd;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::node::MetadataReplica;

use super::Controller;
use crate::peers::membership;
use crate::peers::messages::{DescribeNode, DiscardMetadata, LogEnds, RecoverUnclean};
use crate::peers::request::THIS_NODE;

/// How long the new leaders may take to apply the metadata that makes them the only replicas.
const FOLLOW_MAX: Duration = Duration::from_secs(10);
const FOLLOW_PAUSE: Duration = Duration::from_millis(50);

/// A partition: its topic's id, and its index.
pub type PartitionKey = (TopicId, PartitionIndex);

/// The key that stands for the log of group 0.
const METADATA: PartitionKey = (TopicId::ZERO, PartitionIndex(0));

/// The replica chosen to lead a partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct UncleanLeader {
    end: LogEnd,
    replica: ReplicaId,
    node: NodeId,
}

/// What is known about the log of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReplicaLog {
    /// Its node is down, or it is out of service and the operator has named its partition.
    Unreachable,
    /// Its node is running, but has not opened it, cannot open it, or does not respond.
    Unreported,
    EndsAt(LogEnd),
}

/// What an unclean election does with a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Choice {
    Elect(UncleanLeader),
    /// All replicas are in service, and none has any entries.
    RestartEmpty,
    /// This running node may have a longer log than those that were reported.
    Reject(NodeId),
    /// No replica in service has any entries, but another one may have.
    StayLeaderless,
}

impl Choice {
    fn among(replicas: &[(ReplicaId, NodeId, ReplicaLog)]) -> Self {
        let reported = replicas.iter().filter_map(|&(replica, node, log)| match log {
            ReplicaLog::EndsAt(end) => Some(UncleanLeader { end, replica, node }),
            ReplicaLog::Unreachable | ReplicaLog::Unreported => None,
        });
        let Some(longest) = reported.max() else { return Self::StayLeaderless };
        if longest.end.index > LogIndex(0) {
            let unreported = replicas.iter().find(|(_, _, log)| *log == ReplicaLog::Unreported);
            unreported.map_or(Self::Elect(longest), |(_, node, _)| Self::Reject(*node))
        } else if replicas.iter().all(|(_, _, log)| matches!(log, ReplicaLog::EndsAt(_))) {
            Self::RestartEmpty
        } else {
            Self::StayLeaderless
        }
    }
}

impl Controller {
    /// These partitions for a log line: `orders-0,orders-1`.
    fn names(&self, partitions: impl Iterator<Item = PartitionKey>) -> String {
        let image = self.image();
        let name = |(topic, index)| Some(format!("{}-{index}", image.topic_by_id(topic)?.name));
        partitions.filter_map(name).collect::<Vec<_>>().join(",")
    }

    /// Elects the replica with the longest log for each of these partitions, which have no leader. A
    /// partition starts empty if all its replicas can be reached, but none has any records.
    ///
    /// Changes nothing, and fails, if that would abandon a replica that a running node has not reported.
    /// With `are_named`, the operator has listed the partitions, and replicas out of service count as lost.
    pub async fn elect_unclean(
        &self,
        partitions: &[PartitionKey],
        are_named: bool,
    ) -> Result<(), ControlError> {
        self.check_links().await?;
        let (mut leaders, mut lost) = (BTreeMap::new(), Vec::new());
        for (key, choice) in self.choose(partitions, are_named).await {
            match choice {
                Choice::Elect(leader) => _ = leaders.insert(key, leader),
                Choice::RestartEmpty => lost.push(key),
                Choice::Reject(node) => {
                    let partition = self.names(std::iter::once(key));
                    tracing::warn!(
                        %node, %partition,
                        "rejecting an unclean election: a running node has not reported its replica"
                    );
                    return Err(ControlError::ReplicaUnreported { node, partition });
                }
                Choice::StayLeaderless => {}
            }
        }
        if !lost.is_empty() {
            tracing::error!(
                count = lost.len(),
                partitions = %self.names(lost.iter().copied()),
                "no replica of these partitions has any records left; they restart empty"
            );
            let is_alive = |node| self.peers.is_alive(node);
            self.change(|image| decide::restart_empty(image, &lost, is_alive)).await?;
        }
        if leaders.is_empty() {
            return Ok(());
        }
        let image = self.image();
        let mut abandoned = Vec::new();
        for ((topic, index), leader) in &leaders {
            let partition = image.topic_by_id(*topic).and_then(|topic| topic.partition(*index));
            let replicas = partition.into_iter().flat_map(|partition| &partition.replicas);
            let others = replicas.filter(|(replica, _)| *replica != leader.replica);
            abandoned.extend(others.map(|(replica, _)| (*topic, *index, *replica)));
        }
        tracing::warn!(
            count = leaders.len(),
            partitions = %self.names(leaders.keys().copied()),
            "unclean leader election requested by an operator; records that only other replicas \
             had are lost"
        );
        self.change(|image| decide::replace(image, &abandoned)).await?;
        let mut waiting: BTreeMap<NodeId, Vec<PartitionKey>> = BTreeMap::new();
        for (key, leader) in leaders {
            waiting.entry(leader.node).or_default().push(key);
        }
        let deadline = Instant::now() + FOLLOW_MAX;
        while !waiting.is_empty() && Instant::now() < deadline {
            for (node, keys) in &mut waiting {
                let begun = self.ask_to_recover(*node, keys).await;
                let mut begun = begun.into_iter();
                keys.retain(|_| begun.next() != Some(true));
            }
            waiting.retain(|_, keys| !keys.is_empty());
            tokio::time::sleep(FOLLOW_PAUSE).await;
        }
        Ok(())
    }

    /// Recovers the cluster's metadata from this node's copy. Fails if another live node has a longer one,
    /// or may have.
    pub async fn recover_metadata(&self) -> Result<(), ControlError> {
        self.check_links().await?;
        let own = self.peers.own_id();
        let members = &self.image().controllers.members;
        let others = members.iter().map(|member| NodeId(member.node));
        let others: Vec<_> = others.filter(|it| *it != own && self.peers.is_alive(*it)).collect();
        let end = self.log_ends(&[METADATA]);
        for node in &others {
            let ends = self.peers.ask(*node, &LogEnds { of: vec![METADATA] }).await.ok();
            if ends.is_none() && !self.has_lost_its_metadata(*node).await {
                return Err(ControlError::MetadataUnreported(*node));
            }
            if ends.is_some_and(|ends| ends > end) {
                return Err(ControlError::MetadataBehind(*node));
            }
        }
        let replica = self.group_zero.replica_id();
        let deadline = Instant::now() + FOLLOW_MAX;
        while !self.group_zero.recover_unclean(Offset::ZERO, |other| other != replica) {
            if Instant::now() >= deadline {
                return Err(ControlError::TimedOut);
            }
            tokio::time::sleep(FOLLOW_PAUSE).await;
        }
        self.change(|image| decide::recover(image, own)).await?;
        for node in others {
            if let Err(error) = self.peers.ask(node, &DiscardMetadata).await {
                tracing::warn!(%node, %error, "cannot discard the node's metadata; restart that node");
            }
        }
        Ok(())
    }

    /// Whether a node waits for a new copy of the metadata. It can be alive meanwhile, but reports no log.
    async fn has_lost_its_metadata(&self, node: NodeId) -> bool {
        let own = self.partitions.log_dir().node();
        let Some(member) = own.controllers.iter().find(|it| it.node == node.0) else {
            return false;
        };
        let members = membership::members_known_to(&self.peers, &own, member).await;
        let is_lost =
            |it: &MetadataReplica| it.node == node.0 && it.replica == MetadataReplica::LOST;
        members.is_some_and(|members| members.iter().any(is_lost))
    }

    /// Fails if a node that seems to be down is running. Its partitions may have a leader that this node does
    /// not know, and a recovery would discard records that were acknowledged.
    async fn check_links(&self) -> Result<(), ControlError> {
        let image = self.image();
        for node in image.controllers.members.iter().map(|member| NodeId(member.node)) {
            if !self.peers.is_alive(node)
                && self.peers.ask_indirectly(THIS_NODE, node, &DescribeNode).await.is_ok()
            {
                return Err(ControlError::LinkDown(node));
            }
        }
        Ok(())
    }

    /// Takes this node's replica of the metadata out of service, because another node has recovered the
    /// metadata without it.
    pub fn lose_metadata(&self) {
        self.group_zero
            .on_damage("the metadata was recovered from another node, without this replica");
    }

    /// Asks the nodes of these partitions for the ends of their logs, and decides on each partition.
    async fn choose(
        &self,
        partitions: &[PartitionKey],
        are_named: bool,
    ) -> Vec<(PartitionKey, Choice)> {
        let image = self.image();
        let replicas_of = |(topic, index): PartitionKey| {
            let partition = image.topic_by_id(topic).and_then(|topic| topic.partition(index));
            partition.map(|partition| partition.replicas.clone()).unwrap_or_default()
        };
        let replicas: Vec<_> = partitions.iter().copied().map(replicas_of).collect();
        let nodes: BTreeSet<NodeId> = replicas.iter().flatten().map(|(_, node)| *node).collect();
        let mut logs = BTreeMap::new();
        for node in nodes {
            logs.insert(node, self.logs_on(node, partitions, are_named).await);
        }
        let mut choices = Vec::new();
        for (at, (key, replicas)) in partitions.iter().zip(replicas).enumerate() {
            let with_log = |(replica, node): (ReplicaId, NodeId)| (replica, node, logs[&node][at]);
            let replicas: Vec<_> = replicas.into_iter().map(with_log).collect();
            choices.push((*key, Choice::among(&replicas)));
        }
        choices
    }

    /// What a node reports about its logs, with one element for each partition.
    async fn logs_on(
        &self,
        node: NodeId,
        partitions: &[PartitionKey],
        are_named: bool,
    ) -> Vec<ReplicaLog> {
        let ends = if node == self.peers.own_id() {
            self.log_ends(partitions)
        } else if self.is_running_with_its_disk(node).await {
            let ends = self.peers.ask(node, &LogEnds { of: partitions.to_vec() }).await;
            ends.unwrap_or_else(|error| {
                tracing::warn!(%node, %error, "cannot get the node's log end offsets");
                Vec::new()
            })
        } else if self.waits_with_empty_directory(node) {
            vec![Some((0, 0)); partitions.len()]
        } else {
            return vec![ReplicaLog::Unreachable; partitions.len()];
        };
        let log = |at: usize| match ends.get(at).copied() {
            Some(Some((term, last))) => ReplicaLog::EndsAt(LogEnd { term, index: LogIndex(last) }),
            Some(None) if are_named => ReplicaLog::Unreachable,
            Some(None) | None => ReplicaLog::Unreported,
        };
        (0..partitions.len()).map(log).collect()
    }

    /// Whether a node is alive, or is still starting. A node that waits for a new copy of the metadata may
    /// have no links yet, but it describes itself.
    async fn is_running_with_its_disk(&self, node: NodeId) -> bool {
        if self.peers.is_alive(node) {
            return true;
        }
        let image = self.image();
        let member = image.controllers.members.iter().find(|member| member.node == node.0);
        let Some(member) = member else { return false };
        let described = self.peers.ask_at(&member.address, &DescribeNode).await;
        described.is_ok_and(|described| described.directory_id == member.directory_id)
    }

    async fn ask_to_recover(&self, node: NodeId, partitions: &[PartitionKey]) -> Vec<bool> {
        if node == self.peers.own_id() {
            return self.recover_unclean(partitions);
        }
        let request = RecoverUnclean { partitions: partitions.to_vec() };
        self.peers.ask(node, &request).await.unwrap_or_default()
    }

    /// Term and index of the last entry of each partition here, zeros if it is empty; `None` if no replica is
    /// in service.
    pub fn log_ends(&self, partitions: &[PartitionKey]) -> Vec<Option<(u64, u64)>> {
        let end = |key: &PartitionKey| {
            let (topic, index) = *key;
            let topics = || self.partitions.get_by_id(topic, index);
            let local = if *key == METADATA { Some(self.group_zero.clone()) } else { topics() };
            let end = local?.raft_log_end()?;
            Some((end.term, end.index.0))
        };
        partitions.iter().map(end).collect()
    }

    /// Recovers these partitions from the replicas on this node. Returns for each whether the recovery has
    /// started, which requires that the metadata on this node already excludes the other replicas.
    pub fn recover_unclean(&self, partitions: &[PartitionKey]) -> Vec<bool> {
        let image = self.image();
        let recover = |(topic, index): &PartitionKey| {
            let partition = image.topic_by_id(*topic)?.partition(*index)?;
            let is_gone =
                |id: ReplicaId| id.0 < image.next_replica_id && partition.node_of(id).is_none();
            let local = self.partitions.get_by_id(*topic, *index)?;
            Some(local.recover_unclean(partition.offset_bound(), is_gone))
        };
        partitions.iter().map(|key| recover(key).unwrap_or_default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_abandons_no_replica_that_a_running_node_has_not_reported() {
        use ReplicaLog::{EndsAt, Unreachable, Unreported};
        let end = |last| LogEnd { term: 2, index: LogIndex(last) };
        let (empty, short, long) = (EndsAt(end(0)), EndsAt(end(5)), EndsAt(end(9)));
        let third = UncleanLeader { end: end(9), replica: ReplicaId(3), node: NodeId(3) };
        for (logs, expected) in [
            ([Unreported, Unreported, long], Choice::Reject(NodeId(1))),
            ([Unreachable, Unreported, long], Choice::Reject(NodeId(2))),
            ([empty, empty, Unreported], Choice::StayLeaderless),
            ([Unreachable, Unreachable, long], Choice::Elect(third)),
            ([empty, short, long], Choice::Elect(third)),
            ([empty, empty, empty], Choice::RestartEmpty),
            ([empty, empty, Unreachable], Choice::StayLeaderless),
            ([Unreported, Unreachable, Unreachable], Choice::StayLeaderless),
        ] {
            let replica = |id: u8, log| (ReplicaId(id.into()), NodeId(id.into()), log);
            let replicas = [replica(1, logs[0]), replica(2, logs[1]), replica(3, logs[2])];
            assert_eq!(Choice::among(&replicas), expected, "{logs:?}");
        }
    }
}
