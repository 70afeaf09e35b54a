//! Rows on the disk, in an LSM tree. It needs no write-ahead log, because it is rebuilt from the changelog.
//! So nothing waits for a sync, and a table is deleted with its task.

use std::cell::{Cell, OnceCell};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use lsm_tree::compaction::Leveled;
use lsm_tree::{AbstractTree, AnyTree, Config, Guard, IterGuardImpl, SeqNo, SequenceNumberCounter};

use super::budget::Engine;
use super::{Key, Value};

/// The longest key that the tree supports.
const KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Reads the newest version.
const NOW: SeqNo = SeqNo::MAX;

/// Why rows on the disk were lost. The changelog has them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TableError {
    #[error("the disk fails: {0}")]
    Io(io::Error),
    #[error("its files are damaged: {0}")]
    Damaged(lsm_tree::Error),
    #[error("a key of {0} bytes is too long for the disk, which takes {KEY_BYTES_MAX}")]
    KeyTooLong(usize),
}

impl From<lsm_tree::Error> for TableError {
    fn from(error: lsm_tree::Error) -> Self {
        match error {
            lsm_tree::Error::Io(error) => Self::Io(error),
            error => Self::Damaged(error),
        }
    }
}

/// The rows of a state store that have spilled to an LSM tree.
pub(super) struct DiskTable {
    tree: AnyTree,
    /// Numbers the changes.
    changes: SequenceNumberCounter,
    merging: Arc<Leveled>,
    buffer_bytes: u64,
    directory: PathBuf,
    at_hand: AtHand,
}

/// A range of rows, in order, from both ends.
pub(crate) struct DiskRange<'r> {
    rows: Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>,
    at_hand: &'r AtHand,
}

/// Rows read since the last change, so that callers can borrow them. It grows in buckets, each twice as large
/// as the previous one, because borrowed values must not move.
#[derive(Default)]
struct AtHand {
    count: Cell<usize>,
    buckets: [OnceCell<Box<[OnceCell<bytes::Bytes>]>>; 32],
}

impl DiskTable {
    /// A table with these rows, which must be sorted by key. Buffers up to `buffer_bytes` of changes in
    /// memory.
    pub(super) fn create(
        directory: PathBuf,
        engine: &Engine,
        buffer_bytes: usize,
        rows: impl Iterator<Item = (Key, Value)>,
    ) -> Result<Self, TableError> {
        let changes = SequenceNumberCounter::default();
        let config = Config::new(&directory, changes.clone(), SequenceNumberCounter::default())
            .use_cache(engine.cache.clone())
            .use_descriptor_table(Some(engine.files.clone()));
        let buffer_bytes = buffer_bytes as u64;
        let merging = Arc::new(Leveled::default().with_table_target_size(buffer_bytes));
        let (tree, at_hand) = (config.open()?, AtHand::default());
        let table = Self { tree, changes, merging, buffer_bytes, directory, at_hand };
        let mut bulk = table.tree.ingestion()?;
        for (key, value) in rows {
            check(&key)?;
            bulk.write(&key[..], &value[..])?;
        }
        bulk.finish()?;
        Ok(table)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, TableError> {
        Ok(self.tree.get(key, NOW)?.map(|value| self.at_hand.keep(value.into())))
    }

    /// Drops the rows that were read.
    pub(super) fn release_cache(&mut self) {
        if self.at_hand.count.get() > 0 {
            self.at_hand = AtHand::default();
        }
    }

    /// Sets a row. `None` removes it. Returns the previous value.
    pub(super) fn set(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Option<Value>, TableError> {
        check(key)?;
        self.release_cache();
        let before = self.tree.get(key, NOW)?.map(|before| Value::from_slice(&before));
        let buffered = match value {
            Some(value) => self.tree.insert(key, value, self.changes.next()).1,
            None if before.is_some() => self.tree.remove(key, self.changes.next()).1,
            None => 0,
        };
        if buffered > self.buffer_bytes {
            let now = self.changes.get();
            self.tree.flush_active_memtable(now)?;
            self.tree.compact(self.merging.clone(), now)?;
        }
        Ok(before)
    }

    pub(super) fn range(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> DiskRange<'_> {
        let rows = self.tree.range::<&[u8], _>((first, last), NOW, None);
        DiskRange { rows, at_hand: &self.at_hand }
    }
}

impl<'r> DiskRange<'r> {
    fn read(&self, row: IterGuardImpl) -> Result<(&'r [u8], &'r [u8]), TableError> {
        let (key, value) = row.into_inner()?;
        Ok((self.at_hand.keep(key.into()), self.at_hand.keep(value.into())))
    }
}

impl<'r> Iterator for DiskRange<'r> {
    type Item = Result<(&'r [u8], &'r [u8]), TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.rows.next().map(|row| self.read(row))
    }
}

impl DoubleEndedIterator for DiskRange<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.rows.next_back().map(|row| self.read(row))
    }
}

impl AtHand {
    fn keep(&self, bytes: bytes::Bytes) -> &[u8] {
        let number = self.count.get() + 1;
        self.count.set(number);
        let bucket = number.ilog2();
        let size = 1 << bucket;
        let places = self.buckets[bucket as usize]
            .get_or_init(|| std::iter::repeat_with(OnceCell::new).take(size).collect());
        places[number - size].get_or_init(|| bytes)
    }
}

fn check(key: &[u8]) -> Result<(), TableError> {
    if key.len() > KEY_BYTES_MAX { Err(TableError::KeyTooLong(key.len())) } else { Ok(()) }
}

impl Drop for DiskTable {
    fn drop(&mut self) {
        // If this fails, the next start removes it.
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            let directory = self.directory.display();
            tracing::warn!(%directory, %error, "cannot delete the files of a state store");
        }
    }
}
