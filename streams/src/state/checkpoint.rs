//! A checkpoint: the rows of a task as of a position in its changelog, in a sorted tree on the local disk.
//!
//! It is a cache. Whatever is wrong with it, it is deleted and built again from the changelog. One row of the
//! tree, the [`Mark`], says how far it is:
//!
//! ```text
//! key: 0    value: version u8 | end i64 | leader epoch i32 | outputs from i64 | log bytes u64
//! ```
//!
//! **Invariant:** only committed entries reach the tree, in one atomic write with their mark. The task's own
//! rows never do, because they may belong to a step that is later lost.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::bugs::{Bug, planted};
use crate::log_access::Position;

pub(crate) mod lsm;
pub(crate) mod memory;

/// The key of the mark. It sorts before all rows.
pub(crate) const MARK: &[u8] = &[0];
/// The version of the mark and the rows.
const VERSION: u8 = 1;
const MARK_BYTES: usize = 29;
/// How many rows of a write are prefetched together.
const PREFETCHED_ROWS: usize = 32;
/// How many bytes of each key one pass of the sort compares.
const PART_BYTES: usize = 11;
/// The longest common prefix that one pass skips.
const SKIPPED_BYTES_MAX: usize = 256;

/// A partition of a changelog. Each has at most one checkpoint on a node.
pub(crate) type LogId = (TopicId, PartitionIndex);

/// The new value of a key. `None` removes the row.
pub(crate) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// A range of keys and their values, in order.
pub(crate) type TreeRange =
    Box<dyn DoubleEndedIterator<Item = Result<(Bytes, Bytes), CheckpointError>>>;

/// Why a checkpoint cannot be read or written. The changelog has its rows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error("the disk fails: {0}")]
    Io(#[from] io::Error),
    #[error("its files are damaged: {0}")]
    Damaged(String),
    #[error("it has format {0}, and was written by a newer version of Vltava")]
    UnknownVersion(u8),
    #[error("more than 256 MiB of its rows have keys that start with the same 64 KiB")]
    TooManyLongKeys,
    /// Temporary: the tree is still open.
    #[error("it is still in use")]
    InUse,
    /// Temporary: nothing was written, and the tree is intact.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
}

/// New files would take the last free space of their file system.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the disk needs at least {} MB more free space", .missing_bytes.div_ceil(1_000_000))]
pub(crate) struct NoSpace {
    /// The estimated size of the files.
    pub(crate) bytes: u64,
    pub(crate) missing_bytes: u64,
}

/// Only a read that may block can find the row, or report an error.
#[derive(Debug)]
pub(crate) struct Uncached;

/// Where a node keeps its checkpoints. A tree that is open cannot be opened again, replaced or removed.
pub(crate) trait Disk: Send + Sync {
    /// The tree of a changelog, if there is one.
    fn open(&self, log: LogId) -> Result<Option<Arc<dyn Tree>>, CheckpointError>;

    /// An empty tree, which replaces any other of this changelog.
    fn create(&self, log: LogId) -> Result<Arc<dyn Tree>, CheckpointError>;

    /// Deletes the tree of a changelog, if there is one.
    fn remove(&self, log: LogId) -> Result<(), CheckpointError>;

    /// The changelogs that have a tree.
    fn list(&self) -> Result<Vec<LogId>, CheckpointError>;

    /// Checks whether new files of this size would fit now. Each write and each merge does so itself.
    fn check_space(&self, _bytes: u64) -> Result<(), NoSpace> {
        Ok(())
    }
}

/// Rows, ordered by key. Reads, one write and one merge may run at the same time.
pub(crate) trait Tree: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CheckpointError>;

    /// Like [`Self::get`], but never waits for the disk.
    fn get_cached(&self, _key: &[u8]) -> Result<Option<Bytes>, Uncached> {
        Err(Uncached)
    }

    fn range(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> TreeRange;

    /// Applies changes whose keys are sorted and distinct. A crash leaves all of them or none.
    fn ingest(&self, changes: &[Change<'_>]) -> Result<(), CheckpointError>;

    /// Merges some files, which changes no row. Returns whether there may be more to merge.
    fn merge(&self) -> Result<bool, CheckpointError> {
        Ok(false)
    }

    /// Whether a merge can wait: the files are few, have at most this size, and are rarely scanned.
    fn is_compact(&self, _bytes_max: usize) -> bool {
        false
    }

    /// The size of its files.
    fn disk_bytes(&self) -> u64 {
        0
    }

    /// Whether there are so many files that the next write should wait for a merge.
    fn is_congested(&self) -> bool {
        false
    }
}

/// How far a checkpoint is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    /// It has the rows of all entries before this position.
    pub(crate) end: Position,
    /// The outputs of all entries before this offset are delivered. It is not after `end`.
    pub(crate) outputs_from: Offset,
    /// The approximate size of the changelog.
    pub(crate) log_bytes: usize,
}

/// A tree, and its mark at some time. The tree may have advanced since.
#[derive(Clone)]
pub(crate) struct Checkpoint {
    pub(crate) tree: Arc<dyn Tree>,
    pub(crate) mark: Mark,
}

impl Checkpoint {
    /// Reads the mark of a tree.
    pub(crate) fn open(tree: Arc<dyn Tree>) -> Result<Self, CheckpointError> {
        let mark = Mark::decode(&tree.get(MARK)?.unwrap_or_default())?;
        Ok(Self { tree, mark })
    }

    /// Advances a tree to `mark`. `changes` are those of all entries since its last mark, oldest first.
    pub(crate) fn write(
        tree: Arc<dyn Tree>,
        changes: Vec<Change<'_>>,
        mark: Mark,
    ) -> Result<Self, CheckpointError> {
        let (row, mut changes) = (mark.encode(), changes);
        if planted(Bug::MarkBeforeRows) {
            tree.ingest(&[(MARK, Some(&row))])?;
        }
        changes.push((MARK, Some(&row)));
        changes = last_of_each_key(&changes);
        tree.ingest(&changes)?;
        Ok(Self { tree, mark })
    }
}

/// The last change of each key, sorted by key.
///
/// Keys have long common prefixes and are scattered in memory, so comparing them is slow. This sorts numbers
/// that contain a part of each key, and reads the next part only where those are equal.
///
/// ```text
/// part of the key, padded with zeros, 11 bytes | length of the part u8 | index of the change u32
/// ```
fn last_of_each_key<'a>(changes: &[Change<'a>]) -> Vec<Change<'a>> {
    let change = |number: u128| changes[number as u32 as usize];
    let mut order: Vec<u128> = (0..changes.len()).map(|index| index as u128).collect();
    let mut unsorted = vec![(order.as_mut_slice(), 0_usize)];
    while let Some((group, start)) = unsorted.pop() {
        let start = start + common_bytes(group.iter().map(|number| &change(*number).0[start..]));
        for numbers in group.chunks_mut(PREFETCHED_ROWS) {
            prefetch(numbers.iter().filter_map(|number| change(*number).0.get(start)));
            for number in numbers {
                let key = change(*number).0;
                let part = word_at(key, start) >> 40;
                let length = PART_BYTES.min(key.len() - start);
                *number = (part << 40) | ((length as u128) << 32) | u128::from(*number as u32);
            }
        }
        // The sort is stable, so the last change of each key stays last.
        group.sort_by_key(|number| *number >> 32);
        for equal in group.chunk_by_mut(|a, b| *a >> 32 == *b >> 32).filter(|it| it.len() > 1) {
            let last = equal[equal.len() - 1];
            if usize::from((last >> 32) as u8) < PART_BYTES {
                equal.fill(last);
            } else {
                unsorted.push((equal, start + PART_BYTES));
            }
        }
    }
    order.dedup();
    order.into_iter().map(change).collect()
}

/// The length of the common prefix that a pass skips. It is 0 unless skipping saves a whole pass.
fn common_bytes<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> usize {
    let first = keys.next().unwrap_or_default();
    let mut common = &first[..first.len().min(SKIPPED_BYTES_MAX)];
    while common.len() >= PART_BYTES {
        let Some(key) = keys.find(|key| !key.starts_with(common)) else { return common.len() };
        common = &common[..common.iter().zip(key).take_while(|(a, b)| a == b).count()];
    }
    0
}

/// The 16 bytes of a key from `start` on, padded with zeros.
#[inline]
fn word_at(key: &[u8], start: usize) -> u128 {
    let end = key.len().min(start + 16);
    let word = match key[..end].last_chunk() {
        Some(bytes) => u128::from_be_bytes(*bytes),
        None => key.iter().fold(0, |word, byte| (word << 8) | u128::from(*byte)),
    };
    word.unbounded_shl(8 * (start + 16 - end) as u32)
}

/// Reads bytes that are needed soon, so that the CPU waits for all their cache misses at once.
fn prefetch<'a>(bytes: impl Iterator<Item = &'a u8>) {
    std::hint::black_box(bytes.fold(0, |all, byte| all ^ byte));
}

impl Mark {
    fn encode(self) -> Vec<u8> {
        let mut row = vec![VERSION];
        row.put_i64(self.end.offset.0);
        row.put_i32(self.end.leader_epoch.0);
        row.put_i64(self.outputs_from.0);
        row.put_u64(self.log_bytes as u64);
        row
    }

    fn decode(row: &[u8]) -> Result<Self, CheckpointError> {
        let mut fields = match row {
            [VERSION, fields @ ..] if row.len() == MARK_BYTES => fields,
            [] | [VERSION, ..] => return Err(CheckpointError::Damaged("it has no mark".into())),
            [version, ..] => return Err(CheckpointError::UnknownVersion(*version)),
        };
        let offset = Offset(fields.get_i64());
        let leader_epoch = LeaderEpoch(fields.get_i32());
        let outputs_from = Offset(fields.get_i64());
        let log_bytes = fields.get_u64() as usize;
        Ok(Self { end: Position { offset, leader_epoch }, outputs_from, log_bytes })
    }
}

#[cfg(test)]
mod tests;
