//! The records of modern groups, in Kafka's format.
//!
//! | part | consumer group | share group |
//! | --- | --- | --- |
//! | [`Part::Epoch`] | `ConsumerGroupMetadata` (3) | `ShareGroupMetadata` (11) |
//! | [`Part::Member`] | `ConsumerGroupMemberMetadata` (5) | `ShareGroupMemberMetadata` (10) |
//! | [`Part::TargetEpoch`] | `ConsumerGroupTargetAssignmentMetadata` (6) | 12 |
//! | [`Part::Target`] | `ConsumerGroupTargetAssignmentMember` (7) | 13 |
//! | [`Part::Current`] | `ConsumerGroupCurrentMemberAssignment` (8) | 14 |
//! | [`Part::Pattern`] | `ConsumerGroupRegularExpression` (16) | |
//! | [`Part::Share`], [`Part::ShareSettings`], [`Part::ShareTopic`] | | 1001 to 1003, types of our own |
//!
//! All values have version 0, which is flexible. Kafka's subscription metadata (4 and 9) is not written;
//! Kafka itself has replaced it by a hash since 4.1. [Streams groups](super::streams) have the same keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_protocol::format::from_json;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId, TopicName};

use super::streams::{STATUS_KEY, StreamsValue};
use crate::group::assignment::{Assigned, Assignment, MemberAssignment, MemberState};
use crate::group::client::{Client, Protocol};
use crate::group::ids::{GroupId, InstanceId, MemberId, Text, TopicIdPartition};
use crate::group::kind::Kind;
use crate::group::share::records::{
    SHARE_KEY, SHARE_SETTINGS_KEY, SHARE_TOPIC_KEY, ShareKey, ShareValue,
};
use crate::group::share::settings::ShareSettings;
use crate::group::share::topics::SubscribedTopic;
use crate::wire::{
    DecodeError, Reader, put_compact_bytes, put_compact_length, put_compact_text,
    put_nullable_compact_text, put_tag, put_text,
};

/// The key of a record. Ordered by group first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModernKey {
    pub group_id: GroupId,
    pub kind: Kind,
    pub part: Part,
}

/// What a record describes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// The group's epoch.
    Epoch,
    /// The topics of a regular expression.
    Pattern(Text),
    /// A member and its subscription.
    Member(MemberId),
    /// The epoch of the target assignment. Written after all of its parts.
    TargetEpoch,
    /// A member's part of the target assignment.
    Target(MemberId),
    /// The current assignment of a member.
    Current(MemberId),
    /// The records of a partition that a share group works on.
    Share(ShareKey),
    /// The settings that apply to those records.
    ShareSettings,
    /// A topic to which a share group subscribes, or has subscribed.
    ShareTopic(TopicName),
    /// The topology of a streams group.
    Topology,
    /// Whether a streams group is ready, and whether it shuts down.
    StreamsStatus,
}

/// The value of a record, of the kind that its [`Part`] names. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModernValue {
    /// For [`Part::Epoch`] and [`Part::TargetEpoch`].
    Epoch(i32),
    Pattern(Arc<ResolvedPattern>),
    Member(Arc<Subscription>),
    Target(Arc<Assignment>),
    Current(Arc<MemberAssignment>),
    Share(ShareValue),
    ShareSettings(Arc<ShareSettings>),
    ShareTopic(SubscribedTopic),
    Streams(StreamsValue),
}

/// The topics that a regular expression matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedPattern {
    pub topics: BTreeSet<TopicName>,
    /// The time at which they were found.
    pub timestamp: Timestamp,
}

/// A member, and the topics that it reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub rack: Option<Text>,
    pub client: Client,
    pub topics: BTreeSet<TopicName>,
    /// A regular expression for more topics.
    pub pattern: Option<Text>,
    /// How long the member may take to revoke partitions.
    pub rebalance_timeout_ms: i32,
    /// The assignor that the member prefers.
    pub assignor: Option<Text>,
    /// Set if the member uses the classic protocol.
    pub classic: Option<ClassicProtocol>,
}

/// How a member uses the classic protocol in a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicProtocol {
    pub session_timeout_ms: i32,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<Protocol>,
}

/// Adds the last byte of a struct without tagged fields.
pub(super) fn end(value: &mut BytesMut) {
    value.put_u8(0);
}

impl ModernKey {
    /// Smaller than every other key of the group.
    pub fn first_of(group_id: &GroupId) -> Self {
        Self { group_id: group_id.clone(), kind: Kind::Consumer, part: Part::Epoch }
    }

    /// The type of the record.
    fn code(&self) -> i16 {
        match (self.kind, &self.part) {
            (Kind::Consumer, Part::Epoch) => 3,
            (Kind::Consumer, Part::Member(_)) => 5,
            (Kind::Consumer, Part::TargetEpoch) => 6,
            (Kind::Consumer, Part::Target(_)) => 7,
            (Kind::Consumer, Part::Current(_)) => 8,
            (Kind::Share, Part::Member(_)) => 10,
            (Kind::Share, Part::Epoch) => 11,
            (Kind::Share, Part::TargetEpoch) => 12,
            (Kind::Share, Part::Target(_)) => 13,
            (Kind::Share, Part::Current(_)) => 14,
            (Kind::Streams, Part::Epoch) => 17,
            (Kind::Streams, Part::Member(_)) => 19,
            (Kind::Streams, Part::TargetEpoch) => 20,
            (Kind::Streams, Part::Target(_)) => 21,
            (Kind::Streams, Part::Current(_)) => 22,
            (_, Part::Topology) => 23,
            (_, Part::StreamsStatus) => STATUS_KEY,
            (_, Part::Pattern(_)) => 16,
            (_, Part::Share(_)) => SHARE_KEY,
            (_, Part::ShareSettings) => SHARE_SETTINGS_KEY,
            (_, Part::ShareTopic(_)) => SHARE_TOPIC_KEY,
        }
    }

    /// Whether the value ends with Kafka's hash of the topics. Here it is always 0.
    fn has_hash(&self) -> bool {
        self.kind == Kind::Streams && self.part == Part::Epoch
    }

    pub fn encode(&self, key: &mut BytesMut) {
        key.put_i16(self.code());
        put_text(key, &self.group_id);
        match &self.part {
            Part::Epoch
            | Part::TargetEpoch
            | Part::ShareSettings
            | Part::Topology
            | Part::StreamsStatus => {}
            Part::Pattern(pattern) => put_text(key, pattern),
            Part::Member(id) | Part::Target(id) | Part::Current(id) => put_text(key, id),
            Part::Share(share) => share.encode(key),
            Part::ShareTopic(name) => put_text(key, name),
        }
    }

    /// Reads the rest of a key of this type.
    pub(crate) fn decode(code: i16, key: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let kind = match code {
            3 | 5..=8 | 16 => Kind::Consumer,
            10..=14 | SHARE_KEY | SHARE_SETTINGS_KEY | SHARE_TOPIC_KEY => Kind::Share,
            17 | 19..=23 | STATUS_KEY => Kind::Streams,
            _ => return Err(DecodeError),
        };
        let group_id = key.text()?.into();
        let part = match code {
            3 | 11 | 17 => Part::Epoch,
            6 | 12 | 20 => Part::TargetEpoch,
            16 => Part::Pattern(key.text()?.into()),
            SHARE_KEY => Part::Share(ShareKey::decode(key)?),
            SHARE_SETTINGS_KEY => Part::ShareSettings,
            SHARE_TOPIC_KEY => Part::ShareTopic(TopicName::new(key.text()?)),
            23 => Part::Topology,
            STATUS_KEY => Part::StreamsStatus,
            5 | 10 | 19 => Part::Member(key.text()?.into()),
            7 | 13 | 21 => Part::Target(key.text()?.into()),
            _ => Part::Current(key.text()?.into()),
        };
        Ok(Self { group_id, kind, part })
    }

    /// Reads the value of a record with this key.
    pub(crate) fn decode_value(&self, value: &[u8]) -> Result<ModernValue, DecodeError> {
        let mut value = Reader::new(value);
        value.version(0)?;
        value.flexible = true;
        if self.kind == Kind::Streams && !matches!(self.part, Part::Epoch | Part::TargetEpoch) {
            let decoded = StreamsValue::decode(&self.part, &mut value)?;
            return value.end(ModernValue::Streams(decoded));
        }
        let decoded = match &self.part {
            Part::Topology | Part::StreamsStatus => return Err(DecodeError),
            Part::Epoch | Part::TargetEpoch => ModernValue::Epoch(value.i32()?),
            Part::Pattern(_) => {
                ModernValue::Pattern(Arc::new(ResolvedPattern::decode(&mut value)?))
            }
            Part::Member(_) => {
                ModernValue::Member(Arc::new(Subscription::decode(self.kind, &mut value)?))
            }
            Part::Target(_) => {
                let partitions = read_partitions(&mut value)?.into_keys().collect();
                ModernValue::Target(Arc::new(partitions))
            }
            Part::Current(_) => {
                ModernValue::Current(Arc::new(MemberAssignment::decode(self.kind, &mut value)?))
            }
            Part::Share(key) => ModernValue::Share(key.decode_value(&mut value)?),
            Part::ShareTopic(_) => ModernValue::ShareTopic(SubscribedTopic::decode(&mut value)?),
            Part::ShareSettings => {
                let settings = from_json(value.bytes()?).map_err(|_| DecodeError)?;
                ModernValue::ShareSettings(Arc::new(settings))
            }
        };
        if self.has_hash() && value.i64()? != 0 {
            return Err(DecodeError);
        }
        if !matches!(self.part, Part::Member(_)) {
            value.no_tags()?;
        }
        value.end(decoded)
    }
}

impl ModernValue {
    /// The approximate size, in bytes.
    pub fn bytes(&self) -> usize {
        const PARTITION: usize = 8;
        match self {
            Self::Epoch(_) => 8,
            Self::Pattern(pattern) => pattern.topics.iter().map(|topic| topic.len() + 2).sum(),
            Self::Member(member) => {
                let topics = member.topics.iter().map(|topic| topic.len() + 2).sum::<usize>();
                let classic = member.classic.iter().flat_map(|classic| &classic.protocols);
                topics + classic.map(|protocol| protocol.metadata.len() + 64).sum::<usize>()
            }
            Self::Target(partitions) => PARTITION * partitions.len(),
            Self::Current(current) => {
                2 * PARTITION * (current.assigned.len() + current.revoking.len())
            }
            Self::Share(share) => share.bytes(),
            Self::ShareSettings(_) => 256,
            Self::ShareTopic(_) => size_of::<SubscribedTopic>(),
            Self::Streams(streams) => streams.bytes(),
        }
    }

    pub fn encode(&self, key: &ModernKey) -> Bytes {
        let mut value = BytesMut::with_capacity(64 + self.bytes());
        value.put_i16(0);
        match self {
            Self::Epoch(epoch) => value.put_i32(*epoch),
            Self::Pattern(pattern) => pattern.encode(&mut value),
            Self::Member(member) => {
                member.encode(key.kind, &mut value);
                return value.freeze();
            }
            Self::Target(partitions) => {
                put_partitions(&mut value, partitions.iter().map(|partition| (partition, None)));
            }
            Self::Current(current) => current.encode(key.kind, &mut value),
            Self::Streams(streams) => {
                streams.encode(&mut value);
                return value.freeze();
            }
            Self::Share(share) => share.encode(&mut value),
            Self::ShareTopic(topic) => topic.encode(&mut value),
            Self::ShareSettings(settings) => {
                let settings = serde_json::to_vec(&**settings).expect("numbers and texts are JSON");
                put_compact_bytes(&mut value, &settings);
            }
        }
        if key.has_hash() {
            value.put_i64(0);
        }
        end(&mut value);
        value.freeze()
    }
}

impl ResolvedPattern {
    fn encode(&self, value: &mut BytesMut) {
        put_topics(value, &self.topics);
        // Kafka stores the version of its metadata. Here it is not needed: a new coordinator matches again.
        value.put_i64(0);
        value.put_i64(self.timestamp.0);
    }

    fn decode(value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let topics = read_topics(value)?;
        value.i64()?;
        Ok(Self { topics, timestamp: Timestamp(value.i64()?) })
    }
}

/// The tag of a member's classic protocol.
const CLASSIC_TAG: u32 = 0;

impl Subscription {
    fn encode(&self, kind: Kind, value: &mut BytesMut) {
        if kind == Kind::Consumer {
            put_nullable_compact_text(value, self.instance_id.as_deref());
        }
        put_nullable_compact_text(value, self.rack.as_deref());
        put_compact_text(value, &self.client.id);
        put_compact_text(value, &self.client.host);
        put_topics(value, &self.topics);
        if kind == Kind::Share {
            return end(value);
        }
        put_nullable_compact_text(value, self.pattern.as_deref());
        value.put_i32(self.rebalance_timeout_ms);
        put_nullable_compact_text(value, self.assignor.as_deref());
        let Some(classic) = &self.classic else { return end(value) };
        let mut field = BytesMut::new();
        // A nullable struct begins with a byte that indicates whether it is present.
        field.put_i8(1);
        field.put_i32(classic.session_timeout_ms);
        put_compact_length(&mut field, classic.protocols.len());
        for protocol in &classic.protocols {
            put_compact_text(&mut field, &protocol.name);
            put_compact_bytes(&mut field, &protocol.metadata);
            end(&mut field);
        }
        end(&mut field);
        value.put_u8(1);
        put_tag(value, CLASSIC_TAG, &field);
    }

    fn decode(kind: Kind, value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let is_consumer = kind == Kind::Consumer;
        let instance_id = if is_consumer { value.nullable_text()?.map(Into::into) } else { None };
        let rack = value.nullable_text()?.map(Into::into);
        let client = Client { id: value.text()?.into(), host: value.text()?.into() };
        let topics = read_topics(value)?;
        let mut member = Self { instance_id, rack, client, topics, ..Self::default() };
        if is_consumer {
            member.pattern = value.nullable_text()?.map(Into::into);
            member.rebalance_timeout_ms = value.i32()?;
            member.assignor = value.nullable_text()?.map(Into::into);
        }
        value.tags(|tag, bytes| {
            if tag != CLASSIC_TAG || !is_consumer {
                return Err(DecodeError);
            }
            member.classic = ClassicProtocol::decode(bytes)?;
            Ok(())
        })?;
        Ok(member)
    }
}

impl ClassicProtocol {
    fn decode(bytes: &[u8]) -> Result<Option<Self>, DecodeError> {
        let mut value = Reader::new(bytes);
        value.flexible = true;
        if value.i8()? < 0 {
            return Ok(None);
        }
        let session_timeout_ms = value.i32()?;
        let mut protocols = Vec::new();
        for _ in 0..value.array_length()? {
            let name = value.text()?.into();
            let metadata = Bytes::copy_from_slice(value.bytes()?);
            protocols.push(Protocol { name, metadata });
            value.no_tags()?;
        }
        value.no_tags()?;
        value.end(Some(Self { session_timeout_ms, protocols }))
    }
}

impl MemberAssignment {
    fn encode(&self, kind: Kind, value: &mut BytesMut) {
        value.put_i32(self.epoch);
        value.put_i32(self.previous_epoch);
        value.put_i8(self.state.code());
        let epochs = |(partition, epoch)| (partition, Some(epoch));
        if kind == Kind::Share {
            put_partitions(value, self.assigned.keys().map(|partition| (partition, None)));
            return;
        }
        put_partitions(value, self.assigned.iter().map(epochs));
        put_partitions(value, self.revoking.iter().map(epochs));
    }

    fn decode(kind: Kind, value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            epoch: value.i32()?,
            previous_epoch: value.i32()?,
            state: MemberState::from_code(value.i8()?).ok_or(DecodeError)?,
            assigned: read_partitions(value)?,
            revoking: if kind == Kind::Share { Assigned::new() } else { read_partitions(value)? },
        })
    }
}

fn put_topics(value: &mut BytesMut, topics: &BTreeSet<TopicName>) {
    put_compact_length(value, topics.len());
    for topic in topics {
        put_compact_text(value, topic);
    }
}

fn read_topics(value: &mut Reader<'_>) -> Result<BTreeSet<TopicName>, DecodeError> {
    let count = value.array_length()?;
    (0..count).map(|_| value.text().map(TopicName::new)).collect()
}

/// The tag of the epochs in which partitions were assigned.
const EPOCHS_TAG: u32 = 0;

/// Writes sorted partitions by topic, each with the epoch in which it was assigned, if that is known.
fn put_partitions<'a>(
    value: &mut BytesMut,
    partitions: impl Iterator<Item = (&'a TopicIdPartition, Option<&'a i32>)>,
) {
    let mut topics: Vec<(TopicId, Vec<i32>, Vec<i32>)> = Vec::new();
    for ((topic, partition), epoch) in partitions {
        if topics.last().is_none_or(|(last, ..)| last != topic) {
            topics.push((*topic, Vec::new(), Vec::new()));
        }
        let (_, indexes, epochs) = topics.last_mut().expect("the topic was just added");
        indexes.push(partition.0);
        epochs.extend(epoch);
    }
    put_compact_length(value, topics.len());
    for (topic, indexes, epochs) in topics {
        value.put_slice(topic.0.as_bytes());
        put_indexes(value, &indexes, &epochs);
    }
}

/// Writes the rest of a struct with the partitions of one topic, or the tasks of one subtopology.
pub(super) fn put_indexes(value: &mut BytesMut, indexes: &[i32], epochs: &[i32]) {
    put_numbers(value, indexes);
    if epochs.is_empty() {
        return end(value);
    }
    let mut field = BytesMut::new();
    put_numbers(&mut field, epochs);
    value.put_u8(1);
    put_tag(value, EPOCHS_TAG, &field);
}

fn read_partitions(value: &mut Reader<'_>) -> Result<Assigned, DecodeError> {
    let mut partitions = Assigned::new();
    for _ in 0..value.array_length()? {
        let topic = TopicId(value.uuid()?);
        for (index, epoch) in read_indexes(value)? {
            partitions.insert((topic, index), epoch);
        }
    }
    Ok(partitions)
}

pub(super) fn read_indexes(
    value: &mut Reader<'_>,
) -> Result<Vec<(PartitionIndex, i32)>, DecodeError> {
    let indexes = read_numbers(value)?;
    let mut epochs = Vec::new();
    value.tags(|tag, bytes| {
        if tag != EPOCHS_TAG {
            return Err(DecodeError);
        }
        let mut field = Reader::new(bytes);
        field.flexible = true;
        epochs = read_numbers(&mut field)?;
        field.end(())
    })?;
    epochs.resize(indexes.len(), 0);
    Ok(indexes.into_iter().map(PartitionIndex).zip(epochs).collect())
}

fn put_numbers(value: &mut BytesMut, numbers: &[i32]) {
    put_compact_length(value, numbers.len());
    for number in numbers {
        value.put_i32(*number);
    }
}

fn read_numbers(value: &mut Reader<'_>) -> Result<Vec<i32>, DecodeError> {
    let count = value.array_length()?;
    (0..count).map(|_| value.i32()).collect()
}
