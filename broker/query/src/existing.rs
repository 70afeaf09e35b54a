//! Reads the existing records that an `UPDATE`, a `DELETE` or a `TRUNCATE` needs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vltava_access::commit::DeletedKeys;
use vltava_access::look_up::{HeldRange, Keys, LookupError};
use vltava_findings::text::plural;
use vltava_sql::run::each_placed;
use vltava_sql::write::{MEMORY_MAX, Position, Record, Write, too_much};
use vltava_sql::{Span, SqlState};

use super::cursor::Cursor;
use super::lookup::failed;
use super::session::{Session, Stop};
use super::write_memory::WriteMemory;

/// An estimate of the memory for a key of a `TRUNCATE` besides its bytes: its allocation, its entry in a set,
/// and its hash.
const TRUNCATED_KEY_BYTES: usize = 48;

/// The records at these sorted positions, unless they are `known`. A `DELETE` gets only their keys. The
/// caller holds the place of a query.
pub(super) fn read_records(
    session: &mut Session,
    write: &Write<'_>,
    positions: &[Position],
    mut known: BTreeMap<Position, Record>,
    write_memory: &WriteMemory,
) -> Result<Vec<Record>, Stop> {
    let mut ranges: Vec<HeldRange> = Vec::new();
    for &(partition, offset) in positions.iter().filter(|it| !known.contains_key(*it)) {
        match ranges.last_mut() {
            Some((last, _, end)) if *last == partition => *end = offset.next(),
            _ => ranges.push((partition, offset, offset.next())),
        }
    }
    let needed = |record: Record| {
        if write.is_update() { record } else { Record { key: record.key, ..Record::default() } }
    };
    let mut cursor = Cursor::open_held(session, write.topic(), &ranges)?;
    let memory = session.access().batch_memory();
    let (mut bytes, mut charged) = (0, Ok(()));
    for (partition, ..) in ranges {
        while let Some(batches) = cursor.next(session, partition.0)? {
            session.work_long(|| {
                each_placed(&memory, batches.from, &batches.bytes, &mut |offset, _, record| {
                    if charged.is_ok() && positions.binary_search(&(partition, offset)).is_ok() {
                        let record = needed(Record::of(record));
                        bytes += record.memory();
                        charged = if bytes > MEMORY_MAX {
                            Err(too_much(Span::default()))
                        } else {
                            write_memory.charge(record.memory())
                        };
                        known.insert((partition, offset), record);
                    }
                })
            })??;
            charged.clone()?;
        }
    }
    let found =
        positions.iter().map(|it| known.remove(it).filter(|it| it.key.is_some()).map(needed));
    found.collect::<Option<_>>().ok_or_else(|| {
        let message = format!("a row of {} was replaced while it was read", write.topic());
        Stop::failed_with(SqlState::SerializationFailure, message, "run the statement again")
    })
}

/// For each partition of a cursor, the keys whose last record there has a value. Also returns their memory.
/// Unlike a query, this reads no values, and needs only the memory of the keys.
pub(super) fn keys_of_rows(
    session: &mut Session,
    table: &str,
    cursor: &mut Cursor,
    write_memory: &WriteMemory,
) -> Result<(Vec<DeletedKeys>, usize), Stop> {
    let _place = session.admit_sample()?;
    let memory = session.access().batch_memory();
    cursor.needs_all_rows = true;
    let (mut all, mut bytes, mut keyless) = (Vec::new(), 0, 0_u64);
    for partition in 0..cursor.partitions() {
        let (mut keys, mut charged) = (BTreeSet::<Box<[u8]>>::new(), Ok(()));
        while let Some(batches) = cursor.next(session, partition)? {
            session.work_long(|| {
                each_placed(&memory, batches.from, &batches.bytes, &mut |_, _, record| {
                    let Some(key) = record.key else {
                        keyless += 1;
                        return;
                    };
                    let own = key.len() + TRUNCATED_KEY_BYTES;
                    if record.value.is_none() {
                        if keys.remove(key) {
                            bytes -= own;
                            write_memory.credit(own);
                        }
                    } else if charged.is_ok() && keys.insert(key.into()) {
                        bytes += own;
                        charged = write_memory.charge(own);
                    }
                })
            })??;
            charged.clone()?;
        }
        all.push(keys.into_iter().collect());
    }
    if keyless > 0 {
        let records = plural(keyless, "record");
        session.warn(format!(
            "{table} keeps {records} without a key, which no tombstone can delete"
        ))?;
    }
    Ok((all, bytes))
}

/// Whether a table has a row with one of these keys. The caller holds the place of a query.
pub(super) fn has_row(
    session: &mut Session,
    table: &str,
    keys: &BTreeSet<Vec<u8>>,
) -> Result<bool, Stop> {
    if keys.is_empty() {
        return Ok(false);
    }
    let exact = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
    let wanted = Keys { exact, prefixes: Vec::new() };
    let search = session.access().lookup(table, &wanted, &session.quota).find();
    match session.wait(session.quota.metered(search))? {
        Ok(found) => return Ok(!found.records.is_empty()),
        Err(LookupError::Failed(code)) => return Err(failed(table, code).into()),
        Err(LookupError::MustScan(_)) => {}
    }
    let mut cursor = Cursor::open(session, table, None)?;
    cursor.needs_all_rows = true;
    let memory = session.access().batch_memory();
    // Of the last records of a key in all partitions, the newest decides, as in a query.
    let mut newest = BTreeMap::new();
    for partition in 0..cursor.partitions() {
        let mut last = BTreeMap::new();
        while let Some(batches) = cursor.next(session, partition)? {
            session.work_long(|| {
                each_placed(&memory, batches.from, &batches.bytes, &mut |_, time, record| {
                    if let Some(key) = record.key.and_then(|key| keys.get(key)) {
                        last.insert(key, (time, record.value.is_some()));
                    }
                })
            })??;
        }
        for (key, own) in last {
            let known = newest.entry(key).or_insert(own);
            *known = own.max(*known);
        }
    }
    Ok(newest.into_values().any(|(_, has_value)| has_value))
}
