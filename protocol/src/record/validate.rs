//! Validates the batches of clients before they are appended.
//!
//! The checks run in the order of Kafka's `ProduceRequest.validateRecords`,
//! `UnifiedLog.analyzeAndValidateRecords` and `LogValidator`, which determines the error that a client
//! sees if several rules are broken. Every record is checked, so compressed payloads are decompressed, up
//! to a limit; long ones in parts, to bound memory. The client's bytes are appended unchanged unless a
//! header field or the codec has to change.
//!
//! Two rules are stricter than Kafka's: offset deltas must be 0, 1, 2… (Kafka renumbers them in
//! compressed batches and accepts any in others), and nothing may follow the batch.
//!
//! Pure: needs no lock and can run on any thread.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use super::batch::{
    BATCH_HEADER_BYTES, BatchError, BatchHeader, TimestampType, split_batches, verify_crc,
};
use super::builder;
use super::compression::{self, Codec, CompressionError};
use super::inflating::{HeadError, Inflating, RecordHead, RecordHeads};
use super::record::{Record, Records};
use crate::error_code::ErrorCode;
use crate::ids::{Offset, Sequence, Timestamp};

/// Maximum number of records listed in a rejection. The whole batch is rejected either way.
pub const RECORD_ERRORS_MAX: usize = 1000;
/// Decompression memory that a [`Scratch`] keeps between batches.
pub const SCRATCH_BYTES_KEPT_MAX: usize = 4 << 20;

/// First Produce version whose clients support zstd (KIP-110).
const ZSTD_PRODUCE_VERSION: i16 = 7;

/// Rules that depend on the topic and on the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidationRules {
    /// `max.message.bytes`: maximum size of a batch, compressed.
    pub max_message_bytes: i32,
    /// `max.decompressed.message.bytes`: maximum size of one record of a compressed batch.
    pub max_decompressed_message_bytes: i32,
    /// `segment.bytes`: a batch must fit in one segment.
    pub segment_bytes: i32,
    /// `compression.type` and the codec's level; `None` keeps the producer's codec.
    pub compression: Option<(Codec, Option<i32>)>,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how old a record may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far ahead of the broker's clock it may be.
    pub timestamp_after_max_ms: i64,
    /// Whether `cleanup.policy` contains `compact`, which requires a key in every record.
    pub compacted: bool,
    /// Version of the Produce request.
    pub produce_version: i16,
    /// Maximum size of the decompressed records.
    pub inflated_bytes_max: usize,
}

/// Decompression memory, reused for the next batch.
#[derive(Debug, Default)]
pub struct Scratch {
    inflated: Vec<u8>,
}

impl Scratch {
    /// Drops the last payload and frees memory above [`SCRATCH_BYTES_KEPT_MAX`].
    fn clear(&mut self) {
        self.inflated.clear();
        self.inflated.shrink_to(SCRATCH_BYTES_KEPT_MAX);
    }
}

/// An accepted batch. It still has the client's base offset 0 and leader epoch. The leader overwrites
/// both without touching the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validated {
    /// The header of `batch`.
    pub header: BatchHeader,
    /// The client's own bytes, or a new batch if timestamps or codec changed.
    pub batch: Bytes,
    /// For the response: the append time with `LogAppendTime`, else `NONE`.
    pub log_append_time: Timestamp,
    /// The first record with the greatest timestamp, relative to the batch's base offset.
    pub offset_of_max_timestamp: Offset,
}

impl Validated {
    /// Wraps a batch that the broker itself has just built.
    pub fn own(batch: Bytes) -> Self {
        Self {
            header: BatchHeader::parse(&batch).expect("it was just built"),
            batch,
            log_append_time: Timestamp::NONE,
            offset_of_max_timestamp: Offset::NONE,
        }
    }
}

/// A rejected batch. Nothing of it is appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejected {
    /// The partition's error code.
    pub code: ErrorCode,
    /// The error message; Produce responses have it since v8 (KIP-467).
    pub message: Cow<'static, str>,
    /// The invalid records by their index in the batch, at most [`RECORD_ERRORS_MAX`]; since v8.
    pub record_errors: Vec<(i32, Option<Cow<'static, str>>)>,
}

impl Rejected {
    /// A rejection of the whole batch, which names no record.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into(), record_errors: Vec::new() }
    }

    /// The sentence about the first invalid record, or else about the batch.
    pub fn reason(&self) -> &str {
        let first = self.record_errors.first().and_then(|(_, message)| message.as_deref());
        first.unwrap_or(&self.message)
    }

    fn record(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorCode::InvalidRecord, message)
    }

    fn at(index: i32, message: impl Into<Cow<'static, str>>) -> Self {
        let message = message.into();
        let record_errors = vec![(index, Some(message.clone()))];
        Self { code: ErrorCode::InvalidRecord, message, record_errors }
    }
}

/// Sees the records of a batch in order, while they are validated. The batch may still be rejected.
pub type Visitor<'a> = &'a mut dyn FnMut(&Record<'_>);

/// Validates the records of one partition in a Produce request.
pub fn validate(
    records: &Bytes,
    now: Timestamp,
    rules: &ValidationRules,
    scratch: &mut Scratch,
) -> Result<Validated, Rejected> {
    validate_visiting(records, now, rules, scratch, None)
}

/// Like [`validate`]. If the batch is accepted, `visitor` has seen all its records, so a further check needs
/// no second decompression. For a visitor, even a long payload is decompressed as a whole.
pub fn validate_visiting(
    records: &Bytes,
    now: Timestamp,
    rules: &ValidationRules,
    scratch: &mut Scratch,
    visitor: Option<Visitor<'_>>,
) -> Result<Validated, Rejected> {
    let judged = judge(records, now, rules, scratch, visitor);
    // Clear now, not before the next batch, which may be a long time away on this thread.
    scratch.clear();
    judged
}

fn judge(
    records: &Bytes,
    now: Timestamp,
    rules: &ValidationRules,
    scratch: &mut Scratch,
    mut visitor: Option<Visitor<'_>>,
) -> Result<Validated, Rejected> {
    // Already empty, unless the validation of the previous batch panicked.
    scratch.inflated.clear();
    let (header, batch) = single_batch(records)?;
    let codec = check_codec(&header, rules)?;
    check_envelope(&header, &batch, rules)?;
    check_header(&header)?;
    let packed = &batch[BATCH_HEADER_BYTES..];
    let payload = if codec == Codec::None {
        Payload::Whole(packed)
    } else {
        let whole_bytes_max = if visitor.is_some() { usize::MAX } else { SCRATCH_BYTES_KEPT_MAX };
        inflate(codec, packed, rules, whole_bytes_max, &mut scratch.inflated)?
    };
    let (latest, length) = match &payload {
        Payload::Whole(whole) => {
            let records = Records::new(whole, header.record_count);
            let heads = records.map(|record| {
                let record = record?;
                if let Some(visit) = &mut visitor {
                    visit(&record);
                }
                Ok(RecordHead::from(record))
            });
            (walk(&header, heads, now, rules)?, whole.len())
        }
        Payload::Packed(..) => {
            let mut heads = RecordHeads::new(payload.inflating(rules)?, header.record_count);
            (walk(&header, &mut heads, now, rules)?, heads.inflating().length())
        }
    };
    if codec != Codec::None && exceeds(length, rules.max_decompressed_message_bytes) {
        check_record_sizes(&header, &payload, rules)?;
    }
    let validated = admit(header, &batch, (&payload, length), latest, now, rules)?;
    let size = validated.batch.len();
    // Check again: another codec may have made the batch longer.
    check_size(size, rules)?;
    if exceeds(size, rules.segment_bytes) {
        let limit = rules.segment_bytes;
        let message = format!("batch of {size} bytes is longer than a segment, {limit}");
        return Err(Rejected::new(ErrorCode::RecordListTooLarge, message));
    }
    Ok(validated)
}

fn single_batch(records: &Bytes) -> Result<(BatchHeader, Bytes), Rejected> {
    let Some(first) = split_batches(records).next() else {
        return Err(Rejected::record("no record batch for the partition"));
    };
    let (header, batch) = first.map_err(|error| {
        let code = match error {
            BatchError::Truncated { .. } | BatchError::OffsetRange { .. } => {
                ErrorCode::InvalidRecord
            }
            BatchError::Magic(0 | 1) => ErrorCode::InvalidRecord,
            BatchError::Magic(_) | BatchError::Length(_) => ErrorCode::CorruptMessage,
        };
        Rejected::new(code, error.to_string())
    })?;
    if batch.len() < records.len() {
        return Err(Rejected::record("more than one record batch for the partition"));
    }
    Ok((header, batch))
}

fn check_codec(header: &BatchHeader, rules: &ValidationRules) -> Result<Codec, Rejected> {
    match header.attributes.codec() {
        None => Err(Rejected::new(ErrorCode::CorruptMessage, "unknown compression codec")),
        Some(Codec::Zstd) if rules.produce_version < ZSTD_PRODUCE_VERSION => {
            let version = rules.produce_version;
            let message = format!("zstd needs produce version 7, the request has {version}");
            Err(Rejected::new(ErrorCode::UnsupportedCompressionType, message))
        }
        Some(codec) => Ok(codec),
    }
}

fn check_envelope(
    header: &BatchHeader,
    batch: &[u8],
    rules: &ValidationRules,
) -> Result<(), Rejected> {
    if header.base_offset != Offset::ZERO {
        let base = header.base_offset;
        return Err(Rejected::record(format!("base offset of a produced batch is {base}, not 0")));
    }
    check_size(batch.len(), rules)?;
    if !verify_crc(batch) {
        return Err(Rejected::new(ErrorCode::CorruptMessage, "batch fails its checksum"));
    }
    Ok(())
}

fn check_size(size: usize, rules: &ValidationRules) -> Result<(), Rejected> {
    if !exceeds(size, rules.max_message_bytes) {
        return Ok(());
    }
    let limit = rules.max_message_bytes;
    let message = format!("batch of {size} bytes exceeds max.message.bytes {limit}");
    Err(Rejected::new(ErrorCode::MessageTooLarge, message))
}

/// Reads the records again, so that the usual batch, which is shorter than the limit, pays nothing for it.
fn check_record_sizes(
    header: &BatchHeader,
    payload: &Payload<'_>,
    rules: &ValidationRules,
) -> Result<(), Rejected> {
    let mut heads = RecordHeads::new(payload.inflating(rules)?, header.record_count);
    heads.by_ref().for_each(drop);
    let size = heads.longest_record_bytes();
    let limit = rules.max_decompressed_message_bytes;
    if !exceeds(size, limit) {
        return Ok(());
    }
    let message = format!("record of {size} bytes exceeds max.decompressed.message.bytes {limit}");
    Err(Rejected::record(message))
}

fn exceeds(size: usize, limit: i32) -> bool {
    usize::try_from(limit).is_ok_and(|limit| size > limit)
}

fn check_header(header: &BatchHeader) -> Result<(), Rejected> {
    let BatchHeader { last_offset_delta, record_count, base_sequence, .. } = *header;
    if last_offset_delta < 0 {
        return Err(Rejected::record("batch spans no offsets"));
    }
    if record_count <= 0 {
        return Err(Rejected::record(format!("batch declares {record_count} records")));
    }
    if i64::from(last_offset_delta) + 1 != i64::from(record_count) {
        let message = format!(
            "batch declares {record_count} records but its last offset delta is {last_offset_delta}"
        );
        return Err(Rejected::record(message));
    }
    if header.attributes.is_control() {
        return Err(Rejected::record("clients cannot write control batches"));
    }
    if header.has_producer() && base_sequence < Sequence(0) {
        let id = header.producer_id;
        let message = format!("batch of producer {id} has sequence {base_sequence}");
        return Err(Rejected::record(message));
    }
    Ok(())
}

/// The records of a batch.
enum Payload<'a> {
    Whole(&'a [u8]),
    /// Too long to hold in memory: decompressed in parts, again each time it is needed.
    Packed(Codec, &'a [u8]),
}

impl<'a> Payload<'a> {
    fn inflating(&self, rules: &ValidationRules) -> Result<Inflating<'a>, Rejected> {
        let (codec, bytes) = match *self {
            Self::Whole(bytes) => (Codec::None, bytes),
            Self::Packed(codec, bytes) => (codec, bytes),
        };
        Ok(Inflating::new(codec, bytes, rules.inflated_bytes_max)?)
    }
}

fn inflate<'a>(
    codec: Codec,
    payload: &'a [u8],
    rules: &ValidationRules,
    whole_bytes_max: usize,
    out: &'a mut Vec<u8>,
) -> Result<Payload<'a>, Rejected> {
    let limit = rules.inflated_bytes_max.min(whole_bytes_max);
    match compression::decompress(codec, payload, limit, out) {
        Ok(()) => Ok(Payload::Whole(out)),
        Err(CompressionError::TooLarge(_)) if limit < rules.inflated_bytes_max => {
            Ok(Payload::Packed(codec, payload))
        }
        Err(error) => Err(error.into()),
    }
}

impl From<CompressionError> for Rejected {
    fn from(error: CompressionError) -> Self {
        let code = match error {
            CompressionError::TooLarge(_) => ErrorCode::MessageTooLarge,
            CompressionError::UnknownCodec
            | CompressionError::Snappy(_)
            | CompressionError::Codec(..) => ErrorCode::CorruptMessage,
        };
        Self::new(code, error.to_string())
    }
}

/// The record with the greatest timestamp in a batch.
#[derive(Clone, Copy)]
struct Latest {
    timestamp: Timestamp,
    offset_delta: i32,
}

fn walk(
    header: &BatchHeader,
    heads: impl Iterator<Item = Result<RecordHead, HeadError>>,
    now: Timestamp,
    rules: &ValidationRules,
) -> Result<Latest, Rejected> {
    let mut latest = Latest { timestamp: Timestamp::NONE, offset_delta: 0 };
    let mut errors = RecordErrors::default();
    for (index, record) in (0..).zip(heads) {
        let record = record.map_err(|error| match error {
            HeadError::Record(error) => Rejected::at(index, error.to_string()),
            HeadError::Compression(error) => error.into(),
        })?;
        if record.offset_delta != index {
            let delta = record.offset_delta;
            return Err(Rejected::at(index, format!("record {index} has offset delta {delta}")));
        }
        let timestamp = header.timestamp_of(record.timestamp_delta);
        if rules.compacted && !record.has_key {
            let message = "a record of a compacted topic needs a key".into();
            errors.push(ErrorCode::InvalidRecord, index, message);
        } else if let Some(message) = timestamp_error(header, timestamp, now, rules) {
            errors.push(ErrorCode::InvalidTimestamp, index, message);
        }
        if timestamp > latest.timestamp {
            latest = Latest { timestamp, offset_delta: index };
        }
    }
    errors.into_result().map(|()| latest)
}

fn timestamp_error(
    header: &BatchHeader,
    timestamp: Timestamp,
    now: Timestamp,
    rules: &ValidationRules,
) -> Option<Cow<'static, str>> {
    if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Some("a producer cannot set LogAppendTime".into());
    }
    if rules.timestamp_type == TimestampType::LogAppendTime || timestamp == Timestamp::NONE {
        return None;
    }
    let oldest = now.0.saturating_sub(rules.timestamp_before_max_ms);
    let newest = now.0.saturating_add(rules.timestamp_after_max_ms);
    (timestamp.0 < oldest || timestamp.0 > newest)
        .then(|| format!("timestamp {timestamp} is not within [{oldest}, {newest}]").into())
}

/// Errors of individual records. A single one rejects the batch; all are reported, up
/// to [`RECORD_ERRORS_MAX`].
#[derive(Default)]
struct RecordErrors {
    total: usize,
    any_timestamp: bool,
    errors: Vec<(i32, Option<Cow<'static, str>>)>,
}

impl RecordErrors {
    fn push(&mut self, code: ErrorCode, index: i32, message: Cow<'static, str>) {
        self.total += 1;
        self.any_timestamp |= code == ErrorCode::InvalidTimestamp;
        if self.errors.len() < RECORD_ERRORS_MAX {
            self.errors.push((index, Some(message)));
        }
    }

    fn into_result(self) -> Result<(), Rejected> {
        if self.total == 0 {
            return Ok(());
        }
        let (code, message) = if self.any_timestamp {
            (ErrorCode::InvalidTimestamp, "invalid timestamps in".to_owned())
        } else {
            (ErrorCode::InvalidRecord, "invalid".to_owned())
        };
        let message = format!("{message} {} records, the batch is rejected", self.total).into();
        Err(Rejected { code, message, record_errors: self.errors })
    }
}

/// Keeps the client's bytes, or builds a new batch if the topic's rules change it.
fn admit(
    client: BatchHeader,
    batch: &Bytes,
    (payload, length): (&Payload<'_>, usize),
    latest: Latest,
    now: Timestamp,
    rules: &ValidationRules,
) -> Result<Validated, Rejected> {
    let (max_timestamp, log_append_time, offset_delta) = match rules.timestamp_type {
        TimestampType::CreateTime => (latest.timestamp, Timestamp::NONE, latest.offset_delta),
        TimestampType::LogAppendTime => (now, now, 0),
    };
    let attributes = client.attributes.with_timestamp_type(rules.timestamp_type);
    let mut header = BatchHeader { attributes, max_timestamp, ..client };
    let batch = match rules.compression {
        Some((codec, level)) if client.attributes.codec() != Some(codec) => {
            if codec == Codec::None {
                // Check before writing the uncompressed batch.
                check_size(BATCH_HEADER_BYTES + length, rules)?;
            }
            let rebuilt = match payload {
                Payload::Whole(whole) => {
                    builder::rebuild(&header, codec, level, length, |to| to.write_all(whole))
                }
                Payload::Packed(..) => {
                    let mut inflating = payload.inflating(rules)?;
                    builder::rebuild(&header, codec, level, length, |to| inflating.write_to(to))
                }
            };
            let rebuilt = rebuilt
                .map_err(|error| Rejected::new(ErrorCode::UnknownServerError, error.to_string()))?;
            header = BatchHeader::parse(&rebuilt).expect("a batch just built");
            rebuilt
        }
        _ if header == client => batch.clone(),
        _ => {
            // The checksum covers timestamps and attributes, so the client's bytes must be copied.
            let mut copy = BytesMut::from(&batch[..]);
            header.seal(&mut copy);
            copy.freeze()
        }
    };
    let offset_of_max_timestamp = Offset(i64::from(offset_delta));
    Ok(Validated { header, batch, log_append_time, offset_of_max_timestamp })
}

#[cfg(test)]
mod tests;
