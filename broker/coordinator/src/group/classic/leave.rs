//! Removal of members: LeaveGroup and expired sessions.

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::ClassicGroup;
use super::member::Member;
use super::state::State;
use crate::group::context::GroupContext;
use crate::group::history::{Cause, Participant};
use crate::group::ids::{GroupId, MemberId};
use crate::group::request::LeavingMember;
use crate::group::response::{GroupResponse, JoinResponse, LeftMember};
use crate::group::store::AfterCommit;
use crate::group::timers::Timer;
use crate::group::{Effect, Group, GroupShard, Token};

impl GroupShard {
    /// LeaveGroup: members leave, or an administrator removes static members by instance id.
    pub(crate) fn leave(
        &mut self,
        token: Token,
        group_id: &GroupId,
        members: &[LeavingMember],
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Option<GroupResponse> {
        let before = self.store.last();
        let mut left = None;
        if matches!(self.groups.get(group_id), Some(Group::Modern(_))) {
            left = Some(self.leave_modern_classic(group_id, members, now, out));
        } else {
            self.with_classic(group_id, now, out, |group, cx| {
                left = Some(group.leave(members, cx));
            });
        }
        let left = left.unwrap_or_else(|| {
            let unknown = |member| leaving(member, ErrorCode::UnknownMemberId);
            members.iter().map(unknown).collect()
        });
        let response = GroupResponse::Leave(left);
        if self.store.last() == before {
            return Some(response);
        }
        self.store.after_last(AfterCommit::Reply(token, response));
        None
    }
}

impl ClassicGroup {
    fn leave(&mut self, members: &[LeavingMember], cx: &mut GroupContext<'_>) -> Vec<LeftMember> {
        let mut results = Vec::with_capacity(members.len());
        let mut last = None;
        let mut anybody = false;
        for member in members {
            match self.leave_one(member, cx) {
                Ok(participant) => {
                    anybody = true;
                    if participant.is_some() {
                        last = Some((participant, member.reason.clone()));
                    }
                    results.push(leaving(member, ErrorCode::None));
                }
                Err(code) => results.push(leaving(member, code)),
            }
        }
        if !anybody {
            return results;
        }
        match self.state() {
            State::Stable | State::CompletingRebalance => {
                // If only pending members left, this rebalances nevertheless, like Kafka.
                let (participant, reason) = last.unwrap_or_default();
                self.prepare(Cause::MemberLeft(reason), participant, cx);
            }
            State::PreparingRebalance => self.maybe_complete_join(cx),
            State::Empty | State::Dead => {}
        }
        results
    }

    /// Removes all members, which then join again.
    pub(crate) fn restart(&mut self, cx: &mut GroupContext<'_>) {
        let members: Vec<MemberId> =
            self.members().keys().chain(self.pending.keys()).cloned().collect();
        for member_id in &members {
            self.discard(member_id, cx);
        }
        self.initial = None;
        match self.state() {
            State::Stable | State::CompletingRebalance => {
                self.prepare(Cause::OffsetsReset, None, cx);
            }
            State::PreparingRebalance => self.complete_join(cx),
            State::Empty | State::Dead => {}
        }
    }

    /// Removes one member. Returns it, unless it had not joined yet.
    fn leave_one(
        &mut self,
        leaving: &LeavingMember,
        cx: &mut GroupContext<'_>,
    ) -> Result<Option<Participant>, ErrorCode> {
        let LeavingMember { member_id, instance_id, .. } = leaving;
        let member_id = if member_id.is_empty() {
            let instance_id = instance_id.as_deref().ok_or(ErrorCode::UnknownMemberId)?;
            self.static_member(instance_id).cloned().ok_or(ErrorCode::UnknownMemberId)?
        } else {
            if !self.pending.contains_key(member_id) {
                self.check_member(member_id, instance_id.as_ref())?;
            }
            member_id.clone()
        };
        let member = self.discard(&member_id, cx);
        Ok(member.map(|member| member.participant(&member_id)))
    }

    /// Removes a member or a pending one, and responds to its parked requests.
    pub(crate) fn discard(
        &mut self,
        member_id: &MemberId,
        cx: &mut GroupContext<'_>,
    ) -> Option<Member> {
        cx.timers.cancel(&Timer::Session(self.id.clone(), member_id.clone()));
        let mut member = self.remove(member_id)?;
        let code = ErrorCode::UnknownMemberId;
        cx.respond_to_join(&mut member, JoinResponse::rejected(MemberId::default(), code));
        cx.respond_to_sync(&mut member, GroupResponse::Failed(code));
        Some(member)
    }

    /// Handles the session timer of a member or a pending one. The deadline may have moved since the timer
    /// was set.
    pub(crate) fn session_timer(&mut self, member_id: &MemberId, cx: &mut GroupContext<'_>) {
        let deadline = match (self.member(member_id), self.pending.get(member_id)) {
            (Some(member), _) => member.session_deadline,
            (None, Some(deadline)) => *deadline,
            (None, None) => return,
        };
        if deadline > cx.now {
            cx.timers.set(Timer::Session(self.id.clone(), member_id.clone()), deadline);
            return;
        }
        if self.member(member_id).is_some_and(Member::needs_no_heartbeat) {
            // A new session starts when the parked request gets its response.
            return;
        }
        let member = self.discard(member_id, cx);
        match self.state() {
            State::Stable | State::CompletingRebalance => {
                if let Some(member) = member {
                    let participant = member.participant(member_id);
                    self.prepare(Cause::SessionExpired, Some(participant), cx);
                }
            }
            State::PreparingRebalance if self.all_joined() => self.complete_join(cx),
            _ => {}
        }
    }
}

fn leaving(member: &LeavingMember, error: ErrorCode) -> LeftMember {
    LeftMember {
        member_id: member.member_id.clone(),
        instance_id: member.instance_id.clone(),
        error,
    }
}
