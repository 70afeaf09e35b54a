//! Decides which commit indexes belong to the instant of a restore point.
//!
//! ```text
//! Freeze ──> last response ── the instant ──> first Thaw ──> responses, with the terms of all replicas
//! ```
//!
//! A leader reports its commit index only if that was the same at `Freeze` and at `Thaw`, and so at the
//! instant. Only a leader of a later term can have committed more. Its voters would have had that term before
//! the instant, so a majority without a later term after the instant rules it out. No clock is involved.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::NodeId;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;

use crate::pack::{PartitionKey, Position};

/// What a node knows after a freeze.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Thawed {
    /// The coordinator must clear these if it had no response to `Freeze` when it sent the first `Thaw`.
    pub reports: Vec<Report>,
    /// The terms of all replicas that are in service.
    pub terms: Vec<(ReplicaId, u64)>,
}

/// A confirmed leader whose commit index has not moved during the freeze.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    pub key: PartitionKey,
    pub leader: ReplicaId,
    /// Its epoch is the leader's term.
    pub position: Position,
    pub voters: Vec<ReplicaId>,
    /// The voters of the old configuration, during joint consensus.
    pub outgoing: Vec<ReplicaId>,
}

/// The partitions whose position at the instant is proven, each with the node that can upload it.
///
/// `is_assigned` returns whether the metadata of the instant has a replica. Others do not count: an unclean
/// election replaces a majority without its votes, and that majority may still run.
pub fn decide(
    responses: &BTreeMap<NodeId, Thawed>,
    is_assigned: &dyn Fn(PartitionKey, ReplicaId) -> bool,
) -> BTreeMap<PartitionKey, (NodeId, Position)> {
    let terms: HashMap<_, _> = responses.values().flat_map(|it| &it.terms).copied().collect();
    let mut cut = BTreeMap::new();
    for (node, thawed) in responses {
        for Report { key, leader, position, voters, outgoing } in &thawed.reports {
            let confirms = |voter: ReplicaId| {
                is_assigned(*key, voter)
                    && terms.get(&voter).is_some_and(|term| *term <= position.epoch.0 as u64)
            };
            let has_majority = |voters: &[ReplicaId]| {
                2 * voters.iter().filter(|voter| confirms(**voter)).count() > voters.len()
            };
            let is_proven = is_assigned(*key, *leader)
                && has_majority(voters)
                && (outgoing.is_empty() || has_majority(outgoing));
            if is_proven || planted(Bug::CutFromDeposedLeader) {
                cut.insert(*key, (*node, *position));
            }
        }
    }
    cut
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::LeaderEpoch;

    use super::*;

    /// Replica 1 leads the voters 1 to 3 in term 5.
    fn is_proven(outgoing: &[u64], terms: &[(u64, u64)], replaced: &[u64]) -> bool {
        let report = Report {
            key: PartitionKey::METADATA,
            leader: ReplicaId(1),
            position: Position { epoch: LeaderEpoch(5), ..Position::default() },
            voters: (1..=3).map(ReplicaId).collect(),
            outgoing: outgoing.iter().copied().map(ReplicaId).collect(),
        };
        let terms = terms.iter().map(|(id, term)| (ReplicaId(*id), *term)).collect();
        let responses = BTreeMap::from([(NodeId(1), Thawed { reports: vec![report], terms })]);
        !decide(&responses, &|_, replica| !replaced.contains(&replica.0)).is_empty()
    }

    #[test]
    fn report_needs_a_majority_of_voters_without_a_later_term() {
        assert!(is_proven(&[], &[(1, 5), (2, 4), (3, 6)], &[]));
        assert!(!is_proven(&[], &[(1, 5), (3, 6)], &[]));
        assert!(!is_proven(&[], &[(1, 5), (4, 5)], &[]), "a learner does not count");
    }

    #[test]
    fn joint_consensus_needs_both_majorities() {
        assert!(is_proven(&[1, 4, 5], &[(1, 5), (2, 5), (4, 5)], &[]));
        assert!(!is_proven(&[1, 4, 5], &[(1, 5), (2, 5), (3, 5)], &[]));
        assert!(!is_proven(&[1, 4, 5], &[(1, 5), (4, 5), (5, 5)], &[]));
    }

    #[test]
    fn replaced_replicas_do_not_count() {
        let terms = [(1, 5), (2, 5), (3, 5)];
        assert!(is_proven(&[], &terms, &[3]));
        assert!(!is_proven(&[], &terms, &[2, 3]));
        assert!(!is_proven(&[], &terms, &[1]));
    }
}
