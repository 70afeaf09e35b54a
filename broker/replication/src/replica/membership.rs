//! Moves a group's membership to the one that the cluster wants, one safe step at a time. Pure: the
//! leader proposes what [`next_change`] returns.

use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::state::Membership;

/// The role that a replica is to have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberRole {
    /// Counts for the quorum.
    Voter,
    /// Copies the log.
    Learner,
    /// Takes no part.
    Removed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    /// Several roles change at once. Raft uses joint consensus if necessary.
    Roles(Vec<(ReplicaId, MemberRole)>),
    /// Leave the joint configuration that an earlier leader left behind.
    LeaveJoint,
    /// Transfer leadership to this voter, because the leader is to be removed. It cannot remove itself:
    /// then perhaps no remaining voter would know that the removal is committed.
    Transfer(ReplicaId),
}

/// Returns the next step from `current` to the voters `target` and the learners `observers`, or `None` if
/// there is nothing to do now. `own` is the leader. If it must leave, only one of the `transferees` takes
/// over.
///
/// New replicas start as learners, so that the quorum never includes an empty one. Once every
/// learner has reached `caught_up`, a single joint step promotes them all and removes the replicas
/// that must leave. No replica leaves before a majority of the target has caught up, because the
/// group could not commit without it.
///
/// If no learner is promoted, a leader that must leave lets its successor remove the others. The successor
/// may turn out to be damaged, and its replacement needs them.
pub(super) fn next_change(
    own: ReplicaId,
    current: &Membership,
    target: &[ReplicaId],
    observers: &[ReplicaId],
    transferees: &[ReplicaId],
    matched: &[(ReplicaId, LogIndex)],
    caught_up: LogIndex,
) -> Option<MembershipChange> {
    assert!(!target.is_empty(), "a group keeps at least one replica");
    if !current.outgoing.is_empty() {
        return (!current.auto_leave).then_some(MembershipChange::LeaveJoint);
    }
    let is_member = |id| current.voters.contains(id) || current.learners.contains(id);
    let wanted = target.iter().chain(observers);
    let new: Vec<_> = wanted.filter(|id| !is_member(id)).collect();
    if !new.is_empty() {
        let learners = new.into_iter().map(|id| (*id, MemberRole::Learner)).collect();
        return Some(MembershipChange::Roles(learners));
    }
    let has_caught_up =
        |id: &ReplicaId| matched.iter().any(|(other, index)| other == id && *index >= caught_up);
    let learners = target.iter().filter(|id| current.learners.contains(id));
    let promoted: Vec<_> = learners.copied().collect();
    if !promoted.iter().all(has_caught_up) {
        return None;
    }
    let leaving = current.voters.iter().chain(&current.learners);
    let leaving = leaving.filter(|id| !target.contains(id) && **id != own);
    let leaving = leaving.filter_map(|id| match observers.contains(id) {
        true if current.learners.contains(id) => None,
        true => Some((*id, MemberRole::Learner)),
        false => Some((*id, MemberRole::Removed)),
    });
    let leaving: Vec<_> = leaving.collect();
    let ready = target.iter().filter(|id| **id == own || has_caught_up(id)).count();
    if !leaving.is_empty() && 2 * ready <= target.len() {
        return None;
    }
    if promoted.is_empty() && !target.contains(&own) {
        let voters =
            current.voters.iter().filter(|id| target.contains(id) && transferees.contains(id));
        return voters.copied().find(has_caught_up).map(MembershipChange::Transfer);
    }
    let promotions = promoted.iter().map(|id| (*id, MemberRole::Voter));
    let changes: Vec<_> = promotions.chain(leaving).collect();
    (!changes.is_empty()).then_some(MembershipChange::Roles(changes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(raw: &[u64]) -> Vec<ReplicaId> {
        raw.iter().copied().map(ReplicaId).collect()
    }

    fn check(voters: &[u64], learners: &[u64], target: &[u64], behind: &[u64]) -> String {
        let current =
            Membership { voters: ids(voters), learners: ids(learners), ..Membership::default() };
        let members = voters.iter().chain(learners);
        let matched: Vec<_> = members
            .map(|id| (ReplicaId(*id), LogIndex(if behind.contains(id) { 1 } else { 9 })))
            .collect();
        let own = ReplicaId(voters[0]);
        match next_change(own, &current, &ids(target), &[], &ids(target), &matched, LogIndex(5)) {
            Some(MembershipChange::Transfer(transferee)) => format!("to {transferee}"),
            None => "wait".to_owned(),
            Some(MembershipChange::LeaveJoint) => "leave".to_owned(),
            Some(MembershipChange::Roles(changes)) => {
                let words = changes.iter().map(|(id, role)| match role {
                    MemberRole::Voter => format!("+{id}"),
                    MemberRole::Learner => format!("~{id}"),
                    MemberRole::Removed => format!("-{id}"),
                });
                words.collect::<Vec<_>>().join(" ")
            }
        }
    }

    #[test]
    fn steps() {
        assert_eq!(check(&[1], &[], &[1], &[]), "wait");
        assert_eq!(check(&[1], &[], &[1, 2, 3], &[]), "~2 ~3");
        assert_eq!(check(&[1], &[2, 3], &[1, 2, 3], &[3]), "wait");
        assert_eq!(check(&[1], &[2, 3], &[1, 2, 3], &[]), "+2 +3");
        assert_eq!(check(&[1, 2, 3], &[], &[1, 2, 4], &[]), "~4");
        assert_eq!(check(&[1, 2, 3], &[], &[1, 2], &[2]), "wait");
        assert_eq!(check(&[1, 2, 3], &[4], &[1, 2, 4], &[]), "+4 -3");
        assert_eq!(check(&[1, 2, 3], &[4], &[1, 2, 4], &[2]), "+4 -3");
        assert_eq!(check(&[1, 2, 3], &[], &[1, 2], &[]), "-3");
        assert_eq!(check(&[1, 2, 3], &[4], &[1, 2, 3], &[4]), "-4");
        assert_eq!(check(&[1, 2, 3], &[4], &[4, 2], &[]), "+4 -3");
        assert_eq!(check(&[1, 2, 4], &[], &[4, 2], &[2]), "to 4");
        assert_eq!(check(&[1, 2], &[], &[2], &[2]), "wait");
    }

    #[test]
    fn leaving_leader_lets_its_successor_remove_the_others() {
        assert_eq!(check(&[1, 2, 3], &[], &[2], &[]), "to 2");
        assert_eq!(check(&[2, 1, 3], &[], &[2], &[]), "-1 -3");
    }

    #[test]
    fn leaving_leader_waits_for_a_transferee() {
        let current = Membership { voters: ids(&[1, 2, 3]), ..Membership::default() };
        let matched = [(ReplicaId(2), LogIndex(9)), (ReplicaId(3), LogIndex(9))];
        let next = |transferees: &[u64]| {
            let (target, transferees) = (ids(&[2, 3]), ids(transferees));
            next_change(ReplicaId(1), &current, &target, &[], &transferees, &matched, LogIndex(5))
        };
        assert_eq!(next(&[]), None);
        assert_eq!(next(&[3]), Some(MembershipChange::Transfer(ReplicaId(3))));
    }

    #[test]
    fn observers_stay_learners() {
        let next = |voters: &[u64], learners: &[u64], target: &[u64], observers: &[u64]| {
            let (voters, learners) = (ids(voters), ids(learners));
            let current = Membership { voters, learners, ..Membership::default() };
            let matched = [(ReplicaId(2), LogIndex(9)), (ReplicaId(3), LogIndex(9))];
            let (target, observers) = (ids(target), ids(observers));
            next_change(ReplicaId(1), &current, &target, &observers, &target, &matched, LogIndex(5))
        };
        let roles = |roles: &[(u64, MemberRole)]| {
            let roles = roles.iter().map(|(id, role)| (ReplicaId(*id), *role));
            Some(MembershipChange::Roles(roles.collect()))
        };
        assert_eq!(next(&[1], &[], &[1], &[2]), roles(&[(2, MemberRole::Learner)]));
        assert_eq!(next(&[1], &[2], &[1], &[2]), None);
        assert_eq!(
            next(&[1], &[2, 3], &[1, 2, 3], &[]),
            roles(&[(2, MemberRole::Voter), (3, MemberRole::Voter)])
        );
        assert_eq!(next(&[1, 2], &[], &[1], &[2]), roles(&[(2, MemberRole::Learner)]));
    }

    #[test]
    fn a_joint_configuration_is_left_first() {
        let joint =
            Membership { voters: ids(&[1, 2]), outgoing: ids(&[1, 3]), ..Membership::default() };
        let step = next_change(ReplicaId(1), &joint, &ids(&[1, 2, 4]), &[], &[], &[], LogIndex(0));
        assert_eq!(step, Some(MembershipChange::LeaveJoint));
        let auto = Membership { auto_leave: true, ..joint };
        assert_eq!(
            next_change(ReplicaId(1), &auto, &ids(&[1, 2, 4]), &[], &[], &[], LogIndex(0)),
            None
        );
    }
}
