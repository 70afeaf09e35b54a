//! DescribeGroups, ConsumerGroupDescribe, ShareGroupDescribe, StreamsGroupDescribe, ListGroups, DeleteGroups.

use std::borrow::Cow;
use std::sync::Arc;

use vltava_protocol::ErrorCode;

use super::classic::ClassicGroup;
use super::classic::member::Member;
use super::classic::state::State;
use super::ids::{GroupId, MemberId, Text};
use super::kind::Kind;
use super::modern::ModernGroup;
use super::records::GroupRecord;
use super::records::modern::Subscription;
use super::request::ListFilter;
use super::response::{
    DescribedGroup, DescribedMember, DescribedModern, GroupResponse, ListedGroup, ModernMember,
    Outcome, Rejection,
};
use super::{Effect, Group, GroupShard, Token, streams_group};

impl GroupShard {
    /// DescribeGroups. The protocol and the members' metadata are only returned for a stable group.
    pub(crate) fn describe(
        &self,
        group_id: &GroupId,
        knows_group_id_not_found: bool,
    ) -> GroupResponse {
        let group = self.committed_group(group_id);
        let message = match group.as_deref() {
            Some(Group::Classic(group)) => return GroupResponse::Describe(describe(group)),
            Some(_) => format!("Group {group_id} is not a classic group."),
            None => format!("Group {group_id} not found."),
        };
        let mut described = missing(group_id.clone());
        if knows_group_id_not_found {
            described.error = ErrorCode::GroupIdNotFound;
            described.error_message = Some(message);
        }
        GroupResponse::Describe(described)
    }

    /// ConsumerGroupDescribe, ShareGroupDescribe and StreamsGroupDescribe.
    pub(crate) fn describe_modern(&self, group_id: &GroupId, kind: Kind) -> GroupResponse {
        let message = match self.committed_group(group_id).as_deref() {
            Some(Group::Modern(group)) if group.roster.kind == kind => {
                return GroupResponse::DescribeModern(self.describe_members(group));
            }
            Some(Group::Streams(group)) if kind == Kind::Streams => {
                let topology = group.topology.clone();
                return GroupResponse::DescribeStreams(Box::new(group.describe()), topology);
            }
            Some(_) => format!("Group {group_id} is not a {} group.", kind.name()),
            None => format!("Group {group_id} not found."),
        };
        GroupResponse::Rejected(Rejection { error: ErrorCode::GroupIdNotFound, message })
    }

    fn describe_members(&self, group: &ModernGroup) -> DescribedModern {
        let member = |(member_id, subscription): (&MemberId, &Arc<Subscription>)| {
            let current = group.roster.current(member_id);
            ModernMember {
                member_id: member_id.clone(),
                epoch: current.epoch,
                subscription: Arc::clone(subscription),
                assignment: current.assigned.keys().copied().collect(),
                target: group.roster.target(member_id),
            }
        };
        DescribedModern {
            state: group.roster.state().name(),
            epoch: group.roster.epoch,
            target_epoch: group.roster.target_epoch,
            assignor: self.assignor_of(group),
            members: group.roster.members().iter().map(member).collect(),
        }
    }

    /// Kafka's name of the assignor that a group uses.
    pub fn assignor_of(&self, group: &ModernGroup) -> &'static str {
        match group.roster.kind {
            Kind::Consumer => group.assignor(self.config.assignors[0]).name(),
            Kind::Share => "simple",
            Kind::Streams => streams_group::ASSIGNOR,
        }
    }

    /// ListGroups: the groups of this leader, by id.
    pub fn list(&self, filter: &ListFilter) -> Vec<ListedGroup> {
        // A group with an uncommitted deletion is only in the committed part.
        let mut ids: Vec<&GroupId> = self.groups.keys().collect();
        ids.extend(self.store.metadata.pending_keys());
        ids.extend(self.store.offsets.pending_keys().map(|key| &key.group_id));
        ids.extend(self.store.modern.pending_keys().map(|key| &key.group_id));
        ids.sort_unstable();
        ids.dedup();
        let groups = ids.into_iter().filter_map(|group_id| self.committed_group(group_id));
        let list = |group: Cow<'_, Group>| ListedGroup {
            group_id: group.id().clone(),
            protocol_type: group.protocol_type(),
            state: group.state_name(),
            group_type: group.type_name(),
        };
        let is_wanted = |group: &ListedGroup| {
            filter.types.allows(group.group_type) && filter.states.allows(group.state)
        };
        groups.map(list).filter(is_wanted).collect()
    }

    /// A group, if its existence is committed. The members of a classic group are the current ones.
    fn committed_group(&self, group_id: &GroupId) -> Option<Cow<'_, Group>> {
        let is_pending = || self.store.modern.pending_keys().any(|key| key.group_id == *group_id);
        match self.groups.get(group_id) {
            Some(group @ Group::Classic(classic)) if classic.state() != State::Empty => {
                Some(Cow::Borrowed(group))
            }
            Some(group @ (Group::Modern(_) | Group::Streams(_))) if !is_pending() => {
                Some(Cow::Borrowed(group))
            }
            Some(group @ Group::Classic(_)) => {
                let recorded = self.store.committed_group(group_id)?;
                let is_same = matches!(recorded, Group::Classic(_));
                Some(if is_same { Cow::Borrowed(group) } else { Cow::Owned(recorded) })
            }
            _ => self.store.committed_group(group_id).map(Cow::Owned),
        }
    }

    /// DeleteGroups: the group and its offsets, if it has no members.
    pub(crate) fn delete(
        &mut self,
        token: Token,
        group_id: &GroupId,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        let group = self.groups.get(group_id).ok_or(ErrorCode::GroupIdNotFound)?;
        if group.member_count() > 0 {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let tombstones = group.tombstones();
        let offsets = self.store.offsets_of(group_id);
        let mut records: Vec<_> =
            offsets.map(|(key, _)| GroupRecord::Offset(key.clone(), None)).collect();
        self.counters.offset_deletions += records.len() as u64;
        records.extend(self.drop_pending_of(group_id));
        records.extend(self.store.needed(tombstones));
        self.store.append_in_batches(records, out);
        self.forget_group(group_id);
        self.store.reply_after_last(token, GroupResponse::Delete, out);
        Ok(None)
    }
}

fn missing(group_id: GroupId) -> DescribedGroup {
    DescribedGroup {
        error: ErrorCode::None,
        error_message: None,
        group_id,
        state: State::Dead.name(),
        protocol_type: Text::default(),
        protocol: Text::default(),
        members: Vec::new(),
    }
}

fn describe(group: &ClassicGroup) -> DescribedGroup {
    let protocol = match group.state() {
        State::Stable => group.protocol.clone(),
        _ => None,
    };
    let member = |(member_id, member): (&MemberId, &Member)| DescribedMember {
        member_id: member_id.clone(),
        instance_id: member.instance_id.clone(),
        client: member.client.clone(),
        metadata: member.metadata(protocol.as_deref()),
        assignment: member.assignment.clone(),
    };
    DescribedGroup {
        state: group.state().name(),
        protocol_type: group.protocol_type.clone().unwrap_or_default(),
        members: group.members().iter().map(member).collect(),
        protocol: protocol.clone().unwrap_or_default(),
        ..missing(group.id.clone())
    }
}
