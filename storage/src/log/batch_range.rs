//! Batches that are read without the log's lock, for a follower that is far behind.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::LeaderEpoch;

use super::PartitionLog;
use crate::error::ReadError;
use crate::ids::LogIndex;
use crate::segment::Segment;
use crate::segments::{read_batches_with, walk_indexes};
use crate::walk::Access;

/// The batches from one index to the end that the log had when the range was created.
///
/// Unlike a [view](crate::read_view::ReadView), it includes uncommitted batches. So the caller must discard
/// the result of a read, including an error, if the log may have been truncated meanwhile.
#[derive(Debug)]
pub struct BatchRange {
    segments: Arc<Vec<Arc<Segment>>>,
    indexes: Range<LogIndex>,
}

impl PartitionLog {
    /// The batches from `index` on. `None` if the log does not have that index.
    pub fn batches_from(&self, index: LogIndex) -> Option<BatchRange> {
        let end = self.last_index().next();
        let is_in_log = (self.first_index()..end).contains(&index);
        is_in_log.then(|| BatchRange { segments: self.segments.clone(), indexes: index..end })
    }
}

impl BatchRange {
    /// The indexes of the batches. The range is not empty.
    pub fn indexes(&self) -> Range<LogIndex> {
        self.indexes.clone()
    }

    /// The size of the first batch in bytes. Reads only headers from the disk.
    pub fn first_batch_bytes(&self) -> Result<usize, ReadError> {
        let mut bytes = None;
        walk_indexes(&self.segments, self.indexes(), Access::Pread, |visited, _| {
            bytes = Some(visited.header.size());
            Ok(false)
        })?;
        bytes.ok_or_else(|| self.missing())
    }

    /// Copies whole batches from the disk, and verifies them: at least one, then up to `max_bytes`.
    pub fn read(&self, max_bytes: u64) -> Result<Vec<(LogIndex, LeaderEpoch, Bytes)>, ReadError> {
        let batches = read_batches_with(&self.segments, self.indexes(), max_bytes, Access::Pread)?;
        if batches.is_empty() { Err(self.missing()) } else { Ok(batches) }
    }

    /// The error for a range that a truncation has removed.
    fn missing(&self) -> ReadError {
        let first = self.segments[0].header.base_index;
        let index = self.indexes.start;
        ReadError::IndexOutOfRange { index, first, last: index.prev() }
    }
}
