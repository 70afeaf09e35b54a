//! Who may send a heartbeat, and how members join, pause and replace each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_protocol::ErrorCode;

use super::{Roster, RosterMember};
use crate::group::assignment::MemberAssignment;
use crate::group::config::GroupConfig;
use crate::group::context::GroupContext;
use crate::group::ids::{InstanceId, MemberId};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::records::modern::Part;
use crate::group::rejection::{Rejection, reject};
use crate::group::request::LEAVE_STATIC;
use crate::group::timers::Timer;

/// How a request relates to the members of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    New,
    /// The member joins again. It owns nothing any more.
    Rejoining,
    Known,
    /// A new process of this static member.
    Replaces(MemberId),
}

impl<M: RosterMember> Roster<M> {
    /// A member, or the static member that it would replace.
    pub(crate) fn member_or_replaced(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
    ) -> Option<&M> {
        let replaced = instance_id.and_then(|it| self.statics.get(it));
        self.members.get(replaced.unwrap_or(member_id)).map(|member| &**member)
    }

    /// A member, by its id and that of its instance.
    pub(crate) fn find(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
    ) -> Result<MemberId, Rejection> {
        let unknown = |message| Err(reject(ErrorCode::UnknownMemberId, message));
        let Some(instance_id) = instance_id else {
            return if self.members.contains_key(member_id) {
                Ok(member_id.clone())
            } else {
                unknown(format!("Member {member_id} is not a member of group {}.", self.id))
            };
        };
        match self.statics.get(instance_id) {
            None => unknown(format!("Instance id {instance_id} is unknown.")),
            Some(present) if present != member_id => {
                let message = format!(
                    "Static member {member_id} with instance id {instance_id} was fenced by member {present}."
                );
                Err(reject(ErrorCode::FencedInstanceId, message))
            }
            Some(present) => Ok(present.clone()),
        }
    }

    /// Determines how a heartbeat relates to the members of the group.
    pub(crate) fn membership(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
        epoch: i32,
        owned: Option<&BTreeSet<M::Item>>,
        config: &GroupConfig,
    ) -> Result<Membership, Rejection> {
        if epoch != 0 {
            self.find(member_id, instance_id)?;
            self.check_epoch(member_id, epoch, owned)?;
            return Ok(Membership::Known);
        }
        let present = instance_id.and_then(|instance_id| self.statics.get(instance_id));
        if let Some(present) = present.filter(|present| *present != member_id) {
            if !self.is_classic(present) && self.current(present).epoch != LEAVE_STATIC {
                let message = format!(
                    "Static member {member_id} cannot join: its instance id is owned by member {present}."
                );
                return Err(reject(ErrorCode::UnreleasedInstanceId, message));
            }
            return Ok(Membership::Replaces(present.clone()));
        }
        if self.members.contains_key(member_id) {
            return Ok(Membership::Rejoining);
        }
        let members_max = match self.kind {
            Kind::Consumer => config.consumer_max_size,
            Kind::Share => config.share_max_size,
            Kind::Streams => config.streams_max_size,
        };
        if self.members.len() >= members_max {
            let message = format!(
                "The {} group has reached its maximum capacity of {members_max} members.",
                self.kind.name()
            );
            return Err(reject(ErrorCode::GroupMaxSizeReached, message));
        }
        Ok(Membership::New)
    }

    /// A member may repeat its previous epoch, if the response with its current one was lost.
    fn check_epoch(
        &self,
        member_id: &MemberId,
        epoch: i32,
        owned: Option<&BTreeSet<M::Item>>,
    ) -> Result<(), Rejection> {
        let current = self.current(member_id);
        let is_subset = |owned: &BTreeSet<M::Item>| {
            owned.iter().all(|item| current.assigned.contains_key(item))
        };
        let repeats = epoch == current.previous_epoch
            && (self.kind == Kind::Share || owned.is_some_and(is_subset));
        if epoch == current.epoch || epoch < current.epoch && repeats {
            return Ok(());
        }
        let relation = if epoch > current.epoch { "greater" } else { "smaller" };
        let message = format!(
            "The {} group member has a {relation} member epoch ({epoch}) than the one known by the group coordinator \
             ({}). The member must abandon all its partitions and rejoin.",
            self.kind.name(),
            current.epoch
        );
        Err(reject(ErrorCode::FencedMemberEpoch, message))
    }

    pub(super) fn is_classic(&self, member_id: &MemberId) -> bool {
        self.members.get(member_id).is_some_and(|member| member.classic_timeout_ms().is_some())
    }

    /// Stores a member if it is new or has changed, and returns what it was before. The new process of a
    /// static member inherits its assignment.
    pub(crate) fn enroll(
        &mut self,
        member_id: &MemberId,
        member: M,
        membership: &Membership,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Option<Arc<M>> {
        let Membership::Replaces(old) = membership else {
            let before = self.members.get(member_id).cloned();
            if before.as_deref() != Some(&member) {
                self.write_member(member_id, member, records);
            }
            return before;
        };
        let (before, target) = (self.members.get(old).cloned(), self.target(old));
        let assigned = self.current(old).assigned.clone();
        let current = MemberAssignment { assigned, ..MemberAssignment::default() };
        self.forget(old, records, cx);
        self.write_member(member_id, member, records);
        self.write_target(member_id, target, records);
        self.write_current(member_id, current, records);
        before
    }

    fn write_member(&mut self, member_id: &MemberId, member: M, records: &mut Vec<GroupRecord>) {
        let member = Arc::new(member);
        self.set_member(member_id, &member);
        records.push(self.record(Part::Member(member_id.clone()), Some(M::member_value(member))));
    }

    /// A static member leaves for a short time. That ends its revocation.
    pub(crate) fn pause(
        &mut self,
        member_id: &MemberId,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        cx.timers.cancel(&Timer::Rebalance(self.id.clone(), member_id.clone()));
        let current = (*self.current(member_id)).clone();
        let paused = MemberAssignment { epoch: LEAVE_STATIC, revoking: BTreeMap::new(), ..current };
        self.write_current(member_id, paused, records);
    }
}
