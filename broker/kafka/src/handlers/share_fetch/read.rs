//! Reads the log for share groups: the candidates for delivery, and the batches of acquired records.
//!
//! Only committed records are read. Unless a setting of the group needs their keys or headers, records are
//! not parsed.

use bytes::{Bytes, BytesMut};
use vltava_coordinator::group::share::request::{Acquired, Candidates, DeliveryTime, NewRecords};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::replay::ReplayError;
use vltava_metadata::time;
use vltava_node::partition::committed::read_committed;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::{BatchHeader, Headers, Records};
use vltava_storage::read_view::ReadView;

/// How much is read at once.
const READ_BYTES: usize = 1 << 20;
/// How many records to read for each requested one, if some may be blocked or delayed.
const ORDERED_FACTOR: u64 = 4;
/// The header with the time of the first delivery: milliseconds since 1970, or a date as in RFC 3339.
const DELIVER_AT: &[u8] = b"deliver-at";
/// Times in seconds. As milliseconds, they would be in 1970.
const SECONDS_BY_MISTAKE: std::ops::Range<i64> = 1_000_000_000..10_000_000_000;

/// The records from an offset on. Blocks on the disk.
pub(super) fn candidates(
    view: &ReadView,
    from: Offset,
    records_max: u64,
    settings: &ShareSettings,
) -> Result<Candidates, ReplayError> {
    let needs_records = settings.is_ordered || settings.has_delivery_times;
    let wanted = records_max * if needs_records { ORDERED_FACTOR } else { 1 };
    let from = from.max(view.log_start_offset);
    let mut candidates = Candidates { from, until: from, records: Vec::new() };
    let (mut count, mut inflated) = (0, Vec::new());
    for slice in read_committed(view, from, READ_BYTES)? {
        for batch in split_batches(&slice) {
            let (header, batch) = batch?;
            if count >= wanted || header.base_offset >= view.last_stable_offset {
                return Ok(candidates);
            }
            candidates.until = header.end_offset().max(from);
            if header.attributes.is_control()
                || header.record_count == 0
                || candidates.until == from
            {
                continue;
            }
            if needs_records {
                let records = header
                    .records(&batch, &mut inflated)
                    .map_err(|error| ReplayError::Inflate(header.base_offset, error))?;
                let new = records_of(&header, records, settings)?;
                candidates.records.extend(new.into_iter().filter(|new| new.first >= from));
            } else {
                push_merged(
                    &mut candidates.records,
                    header.base_offset.max(from),
                    header.last_offset(),
                );
            }
            count = candidates.records.iter().map(|new| (new.last - new.first + 1) as u64).sum();
        }
    }
    Ok(candidates)
}

fn push_merged(records: &mut Vec<NewRecords>, first: Offset, last: Offset) {
    match records.last_mut() {
        Some(before) if before.last.next() == first => before.last = last,
        _ => records.push(NewRecords { first, last, ..NewRecords::default() }),
    }
}

fn records_of(
    header: &BatchHeader,
    records: Records<'_>,
    settings: &ShareSettings,
) -> Result<Vec<NewRecords>, ReplayError> {
    let records = records.map(|record| {
        let record = record.map_err(|error| ReplayError::Record(header.base_offset, error))?;
        let offset = header.offset_of(record.offset_delta);
        let key = record.key.filter(|_| settings.is_ordered).map(hash);
        let delivery_time = if settings.has_delivery_times {
            delivery_time(record.headers)
        } else {
            DeliveryTime::Now
        };
        Ok(NewRecords { first: offset, last: offset, key, delivery_time })
    });
    records.collect()
}

/// The first 64 bits of a strong hash. Two keys with the same hash only wait for each other.
fn hash(key: &[u8]) -> u64 {
    use sha2::Digest;
    let hash = sha2::Sha256::digest(key);
    u64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"))
}

fn delivery_time(headers: Headers<'_>) -> DeliveryTime {
    let header = headers.iter().find(|header| header.key == DELIVER_AT);
    let Some(value) = header.and_then(|header| header.value) else { return DeliveryTime::Now };
    parse_time(value).map_or(DeliveryTime::Invalid, DeliveryTime::At)
}

fn parse_time(value: &[u8]) -> Option<Timestamp> {
    let text = std::str::from_utf8(value).ok()?.trim();
    match text.parse() {
        Ok(ms) => (!SECONDS_BY_MISTAKE.contains(&ms)).then_some(Timestamp(ms)),
        Err(_) => time::datetime(text).ok(),
    }
}

/// The batches that contain these records, in order. If they exceed `bytes_max`, also returns the first
/// offset that was left out. Blocks on the disk.
pub(super) fn batches(
    view: &ReadView,
    acquired: &[Acquired],
    bytes_max: usize,
) -> Result<(Bytes, Option<Offset>), ReplayError> {
    let mut records = BytesMut::new();
    let mut end = Offset::ZERO;
    for Acquired { first, last, .. } in acquired {
        let mut at = (*first).max(end);
        while at <= *last {
            if records.len() >= bytes_max {
                return Ok((records.freeze(), Some(at)));
            }
            let mut has_moved = false;
            for slice in read_committed(view, at, READ_BYTES)? {
                for batch in split_batches(&slice) {
                    let (header, batch) = batch?;
                    if header.base_offset > *last || records.len() >= bytes_max {
                        break;
                    }
                    at = header.end_offset();
                    has_moved = true;
                    if !header.attributes.is_control() {
                        records.extend_from_slice(&batch);
                    }
                }
            }
            if !has_moved {
                break;
            }
        }
        end = at;
    }
    Ok((records.freeze(), None))
}
