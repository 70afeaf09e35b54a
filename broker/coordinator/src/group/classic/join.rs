//! JoinGroup, and the join phase of a rebalance.
//!
//! In the join phase, every member must send a JoinGroup with the protocols that it supports. The phase ends
//! when all members have joined, or after the longest rebalance timeout; dynamic members that have not joined
//! by then are removed. The first rebalance of an empty group instead waits for
//! `group.initial.rebalance.delay.ms`. That delay is extended while members keep joining, up to the rebalance
//! timeout (KIP-134).

use std::collections::BTreeMap;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::member::Member;
use super::state::State;
use super::{ClassicGroup, InitialDelay};
use crate::group::config::{NEW_MEMBER_JOIN_TIMEOUT_MS, PENDING_MEMBERS_MAX};
use crate::group::context::GroupContext;
use crate::group::history::{Cause, Participant};
use crate::group::ids::{GroupId, MemberId};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::request::JoinRequest;
use crate::group::response::{GroupResponse, JoinResponse};
use crate::group::store::AfterCommit;
use crate::group::timers::Timer;
use crate::group::{CoordinatorShard, Effect, Group, GroupShard, Token};

/// The most bytes of a client's name in a member id, so that all pending members take about the same memory.
const ID_PREFIX_BYTES_MAX: usize = 255;

impl GroupShard {
    /// JoinGroup. A group that does not exist is created. The group of a pipeline rejects members, like a
    /// group with another protocol type in Kafka.
    pub(crate) fn join(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: &JoinRequest,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Option<GroupResponse> {
        let rejected = |code| {
            let response = JoinResponse::rejected(request.member_id.clone(), code);
            Some(GroupResponse::Join(response))
        };
        let limits = self.config.min_session_timeout_ms..=self.config.max_session_timeout_ms;
        if !limits.contains(&request.session_timeout_ms) {
            return rejected(ErrorCode::InvalidSessionTimeout);
        }
        if self.is_of_pipeline(group_id) {
            return rejected(ErrorCode::InconsistentGroupProtocol);
        }
        self.update_metadata(&request.metadata);
        let new_id = request.member_id.is_empty().then(|| self.new_member_id(request));
        let mut tombstones = Vec::new();
        let is_new = match self.groups.get(group_id) {
            Some(Group::Classic(_)) => false,
            // Also without members: its delivery state would be lost with its kind.
            Some(Group::Modern(group)) if group.roster.kind == Kind::Share => {
                return rejected(ErrorCode::InconsistentGroupProtocol);
            }
            Some(Group::Modern(group)) if !group.roster.members().is_empty() => {
                return self.join_modern(token, group_id, request, new_id.as_ref(), now, out);
            }
            Some(Group::Modern(group)) => {
                tombstones = group.tombstones();
                true
            }
            Some(Group::Streams(group)) => {
                if !group.roster.members().is_empty() {
                    return rejected(ErrorCode::InconsistentGroupProtocol);
                }
                tombstones = group.tombstones();
                true
            }
            None => true,
        };
        if is_new {
            if !request.member_id.is_empty() {
                return rejected(ErrorCode::UnknownMemberId);
            }
            let group = ClassicGroup::new(group_id.clone(), now);
            self.groups.insert(group_id.clone(), Group::Classic(group));
        }
        let mut records: Vec<_> = self.store.needed(tombstones).collect();
        let mut response = None;
        self.with_classic(group_id, now, out, |group, cx| {
            response = group.join(token, request, new_id, cx);
            if is_new && !group.is_idle() {
                records.push(GroupRecord::Group(group.id.clone(), Some(group.store_empty())));
                cx.append(records, Some(AfterCommit::Created(group.id.clone())));
            }
        });
        if is_new && self.group(group_id).is_some_and(Group::is_idle) {
            self.groups.remove(group_id);
            self.restore(group_id, now, out);
        }
        response.map(GroupResponse::Join)
    }

    /// Generates a member id: the instance id or client id, followed by a random UUID.
    fn new_member_id(&mut self, request: &JoinRequest) -> MemberId {
        let uuid = self.random_id();
        let name = request.instance_id.as_deref().unwrap_or(&request.client.id);
        let name = &name[..name.floor_char_boundary(ID_PREFIX_BYTES_MAX)];
        MemberId::from(format!("{name}-{uuid}"))
    }
}

impl ClassicGroup {
    /// Handles a JoinGroup; `new_id` is for a member without an id. Returns `None` if the member has to wait
    /// for the others.
    fn join(
        &mut self,
        token: Token,
        request: &JoinRequest,
        new_id: Option<MemberId>,
        cx: &mut GroupContext<'_>,
    ) -> Option<JoinResponse> {
        let member_id = &request.member_id;
        if !self.accepts(member_id, cx.config.max_size) {
            self.discard(member_id, cx);
            if self.state() == State::PreparingRebalance {
                self.maybe_complete_join(cx);
            }
            return Some(reject(&MemberId::default(), ErrorCode::GroupMaxSizeReached));
        }
        if !self.supports(&request.protocol_type, &request.protocols) {
            return Some(reject(member_id, ErrorCode::InconsistentGroupProtocol));
        }
        match new_id {
            Some(new_id) => self.join_new(token, request, new_id, cx),
            None if self.pending.contains_key(member_id) => {
                if request.instance_id.is_some() {
                    // Static members are never asked to join again with an id.
                    return Some(reject(&MemberId::default(), ErrorCode::UnknownServerError));
                }
                self.add_member(token, request, member_id.clone(), cx);
                None
            }
            None => match self.check_member(member_id, request.instance_id.as_ref()) {
                Ok(()) => self.rejoin(token, request, cx),
                Err(code) => Some(reject(member_id, code)),
            },
        }
    }

    /// Whether the group has capacity for the member (`GroupMetadataManager.acceptJoiningMember`). During the
    /// join phase, only members that have joined count: if the group is over its maximum size, the last ones
    /// to join are rejected.
    fn accepts(&self, member_id: &str, max_size: usize) -> bool {
        match self.state() {
            State::Empty | State::Dead => true,
            State::PreparingRebalance => {
                self.members().len() < max_size
                    || self.member(member_id).is_some_and(|member| member.join.is_some())
                    || self.joining() < max_size
            }
            State::CompletingRebalance | State::Stable => {
                self.member(member_id).is_some() || self.members().len() < max_size
            }
        }
    }

    fn join_new(
        &mut self,
        token: Token,
        request: &JoinRequest,
        new_id: MemberId,
        cx: &mut GroupContext<'_>,
    ) -> Option<JoinResponse> {
        let present = request.instance_id.as_deref().and_then(|id| self.static_member(id));
        if let Some(old_id) = present.cloned() {
            self.replace_static(token, request, &old_id, new_id, cx);
            return None;
        }
        if request.instance_id.is_some() || !request.requires_member_id {
            self.add_member(token, request, new_id, cx);
            return None;
        }
        if self.pending.len() >= PENDING_MEMBERS_MAX {
            return Some(reject(&MemberId::default(), ErrorCode::GroupMaxSizeReached));
        }
        let deadline = cx.after(request.session_timeout_ms);
        cx.timers.set(Timer::Session(self.id.clone(), new_id.clone()), deadline);
        self.pending.insert(new_id.clone(), deadline);
        Some(reject(&new_id, ErrorCode::MemberIdRequired))
    }

    fn add_member(
        &mut self,
        token: Token,
        request: &JoinRequest,
        member_id: MemberId,
        cx: &mut GroupContext<'_>,
    ) {
        let mut member = Member::new(request, cx.now);
        let participant = member.participant(&member_id);
        cx.park_join(&self.id, &member_id, &mut member, token);
        cx.extend_session(&self.id, &member_id, &mut member, NEW_MEMBER_JOIN_TIMEOUT_MS);
        if let Some(initial) = &mut self.initial {
            initial.member_added = true;
        }
        if self.members().is_empty() {
            self.protocol_type = Some(request.protocol_type.clone());
        }
        self.insert(member_id, member);
        self.rebalance_or_complete(Cause::MemberJoined, Some(participant), cx);
    }

    /// Handles the JoinGroup of an existing member.
    fn rejoin(
        &mut self,
        token: Token,
        request: &JoinRequest,
        cx: &mut GroupContext<'_>,
    ) -> Option<JoinResponse> {
        let member_id = &request.member_id;
        let member = self.member(member_id).expect("just checked");
        let changed = !member.matches(&request.protocols);
        let cause = match self.state() {
            State::Empty | State::Dead => {
                return Some(reject(member_id, ErrorCode::UnknownMemberId));
            }
            State::PreparingRebalance => Cause::MetadataChanged,
            _ if changed => Cause::MetadataChanged,
            // The leader wants a new assignment, perhaps because partitions were added.
            State::Stable if self.is_leader(member_id) => Cause::LeaderRejoined,
            // The member missed the response or needs it again. The generation is still valid.
            State::CompletingRebalance | State::Stable => {
                let told_members = self.state() == State::CompletingRebalance;
                return Some(self.joined(member_id, told_members));
            }
        };
        let participant = member.participant(member_id);
        self.update_member(token, request, member_id, cx);
        self.rebalance_or_complete(cause, Some(participant), cx);
        None
    }

    fn update_member(
        &mut self,
        token: Token,
        request: &JoinRequest,
        member_id: &MemberId,
        cx: &mut GroupContext<'_>,
    ) {
        let group_id = self.id.clone();
        self.change(member_id, |member| {
            member.update(request, cx.now);
            cx.park_join(&group_id, member_id, member, token);
        });
    }

    /// A new process replaces a static member under a new id, and the old process is fenced (KIP-345). If the
    /// group is stable and the chosen protocol stays the same, the new process takes over the assignment
    /// without a rebalance, once the record with its id is committed.
    fn replace_static(
        &mut self,
        token: Token,
        request: &JoinRequest,
        old_id: &MemberId,
        new_id: MemberId,
        cx: &mut GroupContext<'_>,
    ) {
        let leader = self.leader.clone().unwrap_or_default();
        let old = self.fence(old_id, cx);
        self.rename(old_id, new_id.clone());
        let group_id = self.id.clone();
        self.change(&new_id, |member| {
            member.client = request.client.clone();
            member.update(request, cx.now);
            cx.park_join(&group_id, &new_id, member, token);
            let timeout_ms = member.session_timeout_ms.into();
            cx.extend_session(&group_id, &new_id, member, timeout_ms);
        });
        let participant = self.member(&new_id).map(|member| member.participant(&new_id));
        match self.state() {
            State::Stable if self.select_protocol() == self.protocol => {
                let record = GroupRecord::Group(group_id.clone(), Some(self.store_assigned()));
                let after = AfterCommit::StaticReplaced {
                    group_id,
                    member_id: new_id,
                    old: (old_id.clone(), Box::new(old)),
                    leader,
                    can_skip_assignment: request.can_skip_assignment,
                };
                cx.append(vec![record], Some(after));
            }
            // A leader that is computing the assignment may still use the old id.
            State::Stable | State::CompletingRebalance => {
                self.prepare(Cause::StaticReplaced, participant, cx);
            }
            _ => self.maybe_complete_join(cx),
        }
    }

    /// Fences the old process of a static member. Returns the member as it was.
    fn fence(&mut self, member_id: &MemberId, cx: &mut GroupContext<'_>) -> Member {
        let code = ErrorCode::FencedInstanceId;
        cx.timers.cancel(&Timer::Session(self.id.clone(), member_id.clone()));
        let member = self.member_mut(member_id).expect("a static member's id is a member's");
        cx.respond_to_join(member, JoinResponse::rejected(member_id.clone(), code));
        cx.respond_to_sync(member, GroupResponse::Failed(code));
        member.is_new = false;
        member.clone()
    }

    /// The record with a static member's new id is committed. If a rebalance has started since then, the
    /// member waits for that instead.
    pub(crate) fn static_replaced(
        &mut self,
        member_id: &MemberId,
        leader: MemberId,
        can_skip_assignment: bool,
        cx: &mut GroupContext<'_>,
    ) {
        if self.state() != State::Stable || self.member(member_id).is_none() {
            return;
        }
        let mut response = self.joined(member_id, can_skip_assignment);
        if can_skip_assignment {
            response.skip_assignment = self.is_leader(member_id);
        } else {
            // A leader that does not understand `skip_assignment` must not learn that it leads.
            response.leader = leader;
        }
        let group_id = self.id.clone();
        let member = self.member_mut(member_id).expect("it was just found");
        cx.respond_to_join(member, response);
        // The session may have expired unnoticed while the request was parked.
        let timeout_ms = member.session_timeout_ms.into();
        cx.extend_session(&group_id, member_id, member, timeout_ms);
    }

    /// The record with a static member's new id was rejected, so the old member is restored.
    pub(crate) fn static_rejected(
        &mut self,
        member_id: &MemberId,
        (old_id, old): (MemberId, Box<Member>),
        code: ErrorCode,
        cx: &mut GroupContext<'_>,
    ) {
        if self.state() != State::Stable || self.member(member_id).is_none() {
            return;
        }
        cx.timers.cancel(&Timer::Session(self.id.clone(), member_id.clone()));
        let member = self.member_mut(member_id).expect("it was just found");
        cx.respond_to_join(member, JoinResponse::rejected(MemberId::default(), code));
        self.rename(member_id, old_id.clone());
        let group_id = self.id.clone();
        self.change(&old_id, |member| {
            *member = *old;
            let timeout_ms = member.session_timeout_ms.into();
            cx.extend_session(&group_id, &old_id, member, timeout_ms);
        });
    }

    /// The JoinGroup response for a member of this generation. The leader also gets the list of members.
    fn joined(&self, member_id: &MemberId, tell_members: bool) -> JoinResponse {
        let leads = self.is_leader(member_id) && tell_members;
        JoinResponse {
            error: ErrorCode::None,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            skip_assignment: false,
            member_id: member_id.clone(),
            members: if leads { self.joined_members() } else { Vec::new() },
        }
    }

    /// The first record of the group was rejected, so the group never existed. Fails the parked JoinGroup
    /// requests.
    pub(crate) fn abandon(&mut self, code: ErrorCode, cx: &mut GroupContext<'_>) {
        for (member_id, member) in self.members_mut() {
            cx.respond_to_join(member, JoinResponse::rejected(member_id.clone(), code));
        }
    }

    /// Starts a rebalance. If the join phase of one is already running, checks whether it is complete.
    pub(crate) fn rebalance_or_complete(
        &mut self,
        cause: Cause,
        member: Option<Participant>,
        cx: &mut GroupContext<'_>,
    ) {
        if self.state() == State::PreparingRebalance {
            self.maybe_complete_join(cx);
        } else {
            self.prepare(cause, member, cx);
        }
    }

    /// Starts a rebalance.
    pub(crate) fn prepare(
        &mut self,
        cause: Cause,
        member: Option<Participant>,
        cx: &mut GroupContext<'_>,
    ) {
        if self.state() == State::CompletingRebalance {
            self.reset_assignments(ErrorCode::RebalanceInProgress, cx);
        }
        self.unsynced.clear();
        cx.timers.cancel(&Timer::Sync(self.id.clone()));
        let was_empty = self.state() == State::Empty;
        self.enter(State::PreparingRebalance, cx.now);
        self.history.begin(cx.now, cause, member);
        cx.counters.rebalances += 1;
        if was_empty {
            let delay_ms = cx.config.initial_rebalance_delay_ms;
            let remaining_ms = (self.rebalance_timeout_ms() - delay_ms).max(0);
            self.initial = Some(InitialDelay { delay_ms, remaining_ms, member_added: false });
            cx.timers.set(Timer::Join(self.id.clone()), cx.after(delay_ms));
        } else if self.all_joined() {
            self.complete_join(cx);
        } else {
            let deadline = cx.after(self.rebalance_timeout_ms());
            cx.timers.set(Timer::Join(self.id.clone()), deadline);
        }
    }

    /// Ends the join phase if all members have joined. The initial delay of an empty group is not cut short.
    pub(crate) fn maybe_complete_join(&mut self, cx: &mut GroupContext<'_>) {
        if self.initial.is_none() && self.all_joined() {
            self.complete_join(cx);
        }
    }

    /// Handles the timeout of the join phase.
    pub(crate) fn join_timer(&mut self, cx: &mut GroupContext<'_>) {
        if self.state() != State::PreparingRebalance {
            return;
        }
        match &mut self.initial {
            Some(initial) if initial.member_added && initial.remaining_ms > 0 => {
                let delay_ms = cx.config.initial_rebalance_delay_ms.min(initial.remaining_ms);
                *initial = InitialDelay {
                    delay_ms,
                    remaining_ms: (initial.remaining_ms - initial.delay_ms).max(0),
                    member_added: false,
                };
                cx.timers.set(Timer::Join(self.id.clone()), cx.after(delay_ms));
            }
            _ => self.complete_join(cx),
        }
    }

    /// Ends the join phase. The next generation consists of the members that have joined and of all static
    /// members, which stay until their sessions expire.
    pub(crate) fn complete_join(&mut self, cx: &mut GroupContext<'_>) {
        cx.timers.cancel(&Timer::Join(self.id.clone()));
        let removed = self.remove_absent(cx);
        if !self.members().is_empty() && !self.elect_joined_leader() {
            // Only static members are left, and none has joined. They stay until their sessions expire.
            let deadline = cx.after(self.rebalance_timeout_ms().max(1));
            cx.timers.set(Timer::Join(self.id.clone()), deadline);
            return;
        }
        let joined = self.members().iter().filter(|(_, member)| member.join.is_some());
        let slowest = joined.max_by_key(|(_, member)| member.joined_at);
        let slowest = slowest.map(|(id, member)| (member.participant(id), member.joined_at));
        self.next_generation(cx.now);
        self.history.joined(cx.now, self.generation, slowest, removed);
        if self.state() == State::Empty {
            self.history.finished(cx.now);
            let record = self.store(&BTreeMap::new());
            cx.append(vec![GroupRecord::Group(self.id.clone(), Some(record))], None);
        } else {
            self.tell_generation(cx);
        }
    }

    /// Removes the dynamic members that have not joined.
    fn remove_absent(&mut self, cx: &mut GroupContext<'_>) -> Vec<Participant> {
        let absent = |(_, member): &(&MemberId, &Member)| {
            member.join.is_none() && member.instance_id.is_none()
        };
        let absent: Vec<MemberId> =
            self.members().iter().filter(absent).map(|(id, _)| id.clone()).collect();
        let removed = absent.iter().filter_map(|member_id| {
            self.discard(member_id, cx).map(|member| member.participant(member_id))
        });
        removed.collect()
    }

    /// Ensures that the leader is a member that has joined. Returns `false` if none has.
    fn elect_joined_leader(&mut self) -> bool {
        let has_come = |id: &MemberId| self.member(id).is_some_and(|m| m.join.is_some());
        if !self.leader.as_ref().is_some_and(has_come) {
            let Some(next) = self.members().keys().find(|id| has_come(id)).cloned() else {
                return false;
            };
            self.leader = Some(next);
        }
        true
    }

    /// Responds to all parked JoinGroup requests and starts the sync phase.
    fn tell_generation(&mut self, cx: &mut GroupContext<'_>) {
        let group_id = self.id.clone();
        let responses: Vec<JoinResponse> =
            self.members().keys().map(|member_id| self.joined(member_id, true)).collect();
        for response in responses {
            let member_id = response.member_id.clone();
            let member = self.member_mut(&member_id).expect("a member of this generation");
            cx.respond_to_join(member, response);
            let timeout_ms = member.session_timeout_ms.into();
            cx.extend_session(&group_id, &member_id, member, timeout_ms);
            member.is_new = false;
            self.unsynced.insert(member_id);
        }
        let deadline = cx.after(self.rebalance_timeout_ms());
        cx.timers.set(Timer::Sync(group_id), deadline);
    }
}

/// An error response, which repeats the member id.
fn reject(member_id: &MemberId, code: ErrorCode) -> JoinResponse {
    JoinResponse::rejected(member_id.clone(), code)
}
