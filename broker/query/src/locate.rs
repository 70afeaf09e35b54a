//! Finds the partitions that have the keys of a write, and whether those keys have rows.
//!
//! **Invariant:** a row or a tombstone follows every record of its key that was below the high watermark when
//! the search began, or the record that has replaced it, unless that record was aborted.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_access::look_up::{Keys, LookupError};
use vltava_metadata::quotas::QuotaKey;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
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

type Locations = BTreeMap<Bytes, BTreeMap<PartitionIndex, LastRecord>>;
/// The timestamp of the last record of a key in a partition, and whether that record has a value. The
/// greatest of these decides whether the key has a row, as in a query.
type LastRecord = (Timestamp, bool);

/// Sets the partitions of the first record of each key. Returns for each of those records whether it follows
/// a row. The records of open transactions count, because they precede it in the log.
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
                note(&mut locations, record.key.unwrap_or_default(), found.partition, last);
            }
            found.held
        }
        Ok(_) | Err(LookupError::MustScan(_)) => {
            let mut cursor = Cursor::open(session, topic, None)?;
            if !cursor.is_empty() {
                let _place = session.admit_sample()?;
                scan(session, topic, &mut cursor, prefix, &mut locations)?;
            }
            cursor.held
        }
        Err(LookupError::Failed(code)) => return Err(failed(topic, code).into()),
    };
    if (partition_count > 1 || write.counts_existing_rows()) && !held.is_empty() {
        // Concurrent writers often hold partitions, so this must not fail for lack of a sample permit.
        let mut cursor = Cursor::open_held(session, topic, &held)?;
        scan(session, topic, &mut cursor, prefix, &mut locations)?;
    }
    let mut have_rows = Vec::with_capacity(records.len());
    for record in records {
        let found = record.key.as_deref().and_then(|key| locations.remove(key)).unwrap_or_default();
        have_rows.push(found.values().max().is_some_and(|(_, has_value)| *has_value));
        record.partitions = found.into_keys().collect();
    }
    Ok(have_rows)
}

/// Returns whether this is a new partition of a wanted key.
fn note(
    locations: &mut Locations,
    key: &[u8],
    partition: PartitionIndex,
    last: LastRecord,
) -> bool {
    locations.get_mut(key).is_some_and(|partitions| partitions.insert(partition, last).is_none())
}

/// Also fails if a key lacks `prefix`, and so has another schema, because compaction compares bytes.
fn scan(
    session: &mut Session,
    topic: &str,
    cursor: &mut Cursor,
    prefix: &[u8],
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
                each_placed(&memory, batches.from, &batches.bytes, &mut |_, time, record| {
                    let Some(key) = record.key else { return };
                    let last = (time, record.value.is_some());
                    has_other_schema |= !key.starts_with(prefix);
                    found += usize::from(note(locations, key, PartitionIndex(partition), last));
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
