//! Which replicas of a partition could keep it available without the others.

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::LeaderEpoch;
use vltava_replication::replica::raft_node::RaftNode;
use vltava_storage::ids::ReplicaId;
use vltava_storage::state::Membership;

use super::Partition;

/// What a leader knows about the voters of its group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderProgress {
    pub epoch: LeaderEpoch,
    pub voters: Vec<ReplicaId>,
    /// During joint consensus, the old voters. A majority of them is needed, too.
    pub outgoing: Vec<ReplicaId>,
    /// The leader, and the in-sync replicas that have reached its commit index.
    pub caught_up: Vec<ReplicaId>,
}

impl Partition {
    /// Whether the local replica is in service and not stuck, knows a leader, and is not waiting for records
    /// that it has lost in a power failure.
    pub fn takes_part(&self) -> bool {
        let Some(replica) = self.replica.lock_unless_stuck() else { return false };
        replica.group().and_then(RaftNode::leader).is_some() && !replica.abstains()
    }

    /// `None` unless this node leads, has committed an entry in its epoch, and its replica is not stuck.
    pub fn leader_progress(&self) -> Option<LeaderProgress> {
        let replica = self.replica.lock_unless_stuck()?;
        let (epoch, mut caught_up) = {
            let in_sync = self.in_sync.lock();
            in_sync.as_ref().map(|it| (it.epoch, it.caught_up().to_vec()))?
        };
        // A leader without followers gets no ticks.
        if !caught_up.contains(&self.identity.replica) {
            caught_up.push(self.identity.replica);
        }
        let Membership { voters, outgoing, .. } = replica.membership();
        Some(LeaderProgress { epoch, voters, outgoing, caught_up })
    }
}
