//! The memory budget that the state stores of a node share. Stores beyond it spill to the disk.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use lsm_tree::{Cache, DescriptorTable};

use super::disk::{DiskTable, TableError};
use super::{Key, Value};

/// One part in this many of the budget goes to the cache for the disk.
const CACHE_PART: usize = 4;
/// A table on the disk buffers changes in memory before it writes a file: one part in this many of a task's
/// share, within these bounds.
const BUFFER_PART: usize = 4;
const BUFFER_BYTES_MIN: usize = 64 << 10;
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// The prefix of the tables' directories.
const TABLE_PREFIX: &str = "rows-";
/// The most open files.
const OPEN_FILES_MAX: usize = 256;

/// The memory limit that all state stores of a node share.
pub(crate) struct StateBudget {
    bytes: usize,
    /// `None`: everything stays in memory.
    directory: Option<PathBuf>,
    /// The memory that tasks use now, and the number of tasks.
    used: AtomicUsize,
    tasks: AtomicUsize,
    /// Numbers the tables on the disk.
    tables: AtomicU64,
    engine: OnceLock<Engine>,
}

/// What all tables on the disk share.
#[derive(Clone)]
pub(super) struct Engine {
    pub(super) cache: Arc<Cache>,
    pub(super) files: Arc<DescriptorTable>,
}

/// A task's share of the budget.
#[derive(Debug)]
pub(super) struct Share {
    budget: Arc<StateBudget>,
    used: usize,
}

impl StateBudget {
    /// Removes the tables that an earlier process has left in `directory`. The changelogs have their rows.
    pub(crate) fn new(bytes: usize, directory: Option<&Path>) -> io::Result<Arc<Self>> {
        if let Some(directory) = directory {
            remove_tables(directory).map_err(|error| {
                let reason = format!("cannot delete tables in {}: {error}", directory.display());
                io::Error::new(error.kind(), reason)
            })?;
        }
        Ok(Arc::new(Self {
            bytes,
            directory: directory.map(Path::to_owned),
            used: AtomicUsize::new(0),
            tasks: AtomicUsize::new(0),
            tables: AtomicU64::new(0),
            engine: OnceLock::new(),
        }))
    }

    fn engine(&self) -> &Engine {
        self.engine.get_or_init(|| {
            let bytes = self.bytes / CACHE_PART;
            self.used.fetch_add(bytes, Ordering::Relaxed);
            let cache = Arc::new(Cache::with_capacity_bytes(bytes as u64));
            Engine { cache, files: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)) }
        })
    }

    /// How much memory each task may use when the budget is exceeded.
    fn share(&self) -> usize {
        self.bytes / self.tasks.load(Ordering::Relaxed).max(1)
    }
}

impl Share {
    /// `None` if nothing ever spills to the disk.
    pub(super) fn new(budget: &Arc<StateBudget>) -> Option<Self> {
        budget.directory.as_ref()?;
        budget.tasks.fetch_add(1, Ordering::Relaxed);
        Some(Self { budget: budget.clone(), used: 0 })
    }

    /// How many bytes a store may change before it must call [`Self::is_exceeded_by`].
    pub(super) fn unnoticed_bytes(&self) -> usize {
        (self.budget.bytes / 1024).min(64 << 10)
    }

    /// Updates the memory use of a store. Returns whether it must spill: the budget is exceeded, and the
    /// store has more than its share. If the budget is exceeded, there is always such a store.
    pub(super) fn is_exceeded_by(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.used, bytes);
        let used = &self.budget.used;
        let all = used.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        let all = all.wrapping_add(bytes).wrapping_sub(before);
        all > self.budget.bytes && bytes > self.budget.share()
    }

    /// Writes the rows to the disk, sorted by key.
    pub(super) fn move_to_disk(
        &mut self,
        rows: impl Iterator<Item = (Key, Value)>,
    ) -> Result<DiskTable, TableError> {
        let number = self.budget.tables.fetch_add(1, Ordering::Relaxed);
        let directory = self.budget.directory.as_ref().expect("a share is of a budget with one");
        let buffer = self.budget.share() / BUFFER_PART;
        let buffer = buffer.clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
        let directory = directory.join(format!("{TABLE_PREFIX}{number}"));
        let table = DiskTable::create(directory, self.budget.engine(), buffer, rows)?;
        self.is_exceeded_by(buffer);
        Ok(table)
    }
}

fn remove_tables(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(TABLE_PREFIX.as_bytes()) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.used, Ordering::Relaxed);
        self.budget.tasks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for StateBudget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateBudget")
            .field("bytes", &self.bytes)
            .field("used", &self.used)
            .finish_non_exhaustive()
    }
}
