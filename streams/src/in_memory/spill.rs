//! Moves the stores of a query to the disk when they exceed its memory.
//!
//! Each store gets a tree like that of a checkpoint, in `<directory>/<number of the query>`. Nothing survives
//! a crash: the files are removed with their query, or at the next start.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::{fs, io};

use vltava_protocol::ids::{PartitionIndex, TopicId};

use super::stepper::Stepper;
use crate::state::changelog::store_prefix;
use crate::state::checkpoint::lsm::LsmDisk;
use crate::state::checkpoint::{CheckpointError, Disk};
use crate::state::store::{StateStore, StoreId};

/// The cache and the open files of one query. They are not shared, because an open file keeps its space.
const CACHE_BYTES: usize = 16 << 20;
const OPEN_FILES_MAX: usize = 64;

/// The disk space that the queries of a node share.
#[derive(Debug)]
pub struct QueryDisk {
    directory: PathBuf,
    bytes_max: u64,
    used: AtomicU64,
    queries: AtomicU64,
}

/// The files of one query. Dropping it removes them.
pub struct Spill {
    shared: Arc<QueryDisk>,
    directory: PathBuf,
    disk: LsmDisk,
    is_disk_full: Box<dyn Fn() -> bool + Send>,
    /// The bytes of the files of each store.
    used: BTreeMap<i32, u64>,
}

/// Why a query cannot continue on the disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpillError {
    /// The files of all queries have exceeded this many bytes.
    #[error(
        "the queries of this node need more than {0} bytes there; read fewer records with WHERE, create a \
         pipeline, or raise sql.query.disk.bytes"
    )]
    Limit(u64),
    /// A file cannot be written or read.
    #[error("{0}")]
    Failed(String),
}

/// The rows of a query's result by their keys. They move to the disk like a store.
#[derive(Debug)]
pub struct ResultRows {
    rows: StateStore,
    store: StoreId,
}

impl QueryDisk {
    /// Takes over a directory, and removes what a crash has left in it.
    pub fn new(directory: PathBuf, bytes_max: u64) -> Arc<Self> {
        remove(&directory);
        let (used, queries) = Default::default();
        Arc::new(Self { directory, bytes_max, used, queries })
    }

    /// The space of a new query, unless the limit is 0. It writes nothing while `is_disk_full`.
    pub fn open(self: &Arc<Self>, is_disk_full: Box<dyn Fn() -> bool + Send>) -> Option<Spill> {
        (self.bytes_max > 0).then(|| {
            let directory = self.directory.join(self.queries.fetch_add(1, Relaxed).to_string());
            let disk = LsmDisk::new(&directory, CACHE_BYTES).with_open_files(OPEN_FILES_MAX);
            Spill { shared: self.clone(), directory, disk, is_disk_full, used: BTreeMap::new() }
        })
    }
}

impl Spill {
    /// Moves the largest stores to the disk until all use at most `bytes_max` of memory, and returns what
    /// they use. It fails if a read has failed, so call it before any output leaves the query.
    pub fn make_room(
        &mut self,
        stepper: &mut Stepper,
        result: &mut ResultRows,
        bytes_max: usize,
    ) -> Result<usize, SpillError> {
        let mut all: Vec<_> = (0..).zip(stepper.stores().chain([&mut result.rows])).collect();
        loop {
            if let Some(error) = all.iter().find_map(|(_, rows)| rows.failure()) {
                return Err(SpillError::Failed(error.to_string()));
            }
            let bytes: usize = all.iter().map(|(_, rows)| rows.memory_bytes()).sum();
            let largest = all.iter_mut().max_by_key(|(_, rows)| rows.memory_bytes());
            let Some((index, rows)) = largest.filter(|_| bytes > bytes_max) else {
                return Ok(bytes);
            };
            if (self.is_disk_full)() {
                return Err(SpillError::Failed("the disk of this node is almost full".to_owned()));
            }
            self.write(*index, rows).map_err(|error| SpillError::Failed(error.to_string()))?;
            if self.shared.used.load(Relaxed) > self.shared.bytes_max {
                return Err(SpillError::Limit(self.shared.bytes_max));
            }
        }
    }

    fn write(&mut self, index: i32, rows: &mut StateStore) -> Result<(), CheckpointError> {
        let create = || self.disk.create((TopicId::ZERO, PartitionIndex(index)));
        let tree = rows.tree().map_or_else(create, Ok)?;
        rows.spill_all(tree.clone());
        loop {
            let before = self.used.insert(index, tree.disk_bytes()).unwrap_or(0);
            self.shared.used.fetch_add(self.used[&index].wrapping_sub(before), Relaxed);
            // A merge copies the files, so none starts beyond the limit.
            if self.shared.used.load(Relaxed) > self.shared.bytes_max
                || tree.is_compact(rows.bytes() + rows.bytes() / 8)
                || !tree.merge()?
            {
                return Ok(());
            }
        }
    }
}

impl Drop for Spill {
    fn drop(&mut self) {
        remove(&self.directory);
        self.shared.used.fetch_sub(self.used.values().sum(), Relaxed);
    }
}

impl std::fmt::Debug for Spill {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.directory.fmt(f)
    }
}

impl Default for ResultRows {
    fn default() -> Self {
        let mut rows = StateStore::default();
        Self { store: rows.open(&store_prefix("result")), rows }
    }
}

impl ResultRows {
    /// Sets a row. `None` removes it.
    pub fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.rows.put(self.store, key, value);
        self.rows.take_changes();
    }

    /// The keys and values after a key, in order.
    pub fn after(&mut self, key: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> + use<'_> {
        self.rows.release_cache();
        self.rows.behind(self.store, key)
    }

    /// The approximate memory that it uses.
    pub fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes()
    }
}

fn remove(directory: &Path) {
    if let Err(error) = fs::remove_dir_all(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, directory = %directory.display(), "cannot remove the files of a query");
    }
}
