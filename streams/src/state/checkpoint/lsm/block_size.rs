//! Chooses the size of a tree's blocks by the length of its keys.
//!
//! The index of a file repeats the last key of each block. Its top level repeats the last key of each block
//! of the index, and stays in memory. With blocks of 4 KiB, keys of that length would all be written three
//! times, and would never leave memory.

use std::sync::Arc;

use lsm_tree::config::BlockSizePolicy;
use lsm_tree::{AbstractTree, AnyTree};

use super::long_keys::KEY_BYTES_MAX;
use crate::state::checkpoint::Change;

/// The top levels take about one part in this many of the rows, or less. A larger number slows down lookups.
const TOP_PART: u64 = 32;
/// The default and the limit of the library.
const BLOCK_BYTES_MIN: u64 = 4 << 10;
const BLOCK_BYTES_MAX: u64 = 4 << 20;
/// The library ends a block of an index at this size, and adds about this much to each key.
const INDEX_BLOCK_BYTES: usize = 4 << 10;
const INDEX_ENTRY_BYTES: usize = 64;

/// The size that suits the files of a tree together with new changes.
pub(super) fn choose(tree: &AnyTree, changes: &[Change<'_>]) -> u32 {
    // Each pair has the size of some rows, and the bytes that a block of them adds to the top level.
    let version = tree.current_version();
    let files = version.iter_tables().map(|file| {
        let blocks = file.metadata.data_block_count.max(1);
        (file.metadata.file_size, u64::from(file.regions.tli.size()) / blocks)
    });
    let rows = changes.iter().map(|&(key, value)| {
        let entry = key.len().min(KEY_BYTES_MAX) + INDEX_ENTRY_BYTES;
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        (bytes as u64, (entry / INDEX_BLOCK_BYTES.div_ceil(entry)) as u64)
    });
    let (mut total, mut weighted) = (0_u64, 0_u64);
    for (bytes, top) in files.chain(rows) {
        total += bytes;
        weighted += bytes * top;
    }
    (weighted / total.max(1) * TOP_PART).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX) as u32
}

/// Sets the size for later writes and merges. Reads do not depend on it. The library has no setter, and this
/// does nothing while the tree has a clone.
pub(super) fn set(tree: &mut AnyTree, bytes: u32) {
    if let AnyTree::Standard(tree) = tree
        && let Some(inner) = Arc::get_mut(&mut tree.0)
        && let Some(config) = Arc::get_mut(&mut inner.config)
    {
        config.data_block_size_policy = BlockSizePolicy::all(bytes);
    }
}
