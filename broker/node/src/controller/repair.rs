//! Repairs the damaged replicas of this node [batch by batch](batches). If that is not possible, or the
//! cluster version is below 6, replaces them by new ones, which their leaders fill.
//!
//! ```text
//! in service with damaged records ──> a follower ──> out of service ──> replaced
//! ```
//!
//! **Invariant:** the files of a replica are deleted only after the replica that will refill it has verified
//! all its records. Being in sync proves nothing: it may be damaged in another place.
//!
//! Each pass decides again from the responses of the other nodes. Nothing is stored.

use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use vltava_base::supervisor::Watchdog;
use vltava_metadata::decide::Damaged;
use vltava_metadata::image::PartitionImage;
use vltava_metadata::{ClusterVersion, MetadataImage, decide};
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;

use self::batches::Attempt;
use super::Controller;
use crate::partition::damage::Verification;
use crate::peer_request;

pub mod batches;

peer_request!(51, VerifyReplica -> Verification, Duration::from_secs(3));

/// Asks for the [verdict](crate::partition::Partition::verdict) on a replica. The sender's replica of that
/// partition, if it still has one, is damaged.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VerifyReplica {
    pub replica: ReplicaId,
}

/// What the node of a damaged replica knows about its partition.
#[derive(Debug)]
struct Situation {
    own: NodeId,
    is_in_service: bool,
    /// The node that leads. Of two replicas, neither can lead alone, but each has all that was acknowledged:
    /// then it is the other one.
    source: Option<NodeId>,
    are_all_in_sync: bool,
    others: Vec<(NodeId, Verification)>,
}

/// The next step for a damaged replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Wait,
    /// To an intact replica, since a damaged leader can fill no other.
    TransferLeadership,
    /// Take it out of service, and replace it.
    Fence,
    Replace,
}

impl Situation {
    fn is_intact(&self, node: NodeId) -> bool {
        self.others.contains(&(node, Verification::Intact))
    }

    /// Whether the replica on `node` has no known damage.
    fn may_fill(&self, node: NodeId) -> bool {
        !self.others.contains(&(node, Verification::Damaged))
    }

    /// `awaits_batches` is whether single batches may still repair the replica.
    fn step(&self, awaits_batches: bool) -> Step {
        // Of several damaged replicas, the one on the lowest node is first, so that a majority stays.
        let stays = |(node, verdict): &(NodeId, Verification)| match verdict {
            Verification::Intact => true,
            Verification::Damaged => *node > self.own,
            Verification::Unknown => false,
        };
        match self.source {
            Some(source) if source == self.own && self.is_in_service => Step::TransferLeadership,
            _ if awaits_batches => Step::Wait,
            Some(source) if self.is_intact(source) && !self.is_in_service => Step::Replace,
            Some(source)
                if self.is_intact(source)
                    && self.are_all_in_sync
                    && self.others.iter().all(stays) =>
            {
                Step::Fence
            }
            _ => Step::Wait,
        }
    }
}

impl Controller {
    /// Takes the next step for each damaged replica of this node.
    pub(super) async fn repair(&self, image: &MetadataImage, watchdog: &Watchdog) {
        self.partitions.note_repairs(&[]);
        let mut replaced = Vec::new();
        let all_damaged = self.partitions.damaged();
        self.batch_repairs.retain(&all_damaged);
        for damaged @ (topic, index, replica) in all_damaged {
            watchdog.note_progress();
            let partition = image.topic_by_id(topic).and_then(|topic| topic.partition(index));
            let Some(partition) = partition.filter(|it| it.node_of(replica).is_some()) else {
                continue;
            };
            let local = self.partitions.by_replica(replica);
            let local = local.filter(|it| !it.leadership().is_offline);
            let situation = self.situation(damaged, partition, local.is_some()).await;
            let awaits_batches = image.version >= ClusterVersion::V6
                && self.repair_batches(replica, partition, &situation);
            match (situation.step(awaits_batches), local) {
                (Step::TransferLeadership, Some(local)) => {
                    local.transfer_leadership(|node| situation.is_intact(node));
                }
                // During a move to a single replica, the other one of two voters could never lead again.
                (Step::Fence, Some(local))
                    if partition.target.len() > 1 || local.voters().len() > 2 =>
                {
                    let Some(damage) = local.damaged_records() else { continue };
                    // A move may have begun during this pass, and would prevent the replacement.
                    let newest = self.image();
                    if newest.topic_by_id(topic).and_then(|it| it.partition(index))
                        != Some(partition)
                    {
                        continue;
                    }
                    local.on_damage(&damage);
                    // At once: of two replicas, neither leads until then, so a move that begins in between
                    // could never end.
                    replaced.push((damaged, partition));
                    self.replace(&std::mem::take(&mut replaced)).await;
                }
                (Step::Replace, _) => replaced.push((damaged, partition)),
                _ => {}
            }
        }
        self.replace(&replaced).await;
    }

    /// Replaces damaged replicas, unless their partitions have changed since they were judged.
    async fn replace(&self, replaced: &[(Damaged, &PartitionImage)]) {
        if replaced.is_empty() {
            return;
        }
        // A move may have removed the source since it was verified.
        let unchanged = |now: &MetadataImage| -> Vec<Damaged> {
            let unchanged = replaced.iter().filter(|((topic, index, _), judged)| {
                now.topic_by_id(*topic).and_then(|topic| topic.partition(*index)) == Some(judged)
            });
            unchanged.map(|(damaged, _)| *damaged).collect()
        };
        // The source may lead because of an unclean election that this node has not applied yet.
        let replace = async {
            let newest = self.newest_image().await?;
            self.partitions.note_repairs(&unchanged(&newest));
            self.change(|now| decide::replace(now, &unchanged(now))).await
        };
        match replace.await {
            Ok(made) if made.is_empty() => {}
            Ok(made) => {
                tracing::warn!(
                    replicas = made.len(),
                    "replacing damaged replicas with new copies from their leaders"
                );
                self.partitions.metrics().replicas_replaced.inc_by(made.len() as u64);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot replace damaged replicas yet");
                self.note_failure("replace damaged replicas");
            }
        }
    }

    /// Starts to transfer the leadership of the metadata if its log is damaged, and so cannot fill the
    /// replica of a new node. Returns whether it has. A damaged successor would only pass it back.
    pub(super) async fn yield_damaged_metadata(&self, image: &MetadataImage) -> bool {
        if self.group_zero.damaged_records().is_none() {
            return false;
        }
        let partition = image.controllers.partition();
        if self.group_zero.is_as_targeted(&partition) {
            return false;
        }
        let damaged = (TopicId::ZERO, PartitionIndex(0), self.group_zero.replica_id());
        let situation = self.situation(damaged, &partition, true).await;
        self.group_zero.transfer_leadership(|node| situation.may_fill(node))
    }

    /// Continues the repair of single batches. Returns whether it may still succeed.
    fn repair_batches(
        &self,
        replica: ReplicaId,
        partition: &PartitionImage,
        situation: &Situation,
    ) -> bool {
        let others: Vec<_> =
            partition.replicas.iter().copied().filter(|(other, _)| *other != replica).collect();
        if others.is_empty() {
            return false;
        }
        let has_source = others.iter().any(|(_, node)| situation.is_intact(*node));
        let partitions = self.partitions.clone();
        let peers = self.peers.clone();
        self.batch_repairs.advance(Attempt { partitions, peers, replica, others }, has_source)
    }

    async fn situation(
        &self,
        (topic, index, _): Damaged,
        partition: &PartitionImage,
        is_in_service: bool,
    ) -> Situation {
        let own = self.peers.own_id();
        let verify = |(replica, node): (ReplicaId, NodeId)| async move {
            let mut verdict = Verification::Unknown;
            if self.peers.is_alive(node) {
                verdict = self.peers.ask(node, &VerifyReplica { replica }).await.unwrap_or(verdict);
            }
            (node, verdict)
        };
        let mut others = partition.replicas.clone();
        others.retain(|(_, node)| *node != own);
        let others = join_all(others.into_iter().map(verify)).await;
        let leader = self.peers.leaders.get(topic, index);
        let source = match others[..] {
            [(other, _)] if partition.target.len() == 2 && !is_in_service => Some(other),
            _ => leader.as_ref().map(|leader| leader.node),
        };
        let are_all_in_sync = leader.is_some_and(|it| it.in_sync.len() == partition.replicas.len());
        Situation { own, is_in_service, source, are_all_in_sync, others }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    const RECORDS: u8 = 3;
    /// This record is in the compacted part, so only a replacement repairs it.
    const COMPACTED: u8 = 0;

    #[derive(Clone, Copy, PartialEq, Debug, Default)]
    enum State {
        #[default]
        Voting,
        Fenced,
        Empty,
    }

    #[derive(Clone, Debug, Default)]
    struct Replica {
        damaged: BTreeSet<u8>,
        /// Whether a read or a scan has found the damage.
        is_known: bool,
        is_scanned: bool,
        /// Whether the last attempt to repair single batches has restored none.
        is_exhausted: bool,
        state: State,
    }

    impl Replica {
        fn votes(&self) -> bool {
            self.state == State::Voting
        }

        fn has(&self, record: u8) -> bool {
            self.state != State::Empty && !self.damaged.contains(&record)
        }

        /// The first request only starts the scan.
        fn verdict(&mut self) -> Verification {
            let was_scanned = self.votes() && std::mem::replace(&mut self.is_scanned, true);
            self.is_known |= was_scanned && !self.damaged.is_empty();
            match (was_scanned, self.is_known) {
                (false, _) => Verification::Unknown,
                (true, true) => Verification::Damaged,
                (true, false) => Verification::Intact,
            }
        }
    }

    /// One attempt of the node `own` to repair single batches.
    fn repair_batches(replicas: &mut [Replica], own: usize) {
        let mut left = replicas[own].damaged.clone();
        left.retain(|record| *record == COMPACTED || !replicas.iter().any(|it| it.has(*record)));
        let replica = &mut replicas[own];
        replica.is_exhausted = left == replica.damaged;
        replica.is_known &= !left.is_empty() || !replica.votes();
        replica.damaged = left;
    }

    /// One pass of the node `own`. The leader's list of in-sync replicas is always outdated.
    fn pass(replicas: &mut [Replica], leader: &mut usize, own: usize, is_finalized: bool) {
        let node = |at: usize| NodeId(at as i32);
        if replicas[own].state == State::Empty && replicas[*leader].damaged.is_empty() {
            replicas[own] = Replica::default();
        }
        // A scan that another node has started ends.
        replicas[own].is_known |= replicas[own].is_scanned && !replicas[own].damaged.is_empty();
        if !replicas[own].is_known {
            return;
        }
        let others = replicas.iter_mut().enumerate().filter(|(at, _)| *at != own);
        let others = others.map(|(at, replica)| (node(at), replica.verdict())).collect();
        let situation = Situation {
            own: node(own),
            is_in_service: replicas[own].votes(),
            source: Some(node(*leader)),
            are_all_in_sync: true,
            others,
        };
        let step = situation.step(is_finalized && !replicas[own].is_exhausted);
        if is_finalized {
            repair_batches(replicas, own);
        }
        match step {
            Step::Wait => {}
            Step::TransferLeadership => {
                let intact = (0..replicas.len()).find(|at| situation.is_intact(node(*at)));
                *leader = intact.unwrap_or(own);
            }
            Step::Fence => replicas[own].state = State::Fenced,
            Step::Replace => replicas[own] = Replica { state: State::Empty, ..Replica::default() },
        }
    }

    #[test]
    fn only_known_damage_excludes_a_successor_of_the_metadata_leader() {
        let others = [2, 3, 4].map(NodeId).into_iter();
        let situation = Situation {
            own: NodeId(1),
            is_in_service: true,
            source: Some(NodeId(1)),
            are_all_in_sync: false,
            others: others
                .zip([Verification::Damaged, Verification::Unknown, Verification::Intact])
                .collect(),
        };
        assert_eq!([2, 3, 4].map(|node| situation.may_fill(NodeId(node))), [false, true, true]);
    }

    #[test]
    fn repair_keeps_a_majority_and_every_intact_record_in_random_histories() {
        let (mut repaired, mut kept) = (0, 0);
        for seed in 0..1000 {
            let is_finalized = seed >= 500;
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut replicas = vec![Replica::default(); random.random_range(2..=5)];
            for replica in &mut replicas {
                replica.damaged = (0..RECORDS).filter(|_| random.random_bool(0.3)).collect();
                replica.is_known = !replica.damaged.is_empty() && random.random_bool(0.5);
            }
            let intact_records = |replicas: &[Replica]| -> Vec<u8> {
                (0..RECORDS).filter(|record| replicas.iter().any(|it| it.has(*record))).collect()
            };
            let before = intact_records(&replicas);
            let mut leader = 0;
            let is_noticed = replicas.iter().any(|it| it.is_known);
            let is_repairable = replicas.iter().any(|it| it.damaged.is_empty())
                || is_finalized && before.len() == usize::from(RECORDS);
            let is_compacted_intact = replicas.iter().all(|it| it.has(COMPACTED));
            for _ in 0..400 {
                let own = random.random_range(0..replicas.len());
                pass(&mut replicas, &mut leader, own, is_finalized);
                assert_eq!(intact_records(&replicas), before, "seed {seed}");
                assert!(replicas.iter().filter(|it| !it.votes()).count() <= 1, "seed {seed}");
                if is_finalized && is_compacted_intact {
                    assert!(
                        replicas.iter().all(Replica::votes),
                        "seed {seed}: needless replacement"
                    );
                }
            }
            assert!(replicas.iter().all(Replica::votes), "seed {seed}");
            if is_noticed {
                let is_repaired = replicas.iter().all(|it| it.damaged.is_empty());
                assert_eq!(is_repaired, is_repairable, "seed {seed}");
                for record in before.iter().filter(|it| is_finalized && **it != COMPACTED) {
                    assert!(replicas.iter().all(|it| it.has(*record)), "seed {seed}");
                }
                *if is_repaired { &mut repaired } else { &mut kept } += 1;
            }
        }
        assert!(repaired > 50 && kept > 50, "{repaired} repaired, {kept} kept");
    }
}
