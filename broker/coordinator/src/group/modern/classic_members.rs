//! Members that use the classic protocol in a consumer group, while the clients of a group are upgraded one
//! by one (KIP-848, "Online migration").
//!
//! To such a member, each of its steps looks like a rebalance: a heartbeat makes it join again, JoinGroup
//! takes the step, and SyncGroup returns the partitions. Its generation is its member epoch. No member leads,
//! since the coordinator computes the assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp};

use super::ModernGroup;
use super::heartbeat::Update;
use crate::group::assignment::{Assigned, Assignment, MemberState};
use crate::group::classic::subscription::{CONSUMER, ConsumerSubscription};
use crate::group::client::Protocol;
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::{GroupId, InstanceId, MemberId};
use crate::group::kind::Kind;
use crate::group::records::modern::{ClassicProtocol, Subscription};
use crate::group::request::{HeartbeatRequest, JoinRequest, LeavingMember, SyncRequest};
use crate::group::response::{GroupResponse, JoinResponse, LeftMember, Outcome, SyncResponse};
use crate::group::roster::Membership;
use crate::group::timers::Timer;
use crate::group::{Effect, Group, GroupShard, Token};
use crate::wire::put_text;

impl GroupShard {
    /// JoinGroup in a consumer group. `new_id` is for a member without an id.
    pub(crate) fn join_modern(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: &JoinRequest,
        new_id: Option<&MemberId>,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Option<GroupResponse> {
        let member_id = new_id.unwrap_or(&request.member_id).clone();
        let mut result = Ok(());
        self.with_modern(group_id, now, out, |group, cx| {
            result = group.join_classic(token, request, &member_id, cx);
        });
        let code = result.err()?;
        let known_id =
            if code == ErrorCode::MemberIdRequired { member_id } else { request.member_id.clone() };
        Some(GroupResponse::Join(JoinResponse::rejected(known_id, code)))
    }

    /// LeaveGroup in a consumer group.
    pub(crate) fn leave_modern_classic(
        &mut self,
        group_id: &GroupId,
        members: &[LeavingMember],
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Vec<LeftMember> {
        let mut results = Vec::with_capacity(members.len());
        for leaving in members {
            let LeavingMember { member_id, instance_id, reason } = leaving;
            let found = match self.groups.get(group_id) {
                Some(Group::Modern(group)) => group.find_leaving(member_id, instance_id.as_ref()),
                // The previous member was the last one with the consumer protocol.
                _ => Err(ErrorCode::UnknownMemberId),
            };
            if let Ok(member_id) = &found {
                self.fence(group_id, member_id, Cause::MemberLeft(reason.clone()), now, out);
            }
            let error = found.err().unwrap_or(ErrorCode::None);
            let member_id = member_id.clone();
            let instance_id = instance_id.clone();
            results.push(LeftMember { member_id, instance_id, error });
        }
        results
    }
}

impl ModernGroup {
    /// A member that LeaveGroup removes. An administrator can remove members of either protocol, and names a
    /// static one by its instance alone.
    fn find_leaving(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
    ) -> Result<MemberId, ErrorCode> {
        match instance_id.and_then(|instance_id| self.roster.static_member(instance_id)) {
            _ if self.roster.kind != Kind::Consumer => Err(ErrorCode::UnknownMemberId),
            Some(present) if member_id.is_empty() => Ok(present.clone()),
            _ => self.roster.find(member_id, instance_id).map_err(|rejection| rejection.error),
        }
    }

    /// A member that uses the classic protocol.
    fn find_classic(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
    ) -> Result<MemberId, ErrorCode> {
        let found =
            self.roster.find(member_id, instance_id).map_err(|rejection| rejection.error)?;
        let is_classic = self.roster.member(&found).is_some_and(|it| it.classic.is_some());
        if is_classic { Ok(found) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// Whether a member with these protocols can join: it must have one in common with all others that use
    /// the classic protocol.
    fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        let mut common: BTreeSet<_> = protocols.iter().map(|protocol| &protocol.name).collect();
        for other in self.roster.members().values().filter_map(|member| member.classic.as_ref()) {
            let names = other.protocols.iter().map(|protocol| &protocol.name);
            common = names.filter(|name| common.contains(name)).collect();
        }
        protocol_type == CONSUMER && !common.is_empty()
    }

    fn join_classic(
        &mut self,
        token: Token,
        request: &JoinRequest,
        member_id: &MemberId,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        if !self.supports(&request.protocol_type, &request.protocols) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let protocol = &request.protocols[0];
        let subscription = ConsumerSubscription::read(&protocol.metadata);
        let subscription = subscription.map_err(|_| ErrorCode::InconsistentGroupProtocol)?;
        let has_no_id = request.member_id.is_empty();
        let instance_id = request.instance_id.as_ref();
        let present = instance_id.and_then(|instance_id| self.roster.static_member(instance_id));
        let membership = match present {
            Some(present) if has_no_id => Membership::Replaces(present.clone()),
            _ if self.roster.members().contains_key(member_id) => {
                self.roster.find(member_id, instance_id).map_err(|rejection| rejection.error)?;
                Membership::Known
            }
            _ if instance_id.is_some() && !has_no_id => return Err(ErrorCode::UnknownMemberId),
            _ if self.roster.members().len() >= cx.config.consumer_max_size => {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            _ if has_no_id && instance_id.is_none() && request.requires_member_id => {
                return Err(ErrorCode::MemberIdRequired);
            }
            _ => Membership::New,
        };
        let owned = subscription.owned_ids(&request.metadata);
        let rebalance_timeout_ms = request.rebalance_timeout_ms;
        let update = Update {
            member_id: member_id.clone(),
            subscription: Subscription {
                instance_id: request.instance_id.clone(),
                rack: subscription.rack,
                client: request.client.clone(),
                topics: subscription.topics,
                pattern: None,
                rebalance_timeout_ms,
                assignor: None,
                classic: Some(ClassicProtocol {
                    session_timeout_ms: request.session_timeout_ms,
                    protocols: request.protocols.clone(),
                }),
            },
            membership,
            owned: Some(owned),
        };
        let mut records = Vec::new();
        let current = self.update(update, &[], &request.metadata, &mut records, cx);
        self.roster.extend_session(member_id, request.session_timeout_ms, cx);
        let sync = Timer::Rebalance(self.roster.id.clone(), member_id.clone());
        cx.timers.set(sync, cx.after(rebalance_timeout_ms));
        let response = JoinResponse {
            error: ErrorCode::None,
            generation: current.epoch,
            protocol_type: Some(CONSUMER.into()),
            protocol: Some(protocol.name.clone()),
            leader: MemberId::default(),
            skip_assignment: false,
            member_id: member_id.clone(),
            members: Vec::new(),
        };
        cx.reply_after(records, token, GroupResponse::Join(response));
        Ok(())
    }

    /// SyncGroup in a consumer group.
    pub(crate) fn sync_classic(
        &mut self,
        token: Token,
        request: &SyncRequest,
        metadata: &MetadataImage,
        cx: &mut GroupContext<'_>,
    ) -> Outcome {
        let member_id = self.find_classic(&request.member_id, request.instance_id.as_ref())?;
        let member = Arc::clone(&self.roster.members()[&member_id]);
        let current = self.roster.current(&member_id);
        let classic = member.classic.as_ref().expect("just checked");
        if request.generation != current.epoch {
            return Err(ErrorCode::IllegalGeneration);
        }
        let protocol = &classic.protocols[0];
        let is_other_type = request.protocol_type.as_deref().is_some_and(|it| it != CONSUMER);
        if is_other_type || request.protocol.as_ref().is_some_and(|it| *it != protocol.name) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if self.roster.epoch > current.epoch && current.state != MemberState::UnrevokedPartitions {
            self.call_back(&member_id, cx);
            return Err(ErrorCode::RebalanceInProgress);
        }
        // A coordinator that has just taken over may not know all topics before the next JoinGroup.
        let assignment = write_assignment(&current.assigned, metadata, version_of(protocol));
        let assignment = assignment.ok_or(ErrorCode::RebalanceInProgress)?;
        cx.timers.cancel(&Timer::Rebalance(self.roster.id.clone(), member_id.clone()));
        self.roster.extend_session(&member_id, classic.session_timeout_ms, cx);
        let response = GroupResponse::Sync(SyncResponse {
            protocol_type: Some(CONSUMER.into()),
            protocol: Some(protocol.name.clone()),
            assignment,
        });
        cx.reply_after(Vec::new(), token, response);
        Ok(None)
    }

    /// Heartbeat in a consumer group.
    pub(crate) fn heartbeat_classic(
        &mut self,
        request: &HeartbeatRequest,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        let member_id = self.find_classic(&request.member_id, request.instance_id.as_ref())?;
        let current = self.roster.current(&member_id);
        if request.generation != current.epoch {
            return Err(ErrorCode::IllegalGeneration);
        }
        let classic = self.roster.members()[&member_id].classic.as_ref().expect("just checked");
        self.roster.extend_session(&member_id, classic.session_timeout_ms, cx);
        let has_a_step = match current.state {
            MemberState::UnrevokedPartitions => true,
            MemberState::UnreleasedPartitions => !self.waits_for_others(&member_id),
            MemberState::Stable => false,
        };
        if current.epoch < self.roster.epoch || has_a_step {
            self.call_back(&member_id, cx);
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    /// From now on, a member has its rebalance timeout to join again.
    fn call_back(&self, member_id: &MemberId, cx: &mut GroupContext<'_>) {
        let timeout = cx.after(self.roster.members()[member_id].rebalance_timeout_ms);
        cx.timers
            .no_later_than(Timer::Rebalance(self.roster.id.clone(), member_id.clone()), timeout);
    }
}

/// The version of a member's `ConsumerProtocolSubscription`, in which its assignment is written.
fn version_of(protocol: &Protocol) -> i16 {
    protocol.metadata.first_chunk().map_or(0, |version| i16::from_be_bytes(*version))
}

/// Writes a `ConsumerProtocolAssignment`. `None` if a topic's name is unknown.
pub(super) fn write_assignment(
    partitions: &Assigned,
    metadata: &MetadataImage,
    version: i16,
) -> Option<Bytes> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in partitions.keys() {
        let name = metadata.topic_by_id(*topic)?.name.as_str();
        topics.entry(name).or_default().push(partition.0);
    }
    let mut assignment = BytesMut::new();
    assignment.put_i16(version);
    assignment.put_i32(topics.len() as i32);
    for (topic, partitions) in topics {
        put_text(&mut assignment, topic);
        assignment.put_i32(partitions.len() as i32);
        for partition in partitions {
            assignment.put_i32(partition);
        }
    }
    // No user data.
    assignment.put_i32(-1);
    Some(assignment.freeze())
}

impl ConsumerSubscription {
    /// The partitions that the member still reads. Those of deleted topics are left out.
    fn owned_ids(&self, metadata: &MetadataImage) -> Assignment {
        let owned = self.owned.iter().filter_map(|(topic, partitions)| {
            let topic = metadata.topic(topic)?.id;
            Some(partitions.iter().map(move |partition| (topic, PartitionIndex(*partition))))
        });
        owned.flatten().collect()
    }
}
