//! The index of one replica: the last committed record of each key, including tombstones.
//!
//! **Invariant:** it has the records before its mark's offset. It serves a lookup only once it was compared
//! with the log in the leader's current epoch, and has reached the last stable offset. One thread at a time
//! changes it.

use std::io;
use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use vltava_protocol::format::from_json;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::{BatchHeader, PayloadError, Records};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{OFFSETS_SKIPPED, ReadError};
use vltava_storage::scan::Batch;
use vltava_streams::IndexStore;
use vltava_streams::weighted::planted;

use super::row::{self, FoundRecord};
use super::{KEY_BYTES_MAX, Keys, Miss};

/// The index notes only that a larger record exists, and a lookup that finds the note scans.
const RECORD_BYTES_MAX: usize = 2 << 20;
/// The decompressed bytes after which a step ends.
const STEP_BYTES_MAX: usize = 8 << 20;

/// The index of one replica.
pub struct Index {
    partition: PartitionIndex,
    state: RwLock<State>,
    /// The error that a lookup has got from the files.
    damage: OnceLock<String>,
}

struct State {
    store: IndexStore,
    mark: Mark,
    /// The mark that a restart would find.
    saved: Mark,
    /// The epoch in which it may serve lookups.
    serves_in: Option<LeaderEpoch>,
}

/// How far an index is. It is stored as JSON, and an unknown field causes a rebuild.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Mark {
    replica: ReplicaId,
    next: Offset,
    /// The epoch of the last batch, if there was one.
    epoch: Option<LeaderEpoch>,
    /// Its value when the build began. The records that those tombstones have deleted were never read.
    tombstones_dropped: Offset,
    /// A number of partitions for which the default partitioner puts all keys into this one, if known.
    placed_for: Option<i32>,
}

/// The state of a replica's log at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogState {
    pub(crate) log_start_offset: Offset,
    pub(crate) tombstones_dropped: Offset,
    /// A scan still sees the tombstones from here on, even if they have expired.
    pub(crate) tombstones_removed: Offset,
    pub(crate) compacted_end: Offset,
    pub last_stable_offset: Offset,
    pub high_watermark: Offset,
    /// The epoch, if the replica is the confirmed leader.
    pub(crate) leads_in: Option<LeaderEpoch>,
}

/// Why an index cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error("{0}")]
    Stale(&'static str),
    #[error("cannot use its files: {0}")]
    Files(#[from] io::Error),
    #[error("cannot read the log: {0}")]
    Log(#[from] ReadError),
    #[error("cannot read a batch: {0}")]
    Batch(#[from] PayloadError),
    #[error("the disk is full")]
    DiskFull,
    #[error("its files are more than {0} times as large as the log")]
    TooLarge(u64),
}

/// The result of [`Index::search`].
pub(super) enum Search {
    /// The records, and the size of all rows that were read.
    Found(Vec<FoundRecord>, usize),
    Behind,
    WouldBlock,
}

impl Index {
    /// Continues at the mark of `store`, or begins at the start of the log.
    pub fn open(
        store: IndexStore,
        replica: ReplicaId,
        (partition, partitions): (PartitionIndex, i32),
        log: &LogState,
    ) -> Result<Self, IndexError> {
        let mark: Mark = match store.mark()? {
            Some(json) => from_json(&json).map_err(io::Error::from)?,
            None if store.has_files() => return Err(IndexError::Stale("its files are incomplete")),
            None => Mark {
                replica,
                next: log.log_start_offset,
                epoch: None,
                tombstones_dropped: log.tombstones_dropped,
                placed_for: Some(partitions),
            },
        };
        if mark.replica != replica {
            return Err(IndexError::Stale("it belongs to an earlier replica"));
        }
        let state = RwLock::new(State { store, mark, saved: mark, serves_in: None });
        Ok(Self { partition, state, damage: OnceLock::new() })
    }

    /// Checks that the log continues the index, and adds some of the batches that `read` returns from an
    /// offset on. `end_of` gives the end offset of an epoch. Returns whether there is more to read.
    pub fn advance(
        &self,
        log: &LogState,
        end_of: &dyn Fn(LeaderEpoch) -> Offset,
        read: &dyn Fn(Offset) -> Result<Vec<Batch>, ReadError>,
        memory: &BatchMemory,
    ) -> Result<bool, IndexError> {
        if let Some(damage) = self.damage.get() {
            return Err(io::Error::other(damage.clone()).into());
        }
        let mark = self.state.read().mark;
        mark.check(log, end_of)?;
        if mark.next < log.compacted_end {
            // A key has no record until the one that has replaced its older records is read.
            self.state.write().serves_in = None;
        }
        let batches =
            if mark.next < log.last_stable_offset { read(mark.next)? } else { Vec::new() };
        let mut buffer = Vec::new();
        let mut step_bytes = 0;
        for batch in &batches {
            let header = &batch.header;
            let is_gap = header.record_count == 0
                && header.end_offset() - header.base_offset >= OFFSETS_SKIPPED;
            if is_gap && header.base_offset < mark.next && mark.epoch.is_some() {
                return Err(IndexError::Stale("a recovery has dropped records that it contains"));
            }
            if batch.has_data() || batch.is_aborted && planted("an aborted record is indexed") {
                let payload = memory.payload(header, &batch.bytes, &mut buffer);
                let payload = payload.map_err(PayloadError::from)?;
                step_bytes += payload.len();
                self.add(header, Records::new(&payload, header.record_count))?;
            } else {
                self.add(header, Records::new(&[], 0))?;
            }
            if step_bytes >= STEP_BYTES_MAX || self.state.read().store.is_full() {
                break;
            }
        }
        let mut state = self.state.write();
        let next = state.mark.next;
        state.serves_in = log.leads_in.filter(|_| next >= log.compacted_end);
        Ok(!batches.is_empty() && next < log.last_stable_offset)
    }

    /// Adds the new records of a batch, until the store is full.
    fn add(&self, header: &BatchHeader, mut records: Records<'_>) -> Result<(), PayloadError> {
        let mut state = self.state.write();
        let State { store, mark, .. } = &mut *state;
        mark.epoch = Some(header.leader_epoch);
        let mut unread = records.rest().0;
        while let Some(record) = records.next().transpose()? {
            let encoded = &unread[..unread.len() - records.rest().0.len()];
            unread = records.rest().0;
            let offset = header.offset_of(record.offset_delta);
            let Some(key) = record.key.filter(|_| offset >= mark.next) else { continue };
            let fits = key.len() < KEY_BYTES_MAX && encoded.len() <= RECORD_BYTES_MAX;
            let timestamp = header.timestamp_of(record.timestamp_delta);
            let row = row::encode(offset, timestamp, if fits { encoded } else { &[] });
            store.put(&key[..key.len().min(KEY_BYTES_MAX)], row);
            if !mark.may_have(key, self.partition) {
                mark.placed_for = None;
            }
            if store.is_full() {
                mark.next = offset.next();
                return Ok(());
            }
        }
        mark.next = header.end_offset();
        Ok(())
    }

    /// Whether it must be saved, to release memory or because a restart would otherwise cause a rebuild.
    pub fn needs_save(&self, log: &LogState) -> bool {
        let state = self.state.read();
        state.store.needs_write() || state.store.has_files() && state.saved.is_passed(log)
    }

    /// Writes the recent rows to the disk. Lookups continue meanwhile.
    pub fn save(&self, log: &LogState) -> io::Result<()> {
        let state = self.state.read();
        let mark = state.mark;
        let is_obsolete = log.has_removed_any().then_some(|row: &Bytes| log.has_removed(row));
        let write = state.store.write(&serde_json::to_vec(&mark)?, is_obsolete)?;
        drop(state);
        let mut state = self.state.write();
        state.store.end_write(write);
        state.saved = mark;
        Ok(())
    }

    pub fn disk_bytes(&self) -> u64 {
        self.state.read().store.disk_bytes()
    }

    pub fn is_congested(&self) -> bool {
        self.state.read().store.is_congested()
    }

    /// Merges some of its files, and returns whether there may be more to merge.
    pub fn merge(&self) -> io::Result<bool> {
        let merge = self.state.read().store.merger();
        merge()
    }

    /// Finds the records of keys, as of `log` or later, and reads at most `bytes_max` of rows.
    pub(super) fn search(
        &self,
        keys: &Keys,
        log: &LogState,
        bytes_max: usize,
        may_block: bool,
    ) -> Result<Search, Miss> {
        let state = if may_block {
            Some(self.state.read())
        } else if keys.are_few() {
            self.state.try_read()
        } else {
            None
        };
        let Some(state) = state else { return Ok(Search::WouldBlock) };
        let State { store, mark, serves_in, .. } = &*state;
        let is_behind =
            mark.next < log.last_stable_offset && !planted("a lookup does not wait for the index");
        if is_behind || *serves_in != log.leads_in {
            return Ok(Search::Behind);
        }
        let exact = keys.exact.iter().filter(|key| mark.may_have(key, self.partition));
        let mut records = Vec::new();
        let mut bytes = 0;
        let rows = exact.filter_map(|key| store.get(key, may_block).transpose());
        for row in rows.chain(keys.prefixes.iter().flat_map(|prefix| store.with_prefix(prefix))) {
            if row.is_err() && !may_block {
                return Ok(Search::WouldBlock);
            }
            let row = row.map_err(|error| {
                self.damage.get_or_init(|| error.to_string());
                Miss::Scan("the index is damaged, and will be rebuilt".to_owned())
            })?;
            bytes += row.len() + size_of::<FoundRecord>();
            if bytes > bytes_max {
                return Err(Miss::TooLarge);
            }
            if !log.has_removed(&row) {
                // A slice would keep its whole block in memory.
                let record = FoundRecord::new(self.partition, Bytes::copy_from_slice(&row));
                let reason = "a record or its key is too large for the index";
                records.push(record.ok_or_else(|| Miss::Scan(reason.to_owned()))?);
            }
        }
        Ok(Search::Found(records, bytes))
    }
}

impl Mark {
    fn check(
        &self,
        log: &LogState,
        end_of: &dyn Fn(LeaderEpoch) -> Offset,
    ) -> Result<(), IndexError> {
        if self.is_passed(log) {
            return Err(IndexError::Stale("records were removed before it has read them"));
        }
        let is_truncated = match self.epoch {
            None => false,
            // A follower that has restarted may still get those records.
            Some(_) if self.next > log.high_watermark => log.leads_in.is_some(),
            Some(epoch) if log.leads_in == Some(epoch) => false,
            Some(epoch) => (Offset::ZERO..self.next).contains(&end_of(epoch)),
        };
        if is_truncated { Err(IndexError::Stale("the log has lost its end")) } else { Ok(()) }
    }

    /// Whether retention or the removal of tombstones has passed it.
    fn is_passed(&self, log: &LogState) -> bool {
        log.log_start_offset > self.next
            || log.tombstones_dropped > self.next.max(self.tombstones_dropped)
    }

    fn may_have(&self, key: &[u8], partition: PartitionIndex) -> bool {
        self.placed_for.is_none_or(|partitions| partition_of_key(key, partitions) == partition)
    }
}

impl LogState {
    /// Whether [`Self::has_removed`] can hold for any row.
    fn has_removed_any(&self) -> bool {
        self.log_start_offset.max(self.tombstones_removed) > Offset::ZERO
    }

    /// Whether the record of a row has left the log.
    fn has_removed(&self, row: &[u8]) -> bool {
        row::offset_of(row).is_some_and(|offset| {
            offset < self.log_start_offset
                || offset < self.tombstones_removed
                    && row::record_of(row).is_some_and(|record| record.value.is_none())
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn mark_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("index-mark");
        samples.json::<super::Mark>("mark");
        samples.check();
    }
}
