//! Finds the partitions that have the keys of a write.
//!
//! **Invariant:** a row or a tombstone follows every record of its key that a query could read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_metadata::security::Operation;
use vltava_node::access::look_up::{Keys, LookupError};
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_sql::run::Describer;
use vltava_sql::write::{Record, Write};
use vltava_sql::{Span, SqlState};

use super::cursor::Cursor;
use super::lookup::failed;
use super::session::{Session, Stop};

/// The most pairs of a key and a partition that a scan may find, or that held partitions may add.
const FOUND_MAX: usize = 500_000;
/// A key with a schema starts with a zero and the id of that schema.
const SCHEMA_PREFIX_BYTES: usize = 5;
/// How long a `DELETE` waits for the transactions that may hold back its rows.
const HELD_WAIT_MAX: Duration = Duration::from_secs(1);

type Locations = BTreeMap<Bytes, BTreeSet<PartitionIndex>>;

/// Sets the partitions of the first record of each key.
pub(super) fn locate(
    session: &mut Session,
    write: &Write<'_>,
    partition_count: i32,
    records: &mut [Record],
) -> Result<(), Stop> {
    let topic = write.topic();
    session.begin_reading(topic, Span::default())?;
    let exact = records.iter().filter_map(|it| it.key.as_deref()).map(Bytes::copy_from_slice);
    let keys = Keys { exact: exact.collect(), prefixes: Vec::new() };
    let mut locations: Locations =
        keys.exact.iter().map(|key| (key.clone(), BTreeSet::new())).collect();
    let mut held = search(session, write, records, &keys, &mut locations)?;
    let tombstones = records.iter().filter(|it| it.value.is_none());
    let deleted = tombstones.filter_map(|it| it.key.as_deref());
    // An `INSERT` follows the visible records of its key. Without any, its row can be in any held partition.
    let is_missing = |all: &Locations, key: &[u8]| all.get(key).is_some_and(BTreeSet::is_empty);
    if partition_count > 1
        && !held.is_empty()
        && deleted.clone().any(|key| is_missing(&locations, key))
    {
        let before = held.len();
        held = await_stable(session, topic, &held)?;
        if held.len() < before {
            search(session, write, records, &keys, &mut locations)?;
        }
    }
    let mut added = 0;
    for key in deleted {
        let default = partition_of_key(key, partition_count);
        if !held.is_empty() && is_missing(&locations, key) {
            for partition in held.iter().copied().chain([default]) {
                added += usize::from(note(&mut locations, key, partition));
            }
            check_found(topic, added)?;
        } else if held.contains(&default) {
            note(&mut locations, key, default);
        }
    }
    for record in records {
        let found = record.key.as_deref().and_then(|key| locations.remove(key));
        record.partitions = found.into_iter().flatten().collect();
    }
    Ok(())
}

/// Returns whether this is a new partition of a wanted key.
fn note(locations: &mut Locations, key: &[u8], partition: PartitionIndex) -> bool {
    locations.get_mut(key).is_some_and(|partitions| partitions.insert(partition))
}

/// Notes the partitions of the keys, and returns those in which an open transaction holds back records.
fn search(
    session: &mut Session,
    write: &Write<'_>,
    records: &[Record],
    keys: &Keys,
    locations: &mut Locations,
) -> Result<Vec<PartitionIndex>, Stop> {
    let lookup = session.access().look_up_all(write.topic(), keys, &session.account);
    let found = session.wait(session.account.metered(lookup))?;
    match found {
        Ok(found) if !write.has_key_schema() => {
            for found in &found.records {
                note(locations, found.record().key.unwrap_or_default(), found.partition);
            }
            Ok(found.held)
        }
        Ok(_) | Err(LookupError::MustScan(_)) => scan(session, write, records, locations),
        Err(LookupError::Failed(code)) => Err(failed(write.topic(), code).into()),
    }
}

/// Waits until the current records of the partitions can be read. Returns those that take too long.
fn await_stable(
    session: &Session,
    name: &str,
    held: &[PartitionIndex],
) -> Result<Vec<PartitionIndex>, Stop> {
    let topic = session.access().topic(Operation::Read, name).map_err(|code| failed(name, code))?;
    let mut ends: BTreeMap<PartitionIndex, Offset> = BTreeMap::new();
    let (started, mut waiting) = (Instant::now(), held.to_vec());
    loop {
        for index in std::mem::take(&mut waiting) {
            let found = session.wait(topic.find_offset(index, None))?;
            if !found.is_ok_and(|it| it.offset >= *ends.entry(index).or_insert(it.high_watermark)) {
                waiting.push(index);
            }
        }
        if waiting.is_empty() || started.elapsed() >= HELD_WAIT_MAX {
            return Ok(waiting);
        }
        session.sleep(started.elapsed() / 4)?;
    }
}

/// Also fails if a key has another schema than those of `records`, because compaction compares bytes.
fn scan(
    session: &mut Session,
    write: &Write<'_>,
    records: &[Record],
    locations: &mut Locations,
) -> Result<Vec<PartitionIndex>, Stop> {
    let Some(first) = records.first() else { return Ok(Vec::new()) };
    let encoded = first.key.as_deref().filter(|_| write.has_key_schema());
    let prefix = encoded.and_then(|key| key.get(..SCHEMA_PREFIX_BYTES)).unwrap_or_default();
    let topic = write.topic();
    let mut cursor = Cursor::open(session, topic, None)?;
    if cursor.is_empty() {
        return Ok(cursor.held);
    }
    let _place = session.admit_sample()?;
    let (mut describer, mut found, mut has_other_schema) = (Describer::default(), 0, false);
    describer.memory = session.access().batch_memory();
    for partition in 0..cursor.partitions() {
        while let Some(batches) = cursor.next(session, partition)? {
            session.examine(|| {
                describer.each_keyed(batches.from, &batches.bytes, |key, _| {
                    has_other_schema |= !key.starts_with(prefix);
                    found += usize::from(note(locations, key, PartitionIndex(partition)));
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
        check_found(topic, found)?;
    }
    Ok(cursor.held)
}

fn check_found(topic: &str, found: usize) -> Result<(), Stop> {
    if found > FOUND_MAX {
        let message = format!("the keys are in too many partitions of {topic}");
        return Err(Stop::failed_with(SqlState::ProgramLimitExceeded, message, "write fewer rows"));
    }
    Ok(())
}
