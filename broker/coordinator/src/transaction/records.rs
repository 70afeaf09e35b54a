//! The records of `__transaction_state`, in Kafka's format (`TransactionLogKey.json`,
//! `TransactionLogValue.json`), so that its tools can read them.
//!
//! Tagged fields of our own add what Kafka's format lacks: the ids of the topics, the epoch before the last
//! one, and the owner. Kafka ignores them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{
    PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicName,
};
use vltava_protocol::record::varint::put_unsigned;

use crate::group::ids::Text;
use crate::wire::{DecodeError, Reader, put_compact_text, put_text};

const KEY: i16 = 0;
const VALUE: i16 = 1;

/// Tags of `TransactionLogValue`.
const PREVIOUS_PRODUCER_ID: u32 = 0;
const NEXT_PRODUCER_ID: u32 = 1;
const CLIENT_VERSION: u32 = 2;
/// Our own tags, in the value and in each of its topics.
const PREVIOUS_EPOCH: u32 = 1000;
const OWNER: u32 = 1001;
const TOPIC_ID: u32 = 1000;

/// A `transactional.id`.
pub type TransactionalId = Text;

/// The new state of a transactional id. `None` removes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    pub id: TransactionalId,
    pub value: Option<Arc<TransactionMetadata>>,
}

/// The state of a transaction. The numbers are Kafka's (`TransactionState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum TransactionState {
    /// There was none since the producer was initialized.
    Empty = 0,
    Ongoing = 1,
    /// The decision is made, and its markers are being written.
    PrepareCommit = 2,
    PrepareAbort = 3,
    /// All markers are written.
    CompleteCommit = 4,
    CompleteAbort = 5,
}

/// A partition that takes part in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct TransactionPartition {
    pub topic: TopicName,
    /// Distinguishes the topic from a later one with the same name.
    pub id: TopicId,
    pub partition: PartitionIndex,
}

/// The state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionMetadata {
    pub producer_id: ProducerId,
    /// The producer id before the epochs were exhausted, or `NONE`. It equals the newest id if that must get
    /// no further epoch, because lost records may have assigned them.
    pub previous_producer_id: ProducerId,
    /// The producer id that follows this transaction, because the epochs are exhausted, or `NONE`.
    pub next_producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// The epoch that the producer had when it asked for this one, to recognize its retries; or `NONE`.
    pub previous_epoch: ProducerEpoch,
    pub timeout_ms: i32,
    pub state: TransactionState,
    pub partitions: BTreeSet<TransactionPartition>,
    /// The time of the last change. Never decreases.
    pub updated: Timestamp,
    /// The start of the transaction, which identifies it: increases with each transaction of the id. `NONE`
    /// before the first one.
    pub started: Timestamp,
    /// The protocol of the client: 2 if it starts a new epoch with each transaction (KIP-890).
    pub client_version: i16,
    /// The user toward whose limits the id counts.
    pub owner: Option<Text>,
}

impl TransactionState {
    const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Kafka's name of the state (`TransactionState.stateName`).
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Parses Kafka's name of a state.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Whether the markers are still being written.
    pub fn is_prepared(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

impl TransactionRecord {
    /// The record's key and value on disk.
    ///
    /// # Panics
    /// If the id is longer than a Kafka string. Requests with such ids are rejected earlier.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let mut key = BytesMut::with_capacity(4 + self.id.len());
        key.put_i16(KEY);
        put_text(&mut key, &self.id);
        (key.freeze(), self.value.as_ref().map(|value| value.encode()))
    }

    /// Reads a record. An unknown type, version, state or tag is an error.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, Newer> {
        Self::read(Reader::new(key), value).map_err(|_| DecodeError::newer(key))
    }

    fn read(mut key: Reader<'_>, value: Option<&[u8]>) -> Result<Self, DecodeError> {
        key.version(KEY)?;
        let id = key.text()?.into();
        let value = value.map(TransactionMetadata::decode).transpose()?;
        key.end(Self { id, value: value.map(Arc::new) })
    }
}

impl TransactionMetadata {
    fn encode(&self) -> Bytes {
        let mut value = BytesMut::with_capacity(128 + 32 * self.partitions.len());
        value.put_i16(VALUE);
        value.put_i64(self.producer_id.0);
        value.put_i16(self.producer_epoch.0);
        value.put_i32(self.timeout_ms);
        value.put_i8(self.state as i8);
        let partitions: Vec<_> = self.partitions.iter().collect();
        let topics: Vec<_> = partitions.chunk_by(|a, b| a.id == b.id).collect();
        put_unsigned(&mut value, topics.len() as u32 + 1);
        for topic in topics {
            put_compact_text(&mut value, &topic[0].topic);
            put_unsigned(&mut value, topic.len() as u32 + 1);
            for it in topic {
                value.put_i32(it.partition.0);
            }
            put_unsigned(&mut value, 1);
            put_tag(&mut value, TOPIC_ID, topic[0].id.0.as_bytes());
        }
        value.put_i64(self.updated.0);
        value.put_i64(self.started.0);
        put_unsigned(&mut value, 4 + u32::from(self.owner.is_some()));
        put_tag(&mut value, PREVIOUS_PRODUCER_ID, &self.previous_producer_id.0.to_be_bytes());
        put_tag(&mut value, NEXT_PRODUCER_ID, &self.next_producer_id.0.to_be_bytes());
        put_tag(&mut value, CLIENT_VERSION, &self.client_version.to_be_bytes());
        put_tag(&mut value, PREVIOUS_EPOCH, &self.previous_epoch.0.to_be_bytes());
        if let Some(owner) = &self.owner {
            put_tag(&mut value, OWNER, owner.as_bytes());
        }
        value.freeze()
    }

    fn decode(value: &[u8]) -> Result<Self, DecodeError> {
        let mut value = Reader::new(value);
        value.version(VALUE)?;
        value.flexible = true;
        let producer_id = ProducerId(value.i64()?);
        let producer_epoch = ProducerEpoch(value.i16()?);
        let timeout_ms = value.i32()?;
        let state = value.i8()?;
        let state = TransactionState::ALL.into_iter().find(|it| *it as i8 == state);
        let mut partitions = BTreeSet::new();
        for _ in 0..value.array_length()? {
            let topic = TopicName::new(value.text()?);
            let count = value.array_length()?;
            let indexes = (0..count).map(|_| value.i32().map(PartitionIndex));
            let indexes = indexes.collect::<Result<Vec<_>, _>>()?;
            let mut id = TopicId::ZERO;
            value.tags(|tag, bytes| {
                let bytes = bytes.try_into().ok().filter(|_| tag == TOPIC_ID).ok_or(DecodeError)?;
                id = TopicId(uuid::Uuid::from_bytes(bytes));
                Ok(())
            })?;
            let partition =
                |partition| TransactionPartition { topic: topic.clone(), id, partition };
            partitions.extend(indexes.into_iter().map(partition));
        }
        let mut metadata = Self {
            producer_id,
            previous_producer_id: ProducerId::NONE,
            next_producer_id: ProducerId::NONE,
            producer_epoch,
            previous_epoch: ProducerEpoch::NONE,
            timeout_ms,
            state: state.ok_or(DecodeError)?,
            partitions,
            updated: Timestamp(value.i64()?),
            started: Timestamp(value.i64()?),
            client_version: 0,
            owner: None,
        };
        value.tags(|tag, bytes| {
            let mut field = Reader::new(bytes);
            match tag {
                PREVIOUS_PRODUCER_ID => metadata.previous_producer_id = ProducerId(field.i64()?),
                NEXT_PRODUCER_ID => metadata.next_producer_id = ProducerId(field.i64()?),
                CLIENT_VERSION => metadata.client_version = field.i16()?,
                PREVIOUS_EPOCH => metadata.previous_epoch = ProducerEpoch(field.i16()?),
                OWNER => {
                    metadata.owner = Some(str::from_utf8(bytes).map_err(|_| DecodeError)?.into());
                    return Ok(());
                }
                _ => return Err(DecodeError),
            }
            field.end(())
        })?;
        value.end(metadata)
    }
}

fn put_tag(to: &mut BytesMut, tag: u32, bytes: &[u8]) {
    put_unsigned(to, tag);
    put_unsigned(to, bytes.len() as u32);
    to.put_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_match_their_samples() {
        let id = |bits| TopicId::from_bits(bits);
        let partition = |topic: &str, bits, partition| TransactionPartition {
            topic: TopicName::new(topic),
            id: id(bits),
            partition: PartitionIndex(partition),
        };
        let metadata = TransactionMetadata {
            producer_id: ProducerId(7),
            previous_producer_id: ProducerId(6),
            next_producer_id: ProducerId(8),
            producer_epoch: ProducerEpoch(32_766),
            previous_epoch: ProducerEpoch(32_765),
            timeout_ms: 60_000,
            state: TransactionState::PrepareAbort,
            partitions: [partition("a", 5, 0), partition("a", 5, 3), partition("b", 9, 1)].into(),
            updated: Timestamp(1 << 41),
            started: Timestamp((1 << 41) - 5),
            client_version: 2,
            owner: Some("shop".into()),
        };
        let mut samples = vltava_samples::Samples::new("transaction-records");
        let values = TransactionState::ALL
            .map(|state| Some(Arc::new(TransactionMetadata { state, ..metadata.clone() })));
        for value in values.into_iter().chain([None]) {
            let record = TransactionRecord { id: "pay".into(), value };
            let (key, value) = record.encode();
            samples.record("transaction", &key, value.as_deref());
            assert_eq!(TransactionRecord::decode(&key, value.as_deref()), Ok(record));
            let Some(value) = value else { continue };
            for length in 0..value.len() {
                let cut = Some(&value[..length]);
                assert!(TransactionRecord::decode(&key, cut).is_err(), "cut to {length}");
            }
            // The version, the state, and the tag of the owner.
            for at in [1, 16, value.len() - 6] {
                let mut newer = value.to_vec();
                newer[at] = 9;
                assert!(TransactionRecord::decode(&key, Some(&newer)).is_err(), "byte {at}");
            }
        }
        samples.check();
        assert!(TransactionRecord::decode(&[0, 9, 0, 0], None).is_err());
    }
}
