//! The record formats 0 and 1, which clusters older than Kafka 0.11 have written: message sets. Only a mirror
//! meets them, and converts them to batches.
//!
//! Source: Kafka's protocol guide, and `AbstractLegacyRecordBatch`.

use bytes::{Buf, Bytes, BytesMut};
use crc_fast::crc32_iso_hdlc;

use super::batch::MAGIC_AT;
use super::builder::{BatchBuilder, BatchFields};
use super::compression::{Codec, CompressionError, INFLATED_BYTES_MAX, decompress};
use super::record::{Headers, Record};
use crate::ids::{Offset, Timestamp};

/// Checksum, format, attributes, and the sizes of key and value.
const MESSAGE_BYTES_MIN: usize = 14;
/// The position of the header's checksum in an LZ4 frame, as Kafka writes it.
const LZ4_CHECKSUM_AT: usize = 6;
/// Messages are joined to batches of this size.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Why a message set cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum LegacyError {
    /// Its size is less than that of an empty message.
    #[error("the message at offset {0} is too short")]
    TooShort(Offset),
    /// A field is cut off or invalid, or a compressed set is empty.
    #[error("the message at offset {0} is malformed")]
    Malformed(Offset),
    /// Its CRC-32 does not match.
    #[error("the message at offset {0} fails its checksum")]
    Checksum(Offset),
    /// A compressed message contains another one.
    #[error("the message at offset {0} is compressed twice")]
    CompressedTwice(Offset),
    /// The offsets do not ascend, or are too far apart for one batch.
    #[error("offset {offset} cannot follow offset {previous}")]
    Order {
        /// The offset of the message.
        offset: Offset,
        /// The offset of the message before it.
        previous: Offset,
    },
    /// A message cannot be decompressed, or its batch cannot be compressed.
    #[error(transparent)]
    Compression(#[from] CompressionError),
}

#[derive(Clone, Copy, Debug)]
struct Message<'m> {
    offset: Offset,
    codec: Codec,
    /// Whether all messages in a compressed one have its timestamp.
    is_append_time: bool,
    magic: i8,
    timestamp: Timestamp,
    key: Option<&'m [u8]>,
    value: Option<&'m [u8]>,
}

/// Converts message sets to batches, which may follow on them. An entry that is cut off at the end is
/// dropped.
pub fn upgraded(records: &Bytes) -> Result<Bytes, LegacyError> {
    if !is_legacy(records) {
        return Ok(records.clone());
    }
    let mut rest = &records[..];
    let mut out = BytesMut::new();
    let mut open = Batch::new(Codec::None);
    while let Some(message) = next(&mut rest)? {
        if message.codec == Codec::None {
            open.add(&message, message.offset, message.timestamp)?;
            if open.builder.bytes() > BATCH_BYTES_MAX {
                open.close(&mut out)?;
            }
        } else {
            open.close(&mut out)?;
            inner(&message)?.close(&mut out)?;
        }
    }
    open.close(&mut out)?;
    if !is_legacy(rest) {
        out.extend_from_slice(rest);
    }
    Ok(out.freeze())
}

fn is_legacy(records: &[u8]) -> bool {
    records.get(MAGIC_AT).is_some_and(|magic| *magic < 2)
}

/// The messages in a compressed one.
fn inner(outer: &Message<'_>) -> Result<Batch, LegacyError> {
    let set = inflate(outer)?;
    let mut rest = &set[..];
    let mut messages = Vec::new();
    while let Some(message) = next(&mut rest)? {
        if message.codec != Codec::None {
            return Err(LegacyError::CompressedTwice(outer.offset));
        }
        messages.push(message);
    }
    // In format 1, the offsets are relative, and the outer message has that of the last one.
    let last = messages.last().ok_or(LegacyError::Malformed(outer.offset))?.offset;
    let base = if outer.magic == 1 { outer.offset - last } else { 0 };
    let mut batch = Batch::new(outer.codec);
    for message in &messages {
        let timestamp = if outer.is_append_time { outer.timestamp } else { message.timestamp };
        let offset = Offset(message.offset.0.saturating_add(base));
        batch.add(message, offset, timestamp)?;
    }
    Ok(batch)
}

fn inflate(outer: &Message<'_>) -> Result<Vec<u8>, LegacyError> {
    let compressed = outer.value.unwrap_or_default();
    let mut set = Vec::new();
    let inflated = decompress(outer.codec, compressed, INFLATED_BYTES_MAX, &mut set);
    let Err(error) = inflated else { return Ok(set) };
    if outer.magic == 0 && outer.codec == Codec::Lz4 && compressed.len() > LZ4_CHECKSUM_AT {
        // Its checksum covers the wrong bytes (KAFKA-3160). It has one byte, and only the right one passes.
        let mut repaired = compressed.to_vec();
        for checksum in 0..=u8::MAX {
            repaired[LZ4_CHECKSUM_AT] = checksum;
            set.clear();
            if decompress(outer.codec, &repaired, INFLATED_BYTES_MAX, &mut set).is_ok() {
                return Ok(set);
            }
        }
    }
    Err(error.into())
}

/// The next entry of a message set. `None` at its end, or if the rest is cut off or in another format.
fn next<'m>(rest: &mut &'m [u8]) -> Result<Option<Message<'m>>, LegacyError> {
    if !is_legacy(rest) {
        return Ok(None);
    }
    let mut head = *rest;
    let offset = Offset(head.get_i64());
    let size = head.get_i32();
    let size = usize::try_from(size).ok().filter(|size| *size >= MESSAGE_BYTES_MIN);
    let size = size.ok_or(LegacyError::TooShort(offset))?;
    if offset < Offset::ZERO {
        return Err(LegacyError::Malformed(offset));
    }
    if head.len() < size {
        *rest = &[];
        return Ok(None);
    }
    let (mut message, left) = head.split_at(size);
    *rest = left;
    let crc = message.get_u32();
    if crc32_iso_hdlc(message) != crc {
        return Err(LegacyError::Checksum(offset));
    }
    let magic = message.get_i8();
    let attributes = message.get_u8();
    let codec = Codec::from_id(attributes & 7).ok_or(CompressionError::UnknownCodec)?;
    let malformed = || LegacyError::Malformed(offset);
    let timestamp = if magic == 1 {
        Timestamp(message.try_get_i64().map_err(|_| malformed())?)
    } else {
        Timestamp::NONE
    };
    let key = nullable(&mut message).map_err(|()| malformed())?;
    let value = nullable(&mut message).map_err(|()| malformed())?;
    let is_append_time = magic == 1 && attributes & 8 != 0;
    Ok(Some(Message { offset, codec, is_append_time, magic, timestamp, key, value }))
}

/// Bytes after their length. `None` is null.
fn nullable<'m>(rest: &mut &'m [u8]) -> Result<Option<&'m [u8]>, ()> {
    let length = rest.try_get_i32().map_err(drop)?;
    let Ok(length) = usize::try_from(length) else { return Ok(None) };
    let (bytes, left) = rest.split_at_checked(length).ok_or(())?;
    *rest = left;
    Ok(Some(bytes))
}

/// Collects messages for a batch.
struct Batch {
    builder: BatchBuilder,
    base: Offset,
    last: Offset,
}

impl Batch {
    fn new(codec: Codec) -> Self {
        Self { builder: BatchBuilder::new(codec, None), base: Offset::ZERO, last: Offset::ZERO }
    }

    fn add(
        &mut self,
        message: &Message<'_>,
        offset: Offset,
        timestamp: Timestamp,
    ) -> Result<(), LegacyError> {
        if self.builder.is_empty() {
            self.base = offset;
        } else if offset <= self.last {
            return Err(LegacyError::Order { offset, previous: self.last });
        }
        let Message { key, value, .. } = *message;
        let (attributes, timestamp_delta, offset_delta) = (0, 0, 0);
        let headers = Headers::default();
        let record = Record { attributes, timestamp_delta, offset_delta, key, value, headers };
        let delta = i32::try_from(offset - self.base)
            .map_err(|_| LegacyError::Order { offset, previous: self.last })?;
        self.builder.append_record(delta, timestamp, &record);
        self.last = offset;
        Ok(())
    }

    fn close(&mut self, out: &mut BytesMut) -> Result<(), LegacyError> {
        if !self.builder.is_empty() {
            let fields = BatchFields { base_offset: self.base, ..BatchFields::default() };
            let batch = self.builder.build(&fields)?;
            out.extend_from_slice(&batch);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::super::batch::{BatchHeader, split_batches};
    use super::super::compression::compress;
    use super::*;

    fn message(magic: i8, attributes: u8, offset: i64, time: i64, value: &[u8]) -> Vec<u8> {
        let mut message = vec![magic as u8, attributes];
        if magic == 1 {
            message.put_i64(time);
        }
        message.put_i32(-1);
        message.put_i32(value.len() as i32);
        message.put_slice(value);
        let mut entry = Vec::new();
        entry.put_i64(offset);
        entry.put_i32(message.len() as i32 + 4);
        entry.put_u32(crc32_iso_hdlc(&message));
        entry.put_slice(&message);
        entry
    }

    /// Offset, timestamp and value of each record.
    fn records(set: Vec<u8>) -> Result<Vec<(i64, i64, String)>, LegacyError> {
        let mut all = Vec::new();
        for batch in split_batches(&upgraded(&Bytes::from(set))?) {
            let (header, batch): (BatchHeader, Bytes) = batch.unwrap();
            for record in header.records(&batch, &mut Vec::new()).unwrap() {
                let record = record.unwrap();
                all.push((
                    header.offset_of(record.offset_delta).0,
                    header.timestamp_of(record.timestamp_delta).0,
                    String::from_utf8(record.value.unwrap().to_vec()).unwrap(),
                ));
            }
        }
        Ok(all)
    }

    fn expected(records: &[(i64, i64, &str)]) -> Vec<(i64, i64, String)> {
        records.iter().map(|(offset, time, value)| (*offset, *time, (*value).to_owned())).collect()
    }

    #[test]
    fn message_sets_become_batches() {
        let mut set = [message(0, 0, 5, 0, b"a"), message(1, 0, 7, 70, b"b")].concat();
        // Relative offsets in a compressed set, the last at 12.
        let inner = [message(1, 0, 0, 90, b"c"), message(1, 0, 2, 91, b"d")].concat();
        let mut compressed = Vec::new();
        compress(Codec::Gzip, None, &inner, &mut compressed).unwrap();
        set.extend(message(1, 1, 12, 91, &compressed));
        // The append time counts for all.
        set.extend(message(1, 1 | 8, 15, 99, &compressed));
        let whole = set.len();
        let all = [
            (5, -1, "a"),
            (7, 70, "b"),
            (10, 90, "c"),
            (12, 91, "d"),
            (13, 99, "c"),
            (15, 99, "d"),
        ];
        assert_eq!(records(set.clone()).unwrap(), expected(&all));
        set.extend(&message(1, 0, 16, 100, b"e")[..20]);
        assert_eq!(records(set.clone()).unwrap(), expected(&all));
        // A batch may follow.
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(101), None, Some(b"f"), &[]);
        let fields = BatchFields { base_offset: Offset(16), ..BatchFields::default() };
        set.truncate(whole);
        set.extend(builder.build(&fields).unwrap());
        assert_eq!(records(set).unwrap().last().unwrap().0, 16);
    }

    #[test]
    fn damage_is_an_error() {
        let mut set = message(1, 0, 5, 0, b"a");
        *set.last_mut().unwrap() ^= 1;
        assert!(matches!(records(set), Err(LegacyError::Checksum(Offset(5)))));
        let set = [message(1, 0, 5, 0, b"a"), message(1, 0, 5, 0, b"a")].concat();
        assert!(matches!(records(set), Err(LegacyError::Order { .. })));
        let mut short = message(1, 0, 5, 0, b"a");
        short[11] = 3;
        assert!(matches!(records(short), Err(LegacyError::TooShort(Offset(5)))));
    }
}
