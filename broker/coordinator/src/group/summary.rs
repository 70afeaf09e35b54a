//! Read-only access to a shard, for metrics, lag and reports.

use vltava_protocol::ids::{Timestamp, TopicName};

use super::classic::ClassicGroup;
use super::classic::state::State;
use super::config::GroupConfig;
use super::counters::Counters;
use super::history::Rebalance;
use super::ids::{GroupId, Text};
use super::kind::Kind;
use super::modern::ModernGroup;
use super::records::modern::{ModernKey, ModernValue};
use super::records::{CommittedOffset, GroupMetadata, GroupRecord, OffsetKey};
use super::roster::ModernState;
use super::share::ShareState;
use super::streams_group::StreamsGroup;
use super::{Group, GroupShard};

/// Common to all kinds of groups.
impl Group {
    /// Restores a group from its records. `None` if it has neither records nor offsets.
    pub(crate) fn load<'a>(
        group_id: &GroupId,
        metadata: Option<&GroupMetadata>,
        modern: impl Iterator<Item = (&'a ModernKey, &'a ModernValue)>,
        has_offsets: bool,
        now: Timestamp,
    ) -> Option<Self> {
        let mut modern = modern.peekable();
        let kind = modern.peek().map(|(key, _)| key.kind);
        match (metadata, kind) {
            (Some(metadata), _) => {
                Some(Self::Classic(ClassicGroup::load(group_id.clone(), metadata, now)))
            }
            (None, Some(Kind::Streams)) => {
                Some(Self::Streams(StreamsGroup::load(group_id.clone(), modern, now)))
            }
            (None, Some(kind)) => {
                Some(Self::Modern(ModernGroup::load(group_id.clone(), kind, modern, now)))
            }
            (None, None) => {
                has_offsets.then(|| Self::Classic(ClassicGroup::new(group_id.clone(), now)))
            }
        }
    }

    /// Kafka's names of the states that a group can be in.
    pub fn state_names() -> impl Iterator<Item = &'static str> {
        let modern = [ModernState::Assigning, ModernState::Reconciling, ModernState::NotReady];
        State::EXISTING.into_iter().map(State::name).chain(modern.map(ModernState::name))
    }

    pub fn id(&self) -> &GroupId {
        match self {
            Self::Classic(group) => &group.id,
            Self::Modern(group) => &group.roster.id,
            Self::Streams(group) => &group.roster.id,
        }
    }

    /// Kafka's name of the group's type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Modern(group) => group.roster.kind.name(),
            Self::Streams(group) => group.roster.kind.name(),
        }
    }

    /// The type of the members' protocol, such as `consumer`. Empty if there is none yet.
    pub fn protocol_type(&self) -> Text {
        match self {
            Self::Classic(group) => group.protocol_type.clone().unwrap_or_default(),
            Self::Modern(_) | Self::Streams(_) => self.type_name().into(),
        }
    }

    /// Whether the group has no members, and nobody is about to join.
    pub fn is_idle(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_idle(),
            Self::Modern(_) | Self::Streams(_) => self.member_count() == 0,
        }
    }

    /// Whether a group without members and offsets is removed. A share group is kept with its progress
    /// until it is deleted (`ShareGroup.shouldExpire`).
    pub fn expires(&self) -> bool {
        !matches!(self, Self::Modern(group) if group.roster.kind == Kind::Share)
    }

    /// Whether members read a topic, as far as that is known.
    pub fn reads(&self, topic: &TopicName) -> bool {
        match self {
            Self::Classic(group) => group.reads(topic),
            Self::Modern(group) => group.reads(topic),
            Self::Streams(group) => group.reads(topic),
        }
    }

    /// Tombstones for all records of the group but its offsets.
    pub(crate) fn tombstones(&self) -> Vec<GroupRecord> {
        match self {
            Self::Classic(group) => vec![GroupRecord::Group(group.id.clone(), None)],
            Self::Modern(group) => group.tombstones(),
            Self::Streams(group) => group.tombstones(),
        }
    }

    /// Kafka's name of the group's state.
    pub fn state_name(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state().name(),
            Self::Modern(group) => group.roster.state().name(),
            Self::Streams(group) => group.state().name(),
        }
    }

    /// When the group entered its state.
    pub fn state_since(&self) -> Timestamp {
        match self {
            Self::Classic(group) => group.state_since(),
            Self::Modern(group) => group.roster.session.since,
            Self::Streams(group) => group.roster.session.since,
        }
    }

    /// The delivery state of a share group; `None` for other groups.
    pub fn share(&self) -> Option<&ShareState> {
        match self {
            Self::Classic(_) | Self::Streams(_) => None,
            Self::Modern(group) => group.share(),
        }
    }

    pub fn streams(&self) -> Option<&StreamsGroup> {
        if let Self::Streams(group) = self { Some(group) } else { None }
    }

    pub fn member_count(&self) -> usize {
        match self {
            Self::Classic(group) => group.members().len(),
            Self::Modern(group) => group.roster.members().len(),
            Self::Streams(group) => group.roster.members().len(),
        }
    }

    /// The latest rebalances, oldest first.
    pub fn rebalances(&self) -> impl ExactSizeIterator<Item = &Rebalance> {
        match self {
            Self::Classic(group) => group.history.rebalances(),
            Self::Modern(group) => group.roster.session.history.rebalances(),
            Self::Streams(group) => group.roster.session.history.rebalances(),
        }
    }
}

impl GroupShard {
    pub fn config(&self) -> &GroupConfig {
        &self.config
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The ids of this leader's groups; none on a follower.
    pub fn group_ids(&self) -> impl Iterator<Item = &GroupId> {
        self.groups.keys()
    }

    /// One of this leader's groups.
    pub fn group(&self, group_id: &str) -> Option<&Group> {
        self.groups.get(group_id)
    }

    /// The committed offsets of one group, by topic and partition.
    pub fn committed_offsets_of(
        &self,
        group_id: &GroupId,
    ) -> impl Iterator<Item = (&OffsetKey, &CommittedOffset)> {
        self.store.committed_offsets_of(group_id)
    }

    /// The number of parked requests.
    pub fn parked(&self) -> usize {
        self.store.parked()
    }
}
