//! A record on its way through a topology, as user closures see it.

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp, TopicPartition};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchError, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record::{Headers, Records};

use crate::format::{Format, Malformed};
use crate::windows::{PARTIAL_HEADER, Window};

/// The bytes of a record, without formats, and its origin.
///
/// A record that an operator makes from another one has the source, offset, timestamp and headers of the
/// original.
#[derive(Clone, Copy, Debug)]
pub struct RawRecord<'a> {
    /// The partition of the input record.
    pub source: &'a TopicPartition,
    /// The offset of the input record.
    pub offset: Offset,
    /// The timestamp of the input record.
    pub timestamp: Timestamp,
    /// The key; `None` is a null.
    pub key: Option<&'a [u8]>,
    /// The value; `None` is a null.
    pub value: Option<&'a [u8]>,
    /// The headers of the input record.
    pub headers: Headers<'a>,
}

impl<'a> RawRecord<'a> {
    /// A record made from this one, with another key and value.
    pub(crate) fn with<'short>(
        self,
        key: Option<&'short [u8]>,
        value: Option<&'short [u8]>,
    ) -> RawRecord<'short>
    where
        'a: 'short,
    {
        RawRecord { key, value, ..self }
    }

    /// The record as a batch of one, to store it until its turn.
    pub(crate) fn to_batch(self) -> Bytes {
        let mut batch = BatchBuilder::new(Codec::None, None);
        batch.append_encoded(self.timestamp, self.key, self.value, self.headers);
        batch.build(&BatchFields::default()).expect("nothing is compressed")
    }

    /// Restores a record from [`Self::to_batch`], with the source of this one.
    pub(crate) fn in_batch<'short>(self, batch: &'short [u8]) -> Option<RawRecord<'short>>
    where
        'a: 'short,
    {
        let (header, records) = split(batch).ok()?;
        let held = Records::new(records, header.record_count).next()?.ok()?;
        let timestamp = header.timestamp_of(held.timestamp_delta);
        let raw = RawRecord { timestamp, headers: held.headers, ..self };
        Some(raw.with(held.key, held.value))
    }
}

/// A record with a key of format `K` and a value of format `V`. It borrows from the log, or from the buffers
/// of the previous operator.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a, K: Format, V: Format> {
    /// The key.
    pub key: K::View<'a>,
    /// The value.
    pub value: V::View<'a>,
    raw: RawRecord<'a>,
}

impl<'a, K: Format, V: Format> Record<'a, K, V> {
    #[inline]
    pub(crate) fn new(key: K, value: V, raw: RawRecord<'a>) -> Result<Self, Malformed> {
        Ok(Self { key: key.view(raw.key)?, value: value.view(raw.value)?, raw })
    }

    /// The record with another key, whose bytes are `bytes`.
    pub(crate) fn with_key<K2: Format>(
        self,
        key: K2::View<'a>,
        bytes: Option<&'a [u8]>,
    ) -> Record<'a, K2, V> {
        Record { key, value: self.value, raw: RawRecord { key: bytes, ..self.raw } }
    }

    /// The record with another value, whose bytes are `bytes`.
    pub(crate) fn with_value<V2: Format>(
        self,
        value: V2::View<'a>,
        bytes: Option<&'a [u8]>,
    ) -> Record<'a, K, V2> {
        Record { key: self.key, value, raw: RawRecord { value: bytes, ..self.raw } }
    }

    /// The record with another timestamp.
    pub(crate) fn with_timestamp(self, timestamp: Timestamp) -> Self {
        Self { raw: RawRecord { timestamp, ..self.raw }, ..self }
    }

    /// The same record with a shorter lifetime, to combine it with data made from it.
    pub(crate) fn shorten<'short>(self) -> Record<'short, K, V>
    where
        'a: 'short,
    {
        let (key, value) = (K::shorten(self.key), V::shorten(self.value));
        Record { key, value, raw: self.raw }
    }

    /// The record's bytes.
    pub fn raw(&self) -> RawRecord<'a> {
        self.raw
    }

    /// The timestamp of the input record, or the time that [`timed`](crate::Stream::timed) has read from it.
    pub fn timestamp(&self) -> Timestamp {
        self.raw.timestamp
    }

    /// The offset of the input record.
    pub fn offset(&self) -> Offset {
        self.raw.offset
    }

    /// The partition of the input record.
    pub fn source(&self) -> &'a TopicPartition {
        self.raw.source
    }

    /// The headers of the input record.
    pub fn headers(&self) -> Headers<'a> {
        self.raw.headers
    }

    /// The window, if this record is the result of one. It is also available after a topic.
    pub fn window(&self) -> Option<Window> {
        Window::read(self.raw.headers)
    }

    /// Whether this record is the result of a window that may lack records, because the window began before
    /// the pipeline's [start](crate::Topology::start_at), or before the time to which it was reset.
    pub fn is_partial(&self) -> bool {
        self.raw.headers.iter().any(|header| header.key == PARTIAL_HEADER.as_bytes())
    }
}

/// Header and payload of an uncompressed batch.
pub(crate) fn split(batch: &[u8]) -> Result<(BatchHeader, &[u8]), BatchError> {
    let header = BatchHeader::parse(batch)?;
    Ok((header, &batch[BATCH_HEADER_BYTES..]))
}

/// The microseconds that a timestamp lacks, from a value that ends with them as a big-endian `u16`.
pub(crate) fn trailing_micros(value: &[u8]) -> u16 {
    value.last_chunk().copied().map_or(0, u16::from_be_bytes)
}
