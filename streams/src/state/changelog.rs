//! The format of a task's changelog.
//!
//! An entry is one batch: the rows that a step has changed, and its outputs as finished batches. The
//! changelog's leader appends it in its own epoch, and the outputs are sent when it is committed. So the next
//! leader computes nothing again: it sends the outputs in the changelog.
//!
//! ```text
//! row      key: 0 | p, s or d | partition i32 | topic    position, next sequence, delivered sequence
//!          key: 0 | w | partition i32 | topic | 0 | i64  the last watermark of a writer to an input
//!          key: 0 | u | partition i32 | topic            the generation of a weighted table
//!          key: 0 | t                                    the task's time and its clocks
//!          key: 0 | n                                    the size of the state
//!          key: 0 | e                                    the sequence of the next event for a worker
//!          key: 0 | g, h, k, r, v or x                   see the constants below
//!          key: 1 | length u8 | store | key              a row of a store
//!          key: 3 | due i64 | length u8 | store | key    a timer of a store
//!          key: 4 | length u8 | store | key              a row of a global table
//!          key: 5 | due i64 | length u8 | store | key    a timer of a store that only another version has
//!          value: the row, or a null where it was removed
//! output   key: 2 | partition i32 | first i64 | topic    value: the batch
//! ```
//!
//! The rows of an entry are not sorted, and a row may follow its own tombstone. Readers apply them in order.
//!
//! Values have no version. A release that changes one, or adds a kind of row, first writes a row with a new
//! key to the changelog. Older builds stop the task at any key that they do not know, instead of misreading
//! the rest. Such a release also raises the version of [checkpoints](super::checkpoint).

use bytes::Bytes;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{
    CHANGELOG_PREFIX, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicName,
    TopicPartition,
};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches, verify_crc};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record::Records;

use crate::bugs::{Bug, planted};
use crate::log_access::Position;
use crate::state::checkpoint::Change;
use crate::state::output::Output;
use crate::state::store::{GLOBAL, STORE, StateStore, StoreId, TIMER};
use crate::state::timers::PARKED;

const OWN: u8 = 0;
const OUTPUT: u8 = 2;
/// The second bytes of the keys of the task's own rows. Only cluster version 6 has the last one.
const OWN_TAGS: &[u8] = b"deghknprstvwxu";
/// The size of rows and outputs at which an entry is written, even if the step could continue.
pub(crate) const STEP_BYTES_MAX: usize = 4 << 20;

/// The room that an entry reserves for a row, and for the key of an output.
const RECORD_BYTES: usize = 320;
/// How many rows to scan at once.
const SCAN_ROWS: usize = 1000;
/// The changelog topic of the tasks whose first input topic is `source`. It has one partition per task.
pub(crate) fn name_of(application: &str, source: &TopicName) -> TopicName {
    TopicName::new(&format!("{CHANGELOG_PREFIX}{application}.{source}"))
}

/// The task's own metadata, next to its stores.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MetadataRow {
    /// How far the task has read a partition, and the topic's id.
    Position,
    /// The sequence of the next record for a partition.
    Sequence,
    /// Records before this sequence are committed in the partition.
    Delivered,
    /// The last watermark from a task that writes to an input: see [`crate::repartition`].
    Writer,
    /// The pass over a weighted table: see [`crate::task::generations`]. Since cluster version 6.
    Generation,
}

impl MetadataRow {
    pub(crate) fn key(self, tp: &TopicPartition) -> Vec<u8> {
        let tag = match self {
            Self::Position => b'p',
            Self::Sequence => b's',
            Self::Delivered => b'd',
            Self::Writer => b'w',
            Self::Generation => b'u',
        };
        let mut key = vec![OWN, tag];
        key.extend(tp.partition.0.to_be_bytes());
        key.extend(tp.topic.as_bytes());
        key
    }
}

/// The row with the task's time.
pub(crate) const TIME: &[u8] = &[OWN, b't'];

/// The number in a row, or 0 if there is no row.
pub(crate) fn number(rows: &StateStore, store: StoreId, key: &[u8]) -> i64 {
    rows.get(store, key).map_or(0, number_in)
}

/// The number at the start of a value, or 0 if the value is too short.
pub(crate) fn number_in(value: &[u8]) -> i64 {
    value.first_chunk().copied().map_or(0, i64::from_be_bytes)
}

/// The position of a task in a partition, if it has read a topic with this id.
///
/// ```text
/// offset i64 | topic id 16 bytes | leader epoch i32
/// ```
pub(crate) fn position(rows: &StateStore, tp: &TopicPartition, topic: TopicId) -> Option<Position> {
    let row = rows.get(StoreId::TASK, &MetadataRow::Position.key(tp))?;
    let (offset, rest) = row.split_first_chunk()?;
    let epoch = rest.strip_prefix(topic.0.as_bytes())?.first_chunk()?;
    let leader_epoch = LeaderEpoch(i32::from_be_bytes(*epoch));
    Some(Position { offset: Offset(i64::from_be_bytes(*offset)), leader_epoch })
}

/// Whether a task has a position in a partition, but in an earlier topic with its name.
pub(crate) fn is_recreated(rows: &StateStore, tp: &TopicPartition, topic: TopicId) -> bool {
    rows.get(StoreId::TASK, &MetadataRow::Position.key(tp)).is_some()
        && position(rows, tp, topic).is_none()
}

pub(crate) fn set_position(
    rows: &mut StateStore,
    tp: &TopicPartition,
    topic: TopicId,
    at: Position,
) {
    let Position { offset, leader_epoch } = at;
    let row = [&offset.0.to_be_bytes()[..], topic.0.as_bytes(), &leader_epoch.0.to_be_bytes()];
    rows.put(StoreId::TASK, &MetadataRow::Position.key(tp), Some(&row.concat()));
}

/// The rows of all stores are between these two keys.
pub(crate) const STORE_ROWS: [u8; 2] = [STORE, STORE + 1];

/// The prefix of a store's rows.
pub(crate) fn store_prefix(store: &str) -> Vec<u8> {
    prefix(STORE, store)
}

/// The prefix of the rows with the time at which each key of a store was last used.
pub(crate) fn times_prefix(store: &str) -> Vec<u8> {
    prefix(STORE, &format!("{store}\0"))
}

/// The prefix of the events that wait for a worker.
pub(crate) fn inbox_prefix(store: &str) -> Vec<u8> {
    [&times_prefix(store)[..], EVENTS].concat()
}

/// The start of the keys of these events within their store.
pub(crate) const EVENTS: &[u8] = b"e";

/// The sequence of the next such event. A reset keeps it, so that no id is used twice.
pub(crate) const EVENT_SEQUENCE: &[u8] = &[OWN, b'e'];

/// The prefix of a global table's rows. A reset keeps them, because their records are not read again.
pub(crate) fn global_prefix(store: &str) -> Vec<u8> {
    prefix(GLOBAL, store)
}

fn prefix(tag: u8, store: &str) -> Vec<u8> {
    let length = u8::try_from(store.len()).expect("the build has checked the name");
    [&[tag, length][..], store.as_bytes()].concat()
}

/// The global tables that have been read to the end, as required before the first join.
pub(crate) const TABLES_READ: &[u8] = &[OWN, b'g'];

/// The partitioner that has placed the keys of the task's inputs.
pub(crate) const PARTITIONER: &[u8] = &[OWN, b'h'];

/// Exists once equal keys of the task's inputs may have been in different partitions.
pub(crate) const SCATTERED: &[u8] = &[OWN, b'x'];

/// The schemas of the stores: see [`crate::state::schema`].
pub(crate) const SCHEMAS: &[u8] = &[OWN, b'k'];

/// The names of the stores that are being cleared, which may take many entries.
pub(crate) const CLEARING: &[u8] = &[OWN, b'v'];

/// Stands for all stores except global tables. No store has an empty name.
const ALL: &str = "";

/// Exists while the parked timers of restored stores are being set again, which may take many entries.
pub(crate) const RETURNING: &[u8] = &[OWN, b'r'];

/// Does some of the pending clearing and restoring, which comes before any record. Returns whether it is
/// done.
pub(crate) fn prepare_some(rows: &mut StateStore, bytes_max: usize) -> bool {
    if rows.get(StoreId::TASK, CLEARING).is_some() {
        clear_some(rows, bytes_max);
    } else if rows.get(StoreId::TASK, RETURNING).is_some() && rows.unpark_some(SCAN_ROWS) {
        rows.put(StoreId::TASK, RETURNING, None);
    }
    rows.get(StoreId::TASK, CLEARING).or_else(|| rows.get(StoreId::TASK, RETURNING)).is_none()
}

/// Starts to clear all stores except global tables, and resets the task's time.
pub(crate) fn begin_clearing(rows: &mut StateStore) {
    clear_stores(rows, &[ALL.to_owned()]);
    rows.put(StoreId::TASK, TIME, None);
}

/// Starts to clear some stores and their timers, in addition to those that are already being cleared.
pub(crate) fn clear_stores(rows: &mut StateStore, names: &[String]) {
    let names = [clearing(rows), names.to_vec()].concat();
    rows.put(StoreId::TASK, CLEARING, Some(&serde_json::to_vec(&names).expect("they are texts")));
}

fn clearing(rows: &StateStore) -> Vec<String> {
    let names = rows.get(StoreId::TASK, CLEARING).and_then(|row| serde_json::from_slice(row).ok());
    names.unwrap_or_default()
}

/// Removes some rows of the stores that are being cleared. Returns whether all are gone.
pub(crate) fn clear_some(rows: &mut StateStore, bytes_max: usize) -> bool {
    let names = clearing(rows);
    let is_all = names.iter().any(|name| name == ALL);
    let prefixes = |name: &String| [store_prefix(name), times_prefix(name), global_prefix(name)];
    let stores: Vec<_> = names.iter().flat_map(prefixes).collect();
    let is_gone = |key: &[u8]| {
        let timer = key.strip_prefix(&[TIMER]).or_else(|| key.strip_prefix(&[PARKED]));
        let timer = timer.and_then(|key| key.get(size_of::<i64>()..));
        let key = timer.unwrap_or(key);
        is_all && key.first() != Some(&GLOBAL) || stores.iter().any(|it| key.starts_with(it))
    };
    let (mut keys, mut bytes, mut last) = (Vec::new(), 0, vec![STORE]);
    while bytes <= bytes_max {
        let some = rows.scan_after(&last).take(SCAN_ROWS).map(|(key, _)| key.to_vec());
        let some: Vec<_> = some.collect();
        rows.release_cache();
        let Some(key) = some.last() else { break };
        last.clone_from(key);
        let gone = some.into_iter().filter(|key| is_gone(key)).take_while(|key| {
            let has_room = bytes <= bytes_max;
            bytes += key.len();
            has_room
        });
        keys.extend(gone);
    }
    for key in &keys {
        rows.put_by_full_key(key, None);
        // This drops the copy of the value that is kept for a rollback.
        rows.begin_record();
    }
    if keys.is_empty() {
        rows.put(StoreId::TASK, CLEARING, None);
    }
    keys.is_empty()
}

/// Whether a compaction skips this row. Only a planted bug does.
pub(crate) fn is_left_out(key: &[u8]) -> bool {
    planted(Bug::SequencesNotCompacted) && key.starts_with(&[OWN, b's'])
        || planted(Bug::TimersNotCompacted) && key.first() == Some(&TIMER)
}

/// The batch of an entry: rows with their full keys, and outputs.
pub(crate) fn encode<'a>(
    rows: impl Iterator<Item = (impl AsRef<[u8]>, Option<&'a [u8]>)>,
    outputs: &[Output],
    now: Timestamp,
) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    // The estimate spares the copies of a growing buffer. It is low only if the rows are long.
    let output_bytes: usize = outputs.iter().map(|it| it.bytes.len() + RECORD_BYTES).sum();
    let row_bytes = rows.size_hint().1.unwrap_or(0).saturating_mul(RECORD_BYTES);
    builder.reserve(row_bytes.min(STEP_BYTES_MAX) + output_bytes);
    for (key, value) in rows {
        builder.append(now, Some(key.as_ref()), value, &[]);
    }
    for Output { tp, first, bytes, .. } in outputs {
        let mut key = vec![OUTPUT];
        key.extend(tp.partition.0.to_be_bytes());
        key.extend(first.to_be_bytes());
        key.extend(tp.topic.as_bytes());
        builder.append(now, Some(&key), Some(bytes), &[]);
    }
    builder.build(&BatchFields::default()).expect("nothing is compressed")
}

/// Replays entries in order: sets their rows and collects their outputs. Returns the position after the last
/// one, or `None` if the changelog contains something else.
pub(crate) fn replay(
    batches: &Bytes,
    rows: &mut StateStore,
    outputs: &mut Vec<Output>,
) -> Option<Position> {
    let mut end = None;
    for entry in entries(std::slice::from_ref(batches)) {
        let (entry, after) = entry?;
        rows.set_entry(BatchHeader::parse(&entry).ok()?.base_offset);
        decode(&entry, |key, value| rows.apply(key, value), Some(outputs))?;
        rows.set_entry(after.offset);
        end = Some(after);
    }
    rows.end_replay();
    end
}

/// The entries in a read, each with the position after it. `None` for something else.
pub(crate) fn entries(found: &[Bytes]) -> impl Iterator<Item = Option<(Bytes, Position)>> {
    found.iter().flat_map(split_batches).map(|batch| {
        let (header, entry) = batch.ok()?;
        Some((entry, Position { offset: header.end_offset(), leader_epoch: header.leader_epoch }))
    })
}

/// Collects the changed rows of an entry. `None` if it is something else.
pub(crate) fn changes<'a>(entry: &'a Bytes, changes: &mut Vec<Change<'a>>) -> Option<()> {
    decode(entry, |key, value| changes.push((key, value)), None)
}

/// Collects the outputs of an entry. `None` if it is something else.
pub(crate) fn outputs(entry: &Bytes, outputs: &mut Vec<Output>) -> Option<()> {
    decode(entry, |_, _| {}, Some(outputs))
}

fn decode<'a>(
    entry: &'a Bytes,
    mut on_row: impl FnMut(&'a [u8], Option<&'a [u8]>),
    mut outputs: Option<&mut Vec<Output>>,
) -> Option<()> {
    let header = BatchHeader::parse(entry).ok()?;
    for record in Records::new(&entry[BATCH_HEADER_BYTES..], header.record_count) {
        let record = record.ok()?;
        let key = record.key?;
        if key.first() != Some(&OUTPUT) {
            if !is_known(key) {
                return None;
            }
            on_row(key, record.value);
        } else if let Some(outputs) = &mut outputs {
            outputs.push(output_of(key, &entry.slice_ref(record.value?), header.base_offset)?);
        }
    }
    Some(())
}

/// Whether this version knows the kind of a row.
fn is_known(key: &[u8]) -> bool {
    match key {
        [OWN, tag, ..] => OWN_TAGS.contains(tag),
        [STORE | TIMER | GLOBAL | PARKED, ..] => true,
        _ => false,
    }
}

/// Why a read has an entry that cannot be decoded.
pub(crate) fn why_unreadable(found: &[Bytes]) -> String {
    let mut batches = found.iter().flat_map(split_batches);
    if batches.all(|batch| batch.is_ok_and(|(_, bytes)| verify_crc(&bytes))) {
        return Newer::new("its changelog").to_string();
    }
    "its changelog is damaged".to_owned()
}

fn output_of(key: &[u8], bytes: &Bytes, entry: Offset) -> Option<Output> {
    let (partition, rest) = key.get(1..)?.split_first_chunk()?;
    let (first, topic) = rest.split_first_chunk()?;
    let topic = TopicName::new(std::str::from_utf8(topic).ok()?);
    let header = BatchHeader::parse(bytes).ok()?;
    Some(Output {
        tp: TopicPartition::new(topic, PartitionIndex(i32::from_be_bytes(*partition))),
        first: i64::from_be_bytes(*first),
        records: header.record_count.unsigned_abs(),
        bytes: bytes.clone(),
        first_timestamp: header.base_timestamp,
        entry,
        is_replayed: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::output::tests::{output, tp};

    #[test]
    fn replay_restores_rows_and_outputs() {
        let mut rows = StateStore::default();
        let topic: TopicId = "ASNFZ4mrze_-3LqYdlQyEA".parse().unwrap();
        let store = rows.open(&store_prefix("s"));
        rows.put(store, b"k", Some(b"v"));
        let read = Position { offset: Offset(44), leader_epoch: LeaderEpoch(3) };
        set_position(&mut rows, &tp("in"), topic, read);
        let outputs = [output(&mut rows, b"a"), output(&mut rows, b"b")];
        assert_eq!((outputs[0].first, outputs[1].first), (0, 3));
        let entry = encode(rows.take_changes().rows(), &outputs, Timestamp(1));

        let mut found = StateStore::default();
        let mut sent = Vec::new();
        let end = replay(&entry, &mut found, &mut sent).map(|end| end.offset);
        assert_eq!(end, Some(Offset(4 + 1)));
        assert!(found.scan_after(b"").eq(rows.scan_after(b"")));
        assert_eq!(position(&found, &tp("in"), topic), Some(read));
        assert_eq!(position(&found, &tp("in"), TopicId::ZERO), None, "another topic");
        assert_eq!(sent.len(), 2);
        assert_eq!(
            (&sent[1].tp, sent[1].first, &sent[1].bytes),
            (&tp("out"), 3, &outputs[1].bytes)
        );
        begin_clearing(&mut found);
        while !clear_some(&mut found, 100) {}
        assert_eq!(
            number(&found, StoreId::TASK, &MetadataRow::Sequence.key(&tp("out"))),
            6,
            "sequences never return"
        );
        let store = found.open(&store_prefix("s"));
        assert_eq!(found.get(store, b"k"), None);
    }

    #[test]
    fn row_that_follows_its_tombstone_is_replayed() {
        let mut rows = StateStore::default();
        let mut found = StateStore::default();
        let store = rows.open(&store_prefix("s"));
        // The first step has no row to remove.
        for (value, records) in [(b"1", 1), (b"2", 2)] {
            rows.put(store, b"k", None);
            rows.put(store, b"k", Some(value));
            let entry = encode(rows.take_changes().rows(), &[], Timestamp(1));
            assert_eq!(
                replay(&entry, &mut found, &mut Vec::new()).unwrap().offset,
                Offset(records)
            );
            assert!(found.scan_after(b"").eq(rows.scan_after(b"")));
        }
    }

    #[test]
    fn entry_with_an_unknown_row_is_newer() {
        for key in [&[OWN, b'f'][..], &[OWN], &[6, 1]] {
            let entry = encode([(key, None)].into_iter(), &[], Timestamp(1));
            assert_eq!(replay(&entry, &mut StateStore::default(), &mut Vec::new()), None);
            assert_eq!(changes(&entry, &mut Vec::new()), None);
            let mut damaged = entry.to_vec();
            damaged[BATCH_HEADER_BYTES + 2] ^= 1;
            assert!(why_unreadable(&[entry]).contains("newer version"));
            assert!(why_unreadable(&[damaged.into()]).contains("damaged"));
        }
    }

    #[test]
    fn entry_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("changelog");
        let mut rows = StateStore::default();
        let topic = TopicId::from_bits(0x0102_0304_0506_0708_090a);
        let read = Position { offset: Offset(44), leader_epoch: LeaderEpoch(3) };
        set_position(&mut rows, &tp("in"), topic, read);
        let store = rows.open(&store_prefix("s"));
        rows.set_timer(Timestamp(5), store, b"k");
        begin_clearing(&mut rows);
        let outputs = [output(&mut rows, b"a")];
        let all = rows.scan_after(b"").map(|(key, value)| (key, Some(value)));
        samples.bytes("entry", &encode(all, &outputs, Timestamp(1)));
        for key in
            [outputs[0].delivered(), times_prefix("s"), inbox_prefix("s"), global_prefix("s")]
        {
            samples.bytes("key", &key);
        }
        let (of_version_5, added) = OWN_TAGS.split_at(13);
        samples.text("own-rows", of_version_5.escape_ascii());
        samples.text("own-rows", added.escape_ascii());
        let tags: Vec<_> = (0..=u8::MAX).filter(|tag| is_known(&[*tag, b't'])).collect();
        samples.bytes("rows", &tags);
        samples.text("topic", name_of("app", &tp("in").topic));
        samples.text("producer", crate::state::output::producer_of(topic, PartitionIndex(2)));
        samples.check();
    }
}
