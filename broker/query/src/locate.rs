//! Finds the partitions that have the keys of a write, and whether those keys have rows.
//!
//! **Invariant:** a row or a tombstone follows every record of its key that was below the high watermark when
//! the search began, or the record that has replaced it, unless that record was aborted.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_access::look_up::{HeldRange, Keys, LookupError};
use vltava_metadata::quotas::QuotaKey;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_sql::run::each_placed;
use vltava_sql::write::{Record, Write};
use vltava_sql::{Span, SqlState};

use super::cursor::Cursor;
use super::lookup::failed;
use super::session::{Session, Stop};

/// The most pairs of a key and a partition that a scan may find.
const FOUND_MAX: usize = 500_000;
/// A key with a schema starts with a zero and the id of that schema.
const SCHEMA_PREFIX_BYTES: usize = 5;

type Locations = BTreeMap<Bytes, BTreeMap<PartitionIndex, Location>>;
/// The timestamp of a record, and whether it has a value.
type Entry = (Timestamp, bool);
/// The first offset of each open transaction, by its partition and its producer.
type OpenTransactions = BTreeMap<(i32, ProducerId), Offset>;

/// What a partition has for a key.
#[derive(Default)]
struct Location {
    /// Its last committed record. The greatest of these decides whether the key has a row, as in a query.
    committed: Option<Entry>,
    /// Whether an open transaction has written a value after that record.
    has_open_value: bool,
    /// Whether an open transaction has written a tombstone after that record.
    has_open_tombstone: bool,
}

/// Sets the partitions of the first record of each key, including those in which only an open transaction has
/// written it. For a write that counts rows, it also returns whether each of those records follows a row, and
/// fails with a conflict if that depends on the outcome of an open transaction.
pub(super) fn locate(
    session: &mut Session,
    write: &Write<'_>,
    partition_count: i32,
    records: &mut [Record],
) -> Result<Vec<bool>, Stop> {
    let topic = write.topic();
    session.begin_reading(topic, Span::default())?;
    if records.is_empty() {
        return Ok(Vec::new());
    }
    let exact = records.iter().filter_map(|it| it.key.as_deref()).map(Bytes::copy_from_slice);
    let keys = Keys { exact: exact.collect(), prefixes: Vec::new() };
    let mut locations: Locations =
        keys.exact.iter().map(|key| (key.clone(), BTreeMap::new())).collect();
    let encoded = keys.exact.first().filter(|_| write.has_key_schema());
    let prefix = encoded.and_then(|key| key.get(..SCHEMA_PREFIX_BYTES)).unwrap_or_default();
    let search = session.access().lookup(topic, &keys, &session.quota).find_all();
    let found = session.wait(session.quota.metered(search))?;
    let held = match found {
        Ok(found) if !write.has_key_schema() => {
            for found in &found.records {
                let record = found.record();
                let last = (found.timestamp, record.value.is_some());
                let key = record.key.unwrap_or_default();
                note(&mut locations, key, found.partition, last, false);
            }
            found.held
        }
        Ok(_) | Err(LookupError::MustScan(_)) => {
            let mut cursor = Cursor::open(session, topic, None)?;
            if !cursor.is_empty() {
                let _place = session.admit_sample()?;
                scan(session, topic, &mut cursor, prefix, &BTreeMap::new(), &mut locations)?;
            }
            cursor.held
        }
        Err(LookupError::Failed(code)) => return Err(failed(topic, code).into()),
    };
    if (partition_count > 1 || write.counts_existing_rows()) && !held.is_empty() {
        let open = if write.counts_existing_rows() {
            open_transactions(session, topic, &held)?
        } else {
            BTreeMap::new()
        };
        // Concurrent writers often hold partitions, so this must not fail for lack of a sample permit.
        let mut cursor = Cursor::open_held(session, topic, &held)?;
        scan(session, topic, &mut cursor, prefix, &open, &mut locations)?;
    }
    let mut have_rows = Vec::with_capacity(records.len());
    for record in records {
        let found = record.key.as_deref().and_then(|key| locations.remove(key)).unwrap_or_default();
        let last = found.values().filter_map(|it| it.committed).max();
        let has_row = last.is_some_and(|(_, has_value)| has_value);
        if found.values().any(|it| if has_row { it.has_open_tombstone } else { it.has_open_value })
        {
            let message =
                format!("an open transaction inserts or deletes one of these rows of {topic}");
            let help = "run the statement again, or see `vltava txn list`";
            return Err(Stop::failed_with(SqlState::SerializationFailure, message, help));
        }
        have_rows.push(has_row);
        record.partitions = found.into_keys().collect();
    }
    Ok(have_rows)
}

/// Finds the transactions that have records in the held ranges, but no marker after them.
fn open_transactions(
    session: &mut Session,
    topic: &str,
    held: &[HeldRange],
) -> Result<OpenTransactions, Stop> {
    let mut cursor = Cursor::open_held(session, topic, held)?;
    let mut open = OpenTransactions::new();
    for partition in 0..cursor.partitions() {
        while let Some(batches) = cursor.next(session, partition)? {
            // The cursor has checked the headers.
            for (header, _) in split_batches(&batches.bytes).flatten() {
                if header.attributes.is_control() {
                    open.remove(&(partition, header.producer_id));
                } else if header.attributes.is_transactional() {
                    open.entry((partition, header.producer_id)).or_insert(header.base_offset);
                }
            }
        }
    }
    Ok(open)
}

/// Returns whether this is a new partition of a wanted key.
fn note(
    locations: &mut Locations,
    key: &[u8],
    partition: PartitionIndex,
    entry: Entry,
    is_open: bool,
) -> bool {
    let Some(partitions) = locations.get_mut(key) else { return false };
    let is_new = !partitions.contains_key(&partition);
    let location = partitions.entry(partition).or_default();
    match (is_open, entry) {
        (false, _) => *location = Location { committed: Some(entry), ..Location::default() },
        (true, (_, true)) => location.has_open_value = true,
        (true, (_, false)) => location.has_open_tombstone = true,
    }
    is_new
}

/// Also fails if a key lacks `prefix`, and so has another schema, because compaction compares bytes.
fn scan(
    session: &mut Session,
    topic: &str,
    cursor: &mut Cursor,
    prefix: &[u8],
    open: &OpenTransactions,
    locations: &mut Locations,
) -> Result<(), Stop> {
    // Compaction may remove the only record of a key before the cursor's end, in favor of a later one.
    cursor.needs_all_rows = true;
    let mut found = 0;
    let mut has_other_schema = false;
    for partition in 0..cursor.partitions() {
        while let Some(batches) = cursor.next(session, partition)? {
            // The session should not count as a reader while it is throttled.
            session.await_quota(QuotaKey::RequestPercentage)?;
            let memory = session.wait(session.access().admit_reader())?;
            session.work_long(|| {
                split_batches(&batches.bytes).flatten().try_for_each(|(header, batch)| {
                    let first = open.get(&(partition, header.producer_id));
                    let is_open = first.is_some_and(|it| header.base_offset >= *it);
                    each_placed(&memory, batches.from, &batch, &mut |_, time, record| {
                        let Some(key) = record.key else { return };
                        let (index, entry) =
                            (PartitionIndex(partition), (time, record.value.is_some()));
                        has_other_schema |= !key.starts_with(prefix);
                        found += usize::from(note(locations, key, index, entry, is_open));
                    })
                })
            })??;
        }
        if has_other_schema {
            let message = format!(
                "{topic} has keys without the latest schema of {topic}-key, so this could not replace or \
                 delete their rows"
            );
            let help = "copy the rows to a new table with a pipeline, and write to that";
            return Err(Stop::failed_with(SqlState::ObjectNotInPrerequisiteState, message, help));
        }
        if found > FOUND_MAX {
            let message = format!("the keys are in too many partitions of {topic}");
            return Err(Stop::failed_with(
                SqlState::ProgramLimitExceeded,
                message,
                "write fewer rows",
            ));
        }
    }
    Ok(())
}
