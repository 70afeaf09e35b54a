//! Control batches: transaction markers, which clients see, and internal batches,
//! which only the broker uses.
//!
//! A **marker** is Kafka's (`EndTransactionMarker`): one record with the key `{version i16 = 0, type i16: 0
//! abort, 1 commit}` and the value `{version i16 = 0, coordinator_epoch i32}`. This broker appends
//! `{start i64, first_offset i64}` to the value, which names the transaction. Clients ignore it.
//!
//! An **internal batch** is a Raft entry without records: a no-op, a membership change, a new log start, or
//! a fence. It is stored in the segment like any other batch, but takes up no offset, and no client ever
//! receives it. Its bytes depend only on its position in the log, its kind and its body, so that they are
//! the same on all replicas:
//!
//! ```text
//! header: control bit, last_offset_delta -1, timestamps 0, producer -1/-1/-1, record_count 0
//! payload: kind u8 | version u8 = 0 | body
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::batch::{
    Attributes, BATCH_HEADER_BYTES, BatchError, BatchHeader, MAGIC, split_batches, verify_crc,
};
use super::builder::{BatchBuilder, BatchFields};
use super::compression::Codec;
use super::record::{RecordError, Records};
use crate::format::Newer;
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::version::ClusterVersion;

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum TransactionResult {
    /// `read_committed` consumers skip its records.
    Abort,
    /// They get its records.
    Commit,
}

/// The record that ends a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTxnMarker {
    /// How the transaction ended.
    pub result: TransactionResult,
    /// The leader epoch of the transaction's coordinator.
    pub coordinator_epoch: i32,
    /// Which transaction it ends. `None` in markers that Apache Kafka has written.
    pub transaction: Option<MarkedTransaction>,
}

/// The transaction that a marker ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkedTransaction {
    /// When it was started, according to its coordinator. Ascends for each transactional id, so it
    /// identifies the transaction; an epoch does not.
    pub start: Timestamp,
    /// The offset of its first record in this partition, or `NONE` if it has none.
    pub first_offset: Offset,
}

/// Why a batch is not a valid control batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The header cannot be read, or the bytes are not exactly one batch.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The checksum is wrong.
    #[error("control batch fails its checksum")]
    Crc,
    /// The records cannot be read.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// It is a data batch, or a marker instead of an internal batch, or vice versa.
    #[error("unexpected kind of control batch")]
    Sort,
    /// The key or the value of a marker is too short, or its version or type is unknown.
    #[error("malformed transaction marker")]
    Marker,
    /// The internal batch has an unknown kind or version.
    #[error(transparent)]
    Newer(#[from] Newer),
}

impl EndTxnMarker {
    /// Encodes the marker as a batch with one record.
    pub fn build(
        self,
        base_offset: Offset,
        leader_epoch: LeaderEpoch,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        timestamp: Timestamp,
    ) -> Bytes {
        let mut key = [0; 4];
        key[3] = u8::from(self.result == TransactionResult::Commit);
        let mut value = Vec::with_capacity(VALUE_BYTES + TRANSACTION_BYTES);
        value.extend_from_slice(&[0; 2]);
        value.extend_from_slice(&self.coordinator_epoch.to_be_bytes());
        if let Some(MarkedTransaction { start, first_offset }) = self.transaction {
            value.extend_from_slice(&start.0.to_be_bytes());
            value.extend_from_slice(&first_offset.0.to_be_bytes());
        }
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(timestamp, Some(&key), Some(&value), &[]);
        let attributes = Attributes::default().with_transactional().with_control();
        let base_sequence = Sequence::NONE;
        builder
            .build(&BatchFields {
                base_offset,
                leader_epoch,
                attributes,
                producer_id,
                producer_epoch,
                base_sequence,
            })
            .expect("nothing is compressed")
    }

    /// Decodes `batch`, which must be exactly one batch with a valid checksum. Later versions of markers
    /// start with the fields of version 0, so they are decoded as well.
    pub fn parse(batch: &[u8]) -> Result<Self, ControlError> {
        let header = BatchHeader::parse(batch)?;
        if !header.attributes.is_control() || header.is_internal() {
            return Err(ControlError::Sort);
        }
        let mut records = Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count);
        let record = records.next().ok_or(ControlError::Marker)??;
        let key = record.key.and_then(|key| key.first_chunk::<4>()).ok_or(ControlError::Marker)?;
        let (value, rest) = record
            .value
            .and_then(|value| value.split_first_chunk::<VALUE_BYTES>())
            .ok_or(ControlError::Marker)?;
        let [version_high, _, 0, kind] = *key else { return Err(ControlError::Marker) };
        let result = match kind {
            0 if version_high < 0x80 => TransactionResult::Abort,
            1 if version_high < 0x80 => TransactionResult::Commit,
            _ => return Err(ControlError::Marker),
        };
        let [.., a, b, c, d] = *value;
        let transaction = rest.first_chunk::<TRANSACTION_BYTES>().map(|bytes| {
            let [start, first_offset] = [&bytes[..8], &bytes[8..]]
                .map(|bytes| i64::from_be_bytes(bytes.try_into().expect("half of 16 bytes")));
            MarkedTransaction { start: Timestamp(start), first_offset: Offset(first_offset) }
        });
        let coordinator_epoch = i32::from_be_bytes([a, b, c, d]);
        Ok(Self { result, coordinator_epoch, transaction })
    }
}

/// The bytes of a marker's value in Kafka's format, and of what names the transaction.
const VALUE_BYTES: usize = 6;
const TRANSACTION_BYTES: usize = 16;

/// The purpose of an internal batch. The numbers are on disk and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum InternalKind {
    /// The first entry of a new leader, or a replacement for a rejected membership change.
    Noop = 0,
    /// A change of one member, encoded by the Raft library.
    ConfChange = 1,
    /// A change of several members; an empty body leaves a joint configuration.
    ConfChangeV2 = 2,
    /// Moves the log start. The body is [`InternalBatch::log_start_body`].
    LogStart = 3,
    /// Rejects older epochs of a producer. The body is [`InternalBatch::fence_body`].
    Fence = 4,
    /// Allows replicas to remove the tombstones before an offset. The body is
    /// [`InternalBatch::log_start_body`].
    DropTombstones = 5,
    /// Adds a segment to the remote index. The body describes the segment.
    Uploaded = 6,
    /// Marks a segment of the remote index as lost. The body describes the segment.
    RemoteLost = 7,
    /// Records that a leader has moved the log start because tiering was disabled. The body is the end of the
    /// remote index, as in [`InternalBatch::log_start_body`].
    RemoteClosed = 8,
    /// Has no body and no effect. It stands for the new kind of a later release, in tests of upgrades.
    Next = 255,
}

impl InternalKind {
    const ALL: [Self; 10] = [
        Self::Noop,
        Self::ConfChange,
        Self::ConfChangeV2,
        Self::LogStart,
        Self::Fence,
        Self::DropTombstones,
        Self::Uploaded,
        Self::RemoteLost,
        Self::RemoteClosed,
        Self::Next,
    ];
    const VERSION: u8 = 0;

    /// The kind with this number, if this build knows it.
    pub fn from_code(code: u8) -> Option<Self> {
        let kind = Self::ALL.into_iter().find(|kind| *kind as u8 == code);
        kind.filter(|kind| kind.since() <= ClusterVersion::newest())
    }

    /// The cluster version from which on it may be written.
    pub fn since(self) -> ClusterVersion {
        match self {
            Self::Noop
            | Self::ConfChange
            | Self::ConfChangeV2
            | Self::LogStart
            | Self::Fence
            | Self::DropTombstones => ClusterVersion::FIRST,
            Self::Uploaded | Self::RemoteLost | Self::RemoteClosed => ClusterVersion::V6,
            Self::Next => ClusterVersion::NEXT,
        }
    }
}

/// Encodes and decodes internal batches.
#[derive(Debug)]
pub struct InternalBatch;

/// The bytes of the kind and the version.
const INTERNAL_PREFIX_BYTES: usize = 2;

impl InternalBatch {
    /// The size of an internal batch with a body of `body_bytes`.
    pub const fn size(body_bytes: usize) -> usize {
        BATCH_HEADER_BYTES + INTERNAL_PREFIX_BYTES + body_bytes
    }

    /// Encodes an internal batch for a log that ends at `base_offset`.
    pub fn encode(
        base_offset: Offset,
        leader_epoch: LeaderEpoch,
        kind: InternalKind,
        body: &[u8],
    ) -> Bytes {
        let mut batch = BytesMut::with_capacity(Self::size(body.len()));
        batch.resize(BATCH_HEADER_BYTES, 0);
        batch.put_u8(kind as u8);
        batch.put_u8(InternalKind::VERSION);
        batch.put_slice(body);
        let mut header = BatchHeader {
            base_offset,
            batch_length: 0,
            leader_epoch,
            magic: MAGIC,
            crc: 0,
            attributes: Attributes::default().with_control(),
            last_offset_delta: -1,
            base_timestamp: Timestamp(0),
            max_timestamp: Timestamp(0),
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: Sequence::NONE,
            record_count: 0,
        };
        header.seal(&mut batch);
        batch.freeze()
    }

    /// Decodes `batch`, which must be exactly one internal batch, and verifies its checksum.
    pub fn parse(batch: &Bytes) -> Result<(InternalKind, Bytes), ControlError> {
        let cut = BatchError::Truncated { have: batch.len(), need: BATCH_HEADER_BYTES };
        let (header, whole) = split_batches(batch).next().ok_or(cut)??;
        if !header.is_internal() || !header.attributes.is_control() || whole.len() != batch.len() {
            return Err(ControlError::Sort);
        }
        if !verify_crc(batch) {
            return Err(ControlError::Crc);
        }
        let Some(&[kind, version]) = batch[BATCH_HEADER_BYTES..].first_chunk() else {
            return Err(ControlError::Sort);
        };
        match InternalKind::from_code(kind) {
            Some(known) if version == InternalKind::VERSION => {
                Ok((known, batch.slice(BATCH_HEADER_BYTES + INTERNAL_PREFIX_BYTES..)))
            }
            _ => {
                let what = format!("an internal batch of kind {kind}, version {version}");
                Err(Newer::new(what).into())
            }
        }
    }

    /// Encodes the body of [`InternalKind::LogStart`] and [`InternalKind::DropTombstones`].
    pub fn log_start_body(log_start_offset: Offset) -> [u8; 8] {
        log_start_offset.0.to_be_bytes()
    }

    /// Decodes [`InternalBatch::log_start_body`]; `None` if it is malformed.
    pub fn parse_log_start(body: &[u8]) -> Option<Offset> {
        let offset = Offset(i64::from_be_bytes(body.try_into().ok()?));
        (offset >= Offset::ZERO).then_some(offset)
    }

    /// Encodes the body of [`InternalKind::Fence`].
    pub fn fence_body(producer_id: ProducerId, producer_epoch: ProducerEpoch) -> [u8; 10] {
        let mut body = [0; 10];
        body[..8].copy_from_slice(&producer_id.0.to_be_bytes());
        body[8..].copy_from_slice(&producer_epoch.0.to_be_bytes());
        body
    }

    /// Decodes [`InternalBatch::fence_body`]; `None` if it is malformed.
    pub fn parse_fence(body: &[u8]) -> Option<(ProducerId, ProducerEpoch)> {
        let body: &[u8; 10] = body.try_into().ok()?;
        let (id, epoch) = body.split_first_chunk::<8>()?;
        let epoch = epoch.first_chunk::<2>()?;
        Some((ProducerId(i64::from_be_bytes(*id)), ProducerEpoch(i16::from_be_bytes(*epoch))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_read_back() {
        let named = MarkedTransaction { start: Timestamp(1 << 41), first_offset: Offset(7) };
        for (result, coordinator_epoch, transaction) in [
            (TransactionResult::Commit, 0, None),
            (TransactionResult::Abort, i32::MAX, Some(named)),
        ] {
            let marker = EndTxnMarker { result, coordinator_epoch, transaction };
            let (id, epoch) = (ProducerId(77), ProducerEpoch(3));
            let batch = marker.build(Offset(9), LeaderEpoch(2), id, epoch, Timestamp(1234));
            assert!(verify_crc(&batch));
            assert_eq!(EndTxnMarker::parse(&batch), Ok(marker));
            let header = BatchHeader::parse(&batch).unwrap();
            assert!(header.attributes.is_control() && header.attributes.is_transactional());
            assert_eq!((header.base_offset, header.end_offset()), (Offset(9), Offset(10)));
            assert_eq!((header.producer_id, header.producer_epoch), (id, epoch));
            assert_eq!((header.base_sequence, header.record_count), (Sequence::NONE, 1));
            assert_eq!(header.max_timestamp, Timestamp(1234));
        }
    }

    #[test]
    fn data_batch_is_rejected_as_a_marker() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(0), Some(&[0, 0, 0, 1]), Some(&[0; 6]), &[]);
        let data = builder.build(&BatchFields::default()).unwrap();
        assert_eq!(EndTxnMarker::parse(&data), Err(ControlError::Sort));

        let attributes = Attributes::default().with_control();
        for (key, value) in
            [(&[0, 0, 0, 2][..], &[0; 6][..]), (&[0, 0, 0], &[0; 6]), (&[0; 4], &[])]
        {
            builder.append(Timestamp(0), Some(key), Some(value), &[]);
            let batch = builder.build(&BatchFields { attributes, ..Default::default() }).unwrap();
            assert_eq!(EndTxnMarker::parse(&batch), Err(ControlError::Marker), "{key:?} {value:?}");
        }
        let internal =
            InternalBatch::encode(Offset(0), LeaderEpoch(1), InternalKind::Noop, &[0; 9]);
        assert_eq!(EndTxnMarker::parse(&internal), Err(ControlError::Sort));
    }

    #[test]
    fn internal_batches_are_deterministic_and_span_nothing() {
        for kind in (0..=u8::MAX).filter_map(InternalKind::from_code) {
            let encode = |body: &[u8]| InternalBatch::encode(Offset(5), LeaderEpoch(4), kind, body);
            let batch = encode(b"body");
            assert_eq!(batch, encode(b"body"));
            assert_eq!(batch.len(), InternalBatch::size(4));
            assert_eq!(InternalBatch::parse(&batch), Ok((kind, Bytes::from_static(b"body"))));
            assert_eq!(InternalBatch::parse(&encode(b"")), Ok((kind, Bytes::new())));
            let header = BatchHeader::parse(&batch).unwrap();
            assert!(header.is_internal() && header.attributes.is_control());
            assert_eq!((header.base_offset, header.end_offset()), (Offset(5), Offset(5)));
        }
    }

    #[test]
    fn bodies_read_back() {
        let body = InternalBatch::log_start_body(Offset(1 << 40));
        assert_eq!(InternalBatch::parse_log_start(&body), Some(Offset(1 << 40)));
        assert_eq!(InternalBatch::parse_log_start(&[0xff; 8]), None);
        assert_eq!(InternalBatch::parse_log_start(&[0; 7]), None);
        let fence = (ProducerId(12), ProducerEpoch(34));
        let body = InternalBatch::fence_body(fence.0, fence.1);
        assert_eq!(InternalBatch::parse_fence(&body), Some(fence));
        assert_eq!(InternalBatch::parse_fence(&body[1..]), None);
    }

    #[test]
    fn damaged_internal_batch_is_rejected() {
        let batch = InternalBatch::encode(Offset(0), LeaderEpoch(1), InternalKind::Noop, b"x");
        let edited = |at: usize, byte: u8| {
            let mut bytes = batch.to_vec();
            bytes[at] = byte;
            Bytes::from(bytes)
        };
        assert_eq!(InternalBatch::parse(&edited(63, b'y')), Err(ControlError::Crc));
        assert_eq!(InternalBatch::parse(&edited(22, 0)), Err(ControlError::Sort));
        let longer = Bytes::from([&batch[..], b"z"].concat());
        assert_eq!(InternalBatch::parse(&longer), Err(ControlError::Sort));
        assert!(InternalBatch::parse(&batch.slice(..63)).is_err());
        assert!(InternalBatch::parse(&Bytes::new()).is_err());
    }

    #[test]
    fn internal_batch_of_unknown_kind_or_version_is_newer() {
        for (kind, version) in [(9, 0), (0, 1), (InternalKind::Next as u8, 0)] {
            let noop = InternalBatch::encode(Offset(0), LeaderEpoch(1), InternalKind::Noop, &[]);
            let mut batch = [&noop[..BATCH_HEADER_BYTES], &[kind, version]].concat();
            BatchHeader::parse(&batch).unwrap().seal(&mut batch);
            let parsed = InternalBatch::parse(&batch.into());
            assert!(matches!(parsed, Err(ControlError::Newer(_))), "{kind} {version}: {parsed:?}");
        }
    }
}
