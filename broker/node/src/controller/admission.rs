//! Admits nodes to the cluster.
//!
//! A node with an empty directory replaces the member with its id, whose directory is rejected from then on.
//! But the directory may be empty only because a volume was not mounted.
//!
//! **Invariant:** a member is replaced only if all its partitions can continue without it. Until then, the
//! node waits, and the member can return with its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vltava_metadata::decide::{self, ControlError};
use vltava_metadata::image::PartitionImage;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::{NodeId, PartitionIndex};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::Controller;
use super::repair::VerifyReplica;
use crate::partition::damage::Verification;
use crate::partitions::Partitions;
use crate::peer_request;
use crate::peers::identity::NodeIdentity;
use crate::peers::request::PeerError;

/// How long a node must be gone before another machine may take its id: longer than a restart takes.
const KEEPS_ID: Duration = Duration::from_mins(1);
/// How long a node counts as waiting after a rejection. It asks again every second, unless a member hangs.
const WAITS_MAX: Duration = Duration::from_mins(1);

peer_request!(67, LeadsAlone -> bool, Duration::from_secs(3));

/// Asks whether a replica leads as the only voter of its group. It needs cluster version 7.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LeadsAlone {
    pub replica: ReplicaId,
}

impl LeadsAlone {
    /// The response of the node that has these `partitions`.
    pub fn respond(self, partitions: &Partitions) -> bool {
        partitions.by_replica(self.replica).is_some_and(|it| it.leads_alone())
    }
}

/// The last rejection of each node because of its empty directory.
#[derive(Debug, Default)]
pub(super) struct WaitingNodes(Mutex<BTreeMap<NodeId, Rejection>>);

#[derive(Debug)]
struct Rejection {
    at: Instant,
    complete_partners: BTreeSet<ReplicaId>,
}

/// What is known about the [partners](partner_of) of a node's replicas.
#[derive(Debug, Default)]
struct Partners {
    /// They vote, and their records are verified. A learner may have only a part of the log, and a replica
    /// whose vote is suspended may have lost its end.
    complete: BTreeSet<ReplicaId>,
    /// Their nodes respond, but have no verdict yet.
    pending: BTreeSet<ReplicaId>,
    /// They are complete and lead as the only voters, so lost metadata has removed the node's replica. No
    /// recovery would end the node's wait for them, because their partitions have leaders.
    alone: BTreeSet<ReplicaId>,
}

impl Partners {
    fn add(&mut self, replica: ReplicaId, verdict: Verification, was_complete: bool) {
        let set = match verdict {
            Verification::Damaged => return,
            Verification::Unknown if !was_complete => &mut self.pending,
            Verification::Unknown | Verification::Intact => &mut self.complete,
        };
        set.insert(replica);
    }
}

impl Controller {
    /// Admits a node to the cluster, and returns all replicas of the metadata, including that of the node.
    /// A node that `has_lost` its replica gets a new one.
    pub async fn admit(
        &self,
        joining: &NodeIdentity,
        address: &str,
        has_lost: bool,
        newest: ClusterVersion,
    ) -> Result<Vec<MetadataReplica>, ControlError> {
        let node = joining.node_id();
        let directory_id = joining.directory_id.as_str();
        let is_another =
            |it: &MetadataReplica| it.directory_id != directory_id || !joining.has_key(&it.key);
        let replaces = |image: &MetadataImage| {
            image.controllers.directory_id(node).is_some_and(|known| known != directory_id)
        };
        let partners =
            if replaces(&self.image()) { self.partners(node).await } else { Partners::default() };
        let decide = |image: &MetadataImage| {
            if let Err(rejection) = decide::version::check_joining(image, node, newest) {
                return vec![Err(rejection.into())];
            }
            let mut members = image.controllers.members.iter();
            if let Some(known) = members.find(|it| it.node == node.0 && is_another(it)) {
                let had = known.address.clone();
                if self.peers.is_alive(node) {
                    return vec![Err(ControlError::IdTaken(node, had))];
                }
                // At the same address, it is the same node with another disk.
                if had != address && self.peers.gone_for(node) < KEEPS_ID {
                    return vec![Err(ControlError::IdKept(node, had))];
                }
            }
            if replaces(image)
                && let Some(error) = self.disk_needed(image, node, &partners)
            {
                return vec![Err(error)];
            }
            vec![decide::admit(image, node, directory_id, address, has_lost)]
        };
        let members = self.change(decide).await?;
        let members = members.into_iter().next().expect("one decision has one result");
        if let Err(
            reason @ (ControlError::DiskNeeded { .. } | ControlError::PartnersUnverified { .. }),
        ) = &members
        {
            if !self.waits_with_empty_directory(node) {
                tracing::warn!(%node, %reason, "a node with an empty data directory cannot join yet");
            }
            let rejection = Rejection { at: Instant::now(), complete_partners: partners.complete };
            self.waiting_nodes.0.lock().insert(node, rejection);
        }
        members
    }

    /// Whether this node has recently rejected another one because of its empty directory, and has not heard
    /// from it as a member since.
    pub(super) fn waits_with_empty_directory(&self, node: NodeId) -> bool {
        let rejected_for = self.waiting_nodes.0.lock().get(&node).map(|it| it.at.elapsed());
        rejected_for.is_some_and(|it| it < WAITS_MAX.min(self.peers.gone_for(node)))
    }

    /// The reason to keep the directory that `node` has in the metadata, if a partition may need it.
    fn disk_needed(
        &self,
        image: &MetadataImage,
        node: NodeId,
        partners: &Partners,
    ) -> Option<ControlError> {
        let expected = &partners.complete | &partners.pending;
        if let Some((first, count)) = self.needing_disk(image, node, &expected, &partners.alone) {
            return Some(ControlError::DiskNeeded {
                node,
                first,
                count,
                member: self.peers.own_id(),
            });
        }
        let (first, count) = self.needing_disk(image, node, &partners.complete, &partners.alone)?;
        Some(ControlError::PartnersUnverified { node, first, count })
    }

    /// The first of the partitions that [may need](may_need) the directory of `node`, and their number.
    fn needing_disk(
        &self,
        image: &MetadataImage,
        node: NodeId,
        complete_partners: &BTreeSet<ReplicaId>,
        alone: &BTreeSet<ReplicaId>,
    ) -> Option<(String, usize)> {
        let continuing = complete_partners & alone;
        let mut needing = Vec::new();
        for topic in image.topics() {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let leader = self.peers.leaders.get(topic.id, PartitionIndex(index));
                let leader = leader.map(|it| it.node).filter(|it| self.peers.is_alive(*it));
                let continues =
                    partner_of(partition, node).is_some_and(|(it, _)| continuing.contains(&it));
                if !continues && may_need(image, partition, node, leader, complete_partners) {
                    needing.push((&topic.name, index));
                }
            }
        }
        let (topic, index) = needing.first()?;
        Some((format!("{topic}-{index}"), needing.len()))
    }

    /// The first call starts the verifications. Together they may take longer than a verdict is valid, so a
    /// partner stays complete while the node waits, unless its own node stops or finds damage.
    async fn partners(&self, node: NodeId) -> Partners {
        let mut verified = BTreeSet::new();
        if self.waits_with_empty_directory(node)
            && let Some(rejection) = self.waiting_nodes.0.lock().get(&node)
        {
            verified.clone_from(&rejection.complete_partners);
        }
        let partners = self.ask_partners(node, &verified, &verified).await;
        if verified.is_empty() || self.disk_needed(&self.image(), node, &partners).is_some() {
            return partners;
        }
        // A request may start another verification, so it is repeated only just before the admission.
        self.ask_partners(node, &partners.complete, &BTreeSet::new()).await
    }

    /// Requests the verdicts of all partners except the `skipped` ones.
    async fn ask_partners(
        &self,
        node: NodeId,
        verified: &BTreeSet<ReplicaId>,
        skipped: &BTreeSet<ReplicaId>,
    ) -> Partners {
        let image = self.image();
        let partitions = image.topics().flat_map(|topic| topic.partitions.iter());
        let pairs: Vec<_> =
            partitions.filter_map(|it| it.replica_on(node).zip(partner_of(it, node))).collect();
        let mut partners = Partners::default();
        let mut silent = BTreeSet::new();
        // These nodes are not asked again who leads alone, but their verifications still count.
        let mut late = BTreeSet::new();
        for (replaced, (replica, host)) in pairs {
            let is_own = host == self.peers.own_id();
            if !is_own && (!self.peers.is_alive(host) || silent.contains(&host)) {
                continue;
            }
            let verdict = if skipped.contains(&replica) {
                Verification::Unknown
            } else if is_own {
                self.partitions.by_replica(replica).map_or(Verification::Unknown, |it| it.verdict())
            } else if let Ok(verdict) = self.peers.ask(host, &VerifyReplica { replica }).await {
                verdict
            } else {
                silent.insert(host);
                continue;
            };
            partners.add(replica, verdict, verified.contains(&replica));
            if partners.complete.contains(&replica)
                && image.may_have_continued_alone(replaced, replica)
                && !late.contains(&host)
            {
                match self.leads_alone(&image, replica, host).await {
                    Ok(true) => _ = partners.alone.insert(replica),
                    Ok(false) => {}
                    Err(_) => _ = late.insert(host),
                }
            }
        }
        partners
    }

    /// Whether a replica is known to lead as the only voter. Before cluster version 7, only its own node
    /// knows that.
    async fn leads_alone(
        &self,
        image: &MetadataImage,
        replica: ReplicaId,
        host: NodeId,
    ) -> Result<bool, PeerError> {
        let request = LeadsAlone { replica };
        if host == self.peers.own_id() {
            Ok(request.respond(&self.partitions))
        } else if image.version >= ClusterVersion::V7 {
            self.peers.ask(host, &request).await
        } else {
            Ok(false)
        }
    }
}

/// Whether the replica on `node` may have acknowledged records that no other one has. A live `leader` has all
/// of them. A partner must be complete even if it leads, which it does until it notices that it is alone.
fn may_need(
    image: &MetadataImage,
    partition: &PartitionImage,
    node: NodeId,
    leader: Option<NodeId>,
    complete_partners: &BTreeSet<ReplicaId>,
) -> bool {
    if planted(Bug::EmptyDirectoryAdmitted) {
        return false;
    }
    let Some(replica) = partition.replica_on(node) else { return false };
    let is_led = leader.is_some_and(|it| it != node && partition.replica_on(it).is_some());
    let has_other_copy = partner_of(partition, node).map_or(is_led, |(partner, _)| {
        complete_partners.contains(&partner) && !image.may_have_continued_alone(replica, partner)
    });
    !has_other_copy
}

/// The other one of exactly two replicas. It cannot lead alone, but has all records if it votes.
fn partner_of(partition: &PartitionImage, node: NodeId) -> Option<(ReplicaId, NodeId)> {
    match partition.replicas[..] {
        [first, second] if !partition.is_moving() && first.1 == node => Some(second),
        [first, second] if !partition.is_moving() && second.1 == node => Some(first),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partner_stays_complete_unless_damage_is_found() {
        for (verdict, was_complete, expected) in [
            (Verification::Intact, false, (1, 0)),
            (Verification::Unknown, false, (0, 1)),
            (Verification::Unknown, true, (1, 0)),
            (Verification::Damaged, true, (0, 0)),
        ] {
            let mut partners = Partners::default();
            partners.add(ReplicaId(2), verdict, was_complete);
            assert_eq!((partners.complete.len(), partners.pending.len()), expected, "{verdict:?}");
        }
    }

    #[test]
    fn disk_is_needed_unless_another_replica_has_all_acknowledged_records() {
        let on = |nodes: &[u8]| {
            let replica = |id: &u8| (ReplicaId((*id).into()), NodeId((*id).into()));
            PartitionImage::new(nodes.iter().map(replica).collect())
        };
        let growing = PartitionImage { adding: vec![ReplicaId(2)], ..on(&[1, 2]) };
        for (partition, leader, is_second_complete, expected) in [
            (on(&[1]), None, false, true),
            (on(&[1]), Some(2), false, true),
            (on(&[2]), None, false, false),
            (on(&[1, 2]), None, true, false),
            (on(&[2, 1]), None, true, false),
            (on(&[1, 2]), None, false, true),
            (on(&[1, 2]), Some(2), false, true),
            (growing.clone(), None, true, true),
            (growing, Some(2), false, false),
            (on(&[1, 2, 3]), Some(2), false, false),
            (on(&[1, 2, 3]), Some(1), true, true),
            (on(&[1, 2, 3]), None, true, true),
        ] {
            let complete = is_second_complete.then_some(ReplicaId(2)).into_iter().collect();
            let image = MetadataImage::default();
            let is_needed = may_need(&image, &partition, NodeId(1), leader.map(NodeId), &complete);
            assert_eq!(is_needed, expected, "{partition:?}, led by {leader:?}");
        }
    }

    #[test]
    fn disk_is_needed_if_lost_metadata_may_have_replaced_the_partner() {
        let pair = PartitionImage::new(vec![(ReplicaId(1), NodeId(1)), (ReplicaId(2), NodeId(2))]);
        let mut image = MetadataImage::default();
        image.reach(vltava_storage::log::next_after_loss(image.applied));
        assert!(may_need(&image, &pair, NodeId(1), None, &BTreeSet::from([ReplicaId(2)])));
    }
}
