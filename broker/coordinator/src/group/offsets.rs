//! Offsets: OffsetCommit, OffsetFetch, OffsetDelete.

use std::collections::BTreeMap;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::classic::ClassicGroup;
use super::classic::state::State;
use super::history::Cause;
use super::ids::{GroupId, TEXT_BYTES_MAX};
use super::kind::Kind;
use super::missed::MissedRecords;
use super::records::{CommittedOffset, GroupRecord, OffsetKey};
use super::request::{ByTopic, OffsetCommitRequest, OffsetFetchRequest, OffsetToCommit};
use super::response::{FetchedOffset, GroupResponse, Outcome};
use super::store::AfterCommit;
use super::{Effect, Group, GroupShard, Token};

impl GroupShard {
    /// OffsetCommit, from a member of the current generation, or from outside the group if it has no members.
    /// A group that does not exist is created as a *simple* group.
    pub(crate) fn commit(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: OffsetCommitRequest,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        if request.restarts_members && request.generation < 0 {
            self.restart_members(group_id, now, out);
        }
        match self.groups.get(group_id) {
            Some(group) => check_commit(group, &request, false)?,
            None if request.generation < 0 => {}
            None if request.knows_group_id_not_found => return Err(ErrorCode::GroupIdNotFound),
            None => return Err(ErrorCode::IllegalGeneration),
        }
        self.with_classic(group_id, now, out, |group, cx| {
            group.committed_offsets(&request.member_id, cx);
        });

        let (offsets, results) = self.new_offsets(group_id, request, now);
        let mut records = Vec::with_capacity(offsets.len());
        for (key, offset) in offsets {
            records.extend(self.drop_pending(&key.group_id, &key.tp, |_| true));
            records.push(GroupRecord::Offset(key, Some(offset)));
        }
        let response = GroupResponse::OffsetCommit(results);
        if records.is_empty() {
            return Ok(Some(response));
        }
        self.make_simple(group_id, now);
        self.store.append(records, Some(AfterCommit::Reply(token, response)), out);
        Ok(None)
    }

    /// Removes all members, so that they join again. What they commit meanwhile is rejected.
    fn restart_members(&mut self, group_id: &GroupId, now: Timestamp, out: &mut Vec<Effect>) {
        self.with_classic(group_id, now, out, ClassicGroup::restart);
        self.with_modern(group_id, now, out, |group, cx| {
            if group.roster.kind == Kind::Consumer {
                group.roster.remove_all(Cause::OffsetsReset, cx);
            }
        });
        self.with_streams(group_id, now, out, |group, cx| {
            group.roster.remove_all(Cause::OffsetsReset, cx);
            group.forget_removed();
        });
    }

    /// Creates the group of offsets that are committed without members, if it does not exist.
    pub(crate) fn make_simple(&mut self, group_id: &GroupId, now: Timestamp) {
        let simple = || Group::Classic(ClassicGroup::new(group_id.clone(), now));
        self.groups.entry(group_id.clone()).or_insert_with(simple);
    }

    /// The offsets to store for a request, and the result for each partition.
    pub(crate) fn new_offsets(
        &mut self,
        group_id: &GroupId,
        request: OffsetCommitRequest,
        now: Timestamp,
    ) -> (Vec<(OffsetKey, CommittedOffset)>, Vec<ByTopic<ErrorCode>>) {
        let OffsetCommitRequest { topics, retention_ms, .. } = request;
        let expire_timestamp =
            retention_ms.map_or(Timestamp::NONE, |ms| Timestamp(now.0.saturating_add(ms)));
        let metadata_max = self.config.offset_metadata_bytes_max;
        let mut offsets = Vec::new();
        let mut results = Vec::with_capacity(topics.len());
        for ByTopic { name, topic_id, partitions } in topics {
            let mut commit = |(partition, offset): (PartitionIndex, OffsetToCommit)| {
                if is_too_large(&offset.metadata, metadata_max) {
                    return (partition, ErrorCode::OffsetMetadataTooLarge);
                }
                let tp = TopicPartition { topic: name.clone(), partition };
                let key = OffsetKey { group_id: group_id.clone(), tp };
                let previous = self.store.offsets.get(&key).filter(|it| it.topic_id == topic_id);
                let previous = previous.map(|it| (it.offset, it.missed));
                let missed = MissedRecords::after_commit(
                    previous,
                    offset.offset,
                    offset.log_start_offset,
                    now,
                );
                let value = CommittedOffset {
                    offset: offset.offset,
                    leader_epoch: offset.leader_epoch,
                    metadata: offset.metadata,
                    commit_timestamp: now,
                    expire_timestamp,
                    topic_id,
                    // The format with an expiration time has no place for it.
                    missed: missed.filter(|_| retention_ms.is_none()),
                };
                offsets.push((key, value));
                (partition, ErrorCode::None)
            };
            let partitions = partitions.into_iter().map(&mut commit).collect();
            results.push(ByTopic { name, topic_id, partitions });
        }
        self.counters.offset_commits += offsets.len() as u64;
        (offsets, results)
    }

    /// OffsetFetch. A partition without an offset is not an error, and neither is a group that does not
    /// exist.
    pub(crate) fn fetch(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: &OffsetFetchRequest,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        if let Some((member_id, epoch)) = &request.member {
            match self.groups.get(group_id) {
                Some(Group::Modern(group)) => group.roster.check_epoch_of(member_id, *epoch)?,
                Some(Group::Streams(group)) => group.roster.check_epoch_of(member_id, *epoch)?,
                Some(Group::Classic(_)) | None => {}
            }
        }
        let topics = match &request.topics {
            Some(topics) => self.fetch_some(group_id, topics, request.require_stable),
            None => self.fetch_all(group_id, request.require_stable),
        };
        let response = GroupResponse::OffsetFetch(topics);
        if request.require_stable {
            // The response includes uncommitted offsets, so it waits for their commit.
            self.store.reply_after_last(token, response, out);
            return Ok(None);
        }
        Ok(Some(response))
    }

    fn fetch_some(
        &self,
        group_id: &GroupId,
        topics: &[ByTopic<()>],
        appended: bool,
    ) -> Vec<ByTopic<FetchedOffset>> {
        let fetch = |topic: &ByTopic<()>, partition: PartitionIndex| {
            let tp = TopicPartition { topic: topic.name.clone(), partition };
            if appended && self.store.has_pending(group_id, &tp) {
                return (partition, FetchedOffset::unstable());
            }
            let key = OffsetKey { group_id: group_id.clone(), tp };
            let found = if appended {
                self.store.offsets.get(&key)
            } else {
                self.store.offsets.get_committed(&key)
            };
            // An offset of an earlier topic with the same name is meaningless for this one.
            let same = |found: &&CommittedOffset| {
                topic.topic_id == TopicId::ZERO
                    || found.topic_id == TopicId::ZERO
                    || topic.topic_id == found.topic_id
            };
            let found = found.filter(same);
            (partition, found.map_or_else(FetchedOffset::none, FetchedOffset::from))
        };
        topics.iter().map(|topic| topic.map(|partition, ()| fetch(topic, partition))).collect()
    }

    fn fetch_all(&self, group_id: &GroupId, appended: bool) -> Vec<ByTopic<FetchedOffset>> {
        let mut topics: Vec<ByTopic<FetchedOffset>> = Vec::new();
        let add = |(key, value): (&OffsetKey, &CommittedOffset)| {
            let begun =
                |last: &ByTopic<_>| last.name == key.tp.topic && last.topic_id == value.topic_id;
            if !topics.last().is_some_and(begun) {
                let name = key.tp.topic.clone();
                topics.push(ByTopic { name, topic_id: value.topic_id, partitions: Vec::new() });
            }
            let last = topics.last_mut().expect("just pushed");
            let offset = if appended && self.store.has_pending(group_id, &key.tp) {
                FetchedOffset::unstable()
            } else {
                FetchedOffset::from(value)
            };
            last.partitions.push((key.tp.partition, offset));
        };
        if appended {
            self.store.offsets_of(group_id).for_each(add);
        } else {
            self.store.committed_offsets_of(group_id).for_each(add);
        }
        topics
    }

    /// OffsetDelete. Only offsets of topics that no member reads can be deleted.
    pub(crate) fn delete_offsets(
        &mut self,
        token: Token,
        group_id: &GroupId,
        topics: &[ByTopic<()>],
        out: &mut Vec<Effect>,
    ) -> Outcome {
        let group = self.groups.get(group_id).ok_or(ErrorCode::GroupIdNotFound)?;
        match group {
            Group::Classic(group) if group.state() != State::Empty && !group.is_of_consumers() => {
                return Err(ErrorCode::NonEmptyGroup);
            }
            Group::Modern(group) if group.roster.kind == Kind::Share => {
                return Err(ErrorCode::GroupIdNotFound);
            }
            _ => {}
        }
        let mut keys = Vec::new();
        let mut results = Vec::with_capacity(topics.len());
        // A request may name a topic any number of times, and each result depends on all members.
        let mut is_read = BTreeMap::new();
        for topic in topics {
            let code = if *is_read.entry(&topic.name).or_insert_with(|| group.reads(&topic.name)) {
                ErrorCode::GroupSubscribedToTopic
            } else {
                ErrorCode::None
            };
            results.push(topic.map(|partition, ()| {
                let tp = TopicPartition { topic: topic.name.clone(), partition };
                let key = OffsetKey { group_id: group_id.clone(), tp };
                if code.is_none() && self.store.offsets.get(&key).is_some() {
                    keys.push(key);
                }
                (partition, code)
            }));
        }
        let response = GroupResponse::OffsetDelete(results);
        if keys.is_empty() {
            return Ok(Some(response));
        }
        // A request may name a partition twice.
        keys.sort_unstable();
        keys.dedup();
        self.counters.offset_deletions += keys.len() as u64;
        let mut records = Vec::with_capacity(keys.len());
        for key in keys {
            records.extend(self.drop_pending(&key.group_id, &key.tp, |_| true));
            records.push(GroupRecord::Offset(key, None));
        }
        self.store.append_in_batches(records, out);
        self.store.after_last(AfterCommit::Reply(token, response));
        Ok(None)
    }
}

/// Checks whether the client may commit offsets (`Group.validateOffsetCommit`).
/// A transactional commit of an old version does not contain the member.
pub(crate) fn check_commit(
    group: &Group,
    request: &OffsetCommitRequest,
    is_transactional: bool,
) -> Result<(), ErrorCode> {
    let group = match group {
        Group::Classic(group) => group,
        Group::Streams(group) => return group.check_commit(request, is_transactional),
        Group::Modern(group) => {
            return group.roster.check_commit(
                request,
                is_transactional,
                |current, topic, index| current.assigned.get(&(topic.topic_id, index)).copied(),
            );
        }
    };
    let OffsetCommitRequest { member_id, instance_id, generation, .. } = request;
    if *generation < 0 && group.state() == State::Empty {
        return Ok(());
    }
    if *generation >= 0 || !member_id.is_empty() || instance_id.is_some() {
        group.check_member(member_id, instance_id.as_ref())?;
        if *generation != group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
    } else if group.state() != State::Empty && !is_transactional {
        return Err(ErrorCode::UnknownMemberId);
    }
    if group.state() == State::CompletingRebalance && !is_transactional {
        // The member belongs to this generation, but has no assignment yet.
        return Err(ErrorCode::RebalanceInProgress);
    }
    Ok(())
}

/// Whether metadata exceeds `offset.metadata.max.bytes`, which Kafka counts in UTF-16 units.
fn is_too_large(metadata: &str, max: usize) -> bool {
    metadata.len() > TEXT_BYTES_MAX || metadata.len() > max && metadata.encode_utf16().count() > max
}

impl<T> ByTopic<T> {
    /// Maps the value of each partition.
    fn map<U>(&self, to: impl FnMut(PartitionIndex, &T) -> (PartitionIndex, U)) -> ByTopic<U> {
        let mut to = to;
        ByTopic {
            name: self.name.clone(),
            topic_id: self.topic_id,
            partitions: self.partitions.iter().map(|(p, of)| to(*p, of)).collect(),
        }
    }
}

impl From<&CommittedOffset> for FetchedOffset {
    fn from(committed: &CommittedOffset) -> Self {
        Self {
            offset: committed.offset,
            leader_epoch: committed.leader_epoch,
            metadata: committed.metadata.clone(),
            error: ErrorCode::None,
        }
    }
}
