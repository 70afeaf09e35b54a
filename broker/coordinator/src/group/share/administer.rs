//! What people change in a share group: where it reads, and what becomes of records that were set aside.

use std::collections::BTreeMap;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Timestamp, TopicId, TopicName};

use super::deliver::Taker;
use super::records::ShareKey;
use super::request::ShareRequest;
use super::{Changed, Holder, RunState, SharePartition, block_of};
use crate::group::ids::{GroupId, MemberId};
use crate::group::modern::assignment::TopicIdPartition;
use crate::group::modern::records::{ModernValue, Part};
use crate::group::modern::{Kind, ModernGroup};
use crate::group::offsets::Answer;
use crate::group::records::GroupRecord;
use crate::group::response::GroupResponse;
use crate::group::{Effect, Group, GroupShard, Token};

/// How far a share group is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedOffset {
    pub partition: TopicIdPartition,
    /// The first offset that is not done.
    pub start: i64,
    /// How many after it are.
    pub done_ahead: i64,
}

/// Records that a member held when the group was reset, and on which it may still work.
#[derive(Clone, Debug)]
pub(super) struct Voided {
    partition: TopicIdPartition,
    member_id: MemberId,
    offsets: Vec<i64>,
    until: Timestamp,
}

/// A change of a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedChange {
    /// AlterShareGroupOffsets: each partition begins at this offset. Only without members. A group that does
    /// not exist is created.
    Reset(Vec<(TopicIdPartition, i64)>),
    /// The same, also with members. What they say about the records that they hold is refused.
    Restart(Vec<(TopicIdPartition, i64)>),
    /// DeleteShareGroupOffsets. Only without members.
    Delete(Vec<TopicId>),
    /// Delivers records again that were set aside: those at these offsets, or all of a partition for −1. An
    /// empty list stands for all partitions.
    Redrive(Vec<(TopicIdPartition, i64)>),
}

impl GroupShard {
    /// AlterShareGroupOffsets and DeleteShareGroupOffsets. The response has the number of redriven records.
    pub(crate) fn change_shared(
        &mut self,
        token: Token,
        group_id: &GroupId,
        change: &SharedChange,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Answer {
        let mut records = Vec::new();
        let is_reset = matches!(change, SharedChange::Reset(_) | SharedChange::Restart(_));
        if is_reset && !self.groups.contains_key(group_id) {
            let mut group = ModernGroup::new(group_id.clone(), Kind::Share, now);
            group.write(Part::Epoch, Some(ModernValue::Epoch(group.epoch)), &mut records);
            self.groups.insert(group_id.clone(), Group::Modern(group));
        }
        let Some(Group::Modern(group)) = self.groups.get(group_id) else {
            return Err(ErrorCode::GroupIdNotFound);
        };
        if group.kind != Kind::Share {
            return Err(ErrorCode::GroupIdNotFound);
        }
        let needs_empty = matches!(change, SharedChange::Reset(_) | SharedChange::Delete(_));
        if needs_empty && !group.members().is_empty() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        self.with_modern(group_id, now, out, |group, cx| {
            let count = match change {
                SharedChange::Reset(partitions) | SharedChange::Restart(partitions) => {
                    group.reset_shared(partitions, &mut records)
                }
                SharedChange::Delete(topics) => group.delete_shared(topics, &mut records),
                SharedChange::Redrive(offsets) => group.redrive(offsets, &mut records),
            };
            cx.reply_after(records, token, GroupResponse::SharedChanged(count));
        });
        Ok(None)
    }

    /// Removes what share groups have of deleted topics.
    pub(crate) fn delete_shared_of(
        &mut self,
        topics: &BTreeMap<TopicName, TopicId>,
        out: &mut Vec<Effect>,
    ) {
        let topics: Vec<TopicId> = topics.values().copied().collect();
        let mut records = Vec::new();
        for group in self.groups.values_mut() {
            if let Group::Modern(group) = group {
                group.delete_shared(&topics, &mut records);
            }
        }
        self.store.append_in_batches(records, out);
    }

    /// DescribeShareGroupOffsets.
    pub(crate) fn describe_shared(&self, group_id: &GroupId) -> Answer {
        match self.groups.get(group_id) {
            Some(Group::Modern(group)) if group.kind == Kind::Share => {
                let offsets = group.shared.iter().map(|(partition, shared)| SharedOffset {
                    partition: *partition,
                    start: shared.start(),
                    done_ahead: shared.done_ahead(),
                });
                Ok(Some(GroupResponse::SharedOffsets(offsets.collect())))
            }
            _ => Err(ErrorCode::GroupIdNotFound),
        }
    }
}

impl ModernGroup {
    fn reset_shared(
        &mut self,
        partitions: &[(TopicIdPartition, i64)],
        records: &mut Vec<GroupRecord>,
    ) -> u64 {
        let mut changed = Changed::new();
        for (id, offset) in partitions {
            let shared = self.shared.entry(*id).or_default();
            changed.extend(shared.blocks().into_iter().map(|block| (*id, block)));
            let fresh = SharePartition { end: *offset, ..SharePartition::default() };
            for (first, run) in std::mem::replace(shared, fresh).open {
                if let RunState::Held { by: Holder { member_id, .. }, until, .. } = run.state {
                    let offsets = (first..=run.last).collect();
                    self.session.sharing.voided.push(Voided {
                        partition: *id,
                        member_id,
                        offsets,
                        until,
                    });
                }
            }
        }
        self.write_shared(changed, records);
        0
    }

    /// Forgets the voided deliveries that a request ends, and those whose locks have run out.
    pub(super) fn settle_voided(&mut self, request: &ShareRequest, now: Timestamp) {
        self.session.sharing.voided.retain_mut(|voided| {
            let is_own = *voided.member_id == request.member_id;
            let mut partitions = request.partitions.iter().filter(|_| is_own);
            if let Some(asked) = partitions.find(|asked| asked.id() == voided.partition) {
                let is_ended = |offset| asked.acknowledgements.iter().any(|it| it.ends(offset));
                voided.offsets.retain(|offset| !request.gives_back && !is_ended(*offset));
            }
            !voided.offsets.is_empty() && voided.until > now
        });
    }

    /// Whether a member may still work on voided deliveries.
    pub(super) fn has_voided(&self, member_id: &MemberId) -> bool {
        self.session.sharing.voided.iter().any(|it| it.member_id == *member_id)
    }

    /// Whether a member must wait for voided deliveries before it gets records of a partition: for its own,
    /// because their acknowledgements would pass for those of the new ones, and with an order by key for all.
    pub(super) fn waits_for_voided(&self, partition: TopicIdPartition, taker: &Taker<'_>) -> bool {
        let mut voided = self.session.sharing.voided.iter().filter(|it| it.partition == partition);
        voided.any(|it| taker.settings.is_ordered || it.member_id == taker.holder.member_id)
    }

    fn delete_shared(&mut self, topics: &[TopicId], records: &mut Vec<GroupRecord>) -> u64 {
        let ids: Vec<TopicIdPartition> =
            self.shared.keys().filter(|(topic, _)| topics.contains(topic)).copied().collect();
        for (topic, partition) in ids {
            for block in self.shared[&(topic, partition)].blocks() {
                self.write(Part::Share(ShareKey { topic, partition, block }), None, records);
            }
            self.shared.remove(&(topic, partition));
        }
        0
    }

    fn redrive(
        &mut self,
        wanted: &[(TopicIdPartition, i64)],
        records: &mut Vec<GroupRecord>,
    ) -> u64 {
        let mut changed = Changed::new();
        let mut count = 0;
        for (id, partition) in &mut self.shared {
            let offsets: Vec<i64> =
                wanted.iter().filter(|(it, _)| it == id).map(|(_, offset)| *offset).collect();
            if !wanted.is_empty() && offsets.is_empty() {
                continue;
            }
            let is_all = wanted.is_empty() || offsets.contains(&-1);
            for offset in offsets.iter().filter(|_| !is_all) {
                partition.cut(*offset);
                partition.cut(offset.saturating_add(1));
            }
            for (first, run) in &mut partition.open {
                let is_meant = is_all || offsets.contains(first);
                if is_meant && matches!(run.state, RunState::SetAside { .. }) {
                    run.state = RunState::ready(Timestamp(0));
                    (run.deliveries, run.excused) = (0, 0);
                    count += (run.last - first + 1) as u64;
                    changed.insert((*id, block_of(*first)));
                }
            }
        }
        self.write_shared(changed, records);
        count
    }
}
