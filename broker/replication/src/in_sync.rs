//! Computes the in-sync replicas (ISR) of a partition, as seen by its leader.
//!
//! A replica is in sync while it is a voter, its node is alive, and it keeps up: it receives everything
//! that is committed within a time limit. A replica that is always slightly behind keeps up, one that
//! makes no progress does not. Raft commits by majority and does not need the ISR; clients, tools and
//! `min.insync.replicas` do.
//!
//! The ISR does not grow during a membership change, because elections may still need the former voters.
//! New voters only take the places of replicas that leave it, so that a move does not shrink it.

use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};

use crate::leaders::Leader;
use crate::replica::raft_node::RaftNode;

/// Ticks of 100 ms within which a replica must receive what was committed. Kafka's
/// `replica.lag.time.max.ms` is 30 s, but there the high watermark waits for the lagging replica.
pub const PATIENCE_TICKS: u32 = 50;

/// The ISR of one partition, in one epoch of its leader.
#[derive(Debug, Default)]
pub struct InSync {
    /// The epoch of the leader.
    pub epoch: LeaderEpoch,
    pub version: u32,
    /// The nodes in sync, in the order of the assignment.
    pub nodes: Vec<NodeId>,
    log_start_offset: Offset,
    /// The replicas of `nodes`. A node whose disk was replaced has a new replica.
    replicas: Vec<ReplicaId>,
    /// Those of `replicas` that have reached the commit index in this epoch.
    caught_up: Vec<ReplicaId>,
    lag_ticks_max: u32,
    /// The commit index at the last tick.
    committed: LogIndex,
    behind: Vec<Behind>,
}

/// What a leader knows about its group at a tick.
#[derive(Debug)]
pub struct RaftProgress {
    voters: Vec<ReplicaId>,
    matched: Vec<(ReplicaId, LogIndex)>,
    committed: LogIndex,
    is_membership_settled: bool,
}

impl RaftProgress {
    /// Reads the progress from a leader.
    pub fn of(leader: &RaftNode) -> Self {
        Self {
            voters: leader.membership().voters.clone(),
            matched: leader.matched(),
            committed: leader.log().committed(),
            is_membership_settled: leader.is_membership_settled(),
        }
    }
}

/// A replica that lacks entries that were already committed at the previous tick.
#[derive(Clone, Copy, Debug)]
struct Behind {
    replica: ReplicaId,
    /// The index that it must reach in time: the commit index when it fell behind.
    wanted: LogIndex,
    ticks: u32,
}

impl InSync {
    /// Starts with all voters whose nodes are alive. A replica that stays in sync has everything that was
    /// committed twice `lag_ticks_max` ago.
    pub fn new(
        epoch: LeaderEpoch,
        lag_ticks_max: u32,
        assignment: &[(ReplicaId, NodeId)],
        voters: &[ReplicaId],
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Self {
        let is_in_sync =
            |(replica, node): &&(ReplicaId, NodeId)| voters.contains(replica) && is_alive(*node);
        let (replicas, nodes) = assignment.iter().filter(is_in_sync).copied().unzip();
        Self { epoch, nodes, replicas, lag_ticks_max, ..Self::default() }
    }

    /// Returns the leader's announcement to all nodes.
    pub fn announcement(&self, topic: TopicId, partition: PartitionIndex, node: NodeId) -> Leader {
        let Self { epoch, version, log_start_offset, .. } = *self;
        let in_sync = self.nodes.as_slice().into();
        Leader { topic, partition, epoch, version, node, in_sync, log_start_offset }
    }

    /// Sets the log start offset of the next announcement.
    pub fn set_log_start(&mut self, offset: Offset) {
        self.log_start_offset = offset;
        self.version += 1;
    }

    /// The replicas in sync.
    pub fn replicas(&self) -> &[ReplicaId] {
        &self.replicas
    }

    /// The replicas in sync, without those that are only assumed to be, because the leader is new.
    pub fn caught_up(&self) -> &[ReplicaId] {
        &self.caught_up
    }

    /// Updates the set, once per tick. Returns whether it has changed.
    pub fn tick(
        &mut self,
        assignment: &[(ReplicaId, NodeId)],
        progress: &RaftProgress,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> bool {
        let RaftProgress { voters, matched, .. } = progress;
        let behind: Vec<_> =
            assignment.iter().filter_map(|(replica, _)| self.behind(*replica, matched)).collect();
        let keeps_up = |replica: ReplicaId| match behind.iter().find(|it| it.replica == replica) {
            None => true,
            Some(_) if planted(Bug::InSyncTooLarge) => true,
            Some(it) => self.replicas.contains(&replica) && it.ticks <= self.lag_ticks_max,
        };
        let is_in_sync = |(replica, node): &&(ReplicaId, NodeId)| {
            voters.contains(replica) && is_alive(*node) && keeps_up(*replica)
        };
        let mut members: Vec<_> = assignment.iter().filter(is_in_sync).copied().collect();
        while !progress.is_membership_settled
            && members.len() > self.replicas.len()
            && let Some(new) = members.iter().rposition(|(id, _)| !self.replicas.contains(id))
        {
            members.remove(new);
        }
        let (replicas, nodes): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        self.caught_up.retain(|replica| replicas.contains(replica));
        // At the first tick there is no commit index to compare with.
        for replica in replicas.iter().filter(|_| self.committed > LogIndex(0)) {
            let is_behind = behind.iter().any(|it| it.replica == *replica);
            if !is_behind && !self.caught_up.contains(replica) {
                self.caught_up.push(*replica);
            }
        }
        self.committed = progress.committed;
        self.behind = behind;
        let has_changed = nodes != self.nodes;
        self.replicas = replicas;
        if has_changed {
            self.nodes = nodes;
            self.version += 1;
        }
        has_changed
    }

    /// Returns how far a replica is behind, or `None` if it is not.
    fn behind(&self, replica: ReplicaId, matched: &[(ReplicaId, LogIndex)]) -> Option<Behind> {
        let known = matched.iter().find(|(it, _)| *it == replica);
        let has = known.map_or(LogIndex(0), |(_, index)| *index);
        if has >= self.committed && known.is_some() {
            return None;
        }
        let before = self.behind.iter().find(|it| it.replica == replica);
        Some(match before {
            Some(before) if has < before.wanted => {
                Behind { ticks: before.ticks.saturating_add(1), ..*before }
            }
            _ => Behind { replica, wanted: self.committed, ticks: 1 },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The progress of a settled group whose voters are all in `matched`.
    fn progress(matched: &[(ReplicaId, LogIndex)], committed: u64) -> RaftProgress {
        RaftProgress {
            voters: matched.iter().map(|(replica, _)| *replica).collect(),
            matched: matched.to_vec(),
            committed: LogIndex(committed),
            is_membership_settled: true,
        }
    }

    #[test]
    fn isr_keeps_its_size_during_a_move() {
        let assignment = [1_u8, 2, 3, 4].map(|id| (ReplicaId(id.into()), NodeId(id.into())));
        let voters = [ReplicaId(3), ReplicaId(4)];
        let mut in_sync = InSync::new(LeaderEpoch(2), 50, &assignment, &voters, |_| true);
        let matched = [1, 2, 4].map(|id| (ReplicaId(id), LogIndex(9)));
        let moving = RaftProgress { is_membership_settled: false, ..progress(&matched, 9) };
        in_sync.tick(&assignment, &moving, |_| true);
        assert_eq!(in_sync.nodes, [NodeId(1), NodeId(4)]);
    }

    #[test]
    fn lagging_or_absent_replica_leaves_the_isr() {
        let assignment = [(ReplicaId(1), NodeId(1)), (ReplicaId(2), NodeId(2))];
        let voters = [ReplicaId(1), ReplicaId(2)];
        let matched = |second| [(ReplicaId(1), LogIndex(9)), (ReplicaId(2), LogIndex(second))];
        let mut in_sync = InSync::new(LeaderEpoch(2), 50, &assignment, &voters, |_| true);
        assert!(!in_sync.tick(&assignment, &progress(&matched(5), 9), |_| true));
        for _ in 0..50 {
            assert!(!in_sync.tick(&assignment, &progress(&matched(5), 9), |_| true));
        }
        assert!(in_sync.tick(&assignment, &progress(&matched(5), 9), |_| true));
        assert_eq!((&in_sync.nodes[..], in_sync.version), (&[NodeId(1)][..], 1));
        assert!(
            !in_sync.tick(&assignment, &progress(&matched(8), 9), |_| true),
            "nearly is not enough"
        );
        assert!(in_sync.tick(&assignment, &progress(&matched(9), 9), |_| true));
        assert!(in_sync.tick(&assignment, &progress(&matched(9), 9), |node| node == NodeId(1)));
        assert!(in_sync.tick(&assignment, &progress(&matched(9), 9), |_| true));
        let replaced = [(ReplicaId(1), NodeId(1)), (ReplicaId(3), NodeId(2))];
        assert!(in_sync.tick(&replaced, &progress(&matched(9), 9), |_| true), "an empty disk");
    }

    #[test]
    fn new_leader_counts_a_replica_as_caught_up_once_it_has_the_log() {
        let assignment = [(ReplicaId(1), NodeId(1)), (ReplicaId(2), NodeId(2))];
        let voters = [ReplicaId(1), ReplicaId(2)];
        let mut in_sync = InSync::new(LeaderEpoch(2), 50, &assignment, &voters, |_| true);
        for (has, committed, is_alive, expected) in [
            (5, 9, true, false),
            (8, 9, true, false),
            (9, 12, true, true),
            (10, 14, true, true),
            (14, 14, false, false),
        ] {
            let matched = [(ReplicaId(1), LogIndex(committed)), (ReplicaId(2), LogIndex(has))];
            in_sync.tick(&assignment, &progress(&matched, committed), |_| is_alive);
            assert_eq!(in_sync.replicas().contains(&ReplicaId(2)), is_alive);
            assert_eq!(in_sync.caught_up().contains(&ReplicaId(2)), expected, "{has}");
        }
    }

    #[test]
    fn replica_with_a_constant_small_lag_stays_in_sync() {
        let assignment = [(ReplicaId(1), NodeId(1)), (ReplicaId(2), NodeId(2))];
        let voters = [ReplicaId(1), ReplicaId(2)];
        let mut in_sync = InSync::new(LeaderEpoch(2), 3, &assignment, &voters, |_| true);
        for committed in 3..100 {
            let matched =
                [(ReplicaId(1), LogIndex(committed)), (ReplicaId(2), LogIndex(committed - 3))];
            assert!(!in_sync.tick(&assignment, &progress(&matched, committed), |_| true));
        }
    }
}
