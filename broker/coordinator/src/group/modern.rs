//! Modern groups: the coordinator computes the assignment, and each member moves to it at its own pace.
//! Consumer groups (KIP-848) and share groups (KIP-932) are such groups.
//!
//! Everything that must survive is in [records](super::records::modern), and a group is the sum of them.
//! So a new coordinator continues exactly where the old one stopped, and if the log rejects a batch, the
//! group is loaded again. The members and their assignments are in a [`Roster`].
//!
//! | file | contains |
//! | --- | --- |
//! | `heartbeat` | what a heartbeat changes: the member, the epoch, the target, and the member's next step |
//! | `classic_members` | members that use the classic protocol in a consumer group |
//! | `conversion` | a group changes its protocol while it is running |
//! | `pattern` | topics by regular expression |
//! | `share` | the requests that only share groups have |

mod classic_members;
mod conversion;
mod heartbeat;
mod pattern;
mod share;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId, TopicName};

use super::assignment::{Assignment, MemberAssignment, MemberState};
use super::assignor::{Assignor, Candidate, PartitionCounts};
use super::client::Client;
use super::context::GroupContext;
use super::history::Cause;
use super::ids::{GroupId, InstanceId, MemberId, Text, TopicIdPartition};
use super::kind::Kind;
use super::records::GroupRecord;
use super::records::modern::{ModernKey, ModernValue, Part, ResolvedPattern, Subscription};
use super::roster::{Roster, RosterMember};
use super::share::ShareState;
use super::share::assignor as share_assignor;

/// A consumer group (KIP-848) or share group (KIP-932): its members, their assignments and its epochs.
#[derive(Clone, Debug)]
pub struct ModernGroup {
    pub roster: Roster<Subscription>,
    patterns: BTreeMap<Text, Arc<ResolvedPattern>>,
    /// The delivery state, if and only if this is a share group.
    share: Option<Box<ShareState>>,
}

impl ModernGroup {
    /// A group without members.
    pub fn new(id: GroupId, kind: Kind, now: Timestamp) -> Self {
        Self {
            roster: Roster::new(id, kind, now),
            patterns: BTreeMap::new(),
            share: (kind == Kind::Share).then(Box::default),
        }
    }

    /// Restores a group from its records, but not the partitions of a share group: they can be large, and
    /// only `load_deliveries` needs them.
    pub fn load<'a>(
        id: GroupId,
        kind: Kind,
        records: impl Iterator<Item = (&'a ModernKey, &'a ModernValue)>,
        now: Timestamp,
    ) -> Self {
        let mut group = Self::new(id, kind, now);
        for (key, value) in records {
            group.set(&key.part, Some(value));
        }
        group
    }

    /// Applies a record. `None` removes what it described.
    pub(crate) fn set(&mut self, part: &Part, value: Option<&ModernValue>) {
        match (part, value) {
            (Part::Epoch, Some(ModernValue::Epoch(epoch))) => self.roster.epoch = *epoch,
            (Part::TargetEpoch, Some(ModernValue::Epoch(epoch))) => {
                self.roster.target_epoch = *epoch;
            }
            (Part::Pattern(pattern), Some(ModernValue::Pattern(resolved))) => {
                self.patterns.insert(pattern.clone(), Arc::clone(resolved));
            }
            (Part::Member(member_id), Some(ModernValue::Member(member))) => {
                self.roster.set_member(member_id, member);
            }
            (Part::Target(member_id), Some(ModernValue::Target(target))) => {
                self.roster.set_target(member_id, target);
            }
            (Part::Current(member_id), Some(ModernValue::Current(current))) => {
                self.roster.set_current(member_id, current);
            }
            (Part::ShareSettings, Some(ModernValue::ShareSettings(settings))) => {
                self.share.iter_mut().for_each(|share| share.settings = Arc::clone(settings));
            }
            (Part::ShareTopic(name), Some(ModernValue::ShareTopic(topic))) => {
                self.share.iter_mut().for_each(|share| share.set_topic(name, Some(*topic)));
            }
            (part, _) => self.unset(part),
        }
    }

    fn unset(&mut self, part: &Part) {
        match part {
            Part::Pattern(pattern) => _ = self.patterns.remove(pattern),
            Part::ShareTopic(name) => {
                self.share.iter_mut().for_each(|share| share.set_topic(name, None));
            }
            Part::ShareSettings => {
                self.share.iter_mut().for_each(|share| share.settings = Arc::default());
            }
            // The roster and the partitions of a share group remove their records themselves.
            _ => {}
        }
    }

    /// Tombstones for everything.
    pub(crate) fn tombstones(&self) -> Vec<GroupRecord> {
        let patterns = self.patterns.keys().map(|pattern| Part::Pattern(pattern.clone()));
        let share = self.share.iter().flat_map(|share| share.keys()).map(Part::Share);
        let topics = self.share.iter().flat_map(|share| share.topics());
        let share = share.chain(topics.map(|(name, _)| Part::ShareTopic(name.clone())));
        let settings = (self.roster.kind == Kind::Share).then_some(Part::ShareSettings);
        self.roster.tombstones(patterns.chain(share).chain(settings))
    }

    /// Starts new sessions and locks in a group that was just loaded.
    pub(crate) fn resume(&mut self, cx: &mut GroupContext<'_>) {
        self.resume_locks(cx);
        self.roster.resume(cx);
    }

    /// Removes a member. Records of a share group stay with it until its share sessions end or its locks
    /// expire: it may still process them, or acknowledge them.
    pub(crate) fn remove(&mut self, member_id: &MemberId, cause: Cause, cx: &mut GroupContext<'_>) {
        if let Some(share) = &mut self.share {
            share.forget_member(member_id);
        }
        self.roster.remove(member_id, cause, cx);
    }

    /// The topics that a member reads, including those that its pattern matches.
    pub fn topics_of<'a>(
        &'a self,
        member: &'a Subscription,
    ) -> impl Iterator<Item = &'a TopicName> {
        let pattern = member.pattern.as_ref().and_then(|pattern| self.patterns.get(pattern));
        let matched = pattern.into_iter().flat_map(|pattern| &pattern.topics);
        member.topics.iter().chain(matched)
    }

    /// Whether a member reads a topic.
    pub fn reads(&self, topic: &TopicName) -> bool {
        let reads = |member: &Arc<Subscription>| {
            let pattern = member.pattern.as_ref().and_then(|pattern| self.patterns.get(pattern));
            member.topics.contains(topic) || pattern.is_some_and(|it| it.topics.contains(topic))
        };
        self.roster.members().values().any(reads)
    }

    /// The assignor that most members prefer, or the default one.
    pub fn assignor(&self, default: Assignor) -> Assignor {
        let mut votes = [0; Assignor::ALL.len()];
        for name in self.roster.members().values().filter_map(|member| member.assignor.as_deref()) {
            let at = Assignor::ALL.iter().position(|assignor| assignor.name() == name);
            if let Some(at) = at {
                votes[at] += 1;
            }
        }
        let most = votes.iter().max().copied().unwrap_or(0);
        let wins = |at: usize| votes[at] == most;
        let first = (0..votes.len()).find(|&at| wins(at));
        first.filter(|_| most > 0).map_or(default, |at| Assignor::ALL[at])
    }

    /// The number of partitions of all topics that members read and that exist.
    fn partition_counts(&self, metadata: &MetadataImage) -> PartitionCounts {
        let mut read = BTreeSet::new();
        read.extend(self.roster.members().values().flat_map(|member| self.topics_of(member)));
        let topics = read.into_iter().filter_map(|topic| metadata.topic(topic));
        topics.map(|topic| (topic.id, topic.partitions.len() as i32)).collect()
    }

    /// Whether the target assignment has exactly the partitions that there are.
    fn is_target_complete(&self, metadata: &MetadataImage) -> bool {
        let mut targeted: Vec<TopicIdPartition> =
            self.roster.targets().values().flat_map(|target| target.iter().copied()).collect();
        targeted.sort_unstable();
        targeted.dedup();
        let counts = self.partition_counts(metadata);
        let is_known = |(topic, partition): &TopicIdPartition| {
            counts.get(topic).is_some_and(|count| partition.0 < *count)
        };
        let wanted: i64 = counts.values().map(|count| i64::from(*count)).sum();
        targeted.len() as i64 == wanted && targeted.iter().all(is_known)
    }

    /// Computes the target assignment.
    fn assign(
        &self,
        metadata: &MetadataImage,
        default: Assignor,
    ) -> BTreeMap<MemberId, Assignment> {
        let counts = self.partition_counts(metadata);
        let nothing = Assignment::new();
        let racks = self.partitions_by_rack(&counts, metadata);
        let in_rack = |member: &Arc<Subscription>| racks.get(member.rack.as_deref()?);
        let candidates = self.roster.members().iter().map(|(member_id, member)| Candidate {
            member_id,
            instance_id: member.instance_id.as_ref(),
            topics: self.topic_ids(member, metadata),
            had: self.roster.targets().get(member_id).map_or(&nothing, |had| &**had),
            in_rack: in_rack(member).unwrap_or(&nothing),
        });
        let candidates: Vec<_> = candidates.collect();
        let parts = if self.roster.kind == Kind::Share {
            share_assignor::assign(&candidates, &counts)
        } else {
            self.assignor(default).assign(&candidates, &counts)
        };
        self.roster.members().keys().cloned().zip(parts).collect()
    }

    /// For each rack that has a member, the partitions with a replica there.
    fn partitions_by_rack(
        &self,
        counts: &PartitionCounts,
        metadata: &MetadataImage,
    ) -> BTreeMap<&str, Assignment> {
        let racks = self.roster.members().values().filter_map(|member| member.rack.as_deref());
        let mut racks: BTreeMap<_, _> = racks.map(|rack| (rack, Assignment::new())).collect();
        if racks.is_empty() {
            return racks;
        }
        let rack_of = |node| metadata.brokers.get(node)?.rack.as_deref();
        for topic in counts.keys().filter_map(|topic| metadata.topic_by_id(*topic)) {
            for (partition, index) in topic.partitions.iter().zip((0..).map(PartitionIndex)) {
                for rack in partition.replicas.iter().filter_map(|(_, node)| rack_of(node)) {
                    if let Some(in_rack) = racks.get_mut(rack) {
                        in_rack.insert((topic.id, index));
                    }
                }
            }
        }
        racks
    }

    fn topic_ids(&self, member: &Subscription, metadata: &MetadataImage) -> BTreeSet<TopicId> {
        let topics = self.topics_of(member).filter_map(|topic| metadata.topic(topic));
        topics.map(|topic| topic.id).collect()
    }

    /// Whether a member waits for partitions that others still own.
    fn waits_for_others(&self, member_id: &MemberId) -> bool {
        let target = self.roster.target(member_id);
        let is_taken = |partition: &TopicIdPartition| {
            self.roster.other_owners(*partition, member_id).next().is_some()
        };
        self.roster.current(member_id).state == MemberState::UnreleasedPartitions
            && target.iter().any(is_taken)
    }
}

impl RosterMember for Subscription {
    type Item = TopicIdPartition;

    fn member_value(member: Arc<Self>) -> ModernValue {
        ModernValue::Member(member)
    }

    fn target_value(target: Arc<Assignment>) -> ModernValue {
        ModernValue::Target(target)
    }

    fn current_value(current: Arc<MemberAssignment>) -> ModernValue {
        ModernValue::Current(current)
    }

    fn instance_id(&self) -> Option<&InstanceId> {
        self.instance_id.as_ref()
    }

    fn client(&self) -> &Client {
        &self.client
    }

    fn rebalance_timeout_ms(&self) -> i32 {
        self.rebalance_timeout_ms
    }

    fn classic_timeout_ms(&self) -> Option<i32> {
        self.classic.as_ref().map(|classic| classic.session_timeout_ms)
    }
}
