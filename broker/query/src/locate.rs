//! Finds the partitions that have the keys of a write.
//!
//! **Invariant:** a row or a tombstone follows every record of its key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vltava_node::access::look_up::{Keys, LookupError};
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_sql::run::Describer;
use vltava_sql::write::{Record, Write};
use vltava_sql::{Span, SqlState};

use super::cursor::Cursor;
use super::lookup::failed;
use super::session::{Session, Stop};

/// The most pairs of a key and a partition that a scan may find.
const FOUND_MAX: usize = 500_000;
/// A key with a schema starts with a zero and the id of that schema.
const SCHEMA_PREFIX_BYTES: usize = 5;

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
    let search = session.access().look_up_all(topic, &keys, &session.account);
    let found = session.wait(session.account.metered(search))?;
    match found {
        Ok(found) if !write.has_key_schema() => {
            for found in &found.records {
                note(&mut locations, found.record().key.unwrap_or_default(), found.partition);
            }
            if !found.held.is_empty() {
                note_held(&mut locations, records, partition_count);
            }
        }
        Ok(_) | Err(LookupError::MustScan(_)) => scan(session, write, records, &mut locations)?,
        Err(LookupError::Failed(code)) => return Err(failed(topic, code).into()),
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

/// Adds the default partition of each tombstone, where an open transaction may hold back an inserted row.
fn note_held(locations: &mut Locations, records: &[Record], partition_count: i32) {
    for key in records.iter().filter(|it| it.value.is_none()).filter_map(|it| it.key.as_deref()) {
        note(locations, key, partition_of_key(key, partition_count));
    }
}

/// Also fails if a key has another schema than those of `records`, because compaction compares bytes.
fn scan(
    session: &mut Session,
    write: &Write<'_>,
    records: &[Record],
    locations: &mut Locations,
) -> Result<(), Stop> {
    let Some(first) = records.first() else { return Ok(()) };
    let encoded = first.key.as_deref().filter(|_| write.has_key_schema());
    let prefix = encoded.and_then(|key| key.get(..SCHEMA_PREFIX_BYTES)).unwrap_or_default();
    let topic = write.topic();
    let mut cursor = Cursor::open(session, topic, None)?;
    if cursor.warning().is_some() {
        note_held(locations, records, cursor.partitions());
    }
    if cursor.is_empty() {
        return Ok(());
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
