//! Shows a segment file, and checks that each batch continues the one before.
//!
//! After damage, it continues at the next valid batch, because the file may be the only copy of its records.

use bytes::Bytes;
use vltava_findings::text::plural;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::{BatchHeader, verify_crc};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::control::{ControlError, InternalBatch, InternalKind};
use vltava_protocol::record::record::Record;
use vltava_storage::remote_index::RemoteSegment;
use vltava_storage::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};

use super::json::{Batch, BatchContent, BatchProducer, Entry};
use super::{Line, Printer, Shown};
use crate::CommandError;
use crate::output::{Data, to_json};

/// The position in the file, and what the next batch must continue.
struct Cursor {
    position: usize,
    /// Batches do not store their index, so it is unknown after damage.
    index: Option<u64>,
    offset: Offset,
    epoch: LeaderEpoch,
}

impl Cursor {
    /// A cursor that expects `next`, the first valid batch after damage.
    fn after_damage(position: usize, next: &BatchHeader) -> Self {
        Self { position, index: None, offset: next.base_offset, epoch: next.leader_epoch }
    }

    fn index_text(&self) -> String {
        self.index.map_or_else(|| "unknown".to_owned(), |index| index.to_string())
    }
}

pub(super) fn dump(
    printer: &mut Printer<'_>,
    header: &SegmentHeader,
    content: &Bytes,
    shown: Shown,
) -> Result<(), CommandError> {
    printer.print(&header_line(header))?;
    let cursor = Cursor {
        position: SEGMENT_HEADER_BYTES as usize,
        index: Some(header.base_index.0),
        offset: header.base_offset,
        epoch: header.epoch_before,
    };
    batches(printer, cursor, content, shown)
}

/// Reports that a file has no valid header, and shows its batches, if it has any.
pub(super) fn dump_without_header(
    printer: &mut Printer<'_>,
    damage: &str,
    content: &Bytes,
    shown: Shown,
) -> Result<(), CommandError> {
    printer.damage(0, damage)?;
    let Some((position, first)) = next_valid(content, 0) else { return Ok(()) };
    let cursor = Cursor::after_damage(position.min(SEGMENT_HEADER_BYTES as usize), &first);
    batches(printer, cursor, content, shown)
}

fn batches(
    printer: &mut Printer<'_>,
    mut cursor: Cursor,
    content: &Bytes,
    shown: Shown,
) -> Result<(), CommandError> {
    while cursor.position < content.len() {
        let Some((position, batch)) = next_valid(content, cursor.position) else {
            return tail(printer, cursor.position, &content[cursor.position..]);
        };
        if position > cursor.position {
            let what = format!("no valid batch up to position {position}");
            printer.damage(cursor.position as u64, &what)?;
            cursor = Cursor::after_damage(position, &batch);
        }
        let bytes = content.slice(position..position + batch.size());
        if let Some(wrong) = misplaced(&batch, &cursor) {
            printer.damage(cursor.position as u64, &wrong)?;
        }
        match batch.is_internal().then(|| InternalBatch::parse(&bytes)) {
            Some(Err(ControlError::Newer(newer))) => {
                printer.newer(cursor.position as u64, &newer)?;
            }
            _ => printer.print(&batch_line(&batch, &bytes, &cursor))?,
        }
        if shown != Shown::None && !batch.is_internal() {
            records(printer, &batch, &bytes, cursor.position, shown)?;
        }
        cursor = Cursor {
            position: cursor.position + batch.size(),
            index: cursor.index.map(|index| index + 1),
            offset: batch.end_offset(),
            epoch: batch.leader_epoch,
        };
        printer.at(cursor.position);
    }
    let index = cursor.index_text();
    let end = format!("  {:>10}  end: index {index} offset {}", cursor.position, cursor.offset);
    let json =
        Entry::End { position: cursor.position, index: cursor.index, offset: cursor.offset.0 };
    printer.print(&Line { text: end, json })
}

/// The first batch with a correct checksum at or after `from`, and its position. It tries every position,
/// because a damaged length could lead past intact batches.
fn next_valid(content: &[u8], from: usize) -> Option<(usize, BatchHeader)> {
    (from..content.len()).find_map(|position| {
        let rest = &content[position..];
        let batch = BatchHeader::parse(rest).ok()?;
        verify_crc(rest.get(..batch.size())?).then_some((position, batch))
    })
}

fn header_line(header: &SegmentHeader) -> Line<'static> {
    let id = header.id;
    let generation = header.generation.0;
    let text = format!(
        "  segment {} of replica {}, generation {generation}: base index {} base offset {} after \
         epoch {}",
        id.segment.0, id.replica, header.base_index.0, header.base_offset, header.epoch_before
    );
    let json = Entry::Segment {
        segment: id.segment.0,
        replica: id.replica.0,
        generation,
        base_index: header.base_index.0,
        base_offset: header.base_offset.0,
        epoch_before: header.epoch_before.0,
    };
    Line { text, json }
}

/// How a batch contradicts the ones before it, if it does.
fn misplaced(batch: &BatchHeader, cursor: &Cursor) -> Option<String> {
    if batch.base_offset != cursor.offset {
        return Some(format!("expected offset {}, found {}", cursor.offset, batch.base_offset));
    }
    (batch.leader_epoch < cursor.epoch)
        .then(|| format!("epoch {} after epoch {}", batch.leader_epoch, cursor.epoch))
}

fn batch_line(batch: &BatchHeader, bytes: &Bytes, cursor: &Cursor) -> Line<'static> {
    let mut json = Batch {
        position: cursor.position,
        index: cursor.index,
        bytes: batch.size(),
        base_offset: batch.base_offset.0,
        end_offset: batch.end_offset().0,
        leader_epoch: batch.leader_epoch.0,
        records: batch.record_count,
        ..Batch::default()
    };
    let start = format!(
        "  {:>10}  index {} epoch {} offset {}",
        cursor.position,
        cursor.index_text(),
        batch.leader_epoch,
        batch.base_offset
    );
    if batch.is_internal() {
        let what = internal(bytes);
        let text = format!("{start} {what} ({} bytes)", batch.size());
        json.internal = Some(what);
        return Line { text, json: Entry::Batch(json) };
    }
    let codec = batch.attributes.codec().map_or("unknown codec", Codec::name);
    json.content = Some(BatchContent {
        codec,
        base_timestamp: batch.base_timestamp.0,
        max_timestamp: batch.max_timestamp.0,
    });
    let mut words = vec![format!(
        "{start}..{} {} {codec} {} bytes time {}",
        batch.last_offset(),
        plural(batch.record_count, "record"),
        batch.size(),
        batch.max_timestamp
    )];
    if batch.has_producer() {
        let id = batch.producer_id;
        let epoch = batch.producer_epoch;
        let sequence = batch.base_sequence;
        json.producer = Some(BatchProducer {
            producer_id: id.0,
            producer_epoch: epoch.0,
            base_sequence: sequence.0,
        });
        words.push(format!("producer {id} epoch {epoch} sequence {sequence}"));
    }
    json.transactional = batch.attributes.is_transactional();
    json.control = batch.attributes.is_control();
    words.extend(json.transactional.then(|| "transactional".to_owned()));
    words.extend(json.control.then(|| "control".to_owned()));
    Line { text: words.join(" "), json: Entry::Batch(json) }
}

/// The kind and content of an internal batch.
fn internal(bytes: &Bytes) -> String {
    let (kind, body) = match InternalBatch::parse(bytes) {
        Ok(parsed) => parsed,
        Err(error) => return format!("internal: {error}"),
    };
    match kind {
        InternalKind::LogStart | InternalKind::DropTombstones | InternalKind::RemoteClosed => {
            match InternalBatch::parse_log_start(&body) {
                Some(offset) => format!("{kind:?} {offset}"),
                None => format!("invalid {kind:?}"),
            }
        }
        InternalKind::Fence => match InternalBatch::parse_fence(&body) {
            Some((producer, epoch)) => format!("Fence producer {producer} epoch {epoch}"),
            None => "invalid Fence".to_owned(),
        },
        InternalKind::Uploaded | InternalKind::RemoteLost => match RemoteSegment::decode(&body) {
            Some(it) => format!("{kind:?} offsets {}..{}", it.base_offset, it.end_offset),
            None => format!("invalid {kind:?}"),
        },
        other => format!("{other:?}"),
    }
}

fn records(
    printer: &mut Printer<'_>,
    batch: &BatchHeader,
    bytes: &Bytes,
    position: usize,
    shown: Shown,
) -> Result<(), CommandError> {
    let mut inflated = Vec::new();
    let records = match batch.records(bytes, &mut inflated) {
        Ok(records) => records,
        Err(error) => return printer.damage(position as u64, &error.to_string()),
    };
    for record in records {
        match record {
            Ok(record) => printer.print(&record_line(batch, &record, shown))?,
            Err(error) => return printer.damage(position as u64, &error.to_string()),
        }
    }
    Ok(())
}

fn record_line<'a>(batch: &BatchHeader, record: &Record<'a>, shown: Shown) -> Line<'a> {
    let offset = batch.base_offset + i64::from(record.offset_delta);
    let timestamp = batch.timestamp_of(record.timestamp_delta);
    let [key, mut value] = [record.key, record.value].map(|bytes| bytes.map(Data::of));
    if shown != Shown::Everything && record.value.is_some_and(MetadataRecord::holds_secret) {
        value = Some(Data::Text("hidden: see --secrets"));
    }
    let headers = record.headers.iter();
    let headers: Vec<_> =
        headers.map(|header| (Data::of(header.key), header.value.map(Data::of))).collect();
    let text = format!(
        "              offset {offset} time {timestamp} key {} value {} headers {}",
        to_json(&key),
        to_json(&value),
        to_json(&headers)
    );
    let json = Entry::Record { offset: offset.0, timestamp: timestamp.0, key, value, headers };
    Line { text, json }
}

/// Reports what follows the last valid batch.
fn tail(printer: &mut Printer<'_>, position: usize, rest: &[u8]) -> Result<(), CommandError> {
    let written = rest.iter().filter(|&&byte| byte != 0).count();
    let text = format!(
        "  {position:>10}  torn tail: {} without a complete batch, {written} of them nonzero",
        plural(rest.len(), "byte")
    );
    let json = Entry::Tail { position, bytes: rest.len(), nonzero: written };
    printer.print(&Line { text, json })
}
