//! Who may commit and fetch the offsets of a modern group (`ConsumerGroup.validateOffsetCommit`).

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::PartitionIndex;
use vltava_storage::bugs::{Bug, planted};

use super::{Roster, RosterMember};
use crate::group::assignment::MemberAssignment;
use crate::group::ids::MemberId;
use crate::group::kind::Kind;
use crate::group::request::{ByTopic, OffsetCommitRequest, OffsetToCommit};

impl<M: RosterMember> Roster<M> {
    /// A member commits in its current epoch. In an older one, it may commit partitions that it had then and
    /// still has (KIP-1251). Others may commit if there are no members, or in a transaction that names no
    /// member, as producers before KIP-447 do. `held_since` returns the epoch in which a member got a
    /// partition that it still has.
    pub(crate) fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        is_transactional: bool,
        held_since: impl Fn(
            &MemberAssignment<M::Item>,
            &ByTopic<OffsetToCommit>,
            PartitionIndex,
        ) -> Option<i32>,
    ) -> Result<(), ErrorCode> {
        let OffsetCommitRequest { member_id, instance_id, generation: epoch, .. } = request;
        if self.kind == Kind::Share {
            return Err(ErrorCode::GroupIdNotFound);
        }
        let is_anonymous = is_transactional && member_id.is_empty() && instance_id.is_none();
        if *epoch < 0 && (self.members.is_empty() || is_anonymous) {
            return Ok(());
        }
        let found = self.find(member_id, instance_id.as_ref());
        let member_id = found.map_err(|rejection| rejection.error)?;
        let current = self.current(&member_id);
        if self.is_classic(&member_id) {
            let is_current = *epoch == current.epoch;
            return if is_current { Ok(()) } else { Err(ErrorCode::IllegalGeneration) };
        }
        if !request.knows_group_id_not_found && !is_transactional {
            // Before version 9, a client cannot understand the errors.
            return Err(ErrorCode::UnsupportedVersion);
        }
        let has_kept = || {
            request.topics.iter().all(|topic| {
                let is_kept =
                    |index| held_since(&current, topic, index).is_some_and(|it| it <= *epoch);
                topic.partitions.iter().all(|(index, _)| is_kept(*index))
            })
        };
        let is_planted = planted(Bug::StaleEpochCommits);
        let is_older = (0..current.epoch).contains(epoch);
        if *epoch == current.epoch || is_older && (has_kept() || is_planted) {
            Ok(())
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }

    /// Checks the member that fetches offsets.
    pub(crate) fn check_epoch_of(&self, member_id: &MemberId, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        match (epoch == self.current(member_id).epoch, member.classic_timeout_ms()) {
            (true, _) => Ok(()),
            (false, None) => Err(ErrorCode::StaleMemberEpoch),
            (false, Some(_)) => Err(ErrorCode::IllegalGeneration),
        }
    }
}
