//! Plain batches: records without a transaction or a producer, which span all offsets up to the next batch.
//!
//! Compaction leaves such batches, and a mirror copies records in them. They keep their offsets, so a mirror
//! sends them with Produce under the transactional id [`MIRROR`]. Such a batch is only appended if the log
//! ends where it begins.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::batch::{Attributes, BatchHeader, verify_crc};
use super::builder::{BatchBuilder, BatchFields};
use super::compression::Codec;
use super::inflating::{Inflating, RecordHeads};
use super::record::PayloadError;
use super::validate::{Rejected, Validated};
use crate::error_code::ErrorCode;
use crate::ids::{
    LeaderEpoch, OFFSETS_SKIPPED, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp,
};

/// The transactional id in the Produce requests of a mirror.
pub const MIRROR: &str = "__vltava_mirror";

/// The greatest number of offsets that a batch can span.
const SPAN_MAX: i64 = i32::MAX as i64;
/// Marks a [`lost`] batch. Clients ignore the sequence of a batch without a producer.
const LOST: Sequence = Sequence(-2);

/// The end of a batch at `base` that spans as many offsets up to `end` as it can, as its last offset delta.
/// If it cannot span all, it leaves a multiple of [`OFFSETS_SKIPPED`], and spans more than that constant.
/// Counts of records depend on that: they take the whole billions of each batch for skipped offsets.
pub fn span(base: Offset, end: Offset) -> i32 {
    let all = (end - base).max(1);
    let span =
        if all <= SPAN_MAX { all } else { SPAN_MAX - (SPAN_MAX - all).rem_euclid(OFFSETS_SKIPPED) };
    i32::try_from(span - 1).expect("it is at most SPAN_MAX")
}

/// Removes the transaction and the producer from a batch, and lets it span the offsets up to `end`.
pub fn plain(header: &BatchHeader, batch: &[u8], end: Offset) -> Bytes {
    let mut batch = BytesMut::from(batch);
    let attributes = Attributes::default()
        .with_codec(header.attributes.codec().unwrap_or_default())
        .with_timestamp_type(header.attributes.timestamp_type());
    let mut header = BatchHeader {
        attributes,
        last_offset_delta: span(header.base_offset, end).max(header.last_offset_delta),
        producer_id: ProducerId::NONE,
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: Sequence::NONE,
        ..*header
    };
    header.seal(&mut batch);
    batch.freeze()
}

/// A batch without records, for offsets that have none. It spans as many of them up to `end` as it can.
pub fn empty(base_offset: Offset, leader_epoch: LeaderEpoch, end: Offset) -> Bytes {
    spanning(&BatchFields { base_offset, leader_epoch, ..BatchFields::default() }, end)
}

/// Like [`empty`], for offsets whose records were lost in the object store. It is never stored.
pub fn lost(base_offset: Offset, leader_epoch: LeaderEpoch, end: Offset) -> Bytes {
    let fields =
        BatchFields { base_offset, leader_epoch, base_sequence: LOST, ..BatchFields::default() };
    spanning(&fields, end)
}

/// Whether a batch replaces [`lost`] records.
pub fn is_lost(header: &BatchHeader) -> bool {
    header.record_count == 0 && header.base_sequence == LOST
}

/// The offsets of the first batch of a read, if it replaces [`lost`] records.
pub fn lost_offsets(batches: &[Bytes]) -> Option<Range<Offset>> {
    let header = BatchHeader::parse(batches.first()?).ok().filter(is_lost)?;
    Some(header.base_offset..header.end_offset())
}

fn spanning(fields: &BatchFields, end: Offset) -> Bytes {
    let built =
        BatchBuilder::new(Codec::None, None).build_spanning(fields, span(fields.base_offset, end));
    built.expect("nothing is compressed")
}

/// The records of a batch from `from` on, as a batch that begins there.
pub fn cut(header: &BatchHeader, batch: &[u8], from: Offset) -> Result<Bytes, PayloadError> {
    let codec = header.attributes.codec().unwrap_or_default();
    let mut builder = BatchBuilder::new(codec, None);
    for record in header.records(batch, &mut Vec::new())? {
        let record = record?;
        let offset = header.offset_of(record.offset_delta);
        if let Ok(delta) = u32::try_from(offset - from) {
            let timestamp = header.timestamp_of(record.timestamp_delta);
            builder.append_record(delta as i32, timestamp, &record);
        }
    }
    let timestamp_type = header.attributes.timestamp_type();
    let attributes = Attributes::default().with_timestamp_type(timestamp_type);
    let fields = BatchFields {
        base_offset: from,
        leader_epoch: header.leader_epoch,
        attributes,
        ..BatchFields::default()
    };
    let last_offset_delta = span(from, header.end_offset());
    Ok(builder.build_spanning(&fields, last_offset_delta)?)
}

/// Validates a batch that a mirror has sent. Unlike in batches of other clients, offsets may be missing.
pub fn validate_plain(
    header: &BatchHeader,
    batch: &Bytes,
    bytes_max: i32,
    inflated_bytes_max: usize,
) -> Result<Validated, Rejected> {
    let reject = |code, message: &'static str| {
        Err(Rejected { code, message: message.into(), record_errors: Vec::new() })
    };
    if batch.len() > usize::try_from(bytes_max).unwrap_or(0) {
        return reject(ErrorCode::RecordListTooLarge, "the batch does not fit into a segment");
    }
    let attributes = header.attributes;
    let is_plain = !attributes.is_control() && !attributes.is_transactional();
    if !verify_crc(batch) {
        return reject(ErrorCode::CorruptMessage, "the batch fails its checksum");
    }
    if !is_plain || header.has_producer() || header.last_offset_delta < 0 {
        return reject(ErrorCode::InvalidRecord, "the batch belongs to a producer");
    }
    let Some(codec) = attributes.codec() else {
        return reject(ErrorCode::InvalidRecord, "an unknown codec");
    };
    let payload = &batch[super::batch::BATCH_HEADER_BYTES..];
    let mut last = -1;
    if header.record_count > 0 {
        let Ok(inflating) = Inflating::new(codec, payload, inflated_bytes_max) else {
            return reject(ErrorCode::CorruptMessage, "the records cannot be decompressed");
        };
        for record in RecordHeads::new(inflating, header.record_count) {
            match record {
                Ok(record) if record.offset_delta > last => last = record.offset_delta,
                _ => return reject(ErrorCode::InvalidRecord, "the records are malformed"),
            }
        }
    }
    if last > header.last_offset_delta || header.record_count < 0 {
        return reject(ErrorCode::InvalidRecord, "a record is outside of its batch");
    }
    let header = *header;
    let batch = batch.clone();
    let log_append_time = Timestamp::NONE;
    let offset_of_max_timestamp = Offset::NONE;
    Ok(Validated { header, batch, log_append_time, offset_of_max_timestamp })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch() -> Bytes {
        let mut builder = BatchBuilder::new(Codec::None, None);
        for time in 0..3 {
            builder.append(Timestamp(time), Some(b"k"), Some(b"v"), &[]);
        }
        let fields = BatchFields {
            base_offset: Offset(10),
            leader_epoch: LeaderEpoch(4),
            attributes: Attributes::default().with_transactional(),
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(1),
            base_sequence: Sequence(5),
        };
        builder.build(&fields).unwrap()
    }

    fn check(batch: &Bytes) -> Result<Validated, ErrorCode> {
        let header = BatchHeader::parse(batch).unwrap();
        validate_plain(&header, batch, 1000, 1000).map_err(|rejected| rejected.code)
    }

    #[test]
    fn plain_batch_spans_missing_offsets() {
        let of_producer = batch();
        let header = BatchHeader::parse(&of_producer).unwrap();
        assert_eq!(check(&of_producer), Err(ErrorCode::InvalidRecord));
        let plain = plain(&header, &of_producer, Offset(100));
        let checked = check(&plain).unwrap().header;
        assert_eq!((checked.base_offset, checked.end_offset()), (Offset(10), Offset(100)));
        assert_eq!((checked.record_count, checked.leader_epoch), (3, LeaderEpoch(4)));
        let cut = cut(&header, &of_producer, Offset(12)).unwrap();
        let checked = check(&cut).unwrap().header;
        assert_eq!((checked.base_offset, checked.end_offset()), (Offset(12), Offset(13)));
        assert_eq!(checked.record_count, 1);
    }

    #[test]
    fn an_empty_batch_spans_all_offsets_or_leaves_whole_billions() {
        for (end, expected) in [
            (6, 6),
            (5 + SPAN_MAX, 5 + SPAN_MAX),
            (10 * OFFSETS_SKIPPED + 5, 2 * OFFSETS_SKIPPED + 5),
            (10 * OFFSETS_SKIPPED + 100, 2 * OFFSETS_SKIPPED + 100),
            (10 * OFFSETS_SKIPPED - 100, 2 * OFFSETS_SKIPPED - 100),
        ] {
            let empty = empty(Offset(5), LeaderEpoch(1), Offset(end));
            let header = check(&empty).unwrap().header;
            assert_eq!((header.record_count, header.end_offset()), (0, Offset(expected)));
        }
    }
}
