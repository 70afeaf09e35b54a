//! Finds the records that others have written for the keys that a transaction has read.
//!
//! ```text
//!        last stable offset              our batches
//!  ─────── before the read ──── X ─────── [ ][ ] ────>     X has a key that was read, so we abort
//! ```
//!
//! The order of the log decides, so producers need not cooperate. The record of an open transaction is a
//! conflict too, because it may commit. So is a range that cannot be read completely.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout_at};
use vltava_base::tasks::spawn_blocking;
use vltava_coordinator::transaction::request::Producer;
use vltava_metadata::security::Operation;
use vltava_node::peers::messages::PartitionId;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::{BatchHeader, Records};
use vltava_sql::write::Position;
use vltava_streams::weighted::planted;

use super::DeletedKeys;
use crate::Access;
use crate::append::NotCommitted;

/// The code of a commit that has found a conflict.
pub const CONFLICT: ErrorCode = ErrorCode::InvalidUpdateVersion;
/// The most uncompressed bytes of other writers that a commit searches in a topic.
const SEARCHED_BYTES_MAX: usize = 16 << 20;
/// The most partitions that it reads at a time.
const READS_MAX: usize = 16;

/// The keys of a table on which the records of a statement depend.
#[derive(Clone, Debug)]
pub struct ReadKeys {
    pub topic: TopicId,
    /// For each partition, an offset before which the statement has seen all committed records.
    pub starts: Vec<Offset>,
    /// Each with the record that the statement has seen, if that is known.
    pub keys: BTreeMap<Vec<u8>, Option<Position>>,
    /// Further keys, which may be millions.
    pub hashes: KeyHashes,
    /// The keys whose rows it has only counted, so that only a tombstone is a conflict.
    pub counted: BTreeSet<Vec<u8>>,
}

impl ReadKeys {
    /// It has no keys yet.
    pub fn new(topic: TopicId, starts: Vec<Offset>) -> Self {
        let (keys, counted) = (BTreeMap::new(), BTreeSet::new());
        Self { topic, starts, keys, hashes: KeyHashes::default(), counted }
    }
}

/// The sorted hashes of some keys. A collision can only cause a needless conflict.
#[derive(Clone, Debug, Default)]
pub struct KeyHashes(Vec<u64>);

impl KeyHashes {
    /// Those of the keys of all partitions.
    pub fn of(partitions: &[DeletedKeys]) -> Self {
        let mut hashes = Vec::with_capacity(partitions.iter().map(Vec::len).sum());
        hashes.extend(partitions.iter().flatten().map(|key| hash(key)));
        hashes.sort_unstable();
        Self(hashes)
    }

    fn contains(&self, key: &[u8]) -> bool {
        !self.0.is_empty() && self.0.binary_search(&hash(key)).is_ok()
    }
}

fn hash(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// The search in one topic.
#[derive(Debug)]
pub(super) struct Search {
    topic: TopicId,
    /// For each partition, the offset before which there is no conflict.
    next: Vec<Offset>,
    wanted: Arc<Wanted>,
}

#[derive(Debug, Default)]
struct Wanted {
    keys: BTreeMap<Vec<u8>, Option<Position>>,
    hashes: Vec<KeyHashes>,
    counted: BTreeSet<Vec<u8>>,
    searched_bytes: AtomicUsize,
}

/// The producer of a transaction, and the offsets after its records.
pub(super) type Appended<'a> = (Producer, &'a [(PartitionId, Offset)]);

impl Search {
    /// One search for each topic, from the starts of its first statement.
    pub(super) fn all(reads: Vec<ReadKeys>) -> Vec<Self> {
        let mut topics: BTreeMap<TopicId, (Vec<Offset>, Wanted)> = BTreeMap::new();
        for ReadKeys { topic, starts, keys, hashes, counted } in reads {
            let (first, all) = topics.entry(topic).or_insert((starts.clone(), Wanted::default()));
            for (first, start) in first.iter_mut().zip(starts) {
                *first = start.min(*first);
            }
            for (key, seen) in keys {
                all.keys.entry(key).or_insert(seen);
            }
            all.counted.extend(counted);
            if !hashes.0.is_empty() {
                all.hashes.push(hashes);
            }
        }
        let searches = topics.into_iter().map(|(topic, (next, wanted))| Self {
            topic,
            next,
            wanted: Arc::new(wanted),
        });
        searches.collect()
    }

    /// Continues up to the `appended` records. A producer can put a key into any partition, so it searches
    /// the other partitions up to their high watermarks.
    pub(super) async fn advance(
        &mut self,
        access: &Access,
        appended: Option<Appended<'_>>,
        deadline: Instant,
    ) -> Result<(), NotCommitted> {
        for first in (0..self.next.len()).step_by(READS_MAX) {
            let part = first..self.next.len().min(first + READS_MAX);
            let mut searches = Vec::new();
            for index in part.clone() {
                searches.push(self.search(
                    access,
                    PartitionIndex(index as i32),
                    appended,
                    deadline,
                ));
            }
            let ends = timeout_at(deadline, try_join_all(searches)).await;
            self.next[part].copy_from_slice(&ends.map_err(|_| ErrorCode::RequestTimedOut)??);
        }
        Ok(())
    }

    /// Returns the offset that it has reached.
    async fn search(
        &self,
        access: &Access,
        partition: PartitionIndex,
        appended: Option<Appended<'_>>,
        deadline: Instant,
    ) -> Result<Offset, NotCommitted> {
        let mut attempts = access.read_attempts(deadline);
        let mut next = self.next[partition.0 as usize];
        let ends = appended.map_or_default(|it| it.1);
        let mut end = ends.iter().find(|it| it.0 == (self.topic, partition)).map(|it| it.1);
        loop {
            let topic = access.topic(Operation::Read, self.topic)?;
            let name = topic.image()?.name.clone();
            let conflict = |cause: &str| {
                let reason = format!("{name}-{partition} {cause} since the statement has read it");
                NotCommitted { reason, ..CONFLICT.into() }
            };
            let step = match end {
                None => {
                    topic.find_offset(partition, None).await.map(|it| end = Some(it.high_watermark))
                }
                Some(end) if next >= end => return Ok(next),
                Some(end) => match topic.read_uncommitted(partition, next, end).await {
                    Ok(read) if read.is_out_of_range => return Err(conflict("has lost records")),
                    // A new leader may not know yet that they are committed.
                    Ok(read) if read.batches.is_empty() => Err(ErrorCode::ReplicaNotAvailable),
                    Ok(read) => {
                        let own = appended.map(|it| it.0);
                        let others = of_others(&read.batches, own, &mut next).map_err(conflict)?;
                        self.check(access, partition, others).await.map_err(conflict)?;
                        Ok(())
                    }
                    Err(code) => Err(code),
                },
            };
            if let Err(code) = step
                && !attempts.retry_read().await
            {
                return Err(code.into());
            }
        }
    }

    async fn check(
        &self,
        access: &Access,
        partition: PartitionIndex,
        batches: Vec<(BatchHeader, Bytes)>,
    ) -> Result<(), &'static str> {
        if batches.is_empty() {
            return Ok(());
        }
        let (wanted, memory) = (Arc::clone(&self.wanted), access.admit_reader().await);
        let check = move || batches.iter().try_for_each(|it| wanted.check(partition, it, &memory));
        spawn_blocking(check).await.unwrap_or(Err(UNREADABLE))
    }
}

const UNREADABLE: &str = "has got a batch that cannot be read";

/// The batches with the records of other producers. Moves `next` past all batches.
fn of_others(
    runs: &[Bytes],
    own: Option<Producer>,
    next: &mut Offset,
) -> Result<Vec<(BatchHeader, Bytes)>, &'static str> {
    let mut others = Vec::new();
    for batch in runs.iter().flat_map(split_batches) {
        let (header, batch) = batch.map_err(|_| UNREADABLE)?;
        *next = header.end_offset();
        let producer = (header.producer_id, header.producer_epoch);
        if header.attributes.is_control() || own.is_some_and(|it| (it.id, it.epoch) == producer) {
            continue;
        }
        // Compaction may have removed a tombstone, together with the records before it.
        if header.end_offset() - header.base_offset > i64::from(header.record_count) {
            return Err("was compacted");
        }
        others.push((header, batch));
    }
    Ok(others)
}

impl Wanted {
    fn check(
        &self,
        partition: PartitionIndex,
        (header, batch): &(BatchHeader, Bytes),
        memory: &BatchMemory,
    ) -> Result<(), &'static str> {
        let mut buffer = Vec::new();
        let payload = memory.payload(header, batch, &mut buffer).map_err(|_| UNREADABLE)?;
        let earlier = self.searched_bytes.fetch_add(payload.len(), Ordering::Relaxed);
        if earlier + payload.len() > SEARCHED_BYTES_MAX {
            return Err("has got too many records");
        }
        for record in Records::new(&payload, header.record_count) {
            let record = record.map_err(|_| UNREADABLE)?;
            let Some(key) = record.key else { continue };
            let offset = header.offset_of(record.offset_delta);
            let is_conflict = match self.keys.get(key) {
                Some(seen) => seen.is_none_or(|it| it.0 != partition || offset > it.1),
                None => self.hashes.iter().any(|it| it.contains(key)),
            };
            let is_counted_twice = record.value.is_none() && self.counted.contains(key);
            if (is_conflict || is_counted_twice) && !planted("a missed conflict") {
                return Err("has got a record with one of the keys");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::LeaderEpoch;
    use vltava_protocol::record::plain::empty;

    use super::*;

    #[test]
    fn compacted_range_is_a_conflict() {
        let removed = empty(Offset(3), LeaderEpoch(0), Offset(5));
        assert_eq!(of_others(&[removed], None, &mut Offset(3)).err(), Some("was compacted"));
    }
}
