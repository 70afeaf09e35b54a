//! A compact index of the blocks of a file, in memory.
//!
//! The index in a file has two levels of full keys. With a large state, a search in it misses the CPU's
//! cache so often that it costs as much as reading the row. This one has 16 bytes per block. Consecutive
//! blocks form a *group*, and each keeps the 8 bytes of its last key that follow the group's common prefix.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use lsm_tree::table::{Block, BlockHandle, BlockOffset, IndexBlock};
use lsm_tree::{CompressionType, Table};

use crate::state::checkpoint::word_at;

/// The largest index of a file that is read. Only long keys make it larger.
const SOURCE_BYTES_MAX: u32 = 8 << 20;
/// A search ends with a scan of this many entries, whose cache misses overlap.
const CHUNK_BLOCKS: usize = 32;

/// The bytes that the indexes of a node may still use.
pub(super) type FreeBytes = Arc<AtomicUsize>;

/// Finds the blocks of a file that may have a key.
pub(super) struct BlockIndex {
    groups: Box<[Group]>,
    /// Its memory, which it returns to `free` when it is dropped.
    bytes: usize,
    free: FreeBytes,
}

struct Group {
    last_key: Box<[u8]>,
    /// The length of the prefix that the last keys of all its blocks share.
    prefix: usize,
    blocks: Box<[Entry]>,
    /// The last part of each chunk of blocks. These are few, so they stay in the CPU's cache.
    chunk_ends: Box<[u64]>,
}

struct Entry {
    /// The part of the block's last key that follows the prefix, padded with zeros.
    part: u64,
    offset: u32,
    size: u32,
}

impl BlockIndex {
    /// Reads the index of a file. Returns `None` if it is too large, or does not have two levels.
    pub(super) fn read(
        file: &Table,
        open: &File,
        free: &FreeBytes,
    ) -> lsm_tree::Result<Option<Self>> {
        if file.regions.index.is_none_or(|index| index.size() > SOURCE_BYTES_MAX)
            || file.metadata.data_block_count as usize * size_of::<Entry>() > free.load(Relaxed)
            || file.metadata.file_size > u64::from(u32::MAX)
        {
            return Ok(None);
        }
        let read =
            |place| Block::from_file(open, place, CompressionType::None).map(IndexBlock::new);
        let top = read(file.regions.tli)?;
        let parts = entries(&top).map(|(_, place)| read(place)).collect::<Result<Vec<_>, _>>()?;
        Ok(Self::new(&parts.iter().flat_map(entries).collect::<Vec<_>>(), free))
    }

    /// `blocks` has the last key and the place of each block, in order.
    fn new(mut blocks: &[(&[u8], BlockHandle)], free: &FreeBytes) -> Option<Self> {
        let mut groups = Vec::new();
        let mut bytes = 0;
        while !blocks.is_empty() {
            let group = Group::first_of(blocks);
            blocks = &blocks[group.blocks.len()..];
            bytes += size_of::<Group>() + group.last_key.len();
            bytes += size_of_val(&*group.blocks) + size_of_val(&*group.chunk_ends);
            groups.push(group);
        }
        free.try_update(Relaxed, Relaxed, |free| free.checked_sub(bytes)).ok()?;
        Some(Self { groups: groups.into(), bytes, free: free.clone() })
    }

    /// The blocks that may have a key, in order. There is more than one only if the key has the same part as
    /// the last key of a block.
    pub(super) fn candidates(&self, key: &[u8]) -> impl Iterator<Item = BlockHandle> {
        let at = self.groups.partition_point(|group| *group.last_key < *key);
        let blocks = self.groups.get(at).map_or(&[][..], |group| group.candidates(key));
        blocks.iter().map(|block| BlockHandle::new(BlockOffset(block.offset.into()), block.size))
    }
}

impl Drop for BlockIndex {
    fn drop(&mut self) {
        self.free.fetch_add(self.bytes, Relaxed);
    }
}

impl Group {
    /// Takes blocks for as long as all neighbors first differ within the same 8 bytes.
    fn first_of(blocks: &[(&[u8], BlockHandle)]) -> Self {
        let (mut prefix, mut longest, mut count) = (blocks[0].0.len(), 0, 1);
        for pair in blocks.windows(2) {
            let common = pair[0].0.iter().zip(pair[1].0).take_while(|(a, b)| a == b).count();
            longest = longest.max(common);
            if longest >= prefix.min(common) + size_of::<u64>() {
                break;
            }
            prefix = prefix.min(common);
            count += 1;
        }
        let entries = blocks[..count].iter().map(|(key, place)| Entry {
            part: part_of(key, prefix),
            offset: *place.offset() as u32,
            size: place.size(),
        });
        let entries: Box<[_]> = entries.collect();
        let chunk_ends = entries.iter().skip(CHUNK_BLOCKS - 1).step_by(CHUNK_BLOCKS);
        let chunk_ends = chunk_ends.map(|block| block.part).collect();
        Self { last_key: blocks[count - 1].0.into(), prefix, blocks: entries, chunk_ends }
    }

    /// `key` must not be after the group's last key.
    fn candidates(&self, key: &[u8]) -> &[Entry] {
        if !key.starts_with(&self.last_key[..self.prefix]) {
            return &self.blocks[..1];
        }
        let part = part_of(key, self.prefix);
        let rest =
            &self.blocks[self.chunk_ends.partition_point(|end| *end < part) * CHUNK_BLOCKS..];
        let rest =
            &rest[rest.iter().take(CHUNK_BLOCKS).filter(|block| block.part < part).count()..];
        let equal = rest.iter().take_while(|block| block.part == part).count();
        &rest[..rest.len().min(equal + 1)]
    }
}

fn part_of(key: &[u8], prefix: usize) -> u64 {
    (word_at(key, prefix) >> 64) as u64
}

/// The last key and the place of each block that a block of an index lists.
fn entries(index: &IndexBlock) -> impl Iterator<Item = (&[u8], BlockHandle)> {
    index.iter().map(|entry| {
        assert!(entry.prefix.is_none(), "the library writes full keys to its indexes");
        let key = &index.as_slice()[entry.end_key.0..entry.end_key.1];
        (key, BlockHandle::new(entry.offset, entry.size))
    })
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn candidates_include_the_first_block_that_ends_at_or_after_the_key() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let free = Arc::new(AtomicUsize::new(1 << 20));
        for (ones, largest) in [(1, 1), (5, 1), (10, 1), (20, 255)] {
            // Many bytes equal the padding, and the keys share prefixes of all lengths.
            let mut byte =
                || u8::from(random.random_ratio(ones, 20)) * random.random_range(1..=largest);
            let key = |n| (0..n % 40).map(|_| byte()).collect();
            let keys: Vec<Vec<u8>> = (0..5_000).map(key).collect();
            let mut ends: Vec<_> = keys[..200].iter().map(Vec::as_slice).collect();
            ends.sort_unstable();
            let places = (0..).map(|number| BlockHandle::new(BlockOffset(number), 1));
            let blocks: Vec<_> = ends.iter().copied().zip(places).collect();
            let index = BlockIndex::new(&blocks, &free).unwrap();
            for key in &keys {
                let expected = ends.partition_point(|end| *end < &key[..]);
                let at = index.candidates(key).position(|it| *it.offset() == expected as u64);
                assert_eq!(at.is_some(), expected < ends.len(), "{key:?}");
                assert!(largest == 1 || at <= Some(0), "a random key needs one read");
            }
            assert!(BlockIndex::new(&blocks, &Arc::new((index.bytes - 1).into())).is_none());
        }
        assert_eq!(free.load(Relaxed), 1 << 20);
    }
}
