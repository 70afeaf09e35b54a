//! Looks up a key, with filters and indexes of our own. The library's `get` takes up to six times as long.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::table::{Block, BlockHandle, DataBlock};
use lsm_tree::{AbstractTree, AnyTree, CompressionType, InternalValue, SeqNo, Table, TableId};

use super::block_index::BlockIndex;
use super::{KEY_BYTES_MAX, LsmTree, NOW, guarded};
use crate::state::checkpoint::{CheckpointError, MARK, Uncached};

/// The most that a cached read may read for one key.
const CACHED_BYTES_MAX: u32 = 64 << 10;

/// What is kept in memory about the files of a tree, to speed up lookups.
#[derive(Default)]
pub(super) struct Summaries {
    /// The files that lookups have read. `None` if the index has not fit into memory in this `version`.
    indexes: BTreeMap<TableId, Option<BlockIndex>>,
    /// The file whose index a cached read has missed. The next read of the file loads it.
    wanted: Option<TableId>,
    /// The keys of the unmerged files that were written since the tree was opened.
    by_file: BTreeMap<TableId, Filter>,
    /// For each run in one `version` of the tree, the filter that all its files share.
    by_run: Vec<Option<Filter>>,
    version: Option<u64>,
}

impl LsmTree {
    /// Makes a filter of the keys' `hashes` for the files that a write has added from `first_seqno` on.
    pub(super) fn summarize(&self, tree: &AnyTree, first_seqno: SeqNo, hashes: &[u64]) {
        let current = tree.current_version();
        let filter = Filter::new(hashes);
        let unmerged = current.l0().list_ids();
        // The filter would hide the rows of any other file. A concurrent merge numbers its files 0.
        let written = current
            .iter_tables()
            .filter(|file| file.global_seqno() >= first_seqno && unmerged.contains(&file.id()));
        let Summaries { by_file, by_run, version, .. } = &mut *self.summaries.lock();
        by_run.clear();
        *version = None;
        by_file.retain(|file, _| unmerged.contains(file));
        by_file.extend(written.map(|file| (file.id(), filter.clone())));
    }

    /// The value that is stored under a key, which may be a bucket.
    pub(super) fn search(&self, key: &[u8]) -> Result<Option<Bytes>, CheckpointError> {
        guarded(|| self.search_runs(key))
    }

    fn search_runs(&self, key: &[u8]) -> lsm_tree::Result<Option<Bytes>> {
        // All rows are in files, and the runs of files are ordered from the newest to the oldest.
        let (version, hash) = (self.tree.read().current_version(), Builder::get_hash(key));
        let runs = || version.iter_levels().flat_map(|level| level.iter());
        let mut summaries = self.summaries.lock();
        let mut found = None;
        let Summaries { indexes, wanted, by_file, by_run, version: known } = &mut *summaries;
        if *known != Some(version.id()) {
            let files: BTreeSet<_> = version.iter_tables().map(Table::id).collect();
            indexes.retain(|file, index| index.is_some() && files.contains(file));
            let shared = runs().map(|run| {
                let mut all = run.iter().map(|file| by_file.get(&file.id()));
                let first = all.next()??;
                all.all(|it| it.is_some_and(|it| Arc::ptr_eq(&it.0, &first.0)))
                    .then(|| first.clone())
            });
            (*by_run, *known) = (shared.collect(), Some(version.id()));
        }
        for (at, filter) in by_run.iter().enumerate() {
            let is_likely = match filter {
                Some(filter) if !filter.may_contain(hash) => continue,
                Some(_) => true,
                None => at + 1 == by_run.len() && self.has_found.load(Relaxed),
            };
            let Some(file) = runs().nth(at).and_then(|run| run.get_for_key(key)) else { continue };
            let is_wanted = wanted.take_if(|it| *it == file.id()).is_some();
            // Each write reads the mark, also in a tree that needs no indexes because its task is in memory.
            found = if (is_likely || is_wanted) && key != MARK {
                self.read_row(indexes, file, key, hash)?
            } else {
                file.get(key, NOW, hash)?
            };
            if found.is_some() {
                break;
            }
        }
        self.has_found.store(found.is_some(), Relaxed);
        Ok(found.filter(|row| !row.is_tombstone()).map(|row| row.value.into()))
    }

    pub(super) fn search_cached(&self, key: &[u8]) -> Result<Option<Bytes>, Uncached> {
        // This excludes writes and merges, which lock the version while they sync the manifest.
        let tree = self.tree.try_write().ok_or(Uncached)?;
        let mut summaries = self.summaries.try_lock().ok_or(Uncached)?;
        let Summaries { indexes, wanted, by_run, version: known, .. } = &mut *summaries;
        let version = tree.current_version();
        let hash = Builder::get_hash(key);
        if *known != Some(version.id()) || key == MARK || key.len() >= KEY_BYTES_MAX {
            return Err(Uncached);
        }
        let mut room = CACHED_BYTES_MAX;
        for (run, filter) in version.iter_levels().flat_map(|level| level.iter()).zip(&*by_run) {
            let may_contain = filter.as_ref().is_none_or(|it| it.may_contain(hash));
            let Some(file) = run.get_for_key(key).filter(|_| may_contain) else { continue };
            let Some(index) = indexes.get(&file.id()) else {
                *wanted = Some(file.id());
                return Err(Uncached);
            };
            let id = (tree.id(), file.id()).into();
            let open = self.files.access_for_table(&id).ok_or(Uncached)?;
            for place in index.as_ref().ok_or(Uncached)?.candidates(key) {
                room = room.checked_sub(place.size()).ok_or(Uncached)?;
                let block = DataBlock::new(cached_block(&open, place).ok_or(Uncached)?);
                if let Some(row) = block.point_read(key, NOW) {
                    return Ok((!row.is_tombstone()).then(|| row.value.into()));
                }
            }
        }
        Ok(None)
    }

    /// Like [`Table::get`], for a file that probably has the key. It skips the file's filter, which costs as
    /// much to read as the row. It does not cache the row's block either, which would displace the filters.
    fn read_row(
        &self,
        indexes: &mut BTreeMap<TableId, Option<BlockIndex>>,
        file: &Table,
        key: &[u8],
        hash: u64,
    ) -> lsm_tree::Result<Option<InternalValue>> {
        let id = (self.tree.read().id(), file.id()).into();
        let Some(open) = self.files.access_for_table(&id) else {
            // The library opens the file.
            return file.get(key, NOW, hash);
        };
        let index = match indexes.entry(file.id()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(BlockIndex::read(file, &open, &self.index_bytes)?),
        };
        let Some(index) = index else { return file.get(key, NOW, hash) };
        for place in index.candidates(key) {
            let block = DataBlock::new(Block::from_file(&open, place, CompressionType::None)?);
            if let Some(row) = block.point_read(key, NOW) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}

/// A Bloom filter with two bytes per key. It answers from one word, whereas the filter in a file needs a
/// search in its index and a block from the cache.
#[derive(Clone)]
struct Filter(Arc<[u64]>);

impl Filter {
    /// Adds all keys in one loop, during which the words stay in the CPU's cache.
    fn new(hashes: &[u64]) -> Self {
        let mut words = vec![0_u64; hashes.len() / 4 + 1];
        for hash in hashes {
            let (word, bits) = Self::locate(*hash, words.len());
            words[word] |= bits;
        }
        Self(words.into())
    }

    fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = Self::locate(hash, self.0.len());
        self.0[word] & bits == bits
    }

    fn locate(hash: u64, words: usize) -> (usize, u64) {
        let bits = (0..5).fold(0, |bits, part| bits | (1 << ((hash >> (6 * part)) % 64)));
        ((((hash >> 32) * words as u64) >> 32) as usize, bits)
    }
}

/// Reads a block if it is intact and in the page cache.
fn cached_block(file: &fs::File, place: BlockHandle) -> Option<Block> {
    let mut bytes = vec![0_u8; place.size() as usize];
    let length = crate::unix::read_cached(file, &mut bytes, *place.offset()).ok()?;
    Block::from_reader(&mut &bytes[..length], CompressionType::None).ok()
}
