//! SyncGroup and Heartbeat: members fetch their assignment and keep their sessions alive.
//!
//! The leader's SyncGroup carries the assignments of all members. They are written to the log. Once they are
//! committed, all parked SyncGroup requests get their responses and the group is stable. A member that does
//! not send a SyncGroup within the rebalance timeout is removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::ClassicGroup;
use super::state::State;
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::{GroupId, MemberId, Text};
use crate::group::records::GroupRecord;
use crate::group::request::{HeartbeatRequest, SyncRequest};
use crate::group::response::{GroupResponse, JoinResponse, Outcome, SyncResponse};
use crate::group::store::AfterCommit;
use crate::group::timers::Timer;
use crate::group::{Effect, Group, GroupShard, Token};

impl GroupShard {
    /// SyncGroup.
    pub(crate) fn sync(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: SyncRequest,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        let mut response = Err(ErrorCode::UnknownMemberId);
        if matches!(self.groups.get(group_id), Some(Group::Modern(_))) {
            let metadata = Arc::clone(&self.metadata);
            self.with_modern(group_id, now, out, |group, cx| {
                response = group.sync_classic(token, &request, &metadata, cx);
            });
        } else {
            self.with_classic(group_id, now, out, |group, cx| {
                response = group.sync(token, request, cx);
            });
        }
        response
    }

    /// Heartbeat. The error code says whether the member must join again.
    pub(crate) fn heartbeat(
        &mut self,
        group_id: &GroupId,
        request: &HeartbeatRequest,
        now: Timestamp,
    ) -> Result<GroupResponse, ErrorCode> {
        let mut response = Err(ErrorCode::UnknownMemberId);
        self.with_classic(group_id, now, &mut Vec::new(), |group, cx| {
            response = group.heartbeat(request, cx);
        });
        self.with_modern(group_id, now, &mut Vec::new(), |group, cx| {
            response = group.heartbeat_classic(request, cx);
        });
        response.map(|()| GroupResponse::Heartbeat)
    }
}

impl ClassicGroup {
    fn sync(&mut self, token: Token, request: SyncRequest, cx: &mut GroupContext<'_>) -> Outcome {
        let SyncRequest { member_id, instance_id, generation, .. } = &request;
        self.check_member(member_id, instance_id.as_ref())?;
        if *generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        let differs = |said: &Option<Text>, ours: &Option<Text>| {
            said.is_some() && ours.is_some() && said != ours
        };
        if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol, &self.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        match self.state() {
            State::Empty | State::Dead => Err(ErrorCode::UnknownMemberId),
            State::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            State::CompletingRebalance => {
                self.synced(member_id, cx);
                let group_id = self.id.clone();
                let member = self.member_mut(member_id).expect("just checked");
                cx.park_sync(&group_id, member_id, member, token);
                if self.is_leader(member_id) {
                    self.assign(request.assignments, cx);
                }
                Ok(None)
            }
            State::Stable => {
                self.synced(member_id, cx);
                let assignment = self.member(member_id).expect("just checked").assignment.clone();
                Ok(Some(self.assignment_response(assignment)))
            }
        }
    }

    /// Records that a member has sent its SyncGroup.
    fn synced(&mut self, member_id: &str, cx: &mut GroupContext<'_>) {
        self.unsynced.remove(member_id);
        if self.unsynced.is_empty() {
            cx.timers.cancel(&Timer::Sync(self.id.clone()));
        }
    }

    /// Writes the leader's assignment to the log. Members that the leader left out get an empty one.
    fn assign(&mut self, assignments: Vec<(MemberId, Bytes)>, cx: &mut GroupContext<'_>) {
        let known = |(member_id, _): &(MemberId, Bytes)| self.member(member_id).is_some();
        let assignments: BTreeMap<MemberId, Bytes> =
            assignments.into_iter().filter(known).collect();
        let record = GroupRecord::Group(self.id.clone(), Some(self.store(&assignments)));
        let group_id = self.id.clone();
        let generation = self.generation;
        let after = AfterCommit::Assigned { group_id, generation, assignments };
        cx.append(vec![record], Some(after));
    }

    /// The assignment of a generation is committed. It is obsolete if another rebalance has started since
    /// then.
    pub(crate) fn assigned(
        &mut self,
        generation: i32,
        assignments: &BTreeMap<MemberId, Bytes>,
        cx: &mut GroupContext<'_>,
    ) {
        if self.state() != State::CompletingRebalance || self.generation != generation {
            return;
        }
        let group_id = self.id.clone();
        let response = self.assignment_response(Bytes::new());
        for (member_id, member) in self.members_mut() {
            member.assignment = assignments.get(member_id).cloned().unwrap_or_default();
            if member.sync.is_some() {
                let mut response = response.clone();
                if let GroupResponse::Sync(sync) = &mut response {
                    sync.assignment = member.assignment.clone();
                }
                cx.respond_to_sync(member, response);
                // The member could not send heartbeats while it waited.
                let timeout_ms = member.session_timeout_ms.into();
                cx.extend_session(&group_id, member_id, member, timeout_ms);
            }
        }
        self.enter(State::Stable, cx.now);
        self.history.finished(cx.now);
        cx.counters.rebalances_completed += 1;
    }

    fn assignment_response(&self, assignment: Bytes) -> GroupResponse {
        let protocol_type = self.protocol_type.clone();
        let protocol = self.protocol.clone();
        GroupResponse::Sync(SyncResponse { protocol_type, protocol, assignment })
    }

    /// The assignment of a generation could not be written to the log, so all members must join again.
    pub(crate) fn assignment_rejected(
        &mut self,
        generation: i32,
        code: ErrorCode,
        cx: &mut GroupContext<'_>,
    ) {
        if self.state() == State::CompletingRebalance && self.generation == generation {
            self.reset_assignments(code, cx);
            self.prepare(Cause::AssignmentRejected(code), None, cx);
        }
    }

    /// Fails all parked requests.
    pub(crate) fn interrupt(&mut self, code: ErrorCode, cx: &mut GroupContext<'_>) {
        for (member_id, member) in self.members_mut() {
            cx.respond_to_join(member, JoinResponse::rejected(member_id.clone(), code));
            cx.respond_to_sync(member, GroupResponse::Failed(code));
        }
    }

    /// Clears all assignments and fails the parked SyncGroup requests with `code`.
    pub(crate) fn reset_assignments(&mut self, code: ErrorCode, cx: &mut GroupContext<'_>) {
        let group_id = self.id.clone();
        for (member_id, member) in self.members_mut() {
            member.assignment = Bytes::new();
            if member.sync.is_some() {
                cx.respond_to_sync(member, GroupResponse::Failed(code));
                let timeout_ms = member.session_timeout_ms.into();
                cx.extend_session(&group_id, member_id, member, timeout_ms);
            }
        }
    }

    /// Handles the timeout of the sync phase.
    pub(crate) fn sync_timer(&mut self, cx: &mut GroupContext<'_>) {
        let waits = matches!(self.state(), State::CompletingRebalance | State::Stable);
        if !waits || self.unsynced.is_empty() {
            return;
        }
        let silent = std::mem::take(&mut self.unsynced);
        let mut last = None;
        for member_id in &silent {
            if let Some(member) = self.discard(member_id, cx) {
                last = Some(member.participant(member_id));
            }
        }
        self.prepare(Cause::SyncTimedOut, last, cx);
    }

    fn heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        self.check_member(&request.member_id, request.instance_id.as_ref())?;
        if request.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.show_life(&request.member_id, cx);
        match self.state() {
            State::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// An offset commit counts as a heartbeat, except while the member is expected to send a SyncGroup.
    pub(crate) fn committed_offsets(&mut self, member_id: &str, cx: &mut GroupContext<'_>) {
        if matches!(self.state(), State::Stable | State::PreparingRebalance) {
            self.show_life(member_id, cx);
        }
    }

    fn show_life(&mut self, member_id: &str, cx: &mut GroupContext<'_>) {
        if let Some(member) = self.member_mut(member_id) {
            // The deadline only moves later. The timer that is already set will take this into account.
            member.session_deadline = cx.after(member.session_timeout_ms);
        }
    }

    /// Starts new sessions for the members of a group that was just loaded.
    pub(crate) fn resume(&mut self, cx: &mut GroupContext<'_>) {
        let group_id = self.id.clone();
        for (member_id, member) in self.members_mut() {
            let timeout_ms = member.session_timeout_ms.into();
            cx.extend_session(&group_id, member_id, member, timeout_ms);
        }
        if self.members().len() > cx.config.max_size {
            self.prepare(Cause::OverCapacity, None, cx);
        }
    }
}
