//! Reads the candidates for delivery to a share group from the log.
//!
//! Records are not parsed, unless a setting of the group needs their keys or headers, or compaction has
//! removed some of their batch.

use vltava_coordinator::group::share::request::{Candidates, DeliveryTime, NewRecords};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::replay::ReplayError;
use vltava_metadata::time;
use vltava_node::partition::Partition;
use vltava_node::partition::committed::Isolation;
use vltava_protocol::format::stable_hash;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::{BatchHeader, Headers, Record, Records};

/// How much is read at once.
pub(super) const READ_BYTES: usize = 1 << 20;
/// How many records are read at least, if some may be blocked or delayed.
const LOOK_AHEAD_RECORDS: u64 = 2_000;
/// The header with the time of the first delivery: milliseconds since 1970, or a date as in RFC 3339.
const DELIVER_AT: &[u8] = b"deliver-at";
/// Times in seconds. As milliseconds, they would be in 1970.
const SECONDS_BY_MISTAKE: std::ops::Range<i64> = 1_000_000_000..10_000_000_000;

/// The records from an offset on, in at most `ranges_max` ranges. Blocks on the disk.
pub(super) fn candidates(
    partition: &Partition,
    isolation: Isolation,
    from: Offset,
    records_max: u64,
    ranges_max: usize,
    settings: &ShareSettings,
    memory: &BatchMemory,
) -> Result<Candidates, ReplayError> {
    let wanted = records_max.max(if settings.needs_records() { LOOK_AHEAD_RECORDS } else { 0 });
    let view = partition.view();
    let from = from.max(view.log_start_offset);
    let mut records = Vec::new();
    let mut count = 0;
    let mut until = from;
    // These records are read again once they are acquired.
    for slice in isolation.read(partition, &view.keeping_from(from), from, READ_BYTES)? {
        for batch in split_batches(&slice) {
            let (header, batch) = batch?;
            // The markers after the last record are passed, or they would count as lag, and later as a loss.
            let has_enough = count >= wanted || records.len() >= ranges_max;
            if has_enough && has_records(&header) || header.base_offset >= isolation.limit(&view) {
                return Ok(Candidates { from, until, records });
            }
            until = header.end_offset().max(from);
            if !has_records(&header) || until == from {
                continue;
            }
            if has_all_offsets(&header) && !settings.needs_records() {
                let (first, last) = (header.base_offset.max(from), header.last_offset());
                push_merged(&mut records, NewRecords { first, last, ..NewRecords::default() });
                count += (until - first) as u64;
                continue;
            }
            for_each_record(&header, &batch, memory, |offset, record| {
                // The coordinator keeps all parsed records, so the rest of the batch is not parsed again.
                if records.len() >= ranges_max || count >= wanted && !settings.needs_records() {
                    until = offset;
                    return false;
                }
                if offset >= from {
                    push_merged(&mut records, describe(offset, record, settings));
                    count += 1;
                }
                true
            })?;
            if until < header.end_offset() {
                return Ok(Candidates { from, until, records });
            }
        }
    }
    Ok(Candidates { from, until, records })
}

/// Whether a batch has records for consumers.
pub(super) fn has_records(header: &BatchHeader) -> bool {
    !header.attributes.is_control() && header.record_count > 0
}

/// Whether a batch has a record at each of its offsets. Compaction leaves batches that do not.
pub(super) fn has_all_offsets(header: &BatchHeader) -> bool {
    header.record_count - 1 == header.last_offset_delta
}

/// Visits the records of a batch with their offsets, as long as `visit` returns `true`.
pub(super) fn for_each_record(
    header: &BatchHeader,
    batch: &[u8],
    memory: &BatchMemory,
    mut visit: impl FnMut(Offset, &Record<'_>) -> bool,
) -> Result<(), ReplayError> {
    let mut inflated = Vec::new();
    let payload = memory
        .payload(header, batch, &mut inflated)
        .map_err(|error| ReplayError::Inflate(header.base_offset, error))?;
    for record in Records::new(&payload, header.record_count) {
        let record = record.map_err(|error| ReplayError::Record(header.base_offset, error))?;
        if !visit(header.offset_of(record.offset_delta), &record) {
            break;
        }
    }
    Ok(())
}

fn push_merged(records: &mut Vec<NewRecords>, new: NewRecords) {
    match records.last_mut() {
        Some(before)
            if before.last.next() == new.first
                && (before.key, before.delivery_time) == (new.key, new.delivery_time) =>
        {
            before.last = new.last;
        }
        _ => records.push(new),
    }
}

fn describe(offset: Offset, record: &Record<'_>, settings: &ShareSettings) -> NewRecords {
    let key = record.key.filter(|_| settings.is_ordered).map(hash);
    let delivery_time =
        if settings.has_delivery_times { delivery_time(record.headers) } else { DeliveryTime::Now };
    NewRecords { first: offset, last: offset, key, delivery_time }
}

/// Two keys with the same hash only wait for each other, and a producer that forges one could just as well
/// use the key.
fn hash(key: &[u8]) -> u64 {
    stable_hash(&[key])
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
