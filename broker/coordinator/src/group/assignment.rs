//! The target and current assignment of a member of a modern group, and the reconciliation between them.
//!
//! A consumer reconciles at its own pace (KIP-848, `CurrentAssignmentBuilder`). First it revokes partitions,
//! in its old epoch. When its heartbeats no longer list them, it moves to the epoch of the target assignment
//! and gets the partitions that are free. It gets the others when their owners have revoked them.
//!
//! ```text
//! Stable ──new target──▶ UnrevokedPartitions ──revoked───▶ UnreleasedPartitions ──all free──▶ Stable
//! ```

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::TopicId;

use crate::group::ids::TopicIdPartition;

/// A set of partitions.
pub type Assignment = BTreeSet<TopicIdPartition>;

/// Partitions, each with the epoch in which the member got it.
pub type Assigned = BTreeMap<TopicIdPartition, i32>;

/// Partitions by topic, in order.
pub fn by_topic(partitions: &Assignment) -> Vec<(TopicId, Vec<i32>)> {
    let mut topics: Vec<(TopicId, Vec<i32>)> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut() {
            Some((last, indexes)) if last == topic => indexes.push(partition.0),
            _ => topics.push((*topic, vec![partition.0])),
        }
    }
    topics
}

/// The state of a member (`MemberState`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MemberState {
    /// It has everything that the target assignment gives it.
    #[default]
    Stable,
    /// It must revoke partitions.
    UnrevokedPartitions,
    /// Other members must revoke partitions that it will get.
    UnreleasedPartitions,
}

impl MemberState {
    pub(crate) fn code(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::UnrevokedPartitions => 1,
            Self::UnreleasedPartitions => 2,
        }
    }

    pub(crate) fn from_code(code: i8) -> Option<Self> {
        let all = [Self::Stable, Self::UnrevokedPartitions, Self::UnreleasedPartitions];
        all.into_iter().find(|state| state.code() == code)
    }
}

/// The current assignment of a member. `T` is what the group assigns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAssignment<T = TopicIdPartition> {
    /// The epoch that the member must send in its next heartbeat.
    pub epoch: i32,
    /// The previous epoch. The member sends it again if the response with the current one was lost.
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: BTreeMap<T, i32>,
    /// Partitions that the member must revoke, and still owns.
    pub revoking: BTreeMap<T, i32>,
}

/// A member's target assignment, and its epoch.
pub(crate) struct Target<'a, T = TopicIdPartition> {
    pub(crate) epoch: i32,
    pub(crate) partitions: &'a BTreeSet<T>,
}

impl<T> Default for MemberAssignment<T> {
    fn default() -> Self {
        let assigned = BTreeMap::new();
        let revoking = BTreeMap::new();
        Self { epoch: 0, previous_epoch: 0, state: MemberState::Stable, assigned, revoking }
    }
}

impl<T: Clone + Ord> MemberAssignment<T> {
    /// The partitions that nobody else may have.
    pub fn owned(&self) -> impl Iterator<Item = &T> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// Whether there is nothing left to do until the target changes.
    pub fn is_reconciled(&self, target_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == target_epoch
    }

    /// The next step towards the target. `owned` are the partitions that the member still reads, according to
    /// its heartbeat; `None` if that omits them. `is_free` returns whether no other member owns a partition.
    pub(crate) fn step(
        &self,
        target: &Target<'_, T>,
        owned: Option<&BTreeSet<T>>,
        is_free: impl Fn(&T) -> bool,
    ) -> Self {
        match self.state {
            MemberState::Stable if self.epoch == target.epoch => self.clone(),
            MemberState::Stable | MemberState::UnreleasedPartitions => {
                self.towards(self.epoch, target, owned, is_free)
            }
            MemberState::UnrevokedPartitions => {
                if still_owns(owned, &self.revoking) {
                    return self.clone();
                }
                // Several targets may have passed meanwhile. Only one step is confirmed.
                let epoch = target.epoch.min(self.epoch + 1);
                self.towards(epoch, target, owned, is_free)
            }
        }
    }

    /// Revokes the partitions that the target does not include. If there are none, takes those that are free.
    fn towards(
        &self,
        epoch: i32,
        target: &Target<'_, T>,
        owned: Option<&BTreeSet<T>>,
        is_free: impl Fn(&T) -> bool,
    ) -> Self {
        let is_kept = |partition: &T| target.partitions.contains(partition);
        let (mut assigned, revoking): (BTreeMap<T, i32>, BTreeMap<T, i32>) =
            self.assigned.clone().into_iter().partition(|(partition, _)| is_kept(partition));
        if !revoking.is_empty() && still_owns(owned, &revoking) {
            let state = MemberState::UnrevokedPartitions;
            return self.next(epoch, state, assigned, revoking);
        }
        let mut state = MemberState::Stable;
        for partition in target.partitions {
            if assigned.contains_key(partition) {
                continue;
            }
            if is_free(partition) {
                assigned.insert(partition.clone(), target.epoch);
            } else {
                state = MemberState::UnreleasedPartitions;
            }
        }
        self.next(target.epoch, state, assigned, BTreeMap::new())
    }

    fn next(
        &self,
        epoch: i32,
        state: MemberState,
        assigned: BTreeMap<T, i32>,
        revoking: BTreeMap<T, i32>,
    ) -> Self {
        let previous_epoch = if epoch == self.epoch { self.previous_epoch } else { self.epoch };
        Self { epoch, previous_epoch, state, assigned, revoking }
    }
}

/// Whether a member may still read one of these partitions.
fn still_owns<T: Ord>(owned: Option<&BTreeSet<T>>, partitions: &BTreeMap<T, i32>) -> bool {
    owned.is_none_or(|owned| partitions.keys().any(|partition| owned.contains(partition)))
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::PartitionIndex;

    use super::*;

    fn partitions(indexes: &[i32]) -> Assignment {
        indexes.iter().map(|index| (TopicId::ZERO, PartitionIndex(*index))).collect()
    }

    fn indexes(assigned: &Assigned) -> Vec<(i32, i32)> {
        assigned.iter().map(|((_, partition), epoch)| (partition.0, *epoch)).collect()
    }

    #[test]
    fn member_revokes_partitions_before_it_gets_new_ones() {
        let all = partitions(&[0, 1, 2]);
        let target = Target { epoch: 1, partitions: &all };
        let member = MemberAssignment::default().step(&target, Some(&partitions(&[])), |_| true);
        assert_eq!((member.epoch, member.state), (1, MemberState::Stable));
        assert_eq!(indexes(&member.assigned), [(0, 1), (1, 1), (2, 1)]);

        // The next target takes 0 and 1 away, and gives 3 and 4, of which 4 belongs to another member.
        let others = partitions(&[2, 3, 4]);
        let target = Target { epoch: 2, partitions: &others };
        let is_free = |partition: &TopicIdPartition| partition.1 != PartitionIndex(4);
        let member = member.step(&target, None, is_free);
        assert_eq!((member.epoch, member.state), (1, MemberState::UnrevokedPartitions));
        assert_eq!(indexes(&member.assigned), [(2, 1)]);
        assert_eq!(indexes(&member.revoking), [(0, 1), (1, 1)]);
        assert_eq!(member.step(&target, Some(&partitions(&[1, 2])), is_free), member);

        let member = member.step(&target, Some(&partitions(&[2])), is_free);
        assert_eq!((member.epoch, member.previous_epoch), (2, 1));
        assert_eq!(member.state, MemberState::UnreleasedPartitions);
        assert_eq!(indexes(&member.assigned), [(2, 1), (3, 2)]);
        let member = member.step(&target, None, |_| true);
        assert!(member.is_reconciled(2));
        assert_eq!(indexes(&member.assigned), [(2, 1), (3, 2), (4, 2)]);
    }

    #[test]
    fn partition_reassigned_during_revocation_returns_to_its_owner() {
        let (both, one) = (partitions(&[0, 1]), partitions(&[0]));
        let member =
            MemberAssignment::default()
                .step(&Target { epoch: 1, partitions: &both }, None, |_| true);
        let member = member.step(&Target { epoch: 2, partitions: &one }, None, |_| true);
        assert_eq!(member.state, MemberState::UnrevokedPartitions);
        let member = member.step(&Target { epoch: 5, partitions: &both }, Some(&one), |_| true);
        assert_eq!((member.epoch, member.state), (5, MemberState::Stable));
        assert_eq!(indexes(&member.assigned), [(0, 1), (1, 5)]);
    }
}
