//! A group changes its protocol while it is running (`GroupMetadataManager.convertToConsumerGroup` and
//! `convertToClassicGroup`).
//!
//! It becomes a consumer group when the first member with the new protocol joins, and a classic group again
//! when the last one leaves. All members keep their partitions meanwhile. The records of the old kind are
//! removed in the same append as those of the new kind are written.

use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp};

use super::ModernGroup;
use super::classic_members::write_assignment;
use crate::group::assignment::{Assigned, MemberAssignment};
use crate::group::classic::member::Member;
use crate::group::classic::subscription::{CONSUMER, ConsumerSubscription};
use crate::group::classic::{ClassicGroup, assignment};
use crate::group::config::Migration;
use crate::group::history::Cause;
use crate::group::ids::{GroupId, MemberId, Text};
use crate::group::kind::Kind;
use crate::group::records::modern::{ClassicProtocol, ModernValue, Part, Subscription};
use crate::group::records::{GroupMetadata, GroupRecord, MemberMetadata};
use crate::group::response::Rejection;
use crate::group::{Effect, Group, GroupShard};

impl GroupShard {
    /// Turns a classic group with members into a consumer group. Returns its records.
    pub(super) fn upgrade(
        &mut self,
        group_id: &GroupId,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Result<Vec<GroupRecord>, Rejection> {
        let reject = |why: &str| {
            let message =
                format!("Group {group_id} is not a consumer group, and cannot become one: {why}.");
            Err(Rejection { error: ErrorCode::GroupIdNotFound, message })
        };
        let Some(Group::Classic(classic)) = self.groups.get(group_id) else {
            return reject("it is gone");
        };
        if !matches!(self.config.migration, Migration::Upgrade | Migration::Bidirectional) {
            return reject("group.consumer.migration.policy does not allow it");
        }
        if !classic.is_of_consumers() {
            return reject("its members are not consumers");
        }
        if classic.members().len() >= self.config.consumer_max_size {
            return reject("it has too many members");
        }
        let mut records = vec![GroupRecord::Group(group_id.clone(), None)];
        let Some(group) = ModernGroup::from_classic(classic, &self.metadata, &mut records, now)
        else {
            return reject("the subscription of a member is malformed");
        };
        self.with_classic(group_id, now, out, |classic, cx| {
            classic.interrupt(ErrorCode::RebalanceInProgress, cx);
        });
        self.forget_group(group_id);
        self.groups.insert(group_id.clone(), Group::Modern(group));
        self.with_modern(group_id, now, out, ModernGroup::resume);
        Ok(records)
    }

    /// Whether a consumer group becomes a classic one when this member leaves.
    pub(crate) fn downgrades_without(&self, group_id: &GroupId, member_id: &MemberId) -> bool {
        let Some(Group::Modern(group)) = self.groups.get(group_id) else { return false };
        let mut others = group.roster.members().iter().filter(|(id, _)| *id != member_id);
        group.roster.kind == Kind::Consumer
            && group.roster.members().contains_key(member_id)
            && group.roster.members().len() > 1
            && group.roster.members().len() - 1 <= self.config.max_size
            && matches!(self.config.migration, Migration::Downgrade | Migration::Bidirectional)
            && others.all(|(_, member)| member.classic.is_some())
    }

    /// Turns a consumer group into a classic one, without this member. The others join again.
    pub(crate) fn downgrade(
        &mut self,
        group_id: &GroupId,
        leaving: &MemberId,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        let Some(Group::Modern(group)) = self.groups.get(group_id) else { return };
        let mut records = group.tombstones();
        let metadata = Arc::new(group.to_classic(leaving, &self.metadata, now));
        let participant = group.roster.participant(leaving);
        records.push(GroupRecord::Group(group_id.clone(), Some(Arc::clone(&metadata))));
        self.forget_group(group_id);
        let classic = ClassicGroup::load(group_id.clone(), &metadata, now);
        self.groups.insert(group_id.clone(), Group::Classic(classic));
        self.store.append_in_batches(records, out);
        self.with_classic(group_id, now, out, |classic, cx| {
            classic.resume(cx);
            classic.prepare(Cause::ProtocolChanged, Some(participant), cx);
        });
    }
}

impl ModernGroup {
    /// The same members with the same partitions, which use the classic protocol. `None` if a subscription or
    /// an assignment is malformed.
    fn from_classic(
        classic: &ClassicGroup,
        metadata: &MetadataImage,
        records: &mut Vec<GroupRecord>,
        now: Timestamp,
    ) -> Option<Self> {
        let mut group = Self::new(classic.id.clone(), Kind::Consumer, now);
        let epoch = classic.generation;
        for (member_id, member) in classic.members() {
            let subscription =
                ConsumerSubscription::read(&member.protocols.first()?.metadata).ok()?;
            let mut assigned = Assigned::new();
            // A member that has just joined has no assignment.
            let topics = if member.assignment.is_empty() {
                Vec::new()
            } else {
                assignment::read(&member.assignment).ok()?
            };
            for (topic, partitions) in topics {
                let Some(topic) = metadata.topic(topic) else { continue };
                let partitions =
                    partitions.into_iter().map(|it| ((topic.id, PartitionIndex(it)), epoch));
                assigned.extend(partitions);
            }
            let current = MemberAssignment {
                epoch,
                previous_epoch: epoch,
                assigned: assigned.clone(),
                ..MemberAssignment::default()
            };
            let target = assigned.into_keys().collect();
            let subscription = Subscription::from_classic(member, subscription);
            let id = || member_id.clone();
            for (part, value) in [
                (Part::Member(id()), ModernValue::Member(Arc::new(subscription))),
                (Part::Target(id()), ModernValue::Target(Arc::new(target))),
                (Part::Current(id()), ModernValue::Current(Arc::new(current))),
            ] {
                group.write(part, Some(value), records);
            }
        }
        group.write(Part::Epoch, Some(ModernValue::Epoch(epoch)), records);
        group.write(Part::TargetEpoch, Some(ModernValue::Epoch(epoch)), records);
        Some(group)
    }

    /// The record of a classic group with all members but one.
    fn to_classic(
        &self,
        leaving: &MemberId,
        metadata: &MetadataImage,
        now: Timestamp,
    ) -> GroupMetadata {
        let others = || self.roster.members().iter().filter(|(id, _)| *id != leaving);
        let classics = || others().filter_map(|(_, member)| member.classic.as_ref());
        let supports = |classic: &ClassicProtocol, name: &Text| {
            classic.protocols.iter().any(|protocol| protocol.name == *name)
        };
        let first = classics().next().into_iter().flat_map(|classic| &classic.protocols);
        let mut names = first.map(|protocol| &protocol.name);
        let protocol =
            names.find(|name| classics().all(|classic| supports(classic, name))).cloned();
        let member = |(member_id, member): (&MemberId, &Arc<Subscription>)| {
            let classic = member.classic.as_ref()?;
            let chosen = classic.protocols.iter().find(|it| Some(&it.name) == protocol.as_ref())?;
            let assigned = &self.roster.current(member_id).assigned;
            Some(MemberMetadata {
                member_id: member_id.clone(),
                instance_id: member.instance_id.clone(),
                client_id: member.client.id.clone(),
                client_host: member.client.host.clone(),
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                session_timeout_ms: classic.session_timeout_ms,
                subscription: chosen.metadata.clone(),
                // All members join again, so the assignment is only for display.
                assignment: write_assignment(assigned, metadata, 0).unwrap_or_default(),
            })
        };
        let members: Vec<_> = others().filter_map(member).collect();
        GroupMetadata {
            protocol_type: CONSUMER.into(),
            generation: self.roster.epoch,
            leader: members.first().map(|member| member.member_id.clone()),
            protocol,
            state_timestamp: now,
            members,
        }
    }
}

impl Subscription {
    fn from_classic(member: &Member, subscription: ConsumerSubscription) -> Self {
        Self {
            instance_id: member.instance_id.clone(),
            rack: subscription.rack,
            client: member.client.clone(),
            topics: subscription.topics,
            pattern: None,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            assignor: None,
            classic: Some(ClassicProtocol {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            }),
        }
    }
}
