//! Committed offsets: the requests of consumers, and the promises that they got.

use std::collections::{BTreeMap, BTreeSet};

use vltava_coordinator::group::ids::{GroupId, MemberId, Text};
use vltava_coordinator::group::request::{
    ByTopic, OffsetCommitRequest, OffsetFetchRequest, OffsetToCommit,
};
use vltava_coordinator::group::response::FetchedOffset;
use vltava_coordinator::group::{GroupRequest, GroupShard};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicName};

use super::TOPIC;
use crate::checker::{Violation, violated};
use crate::coverage::Coverage;

/// Offsets by partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

/// What the members of a group know together.
#[derive(Clone, Debug, Default)]
pub(super) struct Commits {
    /// The number of acknowledged commits.
    pub(super) acknowledged: usize,
    /// The highest acknowledged commit of each partition.
    pub(super) promised: Offsets,
    /// Every offset that a member tried to commit.
    attempted: BTreeSet<(i32, i64)>,
    /// The owner of each partition in each generation.
    owners: BTreeMap<(i32, i32), MemberId>,
}

impl Commits {
    /// A member got partitions. No other one has them in this generation, or epoch.
    pub(super) fn own(
        &mut self,
        generation: i32,
        partitions: impl IntoIterator<Item = i32>,
        member: &MemberId,
    ) -> Result<(), Violation> {
        for partition in partitions {
            let key = (generation, partition);
            let owner = self.owners.entry(key).or_insert_with(|| member.clone());
            if owner != member {
                violated!("generation {generation}: {owner} and {member} own {partition}");
            }
        }
        Ok(())
    }

    /// A member's commit.
    pub(super) fn commit(
        &mut self,
        offsets: &Offsets,
        id: &MemberId,
        generation: i32,
    ) -> GroupRequest {
        self.attempt(offsets);
        GroupRequest::OffsetCommit(request(offsets, id, generation))
    }

    /// From now on, the group may have these offsets.
    pub(super) fn attempt(&mut self, offsets: &Offsets) {
        self.attempted.extend(offsets.iter().map(|(partition, offset)| (*partition, *offset)));
    }

    /// The response to a commit.
    pub(super) fn acknowledge(
        &mut self,
        offsets: &Offsets,
        topics: &[ByTopic<ErrorCode>],
        coverage: &mut Coverage,
    ) {
        let mut codes = topics.iter().flat_map(|topic| &topic.partitions);
        if codes.all(|(_, code)| *code == ErrorCode::None) {
            coverage.hit("commit acknowledged");
            self.promise(offsets);
        }
    }

    /// From now on, the group must have these offsets, or higher ones.
    pub(super) fn promise(&mut self, offsets: &Offsets) {
        self.acknowledged += 1;
        for (partition, offset) in offsets {
            let known = self.promised.entry(*partition).or_insert(*offset);
            *known = (*known).max(*offset);
        }
    }

    /// The response to a fetch: the offsets from which a member resumes. `promised` is as it was when the
    /// request was sent.
    pub(super) fn fetched(
        &self,
        what: &str,
        promised: &Offsets,
        topics: &[ByTopic<FetchedOffset>],
    ) -> Result<Offsets, Violation> {
        let mut positions = Offsets::new();
        for (partition, found) in topics.iter().flat_map(|topic| &topic.partitions) {
            self.compare(what, partition.0, found.offset.0, promised)?;
            positions.insert(partition.0, found.offset.0.max(0));
        }
        Ok(positions)
    }

    /// Checks that `found` is not below what was `promised`, and is an offset that a member tried to commit.
    fn compare(
        &self,
        what: &str,
        partition: i32,
        found: i64,
        promised: &Offsets,
    ) -> Result<(), Violation> {
        let promised = promised.get(&partition).copied().unwrap_or(-1);
        if found < promised {
            violated!("{what}: {promised} was acknowledged of {partition}, {found} is there");
        }
        if found != -1 && !self.attempted.contains(&(partition, found)) {
            violated!("{what}: nobody committed {found} of {partition}");
        }
        Ok(())
    }

    /// Checks that a shard has all acknowledged commits.
    pub(super) fn check(&self, group: &str, shard: &GroupShard) -> Result<(), Violation> {
        let group_id = GroupId::from(group);
        let offsets = shard.committed_offsets_of(&group_id);
        let found: Offsets =
            offsets.map(|(key, value)| (key.tp.partition.0, value.offset.0)).collect();
        for partition in self.promised.keys() {
            let found = found.get(partition).copied().unwrap_or(-1);
            self.compare(&format!("{group}, at the end"), *partition, found, &self.promised)?;
        }
        Ok(())
    }
}

/// Commits offsets. A generation of -1 is for those that are not members.
pub(crate) fn request(offsets: &Offsets, id: &MemberId, generation: i32) -> OffsetCommitRequest {
    let topic = by_topic(offsets.iter().map(|(partition, offset)| {
        let offset = Offset(*offset);
        let leader_epoch = LeaderEpoch::NONE;
        (
            *partition,
            OffsetToCommit {
                offset,
                leader_epoch,
                metadata: Text::default(),
                log_start_offset: Offset::ZERO,
            },
        )
    }));
    OffsetCommitRequest {
        member_id: id.clone(),
        instance_id: None,
        generation,
        retention_ms: None,
        knows_group_id_not_found: true,
        restarts_members: false,
        topics: vec![topic],
    }
}

/// Asks for the committed offsets of partitions. `member` is set in the consumer protocol.
pub(super) fn fetch_request(
    partitions: impl Iterator<Item = i32>,
    member: Option<(MemberId, i32)>,
) -> OffsetFetchRequest {
    let topics = Some(vec![by_topic(partitions.map(|partition| (partition, ())))]);
    OffsetFetchRequest { topics, require_stable: true, member }
}

fn by_topic<T>(partitions: impl Iterator<Item = (i32, T)>) -> ByTopic<T> {
    ByTopic {
        name: TopicName::new(TOPIC.0),
        topic_id: TOPIC.1,
        partitions: partitions.map(|(partition, it)| (PartitionIndex(partition), it)).collect(),
    }
}
