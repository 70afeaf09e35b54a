//! Reads the log for share groups: which records come next, and the batches of those that a member got.
//!
//! Only committed records count. Unless a setting of the group needs their keys or headers, records are not
//! parsed.

use bytes::{Bytes, BytesMut};
use vltava_coordinator::group::share::request::{Acquired, Ahead, NewRecords};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::replay::{ReplayError, payload};
use vltava_metadata::time;
use vltava_node::partition::committed::read_committed;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::{BatchHeader, Headers, Records};
use vltava_storage::read_view::ReadView;

/// How much is read at once.
const READ_BYTES: usize = 1 << 20;
/// The most bytes of records in a response, apart from the last batch.
pub(super) const RECORD_BYTES_MAX: usize = 8 << 20;
/// How many records to look at for each that is wanted, if some may have to wait for others.
const ORDERED_FACTOR: u64 = 4;
/// The header with the time of the first delivery: milliseconds since 1970, or a date as in RFC 3339.
const DELIVER_AT: &[u8] = b"deliver-at";
/// Times in seconds. As milliseconds, they would be in 1970.
const SECONDS_BY_MISTAKE: std::ops::Range<i64> = 1_000_000_000..10_000_000_000;

/// The records from an offset on. Blocks on the disk.
pub(super) fn look(
    view: &ReadView,
    from: i64,
    records_max: u64,
    settings: &ShareSettings,
) -> Result<Ahead, ReplayError> {
    let needs_records = settings.is_ordered || settings.has_delivery_times;
    let wanted = records_max * if needs_records { ORDERED_FACTOR } else { 1 };
    let from = from.max(view.log_start_offset.0);
    let mut ahead = Ahead { from, until: from, records: Vec::new() };
    let (mut count, mut inflated) = (0, Vec::new());
    for slice in read_committed(view, Offset(from), READ_BYTES)? {
        for batch in split_batches(&slice) {
            let (header, batch) = batch?;
            if count >= wanted || header.base_offset.0 >= view.last_stable_offset.0 {
                return Ok(ahead);
            }
            ahead.until = header.end_offset().0.max(from);
            if header.attributes.is_control() || header.record_count == 0 || ahead.until == from {
                continue;
            }
            if needs_records {
                let records = payload(&header, &batch, &mut inflated)?;
                let new = records_of(&header, records, settings)?;
                ahead.records.extend(new.into_iter().filter(|new| new.first >= from));
            } else {
                add(&mut ahead.records, header.base_offset.0.max(from), header.last_offset().0);
            }
            count = ahead.records.iter().map(|new| (new.last - new.first + 1) as u64).sum();
        }
    }
    Ok(ahead)
}

fn add(records: &mut Vec<NewRecords>, first: i64, last: i64) {
    match records.last_mut() {
        Some(before) if before.last + 1 == first => before.last = last,
        _ => records.push(NewRecords { first, last, ..NewRecords::default() }),
    }
}

fn records_of(
    header: &BatchHeader,
    records: &[u8],
    settings: &ShareSettings,
) -> Result<Vec<NewRecords>, ReplayError> {
    let records = Records::new(records, header.record_count).map(|record| {
        let record = record.map_err(|error| ReplayError::Record(header.base_offset, error))?;
        let offset = header.base_offset.0 + i64::from(record.offset_delta);
        let key = record.key.filter(|_| settings.is_ordered).map(hash);
        let time =
            if settings.has_delivery_times { delivery_time(record.headers) } else { Some(0) };
        let (not_before, has_invalid_time) = (time.unwrap_or(0), time.is_none());
        Ok(NewRecords { first: offset, last: offset, key, not_before, has_invalid_time })
    });
    records.collect()
}

/// The first 64 bits of a strong hash. Two keys with the same hash only wait for each other.
fn hash(key: &[u8]) -> u64 {
    use sha2::Digest;
    let hash = sha2::Sha256::digest(key);
    u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"))
}

/// 0 if the record has no time, and `None` if its time cannot be read.
fn delivery_time(headers: Headers<'_>) -> Option<i64> {
    let header = headers.iter().find(|header| header.key == DELIVER_AT);
    let Some(value) = header.and_then(|header| header.value) else { return Some(0) };
    let text = std::str::from_utf8(value).ok()?.trim();
    match text.parse() {
        Ok(ms) => (!SECONDS_BY_MISTAKE.contains(&ms)).then_some(ms),
        Err(_) => Some(time::datetime(text).ok()?.0),
    }
}

/// The batches that contain these records, in order, and the offset from which there was no `room` for
/// them. Blocks on the disk.
pub(super) fn read(
    view: &ReadView,
    acquired: &[Acquired],
    room: usize,
) -> Result<(Bytes, i64), ReplayError> {
    let mut records = BytesMut::new();
    let mut end = i64::MIN;
    for Acquired { first, last, .. } in acquired {
        let mut at = (*first).max(end);
        while at <= *last {
            if records.len() >= room {
                return Ok((records.freeze(), at));
            }
            let mut has_moved = false;
            for slice in read_committed(view, Offset(at), READ_BYTES)? {
                for batch in split_batches(&slice) {
                    let (header, batch) = batch?;
                    if header.base_offset.0 > *last || records.len() >= room {
                        break;
                    }
                    at = header.end_offset().0;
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
    Ok((records.freeze(), i64::MAX))
}
