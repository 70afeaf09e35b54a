//! The memory of each group that has an owner, as charges toward the owner's limits.
//!
//! Sizes are estimates of memory, not of the log. They are kept up to date with each record, so a request
//! costs what it changes, however large its group is.
//!
//! **Invariant:** after each step of a leader, a group's charge is the weight of its records, plus what only
//! the leader has of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::limits::{Charge, Limit, UserLimits};
use vltava_protocol::ids::TopicName;

use super::client::{Client, Protocol};
use super::ids::GroupId;
use super::records::modern::{ModernKey, ModernValue, Part, Subscription};
use super::records::streams::StreamsValue;
use super::records::{CommittedOffset, GroupMetadata, OffsetKey, PendingKey, PendingOffset};
use super::share::records::ShareValue;
use super::streams::member::StreamsMember;
use crate::timeline_map::TimelineMap;

/// A group without members and offsets, and without its name.
pub(crate) const GROUP_BYTES: usize = 2_048;
/// A member with its timers, without what its client has chosen.
pub(crate) const MEMBER_BYTES: usize = 1_024;
/// A key and a value in a map, without their strings.
pub(crate) const ENTRY_BYTES: usize = 256;
/// A string or a partition in a set.
pub(crate) const ITEM_BYTES: usize = 48;

/// The usage of each group that has an owner.
#[derive(Debug, Default)]
pub(crate) struct GroupUsages {
    pub(crate) all: BTreeMap<GroupId, GroupUsage>,
    /// The groups that may have changed in this step.
    pub(crate) touched: Vec<GroupId>,
}

#[derive(Debug)]
pub(crate) struct GroupUsage {
    /// The weight of the group's records.
    pub(crate) stored: usize,
    pub(crate) bytes: Charge,
    /// 1 while the group exists.
    pub(crate) count: Charge,
}

impl GroupUsage {
    pub(crate) fn new(limits: &Arc<UserLimits>, user: &str, stored: usize) -> Self {
        let charge = |limit| limits.charge(limit, user);
        Self { stored, bytes: charge(Limit::GroupBytes), count: charge(Limit::Groups) }
    }
}

impl GroupUsages {
    /// Whether a group may grow with the topics of its members. No request says by how much, and a rebalance
    /// looks like such growth, too. So it continues beyond the owner's limit, up to twice as much.
    pub(crate) fn may_follow_topics(&self, group_id: &str, bytes: usize) -> bool {
        bytes == 0 || self.all.get(group_id).is_none_or(|it| it.bytes.check_doubled(bytes).is_ok())
    }

    /// Notes that a group may have changed.
    pub(crate) fn touch(&mut self, group_id: &str) {
        if self.touched.last().is_none_or(|last| **last != *group_id)
            && let Some((group_id, _)) = self.all.get_key_value(group_id)
        {
            self.touched.push(group_id.clone());
        }
    }

    /// Notes that the value of a key in `map` is about to be replaced.
    pub(crate) fn replace<K: Ord + Clone, V: Clone + Weight<K>>(
        &mut self,
        group_id: &GroupId,
        key: &K,
        map: &TimelineMap<K, V>,
        new: Option<&V>,
    ) {
        let Some(usage) = self.all.get_mut(group_id) else { return };
        let weight = |value: Option<&V>| value.map_or(0, |value| value.weight(key));
        usage.stored = usage.stored + weight(new) - weight(map.get(key));
        self.touch(group_id);
    }
}

/// The memory of a record, in bytes. It must be the same after the record was encoded and decoded.
pub(crate) trait Weight<K> {
    fn weight(&self, key: &K) -> usize;
}

/// The weight of an offset. Each key that was loaded has its own copy of the names.
pub(crate) fn offset_weight(group_id: &str, topic: &str, metadata: &str) -> usize {
    ENTRY_BYTES + group_id.len() + topic.len() + metadata.len()
}

impl Weight<OffsetKey> for CommittedOffset {
    fn weight(&self, key: &OffsetKey) -> usize {
        offset_weight(&key.group_id, &key.tp.topic, &self.metadata)
    }
}

impl Weight<PendingKey> for PendingOffset {
    fn weight(&self, key: &PendingKey) -> usize {
        offset_weight(&key.group_id, &key.tp.topic, &self.offset.metadata)
    }
}

impl Weight<GroupId> for Arc<GroupMetadata> {
    fn weight(&self, _: &GroupId) -> usize {
        let members = self.members.iter().map(|member| {
            let names = member.member_id.len() + member.client_id.len();
            ENTRY_BYTES + names + member.subscription.len() + member.assignment.len()
        });
        self.protocol_type.len() + members.sum::<usize>()
    }
}

impl Weight<ModernKey> for ModernValue {
    fn weight(&self, key: &ModernKey) -> usize {
        let name = match &key.part {
            Part::Pattern(pattern) => pattern.len(),
            Part::Member(id) | Part::Target(id) | Part::Current(id) => id.len(),
            Part::ShareTopic(topic) => topic.len(),
            _ => 0,
        };
        let value = match self {
            // A backlog must not keep out the members that would work it off. It has a limit of its own.
            Self::Share(ShareValue::Changes(_)) => return 0,
            Self::Epoch(_) | Self::Share(_) | Self::ShareSettings(_) | Self::ShareTopic(_) => 0,
            Self::Pattern(pattern) => topics_weight(&pattern.topics),
            Self::Member(member) => subscription_weight(member),
            Self::Target(partitions) => ITEM_BYTES * partitions.len(),
            Self::Current(it) => 2 * ITEM_BYTES * (it.assigned.len() + it.revoking.len()),
            Self::Streams(value) => match value {
                StreamsValue::Member(member) => thread_weight(member),
                StreamsValue::Target(tasks) => ITEM_BYTES * tasks.len() + value.bytes(),
                StreamsValue::Current(it) => 2 * ITEM_BYTES * it.owned().count() + value.bytes(),
                StreamsValue::Topology(_) | StreamsValue::Status(_) => value.bytes(),
            },
        };
        ENTRY_BYTES + key.group_id.len() + name + value
    }
}

pub(crate) fn topics_weight<'a>(topics: impl IntoIterator<Item = &'a TopicName>) -> usize {
    topics.into_iter().map(|topic| ITEM_BYTES + topic.len()).sum()
}

/// The weight of a member of a classic group.
pub(crate) fn member_weight(client: &Client, protocols: &[Protocol]) -> usize {
    // A name is also in the table of supported protocols.
    let protocol = |it: &Protocol| 3 * ITEM_BYTES + it.name.len() + it.metadata.len();
    MEMBER_BYTES + client.id.len() + protocols.iter().map(protocol).sum::<usize>()
}

/// The weight of a member of a modern group.
pub(crate) fn subscription_weight(member: &Subscription) -> usize {
    let protocols = member.classic.as_ref().map_or(&[][..], |classic| &classic.protocols);
    let texts = [member.rack.as_deref(), member.pattern.as_deref()].into_iter().flatten();
    let texts: usize = texts.map(str::len).sum();
    member_weight(&member.client, protocols) + topics_weight(&member.topics) + texts
}

/// The weight of a member of a streams group.
pub(crate) fn thread_weight(member: &StreamsMember) -> usize {
    MEMBER_BYTES + member.bytes()
}
