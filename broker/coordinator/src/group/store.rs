//! The records of a shard, and the requests that wait for their commit.
//!
//! Invariants: a parked token gets exactly one response, or is canceled. Actions that wait for appends are in
//! the order of the appends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicPartition};

use super::classic::member::Member;
use super::ids::{GroupId, MemberId, Text};
use super::records::modern::{ModernKey, ModernValue};
use super::records::{
    CommittedOffset, GroupMetadata, GroupRecord, OffsetKey, PendingKey, PendingOffset,
};
use super::response::GroupResponse;
use super::usage::{GroupUsages, Weight};
use super::{Effect, Group, Token};
use crate::timeline_map::{Seq, TimelineMap};

/// The largest batch of many small records, in bytes. Well below any `message.max.bytes` used in practice.
const BATCH_BYTES_MAX: usize = 256 * 1024;

/// The persistent state of a shard, and the actions that follow its next commits.
#[derive(Debug, Default)]
pub(crate) struct GroupStore {
    pub(crate) offsets: TimelineMap<OffsetKey, CommittedOffset>,
    pub(crate) metadata: TimelineMap<GroupId, Arc<GroupMetadata>>,
    /// The offsets of open transactions.
    pub(crate) pending: TimelineMap<PendingKey, PendingOffset>,
    /// The parts of consumer groups, share groups and streams groups.
    pub(crate) modern: TimelineMap<ModernKey, ModernValue>,
    /// The user toward whose limits each group counts.
    pub(crate) owners: TimelineMap<GroupId, Text>,
    /// Only on a leader: the usage of each group that has an owner.
    pub(crate) usages: GroupUsages,
    last: Seq,
    awaiting: VecDeque<(Seq, AfterCommit)>,
    parked: BTreeMap<Token, ParkedRequest>,
}

/// The action that follows the commit of an append. If the append is rejected, its effects are rolled back
/// instead.
#[derive(Debug)]
pub(crate) enum AfterCommit {
    /// Send this response.
    Reply(Token, GroupResponse),
    /// The group now exists.
    Created(GroupId),
    /// Send the leader's assignment to the members of this generation.
    Assigned {
        group_id: GroupId,
        generation: i32,
        /// The assignment of each member.
        assignments: BTreeMap<MemberId, Bytes>,
    },
    /// Another process has replaced a static member.
    StaticReplaced {
        group_id: GroupId,
        /// The new id.
        member_id: MemberId,
        /// The old id, and the member as it was before.
        old: (MemberId, Box<Member>),
        /// The leader at that time, by its old id.
        leader: MemberId,
        /// Whether the new process understands an instruction to skip the assignment.
        can_skip_assignment: bool,
    },
}

/// What a parked request waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParkedRequest {
    /// The commit of an append.
    Commit,
    /// The end of the join phase; a member's JoinGroup.
    Join(GroupId, MemberId),
    /// The leader's assignment; a member's SyncGroup.
    Sync(GroupId, MemberId),
}

impl GroupStore {
    /// The number of the last append.
    pub(crate) fn last(&self) -> Seq {
        self.last
    }

    /// The groups that have committed records, sorted.
    pub(crate) fn committed_groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> =
            self.metadata.iter_committed().map(|(group_id, _)| group_id.clone()).collect();
        let mut last = None;
        for (OffsetKey { group_id, .. }, _) in self.offsets.iter_committed() {
            // Sorted by group, so each group is added once.
            if last != Some(group_id) {
                groups.push(group_id.clone());
            }
            last = Some(group_id);
        }
        groups.extend(self.pending.iter_committed().map(|(key, _)| key.group_id.clone()));
        groups.extend(self.modern.iter_committed().map(|(key, _)| key.group_id.clone()));
        sorted_unique(groups)
    }

    /// The records of a modern group, including uncommitted ones.
    pub(crate) fn modern_of(
        &self,
        group_id: &GroupId,
    ) -> impl Iterator<Item = (&ModernKey, &ModernValue)> {
        let from = self.modern.range(&ModernKey::first_of(group_id));
        from.take_while(move |(key, _)| key.group_id == *group_id)
    }

    /// The committed records of a modern group.
    pub(crate) fn committed_modern_of(
        &self,
        group_id: &GroupId,
    ) -> impl Iterator<Item = (&ModernKey, &ModernValue)> {
        let from = self.modern.range_committed(&ModernKey::first_of(group_id));
        from.take_while(move |(key, _)| key.group_id == *group_id)
    }

    /// A group as its records describe it, including uncommitted ones. One that has only offsets is a classic
    /// group without members.
    pub(crate) fn recorded_group(&self, group_id: &GroupId, now: Timestamp) -> Option<Group> {
        let has_offsets = self.offsets_of(group_id).next().is_some()
            || self.pending_of(group_id).next().is_some();
        let metadata = self.metadata.get(group_id).map(|metadata| &**metadata);
        Group::load(group_id, metadata, self.modern_of(group_id), has_offsets, now)
    }

    /// Like [`recorded_group`](Self::recorded_group), with committed records only.
    pub(crate) fn committed_group(&self, group_id: &GroupId) -> Option<Group> {
        let has_offsets = self.committed_offsets_of(group_id).next().is_some();
        let metadata = self.metadata.get_committed(group_id).map(|metadata| &**metadata);
        let modern = self.committed_modern_of(group_id);
        Group::load(group_id, metadata, modern, has_offsets, Timestamp::NONE)
    }

    /// Those of a group's tombstones that remove something.
    pub(crate) fn needed(&self, tombstones: Vec<GroupRecord>) -> impl Iterator<Item = GroupRecord> {
        tombstones.into_iter().filter(|record| match record {
            GroupRecord::Group(group_id, _) => self.metadata.get(group_id).is_some(),
            GroupRecord::Modern(key, _) => self.modern.get(key).is_some(),
            _ => true,
        })
    }

    /// The keys of a group's offsets that belong to open transactions.
    pub(crate) fn pending_of(&self, group_id: &GroupId) -> impl Iterator<Item = &PendingKey> {
        let tp = TopicPartition::new("", PartitionIndex(i32::MIN));
        let from = self.pending.range(&PendingKey::first_of(group_id, &tp));
        from.map(|(key, _)| key).take_while(move |key| key.group_id == *group_id)
    }

    /// Whether an open transaction includes an offset of this partition.
    pub(crate) fn has_pending(&self, group_id: &GroupId, tp: &TopicPartition) -> bool {
        let mut from = self.pending.range(&PendingKey::first_of(group_id, tp));
        from.next().is_some_and(|(key, _)| key.group_id == *group_id && key.tp == *tp)
    }

    /// The offsets of a group, by topic and partition, including uncommitted ones.
    pub(crate) fn offsets_of(
        &self,
        group_id: &GroupId,
    ) -> impl Iterator<Item = (&OffsetKey, &CommittedOffset)> {
        let from = self.offsets.range(&OffsetKey::first_of(group_id));
        from.take_while(move |(key, _)| key.group_id == *group_id)
    }

    /// The committed offsets of a group, by topic and partition.
    pub(crate) fn committed_offsets_of(
        &self,
        group_id: &GroupId,
    ) -> impl Iterator<Item = (&OffsetKey, &CommittedOffset)> {
        let from = self.offsets.range_committed(&OffsetKey::first_of(group_id));
        from.take_while(move |(key, _)| key.group_id == *group_id)
    }

    /// The weight of all records of a group, including uncommitted ones.
    pub(crate) fn weight_of(&self, group_id: &GroupId) -> usize {
        let offsets = self.offsets_of(group_id).map(|(key, value)| value.weight(key));
        let modern = self.modern_of(group_id).map(|(key, value)| value.weight(key));
        let pending = self.pending_of(group_id);
        let pending = pending.filter_map(|key| Some(self.pending.get(key)?.weight(key)));
        let metadata = self.metadata.get(group_id).map(|value| value.weight(group_id));
        offsets.chain(modern).chain(pending).chain(metadata).sum()
    }

    /// Appends records as one batch. `after` is executed once they are committed.
    pub(crate) fn append(
        &mut self,
        records: Vec<GroupRecord>,
        after: Option<AfterCommit>,
        out: &mut Vec<Effect>,
    ) {
        assert!(!records.is_empty(), "an append has records");
        self.last = self.last.next();
        let seq = self.last;
        for record in &records {
            let usages = &mut self.usages;
            let id = record.group_id();
            match record.clone() {
                GroupRecord::Offset(key, value) => {
                    usages.replace(id, &key, &self.offsets, value.as_ref());
                    self.offsets.append(key, value, seq);
                }
                GroupRecord::Group(key, value) => {
                    usages.replace(id, &key, &self.metadata, value.as_ref());
                    self.metadata.append(key, value, seq);
                }
                GroupRecord::Pending(key, value) => {
                    usages.replace(id, &key, &self.pending, value.as_ref());
                    self.pending.append(key, value, seq);
                }
                GroupRecord::Modern(key, value) => {
                    usages.replace(id, &key, &self.modern, value.as_ref());
                    self.modern.append(key, value, seq);
                }
                GroupRecord::Owner(key, value) => self.owners.append(key, value, seq),
            }
        }
        if let Some(after) = after {
            self.after_last(after);
        }
        out.push(Effect::Append { seq, records });
    }

    /// Appends many small records as several batches, each small enough for any partition.
    pub(crate) fn append_in_batches(&mut self, records: Vec<GroupRecord>, out: &mut Vec<Effect>) {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for record in records {
            if bytes + record.bytes() > BATCH_BYTES_MAX && !batch.is_empty() {
                self.append(std::mem::take(&mut batch), None, out);
                bytes = 0;
            }
            bytes += record.bytes();
            batch.push(record);
        }
        if !batch.is_empty() {
            self.append(batch, None, out);
        }
    }

    /// Executes `after` once the last append is committed. That append must be from the same call.
    pub(crate) fn after_last(&mut self, after: AfterCommit) {
        if let AfterCommit::Reply(token, _) = &after {
            self.park(*token, ParkedRequest::Commit);
        }
        self.awaiting.push_back((self.last, after));
    }

    /// Sends the response once everything appended so far is committed. The number to wait for is not
    /// [`last`](Self::last), because the log may have rejected that append.
    pub(crate) fn reply_after_last(
        &mut self,
        token: Token,
        response: GroupResponse,
        out: &mut Vec<Effect>,
    ) {
        let last = self.offsets.last_pending().max(self.metadata.last_pending());
        match last.max(self.pending.last_pending()).max(self.modern.last_pending()) {
            Some(seq) => {
                self.park(token, ParkedRequest::Commit);
                self.awaiting.push_back((seq, AfterCommit::Reply(token, response)));
            }
            None => out.push(Effect::Reply { token, response }),
        }
    }

    /// Commits all appends up to `seq` and returns the next action that is due. Call this until it returns
    /// `None`.
    pub(crate) fn commit(&mut self, seq: Seq) -> Option<AfterCommit> {
        self.offsets.commit(seq);
        self.metadata.commit(seq);
        self.pending.commit(seq);
        self.modern.commit(seq);
        self.owners.commit(seq);
        let (awaited, _) = self.awaiting.front()?;
        if *awaited > seq { None } else { self.awaiting.pop_front().map(|(_, after)| after) }
    }

    /// Rolls back the appends from `seq` on, which the log rejected. Returns the groups that they belonged
    /// to, the keys of modern groups among them, and the actions that would have followed.
    pub(crate) fn reject(&mut self, seq: Seq) -> (Vec<GroupId>, Vec<ModernKey>, Vec<AfterCommit>) {
        let mut groups: Vec<GroupId> = self.metadata.reject(seq);
        groups.extend(self.offsets.reject(seq).into_iter().map(|key| key.group_id));
        groups.extend(self.pending.reject(seq).into_iter().map(|key| key.group_id));
        groups.extend(self.owners.reject(seq));
        let modern = self.modern.reject(seq);
        groups.extend(modern.iter().map(|key| key.group_id.clone()));
        let kept = self.awaiting.partition_point(|(awaited, _)| *awaited < seq);
        let waiting = self.awaiting.split_off(kept).into_iter().map(|(_, after)| after);
        (sorted_unique(groups), modern, waiting.collect())
    }

    pub(crate) fn park(&mut self, token: Token, place: ParkedRequest) {
        let earlier = self.parked.insert(token, place);
        assert!(earlier.is_none(), "a token names one request");
    }

    /// Responds to a parked request, unless it was canceled.
    pub(crate) fn reply(&mut self, token: Token, response: GroupResponse, out: &mut Vec<Effect>) {
        if self.parked.remove(&token).is_some() {
            out.push(Effect::Reply { token, response });
        }
    }

    /// Cancels a request whose client no longer waits.
    pub(crate) fn cancel(&mut self, token: Token) -> Option<ParkedRequest> {
        self.parked.remove(&token)
    }

    /// The number of parked requests.
    pub(crate) fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Handles the loss of the leadership: drops uncommitted changes and fails all parked requests.
    pub(crate) fn lose(&mut self, out: &mut Vec<Effect>) {
        self.offsets.forget_pending();
        self.metadata.forget_pending();
        self.pending.forget_pending();
        self.modern.forget_pending();
        self.owners.forget_pending();
        self.usages = GroupUsages::default();
        self.awaiting.clear();
        for token in std::mem::take(&mut self.parked).into_keys() {
            let response = GroupResponse::Failed(ErrorCode::NotCoordinator);
            out.push(Effect::Reply { token, response });
        }
    }
}

fn sorted_unique(mut groups: Vec<GroupId>) -> Vec<GroupId> {
    groups.sort_unstable();
    groups.dedup();
    groups
}
