//! The rows of an index of a topic: the recent ones in memory, and the others in a tree like that of a
//! checkpoint. They use the memory budget, the cache and the directory of the tasks.
//!
//! **Invariant:** the rows reach the tree in one atomic write with their owner's mark. A crash loses only the
//! rows that were put after that.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::checkpoint::{Change, CheckpointError, Disk, LogId, MARK, Tree};
use super::store::Key;
use super::store::budget::{Share, StateBudget};

/// The first byte of each key in the tree, except that of the mark.
const ROW: &[u8] = &[1];
/// The approximate memory overhead of a row.
const ROW_BYTES: usize = 128;
/// The size of the changes that one write covers. It also bounds the replay after a restart.
const WRITE_BYTES: usize = 8 << 20;
/// A write checks more old rows than it adds, so obsolete ones cannot accumulate.
const SWEEP_BYTES: usize = 2 * WRITE_BYTES;

/// The rows of one partition's index, ordered by key.
pub struct IndexStore {
    disk: Arc<dyn Disk>,
    log: LogId,
    tree: Option<Arc<dyn Tree>>,
    recent: BTreeMap<Vec<u8>, Bytes>,
    /// The size of the changes since the last write. Repeated changes count again.
    changed_bytes: usize,
    memory: Share,
    /// The key after which the next write searches for obsolete rows.
    swept: Vec<u8>,
}

/// The result of [`IndexStore::write`].
pub struct IndexWrite {
    tree: Arc<dyn Tree>,
    swept: Vec<u8>,
}

impl IndexStore {
    pub(crate) fn open(budget: &Arc<StateBudget>, log: LogId, discard: bool) -> io::Result<Self> {
        let disk = budget.disk().ok_or(io::ErrorKind::Unsupported)?.clone();
        if discard {
            disk.remove(log).map_err(io_error)?;
        }
        Ok(Self {
            tree: disk.open(log).map_err(io_error)?,
            disk,
            log,
            recent: BTreeMap::new(),
            changed_bytes: 0,
            memory: Share::new(budget),
            swept: MARK.to_vec(),
        })
    }

    /// Whether anything was written, so that reads may block on the disk.
    pub fn has_files(&self) -> bool {
        self.tree.is_some()
    }

    /// The size of its files.
    pub fn disk_bytes(&self) -> u64 {
        self.tree.as_ref().map_or(0, |tree| tree.disk_bytes())
    }

    /// The mark of the last write.
    pub fn mark(&self) -> io::Result<Option<Bytes>> {
        self.written(MARK)
    }

    /// The row of a key. Unless it `may_block`, it fails instead of waiting for the disk.
    pub fn get(&self, key: &[u8], may_block: bool) -> io::Result<Option<Bytes>> {
        let key = [ROW, key].concat();
        match (self.recent.get(&key), &self.tree) {
            (Some(row), _) => Ok(Some(row.clone())),
            (None, Some(tree)) if !may_block => {
                tree.get_cached(&key).map_err(|_| io::ErrorKind::WouldBlock.into())
            }
            (None, _) => self.written(&key),
        }
    }

    fn written(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.tree.as_ref().map_or(Ok(None), |tree| tree.get(key).map_err(io_error))
    }

    /// The rows whose keys start with `prefix`, in no particular order.
    pub fn with_prefix<'a>(
        &'a self,
        prefix: &[u8],
    ) -> impl Iterator<Item = io::Result<Bytes>> + use<'a> {
        let first = [ROW, prefix].concat();
        let end = Key::after_prefix(&first).expect("the first byte has a successor").to_vec();
        let bounds = (Bound::Included(first.as_slice()), Bound::Excluded(end.as_slice()));
        let written = self.tree.as_ref().map(|tree| tree.range(bounds.0, bounds.1));
        let written = written.into_iter().flatten().filter_map(move |row| match row {
            Ok((key, row)) => (!self.recent.contains_key(&key[..])).then_some(Ok(row)),
            Err(error) => Some(Err(io_error(error))),
        });
        self.recent.range(first..end).map(|(_, row)| Ok(row.clone())).chain(written)
    }

    /// Sets the row of a key.
    pub fn put(&mut self, key: &[u8], row: Bytes) {
        self.changed_bytes += key.len() + row.len() + ROW_BYTES;
        self.memory.set_used(self.changed_bytes);
        self.recent.insert([ROW, key].concat(), row);
    }

    /// Whether it must be written before it gets more rows.
    pub fn is_full(&self) -> bool {
        self.changed_bytes >= WRITE_BYTES
    }

    /// Whether it is full, or the node needs its memory.
    pub fn needs_write(&self) -> bool {
        self.is_full() || self.memory.is_exceeded()
    }

    /// Writes the recent rows and a mark, and deletes some obsolete rows if there can be any. Reads may
    /// continue meanwhile. Pass the result to [`Self::end_write`] before the next change.
    ///
    /// Like a merge, it fails with [`io::ErrorKind::StorageFull`] if it has not started for lack of space.
    /// The files are then intact.
    pub fn write(
        &self,
        mark: &[u8],
        is_obsolete: Option<impl Fn(&Bytes) -> bool>,
    ) -> io::Result<IndexWrite> {
        let tree = self.tree.clone().map_or_else(|| self.disk.create(self.log), Ok);
        let tree = tree.map_err(io_error)?;
        let sweep_bytes = if self.needs_write() { 2 * self.changed_bytes } else { SWEEP_BYTES };
        let mut obsolete = Vec::new();
        let mut swept = MARK.to_vec();
        let mut bytes = 0;
        if let Some(is_obsolete) = is_obsolete {
            for row in tree.range(Bound::Excluded(self.swept.as_slice()), Bound::Unbounded) {
                let (key, row) = row.map_err(io_error)?;
                if is_obsolete(&row) && !self.recent.contains_key(&key[..]) {
                    obsolete.push(key.to_vec());
                }
                bytes += key.len() + row.len() + ROW_BYTES;
                if bytes >= sweep_bytes {
                    swept = key.to_vec();
                    break;
                }
            }
        }
        let mut changes: Vec<Change<'_>> = vec![(MARK, Some(mark))];
        changes.extend(self.recent.iter().map(|(key, row)| (key.as_slice(), Some(&row[..]))));
        changes.extend(obsolete.iter().map(|key| (key.as_slice(), None)));
        changes.sort_unstable_by_key(|change| change.0);
        tree.ingest(&changes).map_err(io_error)?;
        Ok(IndexWrite { tree, swept })
    }

    /// Releases the memory of the rows that were written.
    pub fn end_write(&mut self, write: IndexWrite) {
        self.tree = Some(write.tree);
        self.swept = write.swept;
        self.changed_bytes = 0;
        self.recent.clear();
        self.memory.set_used(0);
    }

    /// Whether the next write should wait for a merge.
    pub fn is_congested(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.is_congested())
    }

    /// A function that merges some files, and returns whether there may be more to merge. It can take
    /// seconds, and may run during reads and writes.
    pub fn merger(&self) -> impl FnOnce() -> io::Result<bool> + use<> {
        let tree = self.tree.clone();
        move || tree.map_or(Ok(false), |tree| tree.merge().map_err(io_error))
    }
}

fn io_error(error: CheckpointError) -> io::Error {
    match error {
        CheckpointError::InUse => io::ErrorKind::ResourceBusy.into(),
        CheckpointError::NoSpace(error) => io::Error::new(io::ErrorKind::StorageFull, error),
        error => io::Error::other(error),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn prefix_of_rows_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("index-keys");
        samples.bytes("prefix", super::ROW);
        samples.check();
    }
}
