//! Checkpoints as LSM trees, each in a directory `rows-<changelog id>-<partition>`.
//!
//! A write adds sorted files and then replaces the tree's manifest, so it needs no write-ahead log. Every
//! block has a checksum, which is checked when the block is read.
//!
//! **Invariant:** a write or a merge starts only after it has reserved its [`space`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::{fs, io};

use bytes::Bytes;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::PinningPolicy;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter,
    Table,
};
use parking_lot::{Mutex, RwLock};
use vltava_protocol::ids::PartitionIndex;

use super::{
    Change, CheckpointError, Disk, LogId, MARK, NoSpace, PREFETCHED_ROWS, Tree, TreeRange,
    Uncached, prefetch,
};

mod block_index;
mod block_size;
mod guard;
mod long_keys;
mod lookup;
mod merging;
pub(super) mod space;
mod validation;

use block_index::FreeBytes;
use guard::{GuardedRows, guarded};
use long_keys::{KEY_BYTES_MAX, bucket_key};
use lookup::Summaries;
use space::Space;

/// The prefix of the trees' directories.
const PREFIX: &str = "rows-";
/// Precedes the mark once a tree has had [`long_keys`]. Release 1.0 takes it for an unknown version.
const HAS_BUCKETS: &[u8] = &[0x80];
/// The most open files of all trees.
const OPEN_FILES_MAX: usize = 256;
/// The most writes that may wait for a merge. A read may have to check the files of each.
const UNMERGED_MAX: usize = 48;
/// After this many writes, a merge is not put off.
const UNMERGED_DUE: usize = 32;
/// A range is searched in the files of each unmerged write. After this many ranges, a merge is not put off.
const RANGES_MAX: usize = 1000;
/// A large tree allows more, because a range costs about as much as merging this many bytes.
const RANGE_BYTES: usize = 16 << 10;
/// One part in this many of the cache is for the [`block_index`].
const INDEX_PART: usize = 4;
/// The size of the files that a merge writes.
const FILE_BYTES: u64 = 64 << 20;
/// The most that a file needs for a row, in addition to its key and its value.
const ROW_OVERHEAD_BYTES: usize = 32;
/// Reads the newest version.
const NOW: SeqNo = SeqNo::MAX;

/// The directories of all [`Claim`]s. It belongs to the process, because a merge may outlast its runtime.
static IN_USE: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// The directory with the checkpoints of a node.
pub(crate) struct LsmDisk {
    directory: PathBuf,
    cache: Arc<Cache>,
    files: Arc<DescriptorTable>,
    index_bytes: FreeBytes,
    space: Arc<Space>,
}

/// The exclusive use of a tree's directory.
struct Claim {
    path: PathBuf,
}

struct LsmTree {
    /// Only a change of the block size and a cached read take the write lock, and they never wait for it.
    tree: RwLock<AnyTree>,
    files: Arc<DescriptorTable>,
    index_bytes: FreeBytes,
    space: Arc<Space>,
    /// Numbers the writes and the merges.
    sequence: SequenceNumberCounter,
    summaries: Mutex<Summaries>,
    /// Whether the last lookup has found its key.
    has_found: AtomicBool,
    /// The ranges that were read since there was last nothing to merge.
    ranges: AtomicUsize,
    /// A version of the tree, and the most that a file with only its current rows would need.
    live_bytes: Mutex<Option<(u64, u64)>>,
    /// After the tree, so that it is dropped last.
    _claim: Claim,
}

impl LsmDisk {
    /// All its trees share one cache of `cache_bytes`. The directory is created with the first tree.
    pub(crate) fn new(directory: &Path, cache_bytes: usize) -> Self {
        let index_bytes = cache_bytes / INDEX_PART;
        Self {
            directory: directory.to_owned(),
            cache: Arc::new(Cache::with_capacity_bytes((cache_bytes - index_bytes) as u64)),
            index_bytes: Arc::new(index_bytes.into()),
            files: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)),
            space: Space::of(directory),
        }
    }

    /// Sets the most open files of all its trees.
    pub(crate) fn with_open_files(self, count: usize) -> Self {
        Self { files: Arc::new(DescriptorTable::new(count)), ..self }
    }

    /// Replaces the free space of its file system.
    #[cfg(test)]
    pub(crate) fn with_space(self, space: Arc<Space>) -> Self {
        Self { space, ..self }
    }

    fn claim(&self, log: LogId) -> Result<Claim, CheckpointError> {
        let path = self.directory.join(format!("{PREFIX}{}-{}", log.0, log.1.0));
        if !IN_USE.lock().insert(path.clone()) {
            return Err(CheckpointError::InUse);
        }
        Ok(Claim { path })
    }

    fn open_claimed(&self, claim: Claim) -> Result<LsmTree, CheckpointError> {
        let sequence = SequenceNumberCounter::default();
        // With partitioned indexes and filters, the time to open a tree does not depend on its number of
        // rows, and no block is too large for a small cache.
        let config = Config::new(&claim.path, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(self.cache.clone())
            .use_descriptor_table(Some(self.files.clone()))
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PinningPolicy::all(true));
        let mut tree = guarded(|| config.open())?;
        let block_bytes = block_size::choose(&tree, &[]);
        block_size::set(&mut tree, block_bytes);
        // Otherwise, old versions of a row would hide new ones.
        sequence.set(tree.get_highest_persisted_seqno().map_or(0, |highest| highest + 1));
        Ok(LsmTree {
            tree: RwLock::new(tree),
            files: self.files.clone(),
            index_bytes: self.index_bytes.clone(),
            space: self.space.clone(),
            sequence,
            summaries: Mutex::default(),
            has_found: AtomicBool::new(false),
            ranges: AtomicUsize::new(0),
            live_bytes: Mutex::default(),
            _claim: claim,
        })
    }
}

impl Disk for LsmDisk {
    fn open(&self, log: LogId) -> Result<Option<Arc<dyn Tree>>, CheckpointError> {
        let claim = self.claim(log)?;
        if !claim.path.is_dir() {
            return Ok(None);
        }
        if !claim.path.join("current").try_exists()? {
            // The process has ended while it created or removed the tree.
            claim.remove()?;
            return Ok(None);
        }
        validation::check_manifest(&claim.path)?;
        validation::check_section_counts(&claim.path)?;
        Ok(Some(Arc::new(self.open_claimed(claim)?)))
    }

    fn create(&self, log: LogId) -> Result<Arc<dyn Tree>, CheckpointError> {
        let claim = self.claim(log)?;
        claim.remove()?;
        fs::create_dir_all(&self.directory)?;
        self.check_space(0)?;
        Ok(Arc::new(self.open_claimed(claim)?))
    }

    fn remove(&self, log: LogId) -> Result<(), CheckpointError> {
        Ok(self.claim(log)?.remove()?)
    }

    fn list(&self) -> Result<Vec<LogId>, CheckpointError> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut logs = Vec::new();
        for entry in entries {
            logs.extend(entry?.file_name().to_str().and_then(log_of));
        }
        Ok(logs)
    }

    fn check_space(&self, bytes: u64) -> Result<(), NoSpace> {
        self.space.reserve(bytes).map(drop)
    }
}

impl Claim {
    fn remove(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        IN_USE.lock().remove(&self.path);
    }
}

/// The library closes only the files that it deletes. The others would keep their space after a removal.
impl Drop for LsmTree {
    fn drop(&mut self) {
        let Ok(version) = guarded(|| Ok(self.tree.read().current_version())) else { return };
        for file in version.iter_tables() {
            self.files.remove_for_table(&(self.tree.read().id(), file.id()).into());
        }
    }
}

impl Tree for LsmTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CheckpointError> {
        let row = self.search(bucket_key(key).unwrap_or(key))?;
        Ok(row.and_then(|row| match key.get(KEY_BYTES_MAX..) {
            Some(rest) => long_keys::read(row).remove(rest),
            None if key == MARK && row.starts_with(HAS_BUCKETS) => {
                Some(row.slice(HAS_BUCKETS.len()..))
            }
            None => Some(row),
        }))
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, Uncached> {
        // After a panic, the caller repeats the read with `get`, which reports the damage.
        guarded(|| Ok(self.search_cached(key))).unwrap_or(Err(Uncached))
    }

    fn range(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> TreeRange {
        self.ranges.fetch_add(1, Relaxed);
        let ((first, long_first), (last, long_last)) = (cut(first), cut(last));
        let bounds = (long_first, long_last);
        let opened = guarded(|| Ok(self.tree.read().range::<&[u8], _>((first, last), NOW, None)));
        let stored = match opened {
            Ok(rows) => GuardedRows::new(rows.map(Guard::into_inner)),
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        Box::new(stored.flat_map(move |row| {
            let (row, long) = match row {
                Ok((key, bucket)) if key.len() == KEY_BYTES_MAX => {
                    let rows = long_keys::read(bucket.into()).into_iter();
                    let rows = rows
                        .map(|(rest, value)| (Bytes::from([&key[..], &rest[..]].concat()), value));
                    (None, rows.filter(|(key, _)| bounds.contains(key)).map(Ok).collect())
                }
                Ok((key, value)) => (Some(Ok((key.into(), value.into()))), Vec::new()),
                Err(error) => (Some(Err(error)), Vec::new()),
            };
            row.into_iter().chain(long)
        }))
    }

    fn ingest(&self, changes: &[Change<'_>]) -> Result<(), CheckpointError> {
        let rows = changes.chunk_by(|a, b| bucket_key(a.0).is_some_and(|it| b.0.starts_with(it)));
        let mut replaced = BTreeMap::new();
        for (key, changes) in rows.clone().filter_map(|it| Some((bucket_key(it[0].0)?, it))) {
            replaced.insert(key, long_keys::changed(self.search(key)?, changes)?);
        }
        if let Some(&(MARK, Some(mark))) = changes.first()
            && (!replaced.is_empty()
                || self.search(MARK)?.is_some_and(|it| it.starts_with(HAS_BUCKETS)))
        {
            replaced.insert(MARK, Some([HAS_BUCKETS, mark].concat()));
        }
        let buckets = replaced.iter().map(|(key, bucket)| (*key, bucket.as_deref()));
        let bytes = changes.iter().copied().chain(buckets).map(row_bytes_max).sum();
        let _space = self.space.reserve(bytes)?;
        guarded(|| {
            let block_bytes = block_size::choose(&self.tree.read(), changes);
            // During a read or a merge, the previous size stays until a later write.
            if let Some(mut tree) = self.tree.try_write() {
                block_size::set(&mut tree, block_bytes);
            }
            let tree = self.tree.read();
            let first_seqno = self.sequence.get();
            let mut files = tree.ingestion()?;
            let mut hashes = Vec::with_capacity(changes.len());
            for (at, (key, value)) in rows.map(|changes| changes[0]).enumerate() {
                if at % PREFETCHED_ROWS == 0 {
                    let next = changes[at..].iter().take(PREFETCHED_ROWS);
                    prefetch(next.clone().filter_map(|it| it.0.first()));
                    prefetch(next.filter_map(|it| it.1?.last()));
                }
                let key = bucket_key(key).unwrap_or(key);
                hashes.push(Builder::get_hash(key));
                match replaced.get(key).map_or(value, Option::as_deref) {
                    Some(value) => files.write(key, value)?,
                    None => files.write_tombstone(key)?,
                }
            }
            files.finish()?;
            self.summarize(&tree, first_seqno, &hashes);
            Ok(())
        })
    }

    fn merge(&self) -> Result<bool, CheckpointError> {
        let before = self.sequence.get();
        let is_congested = self.is_congested();
        if let Some(bytes) = guarded(|| Ok(self.next_merge_bytes()))? {
            // No reader needs an old version of a row.
            self.merge_files(bytes, |tree| tree.compact(Arc::new(Leveled::default()), NOW))?;
        }
        if is_congested && self.sequence.get() == before {
            // The strategy has found nothing to merge, and writes would wait forever.
            self.merge_files(self.disk_bytes(), |tree| tree.major_compact(FILE_BYTES, NOW))?;
        }
        let has_merged = self.sequence.get() != before;
        if !has_merged {
            self.ranges.store(0, Relaxed);
        }
        Ok(has_merged)
    }

    fn is_compact(&self, bytes_max: usize) -> bool {
        let bytes = self.tree.read().disk_space() as usize;
        self.tree.read().l0_run_count() < UNMERGED_DUE
            && self.ranges.load(Relaxed) < RANGES_MAX.max(bytes / RANGE_BYTES)
            && bytes <= bytes_max
    }

    fn disk_bytes(&self) -> u64 {
        let version = self.tree.read().current_version();
        version.iter_tables().map(file_bytes).sum()
    }

    fn is_congested(&self) -> bool {
        self.tree.read().l0_run_count() >= UNMERGED_MAX
    }
}

impl From<lsm_tree::Error> for CheckpointError {
    fn from(error: lsm_tree::Error) -> Self {
        match error {
            lsm_tree::Error::Io(error) => Self::Io(error),
            error => Self::Damaged(format!("{error:?}")),
        }
    }
}

/// The size of a file with its indexes and filters, which the library's own figure omits. They precede the
/// metadata, which is small.
fn file_bytes(file: &Table) -> u64 {
    *file.regions.metadata.offset()
}

/// The most that a change adds to a file. The index of the blocks may repeat its key.
fn row_bytes_max((key, value): Change<'_>) -> u64 {
    (2 * key.len() + value.map_or(0, <[u8]>::len) + ROW_OVERHEAD_BYTES) as u64
}

/// The changelog that a directory with this name belongs to.
fn log_of(name: &str) -> Option<LogId> {
    let (topic, partition) = name.strip_prefix(PREFIX)?.rsplit_once('-')?;
    Some((topic.parse().ok()?, PartitionIndex(partition.parse().ok()?)))
}

/// A bound for the tree, and one for the keys in the buckets that it selects.
fn cut(bound: Bound<&[u8]>) -> (Bound<&[u8]>, Bound<Bytes>) {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() >= KEY_BYTES_MAX => {
            (Bound::Included(&key[..KEY_BYTES_MAX]), bound.map(Bytes::copy_from_slice))
        }
        _ => (bound, Bound::Unbounded),
    }
}
