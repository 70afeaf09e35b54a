//! Compares a partition with a copy that has the same offsets, record by record.
//!
//! Each side may lack its first records because of retention. In a compacted topic it may lack any record,
//! but compaction only explains that if a later record has the same key. So there, the memory grows with
//! the number of keys.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::ops::Range;

use vltava_client::{ClientError, ClusterTopic, EARLIEST};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use super::copy::{committed, fetch_at, records_from};
use super::environment::Client;
use super::rejection::CopyRejection;
use super::topics::TopicCopy;
use super::{Clients, MirrorError};

/// A broker that throttles a client responds without partitions, and delays its next request.
const FETCH_ATTEMPTS: usize = 100;

/// The result of a comparison.
#[derive(Debug)]
pub(super) struct Compared {
    /// The copy has the records of the original up to here.
    pub end: Offset,
    /// Whether any record is in both.
    pub has_same: bool,
    /// Whether the original still has a value for each key that has one in the compared part of the copy.
    pub has_all_keys: bool,
    pub rejection: Option<CopyRejection>,
}

/// Compares a range of offsets. It ends earlier at a transaction that is open in the original.
///
/// `own` is the part of the copy that the mirror may have written after its last checkpoint, if there is one.
/// Another mirror may have written more, but then its records must prove that.
pub(super) async fn compare(
    (source, target): &mut Clients,
    copy: &TopicCopy,
    partition: PartitionIndex,
    Range { start: mut at, end: until }: Range<Offset>,
    own: Option<Range<Offset>>,
) -> Result<Compared, MirrorError> {
    let own = own.unwrap_or(Offset(i64::MAX)..Offset(i64::MAX));
    let mut compared = Compared { end: at, has_same: false, has_all_keys: true, rejection: None };
    let mut unexplained = Unexplained::default();
    while at < until {
        let original = part(source, &copy.source, partition, at, until).await?;
        if original.end <= at {
            compared.has_all_keys = false;
            break;
        }
        let copied = part(target, &copy.target, partition, at, until).await?;
        // At an open transaction, the copy shows nothing more.
        let is_blocked = copied.end <= at;
        let end = if is_blocked { original.end } else { original.end.min(copied.end) };
        // A mirror writes no transactions, and its batches have no producer.
        let hidden = copied.aborted.into_iter().chain(is_blocked.then_some(at));
        let produced = copied.produced.iter().copied().filter(|it| *it >= own.start);
        let deleted = Some(at.max(own.end)).filter(|deleted| *deleted < copied.start);
        let foreign = hidden.chain(produced).chain(deleted).min().filter(|it| *it < end);
        let records = original.records.range(..end).chain(copied.records.range(..end));
        for offset in records.map(|(offset, _)| *offset).chain(foreign).collect::<BTreeSet<_>>() {
            let is_explained = match (original.records.get(&offset), copied.records.get(&offset)) {
                _ if foreign == Some(offset) => false,
                (Some(record), Some(other)) => {
                    compared.has_same |= record == other;
                    if copy.is_compacted() {
                        unexplained.in_both(record);
                    }
                    record == other
                }
                _ if offset >= own.end => false,
                (Some(record), _) if offset < copied.start => {
                    unexplained.supersede(record);
                    true
                }
                (_, Some(record)) if offset < original.start => {
                    compared.has_all_keys &= record.value.is_none();
                    true
                }
                (Some(record), _) => {
                    unexplained.only_in_original(offset, record);
                    copy.is_compacted()
                }
                (_, Some(record)) => {
                    unexplained.only_in_copy(record);
                    copy.is_compacted() && offset < original.dense_from
                }
                (None, None) => true,
            };
            if !is_explained {
                let rejection = Some(CopyRejection::Diverged(partition, offset));
                return Ok(Compared { end: offset, rejection, ..compared });
            }
        }
        at = end;
    }
    compared.end = at;
    while !unexplained.keys.is_empty() {
        let later = part(source, &copy.source, partition, at, Offset(i64::MAX)).await?;
        for record in later.records.values() {
            // It is unknown for how long the original keeps such a tombstone.
            let was_copied = unexplained.supersede(record) == Some(OnlyIn::Copy);
            compared.has_all_keys &= !was_copied || record.value.is_some();
        }
        if later.end <= at || later.end >= later.stable {
            break;
        }
        at = later.end;
    }
    match unexplained.keys.into_values().min() {
        Some(OnlyIn::Original(offset)) => {
            compared.end = offset;
            compared.rejection = Some(CopyRejection::Diverged(partition, offset));
        }
        Some(OnlyIn::Copy) => compared.rejection = Some(CopyRejection::Tombstones(partition)),
        None => {}
    }
    Ok(compared)
}

/// What compaction has not explained yet.
#[derive(Default)]
struct Unexplained {
    /// The keys whose last record so far is on one side only.
    keys: HashMap<Vec<u8>, OnlyIn>,
    /// Hashes of the keys whose last record has a value on both sides. A tombstone for one of them cannot
    /// have expired: compaction removes the values first.
    live: HashSet<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum OnlyIn {
    Original(Offset),
    Copy,
}

impl Unexplained {
    /// A record of the original explains why earlier ones with its key are missing.
    fn supersede(&mut self, record: &Content) -> Option<OnlyIn> {
        self.keys.remove(record.key.as_ref()?)
    }

    /// Returns whether the key was live before.
    fn set_live(&mut self, key: &[u8], is_live: bool) -> bool {
        let hash = self.live.hasher().hash_one(key);
        if is_live { !self.live.insert(hash) } else { self.live.remove(&hash) }
    }

    fn in_both(&mut self, record: &Content) {
        // Compaction removes records without a key.
        let Some(key) = &record.key else { return };
        self.keys.remove(key);
        self.set_live(key, record.value.is_some());
    }

    fn only_in_original(&mut self, offset: Offset, record: &Content) {
        let Some(key) = &record.key else { return };
        let was_live = self.set_live(key, false);
        if self.keys.remove(key) == Some(OnlyIn::Copy) || was_live || record.value.is_some() {
            self.keys.insert(key.clone(), OnlyIn::Original(offset));
        }
    }

    fn only_in_copy(&mut self, record: &Content) {
        let Some(key) = &record.key else { return };
        if self.set_live(key, false) || record.value.is_some() {
            self.keys.insert(key.clone(), OnlyIn::Copy);
        } else if self.keys.get(key) == Some(&OnlyIn::Copy) {
            self.keys.remove(key);
        }
    }
}

#[derive(PartialEq, Eq)]
struct Content {
    timestamp: Timestamp,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// The committed records of one fetch.
struct Part {
    start: Offset,
    end: Offset,
    /// The last stable offset.
    stable: Offset,
    /// From here on, compaction has removed nothing.
    dense_from: Offset,
    /// Where the first aborted transaction begins, and the batches of idempotent producers.
    aborted: Option<Offset>,
    produced: Vec<Offset>,
    records: BTreeMap<Offset, Content>,
}

/// Fetches the records from `from` on, or from the start of the log.
async fn part(
    client: &mut Client,
    topic: &ClusterTopic,
    partition: PartitionIndex,
    mut from: Offset,
    until: Offset,
) -> Result<Part, MirrorError> {
    let what = || format!("{}-{partition}", topic.name);
    let unreadable = |reason| MirrorError::Failed(format!("{}: {reason}", what()));
    for _ in 0..FETCH_ATTEMPTS {
        let fetched = fetch_at(client, topic, partition, from).await?;
        let Some(fetched) = fetched.first() else { continue };
        let mut part = Part {
            start: from,
            end: until,
            stable: fetched.stable,
            dense_from: until,
            aborted: fetched.aborted.iter().map(|(_, first)| from.max(*first)).min(),
            produced: Vec::new(),
            records: BTreeMap::new(),
        };
        if fetched.error == ErrorCode::OffsetOutOfRange.code() {
            let starts = client.list_offsets(topic, &[partition], EARLIEST).await?;
            match starts.get(&partition) {
                Some(start) if *start >= until => return Ok(Part { start: until, ..part }),
                Some(start) if *start > from => {
                    from = *start;
                    continue;
                }
                _ => {}
            }
        }
        ClientError::check(what, fetched.error, None)?;
        let batches = committed(fetched).map_err(unreadable)?;
        part.end = batches.end.max(from).min(until);
        part.dense_from = batches.dense_from;
        for batch in &batches.batches {
            part.produced.extend(batch.0.has_producer().then_some(batch.0.base_offset));
            records_from(batch, from, |offset, timestamp, record| {
                if offset < until {
                    let bytes = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
                    let (key, value) = (bytes(record.key), bytes(record.value));
                    let headers =
                        record.headers.iter().map(|it| (it.key.to_vec(), bytes(it.value)));
                    let content = Content { timestamp, key, value, headers: headers.collect() };
                    part.records.insert(offset, content);
                }
            })
            .map_err(unreadable)?;
        }
        return Ok(part);
    }
    Err(unreadable("cannot fetch its records".to_owned()))
}
