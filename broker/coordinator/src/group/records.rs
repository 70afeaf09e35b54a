//! The records of `__consumer_offsets`, in Kafka's format, so that external tools can read them.
//!
//! A key starts with its type: 1 is an offset commit, 2 is the metadata of a classic group, and 1000 is an
//! offset that belongs to an open transaction. 1100 has the name of the user for whom a group counts. Those
//! of modern groups are in [`modern`]. A value starts with its version. The versions are those that Kafka 4.3
//! writes: 3 for a group, 4 for an offset, which is flexible (compact lengths, tagged fields), or 1 for an
//! offset with its own expiration time (`OffsetCommitValue.json`, `GroupMetadataValue.json`).
//!
//! Unlike in Kafka, any other type, version or tag is [`Newer`]: the next change of the key would lose it.

pub mod modern;
pub mod streams;

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, TopicName, TopicPartition,
};

use self::modern::{ModernKey, ModernValue};
use super::ids::{GroupId, InstanceId, MemberId, TEXT_BYTES_MAX, Text};
use super::missed::MissedRecords;
use crate::wire::{
    DecodeError, Reader, put_bytes, put_compact_text, put_nullable_text, put_tag, put_text,
};

const OFFSET_COMMIT_KEY: i16 = 1;
const GROUP_METADATA_KEY: i16 = 2;
/// A type of our own. Kafka's tools skip types that they do not know.
const PENDING_OFFSET_KEY: i16 = 1000;
const OWNER_KEY: i16 = 1100;

const OFFSET_COMMIT_WITH_EXPIRY: i16 = 1;
const OFFSET_COMMIT: i16 = 4;
const GROUP_METADATA: i16 = 3;

/// The tag of the topic id in an `OffsetCommitValue`.
const TOPIC_ID_TAG: u32 = 0;
/// A tag of our own, for [`MissedRecords`]. Kafka's tools skip tags that they do not know.
const MISSED_TAG: u32 = 10_000;

/// One change of a coordinator's state: a key and its new value. `None` removes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRecord {
    Offset(OffsetKey, Option<CommittedOffset>),
    Group(GroupId, Option<Arc<GroupMetadata>>),
    /// An offset of an open transaction.
    Pending(PendingKey, Option<PendingOffset>),
    /// A part of a consumer group, a share group or a streams group.
    Modern(ModernKey, Option<ModernValue>),
    /// The user toward whose limits a group counts.
    Owner(GroupId, Option<Text>),
}

/// The key of an offset that belongs to an open transaction. Ordered by group first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PendingKey {
    pub group_id: GroupId,
    pub tp: TopicPartition,
    pub producer: ProducerId,
}

/// An offset that belongs to an open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOffset {
    /// Higher than that of every pending offset which was there before.
    pub order: i64,
    /// The start of the transaction, which identifies it.
    pub started: Timestamp,
    pub offset: CommittedOffset,
}

impl PendingKey {
    /// Smaller than every other key of the partition.
    pub fn first_of(group_id: &GroupId, tp: &TopicPartition) -> Self {
        Self { group_id: group_id.clone(), tp: tp.clone(), producer: ProducerId(i64::MIN) }
    }

    /// Smaller than every other key.
    pub fn first() -> Self {
        Self::first_of(&GroupId::default(), &TopicPartition::new("", PartitionIndex(i32::MIN)))
    }
}

/// The key of a committed offset. Ordered by group first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OffsetKey {
    pub group_id: GroupId,
    pub tp: TopicPartition,
}

impl OffsetKey {
    /// Smaller than every other key of the group.
    pub fn first_of(group_id: &GroupId) -> Self {
        let tp = TopicPartition::new("", PartitionIndex(i32::MIN));
        Self { group_id: group_id.clone(), tp }
    }
}

/// The metadata of offsets that a pipeline committed. Such a group accepts no members, as they would take
/// partitions away from the pipeline.
pub const OF_PIPELINE: &str = "vltava";

/// An offset that a group committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, or [`LeaderEpoch::NONE`].
    pub leader_epoch: LeaderEpoch,
    /// Metadata that the client stored with the offset.
    pub metadata: Text,
    pub commit_timestamp: Timestamp,
    /// [`Timestamp::NONE`] for the broker's retention. Only OffsetCommit up to version 4 sets it.
    pub expire_timestamp: Timestamp,
    /// [`TopicId::ZERO`] if the client did not send it.
    pub topic_id: TopicId,
    pub missed: Option<MissedRecords>,
}

/// A classic group as of its last completed rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The type of the members' protocols (`consumer`, `connect`); empty if there is none yet.
    pub protocol_type: Text,
    /// Increases with each rebalance.
    pub generation: i32,
    /// The chosen protocol.
    pub protocol: Option<Text>,
    pub leader: Option<MemberId>,
    /// When the group entered its state, or [`Timestamp::NONE`].
    pub state_timestamp: Timestamp,
    /// No members means that the group is empty.
    pub members: Vec<MemberMetadata>,
}

/// A member of a [`GroupMetadata`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMetadata {
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub client_id: Text,
    /// The client's address, as `/address`.
    pub client_host: Text,
    /// How long a rebalance waits for the member.
    pub rebalance_timeout_ms: i32,
    /// How long the member may go without a heartbeat.
    pub session_timeout_ms: i32,
    /// The member's metadata for the chosen protocol.
    pub subscription: Bytes,
    pub assignment: Bytes,
}

impl GroupRecord {
    pub fn group_id(&self) -> &GroupId {
        match self {
            Self::Offset(key, _) => &key.group_id,
            Self::Group(group_id, _) | Self::Owner(group_id, _) => group_id,
            Self::Pending(key, _) => &key.group_id,
            Self::Modern(key, _) => &key.group_id,
        }
    }

    /// The approximate size of the record in a batch.
    pub fn bytes(&self) -> usize {
        const RECORD: usize = 64;
        match self {
            Self::Offset(key, value) => {
                let metadata = value.as_ref().map_or(0, |value| value.metadata.len());
                RECORD + key.group_id.len() + key.tp.topic.len() + metadata
            }
            Self::Pending(key, value) => {
                let metadata = value.as_ref().map_or(0, |value| value.offset.metadata.len());
                2 * RECORD + key.group_id.len() + key.tp.topic.len() + metadata
            }
            Self::Group(group_id, value) => {
                let members = value.iter().flat_map(|value| &value.members);
                let texts = members.map(|member| {
                    RECORD
                        + member.member_id.len()
                        + member.subscription.len()
                        + member.assignment.len()
                });
                RECORD + group_id.len() + texts.sum::<usize>()
            }
            Self::Modern(key, value) => {
                2 * RECORD + key.group_id.len() + value.as_ref().map_or(0, ModernValue::bytes)
            }
            Self::Owner(group_id, user) => {
                RECORD + group_id.len() + user.as_deref().map_or(0, str::len)
            }
        }
    }

    /// The record's key and value on disk.
    ///
    /// # Panics
    /// If a string is longer than [`TEXT_BYTES_MAX`]. Requests with such strings are rejected earlier.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let mut key = BytesMut::with_capacity(self.bytes());
        match self {
            Self::Offset(OffsetKey { group_id, tp }, value) => {
                key.put_i16(OFFSET_COMMIT_KEY);
                put_text(&mut key, group_id);
                put_text(&mut key, &tp.topic);
                key.put_i32(tp.partition.0);
                (key.freeze(), value.as_ref().map(CommittedOffset::encode))
            }
            Self::Pending(PendingKey { group_id, tp, producer }, value) => {
                key.put_i16(PENDING_OFFSET_KEY);
                put_text(&mut key, group_id);
                put_text(&mut key, &tp.topic);
                key.put_i32(tp.partition.0);
                key.put_i64(producer.0);
                (key.freeze(), value.as_ref().map(PendingOffset::encode))
            }
            Self::Group(group_id, value) => {
                key.put_i16(GROUP_METADATA_KEY);
                put_text(&mut key, group_id);
                (key.freeze(), value.as_ref().map(|value| value.encode()))
            }
            Self::Modern(modern, value) => {
                modern.encode(&mut key);
                (key.freeze(), value.as_ref().map(|value| value.encode(modern)))
            }
            Self::Owner(group_id, user) => {
                key.put_i16(OWNER_KEY);
                put_text(&mut key, group_id);
                let value = |user: &Text| [&0_i16.to_be_bytes(), user.as_bytes()].concat().into();
                (key.freeze(), user.as_ref().map(value))
            }
        }
    }

    /// Reads a record. Everything is copied, so that the record does not keep a batch in memory.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, Newer> {
        Self::read(Reader::new(key), value).map_err(|_| DecodeError::newer(key))
    }

    fn read(mut key: Reader<'_>, value: Option<&[u8]>) -> Result<Self, DecodeError> {
        let record = match key.i16()? {
            OFFSET_COMMIT_KEY => {
                let group_id = key.text()?.into();
                let topic = TopicName::new(key.text()?);
                let tp = TopicPartition { topic, partition: PartitionIndex(key.i32()?) };
                let value = value.map(CommittedOffset::decode).transpose()?;
                Self::Offset(OffsetKey { group_id, tp }, value)
            }
            GROUP_METADATA_KEY => {
                let group_id = key.text()?.into();
                let value = value.map(GroupMetadata::decode).transpose()?;
                Self::Group(group_id, value.map(Arc::new))
            }
            PENDING_OFFSET_KEY => {
                let group_id = key.text()?.into();
                let topic = TopicName::new(key.text()?);
                let tp = TopicPartition { topic, partition: PartitionIndex(key.i32()?) };
                let producer = ProducerId(key.i64()?);
                let value = value.map(PendingOffset::decode).transpose()?;
                Self::Pending(PendingKey { group_id, tp, producer }, value)
            }
            OWNER_KEY => {
                let user = |value: &[u8]| {
                    let name = value.strip_prefix(&0_i16.to_be_bytes()).ok_or(DecodeError)?;
                    str::from_utf8(name).map(Text::from).map_err(|_| DecodeError)
                };
                Self::Owner(key.text()?.into(), value.map(user).transpose()?)
            }
            code => {
                let key = ModernKey::decode(code, &mut key)?;
                let value = value.map(|value| key.decode_value(value)).transpose()?;
                Self::Modern(key, value)
            }
        };
        key.end(record)
    }
}

impl PendingOffset {
    /// The order, the start, then the offset in Kafka's format.
    fn encode(&self) -> Bytes {
        let order = self.order.to_be_bytes();
        let started = self.started.0.to_be_bytes();
        [&order, &started, &*self.offset.encode()].concat().into()
    }

    fn decode(value: &[u8]) -> Result<Self, DecodeError> {
        let (order, rest) = value.split_first_chunk().ok_or(DecodeError)?;
        let (started, offset) = rest.split_first_chunk().ok_or(DecodeError)?;
        let order = i64::from_be_bytes(*order);
        let started = Timestamp(i64::from_be_bytes(*started));
        Ok(Self { order, started, offset: CommittedOffset::decode(offset)? })
    }
}

impl CommittedOffset {
    fn encode(&self) -> Bytes {
        let mut value = BytesMut::with_capacity(64 + self.metadata.len());
        if self.expire_timestamp != Timestamp::NONE {
            value.put_i16(OFFSET_COMMIT_WITH_EXPIRY);
            value.put_i64(self.offset.0);
            put_text(&mut value, &self.metadata);
            value.put_i64(self.commit_timestamp.0);
            value.put_i64(self.expire_timestamp.0);
            return value.freeze();
        }
        value.put_i16(OFFSET_COMMIT);
        value.put_i64(self.offset.0);
        value.put_i32(self.leader_epoch.0);
        put_compact_text(&mut value, &self.metadata);
        value.put_i64(self.commit_timestamp.0);
        let has_topic_id = self.topic_id != TopicId::ZERO;
        value.put_u8(u8::from(has_topic_id) + u8::from(self.missed.is_some()));
        if has_topic_id {
            put_tag(&mut value, TOPIC_ID_TAG, self.topic_id.0.as_bytes());
        }
        if let Some(MissedRecords { records, counted_at, counted_to }) = self.missed {
            let fields = [records, counted_at.0, counted_to.0].map(i64::to_be_bytes);
            put_tag(&mut value, MISSED_TAG, fields.as_flattened());
        }
        value.freeze()
    }

    fn decode(value: &[u8]) -> Result<Self, DecodeError> {
        let mut value = Reader::new(value);
        let has_expiry = match value.i16()? {
            OFFSET_COMMIT_WITH_EXPIRY => true,
            OFFSET_COMMIT => false,
            _ => return Err(DecodeError),
        };
        value.flexible = !has_expiry;
        let offset = Offset(value.i64()?);
        let leader_epoch = if has_expiry { LeaderEpoch::NONE } else { LeaderEpoch(value.i32()?) };
        let metadata = value.text()?.into();
        let commit_timestamp = Timestamp(value.i64()?);
        let expire_timestamp = if has_expiry { Timestamp(value.i64()?) } else { Timestamp::NONE };
        let mut topic_id = TopicId::ZERO;
        let mut missed = None;
        value.tags(|tag, bytes| {
            if tag == TOPIC_ID_TAG {
                let bytes = bytes.try_into().map_err(|_| DecodeError)?;
                topic_id = TopicId(uuid::Uuid::from_bytes(bytes));
            } else if tag == MISSED_TAG {
                let mut fields = Reader::new(bytes);
                let records = fields.i64()?;
                let counted_at = Timestamp(fields.i64()?);
                let counted_to = Offset(fields.i64()?);
                missed = Some(fields.end(MissedRecords { records, counted_at, counted_to })?);
            } else {
                return Err(DecodeError);
            }
            Ok(())
        })?;
        value.end(Self {
            offset,
            leader_epoch,
            metadata,
            commit_timestamp,
            expire_timestamp,
            topic_id,
            missed,
        })
    }
}

impl GroupMetadata {
    fn encode(&self) -> Bytes {
        let mut value = BytesMut::new();
        value.put_i16(GROUP_METADATA);
        put_text(&mut value, &self.protocol_type);
        value.put_i32(self.generation);
        put_nullable_text(&mut value, self.protocol.as_deref());
        put_nullable_text(&mut value, self.leader.as_deref());
        value.put_i64(self.state_timestamp.0);
        value.put_i32(self.members.len() as i32);
        for member in &self.members {
            put_text(&mut value, &member.member_id);
            put_nullable_text(&mut value, member.instance_id.as_deref());
            put_text(&mut value, &member.client_id);
            put_text(&mut value, &member.client_host);
            value.put_i32(member.rebalance_timeout_ms);
            value.put_i32(member.session_timeout_ms);
            put_bytes(&mut value, &member.subscription);
            put_bytes(&mut value, &member.assignment);
        }
        value.freeze()
    }

    fn decode(value: &[u8]) -> Result<Self, DecodeError> {
        let mut value = Reader::new(value);
        value.version(GROUP_METADATA)?;
        let protocol_type = value.text()?.into();
        let generation = value.i32()?;
        let protocol = value.nullable_text()?.map(Text::from);
        let leader = value.nullable_text()?.map(MemberId::from);
        let state_timestamp = Timestamp(value.i64()?);
        let mut members = Vec::new();
        for _ in 0..value.array_length()? {
            members.push(MemberMetadata::decode(&mut value)?);
        }
        value.end(Self { protocol_type, generation, protocol, leader, state_timestamp, members })
    }
}

impl MemberMetadata {
    fn decode(value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            member_id: value.text()?.into(),
            instance_id: value.nullable_text()?.map(InstanceId::from),
            client_id: value.text()?.into(),
            client_host: value.text()?.into(),
            rebalance_timeout_ms: value.i32()?,
            session_timeout_ms: value.i32()?,
            subscription: Bytes::copy_from_slice(value.bytes()?),
            assignment: Bytes::copy_from_slice(value.bytes()?),
        })
    }
}

const _: () = assert!(TEXT_BYTES_MAX == 0x7fff, "a text's length has 16 bits, one for null");

#[cfg(test)]
mod tests;
