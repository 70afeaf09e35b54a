//! Modern groups: the coordinator computes the assignment, and each member moves to it at its own pace.
//! Consumer groups (KIP-848) and share groups (KIP-932) are such groups.
//!
//! Everything that must survive is in [records](super::records::modern), and a group is the sum of them.
//! `ModernGroup::set` is the only way to change it, for a record that is written and for one that is
//! loaded. So a new coordinator continues exactly where the old one stopped, and if the log refuses a
//! batch, the group is loaded again.
//!
//! | file | contains |
//! | --- | --- |
//! | `heartbeat` | what a heartbeat changes: the member, the epoch, the target, and the member's next step |
//! | `classic_members` | members that use the classic protocol in a consumer group |
//! | `conversion` | a group changes its protocol while it is running |
//! | `pattern` | topics by regular expression |
//! | `sessions` | session timeouts, and the removal of members |
//! | `share` | the requests that only share groups have |

mod classic_members;
mod conversion;
mod heartbeat;
mod offsets;
mod pattern;
mod sessions;
mod share;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId, TopicName};

use super::assignment::{Assignment, MemberAssignment, MemberState};
use super::assignor::{Assignor, Candidate, PartitionCounts};
use super::history::{History, Participant};
use super::ids::{GroupId, InstanceId, MemberId, Text, TopicIdPartition};
use super::kind::Kind;
use super::records::GroupRecord;
use super::records::modern::{ModernKey, ModernValue, Part, ResolvedPattern, Subscription};
use super::share::ShareState;
use super::share::assignor as share_assignor;

/// The state of a group (`ConsumerGroupState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ModernState {
    Empty,
    /// The target assignment is older than the group's epoch.
    Assigning,
    /// Members have not reached the target assignment yet.
    Reconciling,
    Stable,
}

impl ModernState {
    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

/// A consumer group (KIP-848) or share group (KIP-932): its members, their assignments and its epochs.
#[derive(Clone, Debug)]
pub struct ModernGroup {
    pub id: GroupId,
    pub kind: Kind,
    /// Increases whenever the members or their topics change.
    pub epoch: i32,
    /// The epoch of the target assignment.
    pub target_epoch: i32,
    members: BTreeMap<MemberId, Arc<Subscription>>,
    targets: BTreeMap<MemberId, Arc<Assignment>>,
    current: BTreeMap<MemberId, Arc<MemberAssignment>>,
    patterns: BTreeMap<Text, Arc<ResolvedPattern>>,
    statics: BTreeMap<InstanceId, MemberId>,
    /// The owner of each partition of a consumer group.
    owners: BTreeMap<TopicIdPartition, MemberId>,
    /// The delivery state, if and only if this is a share group.
    share: Option<Box<ShareState>>,
    pub(crate) session: Session,
}

/// The state that is not in the log. A new coordinator starts without it.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// When each member's session expires.
    pub(crate) deadlines: BTreeMap<MemberId, Timestamp>,
    /// The metadata that the target assignment and the patterns were checked against.
    pub(crate) checked: Arc<MetadataImage>,
    /// When the last target assignment was computed.
    pub(crate) assigned_at: Timestamp,
    pub(crate) history: History,
    /// When the group was loaded, or last changed its epoch.
    pub(crate) since: Timestamp,
}

impl ModernGroup {
    /// A group without members.
    pub fn new(id: GroupId, kind: Kind, now: Timestamp) -> Self {
        let session = Session {
            deadlines: BTreeMap::new(),
            checked: Arc::default(),
            assigned_at: Timestamp(0),
            history: History::default(),
            since: now,
        };
        Self {
            id,
            kind,
            epoch: 0,
            target_epoch: 0,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            current: BTreeMap::new(),
            patterns: BTreeMap::new(),
            statics: BTreeMap::new(),
            owners: BTreeMap::new(),
            share: (kind == Kind::Share).then(Box::default),
            session,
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
            (Part::Epoch, Some(ModernValue::Epoch(epoch))) => self.epoch = *epoch,
            (Part::TargetEpoch, Some(ModernValue::Epoch(epoch))) => self.target_epoch = *epoch,
            (Part::Pattern(pattern), Some(ModernValue::Pattern(resolved))) => {
                self.patterns.insert(pattern.clone(), Arc::clone(resolved));
            }
            (Part::Member(member_id), Some(ModernValue::Member(member))) => {
                if let Some(instance_id) = &member.instance_id {
                    self.statics.insert(instance_id.clone(), member_id.clone());
                }
                self.members.insert(member_id.clone(), Arc::clone(member));
            }
            (Part::Target(member_id), Some(ModernValue::Target(target))) => {
                self.targets.insert(member_id.clone(), Arc::clone(target));
            }
            (Part::Current(member_id), Some(ModernValue::Current(current))) => {
                self.release(member_id);
                if self.kind == Kind::Consumer {
                    let owned = current.owned().map(|partition| (*partition, member_id.clone()));
                    self.owners.extend(owned);
                }
                self.current.insert(member_id.clone(), Arc::clone(current));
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
            Part::Epoch => self.epoch = 0,
            Part::TargetEpoch => self.target_epoch = 0,
            Part::Pattern(pattern) => _ = self.patterns.remove(pattern),
            Part::Member(member_id) => {
                let member = self.members.remove(member_id);
                if let Some(instance_id) = member.and_then(|member| member.instance_id.clone())
                    && self.statics.get(&instance_id) == Some(member_id)
                {
                    self.statics.remove(&instance_id);
                }
            }
            Part::Target(member_id) => _ = self.targets.remove(member_id),
            Part::Current(member_id) => self.release(member_id),
            // The partitions of a share group apply their records themselves.
            Part::Share(_) => {}
            Part::ShareTopic(name) => {
                self.share.iter_mut().for_each(|share| share.set_topic(name, None));
            }
            Part::ShareSettings => {
                self.share.iter_mut().for_each(|share| share.settings = Arc::default());
            }
        }
    }

    /// Removes the current assignment of a member.
    fn release(&mut self, member_id: &MemberId) {
        let Some(before) = self.current.remove(member_id) else { return };
        for partition in before.owned() {
            if self.owners.get(partition) == Some(member_id) {
                self.owners.remove(partition);
            }
        }
    }

    /// Tombstones for everything.
    pub(crate) fn tombstones(&self) -> Vec<GroupRecord> {
        let ids = || self.members.keys().chain(self.targets.keys()).chain(self.current.keys());
        let mut ids: Vec<&MemberId> = ids().collect();
        ids.sort_unstable();
        ids.dedup();
        let of_member = |id: &MemberId| {
            [Part::Current(id.clone()), Part::Target(id.clone()), Part::Member(id.clone())]
        };
        let patterns = self.patterns.keys().map(|pattern| Part::Pattern(pattern.clone()));
        let parts = ids.into_iter().flat_map(of_member).chain(patterns);
        let share = self.share.iter().flat_map(|share| share.keys()).map(Part::Share);
        let topics = self.share.iter().flat_map(|share| share.topics());
        let share = share.chain(topics.map(|(name, _)| Part::ShareTopic(name.clone())));
        let settings = (self.kind == Kind::Share).then_some(Part::ShareSettings);
        let parts = parts.chain(share).chain(settings).chain([Part::TargetEpoch, Part::Epoch]);
        parts.map(|part| GroupRecord::Modern(self.key(part), None)).collect()
    }

    fn key(&self, part: Part) -> ModernKey {
        ModernKey { group_id: self.id.clone(), kind: self.kind, part }
    }

    pub fn state(&self) -> ModernState {
        let is_reconciled = |id: &MemberId| {
            self.current.get(id).is_some_and(|it| it.is_reconciled(self.target_epoch))
        };
        if self.members.is_empty() {
            ModernState::Empty
        } else if self.epoch > self.target_epoch {
            ModernState::Assigning
        } else if self.members.keys().all(is_reconciled) {
            ModernState::Stable
        } else {
            ModernState::Reconciling
        }
    }

    pub fn members(&self) -> &BTreeMap<MemberId, Arc<Subscription>> {
        &self.members
    }

    pub fn member(&self, member_id: &str) -> Option<&Arc<Subscription>> {
        self.members.get(member_id)
    }

    /// The current id of a static member.
    pub fn static_member(&self, instance_id: &str) -> Option<&MemberId> {
        self.statics.get(instance_id)
    }

    /// The current assignment of a member; empty if it has just joined.
    pub fn current(&self, member_id: &str) -> Arc<MemberAssignment> {
        self.current.get(member_id).cloned().unwrap_or_default()
    }

    /// The target assignment of a member.
    pub fn target(&self, member_id: &str) -> Arc<Assignment> {
        self.targets.get(member_id).cloned().unwrap_or_default()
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
        self.members.values().any(reads)
    }

    /// The assignor that most members prefer, or the default one.
    pub fn assignor(&self, default: Assignor) -> Assignor {
        let mut votes = [0; Assignor::ALL.len()];
        for name in self.members.values().filter_map(|member| member.assignor.as_deref()) {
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
        read.extend(self.members.values().flat_map(|member| self.topics_of(member)));
        let topics = read.into_iter().filter_map(|topic| metadata.topic(topic));
        topics.map(|topic| (topic.id, topic.partitions.len() as i32)).collect()
    }

    /// Whether the target assignment has exactly the partitions that there are.
    fn is_target_complete(&self, metadata: &MetadataImage) -> bool {
        let mut targeted: Vec<TopicIdPartition> =
            self.targets.values().flat_map(|target| target.iter().copied()).collect();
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
        let (nothing, racks) = (Assignment::new(), self.partitions_by_rack(&counts, metadata));
        let in_rack = |member: &Arc<Subscription>| racks.get(member.rack.as_deref()?);
        let candidate = |(member_id, member)| Candidate {
            member_id,
            instance_id: Subscription::instance_id(member),
            topics: self.topic_ids(member, metadata),
            had: self.targets.get(member_id).map_or(&nothing, |had| &**had),
            in_rack: in_rack(member).unwrap_or(&nothing),
        };
        let candidates: Vec<_> = self.members.iter().map(candidate).collect();
        let parts = match self.kind {
            Kind::Consumer => self.assignor(default).assign(&candidates, &counts),
            Kind::Share => share_assignor::assign(&candidates, &counts),
        };
        self.members.keys().cloned().zip(parts).collect()
    }

    /// For each rack that has a member, the partitions with a replica there.
    fn partitions_by_rack(
        &self,
        counts: &PartitionCounts,
        metadata: &MetadataImage,
    ) -> BTreeMap<&str, Assignment> {
        let racks = self.members.values().filter_map(|member| member.rack.as_deref());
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
        let target = self.target(member_id);
        let is_taken = |partition: &TopicIdPartition| {
            self.owners.get(partition).is_some_and(|owner| owner != member_id)
        };
        self.current(member_id).state == MemberState::UnreleasedPartitions
            && target.iter().any(is_taken)
    }

    /// A member as it appears in the history.
    fn participant(&self, member_id: &MemberId) -> Participant {
        let client = self.members.get(member_id).map(|member| member.client.clone());
        Participant { member_id: member_id.clone(), client: client.unwrap_or_default() }
    }
}

impl Subscription {
    fn instance_id(this: &Arc<Self>) -> Option<&InstanceId> {
        this.instance_id.as_ref()
    }
}
